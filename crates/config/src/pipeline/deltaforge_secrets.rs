//! DeltaForge's references to secrets, such as `{provider: env, location: NAME}`.
//!
//! Before the keys are read, each reference becomes a placeholder under the key that it stands for. So all rules for that
//! key apply to it.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::define_ignored_deltaforge_key;
use crate::document::{DocumentNode, NodeValue};
use crate::error::text::join_key_path;
use crate::key::{ConfigKey, secret};
use crate::reader::{ConfigField, ConfigReader, ReadResult};

type Entries = Vec<(DocumentNode, DocumentNode)>;

const SOURCE_PATH: &str = "spec.source.config";

/// Describes a key for the JSON Schema and the reference. The reader never meets it.
pub(super) fn define_secret_reference_key(name: &'static str, meaning: &'static str) -> ConfigKey<()> {
    define_ignored_deltaforge_key(name).with_description(meaning)
}

/// The source's `credentials`, which complete its DSN.
#[derive(Default)]
pub(super) struct DsnCredentials {
    user: Option<String>,
    password: Option<String>,
}

impl DsnCredentials {
    /// Returns the DSN of the key at `path`, with the credentials in place of its own.
    pub(super) fn complete(&self, path: &str, dsn: String) -> String {
        if path.strip_suffix(".dsn") != Some(SOURCE_PATH) || self.user.is_none() && self.password.is_none() {
            return dsn;
        }
        let Some((scheme, rest)) = dsn.split_once("://") else {
            let pairs = [("user", &self.user), ("password", &self.password)].into_iter();
            let quote = |text: &String| text.replace('\\', r"\\").replace('\'', r"\'");
            let pairs = pairs.filter_map(|(name, value)| Some(format!(" {name}='{}'", quote(value.as_ref()?))));
            return dsn + &String::from_iter(pairs);
        };
        let authority = rest.split(['/', '?']).next().unwrap_or(rest);
        let (own, servers) = authority
            .rfind('@')
            .map_or(("", rest), |at| (&rest[..at], &rest[at + 1..]));
        let (own_user, own_password) = own.split_once(':').unwrap_or((own, ""));
        let encoded_or = |given: &Option<String>, own: &str| {
            let encode = |text: &String| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
            given.as_ref().map_or(own.to_owned(), encode)
        };
        let (user, password) = (
            encoded_or(&self.user, own_user),
            encoded_or(&self.password, own_password),
        );
        let colon = if password.is_empty() { "" } else { ":" };
        format!("{scheme}://{user}{colon}{password}@{servers}")
    }
}

pub(crate) fn replace_secret_references(reader: &mut ConfigReader<'_>, root: &mut DocumentNode) -> ReadResult<()> {
    if !has_text(root, "apiVersion", "deltaforge/v1") {
        return Ok(());
    }
    let mut results = Vec::new();
    if let Some(source) = entries_at(root, &["spec", "source", "config"]) {
        results.push(replace_reference(reader, source, SOURCE_PATH, "dsn_secret", "dsn"));
        results.push(read_credentials(reader, source));
    }
    if let Some(NodeValue::List(sinks)) = node_at(root, &["spec", "sinks"]).map(|node| &mut node.value) {
        for (index, sink) in sinks.iter_mut().enumerate() {
            let path = format!("spec.sinks[{index}].config");
            let plain_key = if has_text(sink, "type", "http") {
                "headers"
            } else {
                "client_conf"
            };
            if let Some(config) = entries_at(sink, &["config"]) {
                results.push(merge_references(reader, config, &path, plain_key));
            }
            if let Some(encoding) = entries_at(sink, &["config", "encoding"]) {
                results.push(replace_reference(
                    reader,
                    encoding,
                    &format!("{path}.encoding"),
                    "password_ref",
                    "password",
                ));
            }
        }
    }
    results.into_iter().collect()
}

fn is_text(node: &DocumentNode, wanted: &str) -> bool {
    matches!(&node.value, NodeValue::Text(text) if text == wanted)
}

fn has_text(mapping: &DocumentNode, key: &str, wanted: &str) -> bool {
    (ConfigField::root(mapping).child(key)).is_some_and(|field| is_text(field.node, wanted))
}

