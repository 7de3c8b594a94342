//! The key `spec.source`, and the keys that the sources of all databases share.

mod any;
mod listed_outboxes;
mod mongodb;
mod mysql;
mod postgres;

pub use any::SourceConfig;
pub(super) use mongodb::adapt_processors_to_documents;
pub use mongodb::{DocumentFormat, MongodbSourceConfig, MongodbStart};
pub(super) use mysql::dsn_section as mysql_dsn;
pub use mysql::{GtidStart, MysqlSourceConfig, MysqlStart};
pub(super) use postgres::dsn_section as postgres_dsn;
pub use postgres::{PostgresSourceConfig, PostgresStart, SlotKind};

use super::{IGNORED, nest_under_required_config_key};
use crate::document::NodeValue;
use crate::dsn::DsnError;
use crate::error::FileProblem;
use crate::key::{
    ConfigKey, ConfigValueParser, DummyValuePattern, Section, SectionPart, TypeTagKey, TypeTagVariant,
    ValueDescription, byte_size, is_mapping, is_text, name_pattern_list, non_empty_text, secret,
};
use crate::reader::{ConfigField, ConfigReader, ReadResult, ViolationReported};
use crate::syntax::pattern::{NamePattern, PatternError};

pub(super) fn source_parser() -> ConfigValueParser<SourceConfig> {
    const CONFIG: &str = "a mapping with dsn, and outbox or tables";
    let types = TypeTagKey {
        what: "source type",
        meaning: "The kind of database; `mysql` and `mariadb` mean the same.",
        choices: vec![
            TypeTagVariant::new(
                &["postgres"],
                nest_under_required_config_key(postgres::postgres_section(), CONFIG),
            ),
            TypeTagVariant::new(
                &["mysql", "mariadb"],
                nest_under_required_config_key(mysql::mysql_section(), CONFIG),
            ),
            TypeTagVariant::new(
                &["mongodb"],
                nest_under_required_config_key(mongodb::mongodb_section(), CONFIG),
            ),
        ],
        unsupported: &["turso"],
        guess: guess_source_type,
    };
    let source = types.into_mapping_parser().and_then(|reader, field, source| {
        let written = field.child("type").map(|kind| &kind.node.value);
        reader.facts.is_mariadb = matches!(written, Some(NodeValue::Text(word)) if word == "mariadb");
        Ok(source)
    });
    source.with_missing_key_hint("a mapping with type and config")
}

fn guess_source_type(source: &ConfigField<'_>) -> Option<&'static str> {
    let key = |name| source.child("config")?.child(name);
    let prefixes = key("outbox").and_then(|outbox| outbox.child("prefixes"));
    let dsn_names = |word| {
        let dsn = key("dsn").map(|dsn| &dsn.node.value);
        matches!(dsn, Some(NodeValue::Text(text)) if text.to_lowercase().contains(word))
    };
    Some(
        if prefixes.or(key("slot")).or(key("publication")).is_some() || dsn_names("postgres") {
            "postgres"
        } else if dsn_names("mongo") {
            "mongodb"
        } else {
            "mysql"
        },
    )
}

fn define_source_id_key() -> ConfigKey<String> {
    let meaning = "The source's name in the checkpoint and in envelopes.";
    non_empty_text()
        .with_computed_default(|reader| reader.facts.pipeline_name.clone())
        .with_documented_default("`metadata.name`")
        .with_description(meaning)
}

fn define_dsn_key<D: 'static>(
    expected: &'static str,
    scheme: &str,
    parse: fn(&str, &dyn crate::Environment) -> Result<D, Vec<DsnError>>,
) -> ConfigKey<D> {
    let dummy_value = DummyValuePattern(format!("{scheme}://user@unset#.invalid/unset"));
    let dsn = secret(expected)
        .with_dummy_value(&dummy_value.0)
        .and_then(move |reader, field, text| {
            let text = reader.facts.dsn_credentials.complete(&field.path, text);
            let parsed = parse(&text, reader.environment).or_else(|errors| {
                let lacks_only_files = errors.iter().all(DsnError::is_about_file);
                if !lacks_only_files || !reader.environment.allows_dummy_value(&field.path) {
                    return Err(errors);
                }
                errors
                    .iter()
                    .for_each(|error| reader.add_warning(field, format!("not checked: {error}")));
                parse(&dummy_value.dummy_text_for(&text), &std::collections::BTreeMap::new())
            });
            parsed.map_err(|errors| {
                let mut reported = None;
                for err in errors {
                    reported = Some(reader.refuse_value(field, err.to_string()));
                }
                reported.unwrap_or_else(|| reader.refuse_value(field, format!("expected {expected}")))
            })
        });
    dsn.required()
        .with_description("The [connection string](source.md#connection-strings).")
}

