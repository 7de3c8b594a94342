//! Undoes DDL on a table's current definition to find its columns at the time of an older row.
//!
//! ADD and RENAME can be undone exactly. Dropping or moving a column does not tell its old place, and MODIFY does not
//! tell its old type. The column types in the row's table map resolve most of these cases.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_binlog::rows::TableMap;
use tailpost_core::position::{BinlogCoordinates, DescribedColumn, KeptTable};

use super::ResolvedColumns;
use crate::sql::ddl::{AlterClause, Ddl, split_schema_and_table};

/// The facts that are certain about a table's former columns.
#[derive(Debug, Clone)]
pub(super) struct InferredColumns {
    /// The columns whose order relative to each other is known.
    ordered: Vec<FormerColumn>,
    /// The columns whose place in the table is unknown.
    loose: Vec<FormerColumn>,
    pub(super) charset: Option<String>,
    /// The binlog position after the earliest statement that made the column order uncertain.
    risk: Option<BinlogCoordinates>,
}

#[derive(Debug, Clone)]
struct FormerColumn {
    column: DescribedColumn,
    /// Whether the column was redefined later, so that `column` has the newer type.
    is_redefined: bool,
    /// Whether the column may not have existed, because a statement used IF EXISTS or IF NOT EXISTS.
    is_optional: bool,
}

impl From<DescribedColumn> for FormerColumn {
    fn from(column: DescribedColumn) -> Self {
        Self {
            column,
            is_redefined: false,
            is_optional: false,
        }
    }
}

impl From<KeptTable> for InferredColumns {
    fn from(table: KeptTable) -> Self {
        Self {
            ordered: table.columns.into_iter().map(FormerColumn::from).collect(),
            loose: Vec::new(),
            charset: table.charset,
            risk: None,
        }
    }
}

/// If the statement gives one table's columns to another table, returns the names of the source and the target.
pub(super) fn ddl_source_and_target_tables(ddl: &Ddl) -> Option<(String, &String)> {
    match ddl {
        Ddl::Rename { from, to } => Some((from.clone(), to)),
        Ddl::CreateLike { table, source } => Some((source.clone(), table)),
        // pt-online-schema-change creates `_t_new` from the text of SHOW CREATE TABLE t, and alters it afterwards.
        Ddl::Create { table, .. } => {
            let (schema, name) = split_schema_and_table(table);
            Some((
                format!("{schema}.{}", name.strip_prefix('_')?.strip_suffix("_new")?),
                table,
            ))
        }
        _ => None,
    }
}

/// Undoes DDL statements, newest first. `statements` lists them oldest first, each with its end position in the binlog.
pub(super) fn undo_ddl_statements(
    sketches: &mut BTreeMap<String, InferredColumns>,
    statements: &[(BinlogCoordinates, Ddl)],
) {
    let mut copied = BTreeSet::new();
    for (place, ddl) in statements.iter().rev() {
        if let Ddl::CopyTrigger { table } = ddl {
            copied.insert(table);
        }
        if let Ddl::Alter { table, clauses } = ddl {
            let before = sketches
                .remove(table)
                .and_then(|after| after.undo_alter(clauses, place));
            sketches.extend(before.map(|before| (table.clone(), before)));
            continue;
        }
        let inherited = ddl_source_and_target_tables(ddl).and_then(|(source, heir)| {
            let sketch = match ddl {
                Ddl::Create { .. } if copied.remove(&source) => {
                    let mut created = BTreeMap::new();
                    super::apply_ddl::apply_ddl(&mut created, ddl);
                    created.remove(heir)?.into()
                }
                Ddl::Create { .. } => return None,
                _ => sketches.remove(heir)?,
            };
            Some((source, sketch))
        });
        sketches.retain(|name, _| !ddl.changes_table(name));
        if let Some((source, sketch)) = inherited {
            sketches.entry(source).or_insert(sketch);
        }
    }
}

/// A state of the search for the column order: how many `ordered` and how many `loose` columns are already placed.
type PlacedColumnCounts = (usize, usize);

