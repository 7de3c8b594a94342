//! `tailpost schema`: prints the JSON Schema of pipeline files, for use in editors.

use std::process::ExitCode;

use crate::config::json_schema;

pub(super) fn run() -> ExitCode {
    let text = format!("{:#}\n", json_schema());
    match super::output::print(text) {
        Ok(()) => super::SUCCESS,
        Err(err) => {
            complain!("error: cannot write to stdout: {err}");
            ExitCode::from(super::FAILURE)
        }
    }
}
