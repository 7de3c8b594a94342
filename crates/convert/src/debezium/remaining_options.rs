//! Reports on the connector options that no other module converts: why an option is not needed, or what the user must
//! do.
//!
//! The reasons apply to outbox events. The report says so when captured tables or the option's value change the answer.

use super::conversion_state::ConversionState;
use super::settings::ConnectorOption;
use crate::report::OptionOutcome;

const BOUNDED: &str = "tailpost streams the log, and `spec.delivery` limits how much is buffered";
const RETRIED: &str =
    "tailpost retries after temporary errors as `spec.restart` says, and stops the pipeline on permanent errors";
const SNAPSHOTS: &str = "the pipeline takes no snapshot; `start.backfill` has its own settings";
const HISTORY: &str = "tailpost needs no schema history: each row in the binlog comes with the schema of its table";
const IDLE: &str = "tailpost confirms its position automatically, even when there are no events";
const CONNECT: &str = "this option only configures Kafka Connect itself";
const NAMING: &str = "topic names come only from the outbox processor's `route`";
const LOGGED: &str = "tailpost logs and counts errors, and handles them as `spec.errors` says";

/// Options that tailpost does not need, with the reason. A name that ends in `.*` matches every option with that
/// prefix.
const NOT_NEEDED: &[(&[&str], &str)] = &[
    (
        &["database.allowPublicKeyRetrieval", "driver.allowPublicKeyRetrieval"],
        "without TLS, tailpost requests the server's public key whenever authentication needs it",
    ),
    (
        &[
            "poll.interval.ms",
            "max.batch.size",
            "max.queue.size",
            "max.queue.size.in.bytes",
            "query.fetch.size",
            "min.row.count.to.stream.results",
            "binlog.buffer.size",
            "streaming.delay.ms",
            "batch.size",
            "cursor.max.await.time.ms",
            "mongodb.poll.interval.ms",
        ],
        BOUNDED,
    ),
    (
        &[
            "retriable.restart.connector.wait.ms",
            "errors.max.retries",
            "errors.retry.*",
            "slot.max.retries",
            "slot.retry.delay.ms",
            "connect.keep.alive",
            "connect.keep.alive.interval.ms",
            "connect.timeout.ms",
            "connection.timeout.ms",
            "connection.validation.timeout.ms",
            "database.tcpKeepAlive",
            "database.query.timeout.ms",
            "executor.shutdown.timeout.ms",
            "use.nongraceful.disconnect",
            "connect.backoff.*",
            "connect.max.attempts",
            "mongodb.connect.timeout.ms",
            "mongodb.heartbeat.frequency.ms",
            "mongodb.server.selection.timeout.ms",
            "mongodb.socket.timeout.ms",
        ],
        RETRIED,
    ),
    (
        &[
            "snapshot.*",
            "incremental.snapshot.*",
            "signal.*",
            "read.only",
            "topic.heartbeat.prefix",
        ],
        SNAPSHOTS,
    ),
    (
        &[
            "schema.history.internal",
            "schema.history.internal.*",
            "database.history",
            "database.history.*",
            "include.schema.comments",
            "schema.refresh.mode",
        ],
        HISTORY,
    ),
    (
        &[
            "heartbeat.*",
            "status.update.interval.ms",
            "xmin.fetch.interval.ms",
            "lsn.flush.mode",
            "flush.lsn.source",
            "offset.mismatch.strategy",
        ],
        IDLE,
    ),
    (
        &[
            "tasks.max",
            "config.action.reload",
            "config.providers",
            "config.providers.*",
            "transaction.boundary",
            "transaction.boundary.*",
            "internal.*",
            "custom.metric.tags",
            "cloud.environment",
            "cloud.provider",
            "kafka.auth.mode",
            "kafka.endpoint",
            "kafka.region",
        ],
        CONNECT,
    ),
    (
        &["offset.*"],
        "tailpost saves the position in the pipeline's checkpoint: see `spec.checkpoint`",
    ),
    (
        &["quarkus.*"],
        "this option only configures Debezium Server itself: see --http and --log-format of `tailpost run`",
    ),
    (
        &[
            "topic.cache.size",
            "topic.transaction",
            "provide.transaction.metadata.*",
        ],
        NAMING,
    ),
    (&["errors.log.*"], LOGGED),
    (
        &["extended.headers.enabled"],
        "tailpost takes headers only from the outbox row",
    ),
    (
        &[
            "table.ignore.builtin",
            "capture.scope",
            "capture.target",
            "filters.match.mode",
        ],
        "tailpost reads only the tables that the pipeline file lists",
    ),
    (&["capture.mode", "capture.mode.*"], ONLY_INSERTS),
    (
        &["mongodb.members.auto.discover", "mongodb.connection.mode"],
        "tailpost finds the servers by the DSN",
    ),
];

