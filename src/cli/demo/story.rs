//! The steps of the demo: set up a pipeline, commit and roll back orders, then kill and restart the relay.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::interval;

use super::broker::{Arrival, Broker};
use super::count::Count;
use super::database::{DemoConnection, DemoDatabase, DemoServer, Script};
use super::error::DemoError;
use super::folder::Folder;
use super::page::{Page, grouped};
use super::relay::{DemoRelay, Running};
use super::wait;

const PLACED: &str = "Order.OrderPlaced";
const PAID: &str = "Order.OrderPaid";
const MOVED: &str = "Stock.Moved";
const TOPICS: [&str; 3] = [PLACED, PAID, MOVED];

/// The Kafka key of the order that the demo rolls back. It is the same for every database.
const ROLLED_BACK_KEY: &str = "1002";

const MESSAGES: u64 = 20_000;
const KEYS: u64 = 500;
const PER_TRANSACTION: u64 = 1_000;
/// The delay between the demo's transactions. Together they take four seconds, so that some checkpoints are saved
/// meanwhile.
const PACE: Duration = Duration::from_millis(200);
/// The number of received messages at which the demo kills the relay. It lies early in a transaction, whose rest is
/// still in flight.
const KILLED_AT: u64 = 10_100;
/// The maximum number of messages committed before the relay is killed. The rest are committed afterwards, so the kill
/// always comes mid-stream.
const BEFORE_THE_KILL: u64 = 18_000;

const ARRIVES: Duration = Duration::from_secs(30);
const SAVED: Duration = Duration::from_secs(30);
const CONFIRMED: Duration = Duration::from_secs(30);

/// Everything that the demo starts. The field order is the drop order, from the relay down to the folder.
#[derive(Debug)]
pub(super) struct DemoStage {
    running: Option<Running>,
    broker: Broker,
    server: DemoServer,
    script: &'static Script,
    relay: DemoRelay,
    folder: Folder,
}

impl DemoStage {
    /// Starts the database server and the Kafka broker, and prints a summary of the setup.
    pub(super) async fn set(page: &Page, database: DemoDatabase) -> Result<Self, DemoError> {
        page.title(&format!(
            "tailpost demo: from a commit in {} to Kafka, all on this machine",
            database.name()
        ))?;
        page.blank()?;
        let folder = Folder::new()?;
        let server = DemoServer::start(database, &folder).await?;
        let broker = Broker::start(&TOPICS)?;
        let script = database.script();
        let relay = DemoRelay::new(folder.path(), script, server.dsn(), broker.address())?;
        page.entry(
            "database",
            &format!("{}, a private server in {}", server.title(), folder.path().display()),
        )?;
        page.entry(
            "Kafka",
            "librdkafka's mock broker in this process: it needs no Kafka installation and stores nothing on disk",
        )?;
        page.entry(
            "tailpost",
            &format!("{}, in a separate process", env!("CARGO_PKG_VERSION")),
        )?;
        Ok(Self {
            running: None,
            broker,
            server,
            script,
            relay,
            folder,
        })
    }

    /// Runs the demo's three steps in order.
    pub(super) async fn play(&mut self, page: &Page) -> Result<(), DemoError> {
        let mut application = self.server.application().await?;
        self.prepare(page, &mut application).await?;
        self.commit_and_roll_back_orders(page, &mut application).await?;
        self.crash(page, &mut application).await
    }

    /// Stops all of the demo's processes, removes its folder, and prints that nothing is left.
    pub(super) fn strike(self, page: &Page) -> Result<(), DemoError> {
        let Self {
            running,
            broker,
            server,
            script: _,
            relay: _,
            folder,
        } = self;
        drop(running);
        drop(broker);
        drop(server);
        let path = folder.path().to_owned();
        folder.remove()?;
        page.blank()?;
        page.say(&format!(
            "The demo stopped all of its processes and removed {}.",
            path.display()
        ))?;
        Ok(())
    }

    async fn prepare(&mut self, page: &Page, application: &mut DemoConnection) -> Result<(), DemoError> {
        page.heading("1. Set up a pipeline")?;
        for (why, sql) in self.script.preparations {
            page.say(why)?;
            page.code(sql)?;
            application.execute("prepare the database", sql).await?;
        }
        page.say("The pipeline file, pipeline.yaml:")?;
        page.code(self.script.pipeline)?;
        let running = self.relay.start(application).await?;
        page.say(&format!("$ tailpost run pipeline.yaml     (pid {})", running.pid()))?;
        page.say(self.script.started)?;
        self.running = Some(running);
        Ok(())
    }

