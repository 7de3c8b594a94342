//! Refuses an event that is due later. Its poller would have waited, and tailpost has no timer.

mod rule;

use std::sync::Arc;

use jiff::Timestamp;
use tailpost_config::column_names::is_due_time_name;
use tailpost_config::pipeline::{DueField, OutboxConfig, column_names_match_loosely, find_column};
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{Checkpoint, ClockOffsets};
use tailpost_core::row::Table;
use tailpost_time::time_format::TimeFormat;

use self::rule::{EventTimes, FieldTime};
use super::OutboxChange;
use crate::error::EventProblem;
use crate::field::{EventFields, FieldRegistry, FieldSlot, FieldValue, field_text_or_error};
use crate::table_cache::TableCache;
use crate::{AnyProcessor, ProcessorChain};

/// An application that keeps inventing prefixes must not fill the checkpoint.
const MAX_CLOCKS: usize = 10_000;

#[derive(Debug)]
pub(super) struct DueTimeCheck {
    due: DueFields,
    /// The name of the field with the time at which an event was written.
    created: String,
    /// The slot of the creation time; `None` unless a setting reads that field.
    created_slot: Option<FieldSlot>,
    form: TimeFormat,
    /// The offsets in the checkpoint from which this run began; `None` before the first batch.
    saved_clocks: Option<Arc<ClockOffsets>>,
    clocks: ClockOffsets,
}

#[derive(Debug)]
enum DueFields {
    None,
    Named(FieldSlot),
    /// The indexes of each table's due-time columns. A column that the record carries is left out, because consumers wait.
    ByName(TableCache<Vec<usize>>),
}

impl ProcessorChain {
    /// Takes the clocks' offsets of earlier runs from the first checkpoint that it gets, and adds this run's offsets to each
    /// one. Otherwise a restart would take the delay of a refused event for an offset.
    pub fn exchange_clock_offsets(&mut self, checkpoint: &mut Checkpoint) {
        for processor in &mut self.processors {
            if let AnyProcessor::Outbox(outbox) = processor {
                outbox.due_time.exchange_clock_offsets(checkpoint);
            }
        }
    }
}

impl DueTimeCheck {
    pub(super) fn new(config: &OutboxConfig, names: &mut FieldRegistry) -> Self {
        let created = config.columns.timestamp.as_ref();
        let created = created.map_or(Table::CREATED_AT, |column| column.name.as_str());
        let is_read = names.names().iter().any(|name| name == created);
        Self {
            due: match &config.columns.due_at {
                DueField::Named(named) => DueFields::Named(names.register_names(named)),
                // A layout says itself which messages are scheduled.
                DueField::ByName if config.layout.is_none() => DueFields::ByName(TableCache::default()),
                DueField::ByName | DueField::None => DueFields::None,
            },
            created: created.to_owned(),
            created_slot: is_read.then(|| names.register_name(created)),
            form: TimeFormat {
                unit: None,
                ..config.timestamp_unit_and_zone()
            },
            saved_clocks: None,
            clocks: ClockOffsets::new(),
        }
    }

    fn exchange_clock_offsets(&mut self, checkpoint: &mut Checkpoint) {
        let Some(reader) = &mut checkpoint.history.reader else {
            return;
        };
        self.saved_clocks
            .get_or_insert_with(|| Arc::clone(&reader.outboxes.clock_offsets));
        if !self.clocks.is_empty() {
            Arc::make_mut(&mut Arc::make_mut(reader).outboxes.clock_offsets).extend(self.clocks.clone());
        }
    }

