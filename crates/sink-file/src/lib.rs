//! The `stdout` and `file` sinks, which write one [line of JSON](tailpost_sink::json_line) per record.
//!
//! Begin with [`FileLineWriter`]. It runs on a [writer thread](tailpost_sink::writer_thread).

use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use tailpost_config as config;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::record::Record;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_sink::writer_thread::BlockingWriter;
use tailpost_sink::{OpenOutputFileError, json_line};
use tailpost_state::disk::{PathRequirement, RequiredWritablePath};
use tailpost_state::line_end::complete_lines_len;
use tokio_util::sync::CancellationToken;

/// Writes records to standard output.
#[derive(Debug, Default)]
pub struct StdoutLineWriter {
    lines: Vec<u8>,
    /// Cancelled when the reader of standard output goes away.
    closed: Option<CancellationToken>,
    /// Whether encoded records are shown as JSON.
    is_for_people: bool,
}

impl StdoutLineWriter {
    pub fn for_tail_command(closed: CancellationToken) -> Self {
        Self {
            closed: Some(closed),
            is_for_people: true,
            ..Self::default()
        }
    }
}

impl BlockingWriter for StdoutLineWriter {
    fn write(&mut self, records: &[Record]) -> Result<(), DeliveryError> {
        let write = if self.is_for_people {
            json_line::write_readable_record
        } else {
            json_line::write_record
        };
        render_json_lines(&mut self.lines, records, write);
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(&self.lines).and_then(|()| stdout.flush());
        if let (Err(error), Some(closed)) = (&written, &self.closed)
            && error.kind() == ErrorKind::BrokenPipe
        {
            closed.cancel();
        }
        // Do not retry: the reader of standard output will not come back.
        written
            .map_err(|error| DeliveryError::new(DeliveryErrorKind::Fatal, format!("cannot write to stdout: {error}")))
    }
}

/// Appends records to a file.
#[derive(Debug)]
pub struct FileLineWriter {
    file: File,
    path: PathBuf,
    lines: Vec<u8>,
}

impl FileLineWriter {
    /// Opens or creates the file. A partial last line from a crash is removed; its event will be delivered again.
    ///
    /// # Errors
    /// The file cannot be opened, locked or read.
    pub fn open(path: &Path) -> Result<Self, OpenOutputFileError> {
        let opened = || {
            let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
            // Lock the file first, so that the truncation cannot cut off a line that another process is writing.
            file.try_lock().map_err(|error| match error {
                TryLockError::WouldBlock => io::Error::new(io::ErrorKind::WouldBlock, "another process writes to it"),
                TryLockError::Error(error) => error,
            })?;
            let length = complete_lines_len(&mut file)?;
            if length < file.metadata()?.len() {
                file.set_len(length)?;
            }
            Ok(file)
        };
        let file = opened().map_err(|source| OpenOutputFileError {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self {
            file,
            path: path.to_owned(),
            lines: Vec::new(),
        })
    }
}

/// Checks that the sink's file can be appended to, without creating it.
pub fn check_output_file(file: &config::FileSinkConfig) -> Finding {
    let place = RequiredWritablePath {
        what: "file",
        path: file.path.clone(),
        key: "`path` of the sink",
        needs: PathRequirement::File,
        opened_with: Vec::new(),
    };
    place.check_access_and_space()
}

impl BlockingWriter for FileLineWriter {
    fn write(&mut self, records: &[Record]) -> Result<(), DeliveryError> {
        render_json_lines(&mut self.lines, records, json_line::write_record);
        let unavailable = |error: &io::Error| {
            DeliveryError::new(
                DeliveryErrorKind::Unavailable,
                diagnosis!(
                    "cannot write to `{}`: {error}; {}",
                    self.path.display(),
                    remedy_for_io_error(error)
                ),
            )
        };
        // If the file was moved away, for example by log rotation, open a new file at the path.
        if !is_same_file(&self.file, &self.path) {
            match Self::open(&self.path) {
                Ok(fresh) => self.file = fresh.file,
                Err(error) => return Err(unavailable(&error.source)),
            }
        }
        let length = self.file.metadata().map_err(|error| unavailable(&error))?.len();
        let written = self.file.write_all(&self.lines).and_then(|()| self.file.sync_data());
        written.map_err(|error| {
            // Remove the partly written lines. If that fails too, the next open removes the incomplete last line.
            let _ = self.file.set_len(length);
            unavailable(&error)
        })
    }
}

/// The advice to show to the operator while a failed write is retried.
fn remedy_for_io_error(error: &io::Error) -> Diagnosis {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            diagnosis!("expected room for the lines").with_remedy("make room on its disk")
        }
        _ => diagnosis!("expected a writable file").with_remedy("check its disk and the permissions of the process"),
    }
}

/// Whether `path` still refers to the open file.
fn is_same_file(file: &File, path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let same = |one: io::Result<Metadata>, other: io::Result<Metadata>| {
        let one = one.ok()?;
        let other = other.ok()?;
        Some((one.dev(), one.ino()) == (other.dev(), other.ino()))
    };
    same(file.metadata(), std::fs::metadata(path)).unwrap_or(false)
}

fn render_json_lines(lines: &mut Vec<u8>, records: &[Record], write: fn(&mut Vec<u8>, &Record, bool)) {
    lines.clear();
    for record in records {
        write(lines, record, true);
        lines.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tailpost_core::report::Failure;

    use super::*;

    #[test]
    fn an_incomplete_last_line_is_removed_on_open() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events.jsonl");
        for (before, after) in [("", ""), ("{}", ""), ("{\"a\":1}\n{}", "{\"a\":1}\n"), ("{}\n", "{}\n")] {
            fs::write(&path, before).unwrap();
            drop(FileLineWriter::open(&path).unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), after);
        }
        let long = "x".repeat(200_000);
        fs::write(&path, format!("{long}\n{long}")).unwrap();
        drop(FileLineWriter::open(&path).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().len(), 200_001);
    }

    #[test]
    fn a_new_file_is_created_after_the_old_file_is_renamed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events.jsonl");
        let mut lines = FileLineWriter::open(&path).unwrap();
        let record = Record {
            topic: "t".into(),
            partition: None,
            key: None,
            value: None,
            headers: [].into(),
            timestamp_ms: 0,
            metadata: None,
            encoded_from: None,
        };
        lines.write(std::slice::from_ref(&record)).unwrap();
        fs::rename(&path, folder.path().join("old.jsonl")).unwrap();
        lines.write(&[record.clone(), record]).unwrap();
        let count = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap().lines().count();
        assert_eq!((count("old.jsonl"), count("events.jsonl")), (1, 2));
    }

    #[test]
    fn a_path_in_a_missing_folder_is_a_permanent_error() {
        let error = FileLineWriter::open(Path::new("/nowhere/events.jsonl")).unwrap_err();
        assert!(!error.is_transient());
        assert_eq!(error.to_string(), "cannot open `/nowhere/events.jsonl` to append lines");
    }
}
