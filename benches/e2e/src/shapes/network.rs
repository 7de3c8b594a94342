//! Measures the backlog and the latency of a [`Scenario`].

use super::LONG_CAP;
use super::cluster::Cluster;
use super::drain::{self, Arrivals};
use super::outbox::{Cells, Outbox};
use super::peer::Peer;
use super::scenarios::{Scenario, Side};
use super::topic_set::{Layout, ONE_TOPIC, TopicSet};
use crate::bench::Bench;
use crate::compare::{Row, Way, alternate};
use crate::debezium::{self, Mode, Tuning};
use crate::error::BenchError;
use crate::event::Keys;
use crate::latency::{self, Contender};
use crate::pipeline::{Delivery, Pipeline, Tailpost, kafka_sink};
use crate::postgres::Postgres;
use crate::process::Usage;
use crate::producer;
use crate::results::{Comparison, Latency, MEASURED, Results};
use crate::warm::Settling;

pub fn measure(
    bench: &Bench,
    results: &mut Results,
    server: &Postgres,
    peers: &[Peer<'_>; 2],
    scenario: &Scenario,
) -> Result<(), BenchError> {
    let settings = &bench.settings;
    let wanted = |kind| Some(format!("{}-{kind}", scenario.name)).filter(|row| settings.wants(row));
    let (backlog, latency) = (
        wanted("backlog").filter(|_| scenario.has_backlog()),
        wanted("latency").filter(|_| !scenario.rates.is_empty()),
    );
    let lacks_peer = scenario.sides.contains(&Side::TunedDebezium) && settings.debezium.is_none();
    if lacks_peer || (backlog.is_none() && latency.is_none()) {
        return Ok(());
    }
    let cluster = match scenario.own_brokers {
        Some(brokers) => Cluster::start(brokers, scenario.round_trip_ms)?,
        None => Cluster::shared(scenario.round_trip_ms)?,
    };
    let builds = (0..bench.other_builds.len()).map(Side::Build);
    let kinds = Vec::from_iter(scenario.sides.iter().copied().chain(builds));
    let topics = kinds
        .iter()
        .map(|side| TopicSet::create(bench, &cluster, layout_of(*side, scenario), &[]));
    let mode = Mode::ExactlyOnce {
        brokers: cluster.address(),
        replicas: cluster.replicas,
    };
    let exactly_once = [true, false].map(|is_tuned| Peer::new(bench, is_tuned, mode));
    let sides = Sides {
        bench,
        server,
        peers: match scenario.delivery {
            Delivery::AtLeastOnce => peers,
            Delivery::ExactlyOnce => &exactly_once,
        },
        scenario,
        names: kinds.iter().map(|side| name_of(*side, scenario, bench)).collect(),
        topics: topics.collect::<Result<_, _>>()?,
        kinds,
    };
    let outbox = sides.outbox(settings.events(scenario.events))?;
    sides.warm_up(&outbox)?;
    if let Some(row) = backlog {
        results.comparisons.push(sides.backlog(&row, &outbox)?);
    }
    drop(outbox);
    if let Some(row) = latency {
        results.latencies.extend(sides.latency(&row)?);
    }
    Ok(())
}

fn layout_of(side: Side, scenario: &Scenario) -> Layout {
    match side {
        Side::OneTopic => ONE_TOPIC,
        Side::PlainClient => Layout {
            topics: 1,
            partitions: 1,
        },
        _ => scenario.layout,
    }
}

fn name_of(side: Side, scenario: &Scenario, bench: &Bench) -> String {
    match side {
        Side::Tailpost if !scenario.sides.contains(&Side::OneTopic) => "tailpost".to_owned(),
        Side::Tailpost | Side::OneTopic => describe(layout_of(side, scenario)),
        Side::Librdkafka => "tailpost, `librdkafka`".to_owned(),
        Side::TunedDebezium => debezium::TUNED_NAME.to_owned(),
        Side::Debezium => debezium::NAME.to_owned(),
        Side::PlainClient => "a plain client".to_owned(),
        Side::Build(at) => bench.other_builds[at].name(),
    }
}

fn describe(Layout { topics, partitions }: Layout) -> String {
    match (topics, partitions) {
        (1, _) => format!("1 topic of {partitions} partitions"),
        (_, 1) => format!("{topics} topics of 1 partition"),
        _ => format!("{topics} topics of {partitions} partitions"),
    }
}

/// The scenario's sides, then any other builds.
struct Sides<'a, 'p> {
    bench: &'a Bench,
    server: &'a Postgres,
    /// The tuned one first.
    peers: &'a [Peer<'p>; 2],
    scenario: &'a Scenario,
    kinds: Vec<Side>,
    names: Vec<String>,
    topics: Vec<TopicSet<'a>>,
}