/// Options that cannot be converted, with advice on what to do instead.
const NOT_POSSIBLE: &[(&str, &str)] = &[
    (
        "converters",
        "tailpost cannot run Java code: convert the value in the application's query, or change the column's type",
    ),
    ("post.processors", "tailpost cannot run Java code"),
    (
        "database.initial.statements",
        "tailpost does not run these statements: run them by hand, or make them settings of the role with `ALTER \
         ROLE … SET …`",
    ),
    (
        "replica.identity.autoset.values",
        "tailpost never alters tables: run `ALTER TABLE … REPLICA IDENTITY …` by hand",
    ),
    (
        "publish.via.partition.root",
        "set this option on the publication; it is already set on a publication that tailpost creates",
    ),
    (
        "gtid.source.includes",
        "tailpost cannot filter transactions by their origin server: do without this filter, or read from another \
         server",
    ),
    (
        "gtid.source.excludes",
        "tailpost cannot filter transactions by their origin server: do without this filter, or read from another \
         server",
    ),
    (
        "gtid.source.filter.dml.events",
        "tailpost cannot filter transactions by their origin server",
    ),
    ("driver.*", "tailpost takes its connection options from the DSN"),
    (
        "database.*",
        "tailpost takes its connection options from the DSN: look for an equivalent DSN option",
    ),
    (
        "mongodb.*",
        "tailpost takes its connection options from the DSN: add this one there, and name PEM files in `tlsCAFile` and \
         `tlsCertificateKeyFile`",
    ),
    (
        "field.*",
        "tailpost reads the whole document: name its fields in `columns`, and remove fields with a processor of type `mask`",
    ),
    (
        "cursor.*",
        "tailpost reads every insert into an outbox: leave events out with a processor of type `filter`",
    ),
    (
        "column.*",
        "tailpost does not apply this column option: compute the value in a generated column of the table",
    ),
    (
        "datatype.propagate.source.type",
        "tailpost's record values have no schema that could hold the column type",
    ),
];

/// Options that affect only captured tables, not outbox events. Each row has the option names, the reason why they are
/// not needed without captured tables, and the outcome and report text with captured tables.
const OF_TABLES: &[(&[&str], &str, OptionOutcome, &str)] = &[
    (
        &[
            "column.exclude.list",
            "column.include.list",
            "column.blacklist",
            "column.whitelist",
        ],
        "the event router publishes only the columns that it is configured to use",
        OptionOutcome::NotPossible,
        "tailpost publishes EVERY column of non-outbox tables: remove columns with a processor of type `mask` \
         (`action: remove`), or on PostgreSQL with a column list in the publication",
    ),
    (
        &["message.key.columns"],
        "the event router chooses the record key",
        OptionOutcome::NotPossible,
        "changes of non-outbox tables use the primary key as the record key: for another key, set the sink's `key` \
         template",
    ),
    (
        &["skip.messages.without.change"],
        ONLY_INSERTS,
        OptionOutcome::NotPossible,
        "tailpost publishes every UPDATE of a non-outbox table, even if nothing changed: let the consumers skip \
         these updates",
    ),
    (
        &["tombstones.on.delete"],
        ONLY_INSERTS,
        OptionOutcome::Different,
        "tailpost sends no tombstone after a DELETE in a non-outbox table",
    ),
    (
        &["after.state.only"],
        "outbox events have no envelope",
        OptionOutcome::NotPossible,
        "tailpost wraps changes of non-outbox tables in the sink's `envelope`: let the consumers read the row from \
         its `after` field",
    ),
    (
        &["topic.naming.strategy"],
        NAMING,
        OptionOutcome::NotPossible,
        "the sink's `topic` names the topics of non-outbox tables: set it to produce the same names as this strategy",
    ),
    (
        &[
            "schema.name.adjustment.mode",
            "field.name.adjustment.mode",
            "sanitize.field.names",
            "source.struct.version",
            "include.query",
            "include.unknown.datatypes",
            "unavailable.value.placeholder",
        ],
        "record values are the unchanged payloads",
        OptionOutcome::Different,
        "tailpost ignores this option, and sends changes of non-outbox tables in the sink's envelope, as described \
         in docs/reference/envelopes.md",
    ),
    (
        &["topic.delimiter"],
        NAMING,
        OptionOutcome::Taken,
        "spec.sinks[].config.topic",
    ),
];

