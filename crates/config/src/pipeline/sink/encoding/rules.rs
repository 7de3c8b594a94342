//! Checks a sink's encodings against its other keys, the source and the processors.

use tailpost_core::record::encoded::RecordPart;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::{EncodingConfig, EncodingInput, SinkEncoding};
use crate::pipeline::sink::ParsedSink;
use crate::pipeline::{
    Envelope, HttpBodyFormat, KeyEncoding, OutboxConfig, ProcessorConfig, SinkConfig, SinkPayloadSource, SourceConfig,
};
use crate::reader::{ConfigReader, KeyLocation};
use crate::syntax::template::Template;

/// An `encoding` or `key_encoding` in the file that names a schema format.
pub(in crate::pipeline) struct WrittenEncoding {
    pub(super) at: KeyLocation,
    pub(super) part: RecordPart,
    pub(super) follows_deltaforge: bool,
}

/// Also removes an encoding that DeltaForge ignores too, so that its registry is not needed. `has_registry` says whether
/// the file has the key `spec.schema_registry`, valid or not.
pub(in crate::pipeline) fn check_and_prune_encodings(
    reader: &mut ConfigReader<'_>,
    parsed: &mut ParsedSink,
    source: &SourceConfig,
    processors: &[ProcessorConfig],
    has_registry: bool,
) {
    let Ok(sink) = &mut parsed.sink else { return };
    let outboxes: Vec<&OutboxConfig> = processors.iter().filter_map(ProcessorConfig::as_outbox).collect();
    for written in &parsed.facts.encodings {
        let at = &written.at;
        if outboxes.is_empty() {
            reader.refuse_value(
                at,
                "only outbox events are encoded, and the pipeline has no outbox processor: remove it",
            );
            continue;
        }
        if source.selects_non_outbox_tables() {
            reader.add_warning(
                at,
                "only outbox events are encoded: the changes of captured tables stay JSON",
            );
        }
        if written.follows_deltaforge && outboxes.iter().any(|outbox| outbox.raw_payload) {
            let note =
                "as in DeltaForge, events with `raw_payload: true` stay JSON; `apiVersion: tailpost/v1` encodes them";
            reader.add_warning(at, note);
            if outboxes.iter().all(|outbox| outbox.raw_payload) {
                *sink.encoding_mut() = SinkEncoding::default();
                continue;
            }
        }
        let Some((part, config)) = sink
            .encoding()
            .encodings_by_part()
            .find(|(part, _)| *part == written.part)
        else {
            if !has_registry {
                let key = if written.follows_deltaforge {
                    "schema_registry_url"
                } else {
                    "spec.schema_registry.url"
                };
                reader.refuse_value(at, format!("needs a schema registry: set `{key}`"));
            }
            continue;
        };
        if let Some(message) = describe_conflict_with_http_sink(sink, config) {
            reader.refuse_value(at, message);
        }
        if let Some(note) = outboxes
            .iter()
            .find_map(|outbox| describe_likely_mistake(sink, part, config, outbox))
        {
            reader.add_warning(at, note);
        }
    }
}

/// Refuses two sinks that write different formats to one topic, because no consumer could read all of its records.
pub(in crate::pipeline) fn check_one_format_per_topic(
    reader: &mut ConfigReader<'_>,
    sinks: &[&ParsedSink],
    processors: &[ProcessorConfig],
) {
    let mut outboxes = processors.iter().filter_map(ProcessorConfig::as_outbox);
    let processor_names_topic = outboxes.any(|outbox| outbox.topic.is_some() || outbox.default_topic.is_some());
    let topic = |sink: &SinkConfig| sink.topic().map(ToString::to_string);
    let formats = |sink: &SinkConfig| {
        Vec::from_iter(
            sink.encoding()
                .encodings_by_part()
                .map(|(part, config)| (part, config.format)),
        )
    };
    for (index, parsed) in sinks.iter().enumerate() {
        let Ok(sink) = &parsed.sink else { continue };
        let addresses = sink.broker_addresses();
        let clashing = sinks[..index].iter().flat_map(|other| &other.sink).find(|other| {
            formats(other) != formats(sink)
                && (processor_names_topic || topic(other) == topic(sink))
                && other
                    .broker_addresses()
                    .iter()
                    .any(|address| addresses.contains(address))
        });
        if let Some(other) = clashing {
            let message = format!(
                "the sink `{}` writes another encoding to the same topics: give each sink its own topic, and remove \
                 `topic`, `route` and `default_topic` from the outbox processor, because they come first",
                other.id()
            );
            reader.refuse_value(&parsed.at, message);
        }
    }
}

fn describe_conflict_with_http_sink(sink: &SinkConfig, config: &EncodingConfig) -> Option<&'static str> {
    let SinkConfig::Http(http) = sink else { return None };
    if config
        .templates()
        .flat_map(Template::fields)
        .any(|path| path == [EncodingConfig::TOPIC])
    {
        return Some("a sink of type `http` has no topics: set `subject`, and do not use `${topic}`");
    }
    (http.batch.is_some() && http.body == HttpBodyFormat::Payload).then_some(
        "clashes with `batch`, whose body is JSON: remove `batch`, or set `body: envelope` for values in Base64",
    )
}

fn describe_likely_mistake(
    sink: &SinkConfig,
    part: RecordPart,
    config: &EncodingConfig,
    outbox: &OutboxConfig,
) -> Option<Diagnosis> {
    let same_for_aggregate = [
        EncodingConfig::TOPIC,
        "aggregate_type",
        "source",
        &outbox.columns.aggregate_type,
    ];
    let mut fields = config
        .templates()
        .flat_map(Template::fields)
        .filter_map(<[String]>::first);
    let has_native_envelope = !outbox.raw_payload
        && *sink.envelope() == Envelope::Native
        && !matches!(sink.payload_source(), SinkPayloadSource::Template(_));
    match part {
        RecordPart::Key if fields.any(|name| !same_for_aggregate.contains(&name.as_str())) => Some(
            "the schema's id is part of the key: if two events of one aggregate choose different schemas, \
             they can reach different partitions and lose their order"
                .into(),
        ),
        RecordPart::Key if outbox.key_as == KeyEncoding::Json && config.input == EncodingInput::Text => Some(
            diagnosis!("the quotes of `key_as: json` become part of the encoded key")
                .with_remedy("remove `key_as`, or set `input: json`"),
        ),
        RecordPart::Value if config.follows_deltaforge => Some(
            "tailpost infers no schema from events: it uses the envelope's schema that the subject \
                 already has"
                .into(),
        ),
        RecordPart::Value if has_native_envelope => Some(
            "the schema must describe the whole envelope; set `raw_payload: true` in the outbox processor to \
             encode only the payload"
                .into(),
        ),
        RecordPart::Key | RecordPart::Value => None,
    }
}
