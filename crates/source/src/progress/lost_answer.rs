//! Tells a mute connection from a slow request.
//!
//! A sort or a search may take hours, and a retry would begin it anew, so such a request has no time limit. But a proxy can
//! lose a connection without closing it. So during a silence, another connection asks whether the server is still at work.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::progress::preparation::note_work;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for a connection on which each arriving byte is noticed.
pub const MUTE_AFTER: Duration = Duration::from_secs(30);

/// The result of one look at a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestState {
    Advances,
    /// The request waits for a lock, or the look cannot tell.
    Waits,
    Absent,
}

impl RequestState {
    /// Takes one flag for each of the server's operations that look like the request.
    pub fn from_lock_waits(waits_for_lock: impl Iterator<Item = bool>) -> Self {
        match waits_for_lock.min() {
            Some(false) => Self::Advances,
            Some(true) => Self::Waits,
            None => Self::Absent,
        }
    }
}

/// Returns once `look` has found for `timeout` that the server neither works on a request nor sends its answer.
/// A failed look proves nothing: the server may only refuse a further connection.
pub fn wait_until_answer_is_lost<'a, E: 'a, F>(
    timeout: Duration,
    mut look: impl FnMut() -> F + Send + 'a,
) -> BoxFuture<'a, ()>
where
    F: Future<Output = Result<RequestState, E>> + Send + 'a,
{
    // A new request shows that the previous one was answered.
    note_work();
    Box::pin(async move {
        let mut silence = Duration::ZERO;
        while silence < timeout {
            sleep(POLL_INTERVAL).await;
            match Box::pin(look()).await {
                Ok(RequestState::Advances) => {
                    note_work();
                    silence = Duration::ZERO;
                }
                Ok(RequestState::Waits) => silence = Duration::ZERO,
                Ok(RequestState::Absent) => silence += POLL_INTERVAL,
                Err(_) => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_sign_of_work_restarts_the_wait_and_a_failed_look_does_not_count() {
        let (idle, busy, failed) = (Ok(RequestState::Absent), Ok(RequestState::Advances), Err(()));
        let mut looks = [idle, idle, busy, idle, failed, failed, idle, idle].into_iter();
        wait_until_answer_is_lost(MUTE_AFTER, || std::future::ready(looks.next().unwrap())).await;
        assert_eq!(looks.next(), None);
    }
}