const ONLY_INSERTS: &str = "only INSERTs into an outbox table are events";

/// Options for the formats of column values that `column_formats` lacks.
const OF_VALUES: [&str; 5] = [
    "hstore.handling.mode",
    "money.fraction.digits",
    "bigint.unsigned.handling.mode",
    "enable.time.adjuster",
    "json.output.decimal.format",
];

/// Adds a report entry for every option that is still unconsumed.
pub(super) fn report_remaining_options(conversion: &mut ConversionState) {
    let rest: Vec<_> = conversion.settings.take_rest().collect();
    for (name, given) in rest {
        let fits = |pattern: &&str| match pattern.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => name == **pattern,
        };
        if let Some((outcome, text)) = classify_option_by_value(conversion, &name, &given) {
            conversion.report.add(outcome, given.option, text);
            continue;
        }
        if let Some((_, why, outcome, text)) = OF_TABLES.iter().find(|(names, ..)| names.iter().any(fits)) {
            if conversion.has_ordinary {
                conversion.report.add(*outcome, given.option, *text);
            } else {
                conversion.report_not_needed(&given.option, why);
            }
            continue;
        }
        let why = NOT_NEEDED.iter().find(|(names, _)| names.iter().any(fits));
        let remedy = NOT_POSSIBLE.iter().find(|(known, _)| fits(known));
        match (why, remedy) {
            (Some((_, why)), _) => conversion.report_not_needed(&given.option, why),
            (None, Some((_, remedy))) => conversion.report_unsupported(&given.option, *remedy),
            (None, None) => conversion.report_unknown(&given.option),
        }
    }
}

/// Returns the report entry for an option whose outcome depends on its value.
fn classify_option_by_value(
    conversion: &ConversionState,
    name: &str,
    given: &ConnectorOption,
) -> Option<(OptionOutcome, &'static str)> {
    let needs_nothing = |why| Some((OptionOutcome::NotNeeded, why));
    match name {
        name if OF_VALUES.contains(&name) => {
            if conversion.has_ordinary || conversion.has_placed {
                Some((
                    OptionOutcome::Different,
                    "tailpost ignores this option: check that the consumers can read such columns in additional fields and \
                 non-outbox tables",
                ))
            } else {
                needs_nothing("the records have no additional fields")
            }
        }
        "database.connectionTimeZone" | "database.serverTimezone" => {
            needs_nothing("the binlog stores a TIMESTAMP in UTC, and tailpost sends it in UTC")
        }
        "heartbeat.action.query" => super::heartbeat::describe_manual_step(&given.value, &conversion.tables)
            .map(|step| (OptionOutcome::NotPossible, step)),
        "slot.stream.params" => {
            if given.value.is_empty() {
                needs_nothing("the option has no value")
            } else if given.value.contains("origin") {
                Some((
                    OptionOutcome::NotPossible,
                    "tailpost publishes rows of any origin, including rows that the server received by replication: \
                 leave them out of the publication",
                ))
            } else {
                Some((
                    OptionOutcome::NotPossible,
                    "tailpost cannot pass custom options to the replication stream",
                ))
            }
        }
        "event.processing.failure.handling.mode"
        | "event.deserialization.failure.handling.mode"
        | "inconsistent.schema.handling.mode" => {
            if given.value_eq_ignore_case("fail") {
                needs_nothing(LOGGED)
            } else {
                Some((
                    OptionOutcome::Different,
                    "Debezium skips events that it cannot read, but tailpost halts the pipeline: name a topic for such \
                 events in `spec.dead_letter`, or set `errors: {invalid: skip, unroutable: skip}`",
                ))
            }
        }
        "provide.transaction.metadata" => {
            if given.value_eq_ignore_case("true") {
                Some((
                    OptionOutcome::Different,
                    "tailpost does not publish transaction metadata to `<topic.prefix>.transaction`",
                ))
            } else {
                needs_nothing(NAMING)
            }
        }
        "include.schema.changes" => {
            if given.value_eq_ignore_case("true") {
                Some((
                    OptionOutcome::Different,
                    "tailpost does not publish schema changes to the topic `<topic.prefix>`",
                ))
            } else {
                needs_nothing(HISTORY)
            }
        }
        name if name.starts_with("notification.") => Some((
            OptionOutcome::Different,
            "tailpost does not send these notifications: see /status and the logs",
        )),
        "topic.naming.strategy" if NAMED_BY_TABLE.iter().any(|class| given.value.ends_with(class)) => {
            needs_nothing("tailpost names the topics of tables in the same way")
        }
        "tombstones.on.delete" if given.value_eq_ignore_case("false") => {
            needs_nothing("tailpost sends no tombstone after a DELETE")
        }
        "skip.messages.without.change" | "after.state.only" | "include.query"
            if given.value_eq_ignore_case("false") =>
        {
            needs_nothing("this option is turned off in the connector")
        }
        _ => None,
    }
}

