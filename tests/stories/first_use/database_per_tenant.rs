//! Follows docs/operate/database-per-tenant.md with 30 tenants.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;

use super::page::{assert_shows, snippets};
use crate::support::cli::program;
use crate::support::kafka::Kafka;
use crate::support::postgres::connect;
use crate::support::relay::Relay;
use crate::support::server::{OwnServer, with_database};
use crate::support::{DEADLINE, EditText, eventually, unique_name, variable};

const PAGE: &str = include_str!("../../../docs/operate/database-per-tenant.md");
/// Its ids are counted, so that they would collide.
const TABLE: &str = "CREATE TABLE outbox (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, aggregate_type text NOT NULL, \
    aggregate_id text NOT NULL, event_type text NOT NULL, payload jsonb NOT NULL, created_at timestamptz NOT NULL DEFAULT now())";

struct Saas {
    server: OwnServer,
    relay: Relay,
    exports: String,
    /// The id of each committed event.
    written: BTreeSet<String>,
}

impl Saas {
    fn sql(&self, database: &str, statements: &str) {
        let mut admin = connect(&with_database(&self.server.addresses().admin_url, database));
        // ALTER SYSTEM and DROP DATABASE must be alone in their request.
        statements
            .split(';')
            .for_each(|statement| admin.batch_execute(statement).unwrap());
    }

    fn write_event(&mut self, tenant: &str, bytes: i32) {
        let insert = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) \
                      VALUES ('Order', '42', 'Paid', to_jsonb(repeat('x', $1))) RETURNING id";
        let mut admin = connect(&with_database(&self.server.addresses().admin_url, tenant));
        let id: i64 = admin.query_one(insert, &[&bytes]).unwrap().get(0);
        self.written.insert(format!("{tenant}:{id}"));
    }

    /// Returns whether all commands have succeeded, and their output.
    fn try_shell(&self, script: &str) -> (bool, String) {
        let function = format!(
            "tailpost() {{ case $1 in reload|status|alert|pause|resume) \"$0\" \"$@\" --http {};; *) \"$0\" \"$@\";; esac; }}",
            self.relay.http()
        );
        let mut shell = assert_cmd::Command::new("sh");
        shell
            .args(["-ec", &format!("exec 2>&1; {function}\n{}\n{script}", self.exports)])
            .arg(program());
        let ended = shell
            .current_dir(self.relay.state_dir().parent().unwrap())
            .timeout(5 * DEADLINE)
            .output()
            .unwrap();
        (ended.status.success(), String::from_utf8(ended.stdout).unwrap())
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        let (is_done, printed) = self.try_shell(script);
        assert!(is_done, "{script}\n{printed}");
        printed
    }
}

