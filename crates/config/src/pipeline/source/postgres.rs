//! The settings of a source of type `postgres`.

use std::time::Duration;

use sha2::{Digest, Sha256};
use tailpost_core::position::Lsn;

use super::{
    BACKFILL_ALONE, define_deltaforge_only_keys, keyword_or_position_parser, listed_outboxes,
    report_nothing_to_publish, section_rejecting_other_database_key,
};
use crate::OutboxFields;
use crate::dsn::PostgresDsn;
use crate::key::{
    ConfigKey, ConfigValueParser, Section, boolean, constant_section, describe_text_format, keys, keyword_enum,
    mapping, mapping_with_alternative_key_groups, name_pattern_list, text_parsed_with, validated_text,
};
use crate::pipeline::{OnUpdate, SourceConfig, StateTable};
use crate::syntax::pattern::{NamePattern, PrefixPattern};

keys! {
    /// `spec.source` of type `postgres`.
    #[derive(Debug, Clone)]
    pub struct PostgresSourceConfig from PostgresKeys {
        id: String = super::define_source_id_key(),
        dsn: PostgresDsn = dsn_section(),
        outbox: OutboxSelection = mapping(OutboxSelectionKeys::section().map_to_settings()).or_empty_mapping(),
        // Captured tables whose changes are published.
        tables: Vec<NamePattern> = super::define_tables_key(),
        start: PostgresStart = super::start_position_section(start_position_parser),
        // Size limit for a message or row. Larger ones are discarded while they are received, and reported as
        // `rejected`.
        max_message_bytes: u64 = super::define_max_message_bytes_key(),
        /// The pipeline's own replication slot, which tailpost creates only at the first start.
        slot: String = define_slot_or_publication_key(slot_name_parser()),
        /// The publication, which tailpost creates at the first start if it is missing.
        publication: String = define_slot_or_publication_key(publication_name_parser()),
        /// With `false`, the slot and the publication must exist.
        create: bool = boolean().with_default(true),
        /// Creates a slot that can survive a [failover](../operate/failover.md#postgresql), from PostgreSQL 17 on.
        failover: bool = boolean().with_default(true),
        slot_kind: SlotKind = constant_section(SlotKind::Lasting),
        // How far a second slot stays behind for replays; `None` if there is no such slot.
        // `spec.replay` sets this field.
        replay_keep: Option<Duration> = constant_section(None),
        // The next two fields come from the outbox processors. This is the strictest `on_update` among them.
        on_update: OnUpdate = constant_section(OnUpdate::default()),
        outbox_fields: OutboxFields = constant_section(OutboxFields::default()),
        // The tables in which this pipeline keeps its checkpoint or dead letters. They are never selected.
        state_tables: Vec<StateTable> = constant_section(Vec::new()),
    }
}

impl PostgresSourceConfig {
    /// The most characters in a slot's name.
    pub const MAX_SLOT: usize = 63;

    /// The name of the slot and of the publication, for a file that sets none. Servers store it, so it may never change.
    ///
    /// The hash keeps apart the names that differ only in punctuation or after the cut. It also keeps the slot of
    /// `orders-replay` apart from the replay slot of `orders`.
    pub fn default_slot_and_publication_name(pipeline_name: &str) -> String {
        /// With this length, the name of the replay slot still fits.
        const KEPT_CHARACTERS: usize = 38;
        let readable = pipeline_name.replace(['.', '-'], "_");
        let [a, b, c, d, ..]: [u8; 32] = Sha256::digest(pipeline_name).into();
        format!(
            "tailpost_{readable:.KEPT_CHARACTERS$}_{:08x}",
            u32::from_be_bytes([a, b, c, d])
        )
    }

    /// The name of the slot that keeps the log for replays.
    pub fn replay_slot_name(&self) -> String {
        format!("{}_replay", self.slot)
    }
}

/// A pipeline file always has a lasting slot. `tail`, `replay` and `run --dev` derive settings with a temporary one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotKind {
    Lasting,
    /// Begins at the end of the log, and is dropped when its connection closes.
    Temporary,
    /// A temporary copy of the pipeline's own slot, which has this name.
    CopyOfMain(String),
    /// A temporary copy of the slot for replays, which has this name.
    CopyOfReplay(String),
    /// A temporary copy of the slot of `run --dev`, which has this name. Its reader owns its publication.
    CopyOfDev(String),
}

impl SlotKind {
    pub fn is_temporary(&self) -> bool {
        *self != Self::Lasting
    }

    pub fn is_of_dev(&self) -> bool {
        matches!(self, Self::CopyOfDev(_))
    }

    /// The name of the copied slot; `None` if this slot is not a copy.
    pub fn original(&self) -> Option<&str> {
        match self {
            Self::CopyOfMain(name) | Self::CopyOfReplay(name) | Self::CopyOfDev(name) => Some(name),
            Self::Lasting | Self::Temporary => None,
        }
    }
}

/// Where to start in the PostgreSQL log when there is no checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PostgresStart {
    /// Start at the oldest change that the replication slot still has.
    Earliest,
    /// Start at the end of the log, as of the pipeline's first start.
    Latest,
    Lsn(Lsn),
}

