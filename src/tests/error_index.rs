//! Keeps the lists in `tests/data/messages` equal to the messages in the code, so that a diff shows each changed message.
//! `TAILPOST_TEST_ACCEPT=1` rewrites the lists.
//!
//! Many messages reach their error through a variable or a helper. So a sentence that states a fault is listed wherever it
//! stands, unless it is known to be something else.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;
use tailpost_base::model::report::diagnosis::Diagnosis;

use super::tree::{ROOT, product_files};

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
    (
        "commands",
        "commands and pipeline files",
        &["cli", "config", "convert", "readers"],
    ),
    ("events", "events and running pipelines", &[""]),
];

/// The texts inside these calls are errors or warnings. So is any text with a remedy.
const REPORTING_CALLS: &[&str] = &[
    "#[error(",
    "error!(",
    "warn!(",
    "complain!(",
    "bad(",
    "warning(",
    "refused(",
    "unavailable(",
    "unavailable_error(",
    "fatal(",
    "add_failure(",
    "add_warning(",
    "refuse_key(",
    "refuse_value(",
    "reject_if_set_but_not_allowed(",
    "Usage(",
];
/// The texts inside these calls are help, good news, or meant for programmers.
const QUIET_CALLS: &[&str] = &[
    "#[arg(",
    "#[command(",
    "#[expect(",
    "assert!(",
    "assert_eq!(",
    "name_contains_any_part(",
    "debug!(",
    "with_documented_default(",
    "expect(",
    "good(",
    "has_column(",
    "info!(",
    "with_description(",
    "print_unless_json(",
    "says(",
    "unreachable!(",
];
/// The sentences of these modules are reports and data. Only their reporting calls count.
const QUIET_MODULES: &[&str] = &[
    "cli/demo",
    "cli/init/field",
    "cli/init/file",
    "cli/verify/rehearsal/difference",
    "config/schema",
    "convert",
    "encoding/protobuf/known_imports",
    "observe/status_lines",
    "observe/metrics",
    "observe/page",
];
/// Nobody could search for a shorter text.
const FEWEST_WORDS: usize = 3;

/// A comment, a character, a raw string, a string, or a parenthesis with the name before it.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r##"(?s)//[^\n]*|'\\?.'|r#".*?"#|(?-u:\b)r"[^"]*"|"(?:[^"\\]|\\.)*"|(?:#\[)?[A-Za-z_]*!?\(|\)"##)
        .unwrap()
});
static ESCAPE_OR_PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\\\n *|\\.|\{\{|\}\}|(?:\{[A-Za-z0-9_.]*(?::[^ {}]*)?\})+").unwrap());

/// Words that state a fault. A text without them is a fragment, such as "a list of secrets".
static FAULT_WORDS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(concat!(
        r"(?:^| )(?:cannot|(?:is|are|was|were|has|have|does|do|did|could|may) (?:not?|too|gone|missing|invalid|unknown|full)",
        r"|no longer|lacks?|refuse[sd]|reject(?:s|ed)|denie[sd]|fail(?:s|ed)|los(?:t|es)|must|needs|timed out)(?:$|[ ,:;])"
    ))
    .unwrap()
});
/// The start of SQL, of markup, or of a comment in a generated file.
static PROGRAM_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:[<#(]|--? |(?:\.\.\. )?(?:SELECT|WITH|SET|SHOW|BEGIN|CREATE|ALTER|INSERT|UPDATE|DELETE|UNION|AND|FROM|WHERE|CASE|PRAGMA) )").unwrap()
});
static TEST_MODULE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\n(?:pub\([a-z]+\) )?mod tests \{").unwrap());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextKind {
    Message,
    /// A sentence that may be a message, or a part of one.
    Sentence,
    Other,
}

