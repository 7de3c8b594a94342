//! Checks that no command imports another. Shared code belongs in `cli/shared`, or in a layer below.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use super::tree::{ROOT, files_below};

static PATH: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\b(cli::|(?:super::)+)(\w+|\{[^;]*)").unwrap());

/// The other commands that a file names. `module` is the file's path below `cli`, without its extension.
fn imported_commands<'a>(module: &str, text: &'a str, commands: &[&str]) -> Vec<&'a str> {
    let parts = Vec::from_iter(module.trim_end_matches("/mod").split('/'));
    let up_to_cli = "super::".repeat(parts.len());
    let product = text.split("mod tests {").next().unwrap();
    PATH.captures_iter(product)
        .filter(|path| &path[1] == "cli::" || path[1] == *up_to_cli)
        .flat_map(|path| path.get(2).unwrap().as_str().split(['{', ',', '}']))
        .filter_map(|name| name.trim().split([':', ' ']).next())
        .filter(|name| *name != parts[0] && commands.contains(name))
        .collect()
}

#[test]
fn no_command_imports_another() {
    let cli = Path::new(ROOT).join("src/cli");
    let files = files_below(&cli);
    let paths = files.iter().filter_map(|file| file.strip_prefix(&cli).ok()?.to_str());
    let mut modules = Vec::from_iter(paths.filter_map(|path| path.strip_suffix(".rs")));
    modules.retain(|module| *module != "mod");
    let mut commands = Vec::from_iter(modules.iter().filter_map(|module| module.split('/').next()));
    commands.retain(|name| *name != "shared");
    assert!(commands.contains(&"run"), "found no commands in {}", cli.display());
    for module in modules {
        let text = fs::read_to_string(cli.join(module).with_extension("rs")).unwrap();
        let others = imported_commands(module, &text, &commands);
        assert!(others.is_empty(), "cli/{module}.rs imports the commands {others:?}");
    }
}

#[test]
fn an_import_counts_only_if_its_path_leads_to_another_command() {
    let commands = ["dlq", "replay", "tail"];
    for (module, text, expected) in [
        ("tail", "super::replay::run();", vec!["replay"]),
        ("dlq/mod", "use super::{FAILURE, tail::run};", vec!["tail"]),
        ("dlq/purge", "use crate::cli::replay::A;", vec!["replay"]),
        ("dlq/purge", "use super::replay::A; use crate::cli::dlq::B;", vec![]),
    ] {
        assert_eq!(imported_commands(module, text, &commands), expected, "{text}");
    }
}
