//! Classifies event ids for the targets that drop a message whose id they have seen.
//!
//! A counter repeats its numbers after a TRUNCATE or a restore, and in another database. So such an id gets a *tag* in its
//! scope, which is the same only for deliveries of one event. The id that consumers see does not change.

use super::EventMetadata;

/// `@`, 16 hexadecimal digits, and the `:` that follows a scope.
const TAG_BYTES: usize = 18;

impl EventMetadata {
    pub fn add_id_tag(&mut self, tag: u64) {
        self.id_scope = Some(match &self.id_scope {
            Some(scope) => format!("{scope}:@{tag:016x}").into(),
            None => format!("@{tag:016x}").into(),
        });
    }

    pub fn has_id_tag(&self) -> bool {
        let last = self.id_scope.as_deref().and_then(|scope| scope.rsplit(':').next());
        last.is_some_and(|last| is_tag(last.as_bytes()))
    }
}

fn is_tag(text: &[u8]) -> bool {
    matches!(text, [b'@', digits @ ..] if digits.len() == 16 && digits.iter().all(u8::is_ascii_hexdigit))
}

/// The part of a deduplication id that is the same whether the event came from the log or from its row.
pub fn without_id_tags(id: &str) -> String {
    let mut id = id.to_owned();
    let starts_tag =
        |id: &str, at: usize| matches!(id.as_bytes().get(at..at + TAG_BYTES), Some([tag @ .., b':']) if is_tag(tag));
    while let Some(at) = (0..id.len()).find(|at| starts_tag(&id, *at)) {
        id.replace_range(at..at + TAG_BYTES, "");
    }
    id
}

/// Whether the id is a whole number, or is joined from fields of which one is.
pub fn has_counter(id: &str) -> bool {
    id.split(':').any(|part| {
        let digits = part.strip_prefix('-').unwrap_or(part);
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Whether the id contains a UUID, or is a UUID without dashes or a ULID. Targets remember the ids, so this rule must
/// never change.
pub fn is_globally_unique_id(id: &str) -> bool {
    let is_uuid = |text: &[u8]| {
        text.iter().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
    };
    let id = id.as_bytes();
    // Digits alone can be a counter that is padded with zeros.
    let has_letter = || id.iter().any(u8::is_ascii_alphabetic);
    match id {
        [b'0'..=b'7', ..] if id.len() == 26 => id.iter().all(u8::is_ascii_alphanumeric) && has_letter(),
        _ if id.len() == 32 => id.iter().all(u8::is_ascii_hexdigit) && has_letter(),
        _ => id.windows(36).any(is_uuid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_with_a_whole_number_as_a_part_has_a_counter() {
        assert_eq!(["7", "-7", "007", "public:outbox:7"].map(has_counter), [true; 4]);
        assert_eq!(["", "-", "e7", "order-7", "7-paid", "a:"].map(has_counter), [false; 6]);
    }

    #[test]
    fn tags_are_removed_from_an_id_and_nothing_else_is() {
        for (id, expected) in [
            ("shop:@00000000000000ff:7", "shop:7"),
            ("é.t:@00000000000000ff:@0000000000000001:7", "é.t:7"),
            ("a@b:7@00000000000000ff", "a@b:7@00000000000000ff"),
        ] {
            assert_eq!(without_id_tags(id), expected);
        }
    }

    #[test]
    fn uuids_and_ulids_are_classified_as_globally_unique_ids_and_counters_are_not() {
        for id in [
            "3e11fa47-71ca-11e1-9e33-c80aa9429562",
            "evt_3E11FA47-71CA-11E1-9E33-C80AA9429562",
            "3e11fa4771ca11e19e33c80aa9429562",
            "01JD3M8Q5V7W9X2Y4Z6A8B0C1D",
        ] {
            assert!(is_globally_unique_id(id), "{id}");
        }
        for id in [
            "1",
            "order-1",
            &format!("{:026}", 1),
            &format!("{:032}", 1),
            &format!("INV{:023}", 1),
        ] {
            assert!(!is_globally_unique_id(id), "{id}");
        }
    }
}
