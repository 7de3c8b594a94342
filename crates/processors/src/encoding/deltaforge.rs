//! Fits an envelope to the Avro schema that DeltaForge has inferred from its own envelopes.
//!
//! tailpost's envelope has members that DeltaForge's schema would refuse, such as the log position. This module removes
//! those members. It does not change the application's data.

use bytes::Bytes;
use tailpost_json as json;

const ENVELOPE_MEMBERS: &[&str] = &["schema", "payload", "before", "after", "source", "op", "ts_ms"];
const SOURCE_MEMBERS: &[&str] = &["version", "connector", "name", "ts_ms", "db", "schema", "table"];

/// A native or Debezium envelope with only the members that DeltaForge writes too; `None` if it is not a JSON object.
pub(super) fn keep_deltaforge_members(envelope: &[u8]) -> Option<Bytes> {
    keep_members(str::from_utf8(envelope).ok()?, ENVELOPE_MEMBERS).map(Bytes::from)
}

fn keep_members(object: &str, names: &[&str]) -> Option<String> {
    let mut members = Vec::new();
    json::for_each_member(object, |written, value| {
        let Some(name) = names.iter().find(|name| written.equals_text(name)) else {
            return;
        };
        let reduced = match *name {
            "payload" => keep_members(value, ENVELOPE_MEMBERS),
            "source" => keep_members(value, SOURCE_MEMBERS),
            _ => None,
        };
        members.push(format!("\"{name}\":{}", reduced.as_deref().unwrap_or(value)));
    })
    .ok()?;
    Some(format!("{{{}}}", members.join(",")))
}
