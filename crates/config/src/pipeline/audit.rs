//! The settings of `spec.audit` and `spec.dispatches`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use reqwest::Url;

use super::connection::http_client::base_url_parser;
use super::nest_under_required_config_key;
use super::template::template_with_metadata_parser;
use crate::error::FileProblem;
use crate::error::text::quote_or_redact;
use crate::key::{
    ConfigValueParser, Section, TypeTagKey, TypeTagVariant, byte_size, constant_section, file_path, free_form_mapping,
    integer, keys, mapping, non_empty_text,
};
use crate::reader::{ConfigField, ConfigReader};
use crate::syntax::template::Template;

keys! {
    /// The settings of the audit log (`spec.audit`), a file that records the outcome of each event.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AuditConfig from AuditKeys {
        /// The file to append to, relative to the state directory.
        path: PathBuf = file_path().with_missing_key_hint("the path of the file to append lines to").required(),
        /// More members of each line, filled from the event's fields.
        fields: Vec<(String, Template)> = free_form_mapping("`{name: template}`", template_with_metadata_parser()).or_empty(),
        /// Renames the standard members of each line.
        names: AuditFieldNames = audit_field_renames_parser().or_empty_mapping(),
        /// The size at which the file is renamed to `PATH.000001`, `PATH.000002` and so on.
        max_size: u64 = byte_size(64 << 10..=1 << 40).with_default("64MiB"),
        /// The number of rotated files to keep.
        keep: Option<usize> = integer(1..=100_000).optional().with_documented_default("all"),
    }
}

/// The destination of dispatch records, which describe each delivery (`spec.dispatches`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DispatchOutputConfig {
    /// A file, with its path relative to the state directory.
    File(PathBuf),
    Stdout,
    /// An OpenTelemetry collector, which receives the records as OTLP logs.
    Otlp {
        /// The collector's base URL, to which the path for logs is appended. `None` uses the collector from the command
        /// line or the environment.
        endpoint: Option<Url>,
    },
}

/// The remedy for a build that cannot export by OTLP.
pub const WITHOUT_OTLP: &str =
    "this tailpost was built without OTLP: build it with `cargo build --release --features otlp`";

/// The names of the JSON fields that end each line of the audit log and link it into the hash chain.
const LINK_NAMES: [&str; 3] = ["seq", "prev", "hash"];

keys! {
    /// The JSON member names used in each line of the audit log.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AuditFieldNames from AuditNameKeys {
        /// The event's id.
        outbox_id: String = audit_field_name_parser().with_default("outbox_id"),
        /// The event's type.
        event_name: String = audit_field_name_parser().with_default("event_name"),
        /// The sink's id.
        sink: String = audit_field_name_parser().with_default("sink"),
        /// The outcome: `published`, `dead_letter` or `skipped`.
        status: String = audit_field_name_parser().with_default("status"),
        /// Why the event was not published.
        reason: String = audit_field_name_parser().with_default("reason"),
        /// The number of attempts.
        attempt: String = audit_field_name_parser().with_default("attempt"),
        /// The last attempt's error.
        last_error: String = audit_field_name_parser().with_default("last_error"),
        /// The position in the database's log.
        position: String = audit_field_name_parser().with_default("position"),
        /// Whether the event had an earlier outcome.
        duplicate: String = audit_field_name_parser().with_default("duplicate"),
        /// The time of the outcome.
        time: String = audit_field_name_parser().with_default("time"),
    }
}

impl AuditFieldNames {
    pub(crate) fn all_names(&self) -> [&str; 10] {
        [
            &self.outbox_id,
            &self.event_name,
            &self.sink,
            &self.status,
            &self.reason,
            &self.attempt,
            &self.last_error,
            &self.position,
            &self.duplicate,
            &self.time,
        ]
    }
}

keys! {
    struct DispatchFileKeys {
        /// The file to append to, relative to the state directory.
        path: PathBuf = file_path().with_missing_key_hint("the path of the file to append dispatch records to").required(),
    }
}

keys! {
    struct DispatchOtlpKeys {
        /// The collector's URL for OTLP over HTTP, without `/v1/logs`.
        endpoint: Option<Url> =
            otlp_endpoint_parser().optional().with_documented_default("the value of `--otlp`, or else of `OTEL_EXPORTER_OTLP_ENDPOINT`"),
    }
}

