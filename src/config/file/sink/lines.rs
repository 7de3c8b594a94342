//! The keys of the sinks of type `stdout` and `file`.

use std::path::PathBuf;

use crate::config::file::template::change_topic;
use crate::config::key::{Section, file_path, keys};
use crate::config::pipeline::{Envelope, File, SinkConfig, SinkPayload, Stdout};
use crate::config::syntax::template::Template;

keys! {
    struct LinesKeys -> Stdout {
        id: String = super::id(),
        topic: Template = change_topic().default("events").meaning(super::TOPIC),
        key: Option<Template> = super::record_key(),
        envelope: Envelope = super::envelope(),
        payload: SinkPayload = super::payload(),
    }
}

keys! {
    struct FileSinkKeys -> File {
        /// The file that lines are appended to. tailpost creates it if it is missing.
        path: PathBuf = file_path().expecting("the path of the file to append lines to").required(),
        lines: Stdout = LinesKeys::section().build(),
    }
}

pub(super) fn stdout() -> Section<SinkConfig> {
    LinesKeys::section().build().map(SinkConfig::Stdout)
}

pub(super) fn file() -> Section<SinkConfig> {
    FileSinkKeys::section().build().map(SinkConfig::File)
}
