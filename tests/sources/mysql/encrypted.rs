//! An encrypted binlog. On MySQL, each such file is larger than the position of its end.

use crate::support::mysql::binlog::{Binlog, insert, log_end, over_each_binlog, values};
use crate::support::mysql::{Engine, Script};
use crate::support::{ANY_OUTBOX, DEADLINE, EditText, eventually};

fn an_encrypted_binlog_is_read_to_its_end_also_among_plain_files(binlog: Binlog) {
    let (bed, _server) = binlog.own_encrypted();
    let is_on = "SHOW VARIABLES WHERE Variable_name IN ('binlog_encryption', 'encrypt_binlog') AND Value = 'ON'";
    assert!(bed.admin().query_first::<mysql_async::Row, _>(is_on).unwrap().is_some());
    bed.remake_outbox(Engine::Innodb);
    bed.app().run("ALTER TABLE outbox MODIFY payload INT").unwrap();
    // A backfill needs GTIDs.
    let start = match binlog {
        Binlog::Files => format!("start: {{file: {}, pos: {}}}", log_end(&bed).file, log_end(&bed).pos),
        Binlog::Gtids | Binlog::Mariadb => "start: {backfill: true}".to_owned(),
    };
    insert(&bed, 1);
    let mut relay = bed.relay(&bed.fill(ANY_OUTBOX).edit(&format!("start: {}", bed.start), &start));
    relay.run_once();
    assert_eq!(values(&bed, 1), ["1"]);

    for (payload, encryption) in [(2, "OFF"), (3, "ON")] {
        bed.admin()
            .run(&match binlog {
                Binlog::Mariadb => "FLUSH BINARY LOGS".to_owned(),
                Binlog::Gtids | Binlog::Files => format!("SET GLOBAL binlog_encryption = {encryption}"),
            })
            .unwrap();
        insert(&bed, payload);
        relay.run_once();
        assert_eq!(relay.saved_mysql().unwrap().place.file, log_end(&bed).file);
    }
    relay.start_ready();
    insert(&bed, 4);
    assert_eq!(values(&bed, 4), ["1", "2", "3", "4"]);
    eventually(DEADLINE, "no lag", || relay.status()["pipelines"][0]["lag_bytes"] == 0);
}
over_each_binlog!(an_encrypted_binlog_is_read_to_its_end_also_among_plain_files:
    #[ignore = "make test-all"] gtids, files, #[ignore = "make test-all"] mariadb);
