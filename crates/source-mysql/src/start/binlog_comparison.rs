//! Decides how a saved position is compared with the binlog of a server that may be restored. This module does no I/O.

use tailpost_core::position::{BinlogCoordinates, MysqlBase, MysqlPosition};

use crate::connection::server::{LogGtids, MysqlServerInfo};

pub(super) enum BinlogComparison<'a> {
    /// No transaction in the binlog can be mistaken for a processed one.
    Needless,
    /// The server's facts alone show that the binlog is another one.
    Mismatch { evidence: String },
    /// The last file that was read is purged or on another server.
    ByGtid,
    /// The server has the last file that was read. tailpost has read it up to `place`.
    InFile {
        place: BinlogCoordinates,
        file_end: &'a BinlogCoordinates,
    },
}

pub(super) fn plan_comparison<'a>(server: &'a MysqlServerInfo, saved: &MysqlPosition) -> BinlogComparison<'a> {
    let is_same_server = saved.server.is_same(&server.identity);
    if let Some(node) = server.variables.galera_node()
        && (!is_same_server || saved.mark.galera_node.as_deref().is_some_and(|saved| saved != node))
    {
        let evidence = format!(
            "the position was saved on another server than the Galera node `{node}`, and nodes can number their \
             transactions differently"
        );
        return BinlogComparison::Mismatch { evidence };
    }
    // Leave a MySQL position on a MariaDB server, or the reverse, to `setup`, which has a clearer message.
    let is_other_product =
        matches!(saved.base, MysqlBase::Mariadb(_)) != matches!(server.gtids, LogGtids::Mariadb { .. });
    if (is_other_product && !matches!(saved.base, MysqlBase::File(_))) || binlog_starts_right_after(server, &saved.base)
    {
        return BinlogComparison::Needless;
    }
    if !is_same_server {
        return BinlogComparison::ByGtid;
    }
    let place = match &saved.mark.last_file {
        Some(file) if file.name != saved.place.file => BinlogCoordinates {
            file: file.name.clone(),
            pos: BinlogCoordinates::FILE_START,
        },
        _ => saved.place.clone(),
    };
    if let Some(file_end) = server.files.iter().find(|file| file.file == place.file) {
        return BinlogComparison::InFile { place, file_end };
    }
    let evidence = if place.file_number() >= server.binlog_start().file_number() {
        format!("the server has no binlog file {}", place.file)
    } else if saved.mark.last_file.is_some() && has_unpurged_gtids(server, &saved.base) {
        format!(
            "the server has purged the binlog file {}, but not all transactions that tailpost had read by then",
            place.file
        )
    } else {
        return BinlogComparison::ByGtid;
    };
    BinlogComparison::Mismatch { evidence }
}

/// Whether the binlog starts exactly after the saved transactions, as after a restore. Then no transaction in it can be
/// mistaken for a processed one.
fn binlog_starts_right_after(server: &MysqlServerInfo, base: &MysqlBase) -> bool {
    match (base, &server.gtids) {
        (MysqlBase::Gtids(done), LogGtids::Mysql { purged, .. }) => !done.is_empty() && done == purged,
        (MysqlBase::Mariadb(done), LogGtids::Mariadb { oldest, .. }) => !done.is_empty() && done == oldest,
        _ => false,
    }
}

/// Whether one of these GTIDs comes after the start of the server's binlog.
fn has_unpurged_gtids(server: &MysqlServerInfo, base: &MysqlBase) -> bool {
    match (base, &server.gtids) {
        (MysqlBase::Gtids(done), LogGtids::Mysql { purged, .. }) => !done.difference(purged).is_empty(),
        (MysqlBase::Mariadb(done), LogGtids::Mariadb { oldest, newest, .. }) => {
            done.iter().any(|gtid| match oldest.get(gtid.domain) {
                Some(purged) => purged.server == gtid.server && purged.sequence < gtid.sequence,
                None => newest.get(gtid.domain).is_some(),
            })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::Arc;

    use tailpost_core::position::FileMark;

    use super::*;
    use crate::connection::server::ServerVariables;
    use crate::start::setup::tests::{mariadb, place, saved, set, with_gtids};

    /// A position after the transactions `done`, at offset 300 of a file.
    fn position(server: &MysqlServerInfo, done: &str, file: u32) -> MysqlPosition {
        let name = format!("binlog.{file:06}");
        let mut position = saved(server, MysqlBase::Gtids(set(done)), place(&name, 300));
        position.mark.last_file = Some(Arc::new(FileMark {
            name: name.into(),
            created: 1,
        }));
        position
    }

    fn outcome(server: &MysqlServerInfo, saved: &MysqlPosition) -> String {
        match plan_comparison(server, saved) {
            BinlogComparison::Needless => "needless".to_owned(),
            BinlogComparison::Mismatch { evidence } => evidence,
            BinlogComparison::ByGtid => "by GTID".to_owned(),
            BinlogComparison::InFile { place, file_end } => format!("at {} of {}", place.pos, file_end.pos),
        }
    }

    #[test]
    fn the_files_and_purged_gtids_of_a_server_decide_how_its_binlog_is_compared() {
        // The server has the files 7 and 8.
        let server = with_gtids("A:1-20", "A:1-10");
        for case @ (done, file, expected) in [
            ("A:1-15", 7, "at 300 of 500"),
            ("A:1-15", 8, "at 300 of 900"),
            ("A:1-15", 9, "the server has no binlog file"),
            ("A:1-15", 6, "the server has purged the binlog file"),
            ("A:1-5", 6, "by GTID"),
            ("A:1-10", 9, "needless"),
        ] {
            let found = outcome(&server, &position(&server, done, file));
            assert!(found.starts_with(expected), "{case:?}: {found}");
        }
    }

    #[test]
    fn a_position_of_another_server_is_compared_by_gtid_and_refused_on_galera() {
        let mut server = with_gtids("A:1-20", "A:1-10");
        let mut saved = position(&server, "A:1-15", 7);
        saved.server.uuid = Some("another".into());
        saved.server.id = 2;
        assert_eq!(outcome(&server, &saved), "by GTID");
        assert_eq!(outcome(&mariadb("0-1-5", "0-1-9"), &saved), "needless");
        server.variables = ServerVariables::from(HashMap::from([("wsrep_provider".into(), "galera".into())]));
        assert!(outcome(&server, &saved).contains("Galera node"));
    }
}
