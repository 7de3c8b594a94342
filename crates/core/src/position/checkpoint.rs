//! A checkpoint: a position in the log, and what the pipeline knows about its past there. One write saves both.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::{
    BackfillPosition, ComparedOutboxes, EventPosition, Frontiers, Horizon, Horizons, IdCounters, InRowPosition,
    LogPosition, MongodbPosition, MysqlPosition, Position, PostgresPosition, ReaderIdentity, RecentOutboxes,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub position: Position,
    pub history: History,
}

/// Each part is `None` if an earlier version of tailpost or an operator made the checkpoint. That means unknown, and never
/// "no gap". Each batch carries a history, so the parts are shared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The pipeline that has read up to here, and the facts of its runs.
    #[serde(rename = "read_by", skip_serializing_if = "Option::is_none")]
    pub reader: Option<Arc<ReaderIdentity>>,
    /// Which rows a refill may leave out. `None` also if the pipeline's rows cannot fill a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub horizons: Option<Arc<Horizons>>,
    /// How far the rows of SQL outboxes were compared with the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared: Option<Arc<ComparedOutboxes>>,
    /// The last rows of the outboxes. They can include rows after the position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recent_rows: Option<Arc<RecentOutboxes>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id_counters: Option<Arc<IdCounters>>,
    /// `None` unless a sink has got beyond the position. Only the relay sets them, and no source sees them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub frontiers: Option<Arc<Frontiers>>,
}

impl Checkpoint {
    pub fn without_history(position: Position) -> Self {
        History::default().at(position)
    }

    pub fn without_frontiers(&self) -> Self {
        let mut checkpoint = self.clone();
        checkpoint.history.frontiers = None;
        checkpoint
    }

    pub fn reader_identity(&self) -> Option<&Arc<ReaderIdentity>> {
        self.history.reader.as_ref()
    }

    pub fn horizons(&self) -> Option<&Arc<Horizons>> {
        self.history.horizons.as_ref()
    }

    pub fn compared_outboxes(&self) -> Option<&Arc<ComparedOutboxes>> {
        self.history.compared.as_ref()
    }

    pub fn reached_horizon(&self) -> Option<&Horizon> {
        self.horizons()?.last_reached_at(self.log_coordinates())
    }

    /// Whether the pipeline that saved `earlier` has provably read further in the same log. It is false if an operator has set
    /// `earlier` by hand.
    pub fn has_overtaken(&self, earlier: &Self) -> bool {
        let is_same_server = match (self.log_position(), earlier.log_position()) {
            (LogPosition::Mysql(own), LogPosition::Mysql(other)) => own.server.is_same(&other.server),
            _ => self.log_identity() == earlier.log_identity(),
        };
        let is_same_reader = self
            .reader_identity()
            .zip(earlier.reader_identity())
            .is_some_and(|(own, other)| {
                let is_same_slot = (own.file.slot.as_ref().zip(other.file.slot.as_ref()))
                    .is_none_or(|(own, other)| own.is_same(other));
                is_same_slot && own.file.has_overlapping_patterns(&other.file) && !other.gaps.is_set_by_hand
            });
        is_same_server && is_same_reader && self.log_coordinates() > earlier.log_coordinates()
    }

    /// When the pipeline last began a refill, in microseconds since 1970.
    pub fn last_refill_us(&self) -> Option<i64> {
        self.reader_identity()?.gaps.refilled_us
    }

    /// The checkpoint just after an event of the batch that ends at `self`. See [`Position::after_event`].
    pub fn after_event(&self, event: &EventPosition) -> Self {
        self.history.at(self.position.after_event(event))
    }
}

impl History {
    pub fn at(&self, position: Position) -> Checkpoint {
        Checkpoint {
            position,
            history: self.clone(),
        }
    }
}

impl Deref for Checkpoint {
    type Target = Position;

    fn deref(&self) -> &Position {
        &self.position
    }
}

