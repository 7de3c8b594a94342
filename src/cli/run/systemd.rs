//! Tells systemd that the process has started, is alive, and is stopping. Without systemd, nothing is sent.

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Never ends while there is a watchdog. "Ready" does not wait for the pipelines, because a database that is away must
/// not make the unit's start fail.
pub(super) async fn send_systemd_notifications(stop: CancellationToken) {
    notify_systemd(NotifyState::Ready);
    let stopping = async {
        stop.cancelled().await;
        notify_systemd(NotifyState::Stopping);
    };
    let alive = async {
        while let Some(limit) = watchdog_enabled() {
            notify_systemd(NotifyState::Watchdog);
            sleep(limit / 3).await;
        }
    };
    tokio::join!(stopping, alive);
}

fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = notify(&[state]) {
        tracing::warn!(%error, "cannot write to systemd's NOTIFY_SOCKET");
    }
}
