//! Decides whether a refill needs an operator, and predicts that for a later gap. This module does no I/O.
//!
//! Without an operator, each row that a refill sends must be an event of the gap or a repeat, and each key must get its
//! events in their order and end with the newest. Whatever the facts cannot show is a risk, and any risk halts.

use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_config::syntax::quantity::format_duration;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::bounds::MIN_SAFE_AGE;

/// The facts about an outbox that hold in every gap.
#[derive(Debug, Clone)]
pub struct OutboxTraits {
    pub name: String,
    pub words: &'static OutboxWords,
    pub has_event_ids: bool,
    /// Whether a counter, or columns that the file names, give the order of its rows.
    pub has_known_order: bool,
    /// Why even that order may be wrong.
    pub order_ambiguity: Option<Diagnosis>,
    /// Whether the server itself deletes its old rows.
    pub expires: bool,
}

/// The words and remedies that differ between the databases.
#[derive(Debug)]
pub struct OutboxWords {
    pub rows: &'static str,
    pub how_to_order: &'static str,
}

/// The rows that the refill of one gap would send from one outbox.
#[derive(Debug, Clone)]
pub struct RowsToRefill {
    pub traits: OutboxTraits,
    /// The columns of their order.
    pub order: String,
    pub count: u64,
    /// Whether these are all rows, because nothing shows which were read.
    pub are_all: bool,
    /// The rows that may be older than the pipeline's unbroken delivery.
    pub maybe_left_out: u64,
    /// The rows whose later events the cleanup may have deleted.
    pub maybe_outdated: u64,
    /// The rows that their library has marked as sent.
    pub marked_sent: u64,
    /// The keys that have several of these rows. They are counted only if the order is not known.
    pub keys_with_several: u64,
}

/// The reasons that hold for every outbox and every gap.
pub(crate) fn risks_about_pipeline(pipeline: &Pipeline) -> Option<String> {
    if pipeline.sink.is_exactly_once() {
        Some("a refill can duplicate events, in spite of `exactly_once`".to_owned())
    } else if pipeline.has_stateful_validation_rules() {
        Some("a refill can duplicate events, which breaks a `sequence` or `unique` rule".to_owned())
    } else {
        None
    }
}

impl OutboxTraits {
    /// Each doubt completes the sentence "the outbox ...".
    fn risks(&self) -> Vec<Diagnosis> {
        let risks = [
            (!self.has_event_ids).then_some(
                diagnosis!("has no id column, so redelivered events get new ids")
                    .with_remedy("name such a column in `columns.event_id`"),
            ),
            self.expires.then_some(
                diagnosis!("has a TTL index or a cap, which can delete undelivered documents")
                    .with_remedy("delete old documents in another way"),
            ),
        ];
        Vec::from_iter(risks.into_iter().flatten())
    }
}

impl RowsToRefill {
    /// Says what can go wrong if these rows are sent.
    pub(crate) fn risks(&self) -> Vec<String> {
        let OutboxTraits { name, words, .. } = &self.traits;
        let rows = |count| count_of(count, words.rows);
        let mut risks = Vec::from_iter(
            self.traits
                .risks()
                .iter()
                .map(|risk| format!("`{name}` {}", risk.cause())),
        );
        risks.extend(
            self.traits
                .order_ambiguity
                .iter()
                .map(|ambiguity| ambiguity.cause().to_owned()),
        );
        if let count @ 1.. = self.maybe_left_out {
            risks.push(format!(
                "{} of `{name}` may be from before the first start or an accepted gap, so consumers can get old \
                 events that the pipeline has left out",
                rows(count)
            ));
        }
        if let count @ 1.. = self.maybe_outdated {
            risks.push(format!(
                "the cleanup may have deleted the later events of {} of `{name}`, so a key can end on an old event",
                rows(count)
            ));
        }
        if let count @ 1.. = self.marked_sent {
            risks.push(format!(
                "`{name}` has {} that the library has marked as sent, and such rows give no events",
                rows(count)
            ));
        }
        if let (count @ 1.., false) = (self.keys_with_several, self.traits.has_known_order) {
            risks.push(format!(
                "no counter shows the order of `{name}`, so the events of {} can come in a wrong order",
                count_of(count, "keys")
            ));
        }
        risks
    }

    /// For example "17 rows of `shop.outbox`".
    pub(crate) fn describe_count(&self) -> String {
        let all = if self.are_all && self.count > 1 { "all " } else { "" };
        format!(
            "{all}{} of `{}`",
            count_of(self.count, self.traits.words.rows),
            self.traits.name
        )
    }
}

/// The facts that show what a later gap will bring for one outbox.
#[derive(Debug, Clone)]
pub struct OutboxOutlook {
    pub traits: OutboxTraits,
    /// The further risks that only its database knows. Each completes the sentence "the outbox ...".
    pub risks: Vec<Diagnosis>,
}

impl OutboxOutlook {
    /// Each doubt is a sentence about "it", so that equal tables can share a line.
    pub(crate) fn all_risks(&self, cleanup_age: Option<Duration>) -> Vec<Diagnosis> {
        let unordered = (!self.traits.has_known_order).then(|| {
            diagnosis!("has no counter that shows the order of its {}", self.traits.words.rows)
                .with_remedy(self.traits.words.how_to_order)
        });
        let early = cleanup_age.filter(|age| *age < MIN_SAFE_AGE).map(|_| {
            Diagnosis::from("is cleaned up so early that a key could end on an old event").with_remedy(format!(
                "set `cleanup.after` to {} or more",
                format_duration(MIN_SAFE_AGE)
            ))
        });
        let own = [unordered, early].into_iter().flatten();
        let all = own.chain(self.traits.risks()).chain(self.risks.clone());
        let all = all.map(|risk| diagnosis!("it {risk}"));
        Vec::from_iter(all.chain(self.traits.order_ambiguity.clone()))
    }
}

