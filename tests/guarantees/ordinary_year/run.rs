//! Plays one scenario, and checks its outcome. After a failure, the output has the steps so far and the relay's log.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use super::application::Application;
use super::site::Site;
use super::{Outbox, Outcome, Step};
use crate::support::beds::app::App;
use crate::support::cli::{Ended, tailpost};
use crate::support::faults::remedy::between;
use crate::support::kafka::{Reader, Record};
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::{DEADLINE, Db, eventually};

const COMPARE_MS: &str = "1000";
/// While more events than this are on their way, the alerts are checked all the time.
const BURST: usize = 100;

/// The fields are dropped in this order, so the server goes last.
pub struct Run {
    pub relay: Relay,
    pub application: Application,
    /// The application's connection.
    pub writer: App,
    pub session: Option<App>,
    reader: Reader,
    outcome: Outcome,
    is_paused: bool,
    /// tailpost's connections before the first step.
    usual_connections: usize,
    pub site: Site,
}

impl Run {
    pub(super) fn play(db: Db, outbox: Outbox, steps: &[Step], outcome: Outcome) {
        let mut run = Self::start(db, outbox, outcome);
        let (last, others) = steps.split_last().expect("a step");
        for step in others {
            run.take(*step);
            run.write_and_deliver();
        }
        run.take(*last);
        match outcome {
            Outcome::Undisturbed
            | Outcome::UnreadyMeanwhile
            | Outcome::LostLock
            | Outcome::Duplicates
            | Outcome::Refill => {}
            Outcome::HaltUntilRefill => run.refill_after_halt(),
            Outcome::AlertUntilAccepted => run.accept_gap_after_alert(),
            Outcome::HaltUntilGivenUp => run.give_up_after_halt(),
        }
        run.finish();
    }

    fn start(db: Db, outbox: Outbox, outcome: Outcome) -> Self {
        let site = Site::new(db);
        let mut application = Application::new(db, &site.bed().name, outbox.write);
        let mut relay = site.set_up(outbox, &mut application).env(COMPARE_INTERVAL, COMPARE_MS);
        if !matches!(outcome, Outcome::Undisturbed | Outcome::Duplicates) {
            relay.expect_error("not captured");
        }
        relay.start_ready();
        let mut run = Self {
            relay,
            application,
            writer: site.app(),
            session: None,
            reader: site.bed().reader(&["events"]),
            outcome,
            is_paused: false,
            usual_connections: 0,
            site,
        };
        run.write_and_deliver();
        run.wait_for_comparison();
        if db == Db::Postgres {
            let slot = run
                .site
                .admin()
                .text("SELECT slot_name::text FROM pg_replication_slots");
            run.application.names.push(("<slot>", slot));
        }
        if db != Db::Mongodb {
            run.usual_connections = run.site.connections().len();
        }
        // The first step meets rows that no comparison has seen, as it does if comparisons are minutes apart.
        run.write_and_deliver();
        run
    }

    fn take(&mut self, step: Step) {
        eprintln!("--- {step:?}");
        match step {
            Step::Sql(script) => self.application.run(&mut self.writer, script),
            Step::Admin(script) => self.application.run(&mut self.site.admin(), script),
            Step::Session(script) => {
                let session = self.session.get_or_insert_with(|| self.site.admin());
                self.application.run(session, script);
            }
            Step::Deploy(write) => self.application.write = write,
            Step::Pause => self.is_paused = true,
            Step::Resume => self.is_paused = false,
            Step::Stop => self.relay.stop(),
            Step::Start => self.relay.start(),
            Step::Comparison => self.wait_for_comparison(),
            Step::NoQueryLingers => self.assert_no_query_lingers(),
            Step::Call(function) => function(self),
        }
    }

    fn write(&mut self) {
        self.application.run(&mut self.writer, "<event>; <event>");
    }

    fn write_and_deliver(&mut self) {
        if self.is_paused {
            return;
        }
        self.write();
        if self.relay.running_pid().is_some() {
            self.wait_for_events();
        }
    }

    fn wait_for_events(&mut self) {
        let (relay, mut missing, mut seen) = (&mut self.relay, self.application.committed.clone(), 0);
        self.reader.until("all committed events", |records| {
            for record in &records[std::mem::replace(&mut seen, records.len())..] {
                missing.remove(&number_of(record));
            }
            assert!(
                relay.runs(),
                "tailpost has halted before the event {:?}",
                missing.first()
            );
            if missing.len() > BURST {
                assert_no_alert(relay);
            }
            missing.is_empty()
        });
    }

    fn wait_for_comparison(&mut self) {
        for query in self.site.periodic_queries() {
            let (mut log, mut statements) = (self.site.open_statement_log(), Vec::new());
            eventually(DEADLINE, &format!("tailpost's periodic query with `{query}`"), || {
                assert!(self.relay.runs(), "tailpost has halted");
                log.read_to_end(&mut statements).unwrap();
                String::from_utf8_lossy(&statements).contains(query)
            });
        }
        if self.outcome == Outcome::Undisturbed {
            assert_no_alert(&self.relay);
        }
    }

