//! The mask processor, which changes sensitive values before later processors and the sink see them. All other bytes
//! stay unchanged.
//!
//! - A rule's path starts at a message's content, or at the columns of a change's old and new row. Inside a column the
//!   path continues through JSON, whatever the column's type. A name also matches in other capitals, and with or without
//!   `_` and `-`.
//! - If the path finds nothing or meets a null, nothing is masked. But the event is refused if it has the value in another
//!   place. The table guard judges a missing column.
//! - All duplicates of a JSON member are masked, because some consumers read the first.
//! - If several rules lead to one value, the first applicable rule in the pipeline file wins. A rule for a value wins
//!   over rules for its contents.
//! - In a refused event, a rule that has failed changes nothing, and all others apply. So a replay can finish the work.
//! - A value that the log does not contain stays absent. An UPDATE or DELETE of an outbox row is not an event, and
//!   passes unchanged.

mod action;
mod missed;
mod round;

use std::sync::Arc;

use action::{ActionMismatch, CompiledMaskAction, MaskedValue, describe_field_type, write_json};
use bytes::Bytes;
use tailpost_config::pipeline::{MaskConfig, MaskRule, OnMismatch};
use tailpost_config::syntax::path::EventPath;
use tailpost_config::syntax::pattern::OutboxPattern;
use tailpost_core::event::{Change, ChangeEvent};
use tailpost_core::row::{CellValue, ColumnKind, Table};
use tailpost_json as json;
use tailpost_json::{EditAction, EditError, JsonLookup};

use super::error::{EventProblem, PartialRecord};
use super::field::FieldValue;
use super::inspected_change::InspectedChange;
use super::table_cache::TableCache;
use super::{ProcessError, ProcessEvent, StepOutcome};

/// A processor of type `mask`.
#[derive(Debug)]
pub(super) struct MaskProcessor {
    pub(super) id: Arc<str>,
    /// The number of events that were changed since the count was last taken.
    changed: u64,
    has_changed_last_event: bool,
    /// The cells that the rules have replaced in the last event.
    replaced_cells: Vec<CellValue>,
    tables: Vec<OutboxPattern>,
    rules: Vec<(MaskRule, CompiledMaskAction)>,
    columns: TableCache<Vec<MaskedColumn>>,
    on_mismatch: OnMismatch,
}

/// A column, with the indexes of the rules whose paths start at it.
#[derive(Debug)]
struct MaskedColumn {
    at: usize,
    kind: ColumnKind,
    /// The rules that mask the whole column.
    whole: Vec<usize>,
    /// The rules that mask JSON inside the column.
    inside: Vec<usize>,
}

/// The result of masking one event.
#[derive(Default)]
pub(super) struct MaskResult {
    has_changed: bool,
    /// The first problem that occurred.
    pub(super) problem: Option<EventProblem>,
    failed_paths: Vec<EventPath>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuleState {
    Unmet,
    Met,
    Failed,
}

/// One pass of the rules over an event. It changes nothing itself.
struct MaskPass<'m> {
    rules: &'m [(MaskRule, CompiledMaskAction)],
    on_mismatch: OnMismatch,
    states: Vec<RuleState>,
    has_failed: bool,
    problem: Option<EventProblem>,
}

/// A new value for the message, or for a cell of the old or the new row.
enum Edit {
    Content(Bytes),
    Cell { image: usize, at: usize, value: CellValue },
}

impl MaskProcessor {
    pub(super) fn new(config: &MaskConfig) -> Self {
        let rules = config
            .rules
            .iter()
            .map(|rule| (rule.clone(), CompiledMaskAction::new(&rule.action)));
        Self {
            id: Arc::from(config.id.as_str()),
            changed: 0,
            has_changed_last_event: false,
            replaced_cells: Vec::new(),
            tables: config.tables.clone(),
            rules: rules.collect(),
            columns: TableCache::default(),
            on_mismatch: config.on_mismatch,
        }
    }

