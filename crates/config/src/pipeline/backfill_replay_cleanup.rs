//! The keys `start.backfill`, `spec.existing_rows`, `spec.replay`, `spec.cleanup` and `spec.refill`.

use std::time::Duration;

use crate::key::{
    ConfigValueParser, DAY, KeyValue, SECOND, boolean, byte_size, duration, integer, is_mapping, keys, keyword_enum,
    list, mapping, name_pattern_list, non_empty_text,
};
use crate::pipeline::{PostgresSourceConfig, SourceConfig, TimeUnit};
use crate::reader::{ConfigReader, ReadResult};
use crate::syntax::pattern::NamePattern;

/// Says whether a table's rows are sent when the pipeline begins to select that table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingRows {
    Publish,
    Skip,
}

/// A hundred years.
const MAX_AGE: Duration = Duration::from_secs(100 * 365 * DAY.as_secs());

keys! {
    /// Publishes the rows that the selected tables have at the first start.
    #[derive(Debug, Clone, Default)]
    pub struct BackfillConfig from BackfillKeys {
        /// The source's tables to backfill.
        tables: Vec<NamePattern> = name_pattern_list(NamePattern::parse_with_dots).or_empty().with_documented_default("all"),
        /// An SQL condition for the old rows, such as `sent_at IS NULL`. For MongoDB, a filter as JSON text.
        condition: Option<String> = non_empty_text().optional().named("where"),
        /// The columns that order the rows, before the primary key.
        order_by: Vec<String> = list("list of columns", non_empty_text())
            .or_empty()
            .with_documented_default("[see Order](../operate/backfill.md#order)"),
    }
}

impl BackfillConfig {
    /// The `where` that chooses every row, in SQL and in MongoDB.
    pub const EVERY_ROW: &str = "true";

    /// Whether `where` can leave rows out.
    pub fn has_limiting_condition(&self) -> bool {
        self.condition.as_ref().is_some_and(|text| text != Self::EVERY_ROW)
    }
}

keys! {
    struct ReplayKeys {
        /// How far a second slot stays behind, so that `tailpost replay` finds the events in the log.
        keep: Duration = duration(SECOND..=MAX_AGE).required(),
    }
}

keys! {
    /// Deletes delivered rows from the outbox tables.
    #[derive(Debug, Clone)]
    pub struct CleanupConfig from CleanupKeys {
        /// How long a delivered row stays, by its time column or else its commit.
        after: Duration = duration(Duration::ZERO..=MAX_AGE).required(),
        /// The column with a row's time.
        column: Option<String> = non_empty_text().optional()
            .with_documented_default("[the time column](../operate/cleanup.md#the-time-column)"),
        /// The column's unit, if it counts from 1970. `drop_partitions` then needs this setting.
        unit: Option<TimeUnit> = keyword_enum(TimeUnit::NAMED).optional().with_documented_default("guessed from the size of the number"),
        /// The most rows that one statement deletes.
        batch_size: u32 = integer(1..=10_000).with_default(500),
        /// The most rows that are deleted in a second.
        rows_per_second: Option<u32> = integer(1..=1_000_000)
            .optional()
            .with_documented_default("`5000`, unless events come at more than half that rate: then twice their rate, up to `20000`"),
        /// Drops [whole partitions](../operate/cleanup.md#partitions) of a PostgreSQL table instead of rows.
        drop_partitions: bool = boolean().with_default(false),
        /// Also deletes the [unsent rows](../operate/cleanup.md#rows-that-stay) that the tables have at the first start
        /// with this setting.
        delete_unpublished: bool = boolean().with_default(false),
        /// Also deletes rows that a filter or an error policy skips. Do not set it if another pipeline delivers them.
        delete_skipped: bool = boolean().with_default(false),
        /// Deletes even if the server replicates from another server.
        on_replica: bool = boolean().with_default(false),
        /// Deletes even if a foreign key then deletes or changes other rows.
        cascade: bool = boolean().with_default(false),
        /// The most disk space for tailpost's list of delivered rows.
        max_notes_bytes: u64 = byte_size(1 << 16..=64 << 30).with_default("1GiB"),
    }
}

/// The value of `start.backfill`. It is recorded as a fact, because it belongs to the whole pipeline.
pub(super) fn backfill_parser() -> ConfigValueParser<()> {
    let whole = boolean().and_then(|reader, field, is_wanted| {
        if is_wanted {
            Ok(BackfillConfig::default())
        } else {
            Err(reader.refuse_value(field, "expected `true` or a mapping: for no backfill, remove `start`"))
        }
    });
    let either = whole.or(mapping(BackfillKeys::section().map_to_settings()), is_mapping);
    either.and_then(|reader, field, backfill| {
        reader.facts.backfill = Some((field.at.clone(), backfill));
        Ok(())
    })
}

