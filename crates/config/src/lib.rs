//! Loads pipeline files. The result is a typed [`Pipeline`], or a list of all violations (mistakes) in the file.
//!
//! Loading has three steps. `document` parses the YAML text into a tree that keeps order and duplicate keys. The
//! sections in `pipeline` read the tree with `reader`, which expands placeholders (`placeholder`) and records each
//! violation under its dotted path. Then the line and column of each violation are looked up. A file with any violation
//! gives no pipeline.
//!
//! Each key is described once, in `pipeline`, with the types in `key`. That description reads the key, and `schema` turns
//! it into the JSON Schema and the tables of docs/reference.
//!
//! Placeholders are expanded after parsing, so a variable's value can never become YAML or a template field. Violations
//! and Debug output never show values from the environment, a secret file, a DSN or `client_conf`.

pub mod alerts;
pub mod backoff;
pub mod column_names;
mod document;
pub mod dsn;
pub mod environment;
pub(crate) mod error;
mod inputs;
mod key;
mod lints;
mod outbox_fields;
pub mod payload_schemas;
pub mod pipeline;
pub mod pipeline_names;
mod reader;
mod reload;
mod schema;
pub mod small_file;
pub mod syntax;
pub mod test_file;
pub mod yaml_writer;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

pub use alerts::{AlertFile, load_alerts};
pub use document::check_yaml_limits;
pub use dsn::{MongodbDsn, MysqlDsn, MysqlHost, PostgresDsn};
pub use environment::{Environment, ProcessEnvironment};
pub use error::suggest::{is_nearly_equal, lowercase_alphanumerics};
pub use error::{ConfigError, ConfigErrors, LineAndColumn, Violation};
pub(crate) use error::{ConfigNote, FileProblem};
pub use inputs::InputFiles;
pub use outbox_fields::{
    ColumnProblem, LayoutOptions, OutboxFields, OutboxTable, Severity, TableFields, UniqueIndex, UnsuitableColumn,
};
pub use pipeline::{
    AuditFieldNames, AwsConfig, AwsIdentity, AwsService, BackfillConfig, BackoffConfig, BatchFormat, ChangeTypeFormat,
    CheckpointConfig, CheckpointTopic, CleanupConfig, CloudEvents, CloudEventsMode, CommitPolicy, CreateTopics,
    DeadLetterConfig, DeadLetterFile, DeadLetterStorage, DebeziumSchema, DeliveryConfig, DispatchOutputConfig,
    DocumentFormat, EncodingConfig, EncodingInput, Envelope, ErrorPolicies, ErrorPolicy, ExistingRows, FileSinkConfig,
    FilterConfig, GtidStart, HeaderNames, HoldPolicies, HostPort, HttpAuth, HttpBodyFormat, HttpMethod, HttpSinkConfig,
    HttpStatusSet, KafkaConfig, KafkaLogin, KeyEncoding, Mark, MarkValue, MarksConfig, MongodbSourceConfig,
    MongodbStart, MysqlSourceConfig, MysqlStart, NatsBucket, NatsConfig, NatsLogin, OauthClient, OnFenced, OnMissing,
    OnNoReader, OnNull, OnUpdate, OrderingConfig, OutboxColumns, OutboxConfig, OversizedDeadLetter, PasswordSource,
    PayloadEncoding, Pipeline, PostgresSourceConfig, PostgresStart, ProcessorConfig, PubsubConfig, QueueConfig,
    QueueSendConfig, QueueServers, QueueTarget, RESERVED_HEADERS, RabbitmqConfig, RedisConfig, RedisDurability,
    RedisEntry, RedisSentinel, RedisTopology, RedisTrim, RetryConfig, SchemaChoice, SchemaFormat, SchemaRegistration,
    SchemaRegistry, SharedStorage, SinkConfig, SinkEncoding, SinkPayloadSource, SlotKind, SourceConfig, SslMode,
    StateTable, TableLayout, TlsSettings, TopicRule, WebhookConfig, cluster_hash_tag,
};
use reader::{ConfigReader, UnlocatedFinding};
pub use reload::PipelineFiles;
pub use schema::json_schema;
pub use syntax::pattern::{NamePattern, OutboxPattern, PrefixPattern};
pub use syntax::route::{RegexRewrite, Route};
pub use syntax::template::{Template, TemplatePart};
use tailpost_core::client_cache::ClientCache;

