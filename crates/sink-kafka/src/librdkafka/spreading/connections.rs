//! Counts the groups in flight on each connection, and chooses the connection for the next group.

use std::collections::BTreeMap;

use super::MAX_PRODUCERS;

/// The connection of one producer to one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The main producer has the number 0.
    pub(super) producer: usize,
    pub(crate) broker: i32,
}

impl Connection {
    /// The connection of a partition whose leader has not answered yet.
    pub(crate) const UNKNOWN: Self = Self {
        producer: 0,
        broker: -1,
    };
}

/// The producers that a topic may use.
///
/// A producer keeps the metadata of each partition of each topic that it has written to. So a topic gets no more
/// producers than it can keep busy, and one more to avoid a busy connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerRange {
    /// Any number that differs from topic to topic.
    pub(crate) first: usize,
    pub(crate) partitions: usize,
}

impl ProducerRange {
    fn among(self, producers: usize) -> impl Iterator<Item = usize> {
        (0..producers.min(self.partitions + 1)).map(move |step| (self.first + step) % producers)
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct ConnectionLoad {
    groups: usize,
    /// Number of looks since the last report, while a group was in flight.
    silent_looks: u32,
}

/// The load of each producer's connection, by broker.
#[derive(Debug, Default)]
pub(super) struct ConnectionLoads(BTreeMap<i32, [ConnectionLoad; MAX_PRODUCERS]>);

impl ConnectionLoads {
    /// Counts a group on the least busy connection to the partition's leader, and returns that connection. If several
    /// are equal, the partition stays with its `last` producer.
    pub(super) fn add_group(&mut self, last: Connection, range: ProducerRange, producers: usize) -> Connection {
        let loads = self.0.entry(last.broker).or_default();
        let least_busy = range
            .among(producers)
            .min_by_key(|producer| (loads[*producer].groups, *producer != last.producer));
        let producer = least_busy.unwrap_or_default();
        loads[producer].groups += 1;
        Connection { producer, ..last }
    }

    /// Returns the connection on which the answer came. That differs if the partition has another leader now.
    pub(super) fn remove_group(&mut self, sent_on: Connection, answering_broker: i32) -> Connection {
        let load = &mut self.0.entry(sent_on.broker).or_default()[sent_on.producer];
        load.groups -= 1;
        load.silent_looks = 0;
        Connection {
            broker: answering_broker,
            ..sent_on
        }
    }

    /// The groups in flight on all connections to the same broker.
    pub(super) fn groups_at_broker_of(&self, connection: Connection) -> usize {
        let loads = self.0.get(&connection.broker).into_iter().flatten();
        loads.map(|load| load.groups).sum()
    }

    /// The brokers that have got groups.
    pub(super) fn brokers(&self) -> Vec<i32> {
        self.0.keys().copied().collect()
    }

    /// Counts one look, and returns the most looks in a row that found one connection without an answer.
    pub(super) fn look_for_silent_connection(&mut self) -> u32 {
        let mut max = 0;
        for load in self.0.values_mut().flatten() {
            load.silent_looks = if load.groups > 0 { load.silent_looks + 1 } else { 0 };
            max = max.max(load.silent_looks);
        }
        max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WIDE: ProducerRange = ProducerRange {
        first: 0,
        partitions: 60,
    };

    fn on(producer: usize, broker: i32) -> Connection {
        Connection { producer, broker }
    }

    #[test]
    fn a_group_takes_the_least_busy_connection_to_its_own_broker() {
        let mut loads = ConnectionLoads::default();
        let chosen = [1, 1, 2, 1, 1].map(|broker| loads.add_group(on(2, broker), WIDE, 3));
        assert_eq!(chosen, [on(2, 1), on(0, 1), on(2, 2), on(1, 1), on(2, 1)]);
        assert_eq!(loads.groups_at_broker_of(on(0, 1)), 4);
        assert_eq!(loads.remove_group(on(1, 1), 2), on(1, 2));
        assert_eq!(loads.add_group(on(2, 1), WIDE, 3), on(1, 1));
    }

    #[test]
    fn a_partition_leaves_a_producer_that_is_no_longer_used() {
        assert_eq!(ConnectionLoads::default().add_group(on(5, 1), WIDE, 2), on(0, 1));
    }

    #[test]
    fn a_topic_with_one_partition_uses_two_producers() {
        let range = ProducerRange {
            first: 15,
            partitions: 1,
        };
        assert_eq!(Vec::from_iter(range.among(8)), [7, 0]);
        assert_eq!(Vec::from_iter(range.among(1)), [0]);
    }

    #[test]
    fn a_connection_is_silent_from_its_first_group_until_its_next_answer() {
        let mut loads = ConnectionLoads::default();
        assert_eq!(loads.look_for_silent_connection(), 0);
        let [first, second] = [0; 2].map(|_| loads.add_group(on(0, 1), WIDE, 1));
        assert_eq!([0; 3].map(|_| loads.look_for_silent_connection()), [1, 2, 3]);
        loads.remove_group(first, 1);
        assert_eq!(loads.look_for_silent_connection(), 1);
        loads.remove_group(second, 1);
        assert_eq!(loads.look_for_silent_connection(), 0);
    }
}
