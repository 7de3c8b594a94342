use std::collections::HashMap;

use tailpost_core::position::ComparedOutboxes;
use tailpost_core::position::ServerIdentity;
use tailpost_core::report::Failure;

use super::*;
use crate::connection::server::{Flavor, ServerVariables};

const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
const B: &str = "4e11fa47-71ca-11e1-9e33-c80aa9429562";

pub(crate) fn place(file: &str, pos: u64) -> BinlogCoordinates {
    BinlogCoordinates { file: file.into(), pos }
}

fn server(gtids: LogGtids) -> MysqlServerInfo {
    let mariadb = matches!(gtids, LogGtids::Mariadb { .. });
    MysqlServerInfo {
        flavor: if mariadb { Flavor::Mariadb } else { Flavor::Mysql },
        identity: ServerIdentity {
            uuid: (!mariadb).then(|| A.into()),
            id: 1,
        },
        variables: ServerVariables::from(HashMap::new()),
        gtids,
        files: vec![place("binlog.000007", 500), place("binlog.000008", 900)],
    }
}

pub(crate) fn with_gtids(executed: &str, purged: &str) -> MysqlServerInfo {
    server(LogGtids::Mysql {
        executed: set(executed),
        purged: set(purged),
    })
}

pub(crate) fn mariadb(oldest: &str, newest: &str) -> MysqlServerInfo {
    let newest: MariadbGtids = newest.parse().unwrap();
    server(LogGtids::Mariadb {
        oldest: oldest.parse().unwrap(),
        state: newest.iter().collect(),
        newest,
        replicated: MariadbGtids::new(),
    })
}

pub(crate) fn set(text: &str) -> GtidSet {
    text.replace('A', A).replace('B', B).parse().unwrap()
}

pub(crate) fn saved(server: &MysqlServerInfo, base: MysqlBase, place: BinlogCoordinates) -> MysqlPosition {
    new_position(server, base, place)
}

/// The position after `saved`, or else the gap at which a start without a flag halts.
fn go(saved: &MysqlPosition, server: &MysqlServerInfo) -> Result<MysqlPosition, SourceError> {
    let mut gaps = Vec::new();
    let position = find_resume_position(saved, server, &mut gaps)?;
    gaps.pop().map_or(Ok(position), Err)
}

fn begin(server: &MysqlServerInfo, start: &MysqlStart) -> Result<MysqlPosition, String> {
    let start_gtids = "0-1-5".parse().unwrap();
    first_start_position(server, start, Some(&start_gtids)).map_err(|error| error.diagnosis().line())
}

/// Checks that the position has a gap with these words. Returns the position behind that gap.
fn refused(saved: &MysqlPosition, server: &MysqlServerInfo, words: &[&str]) -> MysqlPosition {
    let error = go(saved, server).unwrap_err().diagnosis().line();
    for word in words {
        assert!(error.contains(word), "{word}: {error}");
    }
    find_resume_position(saved, server, &mut Vec::new()).unwrap()
}

#[test]
fn a_first_start_treats_purged_transactions_as_already_processed() {
    let server = with_gtids("A:1-9", "A:1-3");
    let position = begin(&server, &MysqlStart::Earliest).unwrap();
    assert_eq!(position.base, MysqlBase::Gtids(set("A:1-3")));
    assert_eq!(position.place, place("binlog.000007", 4));
    let position = begin(&server, &MysqlStart::Latest).unwrap();
    assert_eq!(position.base, MysqlBase::Gtids(set("A:1-9")));
    assert_eq!(position.place, place("binlog.000008", 900));

    let server = mariadb("0-1-3", "0-1-9,4-2-1");
    let base = |start| begin(&server, &start).unwrap().base;
    assert_eq!(base(MysqlStart::Earliest), MysqlBase::Mariadb("0-1-3".parse().unwrap()));
    assert_eq!(
        base(MysqlStart::Latest),
        MysqlBase::Mariadb("0-1-9,4-2-1".parse().unwrap())
    );

    let server = super::tests::server(LogGtids::Off);
    let position = begin(&server, &MysqlStart::Latest).unwrap();
    assert_eq!(
        (position.base, position.place),
        (MysqlBase::File(ByFile), place("binlog.000008", 900))
    );
}

