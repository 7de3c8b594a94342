//! Formats the SQL that a person reads and runs.

/// The longest line of a script, unless a single name is longer.
const MAX_LINE: usize = 100;
/// Stands for a space at which [`wrap_long_lines`] may break a line. No name can contain this character.
pub(crate) const BREAK: char = '\0';

/// Wraps PL/pgSQL into one statement.
pub(crate) fn do_block(body: &str) -> String {
    // The body or a table's name may contain the tag.
    let mut tag = "$$".to_owned();
    while body.contains(&tag) {
        tag.insert_str(1, "do");
    }
    format!("DO {tag} {} {tag}", wrap_long_lines(body))
}

/// Turns each [`BREAK`] into a space, or into a new line if the text after it would not fit.
pub(crate) fn wrap_long_lines(sql: &str) -> String {
    let wrap = |line: &str| {
        let indent = " ".repeat(line.len() - line.trim_start().len() + 2);
        let mut lines: Vec<String> = Vec::new();
        for part in line.split(BREAK) {
            match lines.last_mut() {
                // One character is left for a statement's semicolon.
                Some(last) if last.len() + 1 + part.len() < MAX_LINE => last.extend([" ", part]),
                Some(_) => lines.push(format!("{indent}{part}")),
                None => lines.push(part.to_owned()),
            }
        }
        lines.join("\n")
    };
    Vec::from_iter(sql.split('\n').map(wrap)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_breaks_only_where_it_may_and_only_if_it_is_too_long() {
        assert_eq!(wrap_long_lines(&format!("a{BREAK}b c")), "a b c");
        let name = "n ".repeat(46);
        assert_eq!(
            wrap_long_lines(&format!("x\n  GRANT a{BREAK}{name}{BREAK}b")),
            format!("x\n  GRANT a\n    {name} b")
        );
    }

    #[test]
    fn a_name_cannot_end_a_block() {
        assert_eq!(do_block("'a'"), "DO $$ 'a' $$");
        assert_eq!(do_block("'$$ $do$'"), "DO $dodo$ '$$ $do$' $dodo$");
    }
}