/// The key `outbox.tables`.
fn define_outbox_tables_key(parse: fn(&str) -> Result<NamePattern, PatternError>) -> ConfigKey<Vec<NamePattern>> {
    name_pattern_list(parse).or_empty().named("tables").with_description(
        "The outbox tables. Each INSERT is an event, even if the application deletes the row at once.",
    )
}

fn define_tables_key() -> ConfigKey<Vec<NamePattern>> {
    let tables = name_pattern_list(NamePattern::parse).and_then(|reader, field, tables| {
        if tables.is_empty() && reader.is_deltaforge_file() {
            reader.add_warning(
                field,
                "an empty list means all tables in deltaforge/v1; write [\"*\"] to make that explicit",
            );
            return NamePattern::parse("*")
                .map(|all| vec![all])
                .map_err(|err| reader.refuse_value(field, err.to_string()));
        }
        Ok(tables)
    });
    tables
        .or_empty()
        .with_description("Captured tables, whose changes go to the sink's `topic` in its [envelope](envelopes.md).")
}

fn define_max_message_bytes_key() -> ConfigKey<u64> {
    // Neither PostgreSQL nor MySQL allows a message or field above 1 GiB.
    byte_size(1024..=1 << 30)
        .with_default("64MiB")
        .with_description("A larger message or row is `rejected`, and tailpost discards its content.")
}

/// The key `start`, and its DeltaForge equivalent `start_position`.
fn start_position_section<T: 'static>(value: fn() -> ConfigValueParser<T>) -> Section<T> {
    let start = value().with_default("earliest").named("start").with_description(
        "Where a pipeline [without a checkpoint](../operate/gaps.md#a-start-without-a-checkpoint) begins: at the \
         oldest change in the slot, binlog or oplog, or at the log's end. `latest` is refused if it may skip an event. A slot \
         that exists is read from its position, even with `latest`. Without this setting, a first start that may send another \
         relay's events again is [refused](../operate/backfill.md).",
    );
    let synonym = value()
        .documented_as(ValueDescription::Anything)
        .optional()
        .named("start_position")
        .with_description("Means the same as `start`.")
        .only_in_deltaforge_files();
    Section::new(
        [start.descriptions(), synonym.descriptions()].concat(),
        move |reader, mapping| {
            let (start, synonym) = (start.read(reader, mapping), synonym.read(reader, mapping));
            if let Some(at) = synonym.location().filter(|_| start.is_set()) {
                return Err(reader.refuse_key(
                    at,
                    "`start_position` is DeltaForge's name for `start`: set only one of the two",
                ));
            }
            reader.facts.is_start_stated = start.is_set() || synonym.is_set();
            synonym.value?.map_or(start.value, Ok)
        },
    )
}

/// The key `start.backfill`.
fn define_backfill_key() -> ConfigKey<Option<()>> {
    super::backfill_replay_cleanup::backfill_parser().optional().with_description(
        "[Sends the rows](../operate/backfill.md) that the tables have at the first start, and then the log. Use it \
         instead of a position.",
    )
}

const BACKFILL_ALONE: &str = "`backfill` cannot be combined with a position: set only one of the two";

