//! Decides whether the server is about to drop log that the pipeline still needs.

use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::RetainedLog;

use super::AlertKind;
use crate::report::PipelineReport;
use crate::status_lines::{format_age, format_size};

/// PostgreSQL moves a slot's oldest WAL only every 15 to 30 s. A slot that stays low for longer is held by something else,
/// such as an open transaction.
const SLOT_RECOVERY_SECONDS: f64 = 60.0;

pub(crate) fn describe_log_at_risk(pipeline: &PipelineReport) -> Option<(AlertKind, Diagnosis)> {
    let kept = pipeline.server_keeps.as_ref()?;
    let in_older_half = |times: Option<(u64, u64)>| {
        let (left, window) = times.filter(|(left, window)| left.saturating_mul(2) < *window)?;
        Some((format_age(left), format_age(window)))
    };
    Some(match kept {
        RetainedLog::Slot {
            bytes: None,
            left_bytes: Some(0),
            slot,
            ..
        } => {
            let text =
                diagnosis!("PostgreSQL has given up slot `{slot}`, and has dropped the unsent events from its log")
                    .with_remedy("let the pipeline run; it then names the gap and its repair");
            (AlertKind::Slot, text)
        }
        RetainedLog::Slot {
            limit_bytes,
            low_seconds,
            ..
        } => {
            let (left, limit) = (kept.low_slot_bytes()?, limit_bytes.unwrap_or(0));
            let keeps_up = pipeline.ready && pipeline.lag_bytes.is_some_and(|lag| lag < limit / 4);
            if keeps_up && left > 0 && *low_seconds < SLOT_RECOVERY_SECONDS {
                return None;
            }
            let cause = if keeps_up {
                "end the server's oldest open transaction"
            } else {
                "let the pipeline catch up"
            };
            let text = diagnosis!(
                "{} of {} are left before PostgreSQL drops unsent events",
                format_size(left),
                format_size(limit)
            )
            .with_remedy(format!(
                "{cause}, or raise max_slot_wal_keep_size, which needs no restart"
            ));
            (AlertKind::Slot, text)
        }
        RetainedLog::Binlog {
            window_seconds: Some(0),
            ..
        } => {
            let text = diagnosis!(
                "the service removes binlog files as soon as it can, so events are lost while tailpost is stopped"
            )
            .with_remedy("set the binlog's retention, as `tailpost check` shows");
            (AlertKind::Binlog, text)
        }
        RetainedLog::Binlog { .. } => {
            let (left, window) = in_older_half(kept.binlog_seconds())?;
            let text = diagnosis!(
                "the binlog file of the checkpoint expires in {left}, and the server keeps a file for {window}"
            )
            .with_remedy("let the pipeline catch up, or raise binlog_expire_logs_seconds");
            (AlertKind::Binlog, text)
        }
        RetainedLog::Oplog { .. } => {
            let (left, window) = in_older_half(kept.oplog_seconds())?;
            let text = diagnosis!("MongoDB's oplog drops unsent events in about {left}, and keeps an entry for {window}").with_remedy(
                "let the pipeline catch up, or enlarge the oplog with replSetResizeOplog and storage.oplogMinRetentionHours",
            );
            (AlertKind::Oplog, text)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn slot(left: u64) -> RetainedLog {
        RetainedLog::Slot {
            slot: "s".to_owned(),
            bytes: Some(100 - left),
            wal_status: None,
            left_bytes: Some(left),
            limit_bytes: Some(100),
            low_seconds: 0.0,
        }
    }

    /// The observations are 40 s apart.
    fn fires(lefts: &[u64], ready: bool, lag_bytes: Option<u64>) -> bool {
        let server_keeps = lefts.iter().map(|left| slot(*left)).reduce(|earlier, mut later| {
            later.continue_from(&earlier, Duration::from_secs(40));
            later
        });
        describe_log_at_risk(&PipelineReport {
            server_keeps,
            ready,
            lag_bytes,
            ..PipelineReport::default()
        })
        .is_some()
    }

    #[test]
    fn the_slot_alert_fires_below_half_of_the_limit_unless_the_slot_is_about_to_recover() {
        assert!(!fires(&[50], false, Some(50)));
        assert!(fires(&[49], true, Some(25)) && fires(&[49], false, Some(0)) && fires(&[49], true, None));
        assert!(!fires(&[49, 30, 45, 30, 45], true, Some(1)), "the pipeline keeps up");
        assert!(fires(&[49, 45, 40], true, Some(1)), "a transaction holds the slot");
        assert!(fires(&[0], true, Some(1)));
    }
}
