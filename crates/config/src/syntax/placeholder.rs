//! Finds and resolves `${...}` placeholders in a text. Both `$$` and a lone `$` mean a literal dollar sign.

use std::io::{self, Read};

use crate::environment::Environment;
use crate::error::FileProblem;
use crate::error::text::shorten_to_one_line;

/// Size limit for a secret file. A secret is one line or a certificate, so a larger file is the wrong file or is
/// endless.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// A piece of a text: either literal text or a placeholder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TextSegment<'t> {
    Literal(String),
    /// The text between `${` and `}`. It is never empty and never contains another `${`.
    Placeholder(&'t str),
}

pub(crate) const UNTERMINATED: &str = "`${` without a closing `}`; write `$${` for a literal `${`";
pub(crate) const NESTED: &str = "a placeholder inside a placeholder: expected `}` before the next `${`";
pub(crate) const EMPTY: &str = "empty placeholder: expected a name between `${` and `}`";
const NOT_A_NAME: &str =
    "expected `${NAME}`, `${NAME:-default}` or `${file:/path}`, with letters, digits and _ in NAME";

/// Splits a text into literals and placeholders. Adjacent literals are merged.
pub(crate) fn split_into_segments(text: &str) -> Result<Vec<TextSegment<'_>>, &'static str> {
    let mut segments = Vec::new();
    let mut literal = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        let (before, from_dollar) = rest.split_at(at);
        literal.push_str(before);
        if let Some(after) = from_dollar.strip_prefix("$$") {
            literal.push('$');
            rest = after;
        } else if let Some(inside) = from_dollar.strip_prefix("${") {
            let (name, after) = inside.split_once('}').ok_or(UNTERMINATED)?;
            if name.contains("${") {
                return Err(NESTED);
            }
            if name.is_empty() {
                return Err(EMPTY);
            }
            if !literal.is_empty() {
                segments.push(TextSegment::Literal(std::mem::take(&mut literal)));
            }
            segments.push(TextSegment::Placeholder(name));
            rest = after;
        } else {
            literal.push('$');
            rest = &from_dollar[1..];
        }
    }
    literal.push_str(rest);
    if !literal.is_empty() {
        segments.push(TextSegment::Literal(literal));
    }
    Ok(segments)
}

/// Returns the value of a placeholder that names a file or a variable (`NAME` or `NAME:-default`, optionally after
/// `env:`).
pub(crate) fn resolve_placeholder(placeholder: &str, environment: &dyn Environment) -> Result<String, FileProblem> {
    if let Some(path) = placeholder.strip_prefix("file:") {
        if let Some(text) = environment.file_content_override(path) {
            return Ok(text);
        }
        environment.track_input_path(path.as_ref());
        return read_secret_file(path).map_err(|err| FileProblem::SecretFile {
            path: shorten_to_one_line(path),
            kind: err.kind(),
        });
    }
    let asked = placeholder.strip_prefix("env:").unwrap_or(placeholder);
    let (name, default) = match asked.split_once(":-") {
        Some((name, default)) => (name, Some(default.replace("$$", "$"))),
        None => (asked, None),
    };
    if !is_variable_name(name) {
        return Err(FileProblem::Placeholder { message: NOT_A_NAME });
    }
    // As in a shell, the default after `:-` also applies when the variable is set but empty.
    match (environment.variable(name), default) {
        (Some(value), None) => Ok(value),
        (Some(value), Some(_)) if !value.is_empty() => Ok(value),
        (_, Some(default)) => Ok(default),
        (None, None) => Err(FileProblem::MissingVariable { name: name.to_owned() }),
    }
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether a placeholder name is in upper case. In DeltaForge files, such a name means an environment variable, not an
/// event field.
pub(crate) fn is_in_capitals(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_uppercase())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
}

fn read_secret_file(path: &str) -> io::Result<String> {
    let mut text = String::new();
    std::fs::File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_string(&mut text)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    if text.ends_with('\n') {
        text.pop();
        if text.ends_with('\r') {
            text.pop();
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Write;

    use super::*;

    fn environment() -> BTreeMap<String, String> {
        [("HOST", "db"), ("EMPTY", ""), ("TRICKY", "${HOST}: #x")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    fn resolved(placeholder: &str) -> Result<String, FileProblem> {
        resolve_placeholder(placeholder, &environment())
    }

    #[test]
    fn a_text_is_split_at_its_placeholders() {
        let literal = |text: &str| TextSegment::Literal(text.to_owned());
        assert_eq!(split_into_segments("").unwrap(), []);
        assert_eq!(split_into_segments("a$b$").unwrap(), [literal("a$b$")]);
        assert_eq!(split_into_segments("$${A}").unwrap(), [literal("${A}")]);
        assert_eq!(
            split_into_segments("$$${A}é").unwrap(),
            [literal("$"), TextSegment::Placeholder("A"), literal("é")]
        );
        assert_eq!(
            split_into_segments("${a}${b}").unwrap(),
            [TextSegment::Placeholder("a"), TextSegment::Placeholder("b")]
        );
        assert_eq!(split_into_segments("x ${a"), Err(UNTERMINATED));
        assert_eq!(split_into_segments("${a:-${b}}"), Err(NESTED));
        assert_eq!(split_into_segments("${}"), Err(EMPTY));
    }

    #[test]
    fn a_variable_resolves_to_its_value_or_its_default() {
        assert_eq!(resolved("HOST"), Ok("db".to_owned()));
        assert_eq!(resolved("env:HOST"), Ok("db".to_owned()));
        assert_eq!(resolved("EMPTY"), Ok(String::new()));
        assert_eq!(resolved("EMPTY:-x"), Ok("x".to_owned()));
        assert_eq!(resolved("NONE:-"), Ok(String::new()));
        assert_eq!(resolved("NONE:-a:-$$b"), Ok("a:-$b".to_owned()));
        assert_eq!(resolved("TRICKY"), Ok("${HOST}: #x".to_owned()));
        assert_eq!(
            resolved("NONE"),
            Err(FileProblem::MissingVariable {
                name: "NONE".to_owned()
            })
        );
        for placeholder in ["1A", "A B", "A:?x", "A-x", " A", ":-x", "é"] {
            assert_eq!(
                resolved(placeholder),
                Err(FileProblem::Placeholder { message: NOT_A_NAME }),
                "{placeholder}"
            );
        }
    }

    #[test]
    fn one_trailing_newline_is_stripped_from_a_secret_file() {
        for (content, secret) in [
            ("s3cret\n", "s3cret"),
            ("a\r\n", "a"),
            ("a\n\n", "a\n"),
            ("a", "a"),
            ("", ""),
        ] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(content.as_bytes()).unwrap();
            assert_eq!(
                resolved(&format!("file:{}", file.path().display())),
                Ok(secret.to_owned())
            );
        }
    }

    #[test]
    fn a_placeholder_for_an_unreadable_file_is_a_config_error() {
        let kind_of = |path: &str| match resolved(&format!("file:{path}")) {
            Err(FileProblem::SecretFile { kind, .. }) => kind,
            other => panic!("{other:?}"),
        };
        assert_eq!(kind_of("/nowhere/secret"), io::ErrorKind::NotFound);
        assert_eq!(kind_of("/dev/zero"), io::ErrorKind::FileTooLarge);
        kind_of("/");
        kind_of("");
    }
}
