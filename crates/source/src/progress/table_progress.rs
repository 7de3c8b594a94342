//! Logs the progress of a step that asks the server about each of many tables.

use std::time::Duration;

use tokio::time::Instant;

use crate::progress::preparation::note_work;

/// The time before the first log line, and between two lines.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub struct TableProgress<I> {
    step: &'static str,
    tables: I,
    total: usize,
    logged: Instant,
}

/// A table counts as done when the next one is taken.
pub fn with_progress<I: ExactSizeIterator>(
    step: &'static str,
    tables: impl IntoIterator<IntoIter = I>,
) -> TableProgress<I> {
    let tables = tables.into_iter();
    TableProgress {
        step,
        total: tables.len(),
        tables,
        logged: Instant::now(),
    }
}

impl<I: ExactSizeIterator> Iterator for TableProgress<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        let done = self.total - self.tables.len();
        if done < self.total && self.logged.elapsed() >= LOG_INTERVAL {
            tracing::info!("{}: {done} of {} tables", self.step, self.total);
            self.logged = Instant::now();
        }
        note_work();
        self.tables.next()
    }
}
