//! The state of a running conversion: the connector's unhandled options, the worker's options, and the report.

use super::input::Platform;
use super::settings::{ConnectorOption, ConnectorOptions, split_comma_list};
use crate::report::{ConversionReport, OptionOutcome};
use tailpost_config::yaml_writer::{YamlMapping, YamlNode};

pub(super) struct ConversionState {
    pub(super) platform: Platform,
    pub(super) settings: ConnectorOptions,
    /// The options of the Kafka Connect worker, if its properties file was given.
    pub(super) worker: Option<ConnectorOptions>,
    pub(super) report: ConversionReport,
    /// Whether the connector captures captured tables as well as outboxes.
    pub(super) has_ordinary: bool,
    /// Whether an event router adds extra columns to its records, beyond key and payload.
    pub(super) has_placed: bool,
    /// Whether `skipped.operations` has UPDATE.
    pub(super) skips_updates: bool,
    /// The patterns of all tables that the connector captures.
    pub(super) tables: Vec<String>,
}

impl ConversionState {
    pub(super) fn take_option(&mut self, name: &str) -> Option<ConnectorOption> {
        self.settings.take(name)
    }

    /// Consumes an option of the connector, or falls back to the worker's option of the same name.
    pub(super) fn take_connector_or_worker_option(&mut self, name: &str) -> Option<ConnectorOption> {
        self.settings
            .take(name)
            .or_else(|| self.worker.as_ref()?.get(name).cloned())
    }

    pub(super) fn report_converted(&mut self, option: &str, place: &str) {
        self.report.add(OptionOutcome::Taken, option, place);
    }

    pub(super) fn report_not_needed(&mut self, option: &str, why: &str) {
        self.report.add(OptionOutcome::NotNeeded, option, why);
    }

    pub(super) fn report_behavior_difference(&mut self, option: &str, how: impl Into<String>) {
        self.report.add(OptionOutcome::Different, option, how);
    }

    pub(super) fn report_required_manual_step(&mut self, option: &str, step: impl Into<String>) {
        self.report.add(OptionOutcome::BeforeStart, option, step);
    }

    /// A flag that decides the records' bytes cannot stay a placeholder, because it selects the file's keys.
    pub(super) fn report_if_flag_is_guessed(&mut self, given: &ConnectorOption, assumed: bool) {
        if given.value.contains(['$', '{']) {
            let step = format!(
                "the file assumes that this placeholder is `{assumed}`: otherwise, fill it in and convert again"
            );
            self.report_unsupported(&given.option, step);
        }
    }

    pub(super) fn report_unsupported(&mut self, option: &str, remedy: impl Into<String>) {
        self.report.add(OptionOutcome::NotPossible, option, remedy);
    }

    pub(super) fn report_unknown(&mut self, option: &str) {
        self.report.add(
            OptionOutcome::Unknown,
            option,
            "tailpost does not know this option and did not convert it: look up what it does in Debezium",
        );
    }

    /// Whether the connector runs in Debezium Server, which leaves record timestamps and partitions to the Kafka
    /// producer.
    pub(super) fn omits_record_timestamps(&self) -> bool {
        self.platform == Platform::Server
    }

    /// Whether the Kafka producer has an interceptor for tracing, so that the worker has the tracing libraries.
    pub(super) fn has_tracing_interceptor(&self) -> bool {
        let mut owners = [Some(&self.settings), self.worker.as_ref()].into_iter().flatten();
        let classes = owners.find_map(|options| options.get("producer.interceptor.classes"));
        classes.is_some_and(|given| split_comma_list(&given.value).any(is_tracing_interceptor))
    }

    /// Sets `key` in the mapping at `path` of the pipeline file, and reports the connector option as converted.
    pub(super) fn set_key_and_report_converted(
        &mut self,
        mapping: &mut YamlMapping,
        path: &str,
        key: &str,
        node: YamlNode,
        option: &str,
    ) {
        mapping.set(key, node, option);
        self.report_converted(option, &format!("{path}.{key}"));
    }