    pub(super) fn take_masked_count(&mut self) -> u64 {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn id_if_masked_last_event(&self) -> Option<Arc<str>> {
        self.has_changed_last_event.then(|| Arc::clone(&self.id))
    }

    pub(super) fn applies_to(&self, event: &ChangeEvent) -> bool {
        InspectedChange::from_event(event)
            .is_some_and(|subject| self.tables.is_empty() || subject.table_or_prefix_matches_any(&self.tables))
    }

    /// A record leaves the columns out that the file does not read, but a dead letter has them all.
    pub(super) fn leaves_copy_in_other_column(&self, event: &ChangeEvent) -> bool {
        let all = self.rules.iter().map(|(rule, _)| rule);
        let has_copy =
            |rule: &MaskRule| !rule.is_optional && missed::has_copy_in_other_column(event, rule, all.clone());
        self.applies_to(event) && all.clone().any(has_copy)
    }

    /// Whether a rule has replaced a cell with these bytes in the last event.
    pub(super) fn has_hidden(&self, cell: &CellValue) -> bool {
        cell.bytes().is_some() && self.replaced_cells.iter().any(|old| old.bytes() == cell.bytes())
    }

    /// Applies all rules that do not fail on this event.
    pub(super) fn mask_what_it_can(&mut self, event: &mut ChangeEvent) -> MaskResult {
        self.replaced_cells.clear();
        if !self.applies_to(event) {
            return MaskResult::default();
        }
        let columns = match &event.change {
            Change::Row(row) => &self
                .columns
                .find_or_compute(&row.table, || list_masked_columns(&self.rules, &row.table))[..],
            _ => &[],
        };
        let mut pass = MaskPass {
            rules: &self.rules,
            on_mismatch: self.on_mismatch,
            states: vec![RuleState::Unmet; self.rules.len()],
            has_failed: false,
            problem: None,
        };
        let mut edits = pass.find_edits(event, columns);
        // A rule may have changed other values before it failed.
        while std::mem::take(&mut pass.has_failed) {
            edits = pass.find_edits(event, columns);
        }
        pass.refuse_missed_values(event);
        let failed = self
            .rules
            .iter()
            .zip(&pass.states)
            .filter(|(_, state)| **state == RuleState::Failed);
        let result = MaskResult {
            has_changed: !edits.is_empty(),
            failed_paths: failed.map(|((rule, _), _)| rule.path.clone()).collect(),
            problem: pass.problem,
        };
        let replaced = edits.into_iter().filter_map(|edit| edit.apply_to(&mut event.change));
        self.replaced_cells.extend(replaced);
        result
    }
}

fn list_masked_columns(rules: &[(MaskRule, CompiledMaskAction)], table: &Table) -> Vec<MaskedColumn> {
    let columns = table.columns.iter().enumerate().filter_map(|(at, column)| {
        let own = (0..rules.len()).filter(|rule| rules[*rule].0.begins_at(&column.name));
        let (whole, inside): (Vec<_>, Vec<_>) = own.partition(|rule| rules[*rule].0.path.steps().len() == 1);
        (whole.len() + inside.len() > 0).then_some(MaskedColumn {
            at,
            kind: column.kind,
            whole,
            inside,
        })
    });
    columns.collect()
}

impl Edit {
    /// Returns the cell's old value.
    fn apply_to(self, change: &mut Change) -> Option<CellValue> {
        match (self, change) {
            (Self::Content(content), Change::Message(message)) => message.content = content,
            (Self::Cell { image, at, value }, Change::Row(change)) => {
                let row = change.before.iter_mut().chain(&mut change.after).nth(image)?;
                return Some(std::mem::replace(row.values.get_mut(at)?, value));
            }
            _ => {}
        }
        None
    }
}

impl MaskPass<'_> {
    fn find_edits(&mut self, event: &ChangeEvent, columns: &[MaskedColumn]) -> Vec<Edit> {
        match &event.change {
            Change::Message(message) => {
                let content = self.mask_inside_json(&message.content, 0..self.rules.len(), 0, "the message");
                Vec::from_iter(content.map(Edit::Content))
            }
            Change::Row(change) => {
                let rows = change.before.iter().chain(&change.after).enumerate();
                let cells = rows.flat_map(|row| columns.iter().map(move |column| (row, column)));
                let edits = cells.filter_map(|((image, row), column)| {
                    let value = self.mask_cell(row.values.get(column.at)?, column)?;
                    Some(Edit::Cell {
                        image,
                        at: column.at,
                        value,
                    })
                });
                edits.collect()
            }
            Change::Oversized(_) | Change::Unreadable(_) => Vec::new(),
        }
    }

    /// Masks a row's cell, either as a whole or in the JSON that it contains. Returns `None` if nothing changed.
    fn mask_cell(&mut self, value: &CellValue, column: &MaskedColumn) -> Option<CellValue> {
        let field = FieldValue::from_cell(value, column.kind);
        match column.whole.iter().find_map(|rule| self.apply_rule(*rule, field)) {
            Some(MaskedValue::Same) => None,
            Some(masked) => Some(masked.into_cell(column.kind)),
            None => {
                // Skip the first step of each path, which is the column's name.
                let masked = self.mask_inside_json(value.bytes()?, column.inside.iter().copied(), 1, "the column")?;
                Some(match value {
                    CellValue::Bytes(_) => CellValue::Bytes(masked),
                    _ => CellValue::Text(masked),
                })
            }
        }
    }

