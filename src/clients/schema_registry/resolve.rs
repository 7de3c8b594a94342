//! Builds a payload validator from a registry's responses. This module does no I/O.

use std::collections::BTreeMap;

use jsonschema::{Retrieve, Uri, Validator};
use reqwest::Url;
use serde::Deserialize;
use serde_json::Value;

use crate::config::payload_schemas::invalid_schema_fault;

/// One version of a subject, as returned by `GET /subjects/{subject}/versions/{version}`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Registered {
    pub(super) version: u32,
    /// The schema's type. The registry omits it for Avro.
    #[serde(default)]
    pub(super) schema_type: Option<String>,
    #[serde(default)]
    pub(super) references: Option<Vec<Reference>>,
    schema: String,
}

/// A named reference from one schema to another.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Reference {
    name: String,
    pub(super) subject: String,
    pub(super) version: u32,
}

impl Registered {
    /// Puts references that have no context into the context of `subject`, which is this schema's subject. A subject in
    /// a context is written `:.context:name`.
    pub(super) fn qualify_references(&mut self, subject: &str) {
        let Some((context, _)) = subject.strip_prefix(":.").and_then(|rest| rest.split_once(':')) else {
            return;
        };
        for reference in self
            .references
            .iter_mut()
            .flatten()
            .filter(|reference| !reference.subject.starts_with(":."))
        {
            reference.subject = format!(":.{context}:{}", reference.subject);
        }
    }
}

/// The base URI for relative references in a schema that has no `$id`.
const BASE: &str = "json-schema:///";

/// Collects a schema and the schemas that it refers to, while they are fetched.
#[derive(Debug)]
pub(super) struct SchemaBundle {
    root: Value,
    version: u32,
    /// The referenced schemas, by absolute URI.
    referenced: BTreeMap<String, Value>,
}

impl SchemaBundle {
    /// Starts with the root schema. Also returns its references, which the caller must fetch.
    ///
    /// # Errors
    /// The schema is not a JSON Schema.
    pub(super) fn new(registered: &Registered) -> Result<(Self, Vec<WantedReference>), String> {
        let root = parse_json_schema(registered)?;
        let wanted = resolve_references(&root, &base_url()?, registered);
        let assembly = Self {
            root,
            version: registered.version,
            referenced: BTreeMap::new(),
        };
        Ok((assembly, wanted?))
    }

    /// Adds a referenced schema, and returns those of its own references that are still missing.
    ///
    /// # Errors
    /// The schema is not a JSON Schema.
    pub(super) fn add_referenced_schema(
        &mut self,
        wanted: WantedReference,
        registered: &Registered,
    ) -> Result<Vec<WantedReference>, String> {
        let document = parse_json_schema(registered).map_err(|fault| format!("{} {fault}", wanted.error_prefix()))?;
        let more = self::resolve_references(&document, &wanted.uri, registered)?;
        let more = more.into_iter().filter(|one| !self.has_reference(one)).collect();
        self.referenced.insert(wanted.uri.to_string(), document);
        Ok(more)
    }

    pub(super) fn has_reference(&self, wanted: &WantedReference) -> bool {
        self.referenced.contains_key(wanted.uri.as_str())
    }

    pub(super) fn len(&self) -> usize {
        self.referenced.len()
    }

    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// Compiles the collected schemas into a validator.
    ///
    /// # Errors
    /// The schema is invalid, or refers to a schema that is not among its registered references.
    pub(super) fn compile(self) -> Result<Validator, String> {
        let options = jsonschema::options().with_retriever(ReferenceRetriever(self.referenced));
        options
            .build(&self.root)
            .map_err(|err| invalid_schema_fault(&err).to_string())
    }
}

/// A reference to a schema that must be fetched, with the URI under which it is referenced.
#[derive(Debug, Clone)]
pub(super) struct WantedReference {
    pub(super) reference: Reference,
    uri: Url,
}

impl WantedReference {
    /// The start of an error message about this reference.
    pub(super) fn error_prefix(&self) -> String {
        let Reference { subject, version, .. } = &self.reference;
        format!("refers to `{subject}/{version}`, which")
    }
}

fn base_url() -> Result<Url, String> {
    Url::parse(BASE).map_err(|err| err.to_string())
}

fn parse_json_schema(registered: &Registered) -> Result<Value, String> {
    match registered.schema_type.as_deref() {
        Some("JSON") => {}
        other => {
            let found = other.unwrap_or("AVRO");
            return Err(format!("is of type {found}: expected JSON"));
        }
    }
    serde_json::from_str(&registered.schema).map_err(|err| format!("is not valid JSON: {err}"))
}

