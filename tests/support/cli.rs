//! Runs commands of the binary that exit by themselves.

use std::ffi::{OsStr, OsString};

use super::DEADLINE;

/// The binary under test. `TAILPOST_TEST_BINARY` names another one, to see whether a test fails with an older version.
pub fn program() -> OsString {
    std::env::var_os("TAILPOST_TEST_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_tailpost").into())
}

/// The variable with the milliseconds for which a target's answer must last before it counts. Only a build for tests reads
/// it. It is 0 unless a test sets it, so that the tests of halts and dead letters need no minute each.
pub const ANSWER_TIME: &str = "TAILPOST_TEST_ANSWER_MS";

/// The exit code and output of a command.
#[derive(Debug)]
pub struct Ended {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a command to its end.
///
/// # Panics
/// When it does not end within a minute, or is ended by a signal.
pub fn tailpost<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Ended {
    tailpost_reading("", arguments)
}

/// Like `tailpost`, with this text on standard input.
pub fn tailpost_reading<S: AsRef<OsStr>>(stdin: &str, arguments: impl IntoIterator<Item = S>) -> Ended {
    run(stdin, &[], arguments)
}

/// Runs a command with these variables in its environment.
pub fn tailpost_in<S: AsRef<OsStr>>(environment: &[(String, String)], arguments: impl IntoIterator<Item = S>) -> Ended {
    run("", environment, arguments)
}

fn run<S: AsRef<OsStr>>(
    stdin: &str,
    environment: &[(String, String)],
    arguments: impl IntoIterator<Item = S>,
) -> Ended {
    let output = assert_cmd::Command::new(program())
        .env(ANSWER_TIME, "0")
        .envs(environment.iter().cloned())
        .args(arguments)
        .write_stdin(stdin)
        .env_remove("TAILPOST_LOG")
        // The test cannot see a command's progress, and a replay may read many rows or a shared server's whole binlog.
        .timeout(DEADLINE * 5)
        .output()
        .expect("run tailpost");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("output is UTF-8");
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    let code = output.status.code();
    let code = code.unwrap_or_else(|| panic!("it ended by {}\n{stdout}{stderr}", output.status));
    assert_ok_lines_are_short(&stdout);
    Ended { code, stdout, stderr }
}

/// Holds every test's `check` to the rule for `ok` lines. It counts words, because names and paths have any length.
fn assert_ok_lines_are_short(stdout: &str) {
    const MAX_WORDS: usize = 18;
    for line in stdout.lines().filter(|line| line.starts_with("  ok    ")) {
        let text = line.split_once(": ").map_or(line, |(_subject, text)| text);
        assert!(
            text.split(' ').count() <= MAX_WORDS && !text.contains(". ") && !text.contains("Remedy"),
            "expected one sentence of at most {MAX_WORDS} words, without a remedy: {line}"
        );
    }
}
