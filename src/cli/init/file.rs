//! Puts the pipeline file together.

use std::collections::BTreeMap;
use std::path::Path;

use tailpost_config as config;
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};
use tailpost_config::{OutboxTable, Pipeline, Severity};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::NameCase;
use tailpost_learn::field::ColumnChoice;
use tailpost_learn::placeholder::{format_placeholder, text_node_with_dollars_escaped};
use tailpost_learn::records::{RecordSettings, UserChoices, learn_record_settings};
use tailpost_learn::remarks::Remarks;
use tailpost_learn::sample::PollerSample;
use tailpost_source::discovery::{DiscoveredSourceSettings, FirstStart, FoundTable, OutboxPlan};

use super::InitArguments;
use super::error::InitError;
use super::kafka_url::KafkaUrl;
use super::processor::ProcessorPlan;
use super::switch::PollerSwitch;
use super::target::{SinkTarget, SinkType};
use super::variable::SecretVariable;

/// Leaves room for a checksum within the 63 characters of a pipeline's name.
const MAX_NAME_LENGTH: usize = 44;

pub(super) struct PipelineFileDraft {
    pub(super) name: String,
    /// Differs for each pipeline and database server.
    pub(super) id_prefix: String,
    pub(super) source_type: &'static str,
    pub(super) dsn: SecretVariable,
    pub(super) source: DiscoveredSourceSettings,
    pub(super) switch: PollerSwitch,
    /// Whether the table has rows that the user has not told to skip. A position in `start` would skip them.
    pub(super) has_undecided_rows: bool,
    pub(super) processor: ProcessorPlan,
    pub(super) target: SinkTarget,
    /// The constants of the poller's records that may be secrets.
    pub(super) constants: Vec<SecretVariable>,
}

impl PipelineFileDraft {
    pub(super) fn secret_variables(&self) -> impl Iterator<Item = &SecretVariable> {
        std::iter::once(&self.dsn)
            .chain(&self.target.variables)
            .chain(&self.constants)
    }

    /// Changes the file so that it gives the poller's records.
    pub(super) fn learn_from(
        &mut self,
        sample: &PollerSample,
        table: &FoundTable,
        columns: &[ColumnChoice],
    ) -> Remarks {
        let guess = RecordSettings {
            processor: self.processor.keys.clone(),
            sink: self.target.config.clone(),
            secrets: Vec::new(),
            unsent_columns: self.processor.unsent_columns.clone(),
        };
        let choices = UserChoices {
            columns,
            names_topics: !self.target.named_topics().is_empty(),
        };
        let (learnt, remarks) = learn_record_settings(sample, table, guess, choices, &mut |settings| {
            self.set_record_settings(settings.clone());
            Some(self.render_and_validate().ok()?.1)
        });
        self.set_record_settings(learnt);
        remarks
    }

    fn set_record_settings(&mut self, settings: RecordSettings) {
        const DESCRIPTION: &str = "a constant in the poller's records that may be a secret";
        self.processor.keys = settings.processor;
        self.processor.unsent_columns = settings.unsent_columns;
        self.target.config = settings.sink;
        let secrets = settings.secrets.iter();
        self.constants = Vec::from_iter(
            secrets.map(|secret| SecretVariable::for_password(&secret.value, &secret.variable, DESCRIPTION)),
        );
    }

    /// Refuses a template that names a column which the table lacks, and an index with which no start is possible. Returns
    /// the warnings about the other unique indexes.
    pub(super) fn compare_with_table(pipeline: &Pipeline, table: &FoundTable) -> Result<Vec<Diagnosis>, InitError> {
        let columns = Vec::from_iter(table.columns.iter().map(|column| column.name.clone()));
        let outbox = OutboxTable {
            unlogged: &table.unlogged_columns,
            ..OutboxTable::with_columns(NameCase::Sensitive, &table.schema, &table.name, &columns)
        };
        let fields = pipeline.source.outbox_fields();
        let mut problems = fields.column_problems(outbox).into_iter();
        if let Some(failure) = problems.find(|problem| problem.severity == Severity::FailsCheck) {
            return Err(InitError::Usage(failure.text));
        }
        let of_indexes = fields.unique_index_problems(outbox, &table.unique_indexes).into_iter();
        let texts = of_indexes.map(|problem| match problem.severity {
            Severity::RefusesStart => Err(InitError::UnfitOutbox(problem.text)),
            _ => Ok(problem.text),
        });
        texts.collect()
    }

