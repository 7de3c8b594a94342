//! Follows the remedy in a message word for word.

use std::process::Command;

use crate::support::cli::program;

/// The text between the first `start` and the next `end`; `None` if the line lacks one of them.
pub fn between(line: &str, start: &str, end: &str) -> Option<String> {
    let (found, _) = line.split_once(start)?.1.split_once(end)?;
    Some(found.to_owned())
}

/// Runs the shell command that stands between backticks in the line and begins with these words.
pub fn run_command(line: &str, words: &str) {
    let rest = between(line, &format!("`{words}"), "`").unwrap_or_else(|| panic!("no `{words}` in {line}"));
    let script = format!("tailpost() {{ \"$0\" \"$@\"; }}; {words}{rest}");
    let output = Command::new("sh")
        .args(["-c", &script])
        .arg(program())
        .output()
        .expect("a shell");
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
