//! The settings of a source of type `mongodb`, and its rules for the other sections.

use tailpost_core::position::{ClusterTime, ParseClusterTimeError};

use super::{
    BACKFILL_ALONE, keyword_or_position_parser, report_nothing_to_publish, section_rejecting_other_database_key,
};
use crate::OutboxFields;
use crate::dsn::MongodbDsn;
use crate::error::FileProblem;
use crate::key::{
    ConfigValueParser, Section, constant_section, describe_text_format, keys, keyword_enum, mapping,
    mapping_with_alternative_key_groups, text_parsed_with,
};
use crate::pipeline::connection::login::mongodb_dsn_and_auth_section;
use crate::pipeline::{EventIdField, OnUpdate, ProcessorConfig, SourceConfig};
use crate::syntax::pattern::NamePattern;

keys! {
    /// `spec.source` of type `mongodb`.
    #[derive(Debug, Clone)]
    pub struct MongodbSourceConfig from MongodbKeys {
        id: String = super::define_source_id_key(),
        dsn: MongodbDsn =
            mongodb_dsn_and_auth_section(super::define_dsn_key(MongodbDsn::EXPECTED, "mongodb", |text, _| MongodbDsn::parse(text))),
        // Each pattern names its databases.
        outbox: Vec<NamePattern> = outbox_collections_parser().or_empty_mapping(),
        start: MongodbStart = super::start_position_section(start_position_parser),
        max_message_bytes: u64 = super::define_max_message_bytes_key(),
        /// The [JSON](../connect/mongodb.md#documents) of a nested document or array.
        documents_as: DocumentFormat = keyword_enum([
            ("plain", DocumentFormat::Plain),
            ("expanded", DocumentFormat::Expanded),
            ("extended", DocumentFormat::Extended),
        ])
        .with_default("plain"),
        // The next two fields come from the outbox processors.
        on_update: OnUpdate = constant_section(OnUpdate::default()),
        outbox_fields: OutboxFields = constant_section(OutboxFields::default()),
    }
}

impl MongodbSourceConfig {
    /// The field with a document's primary key.
    pub const KEY: &str = "_id";
}

/// Where to start in the oplog when there is no checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MongodbStart {
    Earliest,
    Latest,
    /// With the events of this time.
    At(ClusterTime),
}

/// The JSON for the BSON types that JSON lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DocumentFormat {
    Plain,
    /// As Debezium's router writes an expanded payload.
    Expanded,
    /// Indented canonical Extended JSON, as Debezium's router writes any other payload.
    Extended,
}

keys! {
    struct OplogPositionKeys {
        /// Start with the events of this cluster time, such as `'1767225600:1'`.
        cluster_time: Option<ClusterTime> = text_parsed_with(
            describe_text_format("`SECONDS:COUNTER`", "^[0-9]+:[0-9]+$"),
            ParseClusterTimeError::EXPECTED,
            |text| text.parse().ok(),
        )
        .with_dummy_value("1:1")
        .optional(),
        backfill: Option<()> = super::define_backfill_key(),
    }
}

const START: &str = "earliest, latest, {cluster_time: ...} or {backfill: ...}";

pub(super) fn mongodb_section() -> Section<SourceConfig> {
    let ordinary = Section::new(Vec::new(), |reader, mapping| match mapping.take("tables") {
        None => Ok(()),
        Some(field) => {
            let what = "reading the changes of captured collections of MongoDB".to_owned();
            let remedy = Some("name an outbox in `outbox: {tables: [...]}`, or remove this key".to_owned());
            Err(reader.report_at_key(&field, FileProblem::NotSupported { what, remedy }))
        }
    });
    MongodbKeys::section()
        .with_cross_key_check(|reader, whole, keys| {
            if keys.outbox.value.as_ref().is_ok_and(Vec::is_empty) {
                keys.outbox.value = Err(report_nothing_to_publish(reader, whole, "`outbox.tables`"));
            }
        })
        .map_to_settings()
        .with_validation_only_keys([ordinary])
        .map(|mut config: MongodbSourceConfig| {
            let database = config
                .dsn
                .database
                .as_deref()
                .filter(|name| *name != "admin")
                .unwrap_or("*");
            for pattern in config
                .outbox
                .iter_mut()
                .filter(|pattern| !pattern.as_str().contains('.'))
            {
                if let Ok(qualified) = NamePattern::parse(&format!("{database}.{pattern}")) {
                    *pattern = qualified;
                }
            }
            SourceConfig::Mongodb(Box::new(config))
        })
}

fn outbox_collections_parser() -> ConfigValueParser<Vec<NamePattern>> {
    let prefixes = section_rejecting_other_database_key("PostgreSQL", "prefixes", "`outbox.prefixes`".to_owned());
    mapping(
        Section::from_key(super::define_outbox_tables_key(NamePattern::parse_with_dots))
            .with_validation_only_keys([prefixes]),
    )
}

fn start_position_parser() -> ConfigValueParser<MongodbStart> {
    let position = OplogPositionKeys::section().and_then(|reader, whole, keys| {
        match (keys.cluster_time.value?, keys.backfill.value?) {
            (Some(time), None) => Ok(MongodbStart::At(time)),
            (None, Some(())) => Ok(MongodbStart::Latest),
            (Some(_), Some(())) => Err(reader.refuse_value(whole, BACKFILL_ALONE)),
            (None, None) => Err(reader.refuse_value(whole, format!("expected {START}"))),
        }
    });
    keyword_or_position_parser(
        keyword_enum([("earliest", MongodbStart::Earliest), ("latest", MongodbStart::Latest)]),
        mapping_with_alternative_key_groups(&["cluster_time", "backfill"], position),
        START,
    )
}

/// Makes `_id` the default id of the outbox processors, and tells them that their rows are documents.
pub(in crate::pipeline) fn adapt_processors_to_documents(processors: &mut [ProcessorConfig]) {
    for processor in processors {
        let ProcessorConfig::Outbox(outbox) = processor else {
            continue;
        };
        outbox.reads_documents = true;
        if outbox.columns.event_id == EventIdField::Default {
            outbox.columns.event_id = EventIdField::Named(MongodbSourceConfig::KEY.into());
        }
    }
}
