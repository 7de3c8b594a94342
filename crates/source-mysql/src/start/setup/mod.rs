//! Finds the start position from the checkpoint and the server's binlog state. Does no I/O.
//!
//! The server detects only some gaps, and only after the stream has started. So this module checks for all gaps first.

use std::sync::Arc;

use tailpost_config::{GtidStart, MysqlStart};
use tailpost_core::position::{BinlogCoordinates, ByFile, History, LogMark, MysqlBase, MysqlPosition};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_gtid::{GtidSet, MariadbGtid, MariadbGtids};
use tailpost_source::SourceError;
use tailpost_source::error::GapKind;
use tailpost_source::start::WantedPosition;

use super::binlog_mismatch::BinlogMismatch;
use crate::connection::server::{LogGtids, MysqlServerInfo};
use crate::error::MysqlError;

/// The largest file offset at which a stream can start, because the protocol's field has 32 bits.
const LARGEST_OFFSET: u64 = u32::MAX as u64;

fn never_had() -> Diagnosis {
    diagnosis!("the server never had them").with_remedy("check the DSN")
}

fn were_purged() -> Diagnosis {
    diagnosis!("these transactions come after the start position and were purged")
        .with_remedy("add their GTIDs to the start position to skip them; their events are then not sent")
}

/// The part of the checkpoint's history that holds on this server. The offsets of another server's binlog do not.
pub(super) fn continue_history(saved: &MysqlPosition, server: &MysqlServerInfo, mut history: History) -> History {
    if !saved.server.is_same(&server.identity) {
        history.horizons = history
            .horizons
            .map(|horizons| horizons.moved_to_other_log(saved.place.log_coordinates()));
        if let Some(compared) = &mut history.compared {
            Arc::make_mut(compared).answered_until = None;
        }
    }
    history
}

/// Returns the start that applies instead of a checkpoint; `None` if the stream continues after its checkpoint. `is_refused`
/// says whether the server has refused the last stream's position.
pub(super) fn replace_checkpoint(
    wanted: WantedPosition,
    has_checkpoint: bool,
    is_refused: bool,
    configured: &MysqlStart,
) -> Option<MysqlStart> {
    match wanted {
        WantedPosition::LogEnd => Some(MysqlStart::Latest),
        WantedPosition::Next if is_refused => Some(MysqlStart::Earliest),
        WantedPosition::Next | WantedPosition::RestOfLog if has_checkpoint => None,
        WantedPosition::Next | WantedPosition::RestOfLog | WantedPosition::Afresh => Some(configured.clone()),
    }
}

/// Returns the position after `saved`. If the server cannot continue there, it adds the gap to `gaps`, and returns the nearest
/// position behind it.
///
/// # Errors
/// The server has no such position.
pub(super) fn find_resume_position(
    saved: &MysqlPosition,
    server: &MysqlServerInfo,
    gaps: &mut Vec<SourceError>,
) -> Result<MysqlPosition, MysqlError> {
    let shortened = without_lost_eventless_transactions(saved, server);
    resolve_resume_position(shortened.as_ref().unwrap_or(saved), server).or_else(|refusal| match refusal.otherwise {
        Some(behind_gap) => {
            gaps.push((*refusal.error).into());
            Ok(*behind_gap)
        }
        None => Err(*refusal.error),
    })
}

/// Returns the error for a position with transactions or files that this server never had.
pub(super) fn other_server_error(saved: &MysqlPosition, server: &MysqlServerInfo) -> Option<SourceError> {
    let mut gaps = Vec::new();
    find_resume_position(saved, server, &mut gaps).ok()?;
    gaps.pop().filter(|gap| gap.fault().gap == Some(GapKind::OtherLog))
}

