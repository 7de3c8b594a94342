//! Prints the notes, the administrator's SQL and the next steps on stderr, and builds the document of `--json`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use serde_json::{Value, json};
use tailpost_core::report::Diagnosis;
use tailpost_core::report::shell::quote_for_shell;
use tailpost_source::discovery::{FirstStart, ServerSetup};

use super::dialogue::{UserDialogue, blank_out_control_chars};
use super::error::InitError;
use super::file::PipelineFileDraft;
use super::target::SinkType;

/// The beginning of the SQL. Only a file that begins with it is overwritten.
const ORIGIN: &str = "-- From `tailpost init`.";
const HOW_TO_RUN: &str = " Run each section in the application's database, as the role it names.\n";
const ABOUT_THE_FILE: &str = "-- The file can run twice. On a new server, first create the roles and your tables.\n";

const RUN_AGAIN: &str = "Run the SQL, and then this command again.";

pub(super) fn print_notes_and_warnings(dialogue: &UserDialogue) {
    dialogue.notes.iter().for_each(|note| complain!("{note}"));
    dialogue
        .warnings
        .iter()
        .for_each(|warning| complain!("Unsure: {warning}"));
}

/// Prints the SQL only if no `file` has it.
pub(super) fn print_database_setup_steps(setup: &ServerSetup, file: Option<&Path>) {
    let file = file.map(|path| quote_for_shell(&path.to_string_lossy()));
    match (file, setup.statements.is_empty()) {
        (None, true) => complain!("\nThe database needs no SQL.\n{}", format_offered_sql(setup)),
        (None, false) => complain!("\n{}", format_sql_script(setup)),
        (Some(_), true) if setup.script.is_empty() => complain!("\nThe database needs no SQL."),
        (Some(file), true) => complain!("\nThe database needs no SQL. {file} has the setup for the next one."),
        (Some(file), false) => {
            complain!("\n{file} has the SQL that the database needs. Run it as an administrator:");
            complain!("  {} {file}", blank_out_control_chars(&setup.client));
            if let Some(owner) = &setup.owner {
                complain!(
                    "If the administrator lacks the privileges of {}, run each section as the role that it names.",
                    blank_out_control_chars(owner)
                );
            }
        }
    }
    setup
        .other_steps
        .iter()
        .for_each(|step| complain!("To do: {}", blank_out_control_chars(&step.line())));
}

fn format_sql_script(setup: &ServerSetup) -> String {
    let statements: String = setup
        .statements
        .iter()
        .map(|statement| format!("{statement};\n"))
        .collect();
    let script = format!("{ORIGIN}{HOW_TO_RUN}{statements}{}", format_offered_sql(setup));
    // A name must not steer the terminal. The file of `--sql` has such a name unchanged.
    Vec::from_iter(script.split('\n').map(blank_out_control_chars)).join("\n")
}

fn format_offered_sql(setup: &ServerSetup) -> String {
    setup.offered.iter().map(ServerSetup::format_offer).collect()
}

pub(super) fn save_setup_sql(setup: &ServerSetup, path: Option<&Path>) -> Result<(), InitError> {
    let Some(path) = path else { return Ok(()) };
    let save = || {
        let mut start = Vec::new();
        if path.is_file() {
            File::open(path)?.take(ORIGIN.len() as u64).read_to_end(&mut start)?;
        }
        if !ORIGIN.as_bytes().starts_with(start.trim_ascii_end()) {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the file has other content",
            ));
        }
        fs::write(path, [ORIGIN, HOW_TO_RUN, ABOUT_THE_FILE, &setup.script].concat())
    };
    save().map_err(|source| InitError::Write {
        path: path.to_owned(),
        source,
    })
}

pub(super) fn print_next_steps(draft: &PipelineFileDraft, setup: &ServerSetup, output: Option<&Path>) {
    if needs_second_run(draft, setup) {
        complain!("The file is only a draft. {RUN_AGAIN}");
        return;
    }
    if let Some(prerequisite) = draft.target.describe_required_setup() {
        complain!("{prerequisite}");
    }
    if let Some(topics) = draft.processor.describe_topics() {
        complain!("Records go to {}.", blank_out_control_chars(&topics));
    }
    if matches!(draft.source.start, FirstStart::NewSlot) {
        complain!("The pipeline's slot keeps the server's log until you drop it.");
    }
    let file = output.map(|path| quote_for_shell(&path.to_string_lossy()));
    complain!(
        "Then{}:",
        file.as_ref().map_or(", with the pipeline file as FILE", |_| "")
    );
    for step in next_steps(draft) {
        let step = step.replacen(" FILE", &format!(" {}", file.as_deref().unwrap_or("FILE")), 1);
        complain!("  {}", blank_out_control_chars(&step));
    }
}

/// Whether the SQL lets `init` see something that can change the file.
pub(super) fn needs_second_run(draft: &PipelineFileDraft, setup: &ServerSetup) -> bool {
    let lacks_log_end = matches!(draft.source.start, FirstStart::WholeLog) && draft.switch.backfill.is_none();
    setup.grants_reading || (lacks_log_end && !setup.statements.is_empty())
}

fn next_steps(draft: &PipelineFileDraft) -> Vec<String> {
    let exports = draft
        .secret_variables()
        .filter_map(|variable| Some(format!("export {}='...'  # {}", variable.name, variable.missing?)));
    let steps = exports.chain(["tailpost check FILE".to_owned()]);
    let can_verify = matches!(draft.target.kind, SinkType::Kafka | SinkType::Nats | SinkType::Redis);
    steps
        .chain(draft.switch.steps(can_verify, &draft.source.start))
        .collect()
}

pub(super) fn json_report(
    file_text: &str,
    draft: &PipelineFileDraft,
    setup: &ServerSetup,
    dialogue: &UserDialogue,
) -> Value {
    let mut steps = setup.other_steps.clone();
    steps.extend(draft.target.describe_required_setup().map(Diagnosis::from));
    json!({
        "pipeline": draft.name,
        "file": file_text,
        "sql": setup.statements,
        "optional_sql": Vec::from_iter(setup.offered.iter().map(|(reason, sql)| json!({"sql": sql, "reason": reason}))),
        "to_do": steps,
        "draft": needs_second_run(draft, setup),
        "steps": if needs_second_run(draft, setup) { vec![RUN_AGAIN.to_owned()] } else { next_steps(draft) },
        "variables": Vec::from_iter(draft.secret_variables().map(|variable| &variable.name)),
        "notes": dialogue.notes,
        "unsure": dialogue.warnings,
    })
}