impl InferredColumns {
    /// Returns the columns before an ALTER TABLE, or `None` if the statement cannot have produced the current columns.
    fn undo_alter(self, clauses: &[AlterClause], place: &BinlogCoordinates) -> Option<Self> {
        let has = |name: &str| self.all_columns().any(|former| former.column.is_named(name));
        if clauses
            .iter()
            .filter_map(column_produced_by_clause)
            .any(|(name, is_certain)| is_certain && !has(name))
        {
            return None;
        }
        let mut before = Self {
            ordered: Vec::new(),
            loose: Vec::new(),
            ..self.clone()
        };
        for (index, former) in self.all_columns().enumerate() {
            let mut former = former.clone();
            let mut is_loose = index >= self.ordered.len();
            match clauses
                .iter()
                .find(|clause| column_produced_by_clause(clause).is_some_and(|(name, _)| former.column.is_named(name)))
            {
                Some(AlterClause::Add { if_missing: false, .. }) => continue,
                Some(AlterClause::Add { .. }) => {
                    former.is_optional = true;
                    before.risk = Some(place.clone());
                }
                Some(AlterClause::Rename { name, .. }) => former.column.name.clone_from(name),
                Some(AlterClause::Redefine { name, definition, .. }) => {
                    former.column.name.clone_from(name);
                    former.is_redefined = true;
                    if !definition.column.lacks_charset() {
                        forget_charset(&mut former.column);
                    }
                    if definition.place.is_some() {
                        is_loose = true;
                        before.risk = Some(place.clone());
                    }
                }
                _ => {}
            }
            if is_loose {
                &mut before.loose
            } else {
                &mut before.ordered
            }
            .push(former);
        }
        for clause in clauses {
            match clause {
                AlterClause::Drop { name, if_exists } => {
                    // This DROP removed the column, so a later DROP IF EXISTS of the same name had no effect.
                    before.loose.retain(|former| !former.column.is_named(name));
                    before.loose.push(FormerColumn {
                        is_optional: *if_exists,
                        ..DescribedColumn::untyped(name.clone()).into()
                    });
                    before.risk = Some(place.clone());
                }
                AlterClause::DefaultCharset(_) => before.charset = None,
                AlterClause::ConvertTo(_) => {
                    before.charset = None;
                    before
                        .ordered
                        .iter_mut()
                        .chain(&mut before.loose)
                        .for_each(|former| forget_charset(&mut former.column));
                }
                _ => {}
            }
        }
        Some(before)
    }

    fn all_columns(&self) -> impl Iterator<Item = &FormerColumn> {
        self.ordered.iter().chain(&self.loose)
    }

    /// Whether the place and type of every column are known.
    pub(super) fn are_columns_fully_known(&self) -> bool {
        self.risk.is_none()
            && self
                .all_columns()
                .all(|former| !former.is_redefined && !former.column.lacks_charset())
    }

    /// Returns the column with this name, unless it was moved or redefined.
    pub(super) fn unchanged_column(&self, name: &str) -> Option<&DescribedColumn> {
        let unchanged = self.ordered.iter().filter(|former| !former.is_redefined);
        unchanged
            .map(|former| &former.column)
            .find(|column| column.is_named(name))
    }

    /// Whether the table may have had columns with these names, in this order.
    pub(super) fn is_consistent_with(&self, columns: &[DescribedColumn]) -> bool {
        let index = |former: &FormerColumn| columns.iter().position(|column| column.is_named(&former.column.name));
        self.all_columns()
            .all(|former| former.is_optional || index(former).is_some())
            && self.all_columns().filter_map(index).count() == columns.len()
            && self.ordered.iter().filter_map(index).is_sorted()
    }