/// Returns the gap for a saved position that belongs to a different binlog, and the start behind that gap. The same GTIDs and
/// offsets mean other transactions there, so everything is read that is not known to be the same.
pub(super) fn explain_binlog_mismatch(
    saved: &MysqlPosition,
    server: &MysqlServerInfo,
    mismatch: BinlogMismatch,
) -> (MysqlError, MysqlStart) {
    let start = match &mismatch.unread_from {
        Some(place) => MysqlStart::File {
            file: place.file.to_string(),
            position: place.pos,
        },
        None => MysqlStart::Earliest,
    };
    // If a file has only lost its end, the error that names the lost transactions says more.
    match (&mismatch.unread_from, resolve_resume_position(saved, server)) {
        (Some(_), Err(refusal)) => (*refusal.error, start),
        _ => (mismatch.into_error(saved), start),
    }
}

/// After a failover, the new server may lack the last transactions, such as tailpost's own marks. That is no gap if they
/// had no events. `None` in all other cases. On the same server, their GTIDs may since have been used again.
fn without_lost_eventless_transactions(saved: &MysqlPosition, server: &MysqlServerInfo) -> Option<MysqlPosition> {
    if saved.server.is_same(&server.identity) || !saved.partial.is_empty() || saved.reread.is_some() {
        return None;
    }
    let base = match (&saved.base, saved.mark.before_eventless.as_deref()?, &server.gtids) {
        (MysqlBase::Gtids(done), MysqlBase::Gtids(needed), LogGtids::Mysql { executed, .. })
            if !needed.is_empty() && needed.is_subset(executed) =>
        {
            MysqlBase::Gtids(done.difference(&done.difference(executed)))
        }
        (MysqlBase::Mariadb(done), MysqlBase::Mariadb(needed), LogGtids::Mariadb { state, .. }) => {
            let mut shared = done.clone();
            for lost in done.iter().filter(|gtid| !can_stream_after_gtid(&server.gtids, gtid)) {
                let needed = (needed.get(lost.domain)).filter(|gtid| can_stream_after_gtid(&server.gtids, gtid))?;
                let later = last_gtid_of_server(state, &lost).filter(|last| last.sequence > needed.sequence);
                shared.insert(later.unwrap_or(needed));
            }
            MysqlBase::Mariadb(shared)
        }
        _ => return None,
    };
    Some(MysqlPosition { base, ..saved.clone() })
}

/// The reason why reading cannot resume at a position. `otherwise` is the nearest position behind the gap, or
/// `None` if there is none.
struct StartRefusal {
    error: Box<MysqlError>,
    otherwise: Option<Box<MysqlPosition>>,
}

fn resolve_resume_position(saved: &MysqlPosition, server: &MysqlServerInfo) -> Result<MysqlPosition, StartRefusal> {
    let refuse = |error: MysqlError, base: MysqlBase, place: BinlogCoordinates| {
        Err(StartRefusal {
            error: Box::new(error),
            otherwise: Some(Box::new(new_position(server, base, place))),
        })
    };
    let purged = |detail: String| MysqlError::Purged {
        hosting: server.variables.hosting(),
        saved: Box::new(saved.clone()),
        oldest: oldest_position_text(server),
        detail,
    };
    match (&saved.base, &server.gtids) {
        (MysqlBase::Gtids(done), LogGtids::Mysql { executed, purged: gone }) => {
            let missing = done.difference(executed);
            let mut reachable = done.difference(&missing);
            reachable.union_with(gone);
            if !missing.is_empty() {
                let error = MysqlError::Ahead {
                    saved: Box::new(saved.clone()),
                    missing: missing.to_string(),
                };
                return refuse(error, MysqlBase::Gtids(reachable), server.binlog_start());
            }
            let lost = gone.difference(done);
            if !lost.is_empty() {
                let error = purged(format!("the missing transactions are {lost}"));
                return refuse(error, MysqlBase::Gtids(reachable), server.binlog_start());
            }
        }
        (MysqlBase::Mariadb(done), LogGtids::Mariadb { oldest, .. }) => {
            let begin = match saved.stream_start().0 {
                MysqlBase::Mariadb(begin) => begin,
                _ => done,
            };
            let ahead = done.iter().find(|gtid| !can_stream_after_gtid(&server.gtids, gtid));
            if let Some(gtid) = ahead {
                let error = MysqlError::Ahead {
                    saved: Box::new(saved.clone()),
                    missing: gtid.to_string(),
                };
                return refuse(
                    error,
                    MysqlBase::Mariadb(closest_resumable_gtids(done, server)),
                    server.binlog_start(),
                );
            }
            if let Some(gtid) = find_needed_purged_gtid(begin, oldest) {
                let error = purged(format!("transactions up to {gtid} are missing"));
                return refuse(
                    error,
                    MysqlBase::Mariadb(closest_resumable_gtids(done, server)),
                    server.binlog_start(),
                );
            }
        }
        (MysqlBase::File(_), _) => return resolve_resume_position_by_file(saved, server),
        (MysqlBase::Gtids(_) | MysqlBase::Mariadb(_), found) => {
            let error = MysqlError::OtherKind {
                saved: match saved.base {
                    MysqlBase::Gtids(_) => "MySQL's GTIDs",
                    _ => "MariaDB's GTIDs",
                },
                found: flavor_and_gtid_mode_text(found),
            };
            return refuse(error, earliest_start_point(server), server.binlog_start());
        }
    }
    Ok(adapt_position_to_server(server, saved))
}