    async fn commit_and_roll_back_orders(
        &mut self,
        page: &Page,
        application: &mut DemoConnection,
    ) -> Result<(), DemoError> {
        page.heading("2. Commit one order, roll back another")?;
        page.code(self.script.committed)?;
        application.execute("commit an order", self.script.committed).await?;
        show(page, &self.expect_arrival(PLACED).await?)?;
        page.code(self.script.rolled_back)?;
        application
            .execute("roll back an order", self.script.rolled_back)
            .await?;
        page.say("No record arrives for the rolled-back order. The next record comes from the next commit:")?;
        page.blank()?;
        page.code(self.script.payment)?;
        application.execute("commit a payment", self.script.payment).await?;
        show(page, &self.expect_arrival(PAID).await?)?;
        page.say("The payload has exactly the bytes that the application wrote.")?;
        let confirmed = self.confirmed(application).await?;
        page.say("Kafka acknowledged both records, and tailpost saved its checkpoint.")?;
        page.say(&confirmed)?;
        Ok(())
    }

    /// Waits until the checkpoint covers everything committed so far, and that position is confirmed to the database.
    async fn confirmed(&mut self, application: &mut DemoConnection) -> Result<String, DemoError> {
        let end = application.log_end().await?;
        let saved = wait::until("the checkpoint to be saved", SAVED, async || {
            Ok(self.relay.saved()?.filter(|position| position.log_place() >= end))
        })
        .await;
        saved.map_err(|error| self.explained(error))?;
        let confirmed = wait::until(
            "the relay to confirm its position to the database",
            CONFIRMED,
            async || application.confirmed(end).await,
        )
        .await;
        confirmed.map_err(|error| self.explained(error))
    }

    /// Adds the relay's exit status or last log lines to an error, if the relay was started.
    fn explained(&mut self, error: DemoError) -> DemoError {
        match &mut self.running {
            Some(running) => running.explained(error),
            None => error,
        }
    }

    async fn expect_arrival(&mut self, topic: &str) -> Result<Arrival, DemoError> {
        let arrival = self.next("a record to arrive in Kafka").await?;
        if arrival.topic == topic {
            Ok(arrival)
        } else {
            Err(unexpected_record_error(&arrival))
        }
    }

    async fn next(&mut self, what: &'static str) -> Result<Arrival, DemoError> {
        match self.broker.next(what, ARRIVES).await {
            Ok(arrival) if arrival.key == ROLLED_BACK_KEY => Err(DemoError::RolledBackArrived),
            Ok(arrival) => Ok(arrival),
            Err(error) => Err(self.explained(error)),
        }
    }

    async fn crash(&mut self, page: &Page, application: &mut DemoConnection) -> Result<(), DemoError> {
        page.heading("3. Kill the relay in the middle of 20,000 messages")?;
        page.say(&format!(
            "{} messages for {KEYS} keys, in {} transactions like this one, one every {} ms:",
            grouped(MESSAGES),
            MESSAGES / PER_TRANSACTION,
            PACE.as_millis()
        ))?;
        page.code(&transaction(self.script, 0))?;
        let mut count = Count::new(MESSAGES as usize);
        let (committed, killed) = (Cell::new(0), Cell::new(false));
        let script = self.script;
        let write = async {
            let mut pace = interval(PACE);
            // Never cancel a commit in progress, because its outcome would be unknown.
            while committed.get() < BEFORE_THE_KILL && !killed.get() {
                pace.tick().await;
                commit(application, script, &committed).await?;
            }
            Ok(())
        };
        let kill = async {
            while count.distinct() < KILLED_AT {
                let arrival = self.next("the first of the 20,000 messages to arrive").await?;
                count_arrival(&mut count, &arrival)?;
            }
            let running = self.running.take();
            let pid = running.as_ref().map(Running::pid).unwrap_or_default();
            running.map(Running::kill).transpose()?;
            killed.set(true);
            page.say(&format!("$ kill -9 {pid}"))?;
            page.say(&format!(
                "The relay was killed. So far, {} of {} messages were committed, and {} were read from Kafka.",
                grouped(committed.get()),
                grouped(MESSAGES),
                grouped(count.distinct())
            ))?;
            Ok::<(), DemoError>(())
        };
        tokio::try_join!(write, kill)?;
        while committed.get() < MESSAGES {
            commit(application, script, &committed).await?;
        }
        page.say("The application is not affected, and commits the remaining messages.")?;
        page.blank()?;
        let saved = self.relay.saved()?;
        let saved = saved.map_or_else(|| script.beginning.to_owned(), |position| position.to_string());
        let running = self.relay.start(application).await?;
        page.say(&format!("$ tailpost run pipeline.yaml     (pid {})", running.pid()))?;
        page.say(&format!("The relay continues from its checkpoint: {saved}."))?;
        self.running = Some(running);
        while !count.is_complete() {
            let arrival = self.next("the rest of the 20,000 messages to arrive").await?;
            count_arrival(&mut count, &arrival)?;
        }
        // Stop the relay first, so that no more records can arrive during the final count.
        if let Some(running) = self.running.take() {
            running.stop().await?;
        }
        while !self.broker.is_drained().await? {
            let arrival = self.next("the last records to be read from Kafka").await?;
            count_arrival(&mut count, &arrival)?;
        }
        print_counts(page, &count)
    }
}

