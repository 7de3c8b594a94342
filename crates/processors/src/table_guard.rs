//! Stops the events of a table whose columns do not suit the pipeline file.

use tailpost_config::OutboxFields;
use tailpost_config::pipeline::{Pipeline, ProcessorConfig, find_masked_column};
use tailpost_core::event::{Change, ChangeEvent, Operation, SelectedAs};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::Table;

use super::table_cache::TableCache;
use super::{AnyProcessor, ProcessorChain};

#[derive(Debug)]
pub(super) struct TableGuard {
    pub(super) fields: OutboxFields,
    /// The processors, if the keys of delivered rows are kept on a server. Otherwise it is empty.
    beside_shared_keys: Vec<ProcessorConfig>,
    faults: TableCache<Option<Diagnosis>>,
}

impl TableGuard {
    /// `None` for MongoDB, where each document has its own fields.
    pub(super) fn new(pipeline: &Pipeline) -> Option<Self> {
        let shares_keys = pipeline.tracks_delivered_rows() && pipeline.has_checkpoint_on_server();
        pipeline.source.has_fixed_columns().then(|| Self {
            fields: OutboxFields::for_leading_sink(pipeline),
            beside_shared_keys: if shares_keys {
                pipeline.processors.clone()
            } else {
                Vec::new()
            },
            faults: TableCache::default(),
        })
    }

    #[inline]
    fn find_fault(&mut self, event: &ChangeEvent) -> Option<&Diagnosis> {
        let change = match &event.change {
            Change::Unreadable(unreadable) if unreadable.reasons.iter().all(|reason| reason.is_layout_mismatch) => {
                &unreadable.change
            }
            change => change,
        };
        let Change::Row(row) = change else { return None };
        if row.table.columns.is_empty() || event.selection == SelectedAs::Outbox && row.operation != Operation::Insert {
            return None;
        }
        let compute = || {
            let fault = self.fields.find_table_fault(&row.table, event.selection);
            fault.or_else(|| {
                describe_exposed_key(&self.beside_shared_keys, &row.table)
                    .filter(|_| event.selection == SelectedAs::Outbox)
            })
        };
        self.faults.find_or_compute(&row.table, compute).as_ref()
    }
}

fn describe_exposed_key(processors: &[ProcessorConfig], table: &Table) -> Option<Diagnosis> {
    let key = table.columns.iter().filter(|column| table.keyed && column.key);
    let column = find_masked_column(processors, table, key.map(|column| &column.name))?;
    let text = diagnosis!(
        "a mask hides `{column}` of `{}.{}`, but `cleanup` and `marks` keep the rows' keys unmasked beside the checkpoint",
        table.schema,
        table.name
    );
    Some(text.with_remedy("give the outbox a primary key that needs no mask, or set `checkpoint: {type: file}`"))
}

impl ProcessorChain {
    /// The reason why the event's table halts the pipeline; `None` if there is none, or if a filter drops the event anyway.
    #[inline]
    pub fn find_table_fault(&mut self, event: &ChangeEvent) -> Option<Diagnosis> {
        let fault = self.guard.as_mut()?.find_fault(event)?.clone();
        for processor in &mut self.processors {
            if let AnyProcessor::Filter(filter) = processor {
                if !filter.keeps_event(event) && !filter.lacks_tested_column(event) {
                    return None;
                }
            } else if processor.takes(event) {
                break;
            }
        }
        Some(fault)
    }
}