/// The facts about the evidence that an SQL table has in the worst ordinary gap: after a promotion or a restart.
#[derive(Debug, Clone, Copy, Default)]
pub struct TableEvidence<'a> {
    pub time_column: &'a str,
    /// The SQL type and default of a column that serves.
    pub good_time_type: &'a str,
    pub has_time: bool,
    /// Whether the server fills the time column, and that column has a zone.
    pub has_server_time: bool,
    pub has_had_past_times: bool,
    pub has_counter_key: bool,
    pub has_read_key: bool,
    /// Whether only the last row that was read can show that the server was not restored.
    pub needs_last_row: bool,
    pub may_lack_last_row: bool,
}

impl TableEvidence<'_> {
    pub fn risk(&self) -> Option<Diagnosis> {
        let knows_read_rows =
            self.has_server_time && !self.has_had_past_times || self.has_counter_key && self.has_read_key;
        let column = self.time_column;
        let remedy = if self.has_time {
            format!("change its column `{column}` to `{}`", self.good_time_type)
        } else {
            format!("give it the column `{column} {}`", self.good_time_type)
        };
        let (cause, remedy) = if self.needs_last_row && !self.has_time {
            (
                "has no time column, which must show after a restart that the server was not restored".to_owned(),
                remedy,
            )
        } else if !knows_read_rows && self.has_had_past_times && !self.has_counter_key {
            (
                format!("has had rows whose `{column}` lay in the past, so nothing shows which rows were read"),
                "let a counter of the server give its primary key".to_owned(),
            )
        } else if !knows_read_rows && self.has_counter_key {
            (
                "has had no event yet, so its counter cannot show which rows were read".to_owned(),
                format!("wait for its first event, or {remedy}"),
            )
        } else if !knows_read_rows {
            (
                "has neither a counter as its primary key nor a time of the server that shows which rows were read"
                    .to_owned(),
                remedy,
            )
        } else if self.needs_last_row && self.may_lack_last_row {
            (
                "may lack the last delivered row, which must show after a restart that the server was not restored"
                    .to_owned(),
                "wait for the next event, and keep the rows for longer than the time between two events".to_owned(),
            )
        } else {
            return None;
        };
        Some(Diagnosis::from(cause).with_remedy(remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn harmless() -> RowsToRefill {
        RowsToRefill {
            traits: OutboxTraits {
                name: "s.outbox".to_owned(),
                words: &OutboxWords {
                    rows: "rows",
                    how_to_order: "add a counter",
                },
                has_event_ids: true,
                has_known_order: true,
                order_ambiguity: None,
                expires: false,
            },
            order: "id".to_owned(),
            count: 9,
            are_all: true,
            maybe_left_out: 0,
            maybe_outdated: 0,
            marked_sent: 0,
            keys_with_several: 0,
        }
    }

    #[test]
    fn each_fact_that_can_do_harm_is_one_risk() {
        type Edit = fn(&mut RowsToRefill);
        let cases: [(Edit, Option<&str>); 9] = [
            (|_| {}, None),
            (
                |rows| rows.maybe_left_out = 3,
                Some("3 rows of `s.outbox` may be from before"),
            ),
            (|rows| rows.maybe_outdated = 3, Some("can end on an old event")),
            (|rows| rows.marked_sent = 3, Some("marked as sent")),
            (|rows| rows.traits.has_event_ids = false, Some("new ids")),
            (|rows| rows.traits.expires = true, Some("TTL index")),
            (|rows| rows.keys_with_several = 2, None),
            (|rows| rows.traits.has_known_order = false, None),
            (
                |rows| (rows.traits.has_known_order, rows.keys_with_several) = (false, 2),
                Some("2 keys can come in a wrong order"),
            ),
        ];
        for (edit, expected) in cases {
            let mut rows = harmless();
            edit(&mut rows);
            match (&rows.risks()[..], expected) {
                ([], None) => {}
                ([risk], Some(text)) if risk.contains(text) => {}
                (found, _) => panic!("{found:?}, expected {expected:?}"),
            }
        }
    }

    #[test]
    fn a_table_heals_with_a_time_of_the_server_or_with_a_counter_key_that_was_read() {
        type Edit = fn(&mut TableEvidence<'_>);
        let cases: [(Edit, Option<&str>); 9] = [
            (|_| {}, Some("has neither")),
            (|table| table.has_server_time = true, None),
            (|table| table.has_counter_key = true, Some("no event yet")),
            (|table| (table.has_counter_key, table.has_read_key) = (true, true), None),
            (
                |table| (table.has_server_time, table.has_had_past_times) = (true, true),
                Some("in the past"),
            ),
            (
                |table| (table.has_counter_key, table.has_read_key, table.has_had_past_times) = (true, true, true),
                None,
            ),
            (
                |table| (table.has_counter_key, table.has_read_key, table.has_time) = (true, true, false),
                Some("no time column"),
            ),
            (
                |table| (table.has_server_time, table.may_lack_last_row) = (true, true),
                Some("last delivered row"),
            ),
            (
                |table| (table.has_server_time, table.may_lack_last_row, table.needs_last_row) = (true, true, false),
                None,
            ),
        ];
        for (edit, expected) in cases {
            let mut table = TableEvidence {
                has_time: true,
                needs_last_row: true,
                ..TableEvidence::default()
            };
            edit(&mut table);
            match (table.risk(), expected) {
                (None, None) => {}
                (Some(risk), Some(text)) if risk.cause().contains(text) => {}
                (found, _) => panic!("{found:?}, expected {expected:?}"),
            }
        }
    }
}
