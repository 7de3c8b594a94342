//! Reads facts from the error text of a dead letter whose context lacks them, because an earlier version stored it.
//!
//! Only this module reads tailpost's own sentences. The phrases are those of the earlier versions, so they never change.

use crate::dead_letter::context::RefusalKind;

pub(super) fn refusal_kind(stored_error: &str) -> RefusalKind {
    if stored_error.contains("the row does not fit `layout: ") && !stored_error.contains("cannot be read") {
        RefusalKind::LayoutMismatch
    } else if stored_error.contains("after masking by the processor") {
        RefusalKind::AfterMask
    } else {
        RefusalKind::Other
    }
}

pub(super) fn fields_of_key_conflict(stored_error: &str) -> Option<Vec<String>> {
    let (_, rest) = stored_error.split_once("the same idempotency key in `")?;
    let (fields, _) = (rest.split_once("` but a different")).or_else(|| rest.split_once("` and another"))?;
    Some(fields.split("`, `").map(str::to_owned).collect())
}

pub(super) fn is_outbox_event(stored_error: &str) -> bool {
    stored_error.starts_with("outbox ")
}

pub(super) fn has_failed_mask(stored_error: &str) -> bool {
    stored_error.contains("` cannot be masked: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_earlier_versions_give_their_kind() {
        for (error, kind) in [
            (
                "the row does not fit `layout: cap`: `id` is missing",
                RefusalKind::LayoutMismatch,
            ),
            (
                "the row does not fit `layout: cap`: a column cannot be read",
                RefusalKind::Other,
            ),
            (
                "after masking by the processor `m`, the payload lacks `a`",
                RefusalKind::AfterMask,
            ),
        ] {
            assert_eq!(refusal_kind(error), kind, "{error}");
        }
    }

    #[test]
    fn the_errors_of_earlier_versions_give_the_fields_of_a_key_conflict() {
        for ending in ["and another payload", "but a different payload"] {
            let error = format!("an earlier event had the same idempotency key in `a`, `b.c` {ending} (`unique`)");
            assert_eq!(fields_of_key_conflict(&error).unwrap(), ["a", "b.c"]);
        }
        assert_eq!(fields_of_key_conflict("the payload lacks `a`"), None);
    }
}