struct StringLiteral {
    /// The text as it is printed, with `...` for each value.
    text: String,
    kind: TextKind,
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

fn classify_text(text: &str, open_calls: &[&str]) -> TextKind {
    let is_inside = |calls: &[&str]| open_calls.iter().any(|call| calls.contains(call));
    let words = text.split(' ').filter(|word| word.contains(char::is_alphabetic));
    // A key's description has a full stop or a link, and an error has neither.
    let is_description = text.contains("](") || (text.ends_with('.') && !text.ends_with("..."));
    if words.count() < FEWEST_WORDS || text.starts_with("note:") {
        TextKind::Other
    } else if is_inside(REPORTING_CALLS) || text.contains(". Remedy: ") {
        TextKind::Message
    } else if !is_inside(QUIET_CALLS) && !is_description && FAULT_WORDS.is_match(text) && !PROGRAM_TEXT.is_match(text) {
        TextKind::Sentence
    } else {
        TextKind::Other
    }
}

fn string_literals(code: &str) -> Vec<StringLiteral> {
    let (mut open_calls, mut literals) = (Vec::new(), Vec::new());
    let product = TEST_MODULE.split(code).next().unwrap_or_default();
    for token in TOKEN.find_iter(product).map(|token| token.as_str()) {
        if token.starts_with('"') {
            let text = printed_text(token);
            literals.push(StringLiteral {
                kind: classify_text(&text, &open_calls),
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
    let mut pages = BTreeMap::<_, Vec<_>>::new();
    let crate_folder = Regex::new("^crates/(base/|io/|engine/)?|src/").unwrap();
    for file in product_files() {
        let module = Path::new(&*crate_folder.replace_all(&file.path, "")).with_extension("");
        let (page, ..) = PAGES
            .iter()
            .find(|(.., folders)| folders.iter().any(|folder| module.starts_with(folder)))
            .unwrap();
        let mut literals = string_literals(&file.code);
        if QUIET_MODULES.iter().any(|quiet| module.starts_with(quiet)) {
            for literal in literals.iter_mut().filter(|literal| literal.kind == TextKind::Sentence) {
                literal.kind = TextKind::Other;
            }
        }
        pages.entry(*page).or_default().extend(literals);
    }
    pages
}

fn render_page(subject: &str, literals: &[StringLiteral]) -> String {
    let of_kind = |kind| literals.iter().filter(move |literal| literal.kind == kind);
    let sentences = of_kind(TextKind::Sentence)
        .map(|literal| format!("- {}\n", literal.text.trim_start_matches(['.', ',', ';', ':', ' '])));
    let sentences = String::from_iter(BTreeSet::from_iter(sentences));
    let rows = of_kind(TextKind::Message).map(|literal| {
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
         another message.\n\n\
         | message | remedy |\n|---|---|\n{rows}\n## Further causes\n\n\
         These appear alone, or in place of a `...` above.\n\n{sentences}"
    )
}

fn troubleshooting_page() -> String {
    fs::read_to_string(Path::new(ROOT).join("docs/troubleshooting.md")).unwrap()
}

#[test]
fn the_lists_have_every_message_in_the_code() {
    let literals = literals_by_page();
    for (name, subject, _) in PAGES {
        let (link, expected) = (
            format!("tests/data/messages/{name}.md"),
            render_page(subject, &literals[name]),
        );
        let path = Path::new(ROOT).join(&link);
        if std::env::var_os("TAILPOST_TEST_ACCEPT").is_some_and(|value| value == "1") {
            fs::write(&path, &expected).unwrap();
        }
        assert!(
            fs::read_to_string(&path).unwrap() == expected,
            "{link} has other messages than the code; with TAILPOST_TEST_ACCEPT=1 this test writes it"
        );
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
fn only_errors_warnings_and_remedies_go_into_the_lists() {
    let code = r#"#[error("slot `{slot}` is \
        gone {{now}}", '(')] // warn!("only a comment here")
        info!("all is well here"); warn!(at = f(x), "the disk is full"); let a = "no room. Remedy: wait";"#;
    let messages = string_literals(code)
        .into_iter()
        .filter(|literal| literal.kind == TextKind::Message);
    assert_eq!(
        Vec::from_iter(messages.map(|literal| literal.text)),
        ["slot `...` is gone {now}", "the disk is full", "no room. Remedy: wait"]
    );
}

#[test]
fn a_fault_is_listed_wherever_it_stands_unless_it_is_sql_good_news_or_a_test() {
    let code = r#"const A: &str = "the slot is gone"; new_helper(format!("cannot read `{name}` now"));
        info!("nothing is missing here"); f("a list of secrets"); query("SELECT a, b FROM c WHERE d");
pub(super) mod tests { warn!("only a test says this") }"#;
    let listed = string_literals(code)
        .into_iter()
        .filter(|literal| literal.kind != TextKind::Other);
    assert_eq!(
        Vec::from_iter(listed.map(|literal| literal.text)),
        ["the slot is gone", "cannot read `...` now"]
    );
}
