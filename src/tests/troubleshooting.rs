//! Checks that the troubleshooting page quotes messages that exist.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use super::tree::{ROOT, product_files};

/// A comment, a character, a raw string or a string.
static TOKEN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r##"(?s)//[^\n]*|'\\?.'|r#".*?"#|(?-u:\b)r"[^"]*"|"(?:[^"\\]|\\.)*""##).unwrap());
static ESCAPE_OR_PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\\\n *|\\.|\{\{|\}\}|(?:\{[A-Za-z0-9_.]*(?::[^ {}]*)?\})+").unwrap());

/// The text as it is printed, with `...` for each value.
fn printed_text(literal: &str) -> String {
    let replace = |found: &regex::Captures<'_>| match &found[0] {
        "\\n" | "\\t" => " ".to_owned(),
        escape if escape.starts_with('\\') || matches!(escape, "{{" | "}}") => escape[1..].trim().to_owned(),
        _ => "...".to_owned(),
    };
    ESCAPE_OR_PLACEHOLDER
        .replace_all(&literal[1..literal.len() - 1], replace)
        .trim()
        .to_owned()
}

#[test]
fn each_message_on_the_troubleshooting_page_is_in_the_code() {
    let code: String = product_files()
        .iter()
        .flat_map(|file| TOKEN.find_iter(&file.code))
        .filter(|token| token.as_str().starts_with('"'))
        .map(|literal| printed_text(literal.as_str()).replace('`', "") + "\n")
        .collect();
    let page = fs::read_to_string(Path::new(ROOT).join("docs/troubleshooting.md")).unwrap();
    let first_cells = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let exceptions = include_str!("messages_from_elsewhere.txt");
    let unknown: Vec<&str> = first_cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|quote| !quote.split("...").all(|part| code.contains(part.trim())))
        .filter(|quote| !exceptions.lines().any(|line| line == *quote))
        .collect();
    assert!(unknown.is_empty(), "{unknown:#?}");
}
