//! Finds the column names for a table map by querying information_schema and reading other parts of the binlog.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use tailpost_core::event::UnreadableReason;
use tailpost_core::position::{BinlogCoordinates, CheckpointTables, KeptTable, LogCoordinates, TableId};
use tailpost_core::report::{Failure, RecoveryAction, log_failure};
use tailpost_source::select::ChangeSelector;

use super::choose_columns::{LaterTableChanges, choose_tracked_or_inferred_columns};
use super::log_reader::LogReader;
use super::scan::DdlScan;
use super::schema::{SchemaConnection, TablePresence};
use super::undo_ddl::{InferredColumns, ddl_source_and_target_tables, undo_ddl_statements};
use super::{MapWithoutColumnNames, ResolvedColumns, apply_ddl};
use crate::connection::endpoint::MysqlEndpoint;
use crate::error::MysqlError;
use crate::sql::ddl::Ddl;

/// Finds column names for the table maps of one stream, which must come in binlog order. Caches its binlog scans for
/// the next map.
#[derive(Debug)]
pub(crate) struct ColumnNameResolver {
    endpoint: MysqlEndpoint,
    selector: ChangeSelector,
    /// The cached scan of the binlog from a recent table map onward, and the position where the scan started.
    ahead: Option<(LogCoordinates, DdlScan)>,
    /// The tables' columns at the start of the cached scan. Covers only tables whose CREATE TABLE is still in the
    /// binlog.
    replayed: Option<CheckpointTables>,
}

/// A range of rows for which some column names cannot be determined.
#[derive(Debug)]
pub(crate) struct UnresolvableRows {
    pub table: String,
    pub unreadable_reason: UnreadableReason,
    pub from: BinlogCoordinates,
    /// The start position that skips these rows.
    pub behind: BinlogCoordinates,
}

impl ColumnNameResolver {
    pub(crate) fn new(endpoint: MysqlEndpoint, selector: ChangeSelector) -> Self {
        Self {
            endpoint,
            selector,
            ahead: None,
            replayed: None,
        }
    }

    /// Finds the column names for a table map. `kept` holds the columns that the stream has tracked up to this map.
    pub(crate) async fn resolve_columns(
        &mut self,
        asked: &MapWithoutColumnNames,
        mut kept: Option<KeptTable>,
    ) -> Result<ResolvedColumns, MysqlError> {
        let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
        let present = catalog.query_table(&asked.table).await?;
        catalog.close().await;
        let is_hidden = matches!(present, TablePresence::Hidden);
        let is_unchanged = |kept: &KeptTable| {
            is_hidden || matches!(&present, TablePresence::There(now) if now.table.columns == kept.columns)
        };
        let mut resolved =
            match kept.take_if(|kept| is_unchanged(kept) && asked.map.may_match_all_columns(&kept.columns)) {
                Some(kept) => kept.into(),
                // A missing privilege affects all future rows too, so fail instead of letting an error policy skip them.
                None if is_hidden => {
                    return Err(MysqlError::ColumnsHidden {
                        table: asked.table.clone(),
                    });
                }
                None => self.infer_columns_from_ddl_history(asked, kept).await?,
            };
        resolved.table.read_as = Some(TableId {
            file: asked.start.file_number(),
            id: asked.id,
        });
        Ok(resolved)
    }

    async fn infer_columns_from_ddl_history(
        &mut self,
        asked: &MapWithoutColumnNames,
        mut kept: Option<KeptTable>,
    ) -> Result<ResolvedColumns, MysqlError> {
        let (begin, mut scan) = match self.ahead.take() {
            Some((begin, scan)) if (begin..=scan.end.log_coordinates()).contains(&asked.start.log_coordinates()) => {
                (begin, scan)
            }
            _ => {
                tracing::info!(table = asked.table, from = %asked.start, "reading ahead in the binlog to learn the table's columns");
                self.replayed = None;
                (asked.start.log_coordinates(), DdlScan::new(asked.start.clone()))
            }
        };
        let afterwards = self.derive_past_columns_from_catalog(asked, &mut scan).await?;
        let fits_exactly = afterwards.sketch.as_ref().is_some_and(|sketch| {
            sketch.are_columns_fully_known() && sketch.infer_table_map_column_names(&asked.map).is_some()
        });
        if kept.is_none() && !(fits_exactly && afterwards.row_time.is_none_or(Ordering::is_gt)) {
            let mut tables = self.rebuild_tables_from_binlog_ddl(begin).await?;
            for (_, ddl) in scan.statements.iter().take(scan.ddl_count_before(asked)) {
                apply_ddl::apply_ddl(&mut tables, ddl);
            }
            kept = tables.remove(&asked.table);
            if kept.is_none() && fits_exactly && afterwards.row_time == Some(Ordering::Less) {
                tracing::warn!(
                    table = asked.table,
                    "the table was rebuilt or altered after these rows were written, and the binlog has no ALTER \
                     TABLE for that change: tailpost uses the table's current columns, which match the types in the \
                     rows"
                );
            }
        }
        self.ahead = Some((begin, scan));
        Ok(choose_tracked_or_inferred_columns(asked, kept, &afterwards))
    }

