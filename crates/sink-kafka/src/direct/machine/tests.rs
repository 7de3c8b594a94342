//! The choices that only cost time, which the simulation does not judge.

use std::time::{Duration, Instant};

use super::simulation::{name, record};
use super::{Goal, Machine, MachineSettings};
use crate::direct::messages::{Answer, ClusterView, Code, Identity, Leader, RequestBody, WriteResult};

const THROTTLE: Duration = Duration::from_secs(13);

fn answer(request: &RequestBody) -> Answer {
    match request {
        RequestBody::Metadata(_) => Answer::Leaders(ClusterView {
            brokers: vec!["live".into()],
            leaders: [(
                name(0),
                Leader {
                    broker: Some("live".into()),
                    epoch: 0,
                },
            )]
            .into(),
            ..ClusterView::default()
        }),
        RequestBody::Produce(_) => Answer::Written {
            results: [(
                name(0),
                WriteResult {
                    code: Code::NoError,
                    offset: 0,
                },
            )]
            .into(),
            throttle: THROTTLE,
            reasons: [].into(),
        },
        RequestBody::FindCoordinator => Answer::Coordinator("live".into()),
        RequestBody::InitProducerId => Answer::Identity(Identity { id: 1, epoch: 0 }),
        _ => Answer::Done,
    }
}

/// Returns the time of the last request. The broker `silent` never answers.
fn run_until_idle(machine: &mut Machine, mut now: Instant) -> Instant {
    let mut last = now;
    loop {
        match machine.poll(now) {
            (requests, _) if !requests.is_empty() => {
                last = now;
                for request in requests.iter().filter(|request| &*request.broker != "silent") {
                    machine.take_answer(request, answer(&request.body), now);
                }
            }
            (_, Some(wake_at)) => now = wake_at,
            (_, None) => return last,
        }
    }
}

#[test]
fn a_silent_broker_does_not_hold_up_the_start_and_a_commit_waits_for_a_quota() {
    let mut machine = Machine::new(MachineSettings {
        bootstrap: vec!["silent".into(), "live".into()],
        is_transactional: true,
        linger: Duration::ZERO,
        batch_bytes: 1000,
        request_bytes: 1000,
    });
    machine.begin(Goal::Fence);
    let now = run_until_idle(&mut machine, Instant::now());
    assert!(machine.coordination.identity.is_some());

    let index = machine.index_of(&name(0).topic, 0);
    machine.append(index, &record(0), 0, || now);
    machine.begin(Goal::Commit);
    assert!(run_until_idle(&mut machine, now) >= now + THROTTLE);
}

#[test]
fn the_success_of_a_former_leader_settles_its_batch_and_no_later_one() {
    let mut machine = Machine::new(MachineSettings {
        bootstrap: vec!["live".into()],
        is_transactional: false,
        linger: Duration::ZERO,
        batch_bytes: 1000,
        request_bytes: 1000,
    });
    let now = Instant::now();
    let index = machine.index_of(&name(0).topic, 0);
    machine.coordination.identity = Some(Identity { id: 1, epoch: 0 });
    let write_to = |machine: &mut Machine, leader: &str| {
        machine.partitions[index].attempt = None;
        machine.partitions[index].leader.broker = Some(leader.into());
        machine.poll(now).0.remove(0)
    };
    machine.append(index, &record(0), 0, || now);
    let (first, second) = (write_to(&mut machine, "old"), write_to(&mut machine, "new"));
    machine.append(index, &record(1), 1, || now);
    machine.take_answer(&first, answer(&first.body), now);
    assert_eq!(machine.take_reports().len(), 1);
    write_to(&mut machine, "third");
    machine.take_answer(&second, answer(&second.body), now);
    assert!(machine.take_reports().is_empty());
}

#[test]
fn a_further_request_waits_longer_only_while_many_of_the_brokers_partitions_are_busy() {
    let mut machine = Machine::new(MachineSettings {
        bootstrap: vec!["live".into()],
        is_transactional: false,
        linger: Duration::ZERO,
        batch_bytes: 1000,
        request_bytes: 100_000,
    });
    machine.coordination.identity = Some(Identity { id: 1, epoch: 0 });
    let start = Instant::now();
    let at = |milliseconds| start + Duration::from_millis(milliseconds);
    let write = |machine: &mut Machine, partitions: std::ops::Range<i32>, now| {
        for partition in partitions {
            let index = machine.index_of(&name(0).topic, partition);
            machine.partitions[index].leader.broker = Some("live".into());
            machine.append(index, &record(0), 0, || now);
        }
        machine.poll(now)
    };
    let (many, _) = write(&mut machine, 0..8, at(0));
    assert_eq!(many.len(), 1);
    let (requests, wake_at) = write(&mut machine, 8..9, at(3));
    assert_eq!((requests.len(), wake_at), (0, Some(at(20))));
    assert_eq!(machine.poll(at(20)).0.len(), 1);

    let written = WriteResult {
        code: Code::NoError,
        offset: 0,
    };
    let RequestBody::Produce(batches) = &many[0].body else {
        panic!("the first request is no write");
    };
    let answer = Answer::Written {
        results: batches.iter().map(|(name, _)| (name.clone(), written)).collect(),
        throttle: Duration::ZERO,
        reasons: [].into(),
    };
    machine.take_answer(&many[0], answer, at(21));
    assert_eq!(write(&mut machine, 9..10, at(22)).0.len(), 1);
}
