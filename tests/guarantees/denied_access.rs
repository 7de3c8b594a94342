//! A login, a right or a certificate that has worked is waited for. The queues have their tests in `queues/rights.rs`.

use std::fs;
use std::sync::{Arc, Mutex};

use crate::support::cli::ANSWER_TIME;
use crate::support::faults::denial::{ONE_ATTEMPT, outlast_denial};
use crate::support::kafka::Record;
use crate::support::kafka::acl::{self, AUTHORIZER};
use crate::support::queues::record;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually, over_each, variable};

fn kafka_with(keys: &str, dead_letters: &str) {
    let broker = OwnServer::kafka(AUTHORIZER);
    let (bed, brokers) = (Bed::with(Db::Postgres, None, Some(&broker)), broker.brokers());
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    acl::allow_write(&brokers, &bed.events());
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("id: k1", &format!("id: k1{keys}")) + dead_letters));
    let events = outlast_denial(&bed, &mut relay, "uthoriz", |allows| {
        acl::deny_write(&brokers, &bed.events(), !allows);
        if allows {
            acl::allow(&brokers, &bed.events(), "User:ANONYMOUS");
        }
    });
    let mut reader = bed.committed_reader(&["events"]);
    let account = events.account(reader.until("all events", |records| events.account(records).is_sound()));
    assert!(keys.is_empty() || account.doubled.is_empty(), "{account}");

    acl::allow_describe_group(&brokers, "tailpost-group.closed");
    eventually(DEADLINE, "`check` misses the right to join", || {
        relay
            .command(&["check"], &["--group", "closed"])
            .stdout
            .contains("may not join the group")
    });
}

#[test]
fn delivery_to_kafka_needs_only_write_permission_and_waits_while_it_is_denied() {
    kafka_with("", DEAD_LETTERS);
}

#[test]
#[ignore = "make test-all"]
fn exactly_once_delivery_to_kafka_waits_while_write_permission_is_denied() {
    kafka_with(
        ", exactly_once: true",
        "  dead_letter: {type: kafka, config: {topic: dead}}\n",
    );
}

#[test]
fn delivery_resumes_after_an_http_target_temporarily_answers_403() {
    let (bed, target) = (Bed::new(Db::Postgres), Target::new(|_, _| Answer::Cut));
    let taken = Arc::new(Mutex::new(Vec::new()));
    let allow = |allows: bool| {
        let taken = Arc::clone(&taken);
        target.behave(move |request, _| {
            let key = request.header("df-aggregate-id").map(Vec::from);
            taken.lock().unwrap().extend(allows.then(|| Record {
                key,
                ..record("", &request.body, Vec::new())
            }));
            Answer::Status(if allows { 200 } else { 403 })
        });
    };
    allow(true);
    let mut relay = bed.relay(&(target.pipeline(ONE_ATTEMPT) + DEAD_LETTERS));
    outlast_denial(&bed, &mut relay, "403", allow)
        .account(&taken.lock().unwrap())
        .assert_exact();
}

#[test]
fn a_refused_kafka_login_halts_a_start_only_once_it_has_lasted() {
    for keys in ["exactly_once: false", "exactly_once: true"] {
        let (bed, password) = (Bed::new(Db::Postgres), tempfile::NamedTempFile::new().unwrap());
        let sink = format!(
            "'{}', {keys}, client_conf: {{security.protocol: SASL_PLAINTEXT, sasl.mechanism: PLAIN, sasl.username: kafka, \
             sasl.password: '${{file:{}}}'}}",
            variable("TAILPOST_TEST_KAFKA_SASL"),
            password.path().display()
        );
        fs::write(&password, "outdated").unwrap();
        let mut relay = bed
            .relay(&ANY_OUTBOX.edit("'<brokers>'", &sink))
            .env(ANSWER_TIME, "1000");
        relay.expect_error("librdkafka");
        relay.start();
        relay.wait_log("is reconnecting");
        relay.wait_halted(&["uthentication"]);

        let mut relay = relay.env(ANSWER_TIME, "60000");
        relay.start();
        relay.wait_log("is reconnecting");
        fs::write(&password, "kafka-pw").unwrap();
        relay.wait_ready();
        bed.app().emit(&Event::of("1"));
        relay.wait_published(1);
    }
}

#[test]
fn an_http_targets_refusal_halts_run_once_only_once_it_has_lasted() {
    let (bed, target) = (Bed::new(Db::Postgres), Target::new(|_, _| Answer::Status(401)));
    let mut relay = bed
        .relay(&(target.pipeline(ONE_ATTEMPT) + DEAD_LETTERS))
        .env(ANSWER_TIME, "500");
    relay.run_once();
    bed.app().emit(&Event::of("1"));
    relay.start_with(&["--once"]);
    relay.wait_log("will be retried");
    relay.wait_halted(&["answers 401"]);

    let answers = Arc::new(Mutex::new(vec![200, 403, 401]));
    let left = Arc::clone(&answers);
    target.behave(move |_, _| Answer::Status(left.lock().unwrap().pop().unwrap_or(200)));
    relay.env(ANSWER_TIME, "60000").run_once();
    assert!(answers.lock().unwrap().is_empty());
}

#[test]
fn a_stand_by_uses_a_rotated_token_and_ignores_edits_of_its_pipeline_file() {
    let accepts = |token| if token { 200 } else { 401 };
    let target = Target::new(move |request, _| Answer::Status(accepts(request.header("x-token") == Some("new"))));
    let (bed, token) = (Bed::new(Db::Postgres), tempfile::NamedTempFile::new().unwrap());
    fs::write(&token, "old").unwrap();
    let file = target.pipeline(&format!(
        ", headers: {{x-token: '${{file:{}}}'}}",
        token.path().display()
    ));
    let [mut first, mut second] = [(); 2].map(|()| bed.relay(&format!("{file}  checkpoint: {}\n", bed.state_table())));
    first.start_ready();
    second.start();
    second.wait_log("standing by");
    second.rewrite("an unfinished edit");
    fs::write(&token, "new").unwrap();
    second.wait_log("starting a pipeline");
    first.stop();
    bed.app().emit(&Event::of("1"));
    second.wait_published(1);
}