    /// Masks values inside JSON text. Returns `None` if nothing changed or the text is not JSON.
    fn mask_inside_json(
        &mut self,
        bytes: &Bytes,
        rules: impl Iterator<Item = usize>,
        skipped_steps: usize,
        place: &'static str,
    ) -> Option<Bytes> {
        let (all, text) = (self.rules, std::str::from_utf8(bytes));
        let rules = Vec::from_iter(rules.filter(|rule| self.states[*rule] != RuleState::Failed));
        if rules.is_empty() || text.is_ok_and(|text| json::trim_whitespace(text).is_empty()) {
            return None;
        }
        let paths = Vec::from_iter(rules.iter().map(|rule| (all[*rule].0.path.steps(), skipped_steps)));
        let edit = |text| {
            json::edit_at_paths(text, &paths, |path, found, out| {
                self.mask_json_value(rules[path], found, bytes, out)
            })
        };
        let error = match text.map_or(Err(EditError::NotJson), edit) {
            Ok(masked) => return masked.map(Bytes::from),
            Err(error) => error,
        };
        for rule in rules {
            self.fail(rule, |path| match error {
                EditError::NotJson => EventProblem::MaskedNotJson { path, place },
                EditError::Limit(limit) => EventProblem::OverLimit { field: path, limit },
            });
        }
        None
    }

    /// Applies a rule to the JSON value that the rule's path leads to.
    fn mask_json_value(&mut self, rule: usize, found: JsonLookup<'_>, event: &Bytes, out: &mut Vec<u8>) -> EditAction {
        let masked = match found {
            JsonLookup::Value(value) => self.apply_rule(rule, FieldValue::from_json(value, event)),
            JsonLookup::DeadEnd(value) => {
                let mismatch = ActionMismatch("the rest of the path inside this value");
                self.note_mismatch(rule, FieldValue::from_json(value, event), mismatch);
                None
            }
        };
        match masked {
            None => EditAction::Left,
            Some(MaskedValue::Same) => EditAction::Kept,
            Some(MaskedValue::Removed) => EditAction::Removed,
            Some(MaskedValue::Value(value)) => {
                write_json(out, &value);
                EditAction::Replaced
            }
        }
    }

    /// `None` if the rule cannot handle the value, or has failed before.
    fn apply_rule(&mut self, rule: usize, field: FieldValue<'_>) -> Option<MaskedValue> {
        if self.states[rule] == RuleState::Failed {
            return None;
        }
        if !field.is_null() {
            self.states[rule] = RuleState::Met;
        }
        let masked = self.rules[rule].1.apply_to_field(field);
        masked
            .inspect_err(|mismatch| self.note_mismatch(rule, field, *mismatch))
            .ok()
    }

    fn note_mismatch(&mut self, rule: usize, found: FieldValue<'_>, ActionMismatch(expected): ActionMismatch) {
        if self.on_mismatch == OnMismatch::Reject {
            let found = describe_field_type(found);
            self.fail(rule, |path| EventProblem::Unmaskable { path, expected, found });
        }
    }

    fn refuse_missed_values(&mut self, event: &ChangeEvent) {
        let all = self.rules.iter().map(|(rule, _)| rule);
        for (index, rule) in all.clone().enumerate() {
            let is_watched =
                self.states[index] == RuleState::Unmet && !rule.is_optional && self.on_mismatch == OnMismatch::Reject;
            if is_watched && missed::has_missed_value(event, rule, all.clone()) {
                self.fail(index, |path| EventProblem::MaskMissed { path });
            }
        }
    }

    fn fail(&mut self, rule: usize, problem: impl FnOnce(String) -> EventProblem) {
        (self.states[rule], self.has_failed) = (RuleState::Failed, true);
        let path = &self.rules[rule].0.path;
        self.problem.get_or_insert_with(|| problem(path.to_string()));
    }
}

impl ProcessEvent for MaskProcessor {
    /// Masks the event and passes it on, or rejects it if a rule fails.
    fn process(&mut self, mut event: ChangeEvent) -> Result<StepOutcome, ProcessError> {
        let MaskResult {
            has_changed,
            problem,
            failed_paths,
        } = self.mask_what_it_can(&mut event);
        self.changed += u64::from(has_changed);
        self.has_changed_last_event = has_changed;
        let Some(problem) = problem else {
            return Ok(StepOutcome::Pass(event));
        };
        let mut error = ProcessError::new(event, problem, PartialRecord::default());
        (error.progress.failed_paths, error.progress.exposes_values) = (failed_paths, true);
        Err(error)
    }
}

#[cfg(test)]
mod tests;