fn node_at<'n>(node: &'n mut DocumentNode, path: &[&str]) -> Option<&'n mut DocumentNode> {
    path.iter().try_fold(node, |node, name| {
        let entry = entries_at(node, &[])?.iter_mut().find(|(key, _)| is_text(key, name));
        entry.map(|(_, value)| value)
    })
}

fn entries_at<'n>(node: &'n mut DocumentNode, path: &[&str]) -> Option<&'n mut Entries> {
    match &mut node_at(node, path)?.value {
        NodeValue::Mapping(entries) => Some(entries),
        _ => None,
    }
}

fn take_entry(entries: &mut Entries, name: &str) -> Option<(DocumentNode, DocumentNode)> {
    let at = entries.iter().position(|(key, _)| is_text(key, name))?;
    Some(entries.remove(at))
}

/// A file that has both keys is then refused for a duplicate key.
fn replace_reference(
    reader: &mut ConfigReader<'_>,
    entries: &mut Entries,
    path: &str,
    name: &str,
    plain_key: &str,
) -> ReadResult<()> {
    if let Some((mut key, reference)) = take_entry(entries, name) {
        let value = to_placeholder(
            reader,
            &ConfigField::new(join_key_path(path, name), key.number, &reference),
        )?;
        key.value = NodeValue::Text(plain_key.to_owned());
        entries.push((key, value));
    }
    Ok(())
}

fn merge_references(
    reader: &mut ConfigReader<'_>,
    config: &mut Entries,
    path: &str,
    plain_key: &str,
) -> ReadResult<()> {
    let Some((key, references)) = take_entry(config, "secret_refs") else {
        return Ok(());
    };
    let field = ConfigField::new(join_key_path(path, "secret_refs"), key.number, &references);
    let text_node = |number, text: &str| DocumentNode {
        number,
        value: NodeValue::Text(text.to_owned()),
    };
    let mut merged = Vec::new();
    for (name, reference) in reader.read_mapping(&field)?.take_all() {
        merged.push((text_node(reference.key, name), to_placeholder(reader, &reference)?));
    }
    match config.iter_mut().find(|(key, _)| is_text(key, plain_key)) {
        Some((_, plain)) => entries_at(plain, &[])
            .into_iter()
            .for_each(|plain| plain.append(&mut merged)),
        None => {
            let (number, value) = (references.number, NodeValue::Mapping(merged));
            config.push((text_node(key.number, plain_key), DocumentNode { number, value }));
        }
    }
    Ok(())
}

fn read_credentials(reader: &mut ConfigReader<'_>, source: &mut Entries) -> ReadResult<()> {
    let Some((key, credentials)) = take_entry(source, "credentials") else {
        return Ok(());
    };
    let field = ConfigField::new(join_key_path(SOURCE_PATH, "credentials"), key.number, &credentials);
    let mut mapping = reader.read_mapping(&field)?;
    let [user, password] = ["username", "password"].map(|name| {
        let read = |reference: ConfigField<'_>| {
            let node = to_placeholder(reader, &reference)?;
            secret("text").read(reader, &ConfigField::new(reference.path.clone(), reference.key, &node))
        };
        mapping.take(name).map(read).transpose()
    });
    reader.report_unknown_keys(mapping);
    reader.facts.dsn_credentials = DsnCredentials {
        user: user?,
        password: password?,
    };
    Ok(())
}

fn to_placeholder(reader: &mut ConfigReader<'_>, reference: &ConfigField<'_>) -> ReadResult<DocumentNode> {
    let text = |name| match &reference.child(name)?.node.value {
        NodeValue::Text(text) => Some(text.as_str()),
        _ => None,
    };
    match (text("provider"), text("location"), reference.child("selector")) {
        (Some(provider @ ("env" | "file")), Some(location), None) if !location.contains(['{', '}']) => Ok(DocumentNode {
            number: reference.value,
            value: NodeValue::Text(format!("${{{provider}:{location}}}")),
        }),
        _ => Err(reader.refuse_value(
            reference,
            "tailpost reads a secret only from a whole variable or file: write `{provider: env, location: NAME}` or \
             `{provider: file, location: /path}`. For Vault, let Vault Agent write that file. Any other value can have a \
             secret as `${NAME}` or `${file:/path}`",
        )),
    }
}
