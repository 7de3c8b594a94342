//! Finds how long the server keeps the binlog file of the checkpoint.
//!
//! A file expires by the time of its last write, which is the time at which the next file begins.

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config::MysqlSourceConfig;
use tailpost_core::position::{BinlogCoordinates, LogPosition, Position};
use tailpost_core::report::Failure;
use tailpost_facts::RetainedLog;

use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::{ServerVariables, parse_first_row_cell, query_binlog_files};
use crate::error::MysqlError;
use crate::start::given_position::read_file_start_time;

pub(crate) const RDS_SETTING: &str = "binlog retention hours";

/// The expiry that the variables set. RDS, Aurora and Cloud SQL ignore it.
pub(crate) fn expiry_seconds(variables: &ServerVariables) -> Option<f64> {
    let positive = |name| variables.get(name)?.parse::<f64>().ok().filter(|number| *number > 0.0);
    positive("binlog_expire_logs_seconds").or_else(|| Some(positive("expire_logs_days")? * 86_400.0))
}

/// The outer `None` means that the user may not read the setting, and the inner one that it is not set.
pub(crate) async fn query_rds_hours(client: &mut MysqlClient) -> Result<Option<Option<u32>>, MysqlError> {
    let statement = format!("SELECT value FROM mysql.rds_configuration WHERE name = '{RDS_SETTING}'");
    match client.query("read the binlog retention setting", &statement).await {
        Err(MysqlClientError::Server { source, .. }) if !source.is_transient() => Ok(None),
        rows => Ok(Some(
            rows?.first().and_then(|row| row.first()?.as_deref()?.parse().ok()),
        )),
    }
}

/// How long a closed file stays; `None` if files do not expire, or the server does not tell. RDS, Aurora and Azure promise
/// nothing without a setting.
pub(super) async fn query_window_seconds(client: &mut MysqlClient) -> Result<Option<u64>, MysqlError> {
    let variables = ServerVariables::query(client).await?;
    Ok(match variables.hosting() {
        DatabaseHosting::Rds | DatabaseHosting::Aurora => query_rds_hours(client)
            .await?
            .map(|hours| u64::from(hours.unwrap_or(0)) * 3600),
        DatabaseHosting::Azure => Some(expiry_seconds(&variables).unwrap_or(0.0) as u64),
        DatabaseHosting::CloudSql => None,
        _ if variables.get("binlog_expire_logs_auto_purge") == Some("OFF") => None,
        _ => expiry_seconds(&variables).map(|seconds| seconds as u64),
    })
}

/// The file whose beginning starts the expiry of the checkpoint's file; `None` while the server still writes that file.
fn find_file_after<'f>(files: &'f [BinlogCoordinates], saved: Option<&Position>) -> Option<&'f BinlogCoordinates> {
    let LogPosition::Mysql(saved) = saved?.log_position() else {
        return None;
    };
    // After a failover, the checkpoint names a file of the other server until the first save.
    let own = files.iter().position(|file| file.file == saved.place.file)?;
    files.get(own + 1)
}

/// `closed_seconds` is the time since the checkpoint's file was closed.
pub(super) fn describe_files(
    files: &[BinlogCoordinates],
    window_seconds: Option<u64>,
    closed_seconds: u64,
) -> Option<RetainedLog> {
    Some(RetainedLog::Binlog {
        oldest_file: files.first()?.file.to_string(),
        files: files.len() as u64,
        bytes: files.iter().map(|file| file.pos).sum(),
        window_seconds,
        left_seconds: window_seconds.map(|window| window.saturating_sub(closed_seconds)),
    })
}

pub(crate) async fn connect_and_query_retained_log(
    config: &MysqlSourceConfig,
    saved: Option<&Position>,
) -> Result<Option<RetainedLog>, MysqlError> {
    let (endpoint, mut client) =
        MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let window_seconds = query_window_seconds(&mut client).await?;
    let files = query_binlog_files(&mut client).await?;
    let clock = client
        .query("read the server's clock", "SELECT UNIX_TIMESTAMP()")
        .await?;
    client.close().await;
    let now: i64 = parse_first_row_cell(&clock, 0, "UNIX_TIMESTAMP()", "a number")?;
    let closed_seconds = match (
        find_file_after(&files, saved),
        saved.map(Position::log_position),
        files.first(),
    ) {
        _ if window_seconds.is_none() => 0,
        (Some(next), ..) => {
            let begun = read_file_start_time(&endpoint, next).await?;
            u64::try_from(now - begun.as_second()).unwrap_or(0)
        }
        (None, Some(LogPosition::Mysql(saved)), Some(oldest)) if is_purged(&saved.place, oldest) => u64::MAX,
        _ => 0,
    };
    Ok(describe_files(&files, window_seconds, closed_seconds))
}

/// Whether the stream's own connection can tell the time that is left, without reading the binlog.
pub(super) fn is_in_open_file(files: &[BinlogCoordinates], saved: Option<&Position>) -> bool {
    match (saved.map(Position::log_position), files.last()) {
        (Some(LogPosition::Mysql(saved)), Some(open)) => saved.place.file == open.file,
        _ => true,
    }
}

fn is_purged(place: &BinlogCoordinates, oldest: &BinlogCoordinates) -> bool {
    place.log_coordinates().file < oldest.log_coordinates().file
}