/// Adapts a saved GTID position to the server, which can differ from the server that it was saved on.
fn adapt_position_to_server(server: &MysqlServerInfo, saved: &MysqlPosition) -> MysqlPosition {
    if saved.server.is_same(&server.identity) {
        return MysqlPosition {
            server: server.identity.clone(),
            ..saved.clone()
        };
    }
    tracing::warn!(
        server = %server.identity,
        saved = %saved.server,
        "the checkpoint was saved on another server; this server has all transactions up to the checkpoint and all \
         later transactions, so the pipeline continues"
    );
    // The saved file offset, log mark and table ids belong to the previous server's binlog, so reset them.
    let mut tables = saved.tables.clone();
    for table in tables.iter_mut().flat_map(|tables| Arc::make_mut(tables).values_mut()) {
        table.read_as = None;
    }
    MysqlPosition {
        server: server.identity.clone(),
        place: server.binlog_start(),
        mark: LogMark::default(),
        tables,
        ..saved.clone()
    }
}

fn resolve_resume_position_by_file(
    saved: &MysqlPosition,
    server: &MysqlServerInfo,
) -> Result<MysqlPosition, StartRefusal> {
    let (_, begin) = saved.stream_start();
    let error = if !saved.server.is_same(&server.identity) {
        MysqlError::OtherServer {
            found: server.identity.clone(),
            saved: saved.server.clone(),
        }
    } else if begin.log_coordinates() < server.binlog_start().log_coordinates() {
        MysqlError::Purged {
            hosting: server.variables.hosting(),
            saved: Box::new(saved.clone()),
            oldest: oldest_position_text(server),
            detail: format!("{} is gone", begin.file),
        }
    } else if !binlog_contains(server, begin) {
        MysqlError::Ahead {
            saved: Box::new(saved.clone()),
            missing: format!("its binlog ends at {}", server.binlog_end()),
        }
    } else if begin.pos > LARGEST_OFFSET {
        let next = server
            .files
            .iter()
            .find(|file| file.file_number() > begin.file_number());
        let otherwise = next.map(|next| {
            let place = BinlogCoordinates {
                file: next.file.clone(),
                pos: BinlogCoordinates::FILE_START,
            };
            Box::new(new_position(server, MysqlBase::File(ByFile), place))
        });
        return Err(StartRefusal {
            error: Box::new(MysqlError::BeyondProtocol { place: begin.clone() }),
            otherwise,
        });
    } else {
        return Ok(saved.clone());
    };
    Err(StartRefusal {
        error: Box::new(error),
        otherwise: Some(Box::new(new_position(
            server,
            earliest_start_point(server),
            server.binlog_start(),
        ))),
    })
}

/// Whether MariaDB can start streaming after this GTID. It can if its binlog has reached this GTID for the same domain
/// and server, or if this is the last GTID that it replicated.
fn can_stream_after_gtid(gtids: &LogGtids, gtid: &MariadbGtid) -> bool {
    let LogGtids::Mariadb { state, replicated, .. } = gtids else {
        return false;
    };
    let last = last_gtid_of_server(state, gtid);
    last.is_some_and(|last| last.sequence >= gtid.sequence) || replicated.get(gtid.domain) == Some(*gtid)
}

