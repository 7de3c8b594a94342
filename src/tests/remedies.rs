//! Checks that each remedy in the product's texts reaches the field of `Diagnosis`.

use regex::Regex;
use tailpost_core::report::diagnosis::Diagnosis;

use super::tree::product_files;

/// Returns the lines in which `Diagnosis` would miss a remedy.
fn unmarked_remedies(code: &str) -> Vec<String> {
    let mut parts = code.split("\\\n");
    let joined: String = parts.next().into_iter().chain(parts.map(str::trim_start)).collect();
    let remedy = Regex::new(r#"\bRemedy:[^:]|"[^"]*[;.] remedy: "#).unwrap();
    joined
        .lines()
        .filter(|line| !line.trim_start().starts_with("//") && remedy.is_match(line))
        .filter(|line| Diagnosis::from_message(line).remedy.is_none())
        .map(str::to_owned)
        .collect()
}

#[test]
fn each_fix_suggestion_in_the_code_starts_with_the_standard_remedy_prefix() {
    let mut files = product_files();
    files.retain(|file| file.code.contains("emedy:"));
    let found: Vec<String> = files.iter().flat_map(|file| unmarked_remedies(&file.code)).collect();
    assert!(files.len() > 100 && found.is_empty(), "{found:#?}");
}

#[test]
fn a_remedy_with_a_nonstandard_prefix_is_detected() {
    assert_eq!(
        unmarked_remedies("\"full; Remedy: wait\"\n\"full. remedy: wait\"").len(),
        2
    );
    assert!(unmarked_remedies("\"full. \\\n    Remedy: wait\"").is_empty());
}