/// Maximum number of violations reported for one file. Nobody would read more.
const MAX_VIOLATIONS: usize = 200;
/// Limit on the total bytes parsed to find the line and column of violations. Each lookup parses the file again, so a
/// huge file gets fewer lookups: 2 for a file of 1 MiB.
const MAX_PLACING_BYTES: usize = 2 * document::MAX_BYTES;

/// A pipeline file that was loaded without errors.
#[derive(Debug, Clone)]
pub struct LoadedPipeline {
    pub path: PathBuf,
    pub pipeline: Pipeline,
    /// Warnings and hints for the user, in the order of the file.
    pub notes: Vec<ConfigNote>,
    /// The files that the pipeline was read from. Only [`load_all`] and [`PipelineFiles`] fill this in.
    pub inputs: InputFiles,
    /// A short digest of the file's text, before variables are expanded.
    pub digest: u32,
    text: secrecy::SecretString,
    memory: ClientCache,
    name_place: Option<LineAndColumn>,
    /// Whether the source's type is written as `mariadb`.
    is_mariadb: bool,
}

impl LoadedPipeline {
    pub fn has_line(&self, line: &str) -> bool {
        let text = secrecy::ExposeSecret::expose_secret(&self.text);
        text.trim_start_matches('\u{feff}').lines().any(|found| found == line)
    }

    /// Builds an error for a file that is valid on its own but conflicts with another pipeline file.
    fn file_conflict_error(&self, place: Option<LineAndColumn>, key: &str, problem: FileProblem) -> ConfigError {
        let violation = Violation {
            file: self.path.clone(),
            place,
            path: key.to_owned(),
            problem,
        };
        ConfigError {
            path: self.path.clone(),
            violations: vec![violation],
        }
    }
}

/// Reads one pipeline file.
///
/// # Errors
/// Returns all violations in the file, or the reason why the file cannot be read.
pub fn load(path: &Path, environment: &impl Environment) -> Result<LoadedPipeline, ConfigError> {
    load_text(path, &read_text(path)?, environment)
}

/// Validates pipeline YAML that is held in memory, and returns all violations.
pub fn find_violations(text: &str, environment: &impl Environment) -> Vec<Violation> {
    load_text(Path::new(""), text, environment).map_or_else(|error| error.violations, |_| Vec::new())
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    let bytes = read_file(path)
        .map_err(|err| ConfigError::without_line_number(path, FileProblem::Unreadable { kind: err.kind() }))?;
    small_file::decode_text(&bytes).map_err(|_| ConfigError::without_line_number(path, FileProblem::NotUtf8))
}

/// Strips the byte order mark that some editors write. The YAML library would treat the mark as content.
fn strip_byte_order_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

fn parse_yaml(path: &Path, text: &str) -> Result<document::DocumentNode, ConfigError> {
    document::parse(text).map_err(|unreadable| {
        let mut error = ConfigError::without_line_number(path, unreadable.problem);
        for violation in &mut error.violations {
            violation.place = unreadable.place;
            lints::yaml::explain_by_line(text, violation);
        }
        error
    })
}

