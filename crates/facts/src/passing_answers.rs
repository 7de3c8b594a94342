//! An answer that can pass counts only once it has lasted.
//!
//! A broker that is starting, electing a leader or creating a topic gives the same answers as a wrong pipeline file would
//! get. Only time tells the two apart. The clocks are kept here, because they must outlast the restarts of a sink.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tailpost_core::failpoint;
use tokio::time::Instant;

use crate::lock;

const TIME_TO_LAST: Duration = Duration::from_secs(60);
/// Somebody is probably watching a first start, and its credentials are probably wrong.
const FIRST_LOGIN_TIME_TO_LAST: Duration = Duration::from_secs(10);
/// An answer has passed if nobody has heard it for this long after its time was up.
const STALE_AFTER: Duration = Duration::from_secs(300);
const MAX_ANSWERS: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PassingAnswer {
    /// The target refuses a login or a privilege.
    Denied,
    /// The target has no such topic, queue or stream, or calls its name invalid.
    NoTopic(Arc<str>),
    /// The target refuses a write for a reason that it also gives to sound records.
    RefusedWrite,
}

/// Each answer counts at once until [`Self::begin_waiting`], so commands such as `dlq replay` do not wait.
#[derive(Debug, Default)]
pub struct PassingAnswers(Mutex<AnswerClocks>);

#[derive(Debug, Default)]
struct AnswerClocks {
    time_to_last: Duration,
    has_run_before: bool,
    /// The moment from which each answer counts; `None` once it has counted.
    counts_from: HashMap<PassingAnswer, Option<Instant>>,
}

impl PassingAnswers {
    pub fn begin_waiting(&self) {
        lock(&self.0).time_to_last = failpoint::shortened_interval("TAILPOST_TEST_ANSWER_MS").unwrap_or(TIME_TO_LAST);
    }

    /// Gives a refused login the full time, also if it was refused already.
    pub fn note_earlier_run(&self) {
        let mut clocks = lock(&self.0);
        if !std::mem::replace(&mut clocks.has_run_before, true) {
            clocks.counts_from.remove(&PassingAnswer::Denied);
        }
    }

    /// Notes that the target has just given this answer, and returns whether it counts.
    pub fn has_lasted(&self, answer: PassingAnswer) -> bool {
        lock(&self.0).note(answer, TIME_TO_LAST)
    }

    /// Like [`Self::has_lasted`], for a refused login.
    pub fn has_refused_login_lasted(&self) -> bool {
        let mut clocks = lock(&self.0);
        let limit = if clocks.has_run_before {
            TIME_TO_LAST
        } else {
            FIRST_LOGIN_TIME_TO_LAST
        };
        clocks.note(PassingAnswer::Denied, limit)
    }

    /// Notes that the answer has passed.
    pub fn forget(&self, answer: &PassingAnswer) {
        let counts_from = &mut lock(&self.0).counts_from;
        if !counts_from.is_empty() {
            counts_from.remove(answer);
        }
    }
}

impl AnswerClocks {
    fn note(&mut self, answer: PassingAnswer, limit: Duration) -> bool {
        if self.counts_from.len() >= MAX_ANSWERS && !self.counts_from.contains_key(&answer) {
            self.counts_from.clear();
        }
        let now = Instant::now();
        let latest = now + limit.min(self.time_to_last);
        let counts_from = self.counts_from.entry(answer).or_insert(Some(latest));
        *counts_from = counts_from
            .map(|from| {
                if now > from + STALE_AFTER {
                    latest
                } else {
                    from.min(latest)
                }
            })
            .filter(|from| now < *from);
        counts_from.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AccessHistory, RequiredAccess};

    fn waiting() -> AccessHistory {
        let access = AccessHistory::default();
        access.answers.begin_waiting();
        access
    }

    /// Repeats the answer each second until it counts.
    async fn seconds_until(counts: impl Fn() -> bool) -> Option<u32> {
        for seconds in 0..1000 {
            if counts() {
                return Some(seconds);
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_counts_after_a_minute_or_after_ten_seconds_for_a_first_login() {
        use RequiredAccess::{Checkpoint, SinkCredentials, SinkLogin, SinkWrite, Source};
        for (refused, has_run_before, has_worked, expected) in [
            (SinkLogin, false, false, Some(10)),
            (SinkCredentials, false, false, Some(10)),
            (Checkpoint, false, false, Some(10)),
            (SinkLogin, true, false, Some(60)),
            (SinkWrite, false, false, Some(60)),
            (SinkWrite, false, true, None),
            (SinkCredentials, false, true, None),
            (Source, true, false, Some(0)),
        ] {
            let access = waiting();
            access.allow_waiting();
            if has_run_before {
                access.answers.note_earlier_run();
            }
            if has_worked {
                access.record_success(SinkWrite);
            }
            let seconds = seconds_until(|| !access.waits_after_refusal(refused)).await;
            assert_eq!(seconds, expected, "{refused:?} {has_run_before} {has_worked}");
        }
        assert!(!AccessHistory::default().waits_after_refusal(SinkLogin), "a command");
    }

    #[tokio::test(start_paused = true)]
    async fn each_answer_has_its_own_clock_which_restarts_once_the_answer_has_passed() {
        let access = waiting();
        let (answers, topic) = (&access.answers, |name: &str| PassingAnswer::NoTopic(name.into()));
        assert!(!answers.has_lasted(topic("heard once")));
        assert_eq!(seconds_until(|| answers.has_lasted(topic("a"))).await, Some(60));
        assert_eq!(
            seconds_until(|| answers.has_lasted(PassingAnswer::RefusedWrite)).await,
            Some(60)
        );
        access.record_success(RequiredAccess::SinkWrite);
        assert!(!answers.has_lasted(PassingAnswer::RefusedWrite));

        tokio::time::advance(Duration::from_secs(3600)).await;
        assert!(answers.has_lasted(topic("a")) && !answers.has_lasted(topic("heard once")));
        answers.forget(&topic("a"));
        assert!(!answers.has_lasted(topic("a")));
    }
}
