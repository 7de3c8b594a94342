//! Puts a library's wrapper around an unpacked event again, after the filters, masks and validations have seen the event.

use std::collections::BTreeMap;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value as Json, json};
use tailpost_config::TableLayout;
use tailpost_core::event::{Change, ChangeEvent, RowChange};
use tailpost_core::row::CellValue;

use crate::EventProblem;

/// The event with the payload that the library's consumers expect; `None` if it needs no wrapper.
///
/// # Errors
/// The message is scheduled for later, or its payload is no text.
pub(super) fn wrap_in_outbox_library_envelope(
    layout: TableLayout,
    event: &ChangeEvent,
) -> Result<Option<ChangeEvent>, EventProblem> {
    let Some((table, row)) = event.change.inserted_row() else {
        return Ok(None);
    };
    if table.column_index(TableLayout::SCHEDULED).is_some() {
        return Err(EventProblem::Scheduled);
    }
    let columns = [TableLayout::ENVELOPE, "payload", TableLayout::HEADERS].map(|name| table.column_index(name));
    let [Some(envelope_at), Some(payload_at), Some(headers_at)] = columns else {
        return Ok(None);
    };
    let cell = |at: usize| {
        row.values
            .get(at)
            .and_then(CellValue::bytes)
            .map_or(&[][..], |bytes| bytes)
    };
    let payload = str::from_utf8(cell(payload_at)).map_err(|_| EventProblem::PayloadNotText)?;
    // A mask may have removed the headers or the envelope as a whole.
    let headers: Map<String, Json> = serde_json::from_slice(cell(headers_at)).unwrap_or_default();
    let text = match layout {
        TableLayout::Eventuate => json!({"payload": payload, "headers": headers}).to_string(),
        _ => build_masstransit_envelope(cell(envelope_at), payload, &headers)
            .map_err(|_| EventProblem::PayloadNotText)?,
    };
    let mut wrapped = event.clone();
    if let Change::Row(RowChange { after: Some(row), .. }) = &mut wrapped.change {
        row.values[payload_at] = CellValue::Text(text.into());
        if layout == TableLayout::Eventuate {
            row.values[headers_at] = CellValue::Text("{}".into());
        }
    }
    Ok(Some(wrapped))
}

/// `envelope` has only the names of its headers, ids and addresses. The message keeps its bytes.
fn build_masstransit_envelope(
    envelope: &[u8],
    payload: &str,
    headers: &Map<String, Json>,
) -> serde_json::Result<String> {
    let mut members: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(envelope).unwrap_or_default();
    let names: Option<Map<String, Json>> = members
        .get("headers")
        .and_then(|names| serde_json::from_str(names.get()).ok());
    let own: BTreeMap<_, _> = names
        .iter()
        .flat_map(Map::keys)
        .filter_map(|name| headers.get_key_value(name))
        .collect();
    members.insert("headers".to_owned(), to_raw_value(&own)?);
    for (written, value) in &mut members {
        if let Some(name) = TableLayout::MASSTRANSIT_HEADERS
            .iter()
            .find(|name| name.eq_ignore_ascii_case(written))
        {
            *value = to_raw_value(&headers.get(*name))?;
        }
    }
    members.insert(
        "message".to_owned(),
        serde_json::from_str(payload).or_else(|_| to_raw_value(payload))?,
    );
    serde_json::to_string(&members)
}
