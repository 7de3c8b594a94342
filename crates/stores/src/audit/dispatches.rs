//! Writes dispatch records, one for each delivery, as JSON lines or to an OTLP collector. They are only telemetry: a
//! failed write is logged and does not hold up the pipeline.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tailpost_config as config;
use tailpost_facts::trace::dispatch::DispatchQueue;
use tailpost_otlp::{DispatchLogExporter, OtlpError};
use tailpost_state::private_file;

use super::entry::AuditEntry;
use super::files::is_file_at_path;

/// A destination for dispatch records. It receives audit entries in batches, in their order.
pub(super) trait DispatchTarget: Send {
    /// Writes the dispatch records of a batch of entries.
    ///
    /// # Errors
    /// The write failed, and some or all of the records may be lost.
    fn write(&mut self, pipeline: &str, sink: &str, entries: &[AuditEntry]) -> io::Result<()>;
}

/// The supported destinations for dispatch records.
pub(super) enum DispatchOutput {
    Lines(DispatchLines),
    Otlp(OtlpDispatchTarget),
}

impl DispatchOutput {
    /// Creates the configured destination for dispatch records. A relative path starts at the state directory. Returns
    /// `None` if the destination is an OTLP collector and `queue` is `None`.
    pub(super) fn new(
        place: &config::DispatchOutputConfig,
        state_dir: &Path,
        queue: Option<DispatchQueue>,
    ) -> Option<Self> {
        let target = match place {
            config::DispatchOutputConfig::File(path) => LineOutput::File {
                path: state_dir.join(path),
                file: None,
            },
            config::DispatchOutputConfig::Stdout => LineOutput::Stdout,
            config::DispatchOutputConfig::Otlp { .. } => return Some(Self::Otlp(OtlpDispatchTarget { queue: queue? })),
        };
        Some(Self::Lines(DispatchLines {
            target,
            lines: Vec::new(),
        }))
    }

    /// Whether the dispatch records carry the trace context in which the application wrote the event.
    pub(super) fn carries_trace_context(&self) -> bool {
        matches!(self, Self::Otlp(_))
    }
}

impl DispatchTarget for DispatchOutput {
    fn write(&mut self, pipeline: &str, sink: &str, entries: &[AuditEntry]) -> io::Result<()> {
        match self {
            Self::Lines(lines) => lines.write(pipeline, sink, entries),
            Self::Otlp(otlp) => otlp.write(pipeline, sink, entries),
        }
    }
}

/// Queues dispatch records for an OTLP collector. The queue itself counts the records that it drops when it is full.
pub(super) struct OtlpDispatchTarget {
    queue: DispatchQueue,
}

impl DispatchTarget for OtlpDispatchTarget {
    fn write(&mut self, _pipeline: &str, sink: &str, entries: &[AuditEntry]) -> io::Result<()> {
        let sink = Arc::from(sink);
        let dispatches = entries.iter().filter(|entry| entry.outcome.needs_dispatch_record());
        self.queue
            .enqueue_records(dispatches.map(|entry| entry.to_otlp_record(self.queue.origin(), &sink)));
        Ok(())
    }
}

/// Writes dispatch records as JSON lines to a file or to standard output.
pub(super) struct DispatchLines {
    target: LineOutput,
    lines: Vec<u8>,
}

enum LineOutput {
    File { path: PathBuf, file: Option<File> },
    Stdout,
}

impl DispatchTarget for DispatchLines {
    fn write(&mut self, pipeline: &str, sink: &str, entries: &[AuditEntry]) -> io::Result<()> {
        self.lines.clear();
        for entry in entries.iter().filter(|entry| entry.outcome.needs_dispatch_record()) {
            entry.write_dispatch_record(&mut self.lines, pipeline, sink);
        }
        if self.lines.is_empty() {
            return Ok(());
        }
        match &mut self.target {
            LineOutput::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(&self.lines)?;
                stdout.flush()
            }
            LineOutput::File { path, file } => {
                // If the file was moved away, for example by log rotation, open a new file at the configured path.
                let here = file.take().filter(|file| is_file_at_path(file, path));
                let here = match here {
                    Some(file) => file,
                    None => {
                        ensure_trailing_newline(private_file::open(path, OpenOptions::new().read(true).append(true))?)?
                    }
                };
                // Append all lines in a single write, because `tailpost dlq replay` may append to the same file at the
                // same time.
                let written = (&here).write_all(&self.lines);
                // After an error, close the file. The next write reopens it and terminates a partly written line.
                *file = written.is_ok().then_some(here);
                written
            }
        }
    }
}