/// Loads the given pipeline files and directories. In a directory, loads the `.yaml` and `.yml` files in name order,
/// and skips hidden files, test files and subfolders.
///
/// # Errors
/// Returns all violations of all files. A directory without pipeline files is an error. So are two files that share a
/// `metadata.name`, a server id on one MySQL server, a transactional id on one Kafka cluster, or an audit log.
pub fn load_all(paths: &[PathBuf], environment: &impl Environment) -> Result<Vec<LoadedPipeline>, ConfigErrors> {
    let memory = ClientCache::default();
    let mut loaded = Vec::new();
    let mut errors = Vec::new();
    for path in paths {
        match list_pipeline_files(path) {
            Ok(files) => {
                for file in files {
                    match reload::load_and_track_input_files(&file, environment, &memory).0 {
                        Ok(pipeline) => loaded.push(pipeline),
                        Err(err) => errors.push(err),
                    }
                }
            }
            Err(problem) => errors.push(ConfigError::without_line_number(path, problem)),
        }
    }
    errors.extend(find_conflicts(&loaded));
    if errors.is_empty() {
        Ok(loaded)
    } else {
        Err(ConfigErrors { errors })
    }
}

/// Returns an error for each file that conflicts with an earlier file.
fn find_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let checks = [
        find_name_conflicts,
        find_slot_conflicts,
        find_server_id_conflicts,
        find_transactional_id_conflicts,
        find_audit_log_conflicts,
    ];
    checks.into_iter().flat_map(|check| check(loaded)).collect()
}

fn find_name_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let mut first: HashMap<&str, &Path> = HashMap::new();
    let mut errors = Vec::new();
    for file in loaded {
        let name = &file.pipeline.name;
        if let Some(other) = first.get(name.as_str()) {
            let problem = FileProblem::SameName {
                name: name.clone(),
                other: other.to_path_buf(),
            };
            errors.push(file.file_conflict_error(file.name_place, "metadata.name", problem));
        } else {
            first.insert(name, &file.path);
        }
    }
    errors
}

/// Finds pipelines that use the same slot on one PostgreSQL server. Each would confirm past the other's events.
fn find_slot_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let mut first: HashMap<(String, String), &LoadedPipeline> = HashMap::new();
    let mut errors = Vec::new();
    for file in loaded {
        let SourceConfig::Postgres(postgres) = &file.pipeline.source else {
            continue;
        };
        let slots =
            std::iter::once(postgres.slot.clone()).chain(postgres.replay_keep.map(|_| postgres.replay_slot_name()));
        let on_each_server = |slot: String| {
            postgres
                .dsn
                .server_addresses()
                .into_iter()
                .map(move |server| (server, slot.clone()))
        };
        let used: Vec<(String, String)> = slots.flat_map(on_each_server).collect();
        match used.iter().find_map(|key| first.get_key_value(key)) {
            // Two files with one name have their own error.
            Some((_, other)) if other.pipeline.name == file.pipeline.name => {}
            Some(((_, slot), other)) => {
                let (slot, other) = (slot.clone(), other.path.clone());
                errors.push(file.file_conflict_error(
                    None,
                    "spec.source.config.slot",
                    FileProblem::SameSlot { slot, other },
                ));
            }
            None => first.extend(used.into_iter().map(|key| (key, file))),
        }
    }
    errors
}

/// Finds pipelines that use the same server id on one MySQL server. The server keeps only the newest connection with an
/// id, so the pipelines would disconnect each other forever.
fn find_server_id_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let mut first: HashMap<_, &Path> = HashMap::new();
    let mut errors = Vec::new();
    for file in loaded {
        let SourceConfig::Mysql(mysql) = &file.pipeline.source else {
            continue;
        };
        let id = mysql.server_id;
        let other = mysql.dsn.hosts.iter().find_map(|host| first.get(&(host, id)));
        if let Some(other) = other.map(|other| other.to_path_buf()) {
            errors.push(file.file_conflict_error(
                None,
                "spec.source.config.server_id",
                FileProblem::SameServerId { id, other },
            ));
        } else {
            first.extend(mysql.dsn.hosts.iter().map(|host| ((host, id), file.path.as_path())));
        }
    }
    errors
}