    #[inline]
    pub(super) fn require_due(
        &mut self,
        event: &ChangeEvent,
        change: OutboxChange<'_>,
        fields: &EventFields<'_>,
        names: &FieldRegistry,
    ) -> Result<(), EventProblem> {
        let of_message;
        // The name and the value of each due time, and whether its type says that it is in UTC.
        let due_times = match (&mut self.due, event.change.inserted_row()) {
            (DueFields::None, _) => return Ok(()),
            (DueFields::Named(slot), _) => {
                let is_in_utc = fields.column(*slot).is_some_and(|(_, column)| column.is_instant());
                vec![(names.name(*slot), fields.field(*slot), is_in_utc)]
            }
            (DueFields::ByName(tables), Some((table, row))) => {
                let is_due_time = |at: &usize| {
                    is_due_time_name(&table.columns[*at].name) && !names.names().contains(&table.columns[*at].name)
                };
                let indexes = tables.find_or_compute(table, || (0..table.columns.len()).filter(is_due_time).collect());
                Vec::from_iter(indexes.iter().filter_map(|at| {
                    let (column, value) = table.columns.get(*at).zip(row.values.get(*at))?;
                    Some((
                        column.name.as_str(),
                        FieldValue::from_cell(value, column.kind),
                        column.is_instant(),
                    ))
                }))
            }
            (DueFields::ByName(_), None) => {
                of_message = fields.unread_fields(is_due_time_name);
                Vec::from_iter(of_message.iter().map(|(name, value)| (name.as_str(), *value, false)))
            }
        };
        for (name, value, is_in_utc) in due_times {
            let Some(text) = field_text_or_error(value, name)? else {
                continue;
            };
            let is_later = match self.parse_time(text.as_str(), is_in_utc) {
                Some(due) => self.is_due_later(due, event, change, fields),
                None => text.as_str() == "infinity",
            };
            if is_later {
                return Err(EventProblem::DueLater { field: name.to_owned() });
            }
        }
        Ok(())
    }

    fn is_due_later(
        &mut self,
        due: FieldTime,
        event: &ChangeEvent,
        change: OutboxChange<'_>,
        fields: &EventFields<'_>,
    ) -> bool {
        let committed = Timestamp::from_microsecond(event.commit_time_us).ok();
        let times = EventTimes {
            due,
            created: self.find_creation_time(event, fields),
            committed: committed.filter(|_| !event.position.is_backfilled()),
            now: Timestamp::now(),
        };
        if !due.is_local {
            return times.is_due_later(&mut None);
        }
        let outbox = change.outbox_name();
        let saved = || self.saved_clocks.as_ref()?.get(&outbox);
        let known = self.clocks.get(&outbox).or_else(saved).copied();
        let mut clock = known;
        let is_later = times.is_due_later(&mut clock);
        let count = self
            .clocks
            .len()
            .max(self.saved_clocks.as_ref().map_or(0, |saved| saved.len()));
        if let Some(clock) = clock.filter(|_| known.is_some() || count < MAX_CLOCKS) {
            self.clocks.insert(outbox, clock);
        }
        is_later
    }

    fn find_creation_time(&self, event: &ChangeEvent, fields: &EventFields<'_>) -> Option<FieldTime> {
        let (value, is_in_utc) = match (event.change.inserted_row(), self.created_slot) {
            (Some((table, row)), _) => {
                let at = find_column(table, &self.created)?;
                let column = table.columns.get(at)?;
                (
                    FieldValue::from_cell(row.values.get(at)?, column.kind),
                    column.is_instant(),
                )
            }
            (None, Some(slot)) => (fields.field(slot), false),
            (None, None) => {
                let mut found = fields.unread_fields(|name| column_names_match_loosely(name, &self.created));
                (found.pop()?.1, false)
            }
        };
        self.parse_time(value.text().ok()??.as_str(), is_in_utc)
    }

    fn parse_time(&self, text: &str, is_in_utc: bool) -> Option<FieldTime> {
        let micros = if is_in_utc { &TimeFormat::UTC } else { &self.form }.parse_epoch_micros(text.as_bytes())?;
        let has_zone =
            is_in_utc || self.form.zone.is_some() || text.parse::<f64>().is_ok() || text.parse::<Timestamp>().is_ok();
        Some(FieldTime {
            at: Timestamp::from_microsecond(micros).ok()?,
            is_local: !has_zone,
        })
    }
}
