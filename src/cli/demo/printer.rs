//! The demo's output: plain lines on stdout, coloured only on a terminal.

use std::io::{self, Write};

use crate::cli::shared::output::stdout_shows_colours;

/// Prints the demo's output, and flushes each line at once.
#[derive(Debug)]
pub(super) struct DemoPrinter {
    colours: bool,
}

impl DemoPrinter {
    pub(super) fn new() -> Self {
        Self {
            colours: stdout_shows_colours(),
        }
    }

    pub(super) fn print_title(&self, text: &str) -> io::Result<()> {
        self.print_line(&self.apply_style("1", text))
    }

    pub(super) fn print_heading(&self, text: &str) -> io::Result<()> {
        self.print_line("")?;
        self.print_line(&self.apply_style("1;36", text))?;
        self.print_line("")
    }

    pub(super) fn print_text(&self, text: &str) -> io::Result<()> {
        self.print_line(&format!("   {text}"))
    }

    /// Prints SQL or a file's text as an indented block.
    pub(super) fn print_code(&self, text: &str) -> io::Result<()> {
        for line in text.lines() {
            self.print_line(&format!("     {}", self.apply_style("2", line)))?;
        }
        self.print_line("")
    }

    /// Prints a label and its value in two columns.
    pub(super) fn print_labelled_value(&self, name: &str, text: &str) -> io::Result<()> {
        self.print_line(&format!("     {name:<14}{text}"))
    }

    /// Prints one number of the demo's final count. `good` selects green or red; `None` leaves the number uncoloured.
    pub(super) fn fingerprint_count(&self, name: &str, number: u64, good: Option<bool>, note: &str) -> io::Result<()> {
        let text = format!("{:>8}", format_thousands(number));
        let text = match good {
            Some(true) => self.apply_style("1;32", &text),
            Some(false) => self.apply_style("1;31", &text),
            None => text,
        };
        let line = format!("     {name:<14}{text}   {note}");
        self.print_line(line.trim_end())
    }

    pub(super) fn print_blank_line(&self) -> io::Result<()> {
        self.print_line("")
    }

    fn apply_style(&self, style: &str, text: &str) -> String {
        if self.colours && !text.is_empty() {
            format!("\x1b[{style}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    fn print_line(&self, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        writeln!(out, "{text}")?;
        out.flush()
    }
}

/// Formats a number with thousands separators: `20000` becomes `20,000`.
pub(super) fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_with_thousands_separators() {
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (20_000, "20,000"),
            (1_234_567, "1,234,567"),
        ] {
            assert_eq!(format_thousands(number), text);
        }
    }
}
