//! Changes one key at a time in the sample files of `files`, and checks that the reader does what the reference says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use super::walk::{self, Entry};
use super::{parsed, refusals, yaml_files};
use crate::error::FileProblem;
use crate::key::description::{ValueDescription, WhenAbsent};
use crate::{ConfigError, LoadedPipeline, load_text};

const FILES: &str = "crates/config/src/schema/tests/files";

/// The names of the keys of each mapping.
fn names(entries: &[Entry]) -> BTreeMap<&str, BTreeSet<&'static str>> {
    let mut names: BTreeMap<&str, BTreeSet<&'static str>> = BTreeMap::new();
    for entry in entries {
        if let Some(mapping) = &entry.mapping {
            names.entry(mapping).or_default().insert(entry.key.name);
        }
    }
    names
}

fn assert_none(faults: &BTreeSet<String>) {
    let lines: Vec<&str> = faults.iter().map(String::as_str).collect();
    assert!(faults.is_empty(), "{}", lines.join("\n"));
}

fn load(document: &Value) -> Result<LoadedPipeline, ConfigError> {
    // JSON is YAML.
    load_text(Path::new("file.yaml"), &document.to_string(), &BTreeMap::new())
}

fn mapping_of<'d>(document: &'d mut Value, entry: &Entry) -> &'d mut serde_json::Map<String, Value> {
    let (mapping, _) = entry.at.pointer.rsplit_once('/').unwrap();
    document.pointer_mut(mapping).unwrap().as_object_mut().unwrap()
}

#[test]
fn every_sample_file_is_valid() {
    for (name, text) in yaml_files(FILES) {
        load(&parsed(&text)).unwrap_or_else(|err| panic!("{name}: {err}"));
    }
}

#[test]
fn the_reader_and_the_json_schema_agree_on_the_bounds_of_whole_numbers_and_sizes() {
    let mut tested = BTreeSet::new();
    for (_, text) in yaml_files(FILES) {
        let sample = parsed(&text);
        for entry in walk::of(&sample)
            .into_iter()
            .filter(|entry| entry.is_there && entry.mapping.is_some())
        {
            let (min, max) = match &entry.key.takes {
                ValueDescription::Integer(range) => (*range.start(), *range.end()),
                ValueDescription::Size(range) => (*range.start() as i64, *range.end() as i64),
                _ => continue,
            };
            if !tested.insert(entry.at.typed.clone()) {
                continue;
            }
            for (number, is_inside) in [(min - 1, false), (min, true), (max, true), (max + 1, false)] {
                let mut document = sample.clone();
                mapping_of(&mut document, &entry).insert(entry.key.name.to_owned(), json!(number));
                // A rule across keys may refuse a number inside the bounds, but with another message.
                let errors = load(&document).err().map(|err| err.to_string()).unwrap_or_default();
                let names_bounds =
                    errors.contains(&format!("{}: expected", entry.key.name)) && !errors.contains("expected at most");
                let verdicts = (!names_bounds, refusals(&document).is_empty());
                assert_eq!(
                    verdicts,
                    (is_inside, is_inside),
                    "{}: {number}: {errors}",
                    entry.at.typed
                );
            }
        }
    }
    assert!(tested.len() > 15, "{tested:#?}");
}

#[test]
fn omitting_a_key_equals_setting_its_documented_default() {
    let mut seen: BTreeMap<String, bool> = BTreeMap::new();
    let mut faults = BTreeSet::new();
    for (_, text) in yaml_files(FILES) {
        let document = parsed(&text);
        for entry in walk::of(&document).into_iter().filter(|entry| entry.is_there) {
            let WhenAbsent::Value(default) = &entry.key.absent else {
                continue;
            };
            let (mut with, mut without) = (document.clone(), document.clone());
            mapping_of(&mut with, &entry).insert(entry.key.name.to_owned(), default.clone());
            mapping_of(&mut without, &entry).remove(entry.key.name);
            let is_seen = seen.entry(entry.at.typed.clone()).or_default();
            // A default can clash with another key of the file.
            let (Ok(mut with), Ok(without)) = (load(&with), load(&without)) else {
                continue;
            };
            // The checksum covers the file's text, which differs.
            with.pipeline.settings_checksum = without.pipeline.settings_checksum;
            // A stated `start` also answers the question of a first start.
            with.pipeline.is_start_stated = without.pipeline.is_start_stated;
            *is_seen = true;
            if format!("{:?}", with.pipeline) != format!("{:?}", without.pipeline) {
                faults.insert(format!("`{}` is not {default} by default", entry.at.typed));
            }
        }
    }
    for (typed, _) in seen.iter().filter(|(_, is_seen)| !**is_seen) {
        faults.insert(format!(
            "no file of {FILES} is valid both with the default of `{typed}` and without the key"
        ));
    }
    assert_none(&faults);
}

#[test]
fn a_key_that_belongs_to_another_section_type_or_api_version_is_refused_by_name() {
    let all = walk::all();
    let everywhere = names(&all);
    let mut faults = BTreeSet::new();
    let mut count = 0;
    for (name, text) in yaml_files(FILES) {
        let document = parsed(&text);
        let here = walk::of(&document);
        let known = names(&here);
        let mut tested = BTreeSet::new();
        for entry in &here {
            let Some(mapping) = entry.mapping.as_ref().filter(|mapping| tested.insert(*mapping)) else {
                continue;
            };
            let Some(everywhere) = everywhere.get(mapping.as_str()) else {
                continue;
            };
            for foreign in everywhere.difference(&known[mapping.as_str()]) {
                let mut document = document.clone();
                mapping_of(&mut document, entry).insert((*foreign).to_owned(), Value::Null);
                let violations = load(&document).err().map(|err| err.violations).unwrap_or_default();
                let is_refused = violations.iter().any(|violation| {
                    let by_name = matches!(
                        violation.problem,
                        FileProblem::UnknownKey { .. } | FileProblem::Belongs { .. } | FileProblem::NotSupported { .. }
                    );
                    by_name && violation.path.ends_with(foreign)
                });
                if !is_refused {
                    faults.insert(format!(
                        "{name}: `{mapping}.{foreign}` is read, and described for other types alone"
                    ));
                }
                count += 1;
            }
        }
    }
    assert_none(&faults);
    assert!(count > 0);
}