impl<'p> Sides<'_, 'p> {
    fn outbox(&self, events: u64) -> Result<Outbox<'_>, BenchError> {
        let cells = Cells::new(Keys::Many, self.topics[0].names().len());
        Outbox::fill(self.bench, self.server, &cells, events)
    }

    /// `None` unless the side is Debezium.
    fn peer(&self, side: usize) -> Option<&Peer<'p>> {
        match self.kinds[side] {
            Side::TunedDebezium => Some(&self.peers[0]),
            Side::Debezium => Some(&self.peers[1]),
            _ => None,
        }
    }

    fn build(&self, side: usize) -> &Tailpost {
        match self.kinds[side] {
            Side::Build(at) => &self.bench.other_builds[at],
            _ => &self.bench.tailpost,
        }
    }

    fn pipeline(&self, name: &str, outbox: &Outbox<'_>, side: usize) -> Result<[Pipeline; 1], BenchError> {
        let topics = &self.topics[side];
        let producer = match self.kinds[side] {
            Side::Librdkafka => ", producer: librdkafka",
            _ => "",
        };
        let sink = kafka_sink(topics.cluster.address(), self.scenario.delivery, producer);
        Ok([outbox.pipeline(name, &topics.template(), sink)?])
    }

    fn drain(&self, name: &str, outbox: &Outbox<'_>, side: usize) -> Result<Usage, BenchError> {
        if let Some(peer) = self.peer(side) {
            let usage = peer.drain(name, outbox.input(name)?, &outbox.expected, &self.topics[side])?;
            return outbox.drop_slot(name).map(|()| usage);
        }
        let cap = self.bench.settings.cap * self.scenario.own_brokers.map_or(1, |_| LONG_CAP);
        let (topics, pipeline) = (&self.topics[side], self.pipeline(name, outbox, side)?);
        let broker_cpu = topics.cluster.processes.start_cpu_clock();
        let verify = |usage| {
            let usage = Usage {
                broker_cpu_seconds: broker_cpu(),
                ..usage
            };
            Arrivals::new(topics, &outbox.expected).verify(usage)
        };
        let usage = drain::verified(self.build(side), &pipeline, cap, verify)?;
        outbox.drop_slot(name).map(|()| usage)
    }

    fn backlog(&self, row: &str, outbox: &Outbox<'_>) -> Result<Comparison, BenchError> {
        let sides = self.names.iter().enumerate();
        let sides = sides.filter(|(side, _)| self.kinds[*side] != Side::PlainClient);
        let ways =
            Vec::from_iter(sides.map(|(side, label)| Way::new(label, move |name| self.drain(name, outbox, side))));
        alternate(self.bench, Row::new(row, self.scenario.title, &outbox.expected), ways)
    }

    /// Drains until the JIT compilers of Debezium and of new brokers have done their work.
    fn warm_up(&self, outbox: &Outbox<'_>) -> Result<(), BenchError> {
        for side in (0..self.kinds.len()).filter(|_| self.scenario.has_backlog()) {
            while self.peer(side).is_some_and(Peer::is_cold) {
                self.drain(&self.bench.unique_name(), outbox, side)?;
            }
        }
        let mut settling = Settling::new();
        let mut is_cold = self.topics[MEASURED].cluster.replicas > 1 && !self.bench.settings.quick;
        while is_cold {
            let usage = self.drain(&self.bench.unique_name(), outbox, MEASURED)?;
            is_cold = !usage.capped && settling.goes_on(usage.seconds);
        }
        Ok(())
    }

    /// Each side has its own database, so only the side that is measured has work.
    fn latency(&self, row: &str) -> Result<Vec<Latency>, BenchError> {
        let Self {
            bench,
            scenario,
            names,
            topics,
            ..
        } = self;
        let mut outboxes = names.iter().map(|_| self.outbox(0)).collect::<Result<Vec<_>, _>>()?;
        let slots = Vec::from_iter(names.iter().map(|_| bench.unique_name()));
        let relays = || (0..names.len()).filter(|side| self.kinds[*side] != Side::PlainClient);
        let (mut processes, mut connectors) = (Vec::new(), Vec::new());
        for side in relays() {
            let (outbox, slot) = (&outboxes[side], &slots[side]);
            match self.peer(side) {
                None => processes.push(self.build(side).start(&self.pipeline(slot, outbox, side)?)?),
                Some(peer) => connectors.push((
                    side,
                    peer.add(slot, outbox.input(slot)?, &topics[side], Tuning::Latency)?,
                )),
            }
        }
        let settings = [("linger.ms", "0"), ("max.in.flight", "1")];
        let client = &producer::connect(topics[0].cluster.address(), &settings)?;
        let mut commits = Vec::from_iter(outboxes.iter_mut().zip(topics).zip(&self.kinds).map(
            |((outbox, topics), kind)| {
                move |first, past| match kind {
                    Side::PlainClient => {
                        producer::produce(client, &topics.names()[0], first..past, outbox.expected.payload)
                    }
                    _ => outbox.append(first..past),
                }
            },
        ));
        let mut contenders = Vec::new();
        for ((name, topics), commit) in names.iter().zip(topics).zip(&mut commits) {
            contenders.push(Contender::new(name, topics.consumer()?, commit)?);
        }
        for (side, connector) in &connectors {
            contenders[*side].polling_process = Some(connector.worker_pid());
        }
        let brokers = &topics[0].cluster.processes;
        let latencies = latency::in_turn(bench, row, scenario.title, scenario.rates, brokers, &mut contenders)?;
        drop((contenders, connectors));
        for process in processes {
            process.stop()?;
        }
        for side in relays() {
            outboxes[side].drop_slot(&slots[side])?;
            Arrivals::new(&topics[side], &outboxes[side].expected).verify(Usage::default())?;
        }
        Ok(latencies)
    }
}
