//! The steps of the demo: set up a pipeline, commit and roll back orders, then kill and restart the relay.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::interval;

use super::broker::{ConsumedRecord, DemoBroker};
use super::count::DeliveryCounter;
use super::database::{DemoConnection, DemoDatabase, DemoScript, DemoServer};
use super::error::DemoError;
use super::folder::DemoFolder;
use super::printer::{DemoPrinter, format_thousands};
use super::relay::{DemoRelay, RelayProcess};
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
const TRANSACTION_INTERVAL: Duration = Duration::from_millis(200);
/// The number of received messages at which the demo kills the relay. It lies early in a transaction, whose rest is
/// still in flight.
const KILLED_AT: u64 = 10_100;
/// The maximum number of messages committed before the relay is killed. The rest are committed afterwards, so the kill
/// always comes mid-stream.
const BEFORE_THE_KILL: u64 = 18_000;

const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Everything that the demo starts. The field order is the drop order, from the relay down to the directory.
#[derive(Debug)]
pub(super) struct DemoResources {
    running: Option<RelayProcess>,
    broker: DemoBroker,
    server: DemoServer,
    script: &'static DemoScript,
    relay: DemoRelay,
    folder: DemoFolder,
}

impl DemoResources {
    /// Starts the database server and the Kafka broker, and prints a summary of the setup.
    pub(super) async fn set_up(printer: &DemoPrinter, database: DemoDatabase) -> Result<Self, DemoError> {
        printer.print_title(&format!(
            "tailpost demo: from a commit in {} to Kafka, all on this machine",
            database.name()
        ))?;
        printer.print_blank_line()?;
        let folder = DemoFolder::new()?;
        let server = DemoServer::start(database, &folder).await?;
        let broker = DemoBroker::start(&TOPICS)?;
        let script = database.script();
        let relay = DemoRelay::new(folder.path(), script, server.dsn(), broker.address())?;
        printer.print_labelled_value(
            "database",
            &format!(
                "{}, a private server in {}",
                server.name_and_version(),
                folder.path().display()
            ),
        )?;
        printer.print_labelled_value(
            "Kafka",
            "librdkafka's mock broker in this process: it needs no Kafka installation and stores nothing on disk",
        )?;
        printer.print_labelled_value(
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
    pub(super) async fn run_steps(&mut self, printer: &DemoPrinter) -> Result<(), DemoError> {
        let mut application = self.server.create_application_database().await?;
        self.set_up_pipeline(printer, &mut application).await?;
        self.commit_and_roll_back_orders(printer, &mut application).await?;
        self.run_relay_crash_step(printer, &mut application).await
    }

    /// Stops all of the demo's processes, removes its directory, and prints that nothing is left.
    pub(super) fn tear_down(self, printer: &DemoPrinter) -> Result<(), DemoError> {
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
        printer.print_blank_line()?;
        printer.print_text(&format!(
            "The demo stopped all of its processes and removed {}.",
            path.display()
        ))?;
        printer.print_text("Next, `tailpost init --help` shows how to write a pipeline file for your own outbox.")?;
        Ok(())
    }

    async fn set_up_pipeline(
        &mut self,
        printer: &DemoPrinter,
        application: &mut DemoConnection,
    ) -> Result<(), DemoError> {
        printer.print_heading("1. Set up a pipeline")?;
        for (why, sql) in self.script.preparations {
            printer.print_text(why)?;
            printer.print_code(sql)?;
            application.execute("prepare the database", sql).await?;
        }
        printer.print_text("The pipeline file, pipeline.yaml:")?;
        printer.print_code(self.script.pipeline)?;
        let running = self.relay.start(application).await?;
        printer.print_text(&format!("$ tailpost run pipeline.yaml     (pid {})", running.pid()))?;
        printer.print_text(self.script.started)?;
        self.running = Some(running);
        Ok(())
    }

    async fn commit_and_roll_back_orders(
        &mut self,
        printer: &DemoPrinter,
        application: &mut DemoConnection,
    ) -> Result<(), DemoError> {
        printer.print_heading("2. Commit one order, roll back another")?;
        printer.print_code(self.script.committed)?;
        application.execute("commit an order", self.script.committed).await?;
        print_consumed_record(printer, &self.expect_record_on_topic(PLACED).await?)?;
        printer.print_code(self.script.rolled_back)?;
        application
            .execute("roll back an order", self.script.rolled_back)
            .await?;
        printer
            .print_text("No record arrives for the rolled-back order. The next record comes from the next commit:")?;
        printer.print_blank_line()?;
        printer.print_code(self.script.payment)?;
        application.execute("commit a payment", self.script.payment).await?;
        print_consumed_record(printer, &self.expect_record_on_topic(PAID).await?)?;
        printer.print_text("This payload has exactly the bytes that the application wrote.")?;
        let confirmed = self.wait_until_log_end_confirmed(application).await?;
        printer.print_text("Kafka acknowledged both records, and tailpost saved its checkpoint.")?;
        printer.print_text(&confirmed)?;
        Ok(())
    }

    /// Waits until the checkpoint covers everything committed so far, and that position is confirmed to the database.
    async fn wait_until_log_end_confirmed(&mut self, application: &mut DemoConnection) -> Result<String, DemoError> {
        let end = application.fetch_log_end().await?;
        let saved = wait::poll_until_some("the checkpoint to be saved", SAVE_TIMEOUT, async || {
            Ok(self
                .relay
                .read_checkpoint()?
                .filter(|position| position.log_coordinates() >= end))
        })
        .await;
        saved.map_err(|error| self.add_relay_state_to_error(error))?;
        let confirmed = wait::poll_until_some(
            "the relay to confirm its position to the database",
            CONFIRM_TIMEOUT,
            async || application.message_if_log_confirmed_up_to(end).await,
        )
        .await;
        confirmed.map_err(|error| self.add_relay_state_to_error(error))
    }

    /// Adds the relay's exit status or last log lines to an error, if the relay was started.
    fn add_relay_state_to_error(&mut self, error: DemoError) -> DemoError {
        match &mut self.running {
            Some(running) => running.add_exit_or_log_to_error(error),
            None => error,
        }
    }

    async fn expect_record_on_topic(&mut self, topic: &str) -> Result<ConsumedRecord, DemoError> {
        let arrival = self.wait_for_record("a record to arrive in Kafka").await?;
        if arrival.topic == topic {
            Ok(arrival)
        } else {
            Err(unexpected_record_error(&arrival))
        }
    }

    async fn wait_for_record(&mut self, what: &'static str) -> Result<ConsumedRecord, DemoError> {
        match self.broker.wait_for_record(what, ARRIVAL_TIMEOUT).await {
            Ok(arrival) if arrival.key == ROLLED_BACK_KEY => Err(DemoError::RolledBackArrived),
            Ok(arrival) => Ok(arrival),
            Err(error) => Err(self.add_relay_state_to_error(error)),
        }
    }

    async fn run_relay_crash_step(
        &mut self,
        printer: &DemoPrinter,
        application: &mut DemoConnection,
    ) -> Result<(), DemoError> {
        printer.print_heading("3. Kill the relay in the middle of 20,000 messages")?;
        printer.print_text(&format!(
            "{} messages for {KEYS} keys, in {} batches like this one, one every {} ms:",
            format_thousands(MESSAGES),
            MESSAGES / PER_TRANSACTION,
            TRANSACTION_INTERVAL.as_millis()
        ))?;
        printer.print_code(&next_transaction_sql(self.script, 0))?;
        let mut count = DeliveryCounter::new(MESSAGES as usize);
        let committed = Cell::new(0);
        let killed = Cell::new(false);
        let script = self.script;
        let write = async {
            let mut pace = interval(TRANSACTION_INTERVAL);
            // Never cancel a commit in progress, because its outcome would be unknown.
            while committed.get() < BEFORE_THE_KILL && !killed.get() {
                pace.tick().await;
                commit_next_transaction(application, script, &committed).await?;
            }
            Ok(())
        };
        let kill = async {
            while count.distinct_count() < KILLED_AT {
                let arrival = self
                    .wait_for_record("the first of the 20,000 messages to arrive")
                    .await?;
                count_consumed_record(&mut count, &arrival)?;
            }
            let running = self.running.take();
            let pid = running.as_ref().map(RelayProcess::pid).unwrap_or_default();
            running.map(RelayProcess::kill).transpose()?;
            killed.set(true);
            printer.print_text(&format!("$ kill -9 {pid}"))?;
            printer.print_text(&format!(
                "The relay was killed. So far, {} of {} messages were committed, and {} were read from Kafka.",
                format_thousands(committed.get()),
                format_thousands(MESSAGES),
                format_thousands(count.distinct_count())
            ))?;
            Ok::<(), DemoError>(())
        };
        tokio::try_join!(write, kill)?;
        while committed.get() < MESSAGES {
            commit_next_transaction(application, script, &committed).await?;
        }
        printer.print_text("The application is not affected, and commits the remaining messages.")?;
        printer.print_blank_line()?;
        let saved = self.relay.read_checkpoint()?;
        let saved = saved.map_or_else(|| script.beginning.to_owned(), |position| position.to_string());
        let running = self.relay.start(application).await?;
        printer.print_text(&format!("$ tailpost run pipeline.yaml     (pid {})", running.pid()))?;
        printer.print_text(&format!("The relay continues from its checkpoint: {saved}."))?;
        self.running = Some(running);
        while !count.has_received_all_messages() {
            let arrival = self
                .wait_for_record("the rest of the 20,000 messages to arrive")
                .await?;
            count_consumed_record(&mut count, &arrival)?;
        }
        // Stop the relay first, so that no more records can arrive during the final count.
        if let Some(running) = self.running.take() {
            running.stop().await?;
        }
        while !self.broker.has_consumed_all_records().await? {
            let arrival = self.wait_for_record("the last records to be read from Kafka").await?;
            count_consumed_record(&mut count, &arrival)?;
        }
        print_delivery_totals(printer, &count)
    }
}

fn print_delivery_totals(printer: &DemoPrinter, count: &DeliveryCounter) -> Result<(), DemoError> {
    let verdict = count.totals();
    printer.print_heading("Message counts")?;
    printer.fingerprint_count("committed", MESSAGES, None, "")?;
    printer.fingerprint_count("arrived", verdict.arrived, None, "")?;
    printer.fingerprint_count("lost", verdict.lost, Some(verdict.lost == 0), "")?;
    printer.fingerprint_count(
        "out of order",
        verdict.out_of_order,
        Some(verdict.out_of_order == 0),
        "per key",
    )?;
    printer.fingerprint_count("duplicates", verdict.doubled, None, "")?;
    printer.print_blank_line()?;
    printer.print_text("Duplicates are expected. Delivery is at least once: the checkpoint is saved once a second,")?;
    printer.print_text("and after a crash the relay sends all records since the last checkpoint again.")?;
    printer.print_text("A duplicate has the same df-event-id header as the original, so a consumer can detect it.")?;
    if verdict.has_no_delivery_faults() {
        return Ok(());
    }
    Err(DemoError::Bad {
        lost: verdict.lost,
        out_of_order: verdict.out_of_order,
        changed_ids: verdict.changed_ids,
    })
}

/// Builds the SQL for the next transaction, after `done` messages have been committed.
fn next_transaction_sql(script: &DemoScript, done: u64) -> String {
    (script.messages)(done + 1, done + PER_TRANSACTION, KEYS)
}

async fn commit_next_transaction(
    application: &mut DemoConnection,
    script: &DemoScript,
    committed: &Cell<u64>,
) -> Result<(), DemoError> {
    let transaction = next_transaction_sql(script, committed.get());
    application.execute("commit messages", &transaction).await?;
    committed.set(committed.get() + PER_TRANSACTION);
    Ok(())
}

/// Adds a received record to the count, and fails if it is not one of the demo's numbered messages.
fn count_consumed_record(count: &mut DeliveryCounter, arrival: &ConsumedRecord) -> Result<(), DemoError> {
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
        .record_delivery(&arrival.key, n, id)
        .map_err(|_| unexpected_record_error(arrival))
}

fn unexpected_record_error(arrival: &ConsumedRecord) -> DemoError {
    DemoError::Stranger {
        topic: arrival.topic.clone(),
        what: format!("key `{}`, payload `{}`", arrival.key, arrival.payload),
    }
}

fn print_consumed_record(printer: &DemoPrinter, arrival: &ConsumedRecord) -> Result<(), DemoError> {
    printer.print_text("A record arrives in Kafka:")?;
    printer.print_labelled_value("topic", &arrival.topic)?;
    printer.print_labelled_value("key", &arrival.key)?;
    for (index, (name, value)) in arrival.headers.iter().enumerate() {
        printer.print_labelled_value(if index == 0 { "headers" } else { "" }, &format!("{name}: {value}"))?;
    }
    printer.print_labelled_value("payload", &arrival.payload)?;
    printer.print_blank_line()?;
    Ok(())
}