pub(super) fn existing_rows_policy_parser() -> ConfigValueParser<ExistingRows> {
    keyword_enum([("publish", ExistingRows::Publish), ("skip", ExistingRows::Skip)])
}

pub(super) fn replay_retention_parser() -> ConfigValueParser<Duration> {
    mapping(ReplayKeys::section().and_then(|_, _, keys| keys.keep.value))
}

pub(super) fn cleanup_parser() -> ConfigValueParser<CleanupConfig> {
    mapping(CleanupKeys::section().map_to_settings())
}

/// Takes the recorded backfill, and checks it against the source.
pub(super) fn resolve_backfill(
    reader: &mut ConfigReader<'_>,
    source: &SourceConfig,
    existing_rows: &KeyValue<Option<ExistingRows>>,
) -> ReadResult<Option<BackfillConfig>> {
    let has_tables = source.selects_non_outbox_tables() || source.selects_outbox_tables();
    if let Some(at) = existing_rows.location().filter(|_| !has_tables) {
        return Err(reader.refuse_value(at, "has no effect, because the source selects only messages: remove it"));
    }
    let Some((at, backfill)) = reader.facts.backfill.take() else {
        return Ok(matches!(existing_rows.value, Ok(Some(ExistingRows::Publish))).then(BackfillConfig::default));
    };
    let is_filter =
        |text: &str| text == BackfillConfig::EVERY_ROW || serde_json::from_str::<serde_json::Map<_, _>>(text).is_ok();
    if source.as_mongodb().is_some() && !backfill.condition.as_deref().is_none_or(is_filter) {
        let message = r#"`where` is no filter of MongoDB: expected JSON with quoted names, such as '{"sent": false}'"#;
        return Err(reader.refuse_value(&at, message));
    }
    if has_tables {
        return Ok(Some(backfill));
    }
    let message =
        "a backfill reads tables, and the source selects only messages: remove `start`, or add `outbox.tables`";
    Err(reader.refuse_value(&at, message))
}

/// Passes `replay.keep` to the source.
pub(super) fn set_source_replay_retention(
    reader: &mut ConfigReader<'_>,
    replay: KeyValue<Option<Duration>>,
    source: &mut SourceConfig,
) -> ReadResult<()> {
    let (Some(keep), Some(at)) = (replay.value?, replay.location()) else {
        return Ok(());
    };
    match source {
        SourceConfig::Postgres(postgres) if postgres.replay_slot_name().len() > PostgresSourceConfig::MAX_SLOT => {
            let message = format!(
                "the second slot `{}` would have more than {} characters: choose a shorter `slot`",
                postgres.replay_slot_name(),
                PostgresSourceConfig::MAX_SLOT
            );
            Err(reader.refuse_value(at, message))
        }
        SourceConfig::Postgres(postgres) => {
            postgres.replay_keep = Some(keep);
            Ok(())
        }
        SourceConfig::Mysql(_) => Err(reader.refuse_value(
            at,
            "has no effect: MySQL and MariaDB keep their binlog for binlog_expire_logs_seconds, and `tailpost replay` \
             reads it; remove this key",
        )),
        SourceConfig::Mongodb(_) => Err(reader.refuse_value(
            at,
            "has no effect: MongoDB's own settings limit its oplog, and `tailpost replay` reads it; remove this key",
        )),
    }
}

/// Checks the cleanup against the source.
pub(super) fn check_cleanup_against_source(
    reader: &mut ConfigReader<'_>,
    cleanup: KeyValue<Option<CleanupConfig>>,
    source: &SourceConfig,
) -> ReadResult<Option<CleanupConfig>> {
    let at = cleanup.location().cloned();
    let (Some(cleanup), Some(at)) = (cleanup.value?, at) else {
        return Ok(None);
    };
    let message = if !source.selects_outbox_tables() {
        "has no effect, because the source has no `outbox.tables`: remove it"
    } else if source.as_mongodb().is_some() {
        "tailpost deletes no documents of MongoDB: remove this key. Delete each document in the transaction that inserts it, or \
         give the outbox a TTL index"
    } else if cleanup.drop_partitions && matches!(source, SourceConfig::Mysql(_)) {
        "`drop_partitions` needs PostgreSQL, because MySQL and MariaDB make writers wait for a DROP PARTITION: remove it"
    } else {
        return Ok(Some(cleanup));
    };
    Err(reader.refuse_value(&at, message))
}

pub(super) fn warn_if_refill_has_no_effect(
    reader: &mut ConfigReader<'_>,
    refill: &KeyValue<Option<bool>>,
    source: &SourceConfig,
) {
    if let (Ok(Some(true)), Some(at), Some(events)) = (&refill.value, refill.location(), source.events_without_rows()) {
        let text = format!("has no effect, because no row can bring back {events}: a gap halts the pipeline");
        reader.add_warning(at, text);
    }
}
