//! The events of every backlog. They are numbered, so that the consumer can detect loss, duplicates and reordering.

use std::ops::Range;

/// Number of distinct keys.
const KEYS: u64 = 1000;
pub const AGGREGATE_TYPE: &str = "Order";
pub const EVENT_TYPE: &str = "Placed";

/// The key of an event, which decides its partition. Consecutive events have different keys.
pub fn key(number: u64) -> u64 {
    number.wrapping_mul(37) % KEYS
}

/// How the events of a backlog are spread over keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// Without a key there is no order to keep.
    Absent,
    /// See [`key`].
    Usual,
    /// Enough keys to reach every partition of many topics.
    Many,
    /// One key has a tenth of the events.
    BusyTenth,
    Hundred,
    One,
}

impl Keys {
    /// Every key is below this number.
    pub const LIMIT: u64 = 10_000;

    pub fn of(self, number: u64) -> Option<u64> {
        match self {
            Self::Absent => None,
            Self::One => Some(0),
            Self::Hundred => Some(number % 100),
            Self::BusyTenth if number.is_multiple_of(10) => Some(0),
            Self::Usual | Self::BusyTenth => Some(key(number)),
            Self::Many => Some(number.wrapping_mul(37) % Self::LIMIT),
        }
    }

    /// [`Self::of`] in SQL, for the number `n`.
    pub fn sql(self) -> &'static str {
        match self {
            Self::Absent => "NULL",
            Self::One => "0",
            Self::Hundred => "n % 100",
            Self::BusyTenth => "CASE WHEN n % 10 = 0 THEN 0 ELSE n * 37 % 1000 END",
            Self::Usual => "n * 37 % 1000",
            Self::Many => "n * 37 % 10000",
        }
    }
}

/// Whether this event is bad, in a backlog that has bad events.
pub fn is_bad(number: u64) -> bool {
    number % 1000 == 500
}

/// [`is_bad`] in SQL, for the number `n`.
pub const IS_BAD_SQL: &str = "n % 1000 = 500";

/// How a database prints JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spacing {
    /// As the application wrote it, without spaces.
    Written,
    /// As MySQL prints its JSON type, with a space after each colon and comma.
    Mysql,
}

/// The format of a payload: the event's number, and `pad` bytes of padding.
#[derive(Debug, Clone, Copy)]
pub struct Payload {
    pub pad: usize,
    pub spacing: Spacing,
}

impl Payload {
    /// The payload size of most events in the backlog, in bytes.
    pub fn size(self, numbers: &Range<u64>) -> u64 {
        let mut buffer = Vec::new();
        self.write(numbers.end.saturating_sub(1), &mut buffer);
        buffer.len() as u64
    }

    /// Replaces the buffer's content with the event's payload.
    pub fn write(self, number: u64, buffer: &mut Vec<u8>) {
        let blank = match self.spacing {
            Spacing::Written => "",
            Spacing::Mysql => " ",
        };
        buffer.clear();
        buffer.extend_from_slice(format!("{{\"n\":{blank}{number},{blank}\"pad\":{blank}\"").as_bytes());
        buffer.resize(buffer.len() + self.pad, b'x');
        buffer.extend_from_slice(b"\"}");
    }
}

/// Which events a topic must have.
#[derive(Debug, Clone)]
pub struct Expected {
    pub numbers: Range<u64>,
    pub payload: Payload,
    pub keys: Keys,
}

impl Expected {
    /// These events, with keys and with the spacing that PostgreSQL keeps.
    pub fn written(numbers: Range<u64>, pad: usize) -> Self {
        Self {
            numbers,
            payload: Payload {
                pad,
                spacing: Spacing::Written,
            },
            keys: Keys::Usual,
        }
    }

    pub fn count(&self) -> u64 {
        self.numbers.end - self.numbers.start
    }
}

/// The number in a payload.
pub fn number(payload: &[u8]) -> Option<u64> {
    let digits = payload.strip_prefix(b"{\"n\":")?.trim_ascii_start();
    let end = digits.iter().position(|byte| !byte.is_ascii_digit())?;
    std::str::from_utf8(&digits[..end]).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_number_is_parsed_from_the_payload_format_of_each_database() {
        for spacing in [Spacing::Written, Spacing::Mysql] {
            let mut buffer = b"the one before".to_vec();
            Payload { pad: 2, spacing }.write(1234, &mut buffer);
            assert_eq!(number(&buffer), Some(1234), "{spacing:?}");
        }
        let mut buffer = Vec::new();
        let spacing = Spacing::Mysql;
        Payload { pad: 2, spacing }.write(7, &mut buffer);
        assert_eq!(buffer, br#"{"n": 7, "pad": "xx"}"#);
        assert_eq!(number(b"{}"), None);
    }
}
