//! Collects the DDL statements and the table maps without column names from a range of the binlog.

use std::collections::HashMap;

use tailpost_binlog::events::BinlogEvent;
use tailpost_binlog::rows::{TableMap, TableMapFlavor};
use tailpost_core::position::{BinlogCoordinates, LogCoordinates};
use tailpost_source::select::ChangeSelector;

use super::MapWithoutColumnNames;
use super::log_reader::LogReader;
use crate::error::MysqlError;
use crate::sql::ddl::{Ddl, DdlDialect, fold_name_case, split_schema_and_table};
use crate::sql::statement::Statement;

/// These two limits bound the memory of a binlog scan.
const MAX_STATEMENTS: usize = 200_000;
pub(super) const MAX_MAPS: usize = 20_000;

#[derive(Debug)]
pub(super) struct DdlScan {
    /// The position where the next read continues.
    pub(super) end: BinlogCoordinates,
    /// The DDL statements in the pipeline's schemas, each with its end position.
    pub(super) statements: Vec<(BinlogCoordinates, Ddl)>,
    /// The first table map of each selected table, and the first after each change of the table's id or column types.
    pub(super) maps: Vec<MapWithoutColumnNames>,
    /// The table id and the raw bytes of the latest table map of each selected table.
    pub(super) last_maps: HashMap<String, (u64, Vec<u8>)>,
}

impl DdlScan {
    pub(super) fn new(from: BinlogCoordinates) -> Self {
        Self {
            end: from,
            statements: Vec::new(),
            maps: Vec::new(),
            last_maps: HashMap::new(),
        }
    }

    /// Reads up to `until`, or to the binlog's end if that comes first.
    pub(super) async fn read_until(
        &mut self,
        mut reader: LogReader,
        until: LogCoordinates,
        selector: &ChangeSelector,
    ) -> Result<(), MysqlError> {
        let mut dialect = DdlDialect {
            name_case: selector.name_case(),
            ..DdlDialect::default()
        };
        let mut flavor = TableMapFlavor::MySql;
        let mut start = self.end.clone();
        let mut commit_time_us = 0;
        while let Some((header, event)) = reader.next_event().await? {
            if let Some(transaction) = reader.transaction_started_by(&header, &event) {
                if transaction.start.log_coordinates() >= until {
                    self.end = transaction.start;
                    return Ok(());
                }
                (start, commit_time_us) = (transaction.start, transaction.commit_time_us);
            }
            match event {
                BinlogEvent::FormatDescription(format) => {
                    dialect.is_mariadb = format.mariadb;
                    flavor = TableMapFlavor::from_server_version(&format.server_version, format.mariadb);
                }
                BinlogEvent::Query(query)
                    if matches!(Statement::parse(&query.text, &query.schema), Ok(Statement::Other)) =>
                {
                    let is_near = |table: &&str| selector.may_select_tables_in_schema(split_schema_and_table(table).0);
                    let all = Ddl::parse_query_event(&header, &query, dialect).into_iter();
                    let near =
                        all.filter(|ddl| matches!(ddl, Ddl::DropSchema { .. }) || ddl.tables().iter().any(is_near));
                    self.statements.extend(near.map(|ddl| (reader.place.clone(), ddl)));
                    if self.statements.len() > MAX_STATEMENTS {
                        return Err(MysqlError::TooMuchDdl { limit: MAX_STATEMENTS });
                    }
                }
                // Ignore a table map that cannot be parsed here. The main stream reports the error.
                BinlogEvent::TableMap(event) => {
                    let selected = TableMap::parse_table_name(&event.body)
                        .ok()
                        .filter(|(schema, name)| selector.table_role(schema, name).is_some());
                    let Some((schema, name)) = selected else { continue };
                    let table = fold_name_case(&format!("{schema}.{name}"), dialect.name_case);
                    let id = event.table_id;
                    if self
                        .last_maps
                        .get(&table)
                        .is_some_and(|last| last.0 == id && last.1 == event.body)
                    {
                        continue;
                    }
                    self.last_maps.insert(table.clone(), (id, event.body.to_vec()));
                    if let Ok(map) = TableMap::parse(&event.body, flavor)
                        && !map.has_column_names()
                        && self.maps.len() < MAX_MAPS
                    {
                        self.maps.push(MapWithoutColumnNames {
                            table,
                            id,
                            map,
                            start: start.clone(),
                            pos: reader.place.pos,
                            commit_time_us,
                        });
                    }
                }
                _ => {}
            }
        }
        self.end = reader.place;
        Ok(())
    }

    /// Returns the number of DDL statements that came before a table map.
    pub(super) fn ddl_count_before(&self, asked: &MapWithoutColumnNames) -> usize {
        let place = LogCoordinates {
            offset: asked.pos,
            ..asked.start.log_coordinates()
        };
        self.statements
            .partition_point(|(end, _)| end.log_coordinates() <= place)
    }
}
