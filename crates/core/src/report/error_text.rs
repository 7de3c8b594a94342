//! Writes an error with its causes, or the words of another program, as one line.

use std::error::Error;

/// Formats an error and its causes on one line, without repeating a cause. For a [`Failure`](super::Failure), call
/// `diagnosis` instead, which keeps the remedies.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        // Some libraries' errors repeat their cause in their own text.
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    // An error text from a server can span several lines, so join them.
    text.lines().map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Keeps an application's text from controlling the terminal, or from beginning a line.
pub fn escape_control_chars(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_control() {
            escaped.extend(char.escape_default());
        } else {
            escaped.push(char);
        }
    }
    escaped
}

/// Maximum number of bytes of another program's answer to show in an error.
const MAX_SHOWN: usize = 300;

/// Shortens another program's answer and puts it on one line, for an error message.
pub fn one_line_excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_SHOWN)]);
    let text = text.trim().replace(|c: char| c.is_control(), " ");
    if bytes.len() > MAX_SHOWN {
        format!("{text}…")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Link {
        text: &'static str,
        source: Option<Box<Link>>,
    }

    #[test]
    fn an_error_chain_prints_each_cause_once_on_one_line() {
        let inner = Link {
            text: "connection\n  refused",
            source: None,
        };
        let middle = Link {
            text: "transport: connection\n  refused",
            source: Some(Box::new(inner)),
        };
        let outer = Link {
            text: "send",
            source: Some(Box::new(middle)),
        };
        assert_eq!(error_chain(&outer), "send: transport: connection refused");
    }
}
