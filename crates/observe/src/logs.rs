//! Sets up logging to standard error.

use std::fmt;
use std::io::{self, IsTerminal};

use tailpost_core::report::error_text::escape_control_chars;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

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

/// The library escapes only some control characters, and only in the message.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_control_chars(&text))
    }
}

/// Starts logging; `TAILPOST_LOG` takes a filter such as `debug` or `tailpost_source=trace`, `info` by default.
pub fn start<W: io::Write + 'static>(format: LogFormat, stderr: fn() -> W) {
    // Turn off librdkafka's own log: it repeats for as long as a broker is down, and the sink logs the important errors
    // itself.
    let default = "info,librdkafka=off,rdkafka=off";
    let filter = std::env::var("TAILPOST_LOG").ok();
    let filter = filter.and_then(|filter| EnvFilter::try_new(format!("{QUIET_CLIENTS},{filter}")).ok());
    let filter = filter.unwrap_or_else(|| EnvFilter::new(format!("{QUIET_CLIENTS},{default}")));
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr);
    // If logging is already set up in this process, the first setup stays in effect.
    let _ = match format {
        LogFormat::Text => lines
            .with_ansi(io::stderr().is_terminal())
            .with_target(false)
            .fmt_fields(EscapedFields)
            .try_init(),
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .try_init(),
    };
}
