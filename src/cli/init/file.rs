//! Puts the pipeline file together.

use std::collections::BTreeMap;
use std::path::Path;

use super::error::InitError;
use super::processor::ProcessorPlan;
use super::target::SinkTarget;
use super::variable::SecretVariable;
use crate::config::{self, Pipeline};
use crate::convert::yaml::{YamlMapping, YamlNode};
use crate::sources::discovery::{OutboxPlan, SourceKeys};

/// Leaves room for a prefix and a suffix within the 63 characters of a slot's name.
const MAX_NAME_LENGTH: usize = 44;

pub(super) struct Draft {
    pub(super) name: String,
    pub(super) source_type: &'static str,
    pub(super) dsn: SecretVariable,
    pub(super) source: SourceKeys,
    /// The SQL condition for the present rows that are sent.
    pub(super) backfill: Option<String>,
    pub(super) processor: ProcessorPlan,
    pub(super) target: SinkTarget,
}

impl Draft {
    pub(super) fn variables(&self) -> impl Iterator<Item = &SecretVariable> {
        std::iter::once(&self.dsn).chain(&self.target.variable)
    }

    /// Returns the file's text, and the pipeline that `tailpost run` would read from it.
    pub(super) fn write_and_validate(&self, doubts: &[String]) -> Result<(String, Pipeline), InitError> {
        let mut text: String = doubts.iter().map(|doubt| format!("# Unsure: {doubt}\n")).collect();
        text.push_str(&self.document().to_text());
        let inherited =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let own = self
            .variables()
            .map(|variable| (variable.name.clone(), variable.value.clone()));
        let environment: BTreeMap<String, String> = inherited.chain(own).collect();
        match config::load_text(Path::new(""), &text, &environment) {
            Ok(loaded) => Ok((text, loaded.pipeline)),
            Err(error) => {
                let violations: Vec<_> = error
                    .violations
                    .iter()
                    .map(|found| format!("{}: {}", found.path, found.problem))
                    .collect();
                Err(InitError::Usage(format!(
                    "the options give an invalid pipeline file: {}",
                    violations.join("; ")
                )))
            }
        }
    }

    fn document(&self) -> YamlMapping {
        let mut sink = self.target.config.clone();
        if let Some(exchange) = &self.processor.exchange {
            sink.set("exchange", YamlNode::text(exchange), "");
        }
        let store = single("path", literal(&format!("{}.dead.sqlite", self.name)));
        let mut spec = single(
            "source",
            YamlNode::Mapping(typed(self.source_type, self.source_config())),
        );
        spec.set("processors", YamlNode::List(vec![self.processor.keys.clone()]), "");
        spec.set("sinks", YamlNode::List(vec![typed(&self.target.kind.name(), sink)]), "");
        spec.set(
            "dead_letter",
            YamlNode::Mapping(typed("sqlite", store)),
            "keeps the events that cannot be sent; see `tailpost dlq`",
        );
        let mut document = single("apiVersion", YamlNode::text("tailpost/v1"));
        document.set("kind", YamlNode::text("Pipeline"), "");
        document.set("metadata", YamlNode::Mapping(single("name", literal(&self.name))), "");
        document.set("spec", YamlNode::Mapping(spec), "");
        document
    }

    fn source_config(&self) -> YamlMapping {
        let mut config = single("id", YamlNode::text(self.source_type));
        config.set("dsn", YamlNode::text(placeholder(&self.dsn.name)), "");
        if self.source.has_slot {
            let name = format!("tailpost_{}", plain_name(&self.name, "_"));
            config.set(
                "slot",
                literal(&name),
                "created at the first start; it keeps the server's log until you drop it",
            );
            config.set("publication", literal(&name), "");
        }
        if let Some(node) = &self.source.galera_node {
            config.set(
                "galera_node",
                literal(node),
                "the only node of the cluster that is read",
            );
        }
        if let Some(condition) = &self.backfill {
            let backfill = single("backfill", YamlNode::Mapping(single("where", literal(condition))));
            config.set("start", YamlNode::Mapping(backfill), "");
        } else if !self.source.has_slot {
            config.set(
                "start",
                YamlNode::text("latest"),
                "the first start skips the older events in the log",
            );
        }
        let patterns = YamlNode::Texts(vec![self.source.pattern.replace('$', "$$")]);
        config.set(
            "outbox",
            YamlNode::Mapping(single(self.source.outbox_key, patterns)),
            "",
        );
        config
    }
}

fn single(key: &str, node: YamlNode) -> YamlMapping {
    let mut mapping = YamlMapping::default();
    mapping.set(key, node, "");
    mapping
}

fn typed(kind: &str, config: YamlMapping) -> YamlMapping {
    let mut mapping = single("type", YamlNode::text(kind));
    mapping.set("config", YamlNode::Mapping(config), "");
    mapping
}

/// A text in which the reader of the file finds no placeholder.
pub(super) fn literal(text: &str) -> YamlNode {
    YamlNode::text(text.replace('$', "$$"))
}

pub(super) fn placeholder(name: &str) -> String {
    format!("${{{name}}}")
}

/// A name that differs for each outbox of a server, because the names of slots must.
pub(super) fn default_name(database: &str, outbox: &OutboxPlan) -> String {
    let table = match outbox {
        OutboxPlan::Table(table) if table.schema == database || table.schema == "public" => table.name.clone(),
        OutboxPlan::Table(table) => table.full_name(),
        OutboxPlan::New(_) => "outbox".to_owned(),
    };
    plain_name(&format!("{database} {table}"), "-")
}

/// Joins the text's ASCII words in lower case. If that loses letters, a checksum keeps different texts apart.
fn plain_name(text: &str, separator: &str) -> String {
    let words = text
        .split(|found: char| !found.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join(separator).to_lowercase();
    if name.len() > MAX_NAME_LENGTH || !text.is_ascii() {
        let checksum = format!("{:08x}", crc32fast::hash(text.as_bytes()));
        name.truncate(MAX_NAME_LENGTH - checksum.len());
        name.push_str(&checksum);
    }
    name
}
