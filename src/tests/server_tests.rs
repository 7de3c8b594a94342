//! Checks the two rules that keep a server test from doing less than it seems to.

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
fn the_makefile_names_each_module_that_has_a_target_of_its_own() {
    let makefile = fs::read_to_string(format!("{ROOT}/Makefile")).unwrap();
    let own_target = Regex::new(r#"#\[ignore = ".*make (test-(?:debezium|targets|libraries))"#).unwrap();
    for file in rust_files(&["tests"]) {
        let module = file.path.trim_end_matches(".rs").rsplit('/').next().unwrap();
        for (_, [target]) in own_target.captures_iter(&file.code).map(|found| found.extract()) {
            let recipe = makefile
                .split("\n\n")
                .find(|rule| rule.contains(&format!("\n{target}:")) || rule.starts_with(&format!("{target}:")));
            assert!(
                recipe.unwrap().contains(&format!(" {module}::")),
                "{target} does not run {module}"
            );
            assert!(
                makefile.contains(&format!("--skip {module}::")),
                "test-all does not skip {module}"
            );
        }
    }
}