/// Returns the last GTID in the binlog that has the same domain and server as `gtid`.
fn last_gtid_of_server(state: &[MariadbGtid], gtid: &MariadbGtid) -> Option<MariadbGtid> {
    let of_server = |last: &&MariadbGtid| (last.domain, last.server) == (gtid.domain, gtid.server);
    state.iter().filter(of_server).max_by_key(|last| last.sequence).copied()
}

/// Returns, for each domain, the GTID closest to the saved GTID from which the server can still stream.
fn closest_resumable_gtids(done: &MariadbGtids, server: &MysqlServerInfo) -> MariadbGtids {
    let LogGtids::Mariadb {
        oldest, newest, state, ..
    } = &server.gtids
    else {
        return MariadbGtids::new();
    };
    let mut reachable = oldest.clone();
    for gtid in done.iter() {
        let before_log = oldest
            .get(gtid.domain)
            .is_some_and(|oldest| oldest.server == gtid.server && gtid.sequence < oldest.sequence);
        match newest.get(gtid.domain) {
            // Resume after the last transaction that the checkpoint and the server share. Later transactions were never
            // read, whichever server wrote them.
            Some(_) if !can_stream_after_gtid(&server.gtids, &gtid) => {
                if let Some(shared) = last_gtid_of_server(state, &gtid) {
                    reachable.insert(shared);
                }
            }
            Some(_) if !before_log => reachable.insert(gtid),
            _ => {}
        }
    }
    reachable
}

/// Returns the position that `start` names. `start_gtids` is MariaDB's GTID position at the file offset in `start`.
pub(super) fn first_start_position(
    server: &MysqlServerInfo,
    start: &MysqlStart,
    start_gtids: Option<&MariadbGtids>,
) -> Result<MysqlPosition, MysqlError> {
    match (start, &server.gtids) {
        (MysqlStart::Earliest, _) => Ok(new_position(
            server,
            earliest_start_point(server),
            server.binlog_start(),
        )),
        (MysqlStart::Latest, gtids) => {
            let base = match gtids {
                LogGtids::Mysql { executed, .. } => MysqlBase::Gtids(executed.clone()),
                LogGtids::Mariadb { newest, .. } => MysqlBase::Mariadb(newest.clone()),
                LogGtids::Off => MysqlBase::File(ByFile),
            };
            Ok(new_position(server, base, server.binlog_end()))
        }
        (MysqlStart::Gtid(GtidStart::Mysql(set)), LogGtids::Mysql { executed, purged }) => {
            check_mysql_start_gtids(set, executed, purged)?;
            Ok(new_position(
                server,
                MysqlBase::Gtids(set.clone()),
                server.binlog_start(),
            ))
        }
        // The server itself finds the file offset of these GTIDs.
        (MysqlStart::Gtid(GtidStart::Mariadb(gtids)), LogGtids::Mariadb { oldest, .. }) => {
            check_mariadb_start_gtids(gtids, oldest, &server.gtids)?;
            Ok(new_position(
                server,
                MysqlBase::Mariadb(gtids.clone()),
                server.binlog_start(),
            ))
        }
        (MysqlStart::Gtid(given), found) => Err(MysqlError::StartKind {
            given: match given {
                GtidStart::Mysql(_) => "GTID set of MySQL",
                GtidStart::Mariadb(_) => "list of MariaDB's GTIDs",
            },
            found: flavor_and_gtid_mode_text(found),
        }),
        (MysqlStart::File { file, position }, gtids) => {
            let place = BinlogCoordinates {
                file: file.as_str().into(),
                pos: *position,
            };
            if place.pos > LARGEST_OFFSET {
                return Err(MysqlError::BeyondProtocol { place });
            }
            let known = match gtids {
                LogGtids::Mariadb { .. } => start_gtids.cloned().map(MysqlBase::Mariadb),
                _ => Some(MysqlBase::File(ByFile)),
            };
            match known.filter(|_| binlog_contains(server, &place)) {
                Some(base) => Ok(new_position(server, base, place)),
                None => Err(MysqlError::StartPlace {
                    place,
                    oldest: server.binlog_start(),
                    newest: server.binlog_end(),
                }),
            }
        }
    }
}

