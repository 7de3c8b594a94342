//! Checks whether the replication slot would survive the promotion of a standby.

use tailpost_config as config;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use crate::connection::control::{ControlConnection, SLOTS_FOLLOW, SlotFacts, column_value, quote_identifier};
use crate::error::PostgresError;

const SUBJECT: &str = "failover";

/// Counts standbys: physical slots, plus replication connections without a slot. A connection to a database is a logical
/// reader, such as `check` itself.
const STANDBYS: &str = "SELECT (SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical') \
     + (SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
     WHERE a.datid IS NULL AND NOT EXISTS (SELECT 1 FROM pg_replication_slots s WHERE s.active_pid = r.pid))";

/// Checks the failover settings of a primary. Warnings are given only if it has a standby.
pub(super) async fn check_primary_failover_settings(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    slot: Option<&SlotFacts>,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let rows = control.query_rows("count the standbys", STANDBYS, &[]).await?;
    let standbys: i64 = rows.first().and_then(|row| row.try_get(0).ok()).unwrap_or(0);
    let name = &config.slot;
    if control.version() < SLOTS_FOLLOW {
        let text = "this PostgreSQL version loses the slot when a standby is promoted, and the pipeline then needs a refill; \
             PostgreSQL 17 and later can synchronise slots to a standby";
        findings.push(match standbys {
            0 => Finding::good(
                SUBJECT,
                "no standby is connected; before PostgreSQL 17, a promotion loses the slot",
            ),
            _ => Finding::warning(SUBJECT, text),
        });
        return Ok(());
    }
    if slot.map_or(config.failover, |slot| slot.failover) {
        findings.extend(check_awaited_standbys(control).await?);
    }
    let Some(slot) = slot.filter(|_| standbys > 0) else {
        return Ok(());
    };
    if !slot.failover {
        findings.push(Finding::warning(
            SUBJECT,
            format!(
                "slot `{name}` would be lost if a standby is promoted: while tailpost is stopped, send \
                 ALTER_REPLICATION_SLOT {} (FAILOVER true) over a replication connection (psql 'replication=database \
                 ...')",
                quote_identifier(name)
            ),
        ));
        return Ok(());
    }
    findings.push(Finding::good(
        SUBJECT,
        format!("slot `{name}` has failover enabled, so standbys can synchronise it"),
    ));
    let named = control.query_setting("synchronized_standby_slots").await?;
    findings.push(if named.is_empty() {
        Finding::warning(
            SUBJECT,
            diagnosis!(
                "synchronized_standby_slots is empty: the pipeline can publish events that a standby does not have \
                 yet, and halts if that standby is then promoted"
            )
            .with_remedy("add the standby's slot to this setting"),
        )
    } else {
        Finding::good(
            SUBJECT,
            format!("each event waits for the standbys in `synchronized_standby_slots` ({named})"),
        )
    });
    Ok(())
}

/// Finds a slot in `synchronized_standby_slots` that confirms nothing. A standby gets that setting with its base backup,
/// so after a promotion it names a slot of the old primary.
async fn check_awaited_standbys(control: &ControlConnection) -> Result<Option<Finding>, PostgresError> {
    const ACTION: &str = "read the slots in synchronized_standby_slots";
    let sql = "SELECT name, slot_name IS NULL FROM ( \
               SELECT lower(btrim(part, ' \"')) AS name \
               FROM unnest(string_to_array(current_setting('synchronized_standby_slots'), ',')) AS part) AS named \
               LEFT JOIN pg_replication_slots ON slot_name = name WHERE active IS NOT TRUE ORDER BY 2 DESC LIMIT 1";
    let rows = control.query_rows(ACTION, sql, &[]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let name: String = column_value(row, 0, ACTION)?;
    let text = |state: &str| {
        diagnosis!(
            "the server sends tailpost no changes, because synchronized_standby_slots names the slot `{name}`, which \
             {state}"
        )
        .with_remedy("start that standby, or remove its slot from the setting")
    };
    Ok(Some(if column_value(row, 1, ACTION)? {
        Finding::bad(SUBJECT, text("does not exist"))
    } else {
        Finding::warning(SUBJECT, text("no standby uses now"))
    }))
}

/// Checks that a standby in the DSN has a usable copy of the slot.
pub(super) async fn check_standby_slot_copy(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let name = &config.slot;
    let slot = control.query_slot(name).await?;
    if control.version() < SLOTS_FOLLOW && slot.is_none() {
        return Ok(());
    }
    let invalidation = slot.as_ref().and_then(SlotFacts::invalidation_cause);
    findings.push(match slot {
        // A slot without failover may be one that the pipeline reads on this standby.
        Some(slot) if !slot.synced && (slot.failover || slot.active_pid.is_none()) => Finding::warning(
            SUBJECT,
            diagnosis!(
                "slot `{name}` on this standby is not synchronised with the primary's slot, and makes the standby \
                 keep its log"
            )
            .with_remedy(format!(
                "if it is left from this server's time as the primary, run SELECT pg_drop_replication_slot('{name}') \
                 on this standby"
            )),
        ),
        Some(slot) if !slot.synced => Finding::good(SUBJECT, format!("slot `{name}` is read on this standby")),
        Some(_) if invalidation.is_some() => Finding::warning(
            SUBJECT,
            format!(
                "slot `{name}` is invalid on this standby ({}): the slot would be lost if this standby is promoted",
                invalidation.unwrap_or_default()
            ),
        ),
        Some(slot) if slot.temporary => Finding::warning(
            SUBJECT,
            format!(
                "slot `{name}` is not synchronised to this standby yet: the slot on the primary must first advance \
                 past the position that this standby needs"
            ),
        ),
        Some(_) => Finding::good(SUBJECT, format!("slot `{name}` is synchronised to this standby")),
        None => Finding::warning(
            SUBJECT,
            diagnosis!("slot `{name}` does not exist on this standby, and would be lost if this standby is promoted")
                .with_remedy(format!(
                    "set sync_replication_slots = on (found {}), hot_standby_feedback = on (found {}) and a dbname in \
                     primary_conninfo",
                    control.query_setting("sync_replication_slots").await?,
                    control.query_setting("hot_standby_feedback").await?
                )),
        ),
    });
    Ok(())
}
