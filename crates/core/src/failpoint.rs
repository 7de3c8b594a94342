//! Failpoints: places in the code where a test kills the process to simulate a crash. They exist only with the feature
//! `failpoints`, which releases do not have.
//!
//! `TAILPOST_FAILPOINT=after_save:2` sends SIGKILL when the process reaches `after_save` for the second time.
//!
//! | point | what has happened |
//! |---|---|
//! | `send` | the sink has accepted a record |
//! | `ack` | all records up to a new position are acknowledged, and the position is not passed on yet |
//! | `before_save`, `after_save` | the checkpoint is about to be saved; the checkpoint is durable and may be confirmed |
//! | `after_numbers` | sequence numbers are written, and the checkpoint is not saved yet |
//! | `before_confirm`, `after_confirm` | a position is about to be confirmed to PostgreSQL; the position was confirmed |
//! | `after_add_table` | a table is in the publication, and its rows are not copied yet |
//! | `before_commit`, `after_commit` | a sink is about to commit; the sink has committed, and nothing is acknowledged yet |
//! | `after_entries` | Redis has committed a transaction with stream entries, and nothing is acknowledged yet |

/// Does nothing, because the feature `failpoints` is off.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub fn hit(_point: &str) {}

#[cfg(feature = "failpoints")]
pub use armed::hit;

/// The interval that a test has set in milliseconds in this environment variable. Always `None` in a release.
pub fn shortened_interval(variable: &str) -> Option<std::time::Duration> {
    let millis = std::env::var(variable).ok().filter(|_| cfg!(feature = "failpoints"))?;
    millis.parse().ok().map(std::time::Duration::from_millis)
}

#[cfg(feature = "failpoints")]
mod armed {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::process::{Signal, getpid, kill_process};

    const VARIABLE: &str = "TAILPOST_FAILPOINT";

    struct Failpoint {
        point: String,
        at: u64,
        hits: AtomicU64,
    }

    static ARMED: LazyLock<Option<Failpoint>> = LazyLock::new(|| {
        let text = std::env::var(VARIABLE).ok()?;
        let armed = parse(&text);
        match &armed {
            Some(Failpoint { point, at, .. }) => tracing::warn!(
                point,
                at,
                "a failpoint is set: the process will kill itself at this point"
            ),
            None => tracing::error!(
                found = text,
                "{VARIABLE} is invalid: expected point:number, such as after_save:2"
            ),
        }
        armed
    });

    fn parse(text: &str) -> Option<Failpoint> {
        let (point, at) = text.split_once(':')?;
        Some(Failpoint {
            point: point.to_owned(),
            at: at.parse().ok().filter(|at| *at > 0)?,
            hits: AtomicU64::new(0),
        })
    }

    /// Kills the process if `TAILPOST_FAILPOINT` names this point and the point has now been reached the given number
    /// of times.
    pub fn hit(point: &str) {
        let Some(armed) = ARMED.as_ref().filter(|armed| armed.point == point) else {
            return;
        };
        if armed.hits.fetch_add(1, Ordering::Relaxed) + 1 == armed.at
            && let Err(error) = kill_process(getpid(), Signal::KILL)
        {
            tracing::error!(point, error = %error, "cannot kill the process at the failpoint");
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_failpoint_is_parsed_into_its_name_and_hit_number() {
            let armed = parse("after_save:2").expect("a failpoint");
            assert_eq!((&armed.point[..], armed.at), ("after_save", 2));
            for text in ["", "send", "send:", "send:0", "send:-1", "send:x"] {
                assert!(parse(text).is_none(), "{text}");
            }
        }
    }
}
