//! Keeps tailpost from acting as a synchronous standby.
//!
//! If `synchronous_standby_names` matches our connection, the server takes each confirmation for a standby's: commits wait for
//! it, and return although no standby has them. So the setting is read before each confirmation. While it matches, the running
//! stream confirms nothing. A new stream confirms instead, in the write that starts it: the server reads that confirmation in
//! the state "catch-up", in which a connection never counts as a standby.

use std::time::Duration;

use tailpost_clients::postgres::login::application_name;
use tailpost_config::PostgresDsn;
use tailpost_core::report::{Diagnosis, diagnosis};

use crate::connection::control::ControlConnection;
use crate::error::PostgresError;

/// If the running stream may not confirm, it is replaced after this much unconfirmed log or after `RESTART_WAIT`, but
/// at most once per `MIN_WAIT`.
const RESTART_BYTES: u64 = 64 << 20;
const RESTART_WAIT: Duration = Duration::from_secs(60);
const MIN_WAIT: Duration = Duration::from_secs(5);

/// Returns a warning with the remedy if `synchronous_standby_names` matches our connection.
pub(crate) async fn synchronous_standby_warning(
    control: &ControlConnection,
    dsn: &PostgresDsn,
) -> Result<Option<Diagnosis>, PostgresError> {
    let setting = control.query_setting("synchronous_standby_names").await?;
    Ok(standby_names_may_match(&setting, application_name(dsn)).then(|| {
        diagnosis!(
            "synchronous_standby_names = '{setting}' also matches tailpost. No commit waits for tailpost, but \
             tailpost can then confirm its position only by reconnecting, about once a minute, so the server keeps \
             more log"
        )
        .with_remedy("list only the real standbys, for example synchronous_standby_names = 'ANY 1 (node1, node2)'")
    }))
}

/// Whether `synchronous_standby_names` may match our name. Like the server, this ignores case even in quoted names. A
/// false match is harmless.
fn standby_names_may_match(setting: &str, application_name: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || matches!(character, '_' | '$' | '-');
    // The server cuts a long name and replaces unusual characters, so only the name's first word is compared.
    let word = application_name
        .split(|character| !is_plain(character))
        .next()
        .unwrap_or_default();
    let word = word.get(..63).unwrap_or(word);
    let mut words = setting.split(|character| !is_plain(character));
    !setting.is_empty() && (setting.contains('*') || words.any(|found| found.eq_ignore_ascii_case(word)))
}

/// Log that is saved in the checkpoint, and that the running stream may not confirm.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnconfirmedWal {
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
    /// Confirmed log that the server decodes again for a new stream. A long open transaction makes it large.
    pub(crate) reread_bytes: u64,
    /// `max_slot_wal_keep_size` in bytes; `None` if there is no limit.
    pub(crate) slot_limit: Option<u64>,
}

impl UnconfirmedWal {
    pub(crate) fn justifies_stream_restart(self) -> bool {
        let much = RESTART_BYTES
            .max(self.reread_bytes / 2)
            .min(self.slot_limit.map_or(u64::MAX, |limit| limit / 8));
        let cost = u32::try_from(self.reread_bytes / (4 * RESTART_BYTES)).unwrap_or(u32::MAX);
        self.age >= MIN_WAIT && (self.bytes >= much || self.age >= RESTART_WAIT.saturating_mul(cost.max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synchronous_standby_names_matches_a_wildcard_or_our_application_name() {
        for setting in ["*", "ANY 1 (*)", "FIRST 2 (a, \"*\")", "a,TailPost", "1 (\"tailpost\")"] {
            assert!(standby_names_may_match(setting, "tailpost"), "{setting}");
        }
        for setting in ["", "ANY 1 (a, b)", "tailpost2", "\"tailpost-db-1\""] {
            assert!(!standby_names_may_match(setting, "tailpost"), "{setting}");
        }
        assert!(standby_names_may_match("\"my relay\"", "my relay"));
    }

    #[test]
    fn the_stream_restarts_less_often_the_more_wal_it_must_reread() {
        for (mib, seconds, reread_mib, limit_mib, expected) in [
            (1, 59, 0, None, false),
            (1, 60, 0, None, true),
            (64, 4, 0, None, false),
            (64, 5, 0, None, true),
            (64, 60, 4096, None, false),
            (1, 960, 4096, None, true),
            (8, 5, 0, Some(64), true),
        ] {
            let unconfirmed = UnconfirmedWal {
                bytes: mib << 20,
                age: Duration::from_secs(seconds),
                reread_bytes: reread_mib << 20,
                slot_limit: limit_mib.map(|mib| mib << 20),
            };
            assert_eq!(unconfirmed.justifies_stream_restart(), expected, "{unconfirmed:?}");
        }
    }
}
