//! Kafka Connect's schemas, as its `JsonConverter` writes them. The members have that converter's order.

use super::{find_member, write_kafka_connect_string};

/// A schema, which is optional unless it is changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectSchema {
    /// The JSON before the member `optional`: the type, with its fields or items.
    head: Vec<u8>,
    is_optional: bool,
    name: Option<String>,
    /// The JSON of the members after the name, each with a comma before it.
    tail: String,
}

impl ConnectSchema {
    pub fn of_type(type_name: &str) -> Self {
        Self {
            head: format!(r#"{{"type":"{type_name}""#).into_bytes(),
            is_optional: true,
            name: None,
            tail: String::new(),
        }
    }

    /// A type with a further meaning, such as a number that is a date.
    pub fn logical_type(type_name: &str, name: impl Into<String>) -> Self {
        Self::of_type(type_name)
            .with_name(Some(name.into()))
            .with_member("version", "1")
    }

    pub fn array(items: &Self) -> Self {
        let mut array = Self::of_type("array");
        array.head.extend_from_slice(br#","items":"#);
        items.write(&mut array.head, None);
        array
    }

    pub fn struct_with_fields<N: AsRef<str>>(fields: impl IntoIterator<Item = (N, Self)>) -> Self {
        let mut structure = Self::of_type("struct");
        structure.head.extend_from_slice(br#","fields":["#);
        for (index, (name, schema)) in fields.into_iter().enumerate() {
            if index > 0 {
                structure.head.push(b',');
            }
            schema.write(&mut structure.head, Some(name.as_ref()));
        }
        structure.head.push(b']');
        structure
    }

    pub fn with_name(self, name: Option<String>) -> Self {
        Self { name, ..self }
    }

    pub fn into_required(self) -> Self {
        Self {
            is_optional: false,
            ..self
        }
    }

    pub fn with_member(mut self, name: &str, json: &str) -> Self {
        self.tail.extend([",\"", name, "\":", json]);
        self
    }

    fn write(&self, out: &mut Vec<u8>, field: Option<&str>) {
        out.extend_from_slice(&self.head);
        out.extend_from_slice(br#","optional":"#);
        out.extend_from_slice(if self.is_optional { b"true" } else { b"false" });
        if let Some(name) = &self.name {
            out.extend_from_slice(br#","name":"#);
            write_kafka_connect_string(out, name);
        }
        out.extend_from_slice(self.tail.as_bytes());
        if let Some(field) = field {
            out.extend_from_slice(br#","field":"#);
            write_kafka_connect_string(out, field);
        }
        out.push(b'}');
    }
}

const WRAPPER_START: &[u8] = br#"{"schema":"#;

/// Writes `{"schema":…,"payload":…}`. Kafka Connect reads a null schema as JSON of any shape.
pub fn wrap_with_connect_schema(schema: Option<&ConnectSchema>, json: &[u8]) -> Vec<u8> {
    let mut out = WRAPPER_START.to_vec();
    match schema {
        Some(schema) => schema.write(&mut out, None),
        None => out.extend_from_slice(b"null"),
    }
    [&out[..], br#","payload":"#, json, b"}"].concat()
}

/// The JSON inside a wrapper with a schema. Other JSON is returned as it is.
pub fn strip_connect_schema(json: &[u8]) -> &[u8] {
    let payload = || find_member(str::from_utf8(json).ok()?, "payload");
    json.starts_with(WRAPPER_START)
        .then(payload)
        .flatten()
        .map_or(json, str::as_bytes)
}
