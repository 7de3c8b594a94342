//! Checks the rules on imports that the crates' dependencies cannot express. Tests may import from anywhere.

use std::fs;
use std::sync::LazyLock;

use regex::Regex;

use super::tree::{ROOT, product_files};

/// Only these paths may choose by the kind of source, or call one source's own module.
const KNOW_SOURCES: [&str; 5] = [
    "crates/factories/src/sources/mod.rs",
    "crates/source-",
    "crates/config/",
    "crates/convert/",
    "src/cli/demo/",
];

/// These paths may also choose by the kind of a position. They write it in a database's own format, or name a database's
/// own setting in a remedy.
const KNOW_POSITIONS: [&str; 10] = [
    "crates/backfill/",
    "crates/delivered-rows/",
    "crates/factories/src/sources/",
    "crates/readers/src/test_log/",
    "crates/source/",
    "crates/table-access/",
    "crates/core/src/position/",
    "crates/processors/src/dead_letter/event_position.rs",
    "crates/processors/src/envelope/change/",
    "crates/processors/src/table/",
];

static ONE_SOURCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\bSourceConfig::(Postgres|Mysql|Mongodb)\b|[^\x22]tailpost_source_\w+|\bas_mongodb\(").unwrap()
});
static ONE_POSITION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(Position|DatabaseKind)::(Postgres|Mysql|Mariadb)").unwrap());
static NAMED_SOURCE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\btailpost_source_(\w+)|\bSourceConfig::(\w+)\(|\bas_(mongodb)\(").unwrap());

/// A source's crate names no other source.
fn names_other_source(file: &str, line: &str) -> bool {
    let Some((own, _)) = file
        .strip_prefix("crates/source-")
        .and_then(|path| path.split_once('/'))
    else {
        return false;
    };
    let mut named = NAMED_SOURCE
        .captures_iter(line)
        .filter_map(|found| found.iter().flatten().last());
    named.any(|source| !source.as_str().eq_ignore_ascii_case(own))
}

/// Returns a line for each forbidden import in one file.
fn violations(file: &str, code: &str) -> Vec<String> {
    let [knows_sources, knows_positions] =
        [&KNOW_SOURCES[..], &KNOW_POSITIONS].map(|paths| paths.iter().any(|path| file.starts_with(path)));
    let mut found = Vec::new();
    for (number, line) in (1..)
        .zip(code.lines())
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    {
        if !knows_sources && (ONE_SOURCE.is_match(line) || (!knows_positions && ONE_POSITION.is_match(line))) {
            found.push(format!(
                "{file}:{number}: names one database; call `factories::sources`"
            ));
        }
        if names_other_source(file, line) {
            found.push(format!("{file}:{number}: names another source"));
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
        "use tailpost_source_mysql::MysqlSource;",
        "let end = tailpost_source_postgres::log_end();",
    ] {
        assert_eq!(
            violations("src/cli/check.rs", text),
            ["src/cli/check.rs:1: names one database; call `factories::sources`"]
        );
        assert!(violations("crates/factories/src/sources/mod.rs", text).is_empty());
    }
}

#[test]
fn only_a_source_itself_and_the_one_match_may_name_that_source() {
    for text in [
        "use tailpost_source_mongodb::MongodbSource;",
        "use tailpost_source_mongodb as mongodb;",
        "SourceConfig::Mongodb(config) => config,",
        "if source.as_mongodb().is_some() {",
    ] {
        let found = |file| violations(&format!("crates/{file}"), text).len();
        assert_eq!(
            [
                "backfill/src/lib.rs",
                "source-mysql/src/lib.rs",
                "source-mongodb/src/lib.rs",
                "factories/src/sources/mod.rs"
            ]
            .map(found),
            [1, 1, 0, 0],
            "{text}"
        );
    }
}

#[test]
fn the_relays_loop_does_not_import_its_supervisor() {
    let import = Regex::new(r"(?m)^[^/\n]*\b(?:crate|super)::(?:\{[^}]*)?\bsupervisor\b").unwrap();
    let mut files = product_files();
    files.retain(|file| file.path.starts_with("crates/relay/src/relay/"));
    assert!(!files.is_empty());
    for file in files {
        assert!(!import.is_match(&file.code), "{} imports the supervisor", file.path);
    }
}

/// The picture under "Layers" keeps the clients and the stores from these crates. This test covers the standard library.
#[test]
fn the_pure_crates_do_no_io() {
    let io =
        Regex::new(r"\b(?:std|tokio)::(?:\{[^}]*)?\b(?:fs|net::(?:Tcp|Udp|Unix|ToSocket)\w*|process|spawn)\b").unwrap();
    let mut files = product_files();
    let is_pure = |path: &str| {
        ["core", "processors", "encoding", "binlog"]
            .iter()
            .any(|name| path.starts_with(&format!("crates/{name}/")))
    };
    // A failpoint ends the process, and exists only in tests.
    files.retain(|file| is_pure(&file.path) && !file.path.ends_with("failpoint.rs"));
    assert!(!files.is_empty());
    for file in files {
        assert_eq!(io.find(&file.code).map(|found| found.as_str()), None, "{}", file.path);
    }
}

/// `core` has the event, the record, the position and the errors. Anything else needs a crate of its own.
#[test]
fn core_has_only_the_types_of_an_events_way() {
    let lib = fs::read_to_string(format!("{ROOT}/crates/core/src/lib.rs")).unwrap();
    let modules = lib
        .lines()
        .filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
    let expected = "acks batch client_cache dead_letter delivery event failpoint position receipt record report row scope sequence_fault skip";
    assert_eq!(Vec::from_iter(modules).join(" "), expected);
}

/// A decision that read the status would change with what operators are shown.
#[test]
fn only_the_commands_import_observe() {
    for file in product_files().iter().filter(|file| file.path.starts_with("crates/")) {
        assert!(!file.code.contains("tailpost_observe"), "{}", file.path);
    }
}

/// Reads the picture under "Layers".
fn crates_from_bottom_to_top() -> Vec<String> {
    let page = fs::read_to_string(format!("{ROOT}/docs/architecture.md")).unwrap();
    let picture = page.split("## Layers").nth(1).unwrap().split("```").nth(1).unwrap();
    let rows = picture.lines().skip(1).map(|row| row.split(" | ").next().unwrap());
    let names = Vec::from_iter(rows).into_iter().rev().flat_map(str::split_whitespace);
    names.map(str::to_owned).collect()
}

/// The picture decides what a crate may import, so an edit of the picture must keep these pairs in their order.
#[test]
fn the_relay_lies_below_the_adapters_and_the_contracts_below_the_stores() {
    let order = crates_from_bottom_to_top();
    let place = |name: &str| order.iter().position(|shown| shown == name).unwrap();
    for name in &order {
        if name.starts_with("source-") || name.starts_with("sink-") || name == "factories" {
            assert!(place("relay") < place(name), "`relay` must lie below `{name}`");
        }
    }
    for contract in ["source", "sink"] {
        for name in ["clients", "stores"] {
            assert!(place(contract) < place(name), "`{contract}` must lie below `{name}`");
        }
    }
}

/// The rows of the picture under "Layers" name each crate once, and a crate imports only crates that stand below or to its left.
#[test]
fn the_architecture_page_shows_the_order_of_all_crates() {
    let order = crates_from_bottom_to_top();
    let mut listed = 0;
    for entry in fs::read_dir(format!("{ROOT}/crates")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let Ok(manifest) = fs::read_to_string(format!("{ROOT}/crates/{name}/Cargo.toml")) else {
            continue;
        };
        let place = order.iter().position(|shown| *shown == name);
        let below = &order[..=place.unwrap_or_else(|| panic!("the page lacks `{name}`"))];
        // The relay's simulation fails with the adapters' own errors.
        let checked = match manifest.split_once("[dev-dependencies]") {
            Some((of_product, _)) if name == "relay" => of_product,
            _ => &manifest,
        };
        for line in checked.lines().filter_map(|line| line.strip_prefix("tailpost-")) {
            let imported = line.split(['.', ' ']).next().unwrap();
            assert!(
                below.iter().any(|shown| shown == imported),
                "`{name}` may not import `{imported}`"
            );
        }
        listed += 1;
    }
    assert_eq!(order[listed..], ["src"]);
}
