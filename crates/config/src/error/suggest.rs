//! Suggests the most similar known word for a misspelled word.

use strsim::osa_distance;

/// Returns the candidate that the user most likely meant: one within a few edits, or one that differs only in case and
/// punctuation.
pub(crate) fn closest_match<'c>(word: &str, candidates: impl IntoIterator<Item = &'c str>) -> Option<&'c str> {
    let length = word.chars().count();
    // No known word is this long, so skip the costly edit distance.
    if length > 64 {
        return None;
    }
    let bound = (length / 3).clamp(1, 3);
    candidates
        .into_iter()
        .map(|candidate| {
            (
                if lowercase_alphanumerics(candidate) == lowercase_alphanumerics(word) {
                    0
                } else {
                    osa_distance(word, candidate)
                },
                candidate,
            )
        })
        .filter(|&(edits, _)| edits <= bound)
        .min_by_key(|&(edits, _)| edits)
        .map(|(_, candidate)| candidate)
}

pub fn lowercase_alphanumerics(word: &str) -> String {
    word.chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_distance_counts_an_edit_or_a_swap_as_one() {
        for (from, to, edits) in [
            ("slot", "slot", 0),
            ("slott", "slot", 1),
            ("solt", "slot", 1),
            ("", "abc", 3),
            ("kitten", "sitting", 3),
        ] {
            assert_eq!(osa_distance(from, to), edits, "{from} {to}");
        }
    }

    #[test]
    fn the_nearest_word_is_suggested_and_a_far_one_is_not() {
        let known = ["slot", "publication", "max_message_bytes", "tables"];
        assert_eq!(closest_match("slott", known), Some("slot"));
        assert_eq!(closest_match("maxMessageBytes", known), Some("max_message_bytes"));
        assert_eq!(closest_match("publicaton", known), Some("publication"));
        assert_eq!(closest_match("password", known), None);
        assert_eq!(closest_match(&"x".repeat(100_000), known), None);
    }
}
