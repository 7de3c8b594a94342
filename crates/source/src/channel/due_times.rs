//! Warns once of an outbox row that is due later. Its poller would have waited, and tailpost has no timer.

use std::collections::BTreeMap;
use std::sync::Arc;

use tailpost_config::pipeline::find_column;
use tailpost_config::{OutboxFields, lowercase_alphanumerics};
use tailpost_core::batch::LogBatch;
use tailpost_core::event::SelectedAs;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_core::row::Table;
use tailpost_core::time::future::{DELAY_NAMES, is_due_later};
use tailpost_core::time::time_format::TimeFormat;

#[derive(Debug, Default)]
pub(crate) struct DueTimeWatch {
    pub(crate) fields: OutboxFields,
    /// The tables that were seen, by the addresses of their descriptions.
    tables: BTreeMap<usize, DueColumns>,
    has_warned: bool,
}

#[derive(Debug)]
struct DueColumns {
    /// Keeps another table from getting this address.
    _description: Arc<Table>,
    due: Vec<usize>,
    written: Option<usize>,
    form: TimeFormat,
}

impl DueColumns {
    fn new(table: &Arc<Table>, fields: &OutboxFields) -> Self {
        let own = fields.fields_for_table(table);
        let holds_event_back = |at: &usize| {
            let name = lowercase_alphanumerics(&table.columns[*at].name);
            // A library's scheduled message becomes a dead letter.
            own.layout.is_none() && DELAY_NAMES.split(' ').any(|part| name.contains(part))
        };
        Self {
            _description: Arc::clone(table),
            due: Vec::from_iter((0..table.columns.len()).filter(holds_event_back)),
            written: find_column(table, own.time_column),
            form: TimeFormat {
                unit: None,
                ..own.time_form
            },
        }
    }
}

impl DueTimeWatch {
    const MAX_TABLES: usize = 10_000;

    pub(crate) fn warn_of_row_that_is_due_later(&mut self, batch: &LogBatch) {
        if self.tables.len() > Self::MAX_TABLES {
            self.tables.clear();
        }
        for event in batch
            .events
            .iter()
            .filter(|event| event.selection == SelectedAs::Outbox)
        {
            let Some((table, row)) = event.change.inserted_row().filter(|_| !self.has_warned) else {
                continue;
            };
            let known = self.tables.entry(Arc::as_ptr(table).addr());
            let known = known.or_insert_with(|| DueColumns::new(table, &self.fields));
            let cell = |at: usize| Some(&row.values.get(at)?.bytes()?[..]);
            let is_ahead = |due| is_due_later(due, known.written.and_then(cell), &known.form, event.commit_time_us);
            if let Some(at) = known.due.iter().find(|at| cell(**at).is_some_and(is_ahead)) {
                let text = diagnosis!(
                    "a row of `{}.{}` is sent now, although its `{}` lies ahead; further such rows are not logged",
                    table.schema,
                    table.name,
                    table.columns[*at].name
                );
                log_failure!(
                    warn,
                    text.with_remedy("write such rows when they are due: see docs/operate/scheduled-events.md")
                );
                self.has_warned = true;
            }
        }
    }
}
