//! Keeps the source connected during one session. After a temporary error it reconnects and resumes after the last
//! batch that it handed over.

use std::sync::Arc;
use std::time::Duration;

use tailpost_config::BackoffConfig;
use tailpost_config::backoff::Backoff;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, log_failure};
use tailpost_facts::{Fact, PipelineHandles, PipelinePart, RequiredAccess, State};
use tailpost_source::{LogChannel, RecoveryOverride, SourceError, SourceOptions};
use tokio::time::{Instant, sleep};

use super::parts::PartsFactory;

/// A connection that lasted this long counts as healthy and resets the back-off.
const MIN_HEALTHY_UPTIME: Duration = Duration::from_secs(10);
/// How often a standby instance checks whether it can take over the source.
const STAND_BY: Duration = Duration::from_secs(1);

/// Runs the source and reconnects it after temporary errors.
pub(super) struct SourceConnector<P> {
    pub(super) parts: Arc<P>,
    pub(super) stall_timeout: Duration,
    pub(super) progress_timeout: Duration,
    pub(super) once: bool,
    pub(super) recovery: RecoveryOverride,
    /// Whether the source was already connected in an earlier session.
    pub(super) again: bool,
    pub(super) restart: BackoffConfig,
    pub(super) handles: Arc<PipelineHandles>,
}

impl<P: PartsFactory> SourceConnector<P> {
    /// Whether the source connects again after this error.
    fn should_reconnect(&self, error: &SourceError) -> bool {
        if matches!(
            error.recovery_action(),
            RecoveryAction::StandBy | RecoveryAction::WaitForReader
        ) {
            self.handles.access.record_success(RequiredAccess::Source);
        }
        let waits_for_access = error.fault().is_access_denied
            && self
                .handles
                .access
                .record_denial_if_allowed_to_wait(RequiredAccess::Source, &error.diagnosis());
        waits_for_access || error.recovery_action() != RecoveryAction::Halt
    }

    /// Runs until the source ends, or fails in a way that reconnecting cannot fix. Also returns the operator's start
    /// option, such as `--accept-gap`, if it is still unused.
    pub(super) async fn run(mut self, mut log: LogChannel) -> (Result<(), SourceError>, RecoveryOverride) {
        let mut backoff = Backoff::new(self.restart);
        let mut again = self.again;
        loop {
            let options = SourceOptions {
                stall_timeout: self.stall_timeout,
                progress_timeout: self.progress_timeout,
                once: self.once,
                recovery: self.recovery,
                again,
            };
            let begun = Instant::now();
            let streams = self.handles.stream_start_count();
            // Read this flag before connecting, because the first connection makes the claim and so changes it.
            let claimed = log.may_have_stale_checkpoint();
            let result = self.parts.run_source(options, &mut log).await;
            let has_streamed = self.handles.stream_start_count() > streams;
            if has_streamed {
                // The operator's option, such as `--accept-gap`, applies to one start only, and that start has now
                // succeeded.
                self.recovery = RecoveryOverride::Nothing;
                again = true;
            }
            let ending = log.stop.is_cancelled() || log.batches.is_closed();
            let may_pass = result.as_ref().is_err_and(|error| self.should_reconnect(error));
            let error = match result {
                // End the session: another instance may be sending the events in flight, and this session's position is
                // outdated.
                Err(error @ SourceError::TakenOver(_)) if !ending => return (Err(error), self.recovery),
                Err(error) if claimed && error.fault().may_be_overtaken && !ending => {
                    return (Err(SourceError::TakenOver(Box::new(error))), self.recovery);
                }
                Err(error) if may_pass && !ending => error,
                // An apparent gap may only mean that another instance has advanced. The next session reads that
                // instance's checkpoint.
                Err(error) if may_pass || (claimed && error.fault().may_be_overtaken) => {
                    log_failure!(
                        debug,
                        error = error,
                        "the source failed while the pipeline was stopping"
                    );
                    return (Ok(()), self.recovery);
                }
                end => return (end, self.recovery),
            };
            // Reset the back-off only after a lasting connection, so that connections that fail at once cannot cause a
            // tight loop.
            if self.handles.lifecycle.state() == State::Streaming && begun.elapsed() >= MIN_HEALTHY_UPTIME {
                backoff.reset();
            }
            let reason = error.diagnosis();
            let wait = match error.recovery_action() {
                RecoveryAction::RetryWhenThereIsRoom => Duration::ZERO,
                // A source that waits for its lock itself notices a takeover sooner.
                RecoveryAction::StandBy | RecoveryAction::WaitForReader => STAND_BY.saturating_sub(begun.elapsed()),
                RecoveryAction::Retry | RecoveryAction::Halt => backoff.next_delay(),
            };
            match error.recovery_action() {
                RecoveryAction::StandBy => log.source_handle.enter_stand_by(reason),
                RecoveryAction::WaitForReader => enter_waiting_for_other_reader(&self.handles, reason),
                RecoveryAction::RetryWhenThereIsRoom => {
                    report_restart(&self.handles, PipelinePart::Source, &reason, wait);
                    log.source_handle.set_waiting(reason);
                }
                RecoveryAction::Retry | RecoveryAction::Halt => {
                    if has_streamed {
                        self.handles.reporter.report(Fact::StreamFailed(&reason));
                    }
                    report_restart(&self.handles, PipelinePart::Source, &reason, wait);
                }
            }
            tokio::select! {
                biased; // a stop request ends the wait
                () = log.stop.cancelled() => return (Ok(()), self.recovery),
                () = sleep(wait) => {}
            }
        }
    }
}