    /// Consumes an option, and returns its value or Debezium's default, together with the option's name for the YAML
    /// comment.
    pub(super) fn take_value_and_yaml_comment(&mut self, name: &str, default: &str) -> (String, String) {
        match self.take_option(name) {
            Some(given) => (self.value_in_pipeline_syntax(&given), given.option),
            None => (default.to_owned(), format!(by_default!("{}"), name)),
        }
    }

    /// Converts an option's value for a pipeline file: rewrites placeholders in tailpost's syntax, and doubles other
    /// dollar signs.
    pub(super) fn value_in_pipeline_syntax(&mut self, given: &ConnectorOption) -> String {
        self.rewrite_placeholders(given, "", |_| true, |text| text.replace('$', "$$"))
    }

    /// Converts an option's value for use in a template.
    pub(super) fn convert_to_template(&mut self, given: &ConnectorOption, literal: fn(&str) -> String) -> String {
        self.convert_replacement(given, "", literal)
    }

    /// Converts the replacement for the matches of `regex` into a template.
    pub(super) fn convert_replacement(
        &mut self,
        given: &ConnectorOption,
        regex: &str,
        literal: fn(&str) -> String,
    ) -> String {
        self.rewrite_placeholders(given, "env:", |placeholder| is_variable(placeholder, regex), literal)
    }

    /// Rewrites the placeholders in an option's value. `is_ours` selects the placeholders that become variables, and
    /// `head` is written before each variable's name. `literal` converts the text around them.
    fn rewrite_placeholders(
        &mut self,
        given: &ConnectorOption,
        head: &str,
        is_ours: impl Fn(&str) -> bool,
        literal: fn(&str) -> String,
    ) -> String {
        let mut out = String::with_capacity(given.value.len());
        let mut asked = Vec::new();
        let mut rest = given.value.as_str();
        let mut from = 0;
        while let Some(at) = rest[from..].find("${").map(|at| from + at) {
            let placeholder = rest[at + 2..].split_once('}').map(|(inside, _)| inside);
            match placeholder.filter(|inside| is_ours(inside)) {
                Some(inside) => {
                    out.push_str(&literal(&rest[..at]));
                    let variable = self.convert_placeholder(inside, &given.option, &mut asked);
                    out.extend(["${", head, &variable, "}"]);
                    rest = &rest[at + 2 + inside.len() + 1..];
                    from = 0;
                }
                None => from = at + 2,
            }
        }
        out.push_str(&literal(rest));
        out
    }

    /// Returns the environment variable (`NAME` or `NAME:-default`) that replaces a placeholder. The placeholder can be
    /// `${env:NAME}`, or belong to another config provider or a deployment tool. `asked` lists the value's earlier
    /// placeholders of other providers, because each gets its own variable.
    fn convert_placeholder(&mut self, placeholder: &str, option: &str, asked: &mut Vec<String>) -> String {
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        match placeholder.split_once(':') {
            Some(("env", name)) => return name.to_owned(),
            None if is_name(placeholder) => {
                self.report_behavior_difference(
                    option,
                    format!(
                        "`${{{placeholder}}}` is a placeholder that your deployment fills in for the connector; \
                         tailpost reads it as an environment variable"
                    ),
                );
                return placeholder.to_owned();
            }
            _ => {}
        }
        let place = asked.iter().position(|known| known == placeholder);
        let place = place.unwrap_or_else(|| {
            asked.push(placeholder.to_owned());
            asked.len() - 1
        });
        let variable = match place {
            0 => variable_name_for_option(option),
            place => format!("{}_{}", variable_name_for_option(option), place + 1),
        };
        self.report_behavior_difference(
            option,
            format!(
                "`${{{placeholder}}}` refers to a config provider of Kafka Connect: set {variable} in the \
                 environment, or write `${{file:/path}}` with a file that holds only this value"
            ),
        );
        variable
    }

    /// Returns a placeholder for a secret option, so that the secret is never copied. A value that is already a
    /// placeholder is kept, but without its default, which is also a secret.
    pub(super) fn secret_to_placeholder(&mut self, given: &ConnectorOption) -> String {
        let placeholder = given.value.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
        if let Some(placeholder) = placeholder.filter(|placeholder| !placeholder.contains(['{', '}'])) {
            let Some((name, _)) = placeholder.split_once(":-") else {
                return self.value_in_pipeline_syntax(given);
            };
            let value = format!("${{{name}}}");
            self.report_behavior_difference(
                &given.option,
                "secrets are not copied, and neither is the default value of this secret: set its environment \
                 variable",
            );
            return self.value_in_pipeline_syntax(&ConnectorOption {
                option: given.option.clone(),
                value,
            });
        }
        let variable = variable_name_for_option(&given.option);
        self.report_behavior_difference(
            &given.option,
            format!("secrets are not copied: set {variable} in the environment, or write `${{file:/path}}`"),
        );
        format!("${{{variable}}}")
    }

