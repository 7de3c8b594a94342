//! Checks the rules on imports that the crates' dependencies cannot express. Tests may import from anywhere.

use std::sync::LazyLock;

use regex::Regex;

use super::tree::product_files;

/// Only these paths may choose by the kind of source, or call one source's own module.
const KNOW_SOURCES: [&str; 4] = ["crates/sources/", "crates/config/", "crates/convert/", "src/cli/demo/"];

/// These paths may also choose by the kind of a position. They write it in a database's own format, or name a database's
/// own setting in a remedy.
const KNOW_POSITIONS: [&str; 4] = [
    "crates/core/src/position/",
    "crates/processors/src/dead_letter/event_position.rs",
    "crates/processors/src/envelope/change/",
    "crates/processors/src/table/",
];

static ONE_SOURCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\bSourceConfig::(Postgres|Mysql|Mongodb)\b|[^\x22]tailpost_sources::(\{.*)?\b(postgres|mysql)\b")
        .unwrap()
});
static ONE_POSITION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(Position|DatabaseKind)::(Postgres|Mysql|Mariadb)").unwrap());
static NAMED_SOURCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\b(?:crate|super)::(?:\{[^}]*)?\b(postgres|mysql|mongodb)\b|SourceConfig::(\w+)\(|\bas_(mongodb)\(")
        .unwrap()
});
static CHOICE_OF_SOURCE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:crate|super)::(?:\{[^}]*)?\bdatabase\b").unwrap());

/// In `sources`, only one file names the sources, and only the modules at the top use that file.
fn breaks_source_contract(file: &str, line: &str) -> bool {
    let Some(path) = file
        .strip_prefix("crates/sources/src/")
        .filter(|path| *path != "database/mod.rs")
    else {
        return false;
    };
    let folder = path.split('/').next().unwrap_or_default();
    let mut named = NAMED_SOURCE
        .captures_iter(line)
        .filter_map(|found| found.iter().flatten().last());
    named.any(|source| !source.as_str().eq_ignore_ascii_case(folder))
        || CHOICE_OF_SOURCE.is_match(line) && !["database", "test_log"].contains(&folder)
}

/// Returns a line for each forbidden import in one file.
fn violations(file: &str, code: &str) -> Vec<String> {
    let [knows_sources, knows_positions] =
        [KNOW_SOURCES, KNOW_POSITIONS].map(|paths| paths.iter().any(|path| file.starts_with(path)));
    let mut found = Vec::new();
    for (number, line) in (1..)
        .zip(code.lines())
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    {
        if !knows_sources && (ONE_SOURCE.is_match(line) || (!knows_positions && ONE_POSITION.is_match(line))) {
            found.push(format!("{file}:{number}: names one database; call `sources::database`"));
        }
        if breaks_source_contract(file, line) {
            found.push(format!("{file}:{number}: reaches a source; use a trait of `contract`"));
        }
    }
    found
}

#[test]
fn only_the_adapters_choose_by_the_kind_of_database() {
    let found: Vec<_> = product_files()
        .iter()
        .flat_map(|file| violations(&file.path, &file.code))
        .collect();
    assert!(found.is_empty(), "see docs/architecture.md:\n{}", found.join("\n"));
}

#[test]
fn database_specific_code_outside_the_sources_is_a_violation() {
    for text in [
        "SourceConfig::Mysql(_) => true,",
        "matches!(position, LogPosition::Mysql(_))",
        "use tailpost_sources::{LogEnd, mysql};",
        "let end = tailpost_sources::postgres::log_end();",
    ] {
        assert_eq!(
            violations("src/cli/check.rs", text),
            ["src/cli/check.rs:1: names one database; call `sources::database`"]
        );
        assert!(violations("crates/sources/src/database/mod.rs", text).is_empty());
    }
}

#[test]
fn only_a_source_itself_and_the_one_match_may_name_that_source() {
    for text in [
        "use crate::mongodb::MongodbServer;",
        "use super::{SourceError, mongodb};",
        "SourceConfig::Mongodb(config) => config,",
        "if source.as_mongodb().is_some() {",
    ] {
        let found = |file| violations(&format!("crates/sources/src/{file}"), text).len();
        assert_eq!(
            ["backfill/mod.rs", "mysql/mod.rs", "mongodb/mod.rs", "database/mod.rs"].map(found),
            [1, 1, 0, 0],
            "{text}"
        );
    }
    assert_eq!(
        violations("crates/sources/src/cleanup/mod.rs", "use crate::database::of;").len(),
        1
    );
}