over_each!(a_password_file_may_be_rotated_before_or_after_the_database_password:
    postgres, #[ignore] mysql, #[ignore] mariadb);

fn a_password_file_may_be_rotated_before_or_after_the_database_password(db: Db) {
    let server = OwnServer::of(db, "");
    let (bed, folder) = (Bed::on(db, &server), tempfile::tempdir().unwrap());
    let file = folder.path().join("password");
    let (first, change) = match &bed {
        Bed::Postgres(own) => (own.password(), "ALTER ROLE repl PASSWORD"),
        Bed::Mysql(own) => (own.password(), "ALTER USER tailpost IDENTIFIED BY"),
        Bed::Mongodb(_) => panic!("this test needs SQL"),
    };
    let mut relay = bed.relay(
        &bed.fill(ANY_OUTBOX)
            .edit(&first, &format!("${{file:{}}}", file.display())),
    );
    fs::write(&file, first).unwrap();
    relay.start_with(&["--watch"]);
    relay.wait_ready();
    fs::write(&file, "second").unwrap();
    relay.wait_alert("denied");
    bed.admin().run(&format!("{change} 'second'"));
    relay.wait_ready();
    relay.stop();

    relay.start_ready();
    bed.admin().run(&format!("{change} 'third'"));
    server.down();
    server.up();
    relay.wait_alert("denied");
    bed.app().emit(&Event::of("1"));
    fs::write(&file, "third").unwrap();
    relay.wait_published(1);
}

#[test]
#[ignore = "make test-all"]
fn a_renewed_client_certificate_for_kafka_is_used_without_a_restart() {
    let tls = crate::support::variable("TAILPOST_TEST_TLS");
    let trusting =
        |ca: &str| format!("listener.name.ssl.ssl.client.auth=required ssl.truststore.location={tls}/{ca}.crt");
    let (mut broker, folder) = (OwnServer::kafka(&trusting("ca")), tempfile::tempdir().unwrap());
    let (bed, own) = (Bed::with(Db::Postgres, None, Some(&broker)), folder.path().display());
    let install = |name: &str| {
        for kind in ["crt", "key"] {
            fs::copy(format!("{tls}/{name}.{kind}"), format!("{own}/{kind}")).unwrap();
        }
    };
    let files =
        format!("ssl.ca.location: {tls}/ca.crt, ssl.certificate.location: {own}/crt, ssl.key.location: {own}/key");
    let address = broker.variable("TAILPOST_TEST_KAFKA_SSL");
    let sink = format!("'{address}', client_conf: {{security.protocol: SSL, {files}}}");
    let mut relay = bed.relay(&ANY_OUTBOX.edit("'<brokers>'", &sink));
    install("client");
    relay.start_ready();
    bed.app().emit(&Event::of("1"));
    relay.wait_published(1);
    broker.restart_with(&trusting("other-ca"));
    bed.app().emit(&Event::of("2"));
    relay.wait_not_ready("");
    install("other-client");
    relay.wait_published(2);
}

#[test]
fn the_clean_up_uses_a_rotated_database_password_without_a_restart() {
    let (server, password) = (OwnServer::postgres(""), tempfile::NamedTempFile::new().unwrap());
    let bed = Bed::on(Db::Postgres, &server);
    bed.admin()
        .run("CREATE TABLE outbox (id int PRIMARY KEY, payload json); ALTER TABLE outbox OWNER TO repl");
    let file = bed.fill(&ANY_OUTBOX.edit("<outbox>", "tables: [outbox]")) + "  cleanup: {after: 1s}\n";
    let mut relay = bed.relay(&file.edit("repl-pw", &format!("${{file:{}}}", password.path().display())));
    fs::write(&password, "repl-pw").unwrap();
    relay.start_ready();
    bed.admin().run("ALTER ROLE repl PASSWORD 'second'");
    let mut id = 0;
    eventually(DEADLINE, "the cleanup is refused", || {
        id += 1;
        bed.admin().run(&format!("INSERT INTO outbox VALUES ({id}, '1')"));
        relay.metric("tailpost_access_denied", &[]) == 1.0
    });
    fs::write(&password, "second").unwrap();
    eventually(DEADLINE, "the table is empty", || {
        bed.admin().text("SELECT count(*)::text FROM outbox") == "0"
    });
}

#[test]
#[ignore = "make test-all"]
fn a_group_member_logs_in_after_its_kafka_password_is_corrected_in_the_file() {
    let broker = OwnServer::kafka("");
    let bed = Bed::with(Db::Postgres, None, Some(&broker));
    let login =
        "security.protocol: SASL_PLAINTEXT, sasl.mechanism: PLAIN, sasl.username: kafka, sasl.password: outdated";
    let sink = format!(
        "'{}', exactly_once: true, client_conf: {{{login}}}",
        broker.variable("TAILPOST_TEST_KAFKA_SASL")
    );
    let file = bed.fill(&ANY_OUTBOX.edit("'<brokers>'", &sink));
    let mut relay = bed.relay(&file);
    relay.expect_error("group");
    relay.start_with(&["--group", "shop", "--watch"]);
    relay.wait_not_ready("group shop");
    relay.rewrite(&file.edit("outdated", "kafka-pw"));
    relay.wait_log(": streaming");
}