fn print_counts(page: &Page, count: &Count) -> Result<(), DemoError> {
    let verdict = count.verdict();
    page.heading("Message counts")?;
    page.number("committed", MESSAGES, None, "")?;
    page.number("arrived", verdict.arrived, None, "")?;
    page.number("lost", verdict.lost, Some(verdict.lost == 0), "")?;
    page.number(
        "out of order",
        verdict.out_of_order,
        Some(verdict.out_of_order == 0),
        "per key",
    )?;
    page.number("doubled", verdict.doubled, None, "")?;
    page.blank()?;
    page.say("\"doubled\" counts duplicates. Delivery is at least once: the checkpoint is saved once a second,")?;
    page.say("and after a crash the relay sends all records since the last checkpoint again.")?;
    page.say("A duplicate has the same df-event-id header as the original, so a consumer can detect it.")?;
    if verdict.is_good() {
        return Ok(());
    }
    Err(DemoError::Bad {
        lost: verdict.lost,
        out_of_order: verdict.out_of_order,
        changed_ids: verdict.changed_ids,
    })
}

/// Builds the SQL for the next transaction, after `done` messages have been committed.
fn transaction(script: &Script, done: u64) -> String {
    (script.messages)(done + 1, done + PER_TRANSACTION, KEYS)
}

async fn commit(application: &mut DemoConnection, script: &Script, committed: &Cell<u64>) -> Result<(), DemoError> {
    let transaction = transaction(script, committed.get());
    application.execute("commit messages", &transaction).await?;
    committed.set(committed.get() + PER_TRANSACTION);
    Ok(())
}

/// Adds a received record to the count, and fails if it is not one of the demo's numbered messages.
fn count_arrival(count: &mut Count, arrival: &Arrival) -> Result<(), DemoError> {
    #[derive(serde::Deserialize)]
    struct DemoPayload {
        n: u64,
    }
    let payload: Result<DemoPayload, _> = serde_json::from_str(&arrival.payload);
    let id = arrival.header("df-event-id");
    let (Ok(DemoPayload { n }), Some(id), MOVED) = (payload, id, arrival.topic.as_str()) else {
        return Err(unexpected_record_error(arrival));
    };
    count
        .arrived(&arrival.key, n, id)
        .map_err(|_| unexpected_record_error(arrival))
}

fn unexpected_record_error(arrival: &Arrival) -> DemoError {
    DemoError::Stranger {
        topic: arrival.topic.clone(),
        what: format!("key `{}`, payload `{}`", arrival.key, arrival.payload),
    }
}

fn show(page: &Page, arrival: &Arrival) -> Result<(), DemoError> {
    page.say("A record arrives in Kafka:")?;
    page.entry("topic", &arrival.topic)?;
    page.entry("key", &arrival.key)?;
    for (index, (name, value)) in arrival.headers.iter().enumerate() {
        page.entry(if index == 0 { "headers" } else { "" }, &format!("{name}: {value}"))?;
    }
    page.entry("payload", &arrival.payload)?;
    page.blank()?;
    Ok(())
}
