//! Translates Java regular expressions into the syntax of the `regex` crate. There are two differences: the crate has
//! no quoting (`\Q…\E`), and it reads a possessive quantifier (`a*+`) as a nested repetition.

/// Translates a Java regular expression for the `regex` crate, which may still reject the result. Returns `None` if the
/// expression has a possessive quantifier.
pub(super) fn java_regex_to_rust(expression: &str) -> Option<String> {
    let mut out = String::with_capacity(expression.len());
    let mut rest = expression;
    let mut is_behind_quantifier = false;
    // The number of open character classes. Inside a class, a quantifier symbol is an ordinary character.
    let mut depth = 0_usize;
    while let Some(first) = rest.chars().next() {
        let piece = match first {
            '\\' => leading_escape_sequence(rest),
            '[' => character_class_opening(rest),
            _ => &rest[..first.len_utf8()],
        };
        rest = &rest[piece.len()..];
        match strip_regex_quote_markers(piece) {
            // An empty `\Q\E` quotes nothing, so a quantifier after it applies to the preceding item.
            Some("") => continue,
            Some(text) => out.push_str(&regex::escape(text)),
            None => out.push_str(piece),
        }
        match first {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            '+' if depth == 0 && is_behind_quantifier => return None,
            _ => {}
        }
        is_behind_quantifier = depth == 0 && matches!(first, '*' | '+' | '?' | '}');
    }
    Some(out)
}

/// Returns the escape sequence at the start of `text`: a `\Q…\E` quote, a named class, a character code, or one escaped
/// character.
fn leading_escape_sequence(text: &str) -> &str {
    let end_of = |end: &str| text.find(end).map_or(text.len(), |at| at + end.len());
    let mut characters = text.chars().skip(1);
    let length = match (characters.next(), characters.next()) {
        (Some('Q'), _) => end_of(r"\E"),
        (Some('p' | 'P' | 'x' | 'N' | 'k'), Some('{')) => end_of("}"),
        (Some(escaped), _) => 1 + escaped.len_utf8(),
        (None, _) => 1,
    };
    &text[..length]
}

/// Returns the opening of a character class, including a leading `]` that is literal, as in `[]a]` or `[^]a]`. The same
/// rule applies to nested classes such as `&&[`.
fn character_class_opening(text: &str) -> &str {
    let start = ["[^]", "[]"].into_iter().find(|start| text.starts_with(start));
    start.unwrap_or("[")
}

fn strip_regex_quote_markers(piece: &str) -> Option<&str> {
    let quotation = piece.strip_prefix(r"\Q")?;
    Some(quotation.strip_suffix(r"\E").unwrap_or(quotation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_sections_of_a_java_regex_are_escaped_and_the_rest_is_unchanged() {
        let cases = [
            (r"\Qsrv.public\E\..*", r"srv\.public\..*"),
            (r"a\Qb+", r"ab\+"),
            (r"\Q*+\E", r"\*\+"),
            (r"a\Q\E+", "a+"),
            (r"[\Q]\E]", r"[\]]"),
            ("(?<routedByValue>.*)", "(?<routedByValue>.*)"),
            ("é+?", "é+?"),
            (r"\", r"\"),
            ("", ""),
        ];
        for (java, ours) in cases {
            assert_eq!(java_regex_to_rust(java).as_deref(), Some(ours), "{java}");
        }
    }

    #[test]
    fn a_regex_with_a_possessive_quantifier_is_not_translated() {
        for java in [
            ".*+",
            "a++x",
            "a?+",
            "(ab){1,2}+",
            "[*]*+",
            r"\p{Alpha}*+",
            r"\*++",
            "a*\\Q\\E+",
            "[a&&[b]]?+",
        ] {
            assert_eq!(java_regex_to_rust(java), None, "{java}");
        }
        for java in [
            "[*+]",
            "[+*+]+",
            r"\*+",
            r"\p{Alpha}+",
            r"\x{41}+",
            "[^]*+]",
            "[a[*+]*+]",
            r"\\+",
            r"\Q*+\E+",
            "a+?",
            "(+)",
        ] {
            assert!(java_regex_to_rust(java).is_some(), "{java}");
        }
    }
}