/// The name of the extra member that only the first line of an audit log file has. It links the file to the previous
/// file.
const CONTINUES: &str = "continues";

pub(super) fn audit_parser() -> ConfigValueParser<AuditConfig> {
    mapping(
        AuditKeys::section()
            .with_cross_key_check(reject_reserved_field_names)
            .map_to_settings(),
    )
}

/// Rejects names in `fields` that each line already has.
fn reject_reserved_field_names(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: &mut AuditKeys) {
    let names = keys.names.value.clone().unwrap_or_default();
    for (name, field) in whole.child("fields").iter().flat_map(ConfigField::entries) {
        if is_reserved_for_hash_chain(name) || names.all_names().contains(&name) {
            let message = format!(
                "each line of the audit log already has a member `{name}`: choose another name, or rename that member \
                 in `names`"
            );
            keys.fields.value = Err(reader.refuse_value(&field, message));
        }
    }
}

/// Whether the audit log reserves this member name for its hash chain.
fn is_reserved_for_hash_chain(name: &str) -> bool {
    LINK_NAMES.contains(&name) || name == CONTINUES
}

fn audit_field_name_parser() -> ConfigValueParser<String> {
    non_empty_text().and_then(|reader, field, name| {
        if is_reserved_for_hash_chain(&name) {
            Err(reader.refuse_value(
                field,
                format!("`{name}` is reserved for the hash chain of the audit log: choose another name"),
            ))
        } else {
            Ok(name)
        }
    })
}

fn audit_field_renames_parser() -> ConfigValueParser<AuditFieldNames> {
    mapping(AuditNameKeys::section().map_to_settings()).and_then(|reader, field, names| {
        let mut seen = BTreeSet::new();
        if let Some(twice) = names.all_names().into_iter().find(|name| !seen.insert(*name)) {
            let message = format!("two members are called `{twice}`: give each member its own name");
            return Err(reader.refuse_value(field, message));
        }
        Ok(names)
    })
}

impl Default for AuditFieldNames {
    fn default() -> Self {
        AuditNameKeys::section().map_to_settings().into_default_settings()
    }
}

pub(super) fn dispatch_output_parser() -> ConfigValueParser<DispatchOutputConfig> {
    let file = DispatchFileKeys::section().and_then(|_, _, keys| keys.path.value.map(DispatchOutputConfig::File));
    let otlp = Section::from_key(mapping(DispatchOtlpKeys::section()).or_empty_mapping().named("config"))
        .with_cross_key_check(|reader, whole, _| require_otlp_feature(reader, whole))
        .and_then(|_, _, keys| {
            keys.endpoint
                .value
                .map(|endpoint| DispatchOutputConfig::Otlp { endpoint })
        });
    let types = TypeTagKey {
        what: "type of dispatch records",
        meaning: "Where the records go. `otlp` sends them as logs to an OpenTelemetry collector, and needs a build \
                  with that feature.",
        choices: vec![
            TypeTagVariant::new(&["file"], nest_under_required_config_key(file, "a mapping with a path")),
            TypeTagVariant::new(&["stdout"], constant_section(DispatchOutputConfig::Stdout)),
            TypeTagVariant::new(&["otlp"], otlp),
        ],
        unsupported: &[],
        guess: |_| Some("file"),
    };
    types.into_mapping_parser()
}

fn otlp_endpoint_parser() -> ConfigValueParser<Url> {
    base_url_parser(
        "an http or https URL, without query",
        "the URL contains credentials: set `authorization` in OTEL_EXPORTER_OTLP_HEADERS instead, which is never \
         logged",
    )
}

/// Rejects `type: otlp` in a build without that feature.
fn require_otlp_feature(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>) {
    if let Some(field) = whole.child("type").filter(|_| !cfg!(feature = "otlp")) {
        let problem = FileProblem::Unexpected {
            expected: "`file` or `stdout`".to_owned(),
            found: quote_or_redact("otlp"),
            remedy: Some(WITHOUT_OTLP.to_owned()),
        };
        reader.report_at_value(&field, problem);
    }
}
