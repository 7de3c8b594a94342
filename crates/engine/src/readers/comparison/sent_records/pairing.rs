//! Pairs rows with records by their content, because a poller's record need not have the row's id.
//!
//! A record can belong to a row if it has all values of the row's payload, in any spelling and inside any wrapper. Among
//! rows with equal payloads, the other cells decide.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tailpost_base::model::event::ChangeEvent;
use tailpost_base::model::record::Record;

use super::BuiltRow;
use crate::readers::comparison::fingerprint::checksum;

/// Checksums of the values in a payload or a record.
type Content = HashSet<u64>;

pub struct RecordPair {
    /// The row's index.
    pub row: usize,
    pub record: Record,
}

/// Rows, records and the result have the newest first.
pub fn pair_rows_with_records(rows: &[BuiltRow<'_>], records: &[&Record]) -> Vec<RecordPair> {
    let contents = Vec::from_iter(records.iter().map(|record| content_of_record(record)));
    let mut records_by_value = HashMap::<u64, Vec<usize>>::new();
    for (at, content) in contents.iter().enumerate() {
        content
            .iter()
            .for_each(|value| records_by_value.entry(*value).or_default().push(at));
    }
    let cells = Vec::from_iter(rows.iter().map(|(row, _)| named_cells(row)));
    let search = PartnerSearch {
        contents,
        records_by_value,
        cells: Vec::from_iter(
            cells
                .iter()
                .map(|cells| Vec::from_iter(cells.iter().map(|(_, cell)| cell.map(checksum)))),
        ),
    };
    let built = rows
        .iter()
        .map(|(_, built)| Some(content_of_payload(built.as_ref()?.value.as_deref())));
    let mut best = search.pair_by_payloads(&Vec::from_iter(built));
    // The file may name the wrong column, or the wrong form.
    for name in BTreeSet::from_iter(cells.iter().flatten().map(|(name, _)| *name)) {
        let column = || {
            cells
                .iter()
                .map(|cells| cells.iter().find(|(found, _)| *found == name)?.1)
        };
        let stored = Vec::from_iter(column().map(|cell| Some(content_of_payload(Some(cell?)))));
        let decoded =
            Vec::from_iter(column().map(|cell| Some(content_of_payload(Some(&STANDARD.decode(cell?).ok()?)))));
        for pairs in [stored, decoded].map(|payloads| search.pair_by_payloads(&payloads)) {
            if pairs.len() > best.len() {
                best = pairs;
            }
        }
    }
    best.sort_unstable();
    Vec::from_iter(best.into_iter().map(|(row, at)| RecordPair {
        row,
        record: records[at].clone(),
    }))
}

fn named_cells(event: &ChangeEvent) -> Vec<(&str, Option<&[u8]>)> {
    let Some((table, row)) = event.change.inserted_row() else {
        return Vec::new();
    };
    let cells = table.columns.iter().zip(&row.values);
    Vec::from_iter(cells.map(|(column, cell)| (&*column.name, cell.bytes().map(|bytes| &bytes[..]))))
}

struct PartnerSearch {
    /// By the record's index.
    contents: Vec<Content>,
    records_by_value: HashMap<u64, Vec<usize>>,
    /// The checksums of each row's cells.
    cells: Vec<Vec<Option<u64>>>,
}

impl PartnerSearch {
    /// Returns the indexes of rows and records. A row without a payload stays alone.
    fn pair_by_payloads(&self, payloads: &[Option<Content>]) -> Vec<(usize, usize)> {
        let mut candidates = Vec::new();
        for (row, payload) in payloads.iter().enumerate() {
            let Some(payload) = payload else { continue };
            let holders = payload
                .iter()
                .map(|value| self.records_by_value.get(value).map_or(&[][..], Vec::as_slice));
            for &record in holders.min_by_key(|records| records.len()).unwrap_or_default() {
                if payload.is_subset(&self.contents[record]) {
                    candidates.push((Reverse(self.count_shared_cells(row, record)), row, record));
                }
            }
        }
        candidates.sort_unstable();
        let (mut paired_rows, mut paired_records) = (HashSet::new(), HashSet::new());
        candidates.retain(|(_, row, record)| {
            let is_free = !paired_rows.contains(row) && !paired_records.contains(record);
            is_free && paired_rows.insert(*row) && paired_records.insert(*record)
        });
        // If payloads repeat, the worst pairs are those of waiting rows with the records of older rows.
        let sums = payloads
            .iter()
            .flatten()
            .map(|payload| payload.iter().fold(0, |sum, value| sum ^ value));
        if HashSet::<u64>::from_iter(sums).len() < payloads.iter().flatten().count()
            && let Some(&(Reverse(median), ..)) = candidates.get(candidates.len() / 2)
        {
            candidates.retain(|(Reverse(shared), ..)| *shared >= median);
        }
        Vec::from_iter(candidates.into_iter().map(|(_, row, record)| (row, record)))
    }

    fn count_shared_cells(&self, row: usize, record: usize) -> usize {
        self.cells[row]
            .iter()
            .flatten()
            .filter(|cell| self.contents[record].contains(cell))
            .count()
    }
}

/// A JSON document gives its values with their names. Any other payload counts only as a whole.
fn content_of_payload(payload: Option<&[u8]>) -> Content {
    let mut content = Content::new();
    if let Some(document) = payload.and_then(parse_document) {
        for_each_value("", &document, &mut |name, value| {
            // Serializers write 1.0 as 1.
            let number = value
                .as_f64()
                .filter(|number| number.abs() < 1e15)
                .map(|number| number.to_string());
            content.insert(checksum((name, number.unwrap_or_else(|| value.to_string()))));
        });
    }
    if content.is_empty() {
        content.insert(checksum(("whole", payload)));
    }
    content
}

/// The payload's content, and each text that a row's cell may have given.
fn content_of_record(record: &Record) -> Content {
    let mut content = content_of_payload(record.value.as_deref());
    let headers = record.headers.iter().map(|header| &header.value);
    content.extend(headers.chain([&record.key]).flatten().map(|bytes| checksum(&bytes[..])));
    if let Some(document) = record.value.as_deref().and_then(parse_document) {
        for_each_value("", &document, &mut |_, value| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            content.insert(checksum(text.as_bytes()));
        });
    }
    content
}

/// An object or an array, also if it was written into a JSON string.
fn parse_document(bytes: &[u8]) -> Option<Value> {
    match serde_json::from_slice(bytes).ok()? {
        Value::String(text) => parse_document(text.as_bytes()),
        value => Some(value).filter(|value| value.is_object() || value.is_array()),
    }
}

/// Visits each value that is neither null nor a container, with the name of its member.
fn for_each_value(name: &str, value: &Value, visit: &mut impl FnMut(&str, &Value)) {
    match value {
        Value::Null => {}
        Value::Object(members) => members
            .iter()
            .for_each(|(name, member)| for_each_value(name, member, visit)),
        Value::Array(items) => items.iter().for_each(|item| for_each_value(name, item, visit)),
        _ => match value.as_str().and_then(|text| parse_document(text.as_bytes())) {
            Some(document) => for_each_value(name, &document, visit),
            None => visit(name, value),
        },
    }
}
