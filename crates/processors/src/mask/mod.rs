//! The mask processor, which changes sensitive values before later processors and the sink see them. All other bytes
//! stay unchanged.
//!
//! - A rule's path starts at a message's content, or at the columns of a change's old and new row. Inside a column the
//!   path continues through JSON, whatever the column's type. If the path finds nothing or meets a null, nothing is
//!   masked.
//! - All duplicates of a JSON member are masked, because some consumers read the first.
//! - If several rules lead to one value, the first applicable rule in the pipeline file wins. A rule for a value wins
//!   over rules for its contents.
//! - A rejected event is masked as far as possible: a value that its rule cannot handle becomes null. If a path cannot
//!   be followed (invalid JSON, or a list in place of an object), the data there stays unchanged. The sensitive part
//!   cannot be identified, and removing all of it would lose the event.
//! - If a table lacks a rule's column, this is logged once for the table. The rule may be meant for other tables, or be
//!   misspelt.
//! - A value that the log does not contain stays absent. An UPDATE or DELETE of an outbox row is not an event, and
//!   passes unchanged.

mod round;

use std::sync::Arc;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use round::RoundedNumber;
use secrecy::ExposeSecret;
use sha2::Sha256;
use tailpost_config::pipeline;
use tailpost_config::pipeline::{MaskAction, MaskValue, OnMismatch};
use tailpost_config::syntax::path;
use tailpost_config::syntax::path::EventPath;
use tailpost_config::syntax::pattern::OutboxPattern;
use tailpost_core::event::{Change, ChangeEvent, RowChange};
use tailpost_core::row::{CellValue, ColumnKind, Table};
use tailpost_json as json;
use tailpost_json::{EditAction, JsonLookup};

use super::error::{EventProblem, MaskFailure, PartialRecord};
use super::field::{FieldRegistry, FieldSlot, FieldValue};
use super::inspected_change::InspectedChange;
use super::unknown_columns::{UnknownColumn, UnknownColumns};
use super::{ProcessError, ProcessEvent, StepOutcome};

/// A processor of type `mask`.
#[derive(Debug)]
pub(super) struct MaskProcessor {
    pub(super) id: Arc<str>,
    /// The number of events that were changed since the count was last taken.
    changed: u64,
    has_changed_last_event: bool,
    tables: Vec<OutboxPattern>,
    names: FieldRegistry,
    rules: Vec<CompiledRule>,
    columns: Vec<MaskedColumn>,
    on_mismatch: OnMismatch,
    /// The rules that have no effect on a table because the table lacks their column.
    unknown_columns: UnknownColumns,
}

/// A column, with the mask rules whose paths start at it.
#[derive(Debug)]
struct MaskedColumn {
    slot: FieldSlot,
    /// The indexes of the rules that mask the whole column.
    whole: Vec<usize>,
    /// The indexes of the rules that mask JSON inside the column.
    inside: Vec<usize>,
}

/// The result of masking one event.
#[derive(Default)]
struct EventMaskResult {
    has_changed: bool,
    /// The first problem that occurred while masking the event.
    problem: Option<EventProblem>,
    failure: MaskFailure,
}

#[derive(Debug)]
struct CompiledRule {
    path: EventPath,
    action: CompiledMaskAction,
}

enum CompiledMaskAction {
    Remove,
    Replace(MaskValue),
    Hash(Hmac<Sha256>),
    Round(u32),
}

/// Written by hand, so that the secret hash key is never printed.
impl std::fmt::Debug for CompiledMaskAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Remove => "Remove",
            Self::Replace(_) => "Replace",
            Self::Hash(_) => "Hash",
            Self::Round(_) => "Round",
        })
    }
}

/// The result of applying a mask action to a value.
enum MaskedValue {
    Same,
    Removed,
    Value(MaskValue),
}

