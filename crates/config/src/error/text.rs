//! Formats parts of a pipeline file for error messages: one short line, and nothing that could contain a password.

use crate::document::NodeValue;

/// Appends a key's name to a dotted path.
pub(crate) fn join_key_path(path: &str, name: &str) -> String {
    let plain =
        !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-./ %".contains(c)) && name.len() <= 100;
    // Hide a key with an unusual name. It could be a value, even a DSN, that was typed on the wrong side of a colon.
    let name = if plain { name } else { "?" };
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// Whether a key's path suggests that the key holds a secret. The key may be one that the user chose.
pub(crate) fn is_secret_key_path(path: &str) -> bool {
    let name = path.to_ascii_lowercase();
    let holds_secrets = [".auth", ".headers", ".signature"]
        .iter()
        .any(|key| name.ends_with(key));
    holds_secrets
        || ["password", "secret", "token", "key"]
            .iter()
            .any(|word| name.contains(word))
}

/// Quotes a value for an error message, on one short line. Hides a value that could contain a password.
pub(crate) fn quote_or_redact(text: &str) -> String {
    let has_login = text.split_once('@').is_some_and(|(login, _)| login.contains(':'));
    if has_login || text.contains("://") || text.to_ascii_lowercase().contains("password") {
        return "text that could hold a password".to_owned();
    }
    format!("`{}`", shorten_to_one_line(text))
}

/// Shortens a text and escapes its control characters, so that it fits on one line.
pub(crate) fn shorten_to_one_line(text: &str) -> String {
    const MAX: usize = 80;
    let mut line: String = text
        .chars()
        .take(MAX)
        .flat_map(|c| {
            if c.is_control() {
                c.escape_default().collect()
            } else {
                vec![c]
            }
        })
        .collect();
    if text.chars().nth(MAX).is_some() {
        line.push('…');
    }
    line
}

pub(crate) fn describe_value(value: &NodeValue) -> String {
    match value {
        NodeValue::Null => "null".to_owned(),
        NodeValue::Bool(flag) => flag.to_string(),
        NodeValue::Integer(number) => format!("the number {number}"),
        NodeValue::Text(text) => quote_or_redact(text),
        _ => describe_type(value).to_owned(),
    }
}

/// Names the type of a value without showing the value, for keys that hold secrets.
pub(crate) fn describe_type(value: &NodeValue) -> &'static str {
    match value {
        NodeValue::Null => "null",
        NodeValue::Bool(_) => "true or false",
        NodeValue::Integer(_) | NodeValue::Float(_) => "a number",
        NodeValue::Text(_) => "text",
        NodeValue::List(_) => "a list",
        NodeValue::Mapping(_) => "a mapping",
        NodeValue::Tagged => "a value with a tag",
    }
}
/// Joins words in the form `a, b or c`.
pub(crate) fn join_with_or(mut words: Vec<String>) -> String {
    match words.pop() {
        Some(last) if words.is_empty() => last,
        Some(last) => format!("{} or {last}", words.join(", ")),
        None => String::new(),
    }
}
