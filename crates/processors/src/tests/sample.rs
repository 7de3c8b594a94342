//! Events and processors for the tests.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_config::pipeline;
use tailpost_config::pipeline::{
    Envelope, HeaderEncoding, HeaderNames, JsonFieldEncoding, KeyEncoding, OmittedMembers, OnMissing, OnNull, OnUpdate,
    OutboxColumns, PayloadEncoding, TopicRule,
};
use tailpost_config::syntax::pattern::OutboxPattern;
use tailpost_config::syntax::template::Template;
use tailpost_core::event::{Change, ChangeEvent, LogMessage, Operation, RowChange, SelectedAs};
use tailpost_core::position::{EventPosition, Lsn, Partial, PostgresEventPosition};
use tailpost_core::record::Record;
use tailpost_core::report::Failure;
use tailpost_core::row::{CellValue, Column, ColumnKind, Row, Table};

use crate::error::ProcessErrorKind;
use crate::{ProcessError, ProcessOutcome, ProcessorChain, SinkRecordSettings, SinkTarget};

pub(crate) fn template(text: &str) -> Template {
    Template::parse(text).unwrap()
}

pub(crate) fn rule(text: &str) -> TopicRule {
    TopicRule::Template(template(text))
}

pub(crate) fn pattern(text: &str) -> OutboxPattern {
    OutboxPattern::parse(text).unwrap()
}

/// An outbox processor with the default settings, except for `raw_payload: true` and a `default_topic`.
pub(crate) fn outbox() -> pipeline::OutboxConfig {
    pipeline::OutboxConfig {
        id: "outbox".to_owned(),
        tables: Vec::new(),
        layout: None,
        keep_envelope: false,
        named_brokers: Vec::new(),
        time_zone: None,
        topic: None,
        columns: OutboxColumns::default(),
        default_topic: Some("events.default".to_owned()),
        key: None,
        key_as: KeyEncoding::Text,
        key_schema: None,
        keep_empty_key: false,
        headers_as: HeaderEncoding::Text,
        json_as: JsonFieldEncoding::Value,
        header_names: HeaderNames::default(),
        additional_headers: Vec::new(),
        idempotency: None,
        envelope_fields: Vec::new(),
        on_missing: OnMissing::Skip,
        on_null: OnNull::Skip,
        raw_payload: true,
        payload_as: PayloadEncoding::Raw,
        reads_documents: false,
        left_out: OmittedMembers::default(),
        payload_schema: None,
        has_header_schemas: false,
        column_formats: None,
        not_null_columns: Vec::new(),
        debezium_cloudevent: None,
        fixed_headers: Vec::new(),
        permits_missing_fields: false,
        tombstone_on_null: true,
        tombstone_on_empty: false,
        allow_non_transactional: false,
        strict: false,
        on_update: OnUpdate::Skip,
        permits_unique_indexes: false,
    }
}

pub(crate) fn sink(topic: Option<&str>, key: Option<&str>) -> pipeline::KafkaConfig {
    pipeline::KafkaConfig {
        encoding: Default::default(),
        memory: Default::default(),
        id: "k1".to_owned(),
        brokers: "localhost:9092".to_owned(),
        topic: topic.map(template),
        key: key.map(template),
        envelope: Envelope::Native,
        payload: pipeline::SinkPayloadSource::Usual,
        exactly_once: false,
        transactional_id: "tailpost-p".to_owned(),
        on_fenced: pipeline::OnFenced::StandBy,
        create_topics: None,
        producer: None,
        allow_half_commits: false,
        auth: None,
        tls: None,
        client_conf: Vec::new(),
    }
}

/// A sink whose topic is `t`, with this envelope.
pub(crate) fn sink_in(envelope: Envelope) -> pipeline::KafkaConfig {
    pipeline::KafkaConfig {
        envelope,
        ..sink(Some("t"), None)
    }
}

pub(crate) fn chain(outboxes: Vec<pipeline::OutboxConfig>, sink: &pipeline::KafkaConfig) -> ProcessorChain {
    let processors = outboxes
        .into_iter()
        .map(Box::new)
        .map(pipeline::ProcessorConfig::Outbox);
    let processors: Vec<_> = processors.collect();
    chain_of(&processors, sink)
}

/// A chain of these processors for this sink.
pub(crate) fn chain_of(processors: &[pipeline::ProcessorConfig], sink: &pipeline::KafkaConfig) -> ProcessorChain {
    let sink = pipeline::SinkConfig::Kafka(sink.clone());
    ProcessorChain::from_processors(
        processors,
        &SinkRecordSettings::new("pg1", &sink, None),
        sink.envelope(),
    )
}

