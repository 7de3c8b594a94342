//! On a managed service, remedies name the service's parameter group or flag. The tests imitate each service on a real
//! server, with the roles and settings by which it is recognised.

use std::os::unix::fs::symlink;

use crate::support::beds::mysql::MysqlBed;
use crate::support::cli::tailpost;
use crate::support::mysql::Flavor;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, EditText, OUTBOX, TestBed, variable};

/// Checks that `check` and `run` both fail with this remedy, and suggest nothing that the service would refuse.
fn both_say(relay: &mut Relay, remedy: &str) {
    for said in [relay.checked(1, &[]), relay.fails()] {
        assert!(said.contains(remedy), "no `{remedy}` in {said}");
        for refused in ["SET GLOBAL", "ALTER SYSTEM", "option file", "postgresql.conf"] {
            assert!(!said.contains(refused), "{said}");
        }
    }
}

#[test]
#[ignore = "make test-all"]
fn the_remedy_names_the_setting_for_logical_decoding_of_each_service() {
    let server = OwnServer::start("pg17", &[("OPTS", "-c wal_level=replica")]);
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    let setting = |name: &str| format!("ALTER DATABASE {} SET {name} = off", bed.name);
    // Each service's marker takes precedence over the markers before it.
    for (mark, remedy) in [
        (
            "CREATE ROLE supabase_admin".to_owned(),
            "supabase postgres-config update",
        ),
        (
            "CREATE ROLE neon_superuser".to_owned(),
            "on Neon, enable Logical Replication",
        ),
        (
            "CREATE ROLE azure_pg_admin".to_owned(),
            "on Azure, set wal_level = logical in the server parameters",
        ),
        (
            setting("rds.logical_replication"),
            "rds.logical_replication = 1 in the instance's DB parameter group",
        ),
        (
            "CREATE FUNCTION aurora_version() RETURNS text RETURN '17'".to_owned(),
            "rds.logical_replication = 1 in the DB cluster parameter group",
        ),
        (
            setting("cloudsql.logical_decoding"),
            "cloudsql.logical_decoding = on in the instance's database flags",
        ),
        (
            setting("alloydb.logical_decoding"),
            "on AlloyDB, set alloydb.logical_decoding = on",
        ),
    ] {
        bed.admin().batch_execute(&mark).unwrap();
        both_say(&mut bed.relay(OUTBOX), remedy);
    }
}

#[test]
#[ignore = "make test-all"]
fn the_remedy_on_rds_names_its_replication_role() {
    let bed = TestBed::new();
    let mark = format!("ALTER DATABASE {} SET rds.logical_replication = on", bed.name);
    bed.admin().batch_execute(&mark).unwrap();
    let mut relay = bed.relay(&OUTBOX.edit("<dsn>", &bed.postgres.app_url));
    both_say(&mut relay, "GRANT rds_replication");
    relay.checked(1, &["managed service: Amazon RDS"]);
}

#[test]
#[ignore = "make test-all"]
fn the_remedies_for_mariadb_on_rds_name_parameter_group_and_retention() {
    let mut server = OwnServer::mysql(Flavor::Mariadb, "");
    let bed = MysqlBed::on(Flavor::Mariadb, &server);
    let home: String = bed.admin().query_first("SELECT @@basedir").unwrap().unwrap();
    let data: String = bed.admin().query_first("SELECT @@datadir").unwrap().unwrap();
    let folder = std::path::Path::new(&data).with_file_name("rdsdbbin");
    std::fs::create_dir(&folder).unwrap();
    symlink(home, folder.join("mariadb")).unwrap();
    server.restart_with(&format!("--basedir={}/mariadb", folder.display()));

    let mut relay = bed.relay(ANY_OUTBOX);
    let remedy = "CALL mysql.rds_set_configuration('binlog retention hours', 168)";
    relay.checked(
        0,
        &[
            "managed service: Amazon RDS",
            "warn  binlog retention hours: unknown",
            remedy,
        ],
    );
    bed.run("CREATE TABLE mysql.rds_configuration (name TEXT, value TEXT); INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL)");
    relay.start_ready();
    assert!(relay.wait_alert("binlog").contains("as soon as it can"));
    relay.stop();
    let made = tailpost(["init", &bed.database.mysql.url, "--new-outbox", "--to", "stdout"]);
    assert!(made.stderr.contains("rds_set_configuration"), "{made:?}");
    for (hours, line) in [
        ("NULL", "warn  binlog retention hours: not set"),
        ("2", "warn  binlog retention hours: 2"),
        ("72", "ok    binlog retention hours: 72"),
    ] {
        bed.run(&format!("UPDATE mysql.rds_configuration SET value = {hours}"));
        assert!(!relay.checked(0, &[line]).contains("binlog_expire_logs_seconds"));
    }
    bed.run("SET GLOBAL binlog_row_image = MINIMAL, GLOBAL binlog_row_metadata = MINIMAL");
    both_say(
        &mut relay,
        "set binlog_row_image = 'FULL' in the instance's DB parameter group",
    );
    bed.run("SET GLOBAL binlog_format = MIXED");
    both_say(
        &mut relay,
        "set binlog_format = 'ROW' in the instance's DB parameter group",
    );
}