/// Finds pipelines that use the same transactional id on one Kafka cluster. Kafka fences the older producer, so the
/// pipelines would fence each other forever.
fn find_transactional_id_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let mut first: HashMap<_, &Path> = HashMap::new();
    let mut errors = Vec::new();
    // The default id of a default checkpoint is as unique as the pipeline's name.
    let may_clash = |file: &&LoadedPipeline| {
        let Pipeline {
            name,
            is_checkpoint_default,
            ..
        } = &file.pipeline;
        !is_checkpoint_default || file.pipeline.transactional_id() != Some(&format!("tailpost-{name}"))
    };
    for file in loaded.iter().filter(may_clash) {
        let (Some(id), Some(KafkaConfig { brokers, .. })) =
            (file.pipeline.transactional_id(), file.pipeline.sink.as_kafka())
        else {
            continue;
        };
        if let Some(other) = brokers.split(',').find_map(|broker| first.get(&(broker, id))) {
            let (id, other) = (id.to_owned(), other.to_path_buf());
            let path = if file.pipeline.further_sinks.is_empty() {
                "spec.sinks[0].config.transactional_id"
            } else {
                "spec.sinks"
            };
            errors.push(file.file_conflict_error(None, path, FileProblem::SameTransactionalId { id, other }));
        }
        for broker in brokers.split(',') {
            first.entry((broker, id)).or_insert(&file.path);
        }
    }
    errors
}

/// Finds pipelines that share an audit log. Only one pipeline can use the file, so the second would wait forever.
fn find_audit_log_conflicts(loaded: &[LoadedPipeline]) -> Vec<ConfigError> {
    let mut first: HashMap<&Path, &Path> = HashMap::new();
    let mut errors = Vec::new();
    for file in loaded {
        let Some(audit) = &file.pipeline.audit else { continue };
        if let Some(other) = first.get(audit.path.as_path()) {
            let message = format!(
                "`{}` is also the audit log of the pipeline in `{}`: give each pipeline its own file",
                audit.path.display(),
                other.display()
            );
            errors.push(file.file_conflict_error(None, "spec.audit.path", FileProblem::Refused { message }));
        } else {
            first.insert(&audit.path, &file.path);
        }
    }
    errors
}

fn list_pipeline_files(path: &Path) -> Result<Vec<PathBuf>, FileProblem> {
    list_yaml_files(path, |file| !test_file::is_test_file(file))
}

/// Lists the wanted YAML files of a directory in name order. A file stands for itself.
fn list_yaml_files(path: &Path, is_wanted: impl Fn(&Path) -> bool) -> Result<Vec<PathBuf>, FileProblem> {
    let unreadable = |err: io::Error| FileProblem::Unreadable { kind: err.kind() };
    if !std::fs::metadata(path).map_err(unreadable)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).map_err(unreadable)? {
        let file = entry.map_err(unreadable)?.path();
        let hidden = file
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let is_yaml = file
            .extension()
            .is_some_and(|extension| extension == "yaml" || extension == "yml");
        if is_yaml && !hidden && !file.is_dir() && is_wanted(&file) {
            files.push(file);
        }
    }
    files.sort();
    if files.is_empty() {
        Err(FileProblem::EmptyFolder)
    } else {
        Ok(files)
    }
}

