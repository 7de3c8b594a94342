//! The overview of `tailpost --help`, which groups the commands by task, and the hints for words that are no commands.

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use tailpost_core::report::diagnosis;

/// Each task with its commands, in the order in which a user meets them.
const TASKS: [(&str, &[&str]); 4] = [
    ("Begin", &["demo", "init", "check", "run"]),
    ("Watch", &["status", "alert", "tail", "verify"]),
    (
        "Repair",
        &[
            "dlq", "give-up", "replay", "cleanup", "position", "pause", "resume", "reload", "remove",
        ],
    ),
    (
        "Other",
        &[
            "validate",
            "test",
            "convert",
            "schema",
            "audit",
            "idle",
            "manual",
            "completions",
            "version",
        ],
    ),
];

/// Replaces clap's flat list of commands.
pub(super) fn group_commands_by_task(program: Command) -> Command {
    let heading = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let mut overview = String::new();
    for (task, names) in TASKS {
        overview += &format!("{heading}{task}:{heading:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            overview += &format!("  {literal}{name:12}{literal:#} {about}\n");
        }
        overview += "\n";
    }
    // Clap wraps `before_help` to the terminal, but not the template's own text.
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{{before-help}}{heading}Options:{heading:#}\n\
         {{options}}{{after-help}}"
    );
    program
        .before_help(overview.trim_end().to_owned())
        .help_template(template)
}

/// Answers the words for which clap would suggest a wrong command, such as `status` for `start`.
pub(super) fn explain_word_that_is_no_command(error: Error) -> Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let remedy = match word.as_str() {
        "backfill" => {
            "set `start.backfill` in the pipeline file before its first start, as `tailpost init --backfill` does; \
             docs/operate/backfill.md has the steps"
        }
        "start" => "use `tailpost run FILE`",
        "stop" => "send SIGTERM to the process, or use `tailpost pause` for one pipeline",
        _ => return error,
    };
    Error::raw(
        ErrorKind::InvalidSubcommand,
        diagnosis!("`{word}` is not a command").with_remedy(remedy).line() + "\n",
    )
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Arguments;

    #[test]
    fn each_command_belongs_to_one_task() {
        let program = Arguments::command();
        let mut commands = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut grouped = TASKS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }
}
