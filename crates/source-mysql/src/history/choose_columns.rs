//! Chooses between two versions of a row's columns: one tracked forward through the binlog, and one traced back from
//! the current table.
//!
//! The two versions agree unless an ALTER TABLE is missing from the binlog (`sql_log_bin=0`, `binlog_do_db`). Then the
//! choice depends on whether the ALTER TABLE came before or after the row.

use std::cmp::Ordering;

use tailpost_core::position::KeptTable;

use super::undo_ddl::InferredColumns;
use super::{MapWithoutColumnNames, ResolvedColumns};

/// Facts about how a table changed after a row was written.
#[derive(Debug, Default)]
pub(super) struct LaterTableChanges {
    /// The columns traced back from the current table. `None` if the table and its copies were dropped or are hidden
    /// from the user.
    pub(super) sketch: Option<InferredColumns>,
    /// The row's commit time compared with the table's last change, in whole seconds. `None` if logged DDL follows the
    /// row.
    pub(super) row_time: Option<Ordering>,
    /// Whether later rows of the table have a different table id.
    pub(super) id_changes: bool,
    /// The default charset of the table's schema.
    pub(super) schema_charset: Option<String>,
}

pub(super) fn choose_tracked_or_inferred_columns(
    asked: &MapWithoutColumnNames,
    kept: Option<KeptTable>,
    afterwards: &LaterTableChanges,
) -> ResolvedColumns {
    let agree = kept
        .as_ref()
        .zip(afterwards.sketch.as_ref())
        .is_none_or(|(kept, sketch)| sketch.is_consistent_with(&kept.columns));
    if !agree {
        tracing::warn!(table = asked.table, place = %asked.start, "the table was altered, and the binlog does not have the statement (sql_log_bin=0, or a binlog filter)");
    }
    let kept = kept
        .filter(|kept| asked.map.may_match_all_columns(&kept.columns))
        .map(|kept| fill_in_types_charsets_and_key(kept, asked, afterwards));
    let traced = afterwards
        .sketch
        .as_ref()
        .and_then(|sketch| sketch.infer_table_map_column_names(&asked.map));
    match (kept, traced) {
        (Some(kept), Some(traced)) if !agree => choose_columns_after_unlogged_alter(asked, kept, traced, afterwards),
        (Some(kept), _) => kept.into(),
        (None, Some(traced)) => traced,
        (None, None) => {
            let cause = "the table was later dropped, or was altered by a statement that is missing from the binlog";
            ResolvedColumns::with_unknown_columns(vec![None; asked.map.column_count()], None, cause)
        }
    }
}

/// Chooses the columns when an ALTER TABLE is missing from the binlog, and both the old and the new columns fit the
/// row's types.
fn choose_columns_after_unlogged_alter(
    asked: &MapWithoutColumnNames,
    kept: KeptTable,
    traced: ResolvedColumns,
    afterwards: &LaterTableChanges,
) -> ResolvedColumns {
    // Prefer the longer column list. The shorter list fits only if the remaining columns are assumed to be hidden.
    match kept.columns.len().cmp(&traced.table.columns.len()) {
        Ordering::Greater => return kept.into(),
        Ordering::Less => return traced,
        Ordering::Equal => {}
    }
    let id_changed = kept.read_as.is_some_and(|before| before.id != asked.id);
    // ALTER TABLE assigns a new table id. If the row and the ALTER fall in the same second, a single change of the id
    // shows which came first.
    match (afterwards.row_time, id_changed, afterwards.id_changes) {
        (Some(Ordering::Greater), ..) | (Some(Ordering::Equal), true, false) => traced,
        (Some(Ordering::Less), false, _) | (Some(Ordering::Equal), false, true) => kept.into(),
        _ => {
            let mut uncertain = traced
                .unreadable_reason
                .and_then(|unreadable_reason| unreadable_reason.columns)
                .unwrap_or_default();
            let mut columns = Vec::new();
            for (kept, traced) in kept.columns.into_iter().zip(traced.table.columns) {
                let is_same = kept.is_named(&traced.name);
                if !is_same {
                    uncertain.extend([kept.name.clone(), traced.name]);
                }
                columns.push(is_same.then_some(kept));
            }
            uncertain.sort();
            uncertain.dedup();
            ResolvedColumns::with_unknown_columns(
                columns,
                Some(uncertain),
                "an ALTER TABLE that is missing from the binlog may have run before or after the row was written",
            )
        }
    }
}

/// Adds the facts that DDL does not state: a charset inherited from the schema, and a unique key that serves as the
/// primary key.
fn fill_in_types_charsets_and_key(
    mut kept: KeptTable,
    asked: &MapWithoutColumnNames,
    afterwards: &LaterTableChanges,
) -> KeptTable {
    let sketch = afterwards.sketch.as_ref();
    let is_current = afterwards.row_time.is_some_and(Ordering::is_ge);
    let has_key = kept.columns.iter().any(|column| column.key);
    kept.charset = kept.charset.or_else(|| sketch?.charset.clone());
    for (index, column) in kept.columns.iter_mut().enumerate() {
        let present = sketch.and_then(|sketch| sketch.unchanged_column(&column.name));
        if let Some(present) = present.filter(|present| asked.map.may_match_column(index, present)) {
            if is_current || column.lacks_type() || column.lacks_charset() {
                column.column_type.clone_from(&present.column_type);
                column.charset.clone_from(&present.charset);
            }
            if is_current || !has_key {
                column.key = present.key;
            }
        }
        if column.lacks_charset() && !column.lacks_type() {
            let mut with_default = column.clone();
            with_default.charset = kept.charset.clone().or_else(|| afterwards.schema_charset.clone());
            if with_default.charset.is_some() && asked.map.may_match_column(index, &with_default) {
                *column = with_default;
            }
        }
    }
    kept
}
