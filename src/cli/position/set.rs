//! `tailpost position set`: saves a position that an operator names as the pipeline's checkpoint.

use std::sync::Arc;

use clap::Args;

use super::checkpoint_store::{Change, Saved, StoredPosition};
use super::error::PositionError;
use super::{PositionOwner, print_change, show};
use crate::config::{GtidStart, MysqlStart, SourceConfig};
use crate::model::position::{BackfillPosition, LogPosition, Lsn, Position, PostgresPosition};
use crate::sources;
use crate::sources::SourceError;

#[derive(Debug, Args)]
pub(super) struct SetArguments {
    #[command(flatten)]
    pub(super) target: PositionOwner,
    #[command(flatten)]
    place: NamedPosition,
    /// Confirm that the events between the old and the new position may be skipped or sent again. Required.
    #[arg(long)]
    accept_gap: bool,
}

#[derive(Debug, Args)]
#[group(required = true)]
struct NamedPosition {
    /// For PostgreSQL: the end LSN of the last transaction that counts as published, such as 16/B374D848.
    #[arg(long, conflicts_with_all = ["gtid", "file"])]
    lsn: Option<Lsn>,
    /// For MySQL: the GTID set of all transactions that count as published. For MariaDB: the last such GTID of each
    /// domain.
    #[arg(long, value_name = "SET", conflicts_with = "file")]
    gtid: Option<GtidStart>,
    /// For MySQL and MariaDB: the name of a binlog file. Needs --pos.
    #[arg(long, requires = "pos")]
    file: Option<String>,
    /// The byte position in the binlog file. A binlog event must begin there.
    #[arg(long, value_name = "N", requires = "file")]
    pos: Option<u64>,
    /// Keep the position, and give up the prefixes and tables that the pipeline file no longer selects. With a checkpoint on
    /// a server, the pipeline may be running.
    #[arg(long, conflicts_with_all = ["lsn", "gtid", "file"])]
    selection: bool,
}

pub(super) async fn run(stored: &StoredPosition<'_>, arguments: &SetArguments) -> Result<(), PositionError> {
    if !arguments.accept_gap {
        return Err(PositionError::GapNotAccepted);
    }
    if arguments.place.selection {
        return set_selection(stored).await;
    }
    // Ask the database first. Opening the store shuts out a running pipeline, which must not happen for a position that
    // the database refuses.
    let position = resolve(&stored.pipeline.source, &arguments.place).await?;
    let chosen = |saved: &Saved| Ok(keep_past(keep_last_event(position.clone(), saved), saved));
    let (saved, position) = stored.replace(chosen, Change::Position).await?;
    print_change(stored, &saved, &position)
}

/// Replaces the checkpoint's selection by that of the pipeline file.
async fn set_selection(stored: &StoredPosition<'_>) -> Result<(), PositionError> {
    let scope = stored.pipeline.source.scope();
    let chosen = |saved: &Saved| {
        let Saved::Position(saved) = saved else {
            return Err(stored.nothing_saved());
        };
        let mut position = Position::clone(saved);
        if let Some(read_by) = position.read_by_mut() {
            Arc::make_mut(read_by).confirm(scope.clone());
        }
        Ok(position)
    };
    let (saved, _) = stored.replace(chosen, Change::Selection).await?;
    let before = match &saved {
        Saved::Position(saved) => saved.read_by().map(|read_by| read_by.selected.to_string()),
        Saved::Nothing | Saved::Unreadable(_) => None,
    };
    print_change(stored, &before.as_deref().unwrap_or("not recorded"), &scope)
}

/// Turns the command-line arguments into a full position. This needs the database server, because only it knows the
/// identity of its log.
async fn resolve(source: &SourceConfig, place: &NamedPosition) -> Result<Position, PositionError> {
    let other = |found, database, expected| {
        Err(PositionError::OtherLog {
            found,
            database,
            expected,
        })
    };
    let found = match place {
        NamedPosition { lsn: Some(_), .. } => "--lsn",
        NamedPosition { gtid: Some(_), .. } => "--gtid",
        _ => "--file",
    };
    match (source, place) {
        (SourceConfig::Postgres(config), NamedPosition { lsn: Some(lsn), .. }) => {
            let end = sources::postgres::log_end(config).await.map_err(SourceError::from)?;
            if *lsn > end.base {
                return Err(PositionError::BeyondLog {
                    lsn: *lsn,
                    end: end.base,
                });
            }
            Ok(Position::Postgres(PostgresPosition {
                base: *lsn,
                // All events before the given LSN count as published.
                last_event_end: *lsn,
                ..end
            }))
        }
        (SourceConfig::Postgres(_), _) => other(found, show::POSTGRES, "--lsn"),
        (SourceConfig::Mysql(_), NamedPosition { lsn: Some(_), .. }) => {
            other(found, show::MYSQL, "--gtid, or --file and --pos")
        }
        (SourceConfig::Mysql(config), place) => {
            let start = match (&place.gtid, &place.file) {
                (Some(gtid), _) => MysqlStart::Gtid(gtid.clone()),
                (None, file) => MysqlStart::File {
                    file: file.clone().unwrap_or_default(),
                    position: place.pos.unwrap_or_default(),
                },
            };
            let position = sources::mysql::position_at(config, start).await;
            Ok(Position::Mysql(Box::new(position.map_err(SourceError::from)?)))
        }
    }
}

/// Keeps an unfinished backfill, and the old checkpoint's facts about the pipeline. The operator names only a place in the log.
fn keep_past(mut position: Position, saved: &Saved) -> Position {
    let Saved::Position(saved) = saved else { return position };
    *position.read_by_mut() = saved.read_by().cloned();
    if let Some(read_by) = position.read_by_mut().as_mut().map(Arc::make_mut) {
        read_by.is_set_by_hand = true;
        read_by.set_revision(None);
    }
    match saved.backfill() {
        Some(backfill) => Position::Backfill(Box::new(BackfillPosition {
            log: position,
            ..backfill.clone()
        })),
        None => position,
    }
}

/// Keeps the end of the last published event from the old checkpoint, if that is in the same log and before the new
/// position. After a PostgreSQL fail-over, the new server's log must reach that event.
fn keep_last_event(position: Position, saved: &Saved) -> Position {
    let Position::Postgres(mut position) = position else {
        return position;
    };
    if let Saved::Position(saved) = saved
        && let LogPosition::Postgres(saved) = saved.in_log()
        && (saved.system_identifier, saved.timeline) == (position.system_identifier, position.timeline)
    {
        position.last_event_end = position.last_event_end.min(saved.last_event_end);
    }
    Position::Postgres(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(timeline: u32, base: u64, last_event_end: u64) -> PostgresPosition {
        PostgresPosition {
            system_identifier: 7,
            timeline,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn(last_event_end),
            landmark: None,
            read_by: None,
        }
    }

    #[test]
    fn the_last_event_is_the_saved_one_of_the_same_log_up_to_the_new_place() {
        let last_event = |saved: Saved| match keep_last_event(Position::Postgres(at(1, 100, 100)), &saved) {
            Position::Postgres(position) => (position.base.0, position.last_event_end.0),
            position => panic!("{position}"),
        };
        let saved = |position| Saved::Position(Box::new(Position::Postgres(position)));
        assert_eq!(last_event(saved(at(1, 90, 60))), (100, 60));
        assert_eq!(last_event(saved(at(1, 200, 150))), (100, 100));
        assert_eq!(last_event(saved(at(2, 90, 60))), (100, 100));
        assert_eq!(last_event(Saved::Nothing), (100, 100));
    }
}
