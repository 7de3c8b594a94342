//! The settings of the sinks of type `stdout` and `file`.

use std::path::PathBuf;

use super::encoding::{EncodableParts, SinkEncoding, encoding_section};
use crate::key::{Section, file_path, keys};
use crate::pipeline::template::topic_template_with_metadata_parser;
use crate::pipeline::{Envelope, SinkConfig, SinkPayloadSource};
use crate::syntax::template::Template;

keys! {
    /// A sink of type `stdout`, which writes one line of JSON per event to standard output.
    #[derive(Debug, Clone)]
    pub struct StdoutSinkConfig from LinesKeys {
        id: String = super::define_sink_id_key(),
        // The topic template for events that have no topic of their own.
        topic: Template = topic_template_with_metadata_parser().with_default("events").with_description(super::TOPIC),
        key: Option<Template> = super::define_fallback_record_key(),
        envelope: Envelope = super::define_envelope_key(),
        payload: SinkPayloadSource = super::payload_section(),
        encoding: SinkEncoding = encoding_section(EncodableParts::KeyAndValue),
    }
}

keys! {
    /// A sink of type `file`, which appends one line of JSON per event. The line is synced to disk before the event counts
    /// as published.
    #[derive(Debug, Clone)]
    pub struct FileSinkConfig from FileSinkKeys {
        /// The file to append to.
        path: PathBuf = file_path().with_missing_key_hint("the path of the file to append lines to").required(),
        lines: StdoutSinkConfig = LinesKeys::section().map_to_settings(),
    }
}

pub(super) fn stdout_section() -> Section<SinkConfig> {
    LinesKeys::section().map_to_settings().map(SinkConfig::Stdout)
}

pub(super) fn file_section() -> Section<SinkConfig> {
    FileSinkKeys::section().map_to_settings().map(SinkConfig::File)
}