#[test]
fn a_start_gtid_set_must_include_all_purged_and_no_unknown_transactions() {
    let server = with_gtids("A:1-9", "A:1-3");
    let start = |text| MysqlStart::Gtid(GtidStart::Mysql(set(text)));
    assert_eq!(
        begin(&server, &start("A:1-5")).unwrap().base,
        MysqlBase::Gtids(set("A:1-5"))
    );
    let error = begin(&server, &start("A:1-2")).unwrap_err();
    assert!(
        error.contains(&format!(
            "lacks {A}:3: these transactions come after the start position and were purged"
        )),
        "{error}"
    );
    let error = begin(&server, &start("A:1-12,B:1")).unwrap_err();
    assert!(
        error.contains(&format!("lacks {A}:10-12,{B}:1: the server never had them")),
        "{error}"
    );
    let error = begin(&mariadb("", "0-1-9"), &start("A:1-5")).unwrap_err();
    assert!(
        error.contains("the start position is a GTID set of MySQL, but the server is MariaDB"),
        "{error}"
    );
}

#[test]
fn a_mariadb_start_gtid_is_refused_if_unknown_or_followed_by_purged_transactions() {
    let server = mariadb("0-1-3,2-1-5", "0-1-9,2-1-7,4-1-1");
    let start = |text: &str| MysqlStart::Gtid(GtidStart::Mariadb(text.parse().unwrap()));
    for good in ["0-1-3,2-1-5", "0-1-9,2-1-7,4-1-1"] {
        let position = begin(&server, &start(good)).unwrap();
        assert_eq!(position.base, MysqlBase::Mariadb(good.parse().unwrap()));
    }
    for (wrong, missing, reason) in [
        ("0-1-10,2-1-5", "0-1-10", never_had()),
        ("0-2-3,2-1-5", "0-2-3", never_had()),
        ("0-1-3,2-1-5,7-1-1", "7-1-1", never_had()),
        ("0-1-2,2-1-5", "0-1-3", were_purged()),
        ("0-1-3", "2-1-5", were_purged()),
    ] {
        let error = begin(&server, &start(wrong)).unwrap_err();
        assert!(
            error.contains(&format!("lacks {missing}: {}", reason.line())),
            "{wrong}: {error}"
        );
    }
}

#[test]
fn a_start_file_and_offset_outside_the_binlog_are_refused() {
    let start = |file: &str, position| MysqlStart::File {
        file: file.to_owned(),
        position,
    };
    let server = with_gtids("A:1-9", "");
    let position = begin(&server, &start("binlog.000007", 500)).unwrap();
    assert_eq!(
        (position.base, position.place),
        (MysqlBase::File(ByFile), place("binlog.000007", 500))
    );
    for (file, pos) in [("binlog.000007", 501), ("binlog.000006", 4), ("binlog.000009", 4)] {
        let error = begin(&server, &start(file, pos)).unwrap_err();
        assert!(error.contains("from binlog.000007:4 to binlog.000008:900"), "{error}");
    }
    // MariaDB reports its GTID position at that offset.
    let position = begin(&mariadb("", "0-1-9"), &start("binlog.000007", 400)).unwrap();
    assert_eq!(position.base, MysqlBase::Mariadb("0-1-5".parse().unwrap()));
}

#[test]
fn a_saved_gtid_set_resumes_on_any_server_that_has_it_and_all_later_transactions() {
    let server = with_gtids("A:1-9:blue:1-2,B:1-5", "A:1-3,B:1-4");
    let position = saved(
        &server,
        MysqlBase::Gtids(set("A:1-5:blue:1,B:1-4")),
        server.binlog_end(),
    );
    assert_eq!(go(&position, &server).unwrap(), position);
    // After a failover it is another server's log.
    let mut other = server.clone();
    other.identity.uuid = Some(B.into());
    let resumed = go(&position, &other).unwrap();
    assert_eq!(resumed.server, other.identity);
    assert_eq!(resumed.base, position.base);
    assert_eq!(
        resumed.place,
        other.binlog_start(),
        "the saved one was in the other log"
    );
    let mut renamed = server.clone();
    renamed.identity.id = 99;
    assert_eq!(go(&position, &renamed).unwrap().place, position.place);
}

#[test]
fn resuming_halts_if_transactions_after_the_saved_gtid_set_were_purged() {
    let server = with_gtids("A:1-9", "A:1-7");
    let position = saved(&server, MysqlBase::Gtids(set("A:1-5")), server.binlog_end());
    let missing = format!("the missing transactions are {A}:6-7");
    let oldest = format!("the oldest position on the server is binlog.000007:4, after {A}:1-7");
    let then = refused(&position, &server, &[&missing, &oldest, "--accept-gap"]);
    assert_eq!(then.base, MysqlBase::Gtids(set("A:1-7")));
}

#[test]
fn resuming_halts_if_the_server_lacks_transactions_of_the_saved_gtid_set() {
    let server = with_gtids("A:1-4,B:1", "A:1-2");
    let position = saved(&server, MysqlBase::Gtids(set("A:1-9")), server.binlog_end());
    let then = refused(
        &position,
        &server,
        &[&format!("does not have ({A}:5-9)"), "--accept-gap"],
    );
    assert_eq!(then.base, MysqlBase::Gtids(set("A:1-4")));
}