/// A chain for a pipeline that also reads captured tables.
pub(crate) fn chain_beside_tables(outbox: pipeline::OutboxConfig, sink: &pipeline::KafkaConfig) -> ProcessorChain {
    let sink = pipeline::SinkConfig::Kafka(sink.clone());
    let sink_settings = SinkRecordSettings {
        has_tables: true,
        ..SinkRecordSettings::new("pg1", &sink, None)
    };
    let processor = pipeline::ProcessorConfig::Outbox(Box::new(outbox));
    ProcessorChain::from_processors(&[processor], &sink_settings, sink.envelope())
}

/// A chain for a sink with a URL template.
pub(crate) fn chain_to_url(processors: &[pipeline::ProcessorConfig], url: &Template) -> ProcessorChain {
    let sink_settings = SinkRecordSettings {
        database_of_messages: Some("shop"),
        id_scopes: None,
        source_id: "pg1",
        has_tables: true,
        target: SinkTarget::Url(url),
        naming: crate::TopicNaming::KAFKA,
        payload: &pipeline::SinkPayloadSource::Usual,
        encoding: &pipeline::SinkEncoding::default(),
        retries: true,
        key: None,
        metadata_ordering: None,
        audited: &[],
    };
    ProcessorChain::from_processors(processors, &sink_settings, &Envelope::Native)
}

/// A chain of one outbox processor, for a sink without templates.
pub(crate) fn only(outbox: pipeline::OutboxConfig) -> ProcessorChain {
    chain(vec![outbox], &sink(None, None))
}

pub(crate) fn event(selection: SelectedAs, change: Change) -> ChangeEvent {
    let partial = Partial {
        commit: Lsn(0x16_B374_D848),
        change: Lsn(0x16_B374_D800),
        index: 2,
    };
    ChangeEvent {
        position: EventPosition::Postgres(PostgresEventPosition {
            base: Lsn(0x16_B374_D000),
            partial: Some(partial),
            last_event_end: Lsn(0),
            xid: Some(731),
            stamp: 0,
        }),
        commit_time_us: 1_700_000_000_123_456,
        selection,
        change,
        receipt: None,
        replicated_from: None,
    }
}

pub(crate) fn message(content: impl Into<Bytes>) -> ChangeEvent {
    message_to("outbox", content)
}

pub(crate) fn message_to(prefix: &str, content: impl Into<Bytes>) -> ChangeEvent {
    let message = LogMessage {
        prefix: Arc::from(prefix),
        content: content.into(),
    };
    event(SelectedAs::Outbox, Change::Message(message))
}

pub(crate) fn column(name: &str, kind: ColumnKind) -> Column {
    Column {
        name: name.to_owned(),
        declared: Default::default(),
        kind,
        key: name == "id",
    }
}

/// `shop.public.<name>`, with its column `id` as the key.
pub(crate) fn table(name: &str, columns: &[(&str, ColumnKind)]) -> Arc<Table> {
    Arc::new(Table {
        database: "shop".to_owned(),
        schema: "public".to_owned(),
        name: name.to_owned(),
        columns: columns.iter().map(|(name, kind)| column(name, *kind)).collect(),
        name_case: Default::default(),
        keyed: true,
        id_restarts: false,
        id_generation: None,
    })
}

pub(crate) fn text(text: &str) -> CellValue {
    CellValue::Text(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) fn row(
    selection: SelectedAs,
    operation: Operation,
    table: &Arc<Table>,
    before: Option<Vec<CellValue>>,
    after: Option<Vec<CellValue>>,
) -> ChangeEvent {
    let change = RowChange {
        operation,
        table: Arc::clone(table),
        before: before.map(|values| Row { values }),
        after: after.map(|values| Row { values }),
    };
    event(selection, Change::Row(change))
}

/// A row inserted into an outbox table.
pub(crate) fn outbox_row(cells: &[(&str, ColumnKind, CellValue)]) -> ChangeEvent {
    let columns: Vec<_> = cells.iter().map(|(name, kind, _)| (*name, *kind)).collect();
    let values = cells.iter().map(|(_, _, value)| value.clone()).collect();
    row(
        SelectedAs::Outbox,
        Operation::Insert,
        &table("orders_outbox", &columns),
        None,
        Some(values),
    )
}

#[track_caller]
pub(crate) fn published(outcome: Result<ProcessOutcome, ProcessError>) -> Record {
    match outcome.expect("a record") {
        ProcessOutcome::Publish(record) => record,
        other => panic!("no record: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn failed(outcome: Result<ProcessOutcome, ProcessError>) -> (ProcessErrorKind, String) {
    let error = outcome.expect_err("an error");
    (error.kind(), error.diagnosis().line())
}

pub(crate) fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    let header = record.headers.iter().find(|header| &*header.name == name)?;
    Some(std::str::from_utf8(header.value.as_ref()?).expect("text"))
}
