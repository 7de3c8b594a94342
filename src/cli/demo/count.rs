//! The demo's final count of messages that were lost, out of order or duplicated.
//!
//! Messages are identified by the number in their payload. Kafka offsets would not work, because every record that
//! arrives gets a new one.

use std::collections::HashMap;

/// Counts the deliveries of the demo's messages. The messages are numbered from 1, and the numbers increase within each
/// key.
#[derive(Debug)]
pub(super) struct DeliveryCounter {
    /// How many times each message was delivered. Message number 1 is at index 0.
    deliveries: Vec<u32>,
    /// The event id of each message's first delivery.
    ids: Vec<Option<String>>,
    /// The highest message number received so far for each key.
    latest: HashMap<String, u64>,
    distinct: u64,
    out_of_order: u64,
    changed_ids: u64,
}

/// The totals of the demo's final message count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeliveryTotals {
    pub(super) arrived: u64,
    pub(super) lost: u64,
    /// The number of messages that first arrived after a later message with the same key.
    pub(super) out_of_order: u64,
    /// The number of duplicates: all deliveries of a message after its first.
    pub(super) doubled: u64,
    /// The number of duplicates that had a different event id, so that a consumer could not recognize them as
    /// duplicates.
    pub(super) changed_ids: u64,
}

/// The error for a message number that the demo never wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnknownMessageError;

impl DeliveryCounter {
    /// Creates a count that expects the messages numbered 1 to `expected`.
    pub(super) fn new(expected: usize) -> Self {
        Self {
            deliveries: vec![0; expected],
            ids: vec![None; expected],
            latest: HashMap::new(),
            distinct: 0,
            out_of_order: 0,
            changed_ids: 0,
        }
    }

    pub(super) fn record_delivery(
        &mut self,
        key: &str,
        number: u64,
        event_id: &str,
    ) -> Result<(), UnknownMessageError> {
        let index = number.checked_sub(1).and_then(|index| usize::try_from(index).ok());
        let index = index.ok_or(UnknownMessageError)?;
        let deliveries = self.deliveries.get_mut(index);
        let id = self.ids.get_mut(index);
        let (deliveries, id) = deliveries.zip(id).ok_or(UnknownMessageError)?;
        *deliveries += 1;
        if *deliveries > 1 {
            self.changed_ids += u64::from(id.as_deref() != Some(event_id));
            return Ok(());
        }
        *id = Some(event_id.to_owned());
        self.distinct += 1;
        match self.latest.get_mut(key) {
            Some(latest) if *latest > number => self.out_of_order += 1,
            Some(latest) => *latest = number,
            None => {
                self.latest.insert(key.to_owned(), number);
            }
        }
        Ok(())
    }

    /// The number of messages that arrived at least once.
    pub(super) fn distinct_count(&self) -> u64 {
        self.distinct
    }

    pub(super) fn has_received_all_messages(&self) -> bool {
        self.distinct == self.deliveries.len() as u64
    }

    pub(super) fn totals(&self) -> DeliveryTotals {
        let arrived = self.deliveries.iter().copied().map(u64::from).sum();
        DeliveryTotals {
            arrived,
            lost: self.deliveries.len() as u64 - self.distinct,
            out_of_order: self.out_of_order,
            doubled: arrived - self.distinct,
            changed_ids: self.changed_ids,
        }
    }
}

impl DeliveryTotals {
    pub(super) fn has_no_delivery_faults(&self) -> bool {
        self.lost == 0 && self.out_of_order == 0 && self.changed_ids == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(expected: usize, deliveries: &[(&str, u64, &str)]) -> DeliveryTotals {
        let mut count = DeliveryCounter::new(expected);
        for (key, number, id) in deliveries {
            count
                .record_delivery(key, *number, id)
                .expect("a number that was written");
        }
        count.totals()
    }

    const GOOD: DeliveryTotals = DeliveryTotals {
        arrived: 4,
        lost: 0,
        out_of_order: 0,
        doubled: 0,
        changed_ids: 0,
    };

    #[test]
    fn interleaved_keys_do_not_count_as_out_of_order() {
        let found = verdict(4, &[("b", 2, "2"), ("a", 1, "1"), ("b", 4, "4"), ("a", 3, "3")]);
        assert_eq!(found, GOOD);
        assert!(found.has_no_delivery_faults());
    }

    #[test]
    fn a_redelivery_counts_as_a_duplicate_and_not_as_out_of_order() {
        let found = verdict(
            3,
            &[
                ("a", 1, "1"),
                ("a", 2, "2"),
                ("a", 1, "1"),
                ("a", 2, "2"),
                ("a", 3, "3"),
            ],
        );
        let expected = DeliveryTotals {
            arrived: 5,
            doubled: 2,
            ..GOOD
        };
        assert_eq!(found, expected);
        assert!(found.has_no_delivery_faults());
    }

    #[test]
    fn an_event_that_first_arrives_after_a_later_event_of_its_key_is_out_of_order() {
        let found = verdict(3, &[("a", 1, "1"), ("a", 3, "3"), ("a", 2, "2")]);
        let expected = DeliveryTotals {
            arrived: 3,
            out_of_order: 1,
            ..GOOD
        };
        assert_eq!(found, expected);
        assert!(!found.has_no_delivery_faults());
    }

    #[test]
    fn an_event_that_never_arrived_counts_as_lost() {
        let found = verdict(4, &[("a", 1, "1"), ("a", 1, "1"), ("a", 4, "4")]);
        let expected = DeliveryTotals {
            arrived: 3,
            lost: 2,
            doubled: 1,
            ..GOOD
        };
        assert_eq!(found, expected);
        assert!(!found.has_no_delivery_faults());
    }

    #[test]
    fn a_redelivery_with_a_different_event_id_fails_the_delivery_check() {
        let found = verdict(1, &[("a", 1, "1"), ("a", 1, "other")]);
        assert_eq!(found.changed_ids, 1);
        assert!(!found.has_no_delivery_faults());
    }

    #[test]
    fn an_event_number_that_was_never_written_is_an_error() {
        let mut count = DeliveryCounter::new(2);
        assert_eq!(count.record_delivery("a", 0, "0"), Err(UnknownMessageError));
        assert_eq!(count.record_delivery("a", 3, "3"), Err(UnknownMessageError));
        assert_eq!(count.record_delivery("a", u64::MAX, "x"), Err(UnknownMessageError));
        assert!(!count.has_received_all_messages());
    }
}