/// Checks a GTID set to start from: it must include all purged transactions, and only transactions that the server has
/// executed.
fn check_mysql_start_gtids(set: &GtidSet, executed: &GtidSet, purged: &GtidSet) -> Result<(), MysqlError> {
    let unknown = set.difference(executed);
    if !unknown.is_empty() {
        return Err(MysqlError::StartMissing {
            start: set.to_string(),
            missing: unknown.to_string(),
            reason: never_had(),
        });
    }
    let gone = purged.difference(set);
    if !gone.is_empty() {
        return Err(MysqlError::StartMissing {
            start: set.to_string(),
            missing: gone.to_string(),
            reason: were_purged(),
        });
    }
    Ok(())
}

/// Checks MariaDB GTIDs to start from: the server must know each GTID, and must not have purged any later transaction.
fn check_mariadb_start_gtids(gtids: &MariadbGtids, oldest: &MariadbGtids, log: &LogGtids) -> Result<(), MysqlError> {
    let missing = |gtid: MariadbGtid, reason| MysqlError::StartMissing {
        start: gtids.to_string(),
        missing: gtid.to_string(),
        reason,
    };
    if let Some(unknown) = gtids.iter().find(|gtid| !can_stream_after_gtid(log, gtid)) {
        return Err(missing(unknown, never_had()));
    }
    match find_needed_purged_gtid(gtids, oldest) {
        Some(gone) => Err(missing(gone, were_purged())),
        None => Ok(()),
    }
}

/// Finds a domain in which needed transactions were purged, and returns its last purged GTID. GTIDs from two different
/// servers are not compared here; the server knows their order and refuses a gap itself.
fn find_needed_purged_gtid(begin: &MariadbGtids, oldest: &MariadbGtids) -> Option<MariadbGtid> {
    oldest.iter().find(|oldest| match begin.get(oldest.domain) {
        Some(begin) => begin.server == oldest.server && begin.sequence < oldest.sequence,
        None => true,
    })
}

/// Returns the earliest possible start: the GTIDs that precede the oldest binlog file, or a file position without
/// GTIDs.
fn earliest_start_point(server: &MysqlServerInfo) -> MysqlBase {
    match &server.gtids {
        LogGtids::Mysql { purged, .. } => MysqlBase::Gtids(purged.clone()),
        LogGtids::Mariadb { oldest, .. } => MysqlBase::Mariadb(oldest.clone()),
        LogGtids::Off => MysqlBase::File(ByFile),
    }
}

fn new_position(server: &MysqlServerInfo, base: MysqlBase, place: BinlogCoordinates) -> MysqlPosition {
    MysqlPosition {
        server: server.identity.clone(),
        base,
        place,
        partial: Vec::new(),
        reread: None,
        mark: Default::default(),
        tables: None,
    }
}

fn binlog_contains(server: &MysqlServerInfo, place: &BinlogCoordinates) -> bool {
    let file = server.files.iter().find(|file| file.file == place.file);
    file.is_some_and(|file| place.pos <= file.pos)
}

/// Describes the oldest available binlog position for an error message.
fn oldest_position_text(server: &MysqlServerInfo) -> String {
    let oldest = server.binlog_start();
    match earliest_start_point(server) {
        MysqlBase::Gtids(purged) if !purged.is_empty() => format!("{oldest}, after {purged}"),
        MysqlBase::Mariadb(gtids) if !gtids.is_empty() => format!("{oldest}, after {gtids}"),
        _ => oldest.to_string(),
    }
}

fn flavor_and_gtid_mode_text(gtids: &LogGtids) -> &'static str {
    match gtids {
        LogGtids::Mysql { .. } => "is MySQL with GTIDs",
        LogGtids::Mariadb { .. } => "is MariaDB",
        LogGtids::Off => "is MySQL without gtid_mode = ON",
    }
}

#[cfg(test)]
pub(super) mod tests;