#[test]
fn thirty_tenants_are_added_repaired_and_removed_without_loss_while_the_others_deliver() {
    let _alone = crate::support::heavy();
    let (brokers, topic) = (variable("TAILPOST_TEST_KAFKA"), format!("{}.events", unique_name()));
    let kafka = Kafka::new(&brokers);
    kafka.create_topic(&topic, 3, &[("max.message.bytes", "100000")]);
    let server = OwnServer::postgres_with(&[("INITDB_OPTS", "--wal-segsize=1"), ("OPTS", "-c max_connections=200")]);
    let url = server.addresses().url;
    let address = url.split(['@', '/']).nth(3).unwrap();
    let page = PAGE
        .edit("localhost:5432", address)
        .edit("localhost:9092", &brokers)
        .edit("saas.dead", &format!("{topic}.dead"))
        .edit("saas.events", &topic);
    kafka.create_topic(&format!("{topic}.dead"), 1, &[]);
    let [
        limits,
        grants,
        template,
        add,
        start,
        refusal,
        overview,
        refill,
        replay,
        remove,
        force,
    ] = snippets(&page);
    let [exports, check, run] = Vec::from_iter(start.lines())[..] else {
        panic!("{start}")
    };
    let relay = Relay::new("tenants", "").with_folder().env("KAFKA_BROKERS", &brokers);
    let relay = relay.env("POSTGRES_SERVER", exports.split('\'').nth(1).unwrap());
    let home = relay.state_dir().parent().unwrap().to_owned();
    std::fs::create_dir(relay.state_dir()).unwrap();
    symlink(relay.pipeline_file(), home.join("tenants")).unwrap();
    symlink(relay.state_dir(), home.join("data")).unwrap();
    std::fs::write(home.join("tenant.template"), &template).unwrap();
    let mut saas = Saas {
        server,
        relay,
        exports: exports.to_owned(),
        written: BTreeSet::new(),
    };
    let create = |saas: &mut Saas, tenant: &str| {
        saas.sql("postgres", &format!("CREATE DATABASE {tenant}"));
        saas.sql(tenant, &format!("{TABLE}; {grants}"));
        saas.write_event(tenant, 1);
        saas.shell(&add.edit("tenant_01", tenant));
    };
    let mut tenants = Vec::from_iter((1..=30).map(|number| format!("tenant_{number:02}")));
    // Options on the server's command line would override ALTER SYSTEM.
    let restart_with_limits = |saas: &mut Saas, count: &str| {
        saas.server.restart_with(&format!(
            "-c max_connections=200 -c max_replication_slots={count} -c max_wal_senders={count}"
        ));
    };
    saas.sql("postgres", &limits);
    restart_with_limits(&mut saas, "10");
    tenants.iter().for_each(|tenant| create(&mut saas, tenant));

    let (has_passed, printed) = saas.try_shell(check);
    assert!(!has_passed && printed.lines().count() <= 10, "{printed}");
    assert_shows(&printed, &refusal);
    restart_with_limits(
        &mut saas,
        limits
            .split("max_wal_senders = ")
            .nth(1)
            .unwrap()
            .split(';')
            .next()
            .unwrap(),
    );
    let (has_passed, printed) = saas.try_shell(check);
    assert!(has_passed && !printed.contains("leave no mark"), "{printed}");
    let printed = saas.try_shell("mkdir counted; for n in 1 2 3; do grep -v 'columns:\\|event_id:' tenants/tenant_0$n.yaml >counted/$n.yaml; done; tailpost check counted/").1;
    assert_eq!(
        printed.matches("3 outboxes each count their own ids").count(),
        1,
        "{printed}"
    );
    assert!(
        printed.contains("3 pipelines, 1 failure,") && printed.contains("[source.db, id]"),
        "{printed}"
    );

    assert_eq!(run, "tailpost run tenants/ --watch");
    // Thirty starts of a development build can keep the shared broker from answering in time. The save is then repeated.
    saas.relay.expect_error("no answer within");
    saas.relay.start_with(&["--watch"]);
    let mut reader = kafka.reader(std::slice::from_ref(&topic));
    let mut expect_all_to_arrive = |saas: &mut Saas, writers: &[String], except: &[&str]| {
        writers.iter().for_each(|tenant| saas.write_event(tenant, 1));
        reader.until("each event has arrived", |records| {
            let arrived = BTreeSet::from_iter(records.iter().map(|record| record.header("df-event-id").unwrap()));
            saas.written
                .iter()
                .all(|id| arrived.contains(&**id) || except.iter().any(|tenant| id.starts_with(tenant)))
        });
    };
    let all_but =
        |tenants: &[String], one: &str| Vec::from_iter(tenants.iter().filter(|tenant| *tenant != one).cloned());
    expect_all_to_arrive(&mut saas, &tenants, &[]);
    tenants.push("tenant_31".to_owned());
    create(&mut saas, "tenant_31");
    expect_all_to_arrive(&mut saas, &tenants, &[]);

    // The checkpoint follows the acknowledgement, so the first attempt can find waiting events.
    let mut printed = String::new();
    eventually(5 * DEADLINE, "all tenants are complete", || {
        let is_done;
        (is_done, printed) = saas.try_shell(&overview);
        is_done
    });
    assert_shows(&printed, "31 pipelines: 31 complete\ndead letters 0");

    // One tenant's slot is lost. The tests of the alert `slot` let the server do that by its limit.
    saas.relay.expect_error("tenant_02");
    saas.shell("mv tenants/tenant_02.yaml . && tailpost reload");
    let drop_slot = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = 'tenant_02'";
    eventually(DEADLINE, "the slot is idle, and gone", || {
        connect(&saas.server.addresses().admin_url)
            .batch_execute(drop_slot)
            .is_ok()
    });
    // A gap does not heal by itself in an outbox that has lost its delivered rows.
    saas.sql("tenant_02", "DELETE FROM outbox");
    saas.write_event("tenant_02", 1);
    saas.shell("mv tenant_02.yaml tenants/");
    assert!(saas.relay.wait_alert("failed").contains("tenant_02.yaml"));
    expect_all_to_arrive(&mut saas, &all_but(&tenants, "tenant_02"), &["tenant_02"]);
    let (has_run, printed) = saas.try_shell("tailpost run tenants/ --accept-gap --once --http off");
    assert!(
        !has_run && printed.contains("would decide for every pipeline"),
        "{printed}"
    );
    saas.shell(&refill);
    expect_all_to_arrive(&mut saas, &tenants, &[]);

    saas.write_event("tenant_03", 200_000);
    assert!(saas.relay.wait_alert("dead_letters").starts_with("tenant_03"));
    expect_all_to_arrive(&mut saas, &tenants, &["tenant_03"]);
    assert_shows(
        &saas.shell("tailpost dlq stats tenants/"),
        "dead letters 1\nby pipeline\n1 tenant_03",
    );
    assert_shows(
        &saas.shell("tailpost dlq list tenants/"),
        "PIPELINE ID ...\ntenant_03 0:0 ...",
    );
    kafka.alter_topic(&topic, &[("max.message.bytes", "1000000")]);
    eventually(DEADLINE, "the topic takes the dead letter", || {
        saas.try_shell(&replay).0
    });
    expect_all_to_arrive(&mut saas, &tenants, &[]);

    saas.shell(&remove);
    saas.sql("postgres", "DROP DATABASE tenant_04");
    saas.shell("mv tenants/tenant_05.yaml . && tailpost reload");
    eventually(DEADLINE, "the database is dropped", || {
        connect(&saas.server.addresses().admin_url)
            .batch_execute("DROP DATABASE tenant_05")
            .is_ok()
    });
    saas.relay.expect_error("tenant_05");
    let (is_removed, printed) = saas.try_shell("tailpost remove tenant_05.yaml --yes");
    assert!(!is_removed && printed.contains("add --force"), "{printed}");
    saas.shell(&format!("mv tenant_05.yaml tenants/; {force}"));
    tenants.retain(|tenant| tenant != "tenant_04");
    // A new tenant can have the name of a removed one. Its seed row has the id of that one's first event.
    create(&mut saas, "tenant_05");
    expect_all_to_arrive(&mut saas, &all_but(&tenants, "tenant_05"), &[]);
    saas.shell("mv tenants/tenant_05.yaml . && tailpost reload");
    saas.shell("tailpost run tenant_05.yaml --once --http off; tailpost remove tenant_05.yaml --yes");
    saas.shell("tailpost reload");
    eventually(DEADLINE, "only the alert of the refill is left", || {
        let alerts = saas.try_shell("tailpost alert check").1;
        alerts.lines().count() == 1 && alerts.starts_with("tenant_02: refilled")
    });
    assert_shows(
        &saas.shell("tailpost verify tenants/ --id tenant_07:2"),
        "tenant_07:\n... found ...\n29 pipelines: 29 complete",
    );
    assert_eq!(
        saas.relay
            .count_lines(|line| line.contains("tenant_09") && line.contains("pipeline stopped")),
        0
    );
    saas.relay.stop();
}
