//! `tailpost schema`: prints the JSON Schema of pipeline files, for use in editors.

use std::process::ExitCode;

use tailpost_config::json_schema;

pub(super) fn run() -> ExitCode {
    super::shared::output::print_and_return_exit_code(format!("{:#}\n", json_schema()))
}
