//! Hands the lines of replayed dead letters to the pipeline, in the file `PATH.replayed`. Only the pipeline writes the audit
//! log, because its lines form a chain.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use tailpost_config::Pipeline;
use tailpost_state::private_file;

use super::entry::AuditEntry;
use super::files::path_with_suffix;
use super::log_file::AuditLogError;
use super::shared_log::SharedAuditLog;

/// Ends each whole line of the file. An audit line lacks its closing brace until it gets its place in the chain.
const LINE_END: &[u8] = b"}\n";

pub struct ReplayedAuditLines(SharedAuditLog);

impl ReplayedAuditLines {
    /// `None` if the pipeline has no audit log.
    pub fn new(pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        SharedAuditLog::new(pipeline, state_dir).map(Self)
    }

    pub fn add(&self, sink: &str, entry: &AuditEntry) -> io::Result<()> {
        // The first line break ends a line that a crash has cut.
        let (path, mut line) = (self.0.replayed_lines_path(), b"\n".to_vec());
        self.0.write_line(&mut line, entry, sink);
        line.extend(LINE_END);
        let mut file = private_file::open(&path, OpenOptions::new().append(true))?;
        file.lock()?;
        file.write_all(&line)
    }
}

impl SharedAuditLog {
    fn replayed_lines_path(&self) -> PathBuf {
        path_with_suffix(&self.path, "replayed")
    }

    /// Moves the lines into the audit log. After a crash, they can be there twice.
    pub(super) fn take_replayed_lines(&self) -> Result<(), AuditLogError> {
        let path = self.replayed_lines_path();
        if !fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
            return Ok(());
        }
        let failed = |source| AuditLogError::Open {
            path: path.clone(),
            source,
        };
        let mut file = File::options().read(true).write(true).open(&path).map_err(failed)?;
        if file.try_lock().is_err() {
            return Ok(());
        }
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(failed)?;
        let lines = Vec::from_iter(
            text.split_inclusive(|byte| *byte == b'\n')
                .filter(|line| serde_json::from_slice::<serde::de::IgnoredAny>(line).is_ok())
                .filter_map(|line| line.strip_suffix(LINE_END)),
        );
        let mut audit_log = self.lock_audit_log();
        audit_log.append(&lines, &mut 0, |out, line| out.extend_from_slice(line))?;
        audit_log.sync()?;
        file.set_len(0).map_err(failed)
    }
}
