//! Writes a command's output to standard output and standard error.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::{env, fmt};

use indicatif::MultiProgress;
pub(in crate::cli) use tailpost_core::report::error_text::escape_control_chars;
use tailpost_core::report::finding::FindingLevel;
use tailpost_observe::logs::{self, LogFormat};

/// Writes text to standard output. A closed pipe, such as after `| head`, is not an error: the command still ends with
/// its own exit code.
///
/// # Errors
/// The write failed for any other reason.
pub(in crate::cli) fn print(text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Writes the text that a command exists for, and returns the command's exit code.
pub(in crate::cli) fn print_and_return_exit_code(text: impl AsRef<[u8]>) -> ExitCode {
    match print(text) {
        Ok(()) => crate::cli::SUCCESS,
        Err(error) => {
            complain!("error: cannot write to stdout: {error}");
            ExitCode::from(crate::cli::FAILURE)
        }
    }
}

/// Writes text to standard output, and only reports a failure on standard error. For commands whose exit code carries
/// the result.
pub(in crate::cli) fn print_and_report_write_error(text: impl AsRef<[u8]>) {
    if let Err(error) = print(text) {
        complain!("error: cannot write to stdout: {error}");
    }
}

/// Writes the document of `--json`, like [`print_and_report_write_error`].
pub(in crate::cli) fn print_json(document: &serde_json::Value) {
    print_and_report_write_error(format!("{document:#}\n"));
}

/// Writes text to standard error, and ignores failures: a closed or full standard error must not change the command's
/// exit code. Control characters other than line breaks and tabs are escaped.
pub(in crate::cli) fn print_to_stderr(text: fmt::Arguments<'_>) {
    let escape = |part: &str| {
        let inner = part.trim_end_matches(['\n', '\t']);
        escape_control_chars(inner) + &part[inner.len()..]
    };
    let text = String::from_iter(text.to_string().split_inclusive(['\n', '\t']).map(escape));
    let _ = StderrBesideBars.write_all(text.as_bytes());
}

/// Whether stdout is a terminal that supports colours, and `NO_COLOR` is not set (<https://no-color.org>).
pub(in crate::cli) fn stdout_shows_colours() -> bool {
    let is_refused = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    !is_refused && env::var_os("TERM").is_none_or(|term| term != "dumb") && io::stdout().is_terminal()
}

/// Makes the text green, yellow or red. Without a level, the text stays plain.
pub(in crate::cli) fn colour_by_level(text: &str, level: Option<FindingLevel>) -> String {
    let style = match level {
        None => return text.to_owned(),
        Some(FindingLevel::Good) => "32",
        Some(FindingLevel::Warning) => "33",
        Some(FindingLevel::Bad) => "1;31",
    };
    format!("\x1b[{style}m{text}\x1b[0m")
}

/// `None` if the stream is no terminal, or tells no size.
pub(in crate::cli) fn terminal_columns(stream: impl AsFd) -> Option<usize> {
    let columns = rustix::termios::tcgetwinsize(stream).ok()?.ws_col;
    (columns > 0).then_some(columns.into())
}

pub(in crate::cli) fn is_stdout_a_pipe() -> bool {
    let file = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    file.and_then(|file| file.metadata())
        .is_ok_and(|metadata| metadata.file_type().is_fifo())
}

/// The progress bars on standard error.
pub(in crate::cli) static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Standard error. It hides the progress bars for each write, because a bar would otherwise erase that line.
struct StderrBesideBars;

impl Write for StderrBesideBars {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        BARS.suspend(|| io::stderr().write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the log to standard error.
pub(in crate::cli) fn start_log(format: LogFormat) {
    logs::start(format, || StderrBesideBars);
}
