//! The files of the audit log. Lines are appended to the current file, which is rotated when it is full.
//!
//! `PATH` is the current file, `PATH.000001` is the first rotated file, and so on. A lock on `PATH.lock` keeps other
//! processes out. A line that a crash cut off is removed when the file is next opened, and its event is delivered
//! again. Any call in this module may block.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use tailpost_core::report::Failure;
use tailpost_state::atomic_file::{parent_folder, sync_folder};
use tailpost_state::line_end::{complete_lines_len, line_end_before};
use tailpost_state::private_file;
use tailpost_time::calendar::format_rfc3339_millis;

use super::chain::{CONTINUES, ChainLink, HashChainHead};
use super::entry::write_json_string;
use super::files::{is_file_at_path, list_rotated_files, path_with_suffix, read_line, rotated_file_path};

/// Why the audit log cannot be written. The operation is retried after each of these errors.
#[derive(Debug, thiserror::Error, Failure)]
pub enum AuditLogError {
    #[error("audit log not writable: cannot open `{}`", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("audit log not writable: `{}` is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error("audit log not writable: the last line of `{}` was changed or is not an audit log line", path.display())]
    #[remedy("move this file and the files `{}.*` elsewhere to start a new audit log", path.display())]
    Damaged { path: PathBuf },
    #[error("audit log not writable: cannot write to `{}`, expected a writable file", path.display())]
    #[remedy("make room on its disk, or grant write permission")]
    Write { path: PathBuf, source: io::Error },
    #[error("audit log not writable: cannot sync `{}` to disk", path.display())]
    Sync { path: PathBuf, source: io::Error },
}

/// The audit log's path and its rotation limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AuditLogSettings {
    pub(super) path: PathBuf,
    pub(super) max_size: u64,
    /// The number of rotated files to keep; `None` keeps them all.
    pub(super) keep: Option<usize>,
}

/// Appends hash-chained lines to the audit log, and rotates its files.
#[derive(Debug)]
pub(super) struct AuditLog {
    settings: AuditLogSettings,
    open: Option<OpenFile>,
    /// The lock file. It is only held open: closing it releases the lock.
    lock: Option<File>,
    lines: Vec<u8>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The file's size in bytes, which is the offset of the next line.
    size: u64,
    head: HashChainHead,
    /// The number of bytes of the file that are known to be synced to disk.
    synced: u64,
    synced_head: HashChainHead,
    /// Whether a sync failed. The lines since the last good sync may then exist only in memory, and a second sync would
    /// not report that.
    is_suspect: bool,
}

impl AuditLog {
    /// Does no I/O: the audit log's file is opened on first use.
    pub(super) fn new(settings: AuditLogSettings) -> Self {
        Self {
            settings,
            open: None,
            lock: None,
            lines: Vec::new(),
        }
    }

    /// Opens the audit log's current file, and creates it if it is missing.
    ///
    /// # Errors
    /// The file cannot be locked or opened, or its last line was changed.
    pub(super) fn open(&mut self) -> Result<(), AuditLogError> {
        self.ensure_open().map(drop)
    }

    /// Returns the sequence number and hash of the audit log's last line.
    ///
    /// # Errors
    /// Fails like [`AuditLog::open`].
    pub(super) fn read_chain_head(&mut self) -> Result<HashChainHead, AuditLogError> {
        self.ensure_open().map(|open| open.head)
    }

    /// Appends one line for each entry from index `done` on, and advances `done` past the written entries. `write`
    /// formats a line without the hash chain fields.
    ///
    /// # Errors
    /// The audit log cannot be written. The entries from `done` on are then not written, not even in part.
    pub(super) fn append<E>(
        &mut self,
        entries: &[E],
        done: &mut usize,
        write: impl Fn(&mut Vec<u8>, &E),
    ) -> Result<(), AuditLogError> {
        while *done < entries.len() {
            if self.ensure_open()?.is_suspect {
                self.sync()?;
            }
            if self.ensure_open()?.size >= self.settings.max_size {
                self.rotate()?;
            }
            let max_size = self.settings.max_size;
            let mut lines = std::mem::take(&mut self.lines);
            lines.clear();
            let open = self.ensure_open()?;
            let (mut head, mut count) = (open.head, 0);
            let room = max_size.saturating_sub(open.size);
            // Format lines until one of them fills the current file. The remaining entries go to the next file.
            for entry in &entries[*done..] {
                let start = lines.len();
                write(&mut lines, entry);
                head.finish_line_with_chain_fields(&mut lines, start);
                count += 1;
                if lines.len() as u64 >= room {
                    break;
                }
            }
            let written = self.write(&lines, head);
            self.lines = lines;
            written?;
            *done += count;
        }
        Ok(())
    }

