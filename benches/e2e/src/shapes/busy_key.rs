//! Drains to NATS JetStream over a network, with more and more of the events on one key.

use std::time::Duration;

use async_nats::jetstream::consumer::pull::OrderedConfig;
use async_nats::jetstream::{self};
use futures_util::StreamExt;

use super::drain;
use super::outbox::{Cells, Outbox};
use crate::account::Account;
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::error::BenchError;
use crate::event::Keys;
use crate::postgres::Postgres;
use crate::proxy::Proxy;
use crate::queues::{Failure, QueueServer, wait_for};
use crate::results::Results;
use crate::servers::OwnServer;

pub const ROW: &str = "busy-key";
const EVENTS: u64 = 60_000;
const ROUND_TRIP: Duration = Duration::from_millis(5);
const SILENCE: Duration = Duration::from_secs(30);
const SIDES: [(&str, Keys); 3] = [
    ("1,000 keys", Keys::Usual),
    ("one key has a tenth", Keys::BusyTenth),
    ("one key has all", Keys::One),
];

pub fn measure(bench: &Bench, results: &mut Results, postgres: &Postgres) -> Result<(), BenchError> {
    let server = OwnServer::start("nats@bench", &[("NATS_VERSION", "2.14.10")])?;
    let proxy = Proxy::start("127.0.0.1:0", server.address(), ROUND_TRIP)?;
    let mut outboxes = Vec::new();
    for (_, keys) in SIDES {
        outboxes.push(Outbox::fill(
            bench,
            postgres,
            &Cells::new(keys, 1),
            bench.settings.events(EVENTS),
        )?);
    }
    let run = &|name: &str, outbox: &Outbox<'_>| {
        // Each run needs a new stream, because a stream drops the ids that it has seen.
        wait_for(
            "create a stream",
            QueueServer::new("nats", server.address()).create(name),
        )?;
        let pipeline = outbox.pipeline(name, name, QueueServer::new("nats", &proxy.address).sink(""))?;
        let usage = drain::verified(&bench.tailpost, &[pipeline], bench.settings.cap, |usage| {
            let mut account = Account::new(name, &outbox.expected);
            let last_ms = wait_for("read a stream", read_and_delete(server.address(), name, &mut account))?;
            let usage = drain::counted(usage, &account)?;
            Ok(if usage.capped { usage } else { usage.until(last_ms) })
        })?;
        outbox.drop_slot(name).map(|()| usage)
    };
    let ways = SIDES
        .iter()
        .zip(&outboxes)
        .map(|((side, _), outbox)| Way::new(side, move |name| run(name, outbox)));
    let row = Row::new(ROW, "NATS JetStream 2.14, 5 ms away", &outboxes[0].expected);
    results.comparisons.push(alternate(bench, row, ways.collect())?);
    Ok(())
}

/// Returns the server's time of the last message, in milliseconds since 1970.
async fn read_and_delete(address: &str, name: &str, account: &mut Account<'_>) -> Result<i64, Failure> {
    let jetstream = jetstream::new(async_nats::connect(address).await?);
    let stream = jetstream.get_stream(name).await?;
    let state = &stream.cached_info().state;
    let mut messages = stream
        .create_consumer(OrderedConfig::default())
        .await?
        .messages()
        .await?;
    for _ in 0..state.messages {
        let message = tokio::time::timeout(SILENCE, messages.next())
            .await?
            .ok_or("the stream ended early")??;
        let key = message
            .headers
            .as_ref()
            .and_then(|headers| headers.get("df-aggregate-id"));
        account.take(key.map_or("", |key| key.as_str()).as_bytes(), &message.payload)?;
    }
    jetstream.delete_stream(name).await?;
    Ok(i64::try_from(state.last_timestamp.unix_timestamp_nanos() / 1_000_000)?)
}