impl fmt::Display for Checkpoint {
    /// Delivery records recognise a commit by this text, so it also tells the commits of one hold apart.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.position.fmt(f)?;
        let sinks = self.history.frontiers.iter().flat_map(|frontiers| &frontiers.sinks);
        for (id, frontier) in sinks.filter(|(_, frontier)| frontier.tally.events > 0) {
            let events = frontier.tally.events;
            let settled = events.saturating_sub(frontier.held.0.len() as u64);
            write!(f, "; sink {id} has {settled} of the next {events} events")?;
        }
        Ok(())
    }
}

/// Format version 1 has the history's fields after those of the innermost position.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Stored<'a> {
    Postgres(WithHistory<'a, PostgresPosition>),
    Mysql(WithHistory<'a, MysqlPosition>),
    Mongodb(WithHistory<'a, MongodbPosition>),
    Backfill {
        log: Box<Self>,
        #[serde(flatten)]
        rest: &'a BackfillPosition,
    },
    InRow {
        before: Box<Self>,
        #[serde(flatten)]
        rest: &'a InRowPosition,
    },
}

#[derive(Serialize)]
struct WithHistory<'a, P> {
    #[serde(flatten)]
    position: &'a P,
    #[serde(flatten)]
    history: &'a History,
}

impl<'a> Stored<'a> {
    fn new(position: &'a Position, history: &'a History) -> Self {
        let inner = |position| Box::new(Self::new(position, history));
        match position {
            Position::Postgres(position) => Self::Postgres(WithHistory { position, history }),
            Position::Mysql(position) => Self::Mysql(WithHistory { position, history }),
            Position::Mongodb(position) => Self::Mongodb(WithHistory { position, history }),
            Position::Backfill(rest) => Self::Backfill {
                log: inner(&rest.log),
                rest,
            },
            Position::InRow(rest) => Self::InRow {
                before: inner(&rest.before),
                rest,
            },
        }
    }
}

impl Serialize for Checkpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Stored::new(&self.position, &self.history).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Checkpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = Value::deserialize(deserializer)?;
        let position = Position::deserialize(&stored).map_err(D::Error::custom)?;
        let history = History::deserialize(innermost_fields(&position, &stored)).map_err(D::Error::custom)?;
        Ok(Self { position, history })
    }
}

fn innermost_fields<'a>(position: &Position, stored: &'a Value) -> &'a Value {
    match position {
        Position::Postgres(_) => &stored["postgres"],
        Position::Mysql(_) => &stored["mysql"],
        Position::Mongodb(_) => &stored["mongodb"],
        Position::Backfill(rows) => innermost_fields(&rows.log, &stored["backfill"]["log"]),
        Position::InRow(inside) => innermost_fields(&inside.before, &stored["in_row"]["before"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = r#"{"postgres":{"system_identifier":7,"timeline":1,"base":"0/9","last_event_end":"0/8"HISTORY}}"#;
    const HISTORY: &str =
        r#","read_by":{"selected":SCOPE,"refilled_us":5,"destinations":[],"servers":[],"bare_ids":"none"}"#;

    #[test]
    fn the_history_is_stored_inside_the_innermost_position_and_an_absent_one_stays_unknown() {
        let scope = serde_json::to_string(&crate::scope::Scope::default()).unwrap();
        for (history, refilled_us) in [(String::new(), None), (HISTORY.replace("SCOPE", &scope), Some(5))] {
            let log = LOG.replace("HISTORY", &history);
            let backfill = format!(r#"{{"backfill":{{"log":{log},"rows":3}}}}"#);
            let in_row = format!(r#"{{"in_row":{{"before":{backfill},"row":"r","parts":2}}}}"#);
            for text in [log, backfill, in_row] {
                let checkpoint: Checkpoint = serde_json::from_str(&text).unwrap();
                assert_eq!(checkpoint.reader_identity().is_some(), refilled_us.is_some());
                assert_eq!(checkpoint.last_refill_us(), refilled_us);
                assert_eq!(serde_json::to_string(&checkpoint).unwrap(), text);
            }
        }
    }
}