keys! {
    /// Selects the changes of a source that are outbox events.
    #[derive(Debug, Clone, Default)]
    pub struct OutboxSelection from OutboxSelectionKeys {
        // Tables whose INSERTs are outbox messages.
        tables: Vec<NamePattern> = super::define_outbox_tables_key(NamePattern::parse),
        /// The prefixes of `pg_logical_emit_message` whose messages are outbox events.
        prefixes: Vec<PrefixPattern> = name_pattern_list(PrefixPattern::parse).or_empty(),
    }
}

keys! {
    struct LsnKeys {
        /// Start after this position in the WAL, such as `16/B374D848`.
        lsn: Option<Lsn> = lsn_parser().with_dummy_value("0/1").optional(),
        backfill: Option<()> = super::define_backfill_key(),
    }
}

pub(in crate::pipeline) fn dsn_section() -> Section<PostgresDsn> {
    crate::pipeline::connection::login::postgres_dsn_and_auth_section(super::define_dsn_key(
        DSN,
        "postgres",
        |text, environment| PostgresDsn::parse_with_variables(text, environment),
    ))
}

const DSN: &str = "a URL (`postgres://user@host:5432/database`) or key=value pairs (`host=... user=...`)";

const START: &str = "earliest, latest, {lsn: ...} or {backfill: ...}";

pub(super) fn postgres_section() -> Section<SourceConfig> {
    PostgresKeys::section()
        .with_cross_key_check(|reader, whole, keys| {
            if let (Ok(tables), Ok(outbox)) = (&keys.tables.value, &keys.outbox.value)
                && tables.is_empty()
                && outbox.prefixes.is_empty()
                && outbox.tables.is_empty()
            {
                let selecting = "`outbox.prefixes`, `outbox.tables` or `tables`";
                keys.tables.value = Err(report_nothing_to_publish(reader, whole, selecting));
            }
            // DeltaForge has no outbox tables on PostgreSQL, so nothing is narrowed to match it.
            let at = keys.outbox.location().filter(|_| reader.is_deltaforge_file());
            if let (Some(at), Ok(outbox), Ok(tables)) = (at, &keys.outbox.value, &keys.tables.value) {
                listed_outboxes::warn_of_outboxes_not_in_tables(reader, at, &outbox.tables, tables);
            }
        })
        .map_to_settings()
        .with_validation_only_keys(define_deltaforge_only_keys())
        .with_validation_only_keys(
            ["server_id", "galera_node"]
                .map(|name| section_rejecting_other_database_key("MySQL", name, format!("`{name}`"))),
        )
        .map(|postgres| SourceConfig::Postgres(Box::new(postgres)))
}

fn define_slot_or_publication_key(name: ConfigValueParser<String>) -> ConfigKey<String> {
    name.with_computed_default(|reader| {
        PostgresSourceConfig::default_slot_and_publication_name(&reader.facts.pipeline_name)
    })
    .with_documented_default("`tailpost_NAME_HASH`, from `metadata.name` and its hash")
}

fn slot_name_parser() -> ConfigValueParser<String> {
    const SLOT: &str = "a slot name of a-z, 0-9 and `_`, 1 to 63 characters";
    validated_text(describe_text_format("name", "^[a-z0-9_]{1,63}$"), SLOT, |name| {
        let legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        (1..=PostgresSourceConfig::MAX_SLOT).contains(&name.len()) && name.bytes().all(legal)
    })
}

fn publication_name_parser() -> ConfigValueParser<String> {
    const PUBLICATION: &str = "a publication name of 1 to 63 bytes";
    validated_text(describe_text_format("name", r"^[\s\S]{1,63}$"), PUBLICATION, |name| {
        (1..=63).contains(&name.len()) && !name.contains('\0')
    })
}

fn start_position_parser() -> ConfigValueParser<PostgresStart> {
    // `lsn` is reported as missing only if the mapping has no MySQL position either.
    let position = LsnKeys::section()
        .with_validation_only_keys(
            ["gtid", "file", "pos"]
                .map(|name| section_rejecting_other_database_key("MySQL", name, format!("`start.{name}`"))),
        )
        .and_then(|reader, whole, keys| match (keys.lsn.value?, keys.backfill.value?) {
            (Some(lsn), None) => Ok(PostgresStart::Lsn(lsn)),
            // An existing slot may hold changes whose rows are gone, so the log is read from the slot's position.
            (None, Some(())) => Ok(PostgresStart::Earliest),
            (Some(_), Some(())) => Err(reader.refuse_value(whole, BACKFILL_ALONE)),
            (None, None) => Err(reader.report_missing_key(whole, "lsn", LSN)),
        });
    let word = keyword_enum([("earliest", PostgresStart::Earliest), ("latest", PostgresStart::Latest)]);
    keyword_or_position_parser(
        word,
        mapping_with_alternative_key_groups(&["lsn", "backfill"], position),
        START,
    )
}

const LSN: &str = "an LSN such as 16/B374D848, other than 0/0";

fn lsn_parser() -> ConfigValueParser<Lsn> {
    text_parsed_with(
        describe_text_format("LSN", "^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$"),
        LSN,
        |text| text.parse().ok().filter(|lsn| *lsn != Lsn::default()),
    )
}
