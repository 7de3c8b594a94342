//! Writes a command's output to standard output and standard error.

use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;

/// Writes text to standard output. A closed pipe, such as after `| head`, is not an error: the command still ends with
/// its own exit code.
///
/// # Errors
/// The write failed for any other reason.
pub(super) fn print(text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Writes the text that a command exists for, and returns the command's exit code.
pub(super) fn print_result(text: impl AsRef<[u8]>) -> ExitCode {
    match print(text) {
        Ok(()) => super::SUCCESS,
        Err(error) => {
            complain!("error: cannot write to stdout: {error}");
            ExitCode::from(super::FAILURE)
        }
    }
}

/// Writes text to standard output, and only reports a failure on standard error. For commands whose exit code carries
/// the result.
pub(super) fn print_or_report_error(text: impl AsRef<[u8]>) {
    if let Err(error) = print(text) {
        complain!("error: cannot write to stdout: {error}");
    }
}

/// Writes text to standard error, and ignores failures: a closed or full standard error must not change the command's
/// exit code.
pub(super) fn print_to_stderr(text: fmt::Arguments<'_>) {
    let _ = io::stderr().write_fmt(text);
}