/// A start position, which is a word or a mapping. `expected` describes both forms for error messages.
fn keyword_or_position_parser<T: 'static>(
    word: ConfigValueParser<T>,
    position: ConfigValueParser<T>,
    expected: &'static str,
) -> ConfigValueParser<T> {
    word.or(position, is_mapping)
        .wrap_read_function(move |reader, field, either| {
            if is_text(&field.node.value) || is_mapping(&field.node.value) {
                either.read(reader, field)
            } else {
                Err(reader.report_wrong_type(field, expected))
            }
        })
}

/// Reports a source that selects nothing. `keys` lists the keys that could select something.
fn report_nothing_to_publish(reader: &mut ConfigReader<'_>, config: &ConfigField<'_>, keys: &str) -> ViolationReported {
    reader.refuse_value(config, format!("nothing to publish: add at least one entry to {keys}"))
}

/// Rejects a key that only the sources of another database have. `what` names the key in the error message.
fn section_rejecting_other_database_key(database: &'static str, name: &'static str, what: String) -> Section<()> {
    Section::new(Vec::new(), move |reader, mapping| match mapping.take(name) {
        None => Ok(()),
        Some(field) => {
            let what = what.clone();
            Err(reader.report_at_key(&field, FileProblem::Belongs { what, database }))
        }
    })
}

/// DeltaForge's `snapshot` and `on_schema_drift` are accepted only if they ask for what tailpost does anyway.
fn define_deltaforge_only_keys() -> [ConfigKey<()>; 4] {
    let snapshot = ConfigValueParser::new(ValueDescription::Anything, check_deltaforge_snapshot_key)
        .or_empty()
        .named("snapshot")
        .with_description("Has no effect if the value, or its `mode`, is `never`. Other modes are refused.");
    let on_schema_drift = ConfigValueParser::new(ValueDescription::Anything, read_schema_drift_policy)
        .or_empty()
        .named("on_schema_drift")
        .with_description("Has no effect if the value is `adapt`. Other values are refused.");
    let dsn_secret = super::define_secret_reference_key("dsn_secret", "A reference to a secret, instead of `dsn`.");
    let credentials =
        super::define_secret_reference_key("credentials", "References to the `username` and `password` for `dsn`.");
    [snapshot, on_schema_drift, dsn_secret, credentials].map(ConfigKey::only_in_deltaforge_files)
}

fn read_schema_drift_policy(reader: &mut ConfigReader<'_>, field: &ConfigField<'_>) -> ReadResult<()> {
    if reader.read_keyword(field, &[("adapt", true), ("halt", false)])? {
        reader.add_warning(field, IGNORED);
        return Ok(());
    }
    let what = "`on_schema_drift: halt`".to_owned();
    let remedy = Some("tailpost always adapts to table changes: write `adapt`".to_owned());
    Err(reader.report_at_value(field, FileProblem::NotSupported { what, remedy }))
}

/// Reads DeltaForge's `snapshot`, which is a mode or a mapping with `mode`. Other keys are ignored, because they only
/// tune a snapshot.
fn check_deltaforge_snapshot_key(reader: &mut ConfigReader<'_>, field: &ConfigField<'_>) -> ReadResult<()> {
    let mode = match &field.node.value {
        NodeValue::Mapping(_) => reader.read_mapping(field)?.take("mode"),
        _ => Some(field.clone()),
    };
    let modes = [("never", true), ("initial", false), ("always", false)];
    let never = match &mode {
        Some(mode) => reader.read_keyword(mode, &modes)?,
        None => true,
    };
    if never {
        reader.add_warning(field, IGNORED);
        return Ok(());
    }
    let what = "a snapshot of the tables' rows".to_owned();
    let remedy = Some("write {mode: never}, or replace it by `start: {backfill: true}`".to_owned());
    Err(reader.report_at_value(
        mode.as_ref().unwrap_or(field),
        FileProblem::NotSupported { what, remedy },
    ))
}
