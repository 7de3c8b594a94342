//! Checks that each remedy in the product stays data until it is shown.

use std::collections::BTreeSet;

use regex::Regex;

use super::tree::product_files;

#[test]
fn only_a_diagnosis_puts_a_remedy_into_a_text() {
    let mark = Regex::new(r#"\bRemedy:[^:]|"[^"\n]*[;.] remedy: "#).unwrap();
    let mut files = product_files();
    files.retain(|file| mark.is_match(&file.code));
    let paths = Vec::from_iter(files.iter().map(|file| &*file.path));
    assert_eq!(paths, ["crates/core/src/report/diagnosis.rs"]);
}

/// An error that only derives `Error` would lose the remedies of its fields.
#[test]
fn an_error_that_contains_a_failure_is_a_failure() {
    let error =
        Regex::new(r"(?s)#\[derive\(([^)]*Error[^)]*)\)\].*?\n(?:pub\S* )?(?:enum|struct) (\w+)(;|\(.*?;|.*?\n\})")
            .unwrap();
    let text_or_comment = Regex::new(r#"(?s)"(?:[^"\\]|\\.)*"|//[^\n]*"#).unwrap();
    let (mut failures, mut others) = (BTreeSet::from(["Diagnosis".to_owned()]), Vec::new());
    for file in product_files() {
        for found in error.captures_iter(&text_or_comment.replace_all(&file.code, "")) {
            if found[1].contains("Failure") {
                failures.insert(found[2].to_owned());
            } else {
                others.push((found[2].to_owned(), found[3].to_owned()));
            }
        }
    }
    others.retain(|(_, fields)| {
        fields
            .split(|c: char| !c.is_alphanumeric())
            .any(|word| failures.contains(word))
    });
    assert!(failures.len() > 50 && others.is_empty(), "{others:#?}");
}
