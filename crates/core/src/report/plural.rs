//! Words that agree with a count.

use std::fmt::Display;

/// For example "1 row" or "2 rows". `plural` must be the singular with an "s".
pub fn count_of(count: impl Display, plural: &str) -> String {
    let singular = plural.strip_suffix('s').unwrap_or(plural);
    format!("{count} {}", agree(&count, singular, plural))
}

/// Chooses the words that fit the count as it is printed, such as "is" or "are".
pub fn agree<'a>(count: impl Display, singular: &'a str, plural: &'a str) -> &'a str {
    if count.to_string() == "1" { singular } else { plural }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_takes_the_singular() {
        let texts = [0, 1, 21].map(|count| count_of(count, "old rows"));
        assert_eq!(texts, ["0 old rows", "1 old row", "21 old rows"]);
    }
}
