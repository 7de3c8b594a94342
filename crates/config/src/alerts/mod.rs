//! Loads the file for `tailpost alert check`, which sets alert thresholds and a webhook. As with pipeline files, all
//! mistakes are reported at once.

pub mod limits;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use secrecy::SecretString;

use super::document::{DocumentNode, NodeValue};
use super::environment::Environment;
use super::error::ConfigError;
use super::reader::{ConfigField, ConfigReader, ReadResult};
use crate::alerts::limits::{AlertLimit, AlertOverrides};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The settings read from an alert file.
#[derive(Default)]
pub struct AlertFile {
    pub overrides: AlertOverrides,
    /// The URL that alerts are sent to. Its path can contain a secret.
    pub webhook: Option<SecretString>,
}

impl fmt::Debug for AlertFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AlertFile")
            .field("overrides", &self.overrides)
            .finish_non_exhaustive()
    }
}

/// Reads a file of alert thresholds.
///
/// # Errors
/// Returns all violations in the file, or the reason why the file cannot be read.
pub fn load_alerts(path: &Path, environment: &impl Environment) -> Result<AlertFile, ConfigError> {
    let text = super::read_text(path)?;
    let text = super::strip_byte_order_mark(&text);
    let root = super::parse_yaml(path, text)?;
    let mut reader = ConfigReader::new(environment);
    let file = read_alert_file(&mut reader, &root);
    match file {
        Ok(file) if reader.violations.is_empty() => Ok(file),
        _ => Err(ConfigError {
            path: path.to_owned(),
            violations: super::locate_violations(path, text, reader.violations),
        }),
    }
}

fn read_alert_file(reader: &mut ConfigReader<'_>, root: &DocumentNode) -> ReadResult<AlertFile> {
    let mut mapping = reader.read_mapping(&ConfigField::root(root))?;
    let mut count = |name| {
        let read = |reader: &mut ConfigReader<'_>, field: &ConfigField<'_>| reader.read_integer(field, 1..=i64::MAX);
        let limit = read_limit(reader, mapping.take(name), read)?;
        Ok::<_, super::reader::ViolationReported>(limit.map(|limit| limit.map(i64::unsigned_abs)))
    };
    let dead_letters = count("dead_letters");
    let skipped = count("skipped");
    let restarts = count("restarts");
    let retrying = count("retrying");
    let pending_events = count("pending_events");
    let mut age = |name| {
        read_limit(reader, mapping.take(name), |reader, field| {
            reader.read_duration(field, Duration::from_secs(1)..=DAY * 365)
        })
    };
    let oldest_unpublished = age("oldest_unpublished");
    let stalled = age("stalled");
    let lag = read_limit(reader, mapping.take("lag"), |reader, field| {
        reader.read_byte_size(field, 1..=u64::MAX)
    });
    let webhook = mapping
        .take("webhook")
        .map(|field| reader.read_secret(&field, "a URL as text"));
    reader.report_unknown_keys(mapping);
    Ok(AlertFile {
        overrides: AlertOverrides {
            dead_letters: dead_letters?,
            skipped: skipped?,
            restarts: restarts?,
            retrying: retrying?,
            pending_events: pending_events?,
            oldest_unpublished: oldest_unpublished?,
            stalled: stalled?,
            lag: lag?,
        },
        webhook: webhook.transpose()?.map(SecretString::from),
    })
}

/// Reads an alert threshold, which is either a value or the word `off`.
fn read_limit<T>(
    reader: &mut ConfigReader<'_>,
    field: Option<ConfigField<'_>>,
    read: impl FnOnce(&mut ConfigReader<'_>, &ConfigField<'_>) -> ReadResult<T>,
) -> ReadResult<Option<AlertLimit<T>>> {
    let limit = field.map(|field| match &field.node.value {
        NodeValue::Text(text) if text == "off" => Ok(AlertLimit::Off),
        _ => read(reader, &field).map(AlertLimit::At),
    });
    limit.transpose()
}