/// Enters the waiting state, and logs it only if the state or its reason is new.
fn enter_waiting_for_other_reader(handles: &PipelineHandles, reason: Diagnosis) {
    if handles.lifecycle.enter(State::Waiting { reason: reason.clone() }) {
        log_failure!(warn, reason = reason, "waiting for another reader to end");
    }
}

/// Counts a restart and enters the waiting state. A repeated reason is logged at debug level only.
pub(super) fn report_restart(handles: &PipelineHandles, part: PipelinePart, reason: &Diagnosis, wait: Duration) {
    let what = part.name();
    handles.reporter.report(Fact::Restarting(part, wait));
    if handles.lifecycle.enter(State::Waiting { reason: reason.clone() }) {
        log_failure!(
            warn,
            error = reason,
            wait_ms = wait.as_millis(),
            "{what} is reconnecting"
        );
    } else {
        log_failure!(
            debug,
            error = reason,
            wait_ms = wait.as_millis(),
            "{what} is reconnecting"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Mutex;

    use tailpost_clients::mysql::MysqlClientError;
    use tailpost_core::acks::Acks;
    use tailpost_core::position::Lsn;
    use tailpost_facts::SourceHandle;
    use tailpost_sink::SinkError;
    use tailpost_sink_kafka::KafkaSink;
    use tailpost_source::{BatchSender, CheckpointRequest, StartPositionSource};
    use tailpost_source_mysql::MysqlError;
    use tailpost_source_postgres::PostgresError;
    use tailpost_stores::checkpoints::CheckpointError;
    use tailpost_stores::checkpoints::file::FileStore;
    use tokio::sync::{mpsc, watch};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::relay::standings::SinkIndex;

    /// A source whose connections end as the script says, one after another.
    struct Script(Mutex<VecDeque<Connection>>);

    enum Connection {
        /// Fails before it holds the lock.
        Fails(SourceError),
        /// Fails after it was told where to begin.
        FailsClaimed(SourceError),
        /// Fails while the session is stopping for another reason.
        FailsStopped(SourceError),
        Ends,
    }

    impl PartsFactory for Script {
        type Store = FileStore;
        type Sink = KafkaSink;

        fn open_checkpoint_store(&self) -> Result<FileStore, CheckpointError> {
            panic!("a connector opens no store")
        }

        fn create_sink(&self, _sink_index: SinkIndex, _acks: Acks) -> Result<KafkaSink, SinkError> {
            panic!("a connector makes no sink")
        }

        async fn run_source(&self, _options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
            let next = self.0.lock().unwrap().pop_front().expect("another connection");
            match next {
                Connection::Fails(error) => Err(error),
                Connection::FailsClaimed(error) => {
                    log.resolve_start_position().await?;
                    Err(error)
                }
                Connection::FailsStopped(error) => {
                    log.stop.cancel();
                    Err(error)
                }
                Connection::Ends => Ok(()),
            }
        }
    }

    /// Runs a connector over these connections, with a shared checkpoint. Returns its result and the number of unused
    /// connections.
    async fn end(script: Vec<Connection>) -> (Result<(), SourceError>, usize) {
        let handles = PipelineHandles::for_test();
        let parts = Arc::new(Script(Mutex::new(script.into())));
        let connector = SourceConnector {
            parts: Arc::clone(&parts),
            stall_timeout: Duration::from_secs(60),
            progress_timeout: Duration::from_secs(60),
            once: false,
            recovery: RecoveryOverride::Nothing,
            again: false,
            restart: BackoffConfig {
                base_delay: Duration::from_millis(200),
                max_delay: Duration::from_secs(30),
                multiplier: 2.0,
                jitter: (0.5, 1.0),
            },
            handles: Arc::clone(&handles),
        };
        let (question, answer) = CheckpointRequest::new();
        let (batches, _relay) = mpsc::channel(1);
        let (_confirmed, confirmed) = watch::channel(None);
        let log = LogChannel {
            batches: BatchSender::new(batches, None),
            confirmed,
            stop: CancellationToken::new(),
            claim: StartPositionSource::Ask(question),
            source_handle: SourceHandle::new(handles),
        };
        let claimed = async {
            if answer.wait_until_asked().await {
                answer.send_checkpoint(None);
            }
        };
        let ((end, _), ()) = tokio::join!(connector.run(log), claimed);
        let left = parts.0.lock().unwrap().len();
        (end, left)
    }

    fn in_use() -> SourceError {
        let connection = "7".to_owned();
        MysqlError::InUse { connection }.into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_lost_after_the_checkpoint_is_claimed_ends_the_session_at_once() {
        let lost = SourceError::TakenOver(Box::new(in_use()));
        let (end, left) = end(vec![Connection::FailsClaimed(lost), Connection::Ends]).await;
        assert!(matches!(end, Err(SourceError::TakenOver(_))), "{end:?}");
        assert_eq!(left, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_in_use_is_retried_before_the_checkpoint_is_claimed() {
        let script = vec![
            Connection::Fails(in_use()),
            Connection::Fails(in_use()),
            Connection::Ends,
        ];
        let (end, left) = end(script).await;
        assert!(end.is_ok(), "{end:?}");
        assert_eq!(left, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn reconnecting_stops_with_an_error_if_another_instance_took_over_the_source_meanwhile() {
        let closed = Connection::FailsClaimed(MysqlError::Client(MysqlClientError::Closed).into());
        let (end, left) = end(vec![closed, Connection::Fails(in_use()), Connection::Ends]).await;
        assert!(matches!(end, Err(SourceError::TakenOver(_))), "{end:?}");
        assert_eq!(left, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slot_advanced_by_another_instance_during_a_stop_is_not_an_error() {
        let ahead = PostgresError::SlotAhead {
            slot: "orders".to_owned(),
            confirmed: Lsn(12),
            saved: Lsn(10),
        };
        let closed = Connection::FailsClaimed(MysqlError::Client(MysqlClientError::Closed).into());
        let (end, left) = end(vec![closed, Connection::FailsStopped(ahead.into()), Connection::Ends]).await;
        assert!(end.is_ok(), "{end:?}");
        assert_eq!(left, 1);
    }
}
