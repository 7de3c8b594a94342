//! `start.backfill`, `spec.replay`, `spec.cleanup` and `layout`.

use super::violations;

const POSTGRES: &str = "type: postgres, config: {id: s, dsn: '${POSTGRES_DSN}', slot: s, publication: p";
const MYSQL: &str = "type: mysql, config: {id: s, dsn: '${MYSQL_DSN}'";
const TABLE: &str = "outbox: {tables: [outbox]}";
const MESSAGES: &str = "outbox: {prefixes: [outbox]}";

#[test]
fn backfill_replay_cleanup_and_layout_settings_that_do_nothing_or_lose_events_are_refused() {
    let long_slot = POSTGRES.replace("slot: s", &format!("slot: {}", "s".repeat(57)));
    for (source, selects, processor, spec, expected) in [
        (
            POSTGRES,
            "outbox: {prefixes: [o]}, start: {backfill: true}",
            "",
            "",
            "a backfill reads tables",
        ),
        (
            POSTGRES,
            "tables: [a], start: {backfill: false}",
            "",
            "",
            "for no backfill, remove `start`",
        ),
        (
            POSTGRES,
            "tables: [a], start: {backfill: true, lsn: 1/1}",
            "",
            "",
            "cannot be combined with a position",
        ),
        (
            MYSQL,
            "tables: [a], start: {backfill: true, pos: 4}",
            "",
            "",
            "cannot be combined with a position",
        ),
        (MYSQL, TABLE, "", "replay: {keep: 1h}", "binlog_expire_logs_seconds"),
        (&long_slot, TABLE, "", "replay: {keep: 1h}", "choose a shorter `slot`"),
        (
            POSTGRES,
            MESSAGES,
            "",
            "cleanup: {after: 1h}",
            "the source has no `outbox.tables`",
        ),
        (
            MYSQL,
            TABLE,
            "",
            "cleanup: {after: 1h, drop_partitions: true}",
            "needs PostgreSQL",
        ),
        (POSTGRES, MESSAGES, "layout: cap", "", "a layout describes a table"),
        (
            POSTGRES,
            TABLE,
            "layout: cap, columns: {payload: a}",
            "",
            "cannot be combined with `layout`",
        ),
    ] {
        let found = violations(&format!(
            "{{apiVersion: tailpost/v1, kind: Pipeline, metadata: {{name: p}}, spec: {{source: {{{source}, {selects}}}}}, \
             processors: [{{type: outbox, {processor}}}], \
             sinks: [{{type: kafka, config: {{id: k, brokers: 'k:1', topic: t}}}}], {spec}}}}}"
        ));
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
}
