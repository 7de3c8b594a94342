//! Loads a file of `tailpost test`, and the pipeline file that it tests. As in a pipeline file, all mistakes are reported
//! at once. Unlike there, `${...}` is plain text, because payloads may contain it.

mod events;
mod rewrite;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use events::{TestCell, TestChange, TestEvent, TestRow, TestTable};
use jiff::Timestamp;

use super::error::{ConfigError, FileProblem};
use super::key::{ConfigValueParser, boolean, free_form_mapping, keys, list, mapping, unexpanded_text};
use super::reader::{ConfigField, ConfigReader, KeyLocation, UnlocatedFinding};
use super::{Environment, Pipeline};

const NAME_ENDINGS: [&str; 2] = [".test.yaml", ".test.yml"];

/// A value with its place in the test file, for a mistake that is found after the file was read.
#[derive(Debug)]
pub struct Located<T> {
    pub value: T,
    at: KeyLocation,
}

fn with_location<T: 'static>(inner: ConfigValueParser<T>) -> ConfigValueParser<Located<T>> {
    inner.and_then(|_, field, value| {
        Ok(Located {
            value,
            at: field.at.clone(),
        })
    })
}

keys! {
    pub struct TestSuite from SuiteKeys {
        pipeline: Option<String> = unexpanded_text().optional(),
        environment: Vec<(String, String)> = free_form_mapping("variables", events::scalar_text_parser()).or_empty(),
        /// Takes the place of all schema registries.
        schemas: Option<String> = unexpanded_text().optional(),
        database: Option<String> = unexpanded_text().optional(),
        mariadb: Option<bool> = boolean().optional(),
        commit_time: Timestamp = events::commit_time_parser().with_default("2026-01-01T00:00:00Z"),
        tables: Vec<(String, Located<TestTable>)> = free_form_mapping("tables", with_location(events::table_parser())).or_empty(),
        tests: Vec<Located<TestCase>> = list("list of tests", with_location(mapping(CaseKeys::section().map_to_settings())))
            .reject_empty_list("at least one test")
            .required(),
    }
}

keys! {
    pub struct TestCase from CaseKeys {
        name: String = events::scalar_text_parser().with_missing_key_hint("a name for the test").required(),
        sink: Option<Located<String>> = with_location(unexpanded_text()).optional(),
        events: Vec<Located<TestEvent>> =
            list("list of events", with_location(events::event_parser())).reject_empty_list("at least one event").required(),
        /// One line for each result.
        expect: Option<Located<String>> = with_location(rewrite::expectation_parser()).optional(),
    }
}

pub struct TestFile {
    pub path: PathBuf,
    pub suite: TestSuite,
    /// It has made-up addresses and secrets, so it must not connect to anything.
    pub pipeline: Pipeline,
    pub is_mariadb: bool,
    /// The directory that takes the place of all schema registries.
    pub schema_folder: Option<PathBuf>,
    text: String,
}

impl TestFile {
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = super::read_text(path)?;
        if has_top_level_key(&text, "apiVersion") {
            let expected = path.with_extension("test.yaml");
            return Err(invalid_path_error(
                path,
                format!("is a pipeline file: expected its tests, in `{}`", expected.display()),
            ));
        }
        let suite = read_suite(path, &text)?;
        let pipeline_name = suite
            .pipeline
            .clone()
            .or_else(|| pipeline_file_name_for_test(path))
            .ok_or_else(|| {
                invalid_path_error(
                    path,
                    "names no pipeline file: set the key `pipeline`, or call this file NAME.test.yaml",
                )
            })?;
        let environment = TestEnvironment(suite.environment.iter().cloned().collect());
        let loaded = super::load(&path.with_file_name(pipeline_name), &environment)?;
        let registries = || loaded.pipeline.registries_supplying_schemas();
        let of_suite = suite.schemas.as_ref().map(|folder| path.with_file_name(folder));
        let schema_folder = of_suite.or_else(|| registries().find_map(|registry| registry.folder.clone()));
        if schema_folder.is_none() && registries().next().is_some() {
            let message = "the pipeline uses a schema registry: set `schemas` to a directory with \
                `SUBJECT/VERSION.avsc`, `.proto` or `.json`";
            return Err(invalid_path_error(path, message));
        }
        Ok(Self {
            path: path.to_owned(),
            is_mariadb: suite.mariadb.unwrap_or(loaded.is_mariadb),
            pipeline: loaded.pipeline,
            schema_folder,
            suite,
            text,
        })
    }

    pub fn error_at<T>(&self, place: &Located<T>, message: impl Into<String>) -> ConfigError {
        let finding = UnlocatedFinding {
            number: place.at.key,
            path: place.at.path.clone(),
            what: FileProblem::Refused {
                message: message.into(),
            },
        };
        ConfigError {
            path: self.path.clone(),
            violations: super::locate_violations(&self.path, super::strip_byte_order_mark(&self.text), vec![finding]),
        }
    }
}

