//! Errors in pipeline files. Each violation is printed on one line, with its location.
//!
//! A violation never contains a value from the environment, a secret file, a DSN or `client_conf`.

pub(crate) mod suggest;
pub(crate) mod text;

use std::path::{Path, PathBuf};
use std::{fmt, io};

use tailpost_core::report::Diagnosis;
use tailpost_core::report::plural::{agree, count_of};
use thiserror::Error;

use super::small_file::describe_read_error;

/// All violations in one pipeline file, in the order of the file. The user must fix the file or its environment.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}", ErrorLines(.violations))]
pub struct ConfigError {
    pub path: PathBuf,
    pub violations: Vec<Violation>,
}

/// All violations in all pipeline files that were loaded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{}", ErrorLines(.errors))]
pub struct ConfigErrors {
    pub errors: Vec<ConfigError>,
}

impl ConfigErrors {
    pub fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.errors.iter().flat_map(|error| &error.violations)
    }
}

impl ConfigError {
    /// Builds an error about a whole file or directory, without a line number.
    pub(crate) fn without_line_number(path: &Path, problem: FileProblem) -> Self {
        let violation = Violation {
            file: path.to_owned(),
            place: None,
            path: String::new(),
            problem,
        };
        ConfigError {
            path: path.to_owned(),
            violations: vec![violation],
        }
    }
}

/// One mistake in a pipeline file. It prints as one line: file, line and column, dotted path, problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub file: PathBuf,
    /// The location of the wrong value or wrong key. For a missing key, the location of the mapping that lacks it.
    pub place: Option<LineAndColumn>,
    /// Dotted path, such as `spec.processors[1].topic`; empty for the file as a whole.
    pub path: String,
    pub problem: FileProblem,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_located_message(f, &self.file, self.place, &self.path, &self.problem)
    }
}

/// A line and column in a file. Both count from 1, and the column counts characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineAndColumn {
    pub line: usize,
    pub column: usize,
}

/// The kind of mistake found in a pipeline file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FileProblem {
    #[error("cannot be read: {}", describe_read_error(*.kind))]
    Unreadable { kind: io::ErrorKind },
    #[error("is not UTF-8 text")]
    NotUtf8,
    #[error("not valid YAML: {message}")]
    Syntax { message: String },
    #[error("the file is too large: expected at most {limit}")]
    TooLarge { limit: &'static str },
    #[error("the file contains no pipeline: expected a mapping with apiVersion, kind, metadata and spec")]
    Empty,
    #[error("the file contains a second YAML document: expected one pipeline per file")]
    SecondDocument,
    #[error("no pipeline files in this directory: expected names that end in .yaml or .yml")]
    EmptyFolder,
    #[error("the pipeline name `{name}` is also used in {}: give each pipeline its own name", .other.display())]
    SameName { name: String, other: PathBuf },
    #[error("slot `{slot}` is also used in {}, for the same server: give each pipeline its own `slot`", .other.display())]
    SameSlot { slot: String, other: PathBuf },
    #[error("server id {id} is also used in {}, for the same server: give each pipeline its own \
             `server_id`", .other.display())]
    SameServerId { id: u32, other: PathBuf },
    #[error("transactional id `{id}` is also used in {}, for the same brokers: give each pipeline its own \
             `transactional_id`", .other.display())]
    SameTransactionalId { id: String, other: PathBuf },
    #[error("unknown key; {}", unknown_key_hint(.suggestion.as_deref(), .known))]
    UnknownKey {
        suggestion: Option<String>,
        known: Vec<&'static str>,
    },
    #[error("duplicate key: write each key only once")]
    DuplicateKey,
    #[error("YAML merge keys (`<<`) are not supported: write each key explicitly")]
    MergeKey,
    #[error("missing key: expected {expected}")]
    MissingKey { expected: String },
    #[error("expected {expected}, found {found}{}", remedy_suffix(.remedy.as_deref()))]
    Unexpected {
        expected: String,
        found: String,
        remedy: Option<String>,
    },
    #[error("environment variable `{name}` is not set, and has no default (`${{{name}:-default}}`)")]
    MissingVariable { name: String },
    /// A missing variable in a processor's setting, where a name in small letters is more often meant as a field.
    #[error(
        "environment variable `{name}` is not set. If you mean the event's field, write {correction}, because this setting takes no template"
    )]
    FieldAsVariable { name: String, correction: String },
    #[error("file `{path}` cannot be read: {}", describe_read_error(*.kind))]
    SecretFile { path: String, kind: io::ErrorKind },
    #[error("{message}")]
    Placeholder { message: &'static str },
    #[error("{what} is not available yet{}", remedy_suffix(.remedy.as_deref()))]
    NotYet { what: String, remedy: Option<String> },
    #[error("{what} is not supported{}", remedy_suffix(.remedy.as_deref()))]
    NotSupported { what: String, remedy: Option<String> },
    #[error("{what} applies only to {database} sources: remove it")]
    Belongs { what: String, database: &'static str },
    #[error("librdkafka's `{property}` clashes with {ours}: remove it from client_conf")]
    Clash { property: String, ours: &'static str },
    /// Any other mistake, described by its own message.
    #[error("{message}")]
    Refused { message: String },
    #[error(
        "{violations} {are} not shown",
        violations = count_of(.count, "more violations"),
        are = agree(.count, "is", "are")
    )]
    More { count: usize },
}

impl FileProblem {
    /// Whether a placeholder is well-formed, and its variable or file is not available.
    pub fn is_missing_variable_or_file(&self) -> bool {
        matches!(
            self,
            Self::MissingVariable { .. } | Self::FieldAsVariable { .. } | Self::SecretFile { .. }
        )
    }
}

fn unknown_key_hint(suggestion: Option<&str>, known: &[&str]) -> String {
    match suggestion {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None if known.is_empty() => "this mapping takes no keys".to_owned(),
        None => format!("expected one of {}", known.join(", ")),
    }
}

fn remedy_suffix(remedy: Option<&str>) -> String {
    remedy.map_or_else(String::new, |remedy| format!("; {remedy}"))
}

/// A warning or hint for the user about a valid pipeline file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigNote {
    pub file: PathBuf,
    pub place: Option<LineAndColumn>,
    pub path: String,
    pub message: Diagnosis,
    /// Whether a template probably gives wrong records. `check` counts such a note as a warning, and `run` logs it.
    pub is_lint: bool,
}

impl fmt::Display for ConfigNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_located_message(f, &self.file, self.place, &self.path, &self.message.line())
    }
}

fn write_located_message(
    f: &mut fmt::Formatter<'_>,
    file: &Path,
    place: Option<LineAndColumn>,
    path: &str,
    text: &impl fmt::Display,
) -> fmt::Result {
    write!(f, "{}", file.display())?;
    if let Some(LineAndColumn { line, column }) = place {
        write!(f, ":{line}:{column}")?;
    }
    if !path.is_empty() {
        write!(f, ": {path}")?;
    }
    write!(f, ": {text}")
}

struct ErrorLines<'l, T>(&'l Vec<T>);

impl<T: fmt::Display> fmt::Display for ErrorLines<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, line) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{line}")?;
        }
        Ok(())
    }
}