    /// Returns a placeholder for a value that the connector's file lacks, and tells the user to set that variable.
    pub(super) fn placeholder_for_missing_value(&mut self, option: &str, variable: &str, what: &str) -> String {
        self.report_unsupported(
            option,
            format!(
                "{what}: set {variable} in the environment, or replace the variable with its value in the pipeline \
                 file"
            ),
        );
        format!("${{{variable}}}")
    }
}

/// Whether a config provider or a deployment script fills in this placeholder of a template. An unknown name with small
/// letters is more likely a misspelt group of `regex`.
pub(super) fn is_variable(placeholder: &str, regex: &str) -> bool {
    placeholder.contains(':') || is_variable_name(placeholder) && !regex.contains(&format!("<{placeholder}>"))
}

/// The classes of Debezium, OpenTelemetry and OpenTracing have this ending.
pub(super) fn is_tracing_interceptor(class: &str) -> bool {
    class.ends_with("TracingProducerInterceptor")
}

pub(super) fn is_variable_name(name: &str) -> bool {
    let is_letter = |c: char| c.is_ascii_uppercase() || c == '_';
    name.starts_with(is_letter) && name.chars().all(|c| is_letter(c) || c.is_ascii_digit())
}

/// Derives a variable name from an option name: `database.password` becomes `DATABASE_PASSWORD`.
fn variable_name_for_option(option: &str) -> String {
    let option = option
        .trim_start_matches("debezium.source.")
        .trim_start_matches("producer.override.");
    let upper = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_uppercase()
        } else {
            '_'
        }
    };
    option.chars().map(upper).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work() -> ConversionState {
        ConversionState {
            platform: Platform::Connect,
            settings: ConnectorOptions::default(),
            worker: None,
            report: ConversionReport::default(),
            has_ordinary: false,
            has_placed: false,
            skips_updates: false,
            tables: Vec::new(),
        }
    }

    fn given(option: &str, value: &str) -> ConnectorOption {
        ConnectorOption {
            option: option.to_owned(),
            value: value.to_owned(),
        }
    }

    #[test]
    fn each_distinct_placeholder_becomes_its_own_environment_variable() {
        let mut conversion = work();
        let host = given(
            "database.hostname",
            "${file:/a:host}.${file:/a:domain}.${file:/a:host}$",
        );
        let expected = "${DATABASE_HOSTNAME}.${DATABASE_HOSTNAME_2}.${DATABASE_HOSTNAME}$$";
        assert_eq!(conversion.value_in_pipeline_syntax(&host), expected);
        assert_eq!(
            conversion.value_in_pipeline_syntax(&given("x", "${env:A:-b}/${C}")),
            "${A:-b}/${C}"
        );
        let literal = |text: &str| text.to_owned();
        assert_eq!(
            conversion.convert_to_template(&given("x", "${env:PRE}.${name}"), literal),
            "${env:PRE}.${name}"
        );
    }

    #[test]
    fn a_secret_option_becomes_a_placeholder_without_any_part_of_the_secret() {
        let mut conversion = work();
        let cases = [
            ("s3cret", "${DATABASE_PASSWORD}"),
            ("${env:DB}", "${DB}"),
            ("${env:DB:-s3cret}", "${DB}"),
            ("${A}s3cret${B}", "${DATABASE_PASSWORD}"),
            ("${file:/a:password}", "${DATABASE_PASSWORD}"),
        ];
        for (value, expected) in cases {
            assert_eq!(
                conversion.secret_to_placeholder(&given("database.password", value)),
                expected,
                "{value}"
            );
        }
        assert!(
            !conversion.report.to_string().contains("s3cret"),
            "{}",
            conversion.report
        );
    }
}
