//! Checks that each top-level module imports only from the layers below it. Tests may import from anywhere.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

/// From the bottom up. Modules of one layer do not import each other.
const LAYERS: &[&[&str]] = &[
    &["model"],
    &["config", "status"],
    &["json"],
    &["encoding"],
    &["clients"],
    &["stores"],
    &["sources", "processors", "sinks"],
    &["relay"],
    &["supervisor"],
    &["readers"],
    &["observe"],
    &["convert"],
    &["cli"],
];

/// Files and folders with these names are compiled only for tests or benchmarks.
const NOT_PRODUCT: [&str; 2] = ["tests", "bench"];

/// Only these paths may choose by the kind of source, or call one source's own module.
const KNOW_SOURCES: [&str; 4] = ["src/sources/", "src/config/", "src/convert/", "src/cli/demo/"];

/// These paths may also choose by the kind of a position. They write it in a database's own format, or name a database's
/// own setting in a remedy.
const KNOW_POSITIONS: [&str; 4] = [
    "src/model/position/",
    "src/processors/dead_letter/event_position.rs",
    "src/processors/envelope/change/",
    "src/processors/table/",
];

static ONE_SOURCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"\bSourceConfig::(Postgres|Mysql)\b|(crate::|[^:"])sources::(\{.*)?\b(postgres|mysql)\b"#).unwrap()
});
static ONE_POSITION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(Position|DatabaseKind)::(Postgres|Mysql|Mariadb)").unwrap());
static PATH: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\b(crate::|(?:super::)+)(\w+|\{)").unwrap());

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Returns a line for each forbidden import in one file. `depth` is 1 for the file of a top-level module.
fn violations(module: &str, depth: usize, file: &str, text: &str) -> Vec<String> {
    let up_to_root = "super::".repeat(depth);
    let product = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let mut found = Vec::new();
    let [knows_sources, knows_positions] =
        [KNOW_SOURCES, KNOW_POSITIONS].map(|paths| paths.iter().any(|path| file.contains(path)));
    for (index, line) in product
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    {
        if !knows_sources && (ONE_SOURCE.is_match(line) || (!knows_positions && ONE_POSITION.is_match(line))) {
            found.push(format!(
                "{file}:{}: names one database; call `sources::database`",
                index + 1
            ));
        }
        for path in PATH.captures_iter(line) {
            if &path[1] != "crate::" && path[1] != *up_to_root {
                continue;
            }
            let fault = match (&path[2], layer(&path[2])) {
                ("{", _) => "imports several top-level modules at once; write a `use` for each".to_owned(),
                (other, Some(above)) if other != module && Some(above) >= layer(module) => {
                    format!("imports `{other}`, which is not in a layer below `{module}`")
                }
                _ => continue,
            };
            found.push(format!("{file}:{}: {fault}", index + 1));
        }
    }
    found
}

fn check(module: &str, depth: usize, path: &Path, found: &mut Vec<String>) {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if NOT_PRODUCT.contains(&name) {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check(module, depth + 1, &entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let (file, text) = (path.display().to_string(), fs::read_to_string(path).unwrap());
        found.extend(violations(module, depth - usize::from(name == "mod"), &file, &text));
    }
}

#[test]
fn each_module_imports_only_from_the_layers_below() {
    let mut found = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if !["lib", "main", "tests"].contains(&module) {
            assert!(layer(module).is_some(), "`{module}` is in no layer: add it to LAYERS");
            check(module, 1, &path, &mut found);
        }
    }
    assert!(found.is_empty(), "see docs/architecture.md:\n{}", found.join("\n"));
}

#[test]
fn an_import_from_a_higher_or_the_same_layer_is_a_violation() {
    let text = "use crate::model::Record;\nuse crate::relay::Relay;\nlet a = super::super::sources::f();\nuse crate::sinks::Sink;";
    assert_eq!(
        violations("sinks", 2, "a.rs", text),
        [
            "a.rs:2: imports `relay`, which is not in a layer below `sinks`",
            "a.rs:3: imports `sources`, which is not in a layer below `sinks`"
        ]
    );
}

#[test]
fn database_specific_code_outside_the_sources_is_a_violation() {
    for text in [
        "SourceConfig::Mysql(_) => true,",
        "matches!(position, LogPosition::Mysql(_))",
        "use crate::sources::{LogEnd, mysql};",
        "let end = sources::postgres::log_end();",
    ] {
        assert_eq!(
            violations("cli", 2, "src/cli/check.rs", text),
            ["src/cli/check.rs:1: names one database; call `sources::database`"]
        );
        assert!(violations("sources", 2, "src/sources/checkpoint_echo.rs", text).is_empty());
    }
}