/// Reads at most one byte more than the size limit, so that an endless file such as `/dev/zero` cannot hang the load.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(document::MAX_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub fn load_text(path: &Path, text: &str, environment: &impl Environment) -> Result<LoadedPipeline, ConfigError> {
    let text = strip_byte_order_mark(text);
    let mut root = parse_yaml(path, text)?;
    let mut reader = ConfigReader::new(environment);
    reader.folder = path.parent().unwrap_or(Path::new(""));
    let pipeline = pipeline::replace_secret_references(&mut reader, &mut root)
        .and_then(|()| pipeline::read_pipeline(&mut reader, &root));
    let ConfigReader {
        mut violations,
        notes,
        facts,
        ..
    } = reader;
    for (_, template) in &facts.templates {
        if let Some(violation) = violations.iter_mut().find(|found| found.path == template.path) {
            template.add_correction(&mut violation.what);
        }
    }
    if let (Ok(pipeline), true) = (&pipeline, violations.is_empty()) {
        let fields = pipeline.source.outbox_fields().field_names();
        violations.extend(facts.templates.iter().filter_map(|(number, template)| {
            let message = template.describe_fault(&fields)?.line();
            Some(UnlocatedFinding {
                number: *number,
                path: template.path.clone(),
                what: FileProblem::Refused { message },
            })
        }));
    }
    match pipeline {
        Ok(mut pipeline) if violations.is_empty() => {
            if pipeline.cleanup.is_some() {
                pipeline.settings_checksum = inputs::digest_with_placeholder_values(text, &ProcessEnvironment);
            }
            let name_number = facts.name_number;
            let lints = facts.templates.iter().filter_map(|(number, template)| {
                Some(UnlocatedFinding {
                    number: *number,
                    path: template.path.clone(),
                    what: template.describe_lint(&pipeline.source.outbox_fields().field_names())?,
                })
            });
            let notes = notes.into_iter().map(|note| (note, false));
            let notes = Vec::from_iter(notes.chain(lints.map(|lint| (lint, true))));
            let numbers = [name_number]
                .into_iter()
                .chain(notes.iter().map(|(note, _)| note.number));
            let places = document::locate_nodes(text, &numbers.take(max_violations_to_locate(text)).collect());
            let mut notes = Vec::from_iter(notes.into_iter().map(|(note, is_lint)| ConfigNote {
                file: path.to_owned(),
                place: places.get(&note.number).copied(),
                path: note.path,
                message: note.what,
                is_lint,
            }));
            notes.sort_by_key(|note| note.place);
            Ok(LoadedPipeline {
                path: path.to_owned(),
                pipeline,
                notes,
                inputs: InputFiles::default(),
                digest: inputs::truncated_sha256(text),
                text: text.into(),
                memory: environment.new_client_cache(),
                is_mariadb: facts.is_mariadb,
                name_place: places.get(&name_number).copied(),
            })
        }
        _ => Err(ConfigError {
            path: path.to_owned(),
            violations: locate_violations(path, text, violations),
        }),
    }
}

fn max_violations_to_locate(text: &str) -> usize {
    MAX_VIOLATIONS.min(MAX_PLACING_BYTES / text.len().max(1))
}

/// Adds the line and column to each violation, and sorts the violations in the order of the file.
fn locate_violations(file: &Path, text: &str, mut findings: Vec<UnlocatedFinding<FileProblem>>) -> Vec<Violation> {
    // Node numbers follow the order of the text, except for nodes reached through a YAML alias.
    findings.sort_by_key(|finding| finding.number);
    let shown = max_violations_to_locate(text);
    let count = findings.len().saturating_sub(shown);
    findings.truncate(shown);
    let numbers: BTreeSet<usize> = findings.iter().map(|finding| finding.number).collect();
    let places: BTreeMap<usize, LineAndColumn> = document::locate_nodes(text, &numbers);
    let violation = |UnlocatedFinding { number, path, what }| Violation {
        file: file.to_owned(),
        place: places.get(&number).copied(),
        path,
        problem: what,
    };
    let mut violations: Vec<Violation> = findings.into_iter().map(violation).collect();
    for violation in &mut violations {
        lints::yaml::explain_by_line(text, violation);
    }
    violations.sort_by_key(|violation| violation.place);
    if count > 0 {
        violations.push(Violation {
            file: file.to_owned(),
            place: None,
            path: String::new(),
            problem: FileProblem::More { count },
        });
    }
    violations
}

#[cfg(test)]
mod tests;