/// The error for a value that a mask action cannot handle. It describes the kind of value that the action expects.
#[derive(Debug, Clone, Copy)]
struct ActionMismatch(&'static str);

impl CompiledMaskAction {
    fn new(config: &MaskAction) -> Self {
        match config {
            MaskAction::Remove => Self::Remove,
            MaskAction::Replace(value) => Self::Replace(value.clone()),
            MaskAction::Hash(key) => {
                let keyed = Hmac::new_from_slice(key.expose_secret().as_bytes());
                Self::Hash(keyed.expect("HMAC accepts a key of any length"))
            }
            MaskAction::Round(digits) => Self::Round(*digits),
        }
    }

    fn apply_to_field(&self, field: FieldValue<'_>) -> Result<MaskedValue, ActionMismatch> {
        match self {
            // The log does not contain the value, so there is nothing to mask.
            _ if field == FieldValue::Missing => Ok(MaskedValue::Same),
            Self::Remove => Ok(MaskedValue::Removed),
            Self::Replace(value) => Ok(MaskedValue::Value(value.clone())),
            // A null reveals nothing, so it needs no hashing or rounding.
            Self::Hash(_) | Self::Round(_) if field.is_null() => Ok(MaskedValue::Same),
            Self::Hash(keyed) => match field.text() {
                Ok(Some(text)) => {
                    let mut digits = Vec::with_capacity(64);
                    let hash = keyed.clone().chain_update(text.as_str()).finalize();
                    json::write_hex(&mut digits, &hash.into_bytes());
                    Ok(MaskedValue::Value(MaskValue::Text(
                        String::from_utf8_lossy(&digits).into_owned(),
                    )))
                }
                _ => Err(ActionMismatch("text in UTF-8, a number or a boolean")),
            },
            Self::Round(digits) => {
                let number = text_if_numeric_or_json(field).and_then(|number| round::round_decimal(number, *digits));
                match number.ok_or(ActionMismatch("a number"))? {
                    RoundedNumber::Same => Ok(MaskedValue::Same),
                    RoundedNumber::Text(text) => Ok(MaskedValue::Value(MaskValue::Number(text))),
                }
            }
        }
    }
}

/// The field's text if its type can hold a number: a numeric column, or JSON.
fn text_if_numeric_or_json(field: FieldValue<'_>) -> Option<&str> {
    match field {
        FieldValue::Json { text, .. } => Some(text),
        FieldValue::Cell { text, kind } => {
            let text = std::str::from_utf8(text).ok()?;
            match kind {
                ColumnKind::Integer | ColumnKind::Float | ColumnKind::Numeric => Some(text),
                ColumnKind::Json => Some(json::trim_whitespace(text)),
                ColumnKind::Boolean | ColumnKind::Binary | ColumnKind::Uuid | ColumnKind::Text => None,
            }
        }
        FieldValue::Missing | FieldValue::Null | FieldValue::Binary(_) => None,
    }
}

impl MaskProcessor {
    pub(super) fn new(config: &pipeline::MaskConfig) -> Self {
        let mut names = FieldRegistry::default();
        let mut columns: Vec<MaskedColumn> = Vec::new();
        for (index, rule) in config.rules.iter().enumerate() {
            let [path::PathStep::Member(name), inside @ ..] = rule.path.steps() else {
                // The path starts with an array index, so it cannot match a row's column.
                continue;
            };
            let slot = names.register_name(name);
            let at = columns
                .iter()
                .position(|column| column.slot == slot)
                .unwrap_or_else(|| {
                    columns.push(MaskedColumn {
                        slot,
                        whole: Vec::new(),
                        inside: Vec::new(),
                    });
                    columns.len() - 1
                });
            match inside {
                [] => columns[at].whole.push(index),
                _ => columns[at].inside.push(index),
            }
        }
        let rules = config.rules.iter().map(|rule| CompiledRule {
            path: rule.path.clone(),
            action: CompiledMaskAction::new(&rule.action),
        });
        Self {
            id: Arc::from(config.id.as_str()),
            changed: 0,
            has_changed_last_event: false,
            tables: config.tables.clone(),
            names,
            rules: rules.collect(),
            columns,
            on_mismatch: config.on_mismatch,
            unknown_columns: UnknownColumns::default(),
        }
    }

    pub(super) fn take_masked_count(&mut self) -> u64 {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn id_if_masked_last_event(&self) -> Option<Arc<str>> {
        self.has_changed_last_event.then(|| Arc::clone(&self.id))
    }

    /// The rules' columns that were found missing from their tables since the last call.
    pub(super) fn take_unknown_columns(&mut self) -> Vec<UnknownColumn> {
        self.unknown_columns.take_unreported()
    }

    /// Records the rules whose columns this table lacks. The table must be the one that was looked up last.
    fn note_rules_with_missing_column(&mut self, table: &Table) {
        let is_of_table = !self.tables.is_empty();
        let rules = self.columns.iter().flat_map(|column| {
            let of_column = column.whole.iter().chain(&column.inside);
            of_column.map(|rule| (column.slot, &self.rules[*rule].path))
        });
        let rules = rules.map(|(slot, path)| (slot, path, is_of_table));
        self.unknown_columns.note_missing_columns(&self.names, table, rules);
    }

    /// Masks as much of the event as possible, even if a rule fails.
    fn mask_event(&mut self, event: &mut ChangeEvent) -> EventMaskResult {
        let mut work = EventMaskResult::default();
        let is_for =
            |subject: InspectedChange<'_>| self.tables.is_empty() || subject.table_or_prefix_matches_any(&self.tables);
        if !InspectedChange::from_event(event).is_some_and(is_for) {
            return work;
        }
        match &mut event.change {
            Change::Message(message) => {
                let paths: Vec<_> = self.rules.iter().map(|rule| (rule.path.steps(), 0)).collect();
                let rule = |path: usize| &self.rules[path];
                if let Some(content) = self.mask_inside_json(&message.content, &paths, rule, "the message", &mut work) {
                    message.content = content;
                }
            }
            Change::Row(row) => {
                if self.names.resolve_columns_if_new_table(&row.table) {
                    self.note_rules_with_missing_column(&row.table);
                }
                let RowChange {
                    table, before, after, ..
                } = row;
                for image in before.iter_mut().chain(after) {
                    for column in &self.columns {
                        let Some(at) = self.names.column_index(column.slot) else {
                            continue;
                        };
                        if let (Some(value), Some(known)) = (image.values.get_mut(at), table.columns.get(at)) {
                            self.mask_cell(value, known.kind, column, &mut work);
                        }
                    }
                }
            }
            Change::Oversized(_) | Change::Unreadable(_) => {}
        }
        work
    }

    /// Masks a row's cell, either as a whole or in the JSON that it contains.
    fn mask_cell(&self, value: &mut CellValue, kind: ColumnKind, column: &MaskedColumn, work: &mut EventMaskResult) {
        for rule in column.whole.iter().map(|rule| &self.rules[*rule]) {
            let field = FieldValue::from_cell(value, kind);
            match rule.action.apply_to_field(field) {
                Ok(MaskedValue::Same) => return,
                Ok(masked) => {
                    *value = masked.into_cell(kind);
                    work.has_changed = true;
                    return;
                }
                Err(mismatch) if self.reject_mismatch_unless_ignored(rule, field, mismatch, work) => {
                    *value = CellValue::Null;
                    work.failure.has_removed_value = true;
                    return;
                }
                Err(_) => {}
            }
        }
        let (CellValue::Text(bytes) | CellValue::Bytes(bytes)) = value else {
            return;
        };
        if column.inside.is_empty() {
            return;
        }
        let rule = |path: usize| &self.rules[column.inside[path]];
        // Skip the first step of each path, which is the column's name.
        let paths: Vec<_> = (0..column.inside.len())
            .map(|path| (rule(path).path.steps(), 1))
            .collect();
        if let Some(masked) = self.mask_inside_json(bytes, &paths, rule, "the column", work) {
            *bytes = masked;
        }
    }

    /// Masks values inside JSON text. Returns `None` if nothing changed or the text is not JSON.
    fn mask_inside_json<'r>(
        &'r self,
        bytes: &Bytes,
        paths: &[(&[path::PathStep], usize)],
        rule: impl Fn(usize) -> &'r CompiledRule,
        place: &'static str,
        work: &mut EventMaskResult,
    ) -> Option<Bytes> {
        let text = std::str::from_utf8(bytes);
        if text.is_ok_and(|text| json::trim_whitespace(text).is_empty()) {
            return None;
        }
        let edited = text.map(|text| {
            json::edit_at_paths(text, paths, |path, place, out| {
                self.mask_json_value(rule(path), place, bytes, out, work)
            })
        });
        match edited {
            Ok(Ok(masked)) => {
                work.has_changed |= masked.is_some();
                masked.map(Bytes::from)
            }
            Ok(Err(json::NotJson)) | Err(_) => {
                let failed = (0..paths.len()).map(|path| rule(path).path.clone());
                work.failure.failed_paths.extend(failed);
                let path = rule(0).path.to_string();
                work.problem.get_or_insert(EventProblem::MaskedNotJson { path, place });
                None
            }
        }
    }

    /// Applies a rule to the JSON value that the rule's path leads to.
    fn mask_json_value(
        &self,
        rule: &CompiledRule,
        place: JsonLookup<'_>,
        event: &Bytes,
        out: &mut Vec<u8>,
        work: &mut EventMaskResult,
    ) -> EditAction {
        let value = match place {
            JsonLookup::Value(value) => FieldValue::from_json(value, event),
            JsonLookup::DeadEnd(value) => {
                let mismatch = ActionMismatch("the rest of the path inside this value");
                self.reject_mismatch_unless_ignored(rule, FieldValue::from_json(value, event), mismatch, work);
                return EditAction::Left;
            }
        };
        match rule.action.apply_to_field(value) {
            Ok(MaskedValue::Same) => EditAction::Kept,
            Ok(MaskedValue::Removed) => EditAction::Removed,
            Ok(MaskedValue::Value(value)) => {
                write_json(out, &value);
                EditAction::Replaced
            }
            Err(mismatch) if self.reject_mismatch_unless_ignored(rule, value, mismatch, work) => {
                write_json(out, &MaskValue::Null);
                work.failure.has_removed_value = true;
                EditAction::Replaced
            }
            Err(_) => EditAction::Left,
        }
    }

    /// Whether a value that the rule cannot handle rejects the event. If it does, the problem is recorded in `work`.
    fn reject_mismatch_unless_ignored(
        &self,
        rule: &CompiledRule,
        found: FieldValue<'_>,
        mismatch: ActionMismatch,
        work: &mut EventMaskResult,
    ) -> bool {
        if self.on_mismatch == OnMismatch::Ignore {
            return false;
        }
        if !work.failure.failed_paths.contains(&rule.path) {
            work.failure.failed_paths.push(rule.path.clone());
        }
        let ActionMismatch(expected) = mismatch;
        work.problem.get_or_insert_with(|| EventProblem::Unmaskable {
            path: rule.path.to_string(),
            expected,
            found: describe_field_type(found),
        });
        true
    }
}

impl MaskedValue {
    /// Converts the masked value to a row's cell, in the text format of the column's type.
    fn into_cell(self, kind: ColumnKind) -> CellValue {
        let text = match (self, kind) {
            (Self::Same | Self::Removed | Self::Value(MaskValue::Null), _) => return CellValue::Null,
            (Self::Value(MaskValue::Text(text)), kind) if kind != ColumnKind::Json => text,
            (Self::Value(MaskValue::Boolean(flag)), ColumnKind::Boolean) => if flag { "t" } else { "f" }.to_owned(),
            (Self::Value(value), _) => {
                let mut out = Vec::new();
                write_json(&mut out, &value);
                return CellValue::Text(Bytes::from(out));
            }
        };
        CellValue::Text(Bytes::from(text))
    }
}

fn write_json(out: &mut Vec<u8>, value: &MaskValue) {
    match value {
        MaskValue::Null => out.extend_from_slice(b"null"),
        MaskValue::Boolean(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
        MaskValue::Number(number) => out.extend_from_slice(number.as_bytes()),
        MaskValue::Text(text) => json::write_string(out, text),
    }
}

/// Describes a value's type for an error message, without revealing the value.
fn describe_field_type(field: FieldValue<'_>) -> &'static str {
    let json = |text: &[u8]| match text.trim_ascii_start().first() {
        Some(b'{') => "an object",
        Some(b'[') => "a list",
        Some(b'"') => "text",
        Some(b't' | b'f') => "a boolean",
        _ => "a number",
    };
    match field {
        FieldValue::Missing | FieldValue::Null => "null",
        FieldValue::Json { text, .. } => json(text.as_bytes()),
        FieldValue::Binary(_) => "bytes",
        FieldValue::Cell { text, kind } => match kind {
            ColumnKind::Json => json(text),
            ColumnKind::Boolean => "a boolean",
            ColumnKind::Integer | ColumnKind::Float | ColumnKind::Numeric => "not a finite number",
            ColumnKind::Binary => "bytes",
            ColumnKind::Uuid | ColumnKind::Text => "text",
        },
    }
}

impl ProcessEvent for MaskProcessor {
    /// Masks the event and passes it on, or rejects it if a rule fails.
    fn process(&mut self, mut event: ChangeEvent) -> Result<StepOutcome, ProcessError> {
        let EventMaskResult {
            has_changed,
            problem,
            failure,
        } = self.mask_event(&mut event);
        self.changed += u64::from(has_changed);
        self.has_changed_last_event = has_changed;
        match problem {
            None => Ok(StepOutcome::Pass(event)),
            Some(problem) => {
                let mut error = ProcessError::new(event, problem, PartialRecord::default());
                error.progress.mask = MaskFailure { has_changed, ..failure };
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests;