fn read_suite(path: &Path, text: &str) -> Result<TestSuite, ConfigError> {
    let text = super::strip_byte_order_mark(text);
    let root = super::parse_yaml(path, text)?;
    let no_variables = BTreeMap::new();
    let mut reader = ConfigReader::new(&no_variables);
    match mapping(SuiteKeys::section().map_to_settings()).read(&mut reader, &ConfigField::root(&root)) {
        Ok(suite) if reader.violations.is_empty() => Ok(suite),
        _ => Err(ConfigError {
            path: path.to_owned(),
            violations: super::locate_violations(path, text, reader.violations),
        }),
    }
}

fn invalid_path_error(path: &Path, message: impl Into<String>) -> ConfigError {
    ConfigError::without_line_number(
        path,
        FileProblem::Refused {
            message: message.into(),
        },
    )
}

/// Gives `orders.yaml` for `orders.test.yaml`; `None` for a name of another form.
fn pipeline_file_name_for_test(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    let stem = NAME_ENDINGS.iter().find_map(|ending| name.strip_suffix(ending))?;
    Some(format!("{stem}.{}", path.extension()?.to_str()?))
}

/// Works without a parser, so that a file with a syntax error is recognised too.
fn has_top_level_key(text: &str, key: &str) -> bool {
    let mut lines = super::strip_byte_order_mark(text).lines();
    lines.any(|line| {
        line.split_once(':')
            .is_some_and(|(name, _)| name.trim_end().trim_matches(['"', '\'']) == key)
    })
}

/// The name alone does not decide: `orders.test.yaml` can also be the pipeline of a test system.
pub(crate) fn is_test_file(path: &Path) -> bool {
    let has_only_tests = |text: String| has_top_level_key(&text, "tests") && !has_top_level_key(&text, "apiVersion");
    pipeline_file_name_for_test(path).is_some() && super::read_text(path).is_ok_and(has_only_tests)
}

/// Lists the test files of a directory, including broken ones. A file stands for itself.
pub fn list_test_files(path: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let is_pipeline = |file: &Path| super::read_text(file).is_ok_and(|text| has_top_level_key(&text, "apiVersion"));
    let files = super::list_yaml_files(path, |file| {
        pipeline_file_name_for_test(file).is_some() && !is_pipeline(file)
    });
    files.map_err(|problem| match problem {
        FileProblem::EmptyFolder => invalid_path_error(
            path,
            "no test files in this directory: expected names that end in .test.yaml",
        ),
        problem => ConfigError::without_line_number(path, problem),
    })
}

/// Has only the test file's variables, so that a test has the same result on every machine.
struct TestEnvironment(BTreeMap<String, String>);

impl Environment for TestEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        self.0.variable(name)
    }

    fn file_content_override(&self, path: &str) -> Option<String> {
        self.0.variable(&format!("file:{path}"))
    }

    /// A made-up value must not decide what happens to an event.
    fn allows_dummy_value(&self, key_path: &str) -> bool {
        const RECORD_KEYS: [&str; 10] = [
            "topic",
            "subject",
            "routing_key",
            "exchange",
            "queue",
            "stream",
            "key",
            "envelope",
            "payload_field",
            "payload_template",
        ];
        let names: Vec<&str> = key_path.split('.').filter_map(|name| name.split('[').next()).collect();
        match names[..] {
            ["spec", "processors", "schemas", "registry", key, ..] => key != "subject",
            ["spec", "processors" | "errors", ..] | ["spec", "source", "config", "outbox" | "tables", ..] => false,
            ["spec", "schema_registry", "folder"] => false,
            ["spec", "sinks", "config", "encoding" | "key_encoding", ref keys @ ..] => {
                matches!(keys, ["schema_registry_url" | "username" | "password"])
            }
            ["spec", "sinks", "config", key, ..] => !RECORD_KEYS.contains(&key),
            _ => true,
        }
    }
}