    /// Returns the audit log's lines whose sequence number is above `seq`, newest first.
    ///
    /// # Errors
    /// Fails like [`AuditLog::open`].
    pub(super) fn read_lines_after(&mut self, seq: u64) -> Result<Vec<Vec<u8>>, AuditLogError> {
        self.open()?;
        let path = self.settings.path.clone();
        let failed = |source| AuditLogError::Open {
            path: path.clone(),
            source,
        };
        let mut lines = Vec::new();
        let full = list_rotated_files(&path)
            .map_err(failed)?
            .into_iter()
            .map(|(_, file)| file);
        for file in full.chain([path.clone()]).rev() {
            let mut file = File::open(file).map_err(failed)?;
            let mut end = complete_lines_len(&mut file).map_err(failed)?;
            while end > 0 {
                let begin = line_end_before(&mut file, end - 1).map_err(failed)?;
                let line = read_line(&mut file, begin, end - 1).map_err(failed)?;
                if ChainLink::parse(&line).is_none_or(|link| link.head.seq <= seq) {
                    return Ok(lines);
                }
                lines.push(line);
                end = begin;
            }
        }
        Ok(lines)
    }

    /// Syncs the written lines of the audit log to disk.
    ///
    /// # Errors
    /// The sync failed, so the lines may not be durable.
    pub(super) fn sync(&mut self) -> Result<(), AuditLogError> {
        // If the file is not open yet, there is nothing to sync.
        let Some(open) = &mut self.open else { return Ok(()) };
        let path = &self.settings.path;
        let failed = |source| AuditLogError::Sync {
            path: path.clone(),
            source,
        };
        if open.is_suspect {
            if !open.rewrite_unsynced_tail().map_err(failed)? {
                return Err(AuditLogError::Damaged { path: path.clone() });
            }
            open.is_suspect = false;
        }
        if open.synced == open.size {
            return Ok(());
        }
        if let Err(error) = open.file.sync_data() {
            open.is_suspect = true;
            return Err(failed(error));
        }
        (open.synced, open.synced_head) = (open.size, open.head);
        Ok(())
    }

    fn write(&mut self, lines: &[u8], head: HashChainHead) -> Result<(), AuditLogError> {
        let path = self.settings.path.clone();
        let open = self.ensure_open()?;
        if let Err(source) = open.file.write_all(lines) {
            // Truncate the partial write. If that fails too, close the file: reopening it removes a torn line before
            // anything is appended.
            if open.file.set_len(open.size).is_err() {
                self.open = None;
            }
            return Err(AuditLogError::Write { path, source });
        }
        open.size += lines.len() as u64;
        open.head = head;
        Ok(())
    }

    fn ensure_open(&mut self) -> Result<&mut OpenFile, AuditLogError> {
        // If somebody moved or deleted the current file, continue the hash chain in a new file. Its first line then
        // reveals that lines are missing.
        let last = self.open.as_ref().map(|open| open.head);
        if self
            .open
            .as_ref()
            .is_some_and(|open| !is_file_at_path(&open.file, &self.settings.path))
        {
            self.open = None;
        }
        if self.lock.is_none() {
            self.lock = Some(lock_audit_log(&self.settings.path)?);
        }
        match self.open {
            Some(ref mut open) => Ok(open),
            None => {
                let open = open_current_file(&self.settings.path, last)?;
                Ok(self.open.insert(open))
            }
        }
    }

    /// Renames the full file to the next number, opens a new file, and deletes the oldest files beyond `keep`.
    fn rotate(&mut self) -> Result<(), AuditLogError> {
        self.sync()?;
        let path = self.settings.path.clone();
        let failed = |source| AuditLogError::Open {
            path: path.clone(),
            source,
        };
        let full = list_rotated_files(&path).map_err(failed)?;
        let number = full.last().map_or(0, |(number, _)| *number) + 1;
        let rotated = rotated_file_path(&path, number);
        fs::rename(&path, &rotated).map_err(failed)?;
        let last = self.open.take().map(|open| open.head);
        self.open = Some(open_current_file(&path, last)?);
        private_file::copy_access(&rotated, &path);
        if let Some(keep) = self.settings.keep {
            let surplus = (full.len() + 1).saturating_sub(keep);
            for (_, old) in full.iter().take(surplus) {
                if let Err(error) = fs::remove_file(old) {
                    tracing::warn!(error = %error, file = %old.display(), "cannot delete an old rotated file of the audit log");
                }
            }
        }
        Ok(())
    }
}

