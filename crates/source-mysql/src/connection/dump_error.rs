//! Interprets the errors that a server sends instead of binlog events.

use bytes::Bytes;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::packet::MysqlServerError;

use crate::error::MysqlError;
use crate::stream::BinlogStreamOptions;

/// ER_MASTER_FATAL_ERROR_READING_BINLOG. The server uses this one code for every reason why it cannot stream; only the
/// message differs.
pub(crate) const CANNOT_STREAM: u16 = 1236;

/// Converts a packet that is not a binlog event into an error.
pub(crate) fn error_from_packet(packet: &Bytes, options: &BinlogStreamOptions) -> MysqlError {
    let Some(error) = MysqlServerError::parse(packet) else {
        return match packet.first() {
            // An end-of-stream packet. The server may send it when it shuts down or kills the connection.
            Some(0xFE) => MysqlError::Client(MysqlClientError::Closed),
            _ => MysqlError::Client(MysqlClientError::Malformed {
                expected: "a binlog event, an error or the end of the stream",
            }),
        };
    };
    let says = |part: &str| error.message.contains(part);
    // Match a duplicate `server_id` by its message first, because MariaDB uses a different error code for it.
    if says("same server_uuid/server_id") {
        return MysqlError::DuplicateServerId {
            server_id: options.config.server_id,
        };
    }
    if error.code != CANNOT_STREAM {
        return MysqlError::from_server_error("stream the binlog", error);
    }
    let purged = says("purged required binary logs")
        || says("binlog files have been purged")
        || says("Could not find first log file name");
    if purged {
        return MysqlError::Purged {
            hosting: options.hosting,
            saved: Box::new(options.from.clone()),
            oldest: options.oldest.to_string(),
            detail: error.message,
        };
    }
    if says("Cannot replicate anonymous transaction when @@GLOBAL.GTID_MODE = ON") {
        return MysqlError::AnonymousBacklog {
            detail: error.message,
            hosting: options.hosting,
        };
    }
    if says("more GTIDs than the source has")
        || says("which is not in the master's binlog")
        || says("even though both a prior and a subsequent sequence number does exist")
    {
        return MysqlError::Ahead {
            saved: Box::new(options.from.clone()),
            missing: error.message,
        };
    }
    MysqlError::from_server_error("stream the binlog", error)
}