/// The topic naming strategies that produce `<prefix>.<schema>.<table>`.
const NAMED_BY_TABLE: [&str; 2] = [".SchemaTopicNamingStrategy", ".DefaultTopicNamingStrategy"];

#[cfg(test)]
mod tests {
    use super::super::input::Platform;
    use super::super::settings::ConnectorOptions;
    use super::*;
    use crate::report::ConversionReport;

    /// How the converter treats an option, depending on whether there are captured tables and placed columns.
    fn outcome(name: &str, value: &str, has_ordinary: bool, has_placed: bool) -> OptionOutcome {
        let mut settings = ConnectorOptions::default();
        settings.insert(name, name, value);
        let mut conversion = ConversionState {
            platform: Platform::Connect,
            settings,
            worker: None,
            report: ConversionReport::default(),
            has_ordinary,
            has_placed,
            skips_updates: false,
            tables: Vec::new(),
        };
        report_remaining_options(&mut conversion);
        let [entry] = conversion.report.entries() else {
            panic!("{name}: {}", conversion.report);
        };
        entry.outcome
    }

    #[test]
    fn options_for_non_outbox_tables_are_reported_as_not_needed_unless_such_tables_are_captured() {
        let cases = [
            ("column.exclude.list", "public.customer.ssn", OptionOutcome::NotPossible),
            ("column.include.list", "public.customer.id", OptionOutcome::NotPossible),
            (
                "message.key.columns",
                "public.customer:email",
                OptionOutcome::NotPossible,
            ),
            ("skip.messages.without.change", "true", OptionOutcome::NotPossible),
            ("after.state.only", "true", OptionOutcome::NotPossible),
            ("topic.naming.strategy", "com.example.Own", OptionOutcome::NotPossible),
            ("tombstones.on.delete", "true", OptionOutcome::Different),
            ("hstore.handling.mode", "map", OptionOutcome::Different),
            ("unavailable.value.placeholder", "x", OptionOutcome::Different),
        ];
        for (name, value, expected) in cases {
            assert_eq!(outcome(name, value, true, false), expected, "{name}");
            assert_eq!(outcome(name, value, false, false), OptionOutcome::NotNeeded, "{name}");
        }
        assert_eq!(
            outcome("money.fraction.digits", "3", false, true),
            OptionOutcome::Different
        );
    }

    #[test]
    fn an_option_is_reported_as_unsupported_unneeded_different_or_unknown_by_name_and_value() {
        let cases = [
            ("slot.stream.params", "origin=none", OptionOutcome::NotPossible),
            ("slot.stream.params", "", OptionOutcome::NotNeeded),
            (
                "event.processing.failure.handling.mode",
                "fail",
                OptionOutcome::NotNeeded,
            ),
            (
                "event.processing.failure.handling.mode",
                "skip",
                OptionOutcome::Different,
            ),
            ("provide.transaction.metadata", "true", OptionOutcome::Different),
            ("provide.transaction.metadata", "false", OptionOutcome::NotNeeded),
            ("notification.sink.topic.name", "n", OptionOutcome::Different),
            ("include.schema.changes", "true", OptionOutcome::Different),
            ("tombstones.on.delete", "false", OptionOutcome::NotNeeded),
            ("snapshot.fetch.size", "1", OptionOutcome::NotNeeded),
            ("colour", "blue", OptionOutcome::Unknown),
        ];
        for (name, value, expected) in cases {
            assert_eq!(outcome(name, value, false, false), expected, "{name}={value}");
        }
    }
}
