//! Shows the progress of long work on standard error: a bar on a terminal, and otherwise a log line from time to time.

use std::env;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use tailpost_readers::comparison::ShowProgress;

use super::output::{print_to_stderr, terminal_columns};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const BAR_CELLS: usize = 20;
const ERASE_LINE: &str = "\x1b[K";

/// The bar disappears when it is dropped.
pub(in crate::cli) struct ProgressBar {
    /// The words after the count, such as "events read".
    counted: &'static str,
    is_terminal: bool,
    shown_at: Instant,
}

impl ProgressBar {
    pub(in crate::cli) fn new(counted: &'static str) -> Self {
        Self {
            counted,
            is_terminal: io::stderr().is_terminal() && env::var_os("TERM").is_none_or(|term| term != "dumb"),
            shown_at: Instant::now(),
        }
    }

    /// `fraction` is the finished part of the work, from 0 to 1; `None` if the whole is not known.
    pub(in crate::cli) fn update(&mut self, count: u64, fraction: Option<f64>) {
        let counted = self.counted;
        self.draw_or_log(count, fraction, || {
            tracing::info!(count, percent = fraction.map(percent), "{counted}");
        });
    }

    /// Like [`Self::update`], for a command that writes no log.
    pub(in crate::cli) fn draw_on_terminal(&mut self, count: u64, fraction: f64) {
        self.draw_or_log(count, Some(fraction), || {});
    }

    /// Draws the bar at once, because a printed line has replaced it.
    pub(in crate::cli) fn redraw(&self, count: u64, fraction: Option<f64>) {
        if self.is_terminal {
            // A line that wraps would stay on the screen.
            let mut line = self.render_line(count, fraction);
            line.truncate(terminal_columns(io::stderr()).map_or(line.len(), |columns| columns - 1));
            // The cursor returns to the start of the line, so that a log line overwrites the bar.
            print_to_stderr(format_args!("{line}{ERASE_LINE}\r"));
        }
    }

    pub(in crate::cli) fn erase(&self) {
        if self.is_terminal {
            print_to_stderr(format_args!("{ERASE_LINE}"));
        }
    }

    /// Like [`Self::update`], but the caller writes the log line.
    pub(in crate::cli) fn draw_or_log(&mut self, count: u64, fraction: Option<f64>, log: impl FnOnce()) {
        if self.shown_at.elapsed()
            < if self.is_terminal {
                REDRAW_INTERVAL
            } else {
                LOG_INTERVAL
            }
        {
            return;
        }
        self.shown_at = Instant::now();
        if self.is_terminal {
            self.redraw(count, fraction);
        } else {
            log();
        }
    }

    fn render_line(&self, count: u64, fraction: Option<f64>) -> String {
        let bar = fraction
            .map(percent)
            .map(|percent| format!("[{:<BAR_CELLS$}] {percent:>3}% ", "#".repeat(percent * BAR_CELLS / 100)));
        format!("{}{count} {}", bar.unwrap_or_default(), self.counted)
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        self.erase();
    }
}

/// A bar for a step of a comparison.
pub(in crate::cli) fn start_progress(counted: &'static str) -> ShowProgress {
    let mut bar = ProgressBar::new(counted);
    Box::new(move |count, fraction| bar.update(count, fraction))
}

fn percent(fraction: f64) -> usize {
    (fraction.clamp(0.0, 1.0) * 100.0) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_bar_has_a_fixed_width_and_is_hidden_if_the_total_is_unknown() {
        let bar = ProgressBar::new("events read");
        assert_eq!(
            bar.render_line(7, Some(0.25)),
            "[#####               ]  25% 7 events read"
        );
        assert_eq!(
            bar.render_line(7, Some(3.0)),
            "[####################] 100% 7 events read"
        );
        assert_eq!(bar.render_line(7, None), "7 events read");
    }
}
