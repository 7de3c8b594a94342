//! Rewrites the `${...}` expressions in Debezium Server's properties into their Kafka Connect equivalents.
//!
//! SmallRye Config expands `${name}` and `${name:default}` from the environment or from other properties when it reads
//! the file. `\$` and `$$` are a literal dollar sign. So `\${routedByValue}` and `$${routedByValue}` reach the router
//! as `${routedByValue}`, and `$${file:…}` reaches a config provider. Sources: MicroProfile Config, "Property
//! expressions", and SmallRye's own rule for `$$`.

use super::input::InputError;

/// Maximum nesting depth of expressions, through defaults or through the properties that they refer to.
const MAX_DEPTH: usize = 32;
/// Limit on the bytes read to expand one value. A property or default counts again each time that it is referred to.
const MAX_BYTES: usize = 64 * 1024;

/// Replaces each expression in a value with the property that it refers to, or else with `${env:NAME}` or
/// `${env:NAME:-default}`.
///
/// # Errors
/// Fails if the expansion exceeds the depth or size limit, for example when a property refers to itself.
pub(super) fn expand_property_value(
    option: &str,
    value: &str,
    properties: &[(String, String)],
) -> Result<String, InputError> {
    let mut expansion = PropertyExpander {
        properties,
        bytes_left: MAX_BYTES.max(value.len() * 2),
    };
    expansion.expand(value, 0).ok_or_else(|| InputError::Expressions {
        option: option.to_owned(),
        levels: MAX_DEPTH,
        bytes: MAX_BYTES,
    })
}

struct PropertyExpander<'a> {
    properties: &'a [(String, String)],
    bytes_left: usize,
}

impl PropertyExpander<'_> {
    /// Expands the expressions in a value. Like `filled`, returns `None` if the depth or size limit is exceeded.
    fn expand(&mut self, value: &str, depth: usize) -> Option<String> {
        if depth > MAX_DEPTH {
            return None;
        }
        self.bytes_left = self.bytes_left.checked_sub(value.len())?;
        let value = value.replace(r"\$", "$$");
        let mut out = String::with_capacity(value.len());
        let mut rest = value.as_str();
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                out.push('$');
                rest = after;
            } else if let Some(inside) = after.strip_prefix('{') {
                if let Some((expression, after)) = split_at_closing_brace(inside) {
                    out.push_str(&self.resolve_expression(expression, depth + 1)?);
                    rest = after;
                } else {
                    // The search for a closing brace scanned the rest of the text, so count those bytes against the
                    // limit.
                    self.bytes_left = self.bytes_left.checked_sub(inside.len())?;
                    out.push('$');
                    rest = after;
                }
            } else {
                out.push('$');
                rest = after;
            }
        }
        out.push_str(rest);
        Some(out)
    }

    fn resolve_expression(&mut self, expression: &str, depth: usize) -> Option<String> {
        let (name, default) = match expression.split_once(':') {
            Some((name, default)) => (name, Some(default)),
            None => (expression, None),
        };
        if let Some((_, value)) = self.properties.iter().find(|(known, _)| known == name) {
            return self.expand(value, depth);
        }
        let variable = env_variable_name(name);
        Some(match default.map(|default| self.expand(default, depth)) {
            // A pipeline file cannot express a default that contains another placeholder, so such a default is dropped.
            Some(default) if !default.as_ref()?.contains("${") => format!("${{env:{variable}:-{}}}", default?),
            _ => format!("${{env:{variable}}}"),
        })
    }
}

/// Splits a text at the brace that closes the current expression, skipping nested expressions.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => return Some((&text[..at], &text[at + 1..])),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the name of the environment variable that corresponds to a property name.
fn env_variable_name(name: &str) -> String {
    let is_variable = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.chars().all(is_variable) {
        name.to_owned()
    } else {
        name.replace(|c| !is_variable(c), "_").to_ascii_uppercase()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn property_expressions_are_translated_and_escaped_expressions_stay_literal() {
        let properties = [("prefix".to_owned(), "shop-${STAGE}".to_owned())];
        let cases = [
            (r"outbox.event.\${routedByValue}", "outbox.event.${routedByValue}"),
            ("outbox.event.$${routedByValue}", "outbox.event.${routedByValue}"),
            ("${AREA}.$${routedByValue}", "${env:AREA}.${routedByValue}"),
            (
                "$${file:secrets.properties:password}",
                "${file:secrets.properties:password}",
            ),
            (
                "${DB_HOST:localhost}:${db.port:5432}",
                "${env:DB_HOST:-localhost}:${env:DB_PORT:-5432}",
            ),
            ("${KAFKA_BROKERS:kafka:9092}", "${env:KAFKA_BROKERS:-kafka:9092}"),
            ("${missing:${OTHER}}x", "${env:missing}x"),
            ("${prefix}.events", "shop-${env:STAGE}.events"),
            ("price$5", "price$5"),
            ("price$", "price$"),
            ("a$$b", "a$b"),
            (r"^\d+$", r"^\d+$"),
            ("${open", "${open"),
        ];
        for (value, expected) in cases {
            assert_eq!(
                expand_property_value("o", value, &properties).unwrap(),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn recursive_exponential_or_too_deeply_nested_expressions_are_refused() {
        let named = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let doubled = (0..40).map(|at| named(&format!("a{at}"), &format!("${{a{0}}}${{a{0}}}", at + 1)));
        let mut properties: Vec<_> = doubled.collect();
        properties.extend([named("a40", ""), named("self", "${self}")]);
        let (open, close) = ("${b:".repeat(12_000), "}".repeat(12_000));
        for value in ["${a0}", "${a20}", "${self}", &open, &format!("{open}{close}")] {
            let error = expand_property_value("the.option", value, &properties).unwrap_err();
            assert!(error.to_string().contains("option `the.option`"), "{error}");
        }
        let long = "x".repeat(2 * MAX_BYTES);
        assert_eq!(expand_property_value("o", &long, &properties).unwrap(), long);
        let nested = format!("{}x{}", "${b:".repeat(MAX_DEPTH), "}".repeat(MAX_DEPTH));
        assert_eq!(expand_property_value("o", &nested, &properties).unwrap(), "${env:b}");
    }
}
