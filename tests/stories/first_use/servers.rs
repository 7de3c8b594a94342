//! `init` on servers that are not ready for a pipeline, or need a further key.

use crate::support::cli::tailpost;
use crate::support::mysql::Flavor;
use crate::support::postgres::connect;
use crate::support::server::OwnServer;

/// Returns the file and the report in one text.
fn init_output(dsn: &str) -> String {
    let ended = tailpost(["init", dsn, "--to", "stdout"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.stdout + &ended.stderr
}

#[test]
#[ignore = "make test-all"]
fn init_prints_sql_to_raise_a_low_wal_level_or_on_rds_the_parameter_to_change() {
    let server = OwnServer::postgres("-c wal_level=replica");
    let said = init_output(&server.addresses().app_url);
    assert!(
        said.contains("\nALTER SYSTEM SET wal_level = 'logical';") && said.contains("restart"),
        "{said}"
    );
    connect(&server.addresses().admin_url)
        .batch_execute("CREATE ROLE rds_superuser")
        .unwrap();
    let said = init_output(&server.addresses().app_url);
    assert!(
        said.contains("GRANT rds_replication TO \"app\";") && said.contains("rds.logical_replication"),
        "{said}"
    );
    assert!(!said.contains("ALTER SYSTEM") && !said.contains("ALTER ROLE"), "{said}");
}

#[test]
#[ignore = "make test-all"]
fn mariadb_with_default_binlog_settings_makes_init_print_the_steps_to_change_them() {
    let server = OwnServer::mysql(Flavor::Mariadb, "--skip-log-bin --binlog-format=MIXED");
    let said = init_output(&server.mysql_addresses(Flavor::Mariadb).in_database("outbox").app_url);
    for step in [
        "add log_bin",
        "SET GLOBAL binlog_format = 'ROW';",
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT",
    ] {
        assert!(said.contains(step), "{said}");
    }
}

#[test]
#[ignore = "make test-all"]
fn init_on_a_galera_cluster_writes_the_galera_node_setting() {
    let server = OwnServer::galera(None, "");
    let said = init_output(&server.mysql_addresses(Flavor::Mariadb).in_database("outbox").url);
    assert!(said.contains("galera_node: "), "{said}");
}