    /// Returns the file's text, and the pipeline that `tailpost run` would read from it.
    pub(super) fn render_and_validate(&self) -> Result<(String, Pipeline), InitError> {
        let mut text = self.to_yaml_mapping().to_text();
        if !self.processor.can_schedule {
            text += "  # An event that cannot be sent halts the pipeline. This stores it instead, but later events overtake it:\n";
            let (kind, setting) = self.dead_letter_store();
            let config = setting.map(|(key, value)| format!(", config: {{{key}: {value}}}"));
            let hint = if kind == "kafka" {
                "  # create the topic first"
            } else {
                ""
            };
            text += &format!(
                "  # dead_letter: {{type: {kind}{}}}{hint}\n",
                config.unwrap_or_default()
            );
        }
        let inherited =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let own = self.secret_variables().map(|variable| {
            (
                variable.name.clone(),
                variable.value.clone().unwrap_or_else(|| "any password".to_owned()),
            )
        });
        let environment: BTreeMap<String, String> = inherited.chain(own).collect();
        match config::load_text(Path::new(""), &text, &environment) {
            Ok(loaded) => Ok((text, loaded.pipeline)),
            Err(error) => {
                let violations: Vec<_> = error
                    .violations
                    .iter()
                    .map(|found| format!("{}: {}", found.path, found.problem))
                    .collect();
                Err(InitError::Usage(diagnosis!(
                    "the options give an invalid pipeline file: {}",
                    violations.join("; ")
                )))
            }
        }
    }