#[test]
fn resuming_on_mariadb_halts_if_any_one_gtid_domain_is_purged_or_unknown() {
    let server = mariadb("0-1-3,1-1-2", "0-1-9,1-1-4");
    let position = |text: &str| saved(&server, MysqlBase::Mariadb(text.parse().unwrap()), server.binlog_end());
    let good = position("0-1-5,1-1-2");
    assert_eq!(go(&good, &server).unwrap(), good);
    let words = ["transactions up to 0-1-3 are missing", "binlog.000007:4"];
    let then = refused(&position("0-1-2,1-1-4"), &server, &words);
    assert_eq!(then.base, MysqlBase::Mariadb("0-1-3,1-1-4".parse().unwrap()));
    let then = refused(&position("0-1-5"), &server, &["transactions up to 1-1-2 are missing"]);
    assert_eq!(then.base, MysqlBase::Mariadb("0-1-5,1-1-2".parse().unwrap()));
    let then = refused(&position("0-1-12,1-1-3"), &server, &["does not have (0-1-12)"]);
    assert_eq!(then.base, MysqlBase::Mariadb("0-1-9,1-1-3".parse().unwrap()));
    let then = refused(&position("0-9-4,1-1-3"), &server, &["does not have (0-9-4)"]);
    assert_eq!(then.base, MysqlBase::Mariadb("0-1-3,1-1-3".parse().unwrap()));
}

#[test]
fn accepting_a_gap_does_not_skip_the_own_writes_of_a_promoted_mariadb_replica() {
    // The server replicated up to 0-1-7, was promoted, and has written since.
    let mut server = mariadb("0-1-3", "0-2-12");
    if let LogGtids::Mariadb { state, .. } = &mut server.gtids {
        state.push("0-1-7".parse().unwrap());
    }
    let position = saved(
        &server,
        MysqlBase::Mariadb("0-1-9".parse().unwrap()),
        server.binlog_end(),
    );
    let then = refused(&position, &server, &["does not have (0-1-9)"]);
    assert_eq!(then.base, MysqlBase::Mariadb("0-1-7".parse().unwrap()));
}

#[test]
fn a_promoted_mariadb_replica_resumes_from_replicated_gtids_not_in_its_binlog() {
    // The server was promoted and has written 0-2-6. Its log has nothing older.
    let mut server = mariadb("", "0-2-6");
    if let LogGtids::Mariadb { replicated, .. } = &mut server.gtids {
        *replicated = "0-1-5,1-1-2".parse().unwrap();
    }
    let position = |text: &str| saved(&server, MysqlBase::Mariadb(text.parse().unwrap()), server.binlog_end());
    let good = position("0-1-5,1-1-2");
    assert_eq!(go(&good, &server).unwrap(), good);
    refused(&position("0-1-4"), &server, &["does not have (0-1-4)"]);
    refused(&position("0-1-6"), &server, &["does not have (0-1-6)"]);
    refused(&position("0-1-5,1-1-1"), &server, &["does not have (1-1-1)"]);
}

#[test]
fn resuming_allows_a_lower_gtid_sequence_from_another_server_in_the_same_domain() {
    // Without gtid_strict_mode: 0-1-16 came first, then 0-2-5.
    let mut server = mariadb("0-1-3", "0-2-5");
    if let LogGtids::Mariadb { state, .. } = &mut server.gtids {
        state.push("0-1-16".parse().unwrap());
    }
    let position = saved(
        &server,
        MysqlBase::Mariadb("0-1-16".parse().unwrap()),
        server.binlog_end(),
    );
    assert_eq!(go(&position, &server).unwrap(), position);
    let mut server = mariadb("0-2-5", "0-2-7");
    if let LogGtids::Mariadb { state, .. } = &mut server.gtids {
        state.push("0-1-16".parse().unwrap());
    }
    assert!(go(&position, &server).is_ok(), "the server knows, and refuses");
}

#[test]
fn a_position_that_the_server_has_refused_continues_at_the_oldest_binlog() {
    let start = replace_checkpoint(WantedPosition::Next, true, true, &MysqlStart::Latest).unwrap();
    let position = begin(&mariadb("0-1-3", "0-1-9"), &start).unwrap();
    assert_eq!(position.base, MysqlBase::Mariadb("0-1-3".parse().unwrap()));
}

#[test]
fn a_start_that_sets_its_checkpoint_aside_begins_at_the_configured_start() {
    let start = replace_checkpoint(WantedPosition::Afresh, true, false, &MysqlStart::Earliest).unwrap();
    let position = begin(&with_gtids("A:1-9", "A:1-7"), &start).unwrap();
    assert_eq!(position.base, MysqlBase::Gtids(set("A:1-7")));
}