    /// Reads the current definition of the table and of its renamed or copied successors, then undoes the DDL since the
    /// table map.
    async fn derive_past_columns_from_catalog(
        &self,
        asked: &MapWithoutColumnNames,
        scan: &mut DdlScan,
    ) -> Result<LaterTableChanges, MysqlError> {
        let mut family = BTreeSet::from([asked.table.clone()]);
        loop {
            let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
            let snapshot = catalog.query_table_definitions(&family).await?;
            let schema_charset = catalog.query_schema_charset(&asked.table).await?;
            catalog.close().await;
            self.extend_ddl_scan_until(scan, snapshot.to).await?;
            let later = scan.statements.get(scan.ddl_count_before(asked)..).unwrap_or_default();
            let described = family.len();
            for (source, heir) in later.iter().filter_map(|(_, ddl)| ddl_source_and_target_tables(ddl)) {
                if family.contains(&source) {
                    family.insert(heir.clone());
                }
            }
            // DDL that ran while information_schema was queried may or may not show in the result, so query again.
            let is_concurrent = |(end, ddl): &(BinlogCoordinates, Ddl)| {
                end.log_coordinates() > snapshot.from && family.iter().any(|name| ddl.changes_table(name))
            };
            if family.len() > described || later.iter().any(is_concurrent) {
                continue;
            }
            let changed_s = snapshot.tables.get(&asked.table).and_then(|present| present.changed_s);
            let changed_s = changed_s.filter(|_| !later.iter().any(|(_, ddl)| ddl.changes_table(&asked.table)));
            let mut sketches: BTreeMap<_, InferredColumns> = snapshot
                .tables
                .into_iter()
                .map(|(name, present)| (name, present.table.into()))
                .collect();
            undo_ddl_statements(&mut sketches, later);
            return Ok(LaterTableChanges {
                sketch: sketches.remove(&asked.table),
                row_time: changed_s.map(|changed_s| asked.commit_time_us.div_euclid(1_000_000).cmp(&changed_s)),
                id_changes: scan.last_maps.get(&asked.table).is_some_and(|(id, _)| *id != asked.id),
                schema_charset,
            });
        }
    }

    async fn extend_ddl_scan_until(&self, scan: &mut DdlScan, until: LogCoordinates) -> Result<(), MysqlError> {
        if scan.end.log_coordinates() >= until {
            return Ok(());
        }
        scan.read_until(
            LogReader::open_at(&self.endpoint, &scan.end).await?,
            until,
            &self.selector,
        )
        .await
    }

    /// Replays all DDL from the oldest binlog file up to `until`, and returns the resulting tables.
    async fn rebuild_tables_from_binlog_ddl(&mut self, until: LogCoordinates) -> Result<CheckpointTables, MysqlError> {
        if let Some(tables) = &self.replayed {
            return Ok(tables.clone());
        }
        let mut catalog = SchemaConnection::connect(&self.endpoint).await?;
        let files = catalog.query_binlog_files().await?;
        catalog.close().await;
        let mut tables = CheckpointTables::new();
        for file_end in files {
            let mut scan = DdlScan::new(BinlogCoordinates {
                pos: BinlogCoordinates::FILE_START,
                ..file_end.clone()
            });
            match self
                .extend_ddl_scan_until(&mut scan, until.min(file_end.log_coordinates()))
                .await
            {
                Ok(()) => scan
                    .statements
                    .iter()
                    .for_each(|(_, ddl)| apply_ddl::apply_ddl(&mut tables, ddl)),
                // The binlog file was purged in the meantime, or was written under another `gtid_mode`.
                Err(error) if error.recovery_action() == RecoveryAction::Halt => {
                    log_failure!(
                        debug,
                        error = error,
                        "cannot search an old binlog file for DDL statements"
                    );
                    tables.clear();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.replayed.insert(tables).clone())
    }

    /// Finds the rows between two binlog positions whose column names a first start could not determine.
    /// `None` if the binlog has too many table maps to tell.
    pub(crate) async fn find_rows_with_unknown_columns(
        &mut self,
        from: BinlogCoordinates,
        until: LogCoordinates,
    ) -> Result<Option<Vec<UnresolvableRows>>, MysqlError> {
        let begin = from.log_coordinates();
        let mut scan = DdlScan::new(from);
        self.extend_ddl_scan_until(&mut scan, until).await?;
        if scan.maps.len() >= super::scan::MAX_MAPS {
            return Ok(None);
        }
        let maps = scan.maps.clone();
        let statements = scan.statements.clone();
        let end = scan.end.clone();
        let counts: Vec<usize> = maps.iter().map(|map| scan.ddl_count_before(map)).collect();
        self.ahead = Some((begin, scan));
        let mut tables = CheckpointTables::new();
        let mut applied = 0;
        let mut flawed = Vec::new();
        for (index, (asked, count)) in maps.iter().zip(counts).enumerate() {
            statements
                .iter()
                .take(count)
                .skip(applied)
                .for_each(|(_, ddl)| apply_ddl::apply_ddl(&mut tables, ddl));
            applied = count;
            let ResolvedColumns {
                table,
                unreadable_reason,
            } = self.resolve_columns(asked, tables.get(&asked.table).cloned()).await?;
            let Some(unreadable_reason) = unreadable_reason else {
                tables.insert(asked.table.clone(), table);
                continue;
            };
            let next_map = maps.iter().skip(index + 1).find(|next| next.table == asked.table);
            let behind = next_map.map_or(&end, |next| &next.start).clone();
            flawed.push(UnresolvableRows {
                table: asked.table.clone(),
                unreadable_reason,
                from: asked.start.clone(),
                behind,
            });
        }
        Ok(Some(flawed))
    }
}
