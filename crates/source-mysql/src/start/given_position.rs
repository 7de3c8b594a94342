//! Converts a start point that the user gave into a position in the server's binlog.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config as config;
use tailpost_config::MysqlStart;
use tailpost_core::position::{BinlogCoordinates, MysqlPosition};
use tailpost_source::discovery::FirstStart;
use tailpost_source::ownership::waiting_rows::StartPoint;

use super::setup::first_start_position;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::{Flavor, LogGtids, MysqlServerInfo, query_gtids_at, require_event_start_at_offset};
use crate::error::MysqlError;
use crate::history::log_reader::LogReader;

/// Returns the binlog position for the given GTIDs, or for the given file and offset, on the DSN's server.
///
/// # Errors
/// Fails if the server cannot be queried or its binlog has no such position.
pub(crate) async fn resolve_start_position(
    config: &config::MysqlSourceConfig,
    start: MysqlStart,
) -> Result<MysqlPosition, MysqlError> {
    let (_, mut client) = MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let facts = MysqlServerInfo::query(&mut client).await?;
    locate_start(&mut client, &facts, &start).await
}

/// Returns the position that `start` names on a connected server.
pub(super) async fn locate_start(
    client: &mut MysqlClient,
    facts: &MysqlServerInfo,
    start: &MysqlStart,
) -> Result<MysqlPosition, MysqlError> {
    let place = match start {
        MysqlStart::File { file, position } => Some(BinlogCoordinates {
            file: file.as_str().into(),
            pos: *position,
        }),
        _ => None,
    };
    let gtids = match (&place, facts.flavor) {
        (Some(place), Flavor::Mariadb) => query_gtids_at(client, place).await?,
        _ => None,
    };
    let position = first_start_position(facts, start, gtids.as_ref())?;
    if let (Some(place), Flavor::Mysql) = (place, facts.flavor) {
        require_event_start_at_offset(client, place).await?;
    }
    Ok(position)
}

/// Finds the last binlog file that was begun before `time`, or else the oldest. Returns its name and when it was begun.
///
/// # Errors
/// Fails if the server's binlog cannot be read.
pub(crate) async fn find_binlog_file_at_time(
    config: &config::MysqlSourceConfig,
    time: SystemTime,
) -> Result<(String, Timestamp), MysqlError> {
    let (endpoint, mut client) =
        MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let facts = MysqlServerInfo::query(&mut client).await?;
    // The rows of an XA transaction may be in any file before that of its commit.
    let runs_xa = crate::connection::server::has_run_xa_transactions(&mut client).await?;
    client.close().await;
    let mut found = facts.binlog_start();
    let mut later = facts.files.get(1..).filter(|_| !runs_xa).unwrap_or_default();
    while let Some(middle) = later.get(later.len() / 2) {
        // A file's time has no fraction, so the file before it can have events of the same second.
        let begun = read_file_start_time(&endpoint, middle).await?;
        if SystemTime::try_from(begun).is_ok_and(|begun| begun + Duration::from_secs(1) <= time) {
            (found, later) = (middle.clone(), &later[later.len() / 2 + 1..]);
        } else {
            later = &later[..later.len() / 2];
        }
    }
    Ok((found.file.to_string(), read_file_start_time(&endpoint, &found).await?))
}

/// Where a first start begins; `None` if `start` states a position.
pub(crate) async fn describe_start_point(
    endpoint: &MysqlEndpoint,
    start: &MysqlStart,
    facts: &MysqlServerInfo,
) -> Result<Option<StartPoint>, MysqlError> {
    let (newest, has_purged) = match &facts.gtids {
        LogGtids::Mysql { executed, purged } => (executed.to_string(), !purged.is_empty()),
        LogGtids::Mariadb { oldest, newest, .. } => (newest.to_string(), !oldest.is_empty()),
        LogGtids::Off => (String::new(), !facts.binlog_start().file.ends_with(".000001")),
    };
    let end = if newest.is_empty() {
        FirstStart::InFile(facts.binlog_end())
    } else {
        FirstStart::AfterGtids(newest)
    };
    Ok(match start {
        MysqlStart::Earliest if has_purged => {
            let begins = Some(read_file_start_time(endpoint, &facts.binlog_start()).await?);
            Some(StartPoint::OldestLog { begins, end })
        }
        MysqlStart::Earliest => Some(StartPoint::OldestLog { begins: None, end }),
        MysqlStart::Latest => Some(StartPoint::LogEnd(end)),
        MysqlStart::Gtid(_) | MysqlStart::File { .. } => None,
    })
}

pub(crate) async fn read_file_start_time(
    endpoint: &MysqlEndpoint,
    file: &BinlogCoordinates,
) -> Result<Timestamp, MysqlError> {
    let start = BinlogCoordinates {
        pos: BinlogCoordinates::FILE_START,
        ..file.clone()
    };
    let first = LogReader::open_at(endpoint, &start).await?.next_event().await?;
    let seconds = first.map_or(0, |(header, _)| header.timestamp);
    Ok(Timestamp::from_second(seconds.into()).unwrap_or(Timestamp::UNIX_EPOCH))
}
