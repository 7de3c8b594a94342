//! Tracks dead letters in flight, so that the webhook can be notified once they are settled.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use super::Listener;
use crate::model::acks::Seq;
use crate::model::dead_letter::DeadLetter;
use crate::model::outgoing::Outgoing;
use crate::model::progress::Progress;
use crate::relay::news::News;
use crate::status::notices::{self, Notice, Notices};

/// The pending webhook notifications for dead letters in flight.
#[derive(Debug)]
pub(super) struct PendingNotices {
    notices: Arc<Notices>,
    /// Details of the first few dead letters in flight, by sequence number. Further dead letters are only counted.
    pending: BTreeMap<Seq, Notice>,
}

impl PendingNotices {
    pub(super) fn new(notices: &Arc<Notices>) -> Self {
        Self {
            notices: Arc::clone(notices),
            pending: BTreeMap::new(),
        }
    }

    fn add_dead_letter(&mut self, seq: Seq, dead_letter: &DeadLetter) {
        if self.pending.len() < notices::MOST {
            self.pending.insert(seq, self.notices.build_notice(dead_letter));
        }
    }

    fn report_settled_dead_letters(&mut self, progress: &Progress) {
        if progress.settled.dead_lettered.is_empty() {
            return;
        }
        let later = self.pending.split_off(&progress.counted_before);
        let settled: Vec<_> = mem::replace(&mut self.pending, later).into_values().collect();
        self.notices.add(&progress.settled.dead_lettered, &settled);
    }
}

impl Listener for PendingNotices {
    fn handle_news(&mut self, news: &News<'_>) {
        match news {
            News::Sent(sent) => {
                if let Outgoing::DeadLetter(dead_letter) = sent.outgoing {
                    self.add_dead_letter(sent.seq, dead_letter);
                }
            }
            News::GivenBack(seq) => drop(self.pending.remove(seq)),
            News::Refused(refused) => {
                if let Some(dead_letter) = refused.dead_letter {
                    self.add_dead_letter(refused.seq, dead_letter);
                }
            }
            News::Reached(reached) => self.report_settled_dead_letters(reached.progress),
            _ => {}
        }
    }
}