    fn assert_no_query_lingers(&mut self) {
        let mut waiting = self.site.connections_that_wait_for_a_lock();
        eventually(DEADLINE, "the end of tailpost's queries that wait for a lock", || {
            let now = self.site.connections_that_wait_for_a_lock();
            waiting.retain(|id| now.contains(id));
            waiting.is_empty()
        });
        eventually(DEADLINE, "tailpost's usual number of connections", || {
            self.site.connections().len() <= self.usual_connections
        });
    }

    fn refill_after_halt(&mut self) {
        self.write();
        let (relay, last) = (&mut self.relay, self.application.committed.last().copied());
        self.reader.until("a halt", |records| {
            let has_last = records.iter().any(|record| Some(number_of(record)) == last);
            assert!(!has_last, "tailpost has sent a later event instead of halting");
            !relay.runs()
        });
        self.relay.wait_halted(&["--refill"]);
        self.relay.start_with(&["--refill"]);
    }

    fn accept_gap_after_alert(&mut self) {
        self.write_and_deliver();
        self.relay.wait_alert("not_captured");
        self.relay.stop();
        self.relay.start();
        self.write_and_deliver();
        self.relay.wait_alert("not_captured");
        self.relay.stop();
        self.relay.expect_error("--accept-gap");
        self.relay.start_with(&["--once"]);
        assert_eq!(self.relay.wait_exit(DEADLINE), 1);
        self.relay.start_with(&["--accept-gap"]);
    }

    fn give_up_after_halt(&mut self) {
        self.write();
        let halt = self.relay.wait_halted(&["give-up"]);
        let position = between(&halt, "give-up --stopped ", " --state-dir").expect("a command in the remedy");
        let position = position.split('\'').nth(1).expect("a quoted position");
        let ended = self.relay.command(&["give-up", "--stopped"], &[position]);
        assert_eq!(ended.code, 0, "{ended:?}");
        self.relay.start();
    }

    fn finish(mut self) {
        self.application.committed.append(&mut self.application.pending);
        self.write_and_deliver();
        self.wait_for_comparison();
        self.write_and_deliver();
        self.relay.wait_ready();
        eventually(DEADLINE, "no alert but those for the operator's own decision", || {
            let alerts = check_alerts(&self.relay);
            let decided = match self.outcome {
                Outcome::HaltUntilRefill => ": refilled: ",
                Outcome::HaltUntilGivenUp => ": dead_letters: ",
                _ => return alerts.code == 0,
            };
            alerts.code == 0 || alerts.stdout.lines().all(|line| line.contains(decided))
        });
        self.relay.stop();
        self.write();
        self.relay.start_with(&["--once"]);
        assert_eq!(self.relay.wait_exit(DEADLINE), 0, "the exit code of `run --once`");
        self.assert_topic_has_the_events();
    }

    fn assert_topic_has_the_events(&mut self) {
        let allows_duplicates = !matches!(
            self.outcome,
            Outcome::Undisturbed | Outcome::UnreadyMeanwhile | Outcome::AlertUntilAccepted
        );
        let (mut ids, mut last_of_key) = (BTreeMap::new(), BTreeMap::new());
        for record in self.reader.all() {
            let (number, id) = (number_of(record), record.header("df-event-id").expect("an event id"));
            if let Some(first_id) = ids.insert(number, id) {
                assert!(allows_duplicates, "the event {number} was sent again");
                assert_eq!(id, first_id, "the id of the duplicate of the event {number}");
            } else {
                let last = last_of_key.insert(record.key_text().expect("a key"), number);
                assert!(
                    last < Some(number),
                    "the event {last:?} has overtaken the event {number}"
                );
            }
        }
        assert_eq!(
            BTreeSet::from_iter(ids.values()).len(),
            ids.len(),
            "an id is reused: {ids:?}"
        );
        let arrived = BTreeSet::from_iter(ids.into_keys());
        let wrong = Vec::from_iter(arrived.symmetric_difference(&self.application.committed));
        assert!(
            wrong.is_empty(),
            "these events are missing, or were not committed: {wrong:?}"
        );
    }
}

fn check_alerts(relay: &Relay) -> Ended {
    tailpost(["alert", "check", "--fail-on-alert", "--http", &relay.http()])
}

fn assert_no_alert(relay: &Relay) {
    let alerts = check_alerts(relay);
    assert_eq!(alerts.code, 0, "{alerts:?}");
}

fn number_of(record: &Record) -> u64 {
    let payload = serde_json::from_str::<serde_json::Value>(record.value_text().unwrap_or_default());
    let number = payload.ok().and_then(|payload| payload["n"].as_u64());
    number.unwrap_or_else(|| panic!("{record:?} is no event of the application"))
}
