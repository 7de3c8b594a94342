//! `tailpost audit`: verifies that the lines of an audit log are unchanged, complete and in order.
//!
//! `tailpost ledger` is an alias of this command.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tailpost_config as config;
use tailpost_config::ProcessEnvironment;
use tailpost_config::environment::OptionalSecrets;
use tailpost_config::pipeline_names::list_files_with_pipeline_names;
use tailpost_core::report::diagnosis;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::plural::count_of;
use tailpost_stores::audit::{
    AuditVerifier, LineFault, LineHash, is_audit_log_locked, list_rotated_files, rotation_number,
};

use super::shared::output;
use super::shared::pipeline_choice::{StateFolderArgument, resolve_pipeline_path};
use super::shared::progress::ProgressBar;

/// Twice the default size limit of an event, because `audit.fields` can copy a payload into a line.
const MAX_LINE_BYTES: u64 = 128 << 20;

#[derive(Debug, Args)]
pub(super) struct AuditArguments {
    #[command(subcommand)]
    command: AuditCommand,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Verify an audit log, and report the first line that is changed, missing or out of order.
    #[command(
        after_help = "Example:\n  tailpost audit verify data/audit/orders.jsonl\n\nThe rotated files (PATH.000001 and so on) \
             are verified first.\nThe file alone cannot show that its last lines were removed. Store the printed \
             last hash elsewhere, and pass it to --expect-last next time.\n\nExit codes: 0 the audit log is intact; \
             1 the audit log is damaged, or a file cannot be read."
    )]
    Verify(VerifyArguments),
}

#[derive(Debug, Args)]
struct VerifyArguments {
    /// Audit log files, as set in `spec.audit.path`. Name a rotated file to verify only that file. A pipeline's file or
    /// name stands for its audit log.
    #[arg(value_name = "FILE", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    state: StateFolderArgument,
    /// Fail unless the audit log has a line with this hash, such as the last hash from an earlier run.
    #[arg(long, value_name = "HASH")]
    expect_last: Option<LineHash>,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

/// The error for an audit log file that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the audit log file `{}`", path.display())]
struct AuditReadError {
    path: PathBuf,
    source: io::Error,
}

pub(super) fn run(arguments: &AuditArguments) -> ExitCode {
    let AuditCommand::Verify(arguments) = &arguments.command;
    let found = arguments
        .paths
        .iter()
        .map(|given| find_audit_logs(given, &arguments.state.state_dir));
    let paths = match found.collect::<Result<Vec<_>, _>>() {
        Ok(paths) => paths.concat(),
        Err(code) => return code,
    };
    match verify_audit_logs(arguments, &paths) {
        Ok(code) => code,
        Err(error) => {
            complain!("{}", error_chain(&error));
            ExitCode::from(super::FAILURE)
        }
    }
}

/// The audit logs of the pipelines that an argument names. Any other argument is an audit log itself.
fn find_audit_logs(given: &Path, state_dir: &Path) -> Result<Vec<PathBuf>, ExitCode> {
    let path = resolve_pipeline_path(given, state_dir).ok();
    let Some(path) = path.filter(|path| !list_files_with_pipeline_names(path, ProcessEnvironment).is_empty()) else {
        return Ok(vec![given.to_owned()]);
    };
    let files = config::load_all(&[path], &OptionalSecrets(ProcessEnvironment))
        .or_else(|errors| super::print_load_warnings_or_errors(Err(errors)))?;
    let logs = Vec::from_iter(
        files
            .into_iter()
            .filter_map(|file| Some(state_dir.join(&file.pipeline.audit?.path))),
    );
    if logs.is_empty() {
        complain!(
            "{}",
            diagnosis!("error: {} writes no audit log", given.display())
                .with_remedy("set `spec.audit`")
                .line()
        );
        return Err(ExitCode::from(super::BAD_CONFIG));
    }
    Ok(logs)
}

fn verify_audit_logs(arguments: &VerifyArguments, paths: &[PathBuf]) -> Result<ExitCode, AuditReadError> {
    // A shell glob also matches the rotated files. Skip them here, because they are verified together with their audit
    // log.
    let is_rotated = |path: &Path| paths.iter().any(|audit_log| is_rotated_file_of(path, audit_log));
    let audit_logs: Vec<&PathBuf> = paths.iter().filter(|path| !is_rotated(path)).collect();
    if arguments.expect_last.is_some() && audit_logs.len() > 1 {
        complain!(
            "--expect-last needs exactly one audit log, but {} were given",
            audit_logs.len()
        );
        return Ok(ExitCode::from(super::BAD_CONFIG));
    }
    let mut verifications = Vec::new();
    for path in audit_logs {
        verifications.push(AuditVerification::run(path, arguments.expect_last)?);
    }
    let text = if arguments.json {
        format!(
            "{:#}\n",
            Value::from_iter(verifications.iter().map(AuditVerification::to_json))
        )
    } else {
        verifications.iter().map(AuditVerification::to_text).collect()
    };
    output::print_and_report_write_error(text);
    verifications
        .iter()
        .filter_map(AuditVerification::describe_problem)
        .for_each(|problem| complain!("{problem}"));
    let is_intact = |verification: &AuditVerification| verification.describe_problem().is_none();
    Ok(if verifications.iter().all(is_intact) {
        super::SUCCESS
    } else {
        ExitCode::from(super::FAILURE)
    })
}

fn is_rotated_file_of(path: &Path, audit_log: &Path) -> bool {
    path.parent() == audit_log.parent() && rotation_number(audit_log, path).is_some()
}

/// The result of verifying one audit log.
struct AuditVerification {
    path: PathBuf,
    file_count: usize,
    verifier: AuditVerifier<LineLocation>,
    expected: Option<ExpectedLastHash>,
}

/// The location of a line in the audit log: its file, and its line number counted from 1.
#[derive(Debug, Clone)]
struct LineLocation {
    file: PathBuf,
    line: u64,
}

/// The hash given with `--expect-last`, and the sequence number of the line that has this hash, once it is found.
struct ExpectedLastHash {
    hash: LineHash,
    seq: Option<u64>,
}

impl AuditVerification {
    fn run(path: &Path, expected: Option<LineHash>) -> Result<Self, AuditReadError> {
        let files = open_log_files(path)?;
        let mut verification = Self {
            path: path.to_owned(),
            file_count: files.len(),
            verifier: AuditVerifier::default(),
            expected: expected.map(|hash| ExpectedLastHash { hash, seq: None }),
        };
        let total_bytes: u64 = files
            .iter()
            .flat_map(|(_, file)| file.metadata())
            .map(|file| file.len())
            .sum();
        let mut bar = ProgressBar::new("lines read");
        let mut lines = 0;
        let mut bytes = 0;
        let mut count_line = |line: &[u8]| {
            lines += 1;
            bytes += line.len();
            bar.draw_on_terminal(lines, bytes as f64 / total_bytes as f64);
        };
        for (path, file) in files {
            verification
                .verify_file(&path, file, &mut count_line)
                .map_err(|source| AuditReadError { path, source })?;
        }
        Ok(verification)
    }

