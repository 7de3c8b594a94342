//! Tells a mute connection from a slow request.
//!
//! A sort or a search may take hours, and a retry would begin it anew, so such a request has no time limit. But a proxy can
//! lose a connection without closing it. So during a silence, another connection asks whether the server is still at work.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;

const LOOK: Duration = Duration::from_secs(10);
/// The patience for a connection on which each arriving byte is noticed.
pub(crate) const MUTE_AFTER: Duration = Duration::from_secs(30);

/// Returns once `is_under_way` has found for `patience` that the server neither works on a request nor sends its answer.
/// A failed look proves nothing: the server may only refuse a further connection.
pub(crate) fn wait_until_answer_is_lost<'a, E: 'a, F>(
    patience: Duration,
    mut is_under_way: impl FnMut() -> F + Send + 'a,
) -> BoxFuture<'a, ()>
where
    F: Future<Output = Result<bool, E>> + Send + 'a,
{
    Box::pin(async move {
        let mut silence = Duration::ZERO;
        while silence < patience {
            sleep(LOOK).await;
            match Box::pin(is_under_way()).await {
                Ok(true) => silence = Duration::ZERO,
                Ok(false) => silence += LOOK,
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
        let (idle, busy, failed) = (Ok(false), Ok(true), Err(()));
        let mut looks = [idle, idle, busy, idle, failed, failed, idle, idle].into_iter();
        wait_until_answer_is_lost(MUTE_AFTER, || std::future::ready(looks.next().unwrap())).await;
        assert_eq!(looks.next(), None);
    }
}
