//! Checks that the server's `wal_level` allows logical decoding.

use crate::connection::control::ControlConnection;
use crate::connection::managed;
use crate::error::PostgresError;

/// From this version on, the first logical slot switches logical decoding on at `wal_level = replica`.
pub(crate) const DECODES_ON_DEMAND: u32 = 190_000;

/// Checks `wal_level`, and returns the text that `tailpost check` prints for it.
///
/// # Errors
/// [`PostgresError::WalLevel`]
pub(crate) async fn require_logical_decoding(
    control: &ControlConnection,
    in_recovery: bool,
) -> Result<&'static str, PostgresError> {
    let found = control.query_setting("wal_level").await?;
    let effective = if control.version() >= DECODES_ON_DEMAND {
        Some(control.query_setting("effective_wal_level").await?)
    } else {
        None
    };
    if let Some(text) = describe_usable_wal_level(&found, effective.as_deref(), in_recovery) {
        return Ok(text);
    }
    let hosting = managed::detect_hosting(control).await;
    Err(PostgresError::WalLevel { found, hosting })
}

/// Describes a `wal_level` that allows logical decoding; `None` for any other. `effective` is `effective_wal_level`, if
/// the server has it.
fn describe_usable_wal_level(configured: &str, effective: Option<&str>, in_recovery: bool) -> Option<&'static str> {
    match (configured, effective) {
        ("logical", _) => Some("logical"),
        (_, Some("logical")) => Some("replica, and logical decoding is on (effective_wal_level)"),
        // A standby has the level of its primary, and cannot raise it.
        ("replica", Some(_)) if !in_recovery => Some("replica; logical decoding is enabled when the slot is created"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_level_replica_is_accepted_if_a_slot_can_enable_logical_decoding() {
        for (configured, effective, in_recovery, expected) in [
            ("logical", None, false, true),
            ("replica", None, false, false),
            ("replica", Some("replica"), false, true),
            ("minimal", Some("minimal"), false, false),
            ("replica", Some("replica"), true, false),
            ("replica", Some("logical"), true, true),
        ] {
            let found = describe_usable_wal_level(configured, effective, in_recovery);
            assert_eq!(found.is_some(), expected, "{configured} {effective:?} {in_recovery}");
        }
    }
}