/// Resolves the names of a schema's references against its `$id`. The `$id` itself is resolved against `found_at`.
fn resolve_references(
    document: &Value,
    found_at: &Url,
    registered: &Registered,
) -> Result<Vec<WantedReference>, String> {
    let id = document
        .get("$id")
        .or_else(|| document.get("id"))
        .and_then(Value::as_str);
    let base = id.and_then(|id| found_at.join(id).ok());
    let base = base.as_ref().unwrap_or(found_at);
    let references = registered.references.iter().flatten();
    let wanted = references.map(|reference| {
        let mut uri = base
            .join(&reference.name)
            .map_err(|err| format!("has a reference whose name is not a valid URI: {err}"))?;
        uri.set_fragment(None);
        Ok(WantedReference {
            reference: reference.clone(),
            uri,
        })
    });
    wanted.collect()
}

/// Provides the schema compiler with the registered references, and with no other schemas.
struct ReferenceRetriever(BTreeMap<String, Value>);

impl Retrieve for ReferenceRetriever {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        let found = self.0.get(uri.as_str()).cloned();
        found.ok_or_else(|| {
            "the referenced schema is not among the references that are registered for this schema".into()
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn registered(schema: &Value, references: &[(&str, &str)]) -> Registered {
        let references: Vec<Value> = references
            .iter()
            .map(|(name, subject)| json!({"name": name, "subject": subject, "version": 1}))
            .collect();
        let text = json!({
            "subject": "s", "id": 7, "version": 3, "schemaType": "JSON",
            "references": references, "schema": schema.to_string(),
        });
        serde_json::from_value(text).unwrap()
    }

    /// Compiles the schema `root`. The documents are listed by subject.
    fn compiled(documents: &[(&str, Registered)]) -> Result<Validator, String> {
        let find = |subject: &str| &documents.iter().find(|(found, _)| *found == subject).unwrap().1;
        let (mut assembly, mut open) = SchemaBundle::new(find("root"))?;
        while let Some(wanted) = open.pop() {
            if !assembly.has_reference(&wanted) {
                let registered = find(&wanted.reference.subject);
                open.extend(assembly.add_referenced_schema(wanted, registered)?);
            }
        }
        assembly.compile()
    }

    #[test]
    fn transitive_schema_references_are_resolved() {
        for (id, name) in [
            (None, "money.json"),
            (Some("https://s.example/orders/order.json"), "../money.json"),
        ] {
            let mut root = json!({"properties": {"price": {"$ref": name}}, "required": ["price"]});
            if let Some(id) = id {
                root["$id"] = json!(id);
            }
            let money = json!({"properties": {"currency": {"$ref": "currency.json#/$defs/code"}}});
            let currency = json!({"$defs": {"code": {"enum": ["EUR"]}}});
            let schema = compiled(&[
                ("root", registered(&root, &[(name, "money")])),
                ("money", registered(&money, &[("currency.json", "currency")])),
                ("currency", registered(&currency, &[])),
            ]);
            let schema = schema.unwrap();
            assert!(schema.is_valid(&json!({"price": {"currency": "EUR"}})), "{id:?}");
            assert!(!schema.is_valid(&json!({"price": {"currency": "DM"}})), "{id:?}");
        }
    }

    #[test]
    fn schemas_with_circular_references_compile() {
        let tree = json!({"type": "object", "properties": {"children": {"items": {"$ref": "node.json"}}}});
        let node = json!({"anyOf": [{"type": "integer"}, {"$ref": "tree.json"}]});
        let schema = compiled(&[
            ("root", registered(&tree, &[("node.json", "node")])),
            ("node", registered(&node, &[("tree.json", "tree")])),
            ("tree", registered(&tree, &[("node.json", "node")])),
        ]);
        let schema = schema.unwrap();
        assert!(schema.is_valid(&json!({"children": [1, {"children": [2]}]})));
        assert!(!schema.is_valid(&json!({"children": ["a"]})));
    }

    #[test]
    fn a_non_json_schema_is_refused_and_the_error_names_its_type() {
        let mut avro = registered(&json!({}), &[]);
        avro.schema_type = None;
        let fault = |documents: &[(&str, Registered)]| compiled(documents).unwrap_err();
        assert_eq!(fault(&[("root", avro.clone())]), "is of type AVRO: expected JSON");
        let root = registered(&json!({"$ref": "a.json"}), &[("a.json", "a")]);
        assert_eq!(
            fault(&[("root", root), ("a", avro)]),
            "refers to `a/1`, which is of type AVRO: expected JSON"
        );
        let unnamed = registered(&json!({"$ref": "a.json"}), &[]);
        assert!(fault(&[("root", unnamed)]).contains("is not a valid JSON Schema"));
        let wrong = registered(&json!({"type": "objekt"}), &[]);
        assert!(fault(&[("root", wrong)]).starts_with("is not a valid JSON Schema, at `/type`"));
    }
}
