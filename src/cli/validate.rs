//! `tailpost validate`: reports every error in pipeline files, without connecting to any server.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};
use tailpost_config as config;
use tailpost_config::environment::OptionalSecrets;
use tailpost_config::{ConfigErrors, LineAndColumn, LoadedPipeline, ProcessEnvironment};

use super::shared::output::{print_and_report_write_error, print_json};
use super::shared::pipeline_choice::PipelineListArguments;

#[derive(Debug, Args)]
pub(super) struct ValidateArguments {
    #[command(flatten)]
    pipelines: PipelineListArguments,
    /// Accept missing variables, secret files and certificates, as in CI. Each value that is not checked gets a note.
    #[arg(long)]
    no_secrets: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &ValidateArguments) -> ExitCode {
    let paths = match arguments.pipelines.find_paths() {
        Ok(paths) => paths,
        Err(code) => return code,
    };
    let result = if arguments.no_secrets {
        config::load_all(&paths, &OptionalSecrets(ProcessEnvironment))
    } else {
        config::load_all(&paths, &ProcessEnvironment)
    };
    if arguments.json {
        print_json(&to_json(&result));
        return result.map_or(ExitCode::from(super::BAD_CONFIG), |_| super::SUCCESS);
    }
    let lacks_values = result.as_ref().is_err_and(|errors| {
        errors
            .violations()
            .any(|found| found.problem.is_missing_variable_or_file())
    });
    match super::print_load_warnings_or_errors(result) {
        Ok(loaded) => {
            for file in loaded {
                for lint in file.notes.iter().filter(|note| note.is_lint) {
                    complain!("warning: {lint}");
                }
                let path = file.path.display();
                let name = file.pipeline.name;
                print_and_report_write_error(format!("{path}: pipeline `{name}` is valid\n"));
            }
            super::SUCCESS
        }
        Err(code) => {
            if lacks_values && !arguments.no_secrets {
                complain!("note: --no-secrets validates the files without these values");
            }
            code
        }
    }
}

fn to_json(result: &Result<Vec<LoadedPipeline>, ConfigErrors>) -> Value {
    let files = || result.iter().flatten();
    let pipelines = files().map(|file| json!({"name": file.pipeline.name, "file": file.path.to_string_lossy()}));
    let notes = files()
        .flat_map(|file| &file.notes)
        .map(|note| message_with_location_json(&note.file, note.place, &note.path, &note.message.line()));
    let violations = result.as_ref().err().into_iter().flat_map(ConfigErrors::violations);
    let errors =
        violations.map(|found| message_with_location_json(&found.file, found.place, &found.path, &found.problem));
    json!({
        "valid": result.is_ok(),
        "pipelines": Value::from_iter(pipelines),
        "errors": Value::from_iter(errors),
        "notes": Value::from_iter(notes),
    })
}

fn message_with_location_json(file: &Path, place: Option<LineAndColumn>, key: &str, message: &impl Display) -> Value {
    let (line, column) = place.map(|place| (place.line, place.column)).unzip();
    json!({"file": file.to_string_lossy(), "line": line, "column": column, "key": key, "message": message.to_string()})
}
