//! Sets up logging to standard error.

use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;

/// Earlier names of modules, which log filters may still use, with their present names.
const MOVED: &[(&str, &str)] = &[
    ("audit", "stores::audit"),
    ("checkpoint", "stores::checkpoints"),
    ("checkpoint::saver", "relay::saver"),
    ("http_client", "clients::http"),
    ("letters", "stores::dead_letters"),
    ("processor", "processors"),
    ("schema_registry", "clients::schema_registry"),
    ("sequences", "stores::sequences"),
    ("sink", "sinks"),
    ("sink::http", "sinks::engine"),
    ("sink::kafka", "clients::kafka"),
    ("source", "sources"),
    ("telemetry", "observe"),
    ("telemetry::otlp", "clients::otlp"),
    ("tls", "clients::tls"),
];

/// Switches off the logs of client libraries, unless a filter names them. They repeat tailpost's own messages, and at
/// the lower levels they can show payloads and credentials.
const QUIET_CLIENTS: &str = "async_nats=off,lapin=off,amq_protocol=off,reqsign=off,tokio_postgres=off";

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging; `TAILPOST_LOG` takes a filter such as `debug` or `tailpost::sources=trace`, `info` by default.
pub fn start(format: LogFormat) {
    // Turn off librdkafka's own log: it repeats for as long as a broker is down, and the sink logs the important errors
    // itself.
    let default = "info,librdkafka=off,rdkafka=off";
    let filter = std::env::var("TAILPOST_LOG").ok();
    let filter =
        filter.and_then(|filter| EnvFilter::try_new(format!("{QUIET_CLIENTS},{}", with_present_names(&filter))).ok());
    let filter = filter.unwrap_or_else(|| EnvFilter::new(format!("{QUIET_CLIENTS},{default}")));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr);
    // If logging is already set up in this process, the first setup stays in effect.
    let _ = match format {
        LogFormat::Text => lines
            .with_ansi(io::stderr().is_terminal())
            .with_target(false)
            .try_init(),
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .try_init(),
    };
}

/// Adds a directive with the present name for each directive that names a module by an earlier one.
fn with_present_names(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for directive in filter.split(',') {
        let Some(path) = directive.trim().strip_prefix("tailpost::") else {
            continue;
        };
        let (module, rest) = path.split_at(path.find(['=', '[']).unwrap_or(path.len()));
        for (earlier, present) in MOVED {
            let below = module
                .strip_prefix(earlier)
                .filter(|below| below.is_empty() || below.starts_with("::"));
            // A filter for a module also meant the parts that have moved out of it.
            let is_above = earlier.strip_prefix(module).is_some_and(|part| part.starts_with("::"));
            if let Some(below) = below.or(is_above.then_some("")) {
                directives.push(format!("tailpost::{present}{below}{rest}"));
            }
        }
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_may_use_a_module_s_earlier_name() {
        for (filter, added) in [
            ("debug,tailpost::relay=trace,tailpost::sources=off", ""),
            ("tailpost::source=trace", ",tailpost::sources=trace"),
            ("warn,tailpost::source::mysql", ",tailpost::sources::mysql"),
            (
                "tailpost::sink=debug",
                ",tailpost::sinks=debug,tailpost::sinks::engine=debug,tailpost::clients::kafka=debug",
            ),
        ] {
            assert_eq!(with_present_names(filter), format!("{filter}{added}"));
        }
    }
}