    /// The type of the store beside the checkpoint, and the one setting that it needs.
    fn dead_letter_store(&self) -> (String, Option<(&'static str, String)>) {
        match self.target.kind {
            SinkType::Kafka => (
                "kafka".to_owned(),
                Some(("topic", format!("tailpost-dead-letters.{}", self.name))),
            ),
            kind @ (SinkType::Nats | SinkType::Redis) => (kind.name(), None),
            _ => (
                "sqlite".to_owned(),
                Some(("path", format!("{}.dead.sqlite", self.name))),
            ),
        }
    }

    fn to_yaml_mapping(&self) -> YamlMapping {
        let mut sink = self.target.config.clone();
        if let Some(exchange) = &self.processor.exchange {
            sink.set("exchange", YamlNode::text(exchange), "");
        }
        if matches!(self.target.kind, SinkType::Nats | SinkType::Sqs | SinkType::Sns) {
            sink.set(
                "id_prefix",
                text_node_with_dollars_escaped(&self.id_prefix),
                "the target deduplicates by id: this keeps the ids of other pipelines apart",
            );
        }
        let mut spec = single_key_mapping(
            "source",
            YamlNode::Mapping(type_and_config_mapping(self.source_type, self.source_config_yaml())),
        );
        if self.switch.skips_present_rows {
            spec.set(
                "existing_rows",
                YamlNode::text("skip"),
                "the rows from before the first start are not sent",
            );
        }
        if let Some(registry) = &self.target.registry {
            spec.set("schema_registry", YamlNode::Mapping(registry.clone()), "");
        }
        spec.set("processors", YamlNode::List(vec![self.processor.keys.clone()]), "");
        spec.set(
            "sinks",
            YamlNode::List(vec![type_and_config_mapping(&self.target.kind.name(), sink)]),
            "",
        );
        if matches!(self.target.kind, SinkType::Nats | SinkType::Redis) {
            spec.set(
                "checkpoint",
                YamlNode::Mapping(single_key_mapping("type", YamlNode::text(self.target.kind.name()))),
                "the position is kept in the target, so tailpost needs no disk",
            );
        }
        if self.processor.can_schedule {
            let (kind, setting) = self.dead_letter_store();
            let store = setting.map(|(key, value)| single_key_mapping(key, text_node_with_dollars_escaped(&value)));
            spec.set(
                "dead_letter",
                YamlNode::Mapping(type_and_config_mapping(&kind, store.unwrap_or_default())),
                "keeps invalid and scheduled events, which later events overtake; see `tailpost dlq`",
            );
            let mut errors = single_key_mapping("unroutable", YamlNode::text("halt"));
            errors.set("rejected", YamlNode::text("halt"), "");
            spec.set("errors", YamlNode::Mapping(errors), "");
        }
        if let Some(marks) = &self.switch.marks {
            spec.set(
                "marks",
                YamlNode::Mapping(marks.clone()),
                "stop your poller first: it would skip the marked rows",
            );
        }
        let mut document = single_key_mapping("apiVersion", YamlNode::text("tailpost/v1"));
        document.set("kind", YamlNode::text("Pipeline"), "");
        document.set(
            "metadata",
            YamlNode::Mapping(single_key_mapping("name", text_node_with_dollars_escaped(&self.name))),
            "",
        );
        document.set("spec", YamlNode::Mapping(spec), "");
        document
    }

    fn source_config_yaml(&self) -> YamlMapping {
        let mut config = single_key_mapping("dsn", YamlNode::text(format_placeholder(&self.dsn.name)));
        if let Some(node) = &self.source.galera_node {
            config.set(
                "galera_node",
                text_node_with_dollars_escaped(node),
                "the only node that is read; fits only this cluster",
            );
        }
        if let Some(condition) = &self.switch.backfill {
            let backfill = single_key_mapping(
                "backfill",
                YamlNode::Mapping(single_key_mapping("where", text_node_with_dollars_escaped(condition))),
            );
            config.set(
                "start",
                YamlNode::Mapping(backfill),
                "the first start also sends these present rows",
            );
        } else if let Some(position) = start_position_yaml(&self.source.start).filter(|_| !self.has_undecided_rows) {
            config.set(
                "start",
                YamlNode::Mapping(position),
                "fits only this server, whose log ended here; on another, run `init` again",
            );
        }
        let patterns = YamlNode::Texts(vec![self.source.pattern.replace('$', "$$")]);
        let comment = if self.source.pattern_names_database {
            "names the database: change it together with the DSN"
        } else {
            ""
        };
        let mut outbox = YamlMapping::default();
        outbox.set(self.source.outbox_key, patterns, comment);
        config.set("outbox", YamlNode::Mapping(outbox), "");
        config
    }
}

fn start_position_yaml(start: &FirstStart) -> Option<YamlMapping> {
    match start {
        FirstStart::NewSlot | FirstStart::WholeLog => None,
        FirstStart::AfterGtids(gtids) => Some(single_key_mapping("gtid", text_node_with_dollars_escaped(gtids))),
        FirstStart::AtClusterTime(time) => {
            Some(single_key_mapping("cluster_time", YamlNode::Plain(format!("'{time}'"))))
        }
        FirstStart::InFile(place) => {
            let mut position = single_key_mapping("file", text_node_with_dollars_escaped(&place.file));
            position.set("pos", YamlNode::number(place.pos), "");
            Some(position)
        }
    }
}

fn single_key_mapping(key: &str, node: YamlNode) -> YamlMapping {
    let mut mapping = YamlMapping::default();
    mapping.set(key, node, "");
    mapping
}

fn type_and_config_mapping(kind: &str, config: YamlMapping) -> YamlMapping {
    let mut mapping = single_key_mapping("type", YamlNode::text(kind));
    let config = if config.is_empty() {
        YamlNode::Plain("{}".to_owned())
    } else {
        YamlNode::Mapping(config)
    };
    mapping.set("config", config, "");
    mapping
}

/// A name that differs for each outbox and target, because two pipelines with one name would share a slot.
pub(super) fn default_pipeline_name(database: &str, outbox: &OutboxPlan, arguments: &InitArguments) -> String {
    let (schema, table) = match outbox {
        OutboxPlan::Table(table) => (table.schema.as_str(), table.name.as_str()),
        OutboxPlan::New(_) => ("", ""),
    };
    let target = target_without_login(&arguments.to);
    // Another --topic must continue the same pipeline, or it would skip the waiting events.
    let identity = [database, schema, table, &target].join("\0");
    format!(
        "{}-{:08x}",
        outbox_slug(database, outbox),
        crc32fast::hash(identity.as_bytes())
    )
}

/// A pipeline's name must not change with the target's password, or with the options of Kafka.
fn target_without_login(target: &str) -> String {
    if let Some(Ok(url)) = target.strip_prefix("kafka://").map(KafkaUrl::parse) {
        return format!("kafka://{}", url.place);
    }
    let login = target
        .split('/')
        .nth(2)
        .and_then(|authority| authority.rsplit_once('@'));
    login.map_or_else(
        || target.to_owned(),
        |(login, _)| target.replacen(&format!("{login}@"), "", 1),
    )
}

/// `DATABASE-TABLE`, in characters that every target allows in a topic.
pub(super) fn outbox_slug(database: &str, outbox: &OutboxPlan) -> String {
    let table = match outbox {
        OutboxPlan::Table(table) if table.schema == database || table.schema == "public" => table.name.clone(),
        OutboxPlan::Table(table) => table.full_name(),
        OutboxPlan::New(_) => "outbox".to_owned(),
    };
    slugify(&format!("{database} {table}"))
}

/// Joins the text's ASCII words in lower case. If that loses letters, a checksum keeps different texts apart.
fn slugify(text: &str) -> String {
    let words = text
        .split(|found: char| !found.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-").to_lowercase();
    if name.len() > MAX_NAME_LENGTH || !text.is_ascii() {
        let checksum = format!("{:08x}", crc32fast::hash(text.as_bytes()));
        name.truncate(MAX_NAME_LENGTH - checksum.len());
        name.push_str(&checksum);
    }
    name
}
