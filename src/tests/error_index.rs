//! Keeps the manual's lists of errors equal to the messages in the code. `TAILPOST_TEST_ACCEPT=1` rewrites the lists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use super::links::{ROOT, files_below};
use crate::model::report::diagnosis::Diagnosis;

/// Each page with its subject and its folders of `src`. A file belongs to the first page that fits.
const PAGES: [(&str, &str, &[&str]); 8] = [
    ("postgres", "PostgreSQL", &["sources/postgres", "clients/postgres"]),
    (
        "mysql",
        "MySQL and MariaDB",
        &["sources/mysql", "clients/mysql", "model/position"],
    ),
    ("sources", "starts, backfills and the clean-up", &["sources"]),
    ("kafka", "Kafka", &["sinks/kafka", "clients/kafka"]),
    ("targets", "other targets and logins", &["sinks", "clients"]),
    ("stores", "checkpoints, dead letters and the audit log", &["stores"]),
    ("commands", "commands and pipeline files", &["cli", "config", "convert"]),
    ("events", "events and running pipelines", &[""]),
];

/// The texts inside these calls are errors or warnings. So is any text with a remedy.
const REPORTING_CALLS: [&str; 9] = [
    "#[error(",
    "error!(",
    "warn!(",
    "complain!(",
    "bad(",
    "warning(",
    "refused(",
    "unavailable(",
    "unavailable_error(",
];
/// Nobody could search for a shorter text.
const FEWEST_WORDS: usize = 3;

/// A comment, a character, a raw string, a string, or a parenthesis with the name before it.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r##"(?s)//[^\n]*|'\\?.'|r#".*?"#|(?-u:\b)r"[^"]*"|"(?:[^"\\]|\\.)*"|(?:#\[)?[a-z_]*!?\(|\)"##).unwrap()
});
static ESCAPE_OR_PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\\\n *|\\.|\{\{|\}\}|(?:\{[A-Za-z0-9_.]*(?::[^ {}]*)?\})+").unwrap());

struct StringLiteral {
    /// The text as it is printed, with `...` for each value.
    text: String,
    is_message: bool,
}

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

fn string_literals(code: &str) -> Vec<StringLiteral> {
    let (mut open_calls, mut literals) = (Vec::new(), Vec::new());
    let product = code.split("\nmod tests {").next().unwrap_or_default();
    for token in TOKEN.find_iter(product).map(|token| token.as_str()) {
        if token.starts_with('"') {
            let text = printed_text(token);
            let is_reported =
                open_calls.iter().any(|call| REPORTING_CALLS.contains(call)) || text.contains(". Remedy: ");
            let words = text
                .split(' ')
                .filter(|word| word.contains(char::is_alphabetic))
                .count();
            literals.push(StringLiteral {
                is_message: is_reported && words >= FEWEST_WORDS && !text.starts_with("note:"),
                text,
            });
        } else if token == ")" {
            open_calls.pop();
        } else if token.ends_with('(') && !token.starts_with("//") {
            open_calls.push(token);
        }
    }
    literals
}

fn literals_by_page() -> BTreeMap<&'static str, Vec<StringLiteral>> {
    let (root, mut pages) = (Path::new(ROOT).join("src"), BTreeMap::<_, Vec<_>>::new());
    for file in files_below(&root)
        .iter()
        .filter(|file| file.extension().is_some_and(|ending| ending == "rs"))
    {
        let module = file.strip_prefix(&root).unwrap().with_extension("");
        if module.iter().all(|part| part != "tests") {
            let (page, ..) = PAGES
                .iter()
                .find(|(.., folders)| folders.iter().any(|folder| module.starts_with(folder)))
                .unwrap();
            pages
                .entry(*page)
                .or_default()
                .extend(string_literals(&fs::read_to_string(file).unwrap()));
        }
    }
    pages
}

fn render_page(subject: &str, literals: &[StringLiteral]) -> String {
    let rows = literals.iter().filter(|literal| literal.is_message).map(|literal| {
        let text = literal
            .text
            .trim_start_matches("error: ")
            .trim_start_matches("warning: ");
        let Diagnosis { cause, remedy } = Diagnosis::from_message(text.replace('|', "\\|"));
        let row = format!("| {cause} | {} |\n", remedy.unwrap_or_default());
        (row.trim_start_matches(|c: char| !c.is_alphabetic()).to_lowercase(), row)
    });
    let rows: String = BTreeSet::from_iter(rows).into_iter().map(|(_, row)| row).collect();
    format!(
        "# Errors and warnings: {subject}\n\nThis list is generated from the code. `...` stands for a value, or for \
         another message.\n[Troubleshooting](../../troubleshooting.md) explains the common ones.\n\n\
         | message | remedy |\n|---|---|\n{rows}"
    )
}

fn troubleshooting_page() -> String {
    fs::read_to_string(Path::new(ROOT).join("docs/troubleshooting.md")).unwrap()
}

#[test]
fn the_troubleshooting_page_leads_to_each_message_of_the_code() {
    let literals = literals_by_page();
    for (name, subject, _) in PAGES {
        let (link, expected) = (
            format!("reference/errors/{name}.md"),
            render_page(subject, &literals[name]),
        );
        let path = Path::new(ROOT).join("docs").join(&link);
        if std::env::var_os("TAILPOST_TEST_ACCEPT").is_some_and(|value| value == "1") {
            fs::write(&path, &expected).unwrap();
        }
        assert!(
            fs::read_to_string(&path).unwrap() == expected,
            "docs/{link} has other messages than the code; with TAILPOST_TEST_ACCEPT=1 this test writes it"
        );
        assert!(troubleshooting_page().contains(&link), "no link to {link}");
    }
}

#[test]
fn each_message_on_the_troubleshooting_page_is_in_the_code() {
    let literals = literals_by_page().into_values().flatten();
    let code: String = literals.map(|literal| literal.text.replace('`', "") + "\n").collect();
    let page = troubleshooting_page();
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

#[test]
fn errors_warnings_and_remedies_count_as_messages_and_other_texts_do_not() {
    let code = r#"#[error("slot `{slot}` is \
        gone {{now}}", '(')] // warn!("only a comment here")
        info!("all is well here"); warn!(at = f(x), "the disk is full"); let a = "no room. Remedy: wait";"#;
    let messages = string_literals(code).into_iter().filter(|literal| literal.is_message);
    assert_eq!(
        Vec::from_iter(messages.map(|literal| literal.text)),
        ["slot `...` is gone {now}", "the disk is full", "no room. Remedy: wait"]
    );
}