#[test]
fn resuming_halts_if_the_binlog_of_a_prepared_transaction_was_purged() {
    let server = mariadb("0-1-6", "0-1-9");
    let mut position = saved(
        &server,
        MysqlBase::Mariadb("0-1-8".parse().unwrap()),
        server.binlog_end(),
    );
    assert!(go(&position, &server).is_ok());
    position.reread = Some(Box::new(tailpost_core::position::RereadFrom {
        base: MysqlBase::Mariadb("0-1-5".parse().unwrap()),
        place: place("binlog.000006", 4),
    }));
    refused(&position, &server, &["transactions up to 0-1-6 are missing"]);
}

#[test]
fn a_saved_file_position_resumes_only_within_the_binlog_of_the_same_server() {
    let server = server(LogGtids::Off);
    let position = |file: &str, pos| saved(&server, MysqlBase::File(ByFile), place(file, pos));
    let good = position("binlog.000007", 500);
    assert_eq!(go(&good, &server).unwrap(), good);
    let earliest = place("binlog.000007", 4);
    assert_eq!(
        refused(
            &position("binlog.000006", 4),
            &server,
            &["binlog.000006 is gone", "binlog.000007:4"]
        )
        .place,
        earliest
    );
    assert_eq!(
        refused(
            &position("binlog.000009", 4),
            &server,
            &["its binlog ends at binlog.000008:900"]
        )
        .place,
        earliest
    );
    assert_eq!(
        refused(&position("binlog.000008", 901), &server, &["ends at binlog.000008:900"]).place,
        earliest
    );
    let mut other = good;
    other.server.uuid = Some(B.into());
    assert_eq!(
        refused(&other, &server, &["the DSN leads to a different server", A, B]).place,
        earliest
    );
}

#[test]
fn resuming_from_a_file_offset_beyond_4_gib_is_refused() {
    let mut server = server(LogGtids::Off);
    server.files = vec![place("binlog.000007", 5 << 30), place("binlog.000008", 900)];
    let position = saved(&server, MysqlBase::File(ByFile), place("binlog.000007", 5 << 30));
    let then = refused(&position, &server, &["beyond 4 GiB", "gtid_mode"]);
    assert_eq!(then.place, place("binlog.000008", 4));
    server.files.pop();
    let error = find_resume_position(&position, &server, &mut Vec::new()).unwrap_err();
    assert!(error.diagnosis().line().contains("FLUSH BINARY LOGS"), "{error}");
}

#[test]
fn resuming_halts_if_the_server_does_not_use_the_gtid_kind_of_the_checkpoint() {
    let off = server(LogGtids::Off);
    let gtids = with_gtids("A:1-9", "A:1-3");
    let by_set = saved(&gtids, MysqlBase::Gtids(set("A:1-5")), gtids.binlog_end());
    let then = refused(&by_set, &off, &["MySQL's GTIDs", "is MySQL without gtid_mode = ON"]);
    assert_eq!(then.base, MysqlBase::File(ByFile));
    refused(&by_set, &mariadb("", "0-1-1"), &["is MariaDB"]);
    // A file and offset stay valid when GTIDs are turned on.
    let by_file = saved(&gtids, MysqlBase::File(ByFile), place("binlog.000008", 900));
    assert_eq!(go(&by_file, &gtids).unwrap(), by_file);
}

#[test]
fn an_unrelated_mariadb_is_refused_or_read_from_its_start_if_the_gap_is_accepted() {
    let server = mariadb("0-2-3", "0-2-9");
    let saved = saved(
        &server,
        MysqlBase::Mariadb("0-1-5".parse().unwrap()),
        server.binlog_start(),
    );
    let accepted = refused(&saved, &server, &["the transactions that this server has"]);
    assert_eq!(accepted.base, MysqlBase::Mariadb("0-2-3".parse().unwrap()));
}

#[test]
fn the_history_forgets_offsets_of_another_server() {
    let here = with_gtids("", "");
    let saved = saved(&here, MysqlBase::Gtids(set("")), place("binlog.000001", 4));
    let compared = ComparedOutboxes {
        answered_until: Some(Default::default()),
        ..Default::default()
    };
    let history = History {
        compared: Some(Arc::new(compared)),
        ..History::default()
    };
    let keeps_offset = |saved: &MysqlPosition| {
        let history = continue_history(saved, &here, history.clone());
        history.compared.unwrap().answered_until.is_some()
    };
    let mut elsewhere = saved.clone();
    (elsewhere.server.uuid, elsewhere.server.id) = (None, saved.server.id + 1);
    assert!(keeps_offset(&saved));
    assert!(!keeps_offset(&elsewhere));
}
