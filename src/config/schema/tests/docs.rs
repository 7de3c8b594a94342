//! Generates the tables of keys in the manual. With `TAILPOST_TEST_ACCEPT=1`, the test below writes them.
//!
//! A key is described in the first table that has it. Later tables only name it, with a link.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use super::at_root;
use super::rows::{self, KeyText, Row};
use super::walk::{self, Entry};
use crate::config::key::description::ValueDescription;

/// Each table's name, and the link to it from `docs/reference`. The order decides which table describes a shared key.
const TABLES: &[(&str, &str)] = &[
    ("the file", "pipeline-file.md#keys"),
    ("metadata", "pipeline-file.md#metadata"),
    ("spec", "pipeline-file.md#spec"),
    ("spec.sinks", "sinks.md"),
    ("spec.sinks http", "sinks.md#http"),
    ("spec.sinks nats", "sinks.md#nats"),
    ("spec.sinks rabbitmq", "sinks.md#rabbitmq"),
    ("spec.sinks sqs", "sinks.md#sqs"),
    ("spec.sinks sns", "sinks.md#sns"),
    ("spec.sinks redis", "sinks.md#redis"),
    ("spec.sinks kafka", "sinks.md#kafka"),
    ("spec.sinks stdout", "sinks.md#stdout"),
    ("spec.sinks file", "sinks.md#file"),
    ("spec.commit_policy", "sinks.md#several-sinks"),
    ("spec.source", "source.md"),
    ("spec.processors", "processors.md"),
    ("spec.processors outbox", "outbox.md#keys"),
    ("spec.processors filter", "processors.md#filters"),
    ("spec.processors mask", "processors.md#masking"),
    ("spec.processors validate", "processors.md#validation"),
    ("spec.schema_registry", "pipeline-file.md#specschema_registry"),
    ("spec.errors", "pipeline-file.md#specerrors"),
    ("spec.dead_letter", "pipeline-file.md#specdead_letter"),
    ("spec.audit", "pipeline-file.md#specaudit"),
    ("spec.dispatches", "pipeline-file.md#specdispatches"),
    ("spec.checkpoint", "pipeline-file.md#speccheckpoint"),
    ("spec.delivery", "pipeline-file.md#specdelivery"),
    ("spec.restart", "pipeline-file.md#specrestart"),
    ("spec.replay", "pipeline-file.md#specreplay"),
    ("spec.cleanup", "pipeline-file.md#speccleanup"),
    ("deltaforge/v1", "../migrate/deltaforge.md#keys-of-deltaforge"),
];
const END: &str = "<!-- end -->";

/// The keys of the earlier tables, each with the Markdown link to its table.
#[derive(Default)]
struct DescribedKeys(Vec<(KeyText, String)>);

impl DescribedKeys {
    fn link_to(&self, row: &Row) -> Option<&str> {
        let (_, link) = self.0.iter().find(|(text, _)| *text == row.text)?;
        Some(link)
    }

    /// Renders a table of the new keys, and after it the links for the other keys.
    fn render(&self, rows: &[Row]) -> String {
        let (new, shared): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| self.link_to(row).is_none());
        let mut text = "| key | type | default | meaning |\n|---|---|---|---|\n".to_owned();
        for row in new {
            let cells = [
                key_label(row).as_str(),
                &row.text.takes,
                &row.text.default,
                row.text.meaning,
            ]
            .map(|cell| cell.replace('|', "\\|"));
            writeln!(text, "| {} |", cells.join(" | ")).unwrap();
        }
        let has_shared_parent = |row: &Row| {
            shared
                .iter()
                .any(|parent| row.path.starts_with(&format!("{}.", parent.path)))
        };
        let mut named: Vec<&Row> = shared.iter().copied().filter(|row| !has_shared_parent(row)).collect();
        named.sort_by_key(|row| self.link_to(row));
        for group in named.chunk_by(|a, b| self.link_to(a) == self.link_to(b)) {
            let keys: Vec<String> = group.iter().copied().map(key_label).collect();
            writeln!(
                text,
                "\nAlso, as for {}: {}.",
                self.link_to(group[0]).unwrap(),
                keys.join(", ")
            )
            .unwrap();
        }
        text
    }
}

fn key_label(row: &Row) -> String {
    match row.only_for.is_empty() {
        true => format!("`{}`", row.path),
        false => format!("`{}` ({})", row.path, row.only_for.join(", ")),
    }
}

fn compare_or_write(name: &str, link: &str, table: &str) {
    let page = format!("docs/reference/{}", link.split('#').next().unwrap());
    let document = fs::read_to_string(at_root(&page)).unwrap();
    let begin = format!("<!-- generated: {name} -->");
    let parts = document
        .split_once(&begin)
        .and_then(|(before, rest)| Some((before, rest.split_once(END)?)));
    let Some((before, (found, after))) = parts else {
        panic!("{page} has no place for the keys of {name}: add the two lines `{begin}` and `{END}`");
    };
    let wanted = format!("\n\n{table}\n");
    if found == wanted {
        return;
    }
    assert!(
        std::env::var_os("TAILPOST_TEST_ACCEPT").is_some_and(|value| value == "1"),
        "{page} differs from the keys in src/config/pipeline; run this test with TAILPOST_TEST_ACCEPT=1 to update it: {:#?}",
        found
            .lines()
            .zip(wanted.lines())
            .find(|(found, wanted)| found != wanted)
    );
    fs::write(at_root(&page), format!("{before}{begin}{wanted}{END}{after}")).unwrap();
}

#[test]
fn the_documentation_tables_match_the_key_declarations() {
    let tables = rows::tables();
    assert_eq!(
        tables.iter().map(|(name, _)| name.as_str()).collect::<BTreeSet<_>>(),
        TABLES.iter().map(|(name, _)| *name).collect::<BTreeSet<_>>(),
        "each table needs a line in TABLES"
    );
    let mut described = DescribedKeys::default();
    for (name, link) in TABLES {
        let (_, rows) = tables.iter().find(|(known, _)| known == name).unwrap();
        compare_or_write(name, link, &described.render(rows));
        let title = name.rsplit(' ').next().unwrap();
        described.0.extend(
            rows.iter()
                .map(|row| (row.text.clone(), format!("[`{title}`]({link})"))),
        );
    }
}

#[test]
fn every_declared_key_has_documentation_text() {
    for Entry { at, key, .. } in walk::all() {
        // That a mapping is called `config` says it all.
        let says_enough =
            matches!(key.takes, ValueDescription::Mapping(_)) || key.is_deltaforge_only() || key.name == "[]";
        assert!(says_enough || !key.meaning.is_empty(), "{}", at.typed);
    }
}