/// Appends a line break if the file's last line was cut off.
fn ensure_trailing_newline(mut file: File) -> io::Result<File> {
    let length = file.metadata()?.len();
    let mut last = *b"\n";
    if length > 0 {
        file.seek(SeekFrom::Start(length - 1))?;
        file.read_exact(&mut last)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

/// Writes dispatch records for deliveries made outside the running pipeline, such as replays of dead letters.
pub struct DispatchLog {
    pipeline: String,
    /// The id of the pipeline's leading sink, used for entries that name no sink.
    leading: String,
    dispatches: DispatchOutput,
    exporter: Option<DispatchLogExporter>,
}

impl DispatchLog {
    /// Returns `None` if the pipeline has no dispatch records. `otlp` is the collector given on the command line. Must
    /// be called within a runtime.
    ///
    /// # Errors
    /// The records are to go to an OTLP collector, but none is configured or its exporter cannot be set up.
    pub fn open(pipeline: &config::Pipeline, state_dir: &Path, otlp: Option<&str>) -> Result<Option<Self>, OtlpError> {
        let (exporter, queue) = DispatchLogExporter::start_for_pipeline(pipeline, otlp)?.unzip();
        let place = pipeline.dispatches.as_ref();
        let dispatches = place.and_then(|place| DispatchOutput::new(place, state_dir, queue));
        Ok(dispatches.map(|dispatches| Self {
            pipeline: pipeline.name.clone(),
            leading: pipeline.sink.id().to_owned(),
            dispatches,
            exporter,
        }))
    }

    /// Writes one dispatch record. `sink` is the id of the sink that sent the event; if empty, the leading sink is
    /// assumed.
    ///
    /// # Errors
    /// The write failed, and the record may be lost.
    pub fn write(&mut self, sink: &str, entry: AuditEntry) -> io::Result<()> {
        let sink = if sink.is_empty() { &self.leading } else { sink };
        self.dispatches.write(&self.pipeline, sink, &[entry])
    }

    /// Sends the queued dispatch records to the OTLP collector, for at most five seconds. Returns the number of dropped
    /// records.
    pub async fn close(self) -> u64 {
        if let Some(exporter) = self.exporter {
            exporter.close().await;
        }
        match &self.dispatches {
            DispatchOutput::Lines(_) => 0,
            DispatchOutput::Otlp(otlp) => otlp.queue.dropped_count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tailpost_core::dead_letter::DeadLetterReason;
    use tailpost_core::skip::SkipReason;
    use tailpost_facts::trace::dispatch::Severity;
    use tailpost_otlp::queue_for_test;

    use super::super::entry::AuditOutcome;
    use super::super::entry::tests::entry;
    use super::*;

    #[test]
    fn an_incomplete_line_gets_a_newline_and_skipped_events_are_not_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/dispatches.jsonl");
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, "{\"a\":").unwrap();
        let place = config::DispatchOutputConfig::File("new/dispatches.jsonl".into());
        let mut dispatches = DispatchOutput::new(&place, folder.path(), None).unwrap();
        let mut skipped = entry(2);
        skipped.outcome = AuditOutcome::Skipped(SkipReason::Invalid);
        dispatches
            .write("orders", "k1", &[entry(1), skipped, entry(3)])
            .unwrap();
        fs::rename(&path, folder.path().join("old")).unwrap();
        dispatches.write("orders", "k1", &[entry(4)]).unwrap();
        let old = fs::read_to_string(folder.path().join("old")).unwrap();
        let lines: Vec<&str> = old.lines().collect();
        assert_eq!((lines.len(), lines[0]), (3, "{\"a\":"));
        assert!(lines[1].contains("\"e1\"") && lines[2].contains("\"e3\""), "{old}");
        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 1);
    }

    #[test]
    fn a_delivery_log_line_names_the_given_sink_or_defaults_to_the_main_sink() {
        let folder = tempfile::tempdir().unwrap();
        let place = config::DispatchOutputConfig::File("d.jsonl".into());
        let mut log = DispatchLog {
            pipeline: "orders".to_owned(),
            leading: "k1".to_owned(),
            dispatches: DispatchOutput::new(&place, folder.path(), None).unwrap(),
            exporter: None,
        };
        log.write("h2", entry(1)).unwrap();
        log.write("", entry(2)).unwrap();
        let text = fs::read_to_string(folder.path().join("d.jsonl")).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].contains(r#""sink":"h2""#), "{text}");
        assert!(lines[1].contains(r#""sink":"k1""#), "{text}");
    }

    #[test]
    fn the_severity_of_an_otlp_record_follows_its_outcome() {
        let (queue, mut records) = queue_for_test(8);
        let place = config::DispatchOutputConfig::Otlp { endpoint: None };
        let mut dispatches = DispatchOutput::new(&place, Path::new(""), Some(queue)).unwrap();
        let outcomes = [
            AuditOutcome::Failed,
            AuditOutcome::Skipped(SkipReason::Invalid),
            AuditOutcome::DeadLettered(DeadLetterReason::PermanentFailure),
            AuditOutcome::Published,
        ];
        let entries: Vec<AuditEntry> = (1..)
            .zip(outcomes)
            .map(|(number, outcome)| AuditEntry {
                outcome,
                repeated: number == 4,
                ..entry(number)
            })
            .collect();
        dispatches.write("orders", "k1", &entries).unwrap();
        let found: Vec<_> = std::iter::from_fn(|| records.try_recv().ok())
            .map(|record| {
                assert_eq!((&*record.sink, record.origin.pipeline.as_str()), ("k1", "orders"));
                (record.outbox_id, record.severity, record.reason, record.is_duplicate)
            })
            .collect();
        assert_eq!(
            found,
            [
                ("e1".to_owned(), Severity::Warn, None, false),
                ("e3".to_owned(), Severity::Error, Some("permanent_failure"), false),
                ("e4".to_owned(), Severity::Info, None, true),
            ]
        );
        assert!(
            DispatchOutput::new(&place, Path::new(""), None).is_none(),
            "there is no way to it"
        );
    }
}