    /// Names the columns of a table map. Returns `None` if no order of the columns fits the map's types.
    pub(super) fn infer_table_map_column_names(&self, map: &TableMap) -> Option<ResolvedColumns> {
        let mut visible_counts = (1..=map.column_count())
            .rev()
            .filter(|count| map.may_have_only_hidden_columns_from(*count));
        let candidates = visible_counts.find_map(|count| self.possible_former_columns_by_index(map, count))?;
        let all: Vec<&FormerColumn> = self.all_columns().collect();
        let mut uncertain = BTreeSet::new();
        let mut columns = Vec::new();
        for (index, candidates) in candidates.iter().enumerate() {
            let candidates: Vec<_> = candidates.iter().filter_map(|candidate| all.get(*candidate)).collect();
            columns.push(match candidates[..] {
                [only] if only.is_redefined => Some(map.column_before_alter(index, &only.column)),
                [only] => Some(only.column.clone()),
                _ => {
                    uncertain.extend(candidates.iter().map(|former| former.column.name.clone()));
                    None
                }
            });
        }
        Some(match self.risk.as_ref().filter(|_| !uncertain.is_empty()) {
            Some(place) => {
                let cause =
                    format!("the ALTER TABLE that ends at {place} does not show the previous order of the columns");
                ResolvedColumns::with_unknown_columns(columns, Some(uncertain.into_iter().collect()), &cause)
            }
            None => KeptTable {
                columns: columns.into_iter().collect::<Option<_>>()?,
                charset: self.charset.clone(),
                read_as: None,
            }
            .into(),
        })
    }

    /// For each of the table map's first `count` columns, returns the possible former columns, as indexes into
    /// [`Self::all_columns`].
    fn possible_former_columns_by_index(&self, map: &TableMap, count: usize) -> Option<Vec<BTreeSet<usize>>> {
        // Forward pass: collect the search states that are reachable before each column.
        let mut reached = vec![BTreeSet::from([(0, 0)])];
        for index in 0..count {
            let steps = reached
                .last()?
                .iter()
                .flat_map(|used| self.possible_former_columns_at_index(map, index, *used));
            reached.push(steps.map(|(_, next)| next).collect());
        }
        // Backward pass: keep only the steps that lead to a final state in which every required column is placed.
        let required_loose = self.loose.iter().filter(|former| !former.is_optional).count();
        let mut good = reached.pop()?;
        good.retain(|(ordered, loose)| {
            *loose >= required_loose && self.ordered.iter().skip(*ordered).all(|former| former.is_optional)
        });
        let mut candidates = Vec::new();
        for (index, states) in reached.into_iter().enumerate().rev() {
            let steps = states.into_iter().flat_map(|used| {
                self.possible_former_columns_at_index(map, index, used)
                    .into_iter()
                    .map(move |step| (used, step))
            });
            let (before, columns) = steps
                .filter(|(_, (_, next))| good.contains(next))
                .map(|(used, (column, _))| (used, column))
                .unzip();
            good = before;
            candidates.push(columns);
        }
        candidates.reverse();
        (!good.is_empty()).then_some(candidates)
    }

    /// Returns the former columns that can be at `index` in the table map, each with the next search state.
    fn possible_former_columns_at_index(
        &self,
        map: &TableMap,
        index: usize,
        (ordered, loose): PlacedColumnCounts,
    ) -> Vec<(usize, PlacedColumnCounts)> {
        let mut steps = Vec::new();
        if loose < self.loose.len() {
            steps.extend((0..self.loose.len()).map(|which| (self.ordered.len() + which, (ordered, loose + 1))));
        }
        for (which, former) in self.ordered.iter().enumerate().skip(ordered) {
            if former.is_redefined || map.may_match_column(index, &former.column) {
                steps.push((which, (which + 1, loose)));
            }
            if !former.is_optional {
                break;
            }
        }
        steps
    }
}

/// Returns the name of the column that a clause produces, and whether that column certainly exists afterwards.
fn column_produced_by_clause(clause: &AlterClause) -> Option<(&str, bool)> {
    match clause {
        AlterClause::Add { definition, .. } => Some((&definition.column.name, true)),
        AlterClause::Redefine {
            definition, if_exists, ..
        } => Some((&definition.column.name, !if_exists)),
        AlterClause::Rename { to, if_exists, .. } => Some((to, !if_exists)),
        _ => None,
    }
}

fn forget_charset(column: &mut DescribedColumn) {
    if let Some(charset) = &mut column.charset {
        DescribedColumn::UNKNOWN.clone_into(charset);
    }
}
