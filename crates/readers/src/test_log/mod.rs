//! Turns the events of a test file into the batches that a source would read from its database. Does no I/O.
//!
//! The selection and the layouts are the code of the real sources. Only the server is imitated, and the tests compare that
//! imitation with real servers.

mod json;
mod numbers;
mod positions;
mod sql_type;
mod table;
mod times;

use std::collections::BTreeMap;

use table::DeclaredTable;
use tailpost_config::ConfigError;
use tailpost_config::test_file::{TestCase, TestChange, TestEvent, TestFile, TestRow};
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{Change, ChangeEvent, ChangeOrigin, LogMessage, Operation, OversizedChange, SelectedAs};
use tailpost_core::position::{Checkpoint, DatabaseKind};
use tailpost_core::skip::{SkipCounts, SkipReason};
use tailpost_factories::sources;
use tailpost_source::layouts::LayoutUnpacker;
use tailpost_source::select::ChangeSelector;

pub struct TestLog<'f> {
    file: &'f TestFile,
    database: DatabaseKind,
    selector: ChangeSelector,
    /// The tables by their names in the test file.
    tables: BTreeMap<&'f str, DeclaredTable>,
}

struct LoggedChange {
    change: Change,
    origin: ChangeOrigin,
    selection: Result<SelectedAs, SkipReason>,
}

impl<'f> TestLog<'f> {
    pub fn new(file: &'f TestFile) -> Result<Self, ConfigError> {
        let (database, selector) = sources::of(&file.pipeline.source).select_test_events();
        let database = match database {
            DatabaseKind::Mysql if file.is_mariadb => DatabaseKind::Mariadb,
            other => other,
        };
        let mut tables = BTreeMap::new();
        for (name, written) in file.suite.tables.iter().filter(|_| database != DatabaseKind::Mongodb) {
            let table = DeclaredTable::new(name, &written.value, file, database);
            tables.insert(name.as_str(), table.map_err(|message| file.error_at(written, message))?);
        }
        Ok(Self {
            file,
            database,
            selector,
            tables,
        })
    }

    /// Returns one batch for each event of the test. Each event is a transaction of its own.
    pub fn batches(&self, test: &TestCase) -> Result<Vec<LogBatch>, ConfigError> {
        let events = test.events.iter().zip(1..);
        events
            .map(|(event, number)| {
                self.build_batch(&event.value, number)
                    .map_err(|message| self.file.error_at(event, message))
            })
            .collect()
    }

    fn build_batch(&self, event: &TestEvent, number: u32) -> Result<LogBatch, String> {
        let LoggedChange {
            change,
            origin,
            selection,
        } = self.build_logged_change(&event.change)?;
        let (before, position) = positions::start_and_event_positions(self.database, number, origin.name());
        let mut batch = LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: Checkpoint::without_history(before.after_event(&position)),
            more_follows: false,
        };
        let source = &self.file.pipeline.source;
        let bytes = change.byte_len() as u64;
        let limit = source.max_message_bytes();
        match selection {
            Err(reason) => batch.skipped.add(reason, 1),
            Ok(selection) => batch.events.push(ChangeEvent {
                position,
                commit_time_us: event
                    .commit_time
                    .unwrap_or(self.file.suite.commit_time)
                    .as_microsecond(),
                selection,
                change: if bytes > limit {
                    Change::Oversized(OversizedChange {
                        origin,
                        bytes,
                        limit,
                        outline: None,
                    })
                } else {
                    change
                },
                replicated_from: None,
                receipt: None,
            }),
        }
        if let Some(mut unpacker) = LayoutUnpacker::new(source.outbox_fields()) {
            unpacker.set_start_position(&before, None);
            unpacker.unpack_batch_rows_into_events(&mut batch);
        }
        Ok(batch)
    }

    fn build_logged_change(&self, written: &TestChange) -> Result<LoggedChange, String> {
        match written {
            TestChange::Message { .. } if self.database != DatabaseKind::Postgres => {
                Err("only PostgreSQL has messages: write `insert`".to_owned())
            }
            TestChange::Message { prefix, content } => {
                let selected = self.selector.selected_spelling(prefix);
                Ok(LoggedChange {
                    change: Change::Message(LogMessage {
                        prefix: selected.as_deref().unwrap_or(prefix).into(),
                        content: content.clone().into(),
                    }),
                    origin: ChangeOrigin::Prefix(prefix.clone()),
                    selection: selected.map(|_| SelectedAs::Outbox).ok_or(SkipReason::ForeignPrefix),
                })
            }
            TestChange::Row(row) => {
                let (mut change, schema, name) = self.build_row_change(row)?;
                let selection = match self.selector.table_role(&schema, &name) {
                    None => Err(SkipReason::UnlistedTable),
                    Some(SelectedAs::Table) => Ok(SelectedAs::Table),
                    Some(outbox) => self
                        .selector
                        .outbox_operation_skip_reason(row.operation)
                        .map_or(Ok(outbox), Err),
                };
                if let (Change::Row(change), Ok(SelectedAs::Outbox), Operation::Update) =
                    (&mut change, selection, row.operation)
                {
                    (change.before, change.after) = (None, None);
                }
                Ok(LoggedChange {
                    origin: ChangeOrigin::Table(format!("{schema}.{name}")),
                    change,
                    selection,
                })
            }
        }
    }

    /// Also returns the schema and the name of the row's table.
    fn build_row_change(&self, row: &TestRow) -> Result<(Change, String, String), String> {
        let unknown = || {
            format!(
                "table `{}` is not declared: add it to `tables`, with its column types",
                row.table
            )
        };
        let source = sources::of(&self.file.pipeline.source);
        let Some(documents) = source.as_document_store() else {
            let change = self
                .tables
                .get(row.table.as_str())
                .ok_or_else(unknown)?
                .build_change(row)?;
            let (schema, name) = (change.table.schema.clone(), change.table.name.clone());
            return Ok((Change::Row(change), schema, name));
        };
        let suite = &self.file.suite;
        let (_, table) = suite
            .tables
            .iter()
            .find(|(name, _)| **name == row.table)
            .ok_or_else(unknown)?;
        let (database, name) = row
            .table
            .split_once('.')
            .or(suite.database.as_deref().map(|database| (database, &*row.table)))
            .ok_or("the collection has no database: write `DATABASE.COLLECTION`, or set the key `database`")?;
        let change = documents.build_test_change((database, name), &table.value, row)?;
        Ok((change, database.to_owned(), name.to_owned()))
    }
}
