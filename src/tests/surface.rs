//! Checks that a crate offers only what another crate uses. The compiler finds dead code only among the other items.

use std::collections::HashSet;
use std::path::Path;

use regex::Regex;

use super::tree::{SourceFile, rust_files};

/// Compares only names, so it misses an unused item whose name another crate uses for something else.
fn unused_public_names(files: &[SourceFile], crate_folder: &str) -> Vec<String> {
    let public = Regex::new("pub (?:(?:const |async )?fn|const|static) ([A-Za-z0-9_]+)").unwrap();
    let (own, others): (Vec<_>, Vec<_>) = files
        .iter()
        .partition(|file| Path::new(&file.path).starts_with(crate_folder));
    let mut names: HashSet<&str> = own
        .iter()
        .flat_map(|file| public.captures_iter(&file.code))
        .map(|found| found.get(1).unwrap().as_str())
        .collect();
    for word in others
        .iter()
        .flat_map(|file| file.code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
    {
        if !word.is_empty() {
            names.remove(word);
        }
    }
    names.iter().map(|name| format!("{crate_folder}: {name}")).collect()
}

#[test]
fn another_crate_names_each_public_function_and_constant() {
    let files = rust_files(&["src", "crates", "tests", "benches/micro"]);
    let crates: HashSet<&str> = files
        .iter()
        .filter_map(|file| file.path.strip_suffix("/src/lib.rs"))
        // Rust demands that the function of a macro is public.
        .filter(|folder| *folder != "crates/macros")
        .collect();
    assert!(!crates.is_empty());
    let unused: Vec<_> = crates
        .iter()
        .flat_map(|folder| unused_public_names(&files, folder))
        .collect();
    assert!(unused.is_empty(), "make these `pub(crate)`: {unused:#?}");
}

#[test]
fn a_use_inside_the_own_crate_does_not_count() {
    let files = [
        ("a/lib.rs", "pub fn used() { inner() } pub const fn inner() {}"),
        ("b/lib.rs", "a::used()"),
    ];
    let files = files.map(|(path, code)| SourceFile {
        path: path.to_owned(),
        code: code.to_owned(),
    });
    assert_eq!(unused_public_names(&files, "a"), ["a: inner"]);
}