    fn verify_file(&mut self, path: &Path, file: File, mut count_line: impl FnMut(&[u8])) -> io::Result<()> {
        let mut reader = BufReader::new(file);
        let mut line = Vec::new();
        let mut number = 0;
        loop {
            line.clear();
            if reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? == 0 {
                return Ok(());
            }
            number += 1;
            count_line(&line);
            if line.len() as u64 == MAX_LINE_BYTES {
                let megabytes = MAX_LINE_BYTES >> 20;
                return Err(io::Error::other(format!(
                    "line {number} has no end within {megabytes} MiB: expected an audit log"
                )));
            }
            // An incomplete last line is not a fault while a running pipeline is still writing the file.
            if !line.ends_with(b"\n") && path == self.path && is_audit_log_locked(path) {
                return Ok(());
            }
            let place = LineLocation {
                file: path.to_owned(),
                line: number,
            };
            self.verifier.verify_next_line(place, &line);
            let last = self.verifier.last_valid_head();
            if let Some(expected) = self.expected.as_mut().filter(|expected| expected.hash == last.hash) {
                expected.seq.get_or_insert(last.seq);
            }
        }
    }

    fn describe_problem(&self) -> Option<String> {
        if let Some((LineLocation { file, line }, fault)) = self.verifier.fault() {
            return Some(format!("{}:{line}: {fault}", file.display()));
        }
        match &self.expected {
            Some(ExpectedLastHash { hash, seq: None }) => {
                let last = self.verifier.last_valid_head();
                Some(format!(
                    "{}: the audit log is truncated, or is a different audit log: no line has the hash {hash}; the \
                     last line is number {}, with the hash {}",
                    self.path.display(),
                    last.seq,
                    last.hash
                ))
            }
            _ => None,
        }
    }

    fn to_text(&self) -> String {
        let verifier = &self.verifier;
        let last = self.verifier.last_valid_head();
        let first = verifier.chain_start().map_or(0, |first| first.seq);
        let mut text = format!(
            "{}: {} in order, {first} to {} of the chain, in {}\n",
            self.path.display(),
            count_of(verifier.valid_line_count(), "lines"),
            last.seq,
            count_of(self.file_count, "files"),
        );
        if let Some(first) = verifier.chain_start().filter(|first| first.seq > 1) {
            let line = format!("begins after line {}, whose hash was {}\n", first.seq - 1, first.hash);
            text.push_str(&line);
        }
        text.push_str(&format!("last hash: {}\n", last.hash));
        text
    }

    fn to_json(&self) -> Value {
        let verifier = &self.verifier;
        let last = self.verifier.last_valid_head();
        let fault = |(place, fault): &(LineLocation, LineFault)| {
            json!({
                "file": place.file.display().to_string(),
                "line": place.line,
                "kind": fault.kind(),
                "text": fault.to_string(),
            })
        };
        json!({
            "ledger": self.path.display().to_string(),
            "in_order": self.describe_problem().is_none(),
            "files": self.file_count,
            "lines": verifier.valid_line_count(),
            "first": verifier.chain_start().map(|first| json!({"seq": first.seq, "prev": first.hash.to_string()})),
            "last": {"seq": last.seq, "hash": last.hash.to_string()},
            "expected_last": self.expected.as_ref().map(|expected| json!({
                "hash": expected.hash.to_string(),
                "seq": expected.seq,
            })),
            "fault": verifier.fault().map(fault),
        })
    }
}

/// Opens all files of an audit log, oldest first. Starts over if a rotation happens meanwhile, so that no file is
/// missed or read twice.
fn open_log_files(path: &Path) -> Result<Vec<(PathBuf, File)>, AuditReadError> {
    let full = || {
        let files = list_rotated_files(path).map_err(|source| AuditReadError {
            path: path.to_owned(),
            source,
        })?;
        Ok::<Vec<PathBuf>, AuditReadError>(files.into_iter().map(|(_, file)| file).collect())
    };
    loop {
        let before = full()?;
        let paths = before.iter().cloned().chain([path.to_owned()]);
        let files: Result<Vec<_>, AuditReadError> = paths
            .map(|path| match File::open(&path) {
                Ok(file) => Ok((path, file)),
                Err(source) => Err(AuditReadError { path, source }),
            })
            .collect();
        if before == full()? {
            return files;
        }
    }
}
