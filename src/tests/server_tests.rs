//! Checks the rules that keep a server test from doing less than it seems to.

use std::fs;

use regex::Regex;

use super::tree::{ROOT, rust_files};

#[test]
fn a_text_is_edited_only_in_ways_that_notice_a_miss() {
    let unchecked = Regex::new(r"\.replacen?\(\s*[^'\[/\s]").unwrap();
    let files = rust_files(&["tests"])
        .into_iter()
        .filter(|file| file.path != "tests/support/text.rs");
    let found = Vec::from_iter(
        files
            .filter(|file| unchecked.is_match(&file.code))
            .map(|file| file.path),
    );
    assert!(
        found.is_empty(),
        "use `support::EditText` instead of `replace` in {found:?}"
    );
}

/// The tests that download other products have targets of their own, which find them by their modules.
#[test]
fn each_module_that_has_a_target_of_its_own_is_in_its_profile() {
    let profiles = fs::read_to_string(format!("{ROOT}/.config/nextest.toml")).unwrap();
    let profile = |name: &str| {
        profiles
            .split("\n[profile.")
            .find(|text| text.starts_with(&format!("{name}]")))
            .unwrap()
    };
    let own_target = Regex::new(r#"#\[ignore = ".*make test-(debezium|targets|libraries)"#).unwrap();
    for file in rust_files(&["tests"]) {
        let module = file
            .path
            .trim_start_matches("tests/")
            .trim_end_matches(".rs")
            .replace('/', "::");
        for (_, [target]) in own_target.captures_iter(&file.code).map(|found| found.extract()) {
            for name in [target, "all"] {
                assert!(
                    profile(name).contains(&format!("#{module}::*")),
                    "the profile `{name}` does not name {module}"
                );
            }
        }
    }
}

#[test]
fn each_test_in_the_table_of_guarantees_exists_and_is_not_ignored() {
    // A plain test, or an `over_each!` or `scenario!` with a database that has no `#[ignore]`.
    let running = Regex::new(
        r"[^\]](?-u)\n *#\[(?:tokio::)?test[ -~]*\n *(?:async )?fn (\w+)|(?-u)(?:over_each\w*|scenario)!\(\s*(\w+):(?:[\s\w#\[\],]*,)?\s*\w",
    ).unwrap();
    let code = String::from_iter(rust_files(&["tests", "crates/relay"]).into_iter().map(|file| file.code));
    let running = Vec::from_iter(running.captures_iter(&code).map(|found| found.extract::<1>().1[0]));
    let table = fs::read_to_string(format!("{ROOT}/tests/guarantees/README.md")).unwrap();
    let cells = table.lines().filter_map(|line| line.split(" | ").nth(1));
    let mut named = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
    assert!(!named.is_empty());
    named.retain(|name| !running.contains(name));
    assert!(named.is_empty(), "`make test` does not run {named:#?}");
}
