//! Checks the generated pipeline file as `tailpost validate` does, and reports each rejected key as needing a manual
//! fix.
//!
//! The values of environment variables are not known here, so only keys that are rejected with every sample value
//! count.

use tailpost_config as config;
use tailpost_config::{Environment, Violation};

use crate::report::{ConversionReport, OptionOutcome};

/// Sample values for environment variables: a number, a host with a port, a name, an AWS account and some URLs. Every
/// key accepts at least one of them.
const VALUES: [&str; 7] = ["1", "a:1", "a", "123456789012", "nats://a", "http://a", "mongodb://a"];

/// A fake environment in which every variable has the same value.
struct ConstantEnvironment(&'static str);

impl Environment for ConstantEnvironment {
    fn libpq_variable(&self, _name: &str) -> Option<String> {
        None
    }

    fn variable(&self, _name: &str) -> Option<String> {
        Some(self.0.to_owned())
    }
}

/// Reports each key that validation rejects, and withdraws the claim that its connector option was converted.
pub(super) fn report_violations(report: &mut ConversionReport, pipeline: &str) {
    let mut readings = VALUES
        .iter()
        .map(|value| config::find_violations(pipeline, &ConstantEnvironment(value)));
    let mut violations = readings.next().unwrap_or_default();
    for other in readings {
        violations.retain(|violation| other.iter().any(|other| other.path == violation.path));
    }
    for violation in violations {
        let option = connector_option_for_violation(&violation, pipeline);
        if let Some(option) = &option {
            report.remove_converted_entries(option);
            if report.needs_manual_work(option) {
                continue;
            }
        }
        report.add(
            OptionOutcome::NotPossible,
            option.unwrap_or_else(|| violation.path.clone()),
            format!("{}: correct {}", violation.problem, violation.path),
        );
    }
}

/// Returns the connector option named in the comment on the violation's line, if the comment names exactly one option.
fn connector_option_for_violation(violation: &Violation, pipeline: &str) -> Option<String> {
    let line = pipeline.lines().nth(violation.place?.line.checked_sub(1)?)?;
    let (_, comment) = line.rsplit_once("  # ")?;
    let option = comment.strip_suffix(by_default!("")).unwrap_or(comment);
    (!option.contains([' ', ','])).then(|| option.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_whose_value_fails_validation_is_reported_as_not_converted() {
        let pipeline = "apiVersion: tailpost/v1\nkind: Pipeline\nmetadata:\n  name: a  # name\nspec:\n  source:\n    type: postgres\n    \
                        config:\n      id: a\n      dsn: host=a sslmode=never  # database.hostname, database.sslmode\n      \
                        slot: Bad-Name  # slot.name\n      publication: ${PUBLICATION}\n      outbox: {prefixes: [a]}\n  processors:\n    \
                        - type: outbox\n      topic: a\n  sinks:\n    - type: kafka\n      config: {id: k, brokers: '${BROKERS}'}\n";
        let mut report = ConversionReport::default();
        report.add(OptionOutcome::Taken, "slot.name", "spec.source.config.slot");
        report.add(OptionOutcome::Taken, "name", "metadata.name");
        report_violations(&mut report, pipeline);
        let found: Vec<(OptionOutcome, &str)> = report
            .entries()
            .iter()
            .map(|entry| (entry.outcome, entry.option.as_str()))
            .collect();
        let expected = [
            (OptionOutcome::Taken, "name"),
            (OptionOutcome::NotPossible, "spec.source.config.dsn"),
            (OptionOutcome::NotPossible, "slot.name"),
        ];
        assert_eq!(found, expected, "{report}");
        assert!(!report.is_complete());
    }
}