impl OpenFile {
    /// Rewrites the unsynced end of the file after a failed sync. Returns `false` if those bytes are no longer the
    /// lines that were written.
    fn rewrite_unsynced_tail(&mut self) -> io::Result<bool> {
        let mut tail = Vec::new();
        self.file.seek(SeekFrom::Start(self.synced))?;
        io::Read::by_ref(&mut self.file)
            .take(self.size - self.synced)
            .read_to_end(&mut tail)?;
        let mut head = self.synced_head;
        for line in tail.split_inclusive(|byte| *byte == b'\n') {
            let link = line.strip_suffix(b"\n").and_then(ChainLink::parse);
            match link {
                Some(link) if link.prev == head.hash && link.head.hash == link.computed => head = link.head,
                _ => return Ok(false),
            }
        }
        if head != self.head {
            return Ok(false);
        }
        self.file.set_len(self.synced)?;
        self.file.write_all(&tail)?;
        Ok(true)
    }
}

/// Locks the audit log against other processes, and creates its directory if that is missing.
fn lock_audit_log(path: &Path) -> Result<File, AuditLogError> {
    let failed = |source| AuditLogError::Open {
        path: path.to_owned(),
        source,
    };
    let lock = private_file::open(&path_with_suffix(path, "lock"), OpenOptions::new().write(true)).map_err(failed)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(AuditLogError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(source)) => Err(failed(source)),
    }
}

/// Opens the audit log's current file. A new file that continues an earlier one gets a first line that names the
/// earlier file. `last` is the end of the hash chain, if the caller knows it.
fn open_current_file(path: &Path, last: Option<HashChainHead>) -> Result<OpenFile, AuditLogError> {
    let failed = |source| AuditLogError::Open {
        path: path.to_owned(),
        source,
    };
    let was_missing = !path.exists();
    let mut file = private_file::open(path, OpenOptions::new().read(true).append(true)).map_err(failed)?;
    if was_missing {
        sync_folder(parent_folder(path)).map_err(failed)?;
    }
    let size = complete_lines_len(&mut file).map_err(failed)?;
    if size < file.metadata().map_err(failed)?.len() {
        file.set_len(size).map_err(failed)?;
    }
    let mut open = OpenFile {
        file,
        size,
        head: HashChainHead::NONE,
        // Assume that nothing is synced: lines from an earlier process may still be only in the page cache.
        synced: 0,
        synced_head: HashChainHead::NONE,
        is_suspect: false,
    };
    if size > 0 {
        open.head = read_last_line_seq_and_hash(&mut open.file, size, path)?;
        return Ok(open);
    }
    let before = list_rotated_files(path).map_err(failed)?.pop();
    let head = match (last, &before) {
        (Some(last), _) => last,
        (None, Some((_, file))) => {
            let mut full = File::open(file).map_err(failed)?;
            let size = complete_lines_len(&mut full).map_err(failed)?;
            read_last_line_seq_and_hash(&mut full, size, file)?
        }
        (None, None) => return Ok(open),
    };
    if head == HashChainHead::NONE {
        return Ok(open);
    }
    let name = before.as_ref().and_then(|(_, file)| file.file_name());
    let mut line = CONTINUES.to_vec();
    write_json_string(&mut line, &name.unwrap_or_default().to_string_lossy());
    line.extend_from_slice(b",\"time\":");
    write_json_string(&mut line, &format_rfc3339_millis(std::time::SystemTime::now()));
    open.head = head;
    open.head.finish_line_with_chain_fields(&mut line, 0);
    if let Err(source) = open.file.write_all(&line) {
        let _ = open.file.set_len(0);
        return Err(AuditLogError::Write {
            path: path.to_owned(),
            source,
        });
    }
    open.size = line.len() as u64;
    Ok(open)
}

/// Reads the sequence number and hash of a file's last complete line, and verifies that hash.
fn read_last_line_seq_and_hash(file: &mut File, size: u64, path: &Path) -> Result<HashChainHead, AuditLogError> {
    let damaged = || AuditLogError::Damaged { path: path.to_owned() };
    let failed = |source| AuditLogError::Open {
        path: path.to_owned(),
        source,
    };
    let end = size.saturating_sub(1);
    let begin = line_end_before(file, end).map_err(failed)?;
    let line = read_line(file, begin, end).map_err(failed)?;
    let link = ChainLink::parse(&line).filter(|link| link.head.hash == link.computed);
    link.map(|link| link.head).ok_or_else(damaged)
}

#[cfg(test)]
mod tests;
