//! Everything that a released version offered still works. The samples are in `tests/released`.

mod state;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tailpost::config::{self, Environment};

use crate::support::cli::tailpost;
use crate::support::variable;

fn sample(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released/5da28fe")
        .join(path)
}

fn text(path: &str) -> String {
    fs::read_to_string(sample(path)).unwrap()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn every_command_and_flag_is_still_there() {
    for line in text("flags.txt").lines() {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with("--"));
        let help = tailpost(command.into_iter().chain(["--help"]));
        let is_listed = |flag: &&str| help.stdout.split_whitespace().any(|word| word == *flag);
        assert!(help.code == 0 && flags.iter().all(is_listed), "{line}: {help:?}");
    }
}

/// Whether the new schema has all keys, values and defaults of the old one, and requires nothing more.
fn is_kept(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(_)) => old.iter().all(|(key, value)| match key.as_str() {
            "description" | "markdownDescription" | "deprecationMessage" if value.is_string() => true,
            "required" if value.is_array() => is_kept(&new[key], value),
            _ => is_kept(value, &new[key]),
        }),
        (Value::Array(old), Value::Array(new)) => old.iter().all(|old| new.iter().any(|new| is_kept(old, new))),
        _ => old == new,
    }
}

#[test]
fn every_key_of_pipeline_files_is_still_there() {
    let (old, new) = (json(&text("schema.json")), json(&tailpost(["schema"]).stdout));
    assert!(is_kept(&old, &new), "compare `tailpost schema` with the sample");
    assert!(!is_kept(
        &old,
        &json(&new.to_string().replace("raw_payload", "renamed"))
    ));
}

/// Has a fitting value for each variable that a sample names.
struct AnySecrets;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

impl Environment for AnySecrets {
    fn variable(&self, name: &str) -> Option<String> {
        let value = match name {
            "KAFKA_BROKERS" => "localhost:9092",
            "MYSQL_DSN" => "mysql://u@localhost/",
            "POSTGRES_DSN" => "postgres://u@localhost/d",
            url if url.ends_with("_URL") => "http://localhost",
            "PGPORT" => "5432",
            _ => SECRET,
        };
        Some(value.to_owned())
    }
}

#[test]
fn every_pipeline_file_is_still_valid() {
    let files = fs::read_dir(sample("pipelines"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files: Vec<_> = files.filter(|path| path.is_file()).collect();
    assert_eq!(files.len(), 24);
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(sample("pipelines/schemas"), folder.path().join("schemas")).unwrap();
    for file in files {
        let text = fs::read_to_string(&file)
            .unwrap()
            .replace("${file:/run/secrets/", "${env:SECRET:-")
            .replace("/run/secrets", &variable("TAILPOST_TEST_TLS"));
        let copy = folder.path().join(file.file_name().unwrap());
        fs::write(&copy, text).unwrap();
        config::load(&copy, &AnySecrets).unwrap_or_else(|error| panic!("{error}"));
    }
}
