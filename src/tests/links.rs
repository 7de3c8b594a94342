//! Checks the links between the manual's pages, and the pages that messages, comments and deployment files name.

use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

use super::tree::{ROOT, files_below};

fn pages_in(places: &[&str]) -> Vec<PathBuf> {
    let files = places
        .iter()
        .flat_map(|place| files_below(&Path::new(ROOT).join(place)));
    files
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect()
}

fn manual_pages() -> Vec<PathBuf> {
    pages_in(&["README.md", "docs"])
}

fn text_outside_code_blocks(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Whether GitHub makes this anchor of one of the page's headings.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = text_outside_code_blocks(page);
    text.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let mut made = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        made.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        made == anchor
    })
}

#[test]
fn each_link_in_the_manual_leads_to_a_file_and_a_heading() {
    let link = Regex::new(r"\]\(([^):#]*)(?:#([^)]*))?\)").unwrap();
    let mut broken = Vec::new();
    for page in [
        manual_pages(),
        pages_in(&[
            "CHANGELOG.md",
            "CONTRIBUTING.md",
            "SECURITY.md",
            "examples",
            "pipelines",
        ]),
    ]
    .concat()
    {
        for found in link.captures_iter(&text_outside_code_blocks(&page)) {
            let target = match &found[1] {
                "" => page.clone(),
                path => page.parent().unwrap().join(path),
            };
            if !target.exists() || found.get(2).is_some_and(|anchor| !has_anchor(&target, anchor.as_str())) {
                broken.push(format!("{}: {}", page.display(), &found[0]));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_table_of_contents_lists_each_page() {
    let docs = Path::new(ROOT).join("docs");
    let contents = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    for page in pages_in(&["docs"]) {
        let link = format!("]({})", page.strip_prefix(&docs).unwrap().display());
        assert!(contents.contains(&link) || page.ends_with("SUMMARY.md"), "{link}");
    }
}

#[test]
fn each_page_that_the_code_names_exists() {
    let (root, page) = (Path::new(ROOT), Regex::new(r"docs/[a-z/-]+\.md").unwrap());
    let mut missing = Vec::new();
    for folder in ["src", "crates", "deploy", "pipelines", "examples", "tools"] {
        for file in files_below(&root.join(folder)) {
            let text = fs::read_to_string(&file).unwrap_or_default();
            let names = page.find_iter(&text).map(|name| name.as_str());
            missing.extend(
                names
                    .filter(|name| !root.join(name).exists())
                    .map(|name| format!("{}: {name}", file.display())),
            );
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
