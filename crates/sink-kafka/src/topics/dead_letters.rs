//! The settings of the dead letters' topic. It must keep every record, also of events that are too large for their own topic.

use tailpost_clients::kafka::settings::KafkaSettings;
use tailpost_core::report::{Diagnosis, diagnosis};

/// The wanted `max.message.bytes`. Several managed services allow no more.
const WANTED_LIMIT: u64 = 8 << 20;
/// The bytes that a dead letter's own headers may add to its event.
const HEADER_ROOM: u64 = 16 << 10;

pub(crate) fn describe_compacted_dead_letter_topic(name: &str) -> Diagnosis {
    diagnosis!(
        "the dead-letter topic `{name}` is compacted, so a later dead letter would erase an earlier one of its key"
    )
    .with_remedy("set cleanup.policy=delete for that topic")
}

/// The `max.message.bytes` for a new topic of dead letters; `None` if the brokers' default is known to be large enough.
pub(crate) fn limit_for_new_dead_letter_topic(broker_settings: &KafkaSettings) -> Option<u64> {
    let default = broker_settings.numeric_value::<u64>("message.max.bytes");
    default
        .is_none_or(|default| default < WANTED_LIMIT)
        .then_some(WANTED_LIMIT)
}

/// The size limits that a large event meets, in bytes. An absent or unknown limit is `u64::MAX`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LargeEventLimits {
    pub(crate) events: u64,
    pub(crate) dead_letters: u64,
    pub(crate) client: u64,
    pub(crate) request: u64,
}

impl LargeEventLimits {
    /// `None` if an event that is just too large fits into a dead letter.
    pub(crate) fn describe_halt(self) -> Option<Diagnosis> {
        let needed = self.events.saturating_add(HEADER_ROOM);
        let (limit, remedy) = if self.request < needed {
            (self.request, "keep the dead letters outside Kafka".to_owned())
        } else if self.client < needed {
            (self.client, "remove message.max.bytes from client_conf".to_owned())
        } else if self.dead_letters < needed {
            let wanted = self.events.saturating_mul(2).max(WANTED_LIMIT);
            (
                self.dead_letters,
                format!("set max.message.bytes={wanted} on this topic"),
            )
        } else {
            return None;
        };
        Some(
            diagnosis!(
                "a dead letter may have only {limit} bytes, so an event that is too large for its own topic halts the \
                 pipeline"
            )
            .with_remedy(format!(
                "{remedy}, or set `dead_letter.config.oversized: stub` to store it without its value"
            )),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_limit_that_refuses_the_dead_letter() {
        const MIB: u64 = 1 << 20;
        const NONE: u64 = u64::MAX;
        for ([events, dead_letters, client, request], remedy) in [
            ([MIB, 2 * MIB, NONE, NONE], None),
            ([MIB, NONE, NONE, NONE], None),
            ([MIB, MIB + 100, NONE, NONE], Some("max.message.bytes=8388608")),
            ([8 * MIB, 8 * MIB, NONE, NONE], Some("max.message.bytes=16777216")),
            ([MIB, 8 * MIB, MIB, NONE], Some("client_conf")),
            ([MIB, NONE, MIB, MIB], Some("outside Kafka")),
        ] {
            let text = LargeEventLimits {
                events,
                dead_letters,
                client,
                request,
            }
            .describe_halt();
            assert_eq!(text.is_some(), remedy.is_some(), "{text:?}");
            assert!(
                text.unwrap_or_default().line().contains(remedy.unwrap_or_default()),
                "{remedy:?}"
            );
        }
    }

    #[test]
    fn a_new_topic_gets_the_wanted_limit_unless_the_known_default_is_larger() {
        for (default, limit) in [
            ("1048588", Some(WANTED_LIMIT)),
            ("20000000", None),
            ("", Some(WANTED_LIMIT)),
        ] {
            let settings = KafkaSettings([("message.max.bytes".to_owned(), default.to_owned())].into());
            assert_eq!(limit_for_new_dead_letter_topic(&settings), limit);
        }
    }
}
