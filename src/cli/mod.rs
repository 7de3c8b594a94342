//! The command line, with one module for each command.
//!
//! Results go to stdout, log lines and errors to stderr. The exit code is 0 for a clean stop, 1 for a failure, 2 for
//! bad configuration or usage, and 3 if `tailpost alert` is told to fail on alerts and finds some.

/// Writes a formatted line to standard error, and ignores failures. See [`shared::output::print_to_stderr`].
macro_rules! complain {
    ($($text:tt)*) => {
        $crate::cli::shared::output::print_to_stderr(format_args!("{}\n", format_args!($($text)*)))
    };
}

mod audit;
mod check;
mod cleanup;
mod convert;
mod demo;
mod dlq;
mod help;
mod idle;
mod init;
mod manual;
mod position;
mod remote;
mod remove;
mod replay;
mod run;
mod schema;
mod shared;
mod tail;
mod test;
mod validate;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use remote::pause::PauseAction;
use tailpost_config as config;
use tailpost_config::{LoadedPipeline, ProcessEnvironment};
use tokio::runtime::Runtime;

const SUCCESS: ExitCode = ExitCode::SUCCESS;
const FAILURE: u8 = 1;
const BAD_CONFIG: u8 = 2;

#[derive(Debug, Parser)]
#[command(
    name = "tailpost",
    version = env!("VERSION_AND_COMMIT"),
    about = "Relays transactional outbox events from the log of PostgreSQL, MySQL, MariaDB or MongoDB to Kafka, queues and HTTP",
    after_help = "After a command, -h shows its usual options, and --help shows all.\nThe environment variable \
         TAILPOST_LOG sets the log filter, such as debug or info,tailpost_source=trace."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Write a pipeline file for the outbox of a database, and the SQL that it needs.
    ///
    /// The command changes nothing in the database.
    #[command(after_help = init::EXAMPLE)]
    Init(init::InitArguments),
    /// Run pipelines until the process is stopped.
    #[command(
        after_help = "Example:\n  tailpost run pipelines/ --state-dir /var/lib/tailpost --http 0.0.0.0:9095 --log-format \
             json\n\nOn SIGTERM or SIGINT, tailpost waits for the events in flight, saves the checkpoint and exits. \
             A second signal stops it at once. On SIGHUP, it reads the pipeline files again."
    )]
    Run(run::RunArguments),
    /// Find the errors in pipeline files, without any server.
    #[command(
        after_help = "Example:\n  tailpost validate --no-secrets pipelines/\n\nExit codes: 0 the files are valid; 2 the files have errors, \
             which are printed on stderr, one per line."
    )]
    Validate(validate::ValidateArguments),
    /// Compare the records for sample events with the expected ones, without any server.
    #[command(
        after_help = "Example:\n  tailpost test orders.test.yaml\n\nThis file tests orders.yaml, once --update has added the \
             expected record:\n  tests:\n    - name: an order is published\n      events:\n        - message: {prefix: outbox, \
             content: '{\"topic\": \"orders\", \"payload\": 1}'}\n\nExit codes: 0 all tests passed or were updated; 1 a test \
             failed; 2 a file is invalid, or cannot be updated."
    )]
    Test(test::TestArguments),
    /// Try the servers and privileges that pipelines need, and show how to fix each problem.
    #[command(
        after_help = "Example:\n  tailpost check pipelines/orders-postgres.yaml\n\nExit codes: 0 the pipelines can run; 1 a \
             check failed; 2 the configuration is invalid."
    )]
    Check(check::CheckArguments),
    /// Show the status of the pipelines in a running process.
    #[command(
        after_help = "Example:\n  tailpost status --http 10.0.0.5:9095\n\nExit codes: 0 all pipelines are ready; 1 a pipeline \
             is not ready, or the process does not answer. With --group, only the state of the group counts."
    )]
    Status(remote::status::StatusArguments),
    /// Pause pipelines of a running process.
    ///
    /// They keep their position in the database's log, and publish nothing.
    #[command(
        after_help = "Example:\n  tailpost pause order-events\n\nThe pipeline finishes the events in flight and saves its \
             checkpoint. The pause lasts until `tailpost resume`, or until the process ends."
    )]
    Pause(remote::pause::PauseArguments),
    /// Resume paused pipelines.
    Resume(remote::pause::PauseArguments),
    /// Make a running process read its files again and start its failed pipelines.
    ///
    /// SIGHUP does the same.
    #[command(
        after_help = "Example:\n  kubectl exec tailpost-0 -- tailpost reload\n\nExit codes: 0 all files are valid; 1 the \
         process does not answer, or refuses; 2 a file is invalid, so its change has no effect."
    )]
    Reload(remote::reload::ReloadArguments),
    /// Turn one stuck event into a dead letter, so that the events after it can continue.
    #[command(
        after_help = "Example:\n  tailpost give-up order-events 7f3a9c\n\n`tailpost status` shows the oldest waiting event. \
             `tailpost dlq replay` can send the dead letter later."
    )]
    GiveUp(remote::give_up::GiveUpArguments),
    /// Print the records of new events as JSON lines, without sending them.
    ///
    /// The checkpoint does not move.
    #[command(
        after_help = "Example:\n  tailpost tail pipelines/orders-postgres.yaml | jq .value\n\nThe command starts at the \
             current end of the database's log, and can run while the pipeline runs. It ends on SIGINT, or when its \
             output is closed.\nOn PostgreSQL, it uses a temporary replication slot, and before the pipeline's first start \
             also a temporary publication."
    )]
    Tail(tail::TailArguments),
    /// Send published events again, with the same ids.
    ///
    /// The pipeline may be running.
    #[command(
        after_help = "Example:\n  tailpost replay orders.yaml --since 2h --where aggregate_id=42 --to orders-again \
             --dry-run\n\nEach record gets the header tailpost-replayed-at. The checkpoint does not move.\n\nExit \
             codes: 0 all events were sent; 1 some events could not be reached or delivered, or the replay was \
             stopped; 2 the options or the file are invalid."
    )]
    Replay(replay::ReplayArguments),
    /// Find out whether events have arrived in the target.
    ///
    /// With --follow, compare them with the records of a running Debezium. The command changes nothing.
    #[command(after_help = verify::EXAMPLE)]
    Verify(verify::VerifyArguments),
    /// Count or delete the old outbox rows that the cleanup has left.
    ///
    /// The cleanup leaves a row if nothing shows its delivery.
    #[command(
        after_help = "Example:\n  tailpost cleanup orders.yaml\n  tailpost cleanup orders.yaml --yes\n\nExit codes: 0 \
             done; 1 the command failed, or some rows were not deleted; 2 the options or the file are invalid."
    )]
    Cleanup(cleanup::CleanupArguments),
    /// List or remove the slots, publication, checkpoint and files of a stopped pipeline.
    #[command(
        after_help = "Example:\n  tailpost remove orders.yaml\n  tailpost remove orders.yaml --yes\n\nExit codes: 0 listed \
             or removed; 1 the removal was refused or failed; 2 the options or the file are invalid; 3 removed, except \
             for a slot that you must drop yourself."
    )]
    Remove(remove::RemoveArguments),
    /// Check a running process for alerts, for example from cron or CI.
    Alert(remote::alert::AlertArguments),
    /// Print the JSON Schema of pipeline files, for completion and validation in editors.
    #[command(
        after_help = "Example:\n  tailpost schema > tailpost.schema.json\n\nThen add this as the first line of a pipeline \
             file:\n  # yaml-language-server: $schema=tailpost.schema.json"
    )]
    Schema,
    /// Show, export, import or set the saved position from which a pipeline continues.
    Position(position::PositionArguments),
    /// List, show, replay, purge, count or export a pipeline's dead letters.
    Dlq(dlq::DlqArguments),
    /// Verify the audit log of a pipeline.
    Audit(audit::AuditArguments),
    /// Convert the configuration of a Debezium connector to a pipeline file.
    Convert(convert::ConvertArguments),
    /// Watch events being relayed from a temporary database to a built-in Kafka broker.
    #[command(
        after_help = "Example:\n  tailpost demo --db mysql\n\nThe programs of the database server must be installed. The demo \
             deletes its files when it ends."
    )]
    Demo(demo::DemoArguments),
    /// Write the man pages of all commands into a directory.
    #[command(after_help = "Example:\n  tailpost manual /usr/local/share/man/man1")]
    Manual(manual::ManualArguments),
    /// Print the script with which a shell completes commands and options.
    #[command(after_help = "Example:\n  tailpost completions bash > /etc/bash_completion.d/tailpost")]
    Completions(manual::CompletionsArguments),
    /// Keep a container alive without a pipeline, so that other commands can run in it.
    Idle,
    /// Print the version.
    Version,
}

/// Parses the command line, runs the command, and returns its exit code. The process must have no other thread yet.
pub fn main() -> ExitCode {
    // If librdkafka started OpenSSL, OpenSSL would free its state at exit. A Kafka thread that is still in a handshake then
    // crashes the process or makes it hang. Started from here, OpenSSL registers no such cleanup.
    openssl::init();
    let arguments = match parse_arguments() {
        Ok(arguments) => arguments,
        Err(error) => {
            // clap also returns --help and --version as errors. They exit with 0, and wrong usage exits with 2. A
            // closed stdout is ignored.
            let _ = error.print();
            return if error.use_stderr() {
                ExitCode::from(BAD_CONFIG)
            } else {
                SUCCESS
            };
        }
    };
    match arguments.command {
        Command::Init(arguments) => init::run(&arguments),
        Command::Run(arguments) => run::run(arguments),
        Command::Validate(arguments) => validate::run(&arguments),
        Command::Test(arguments) => test::run(&arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::Status(arguments) => remote::status::run(arguments),
        Command::Pause(arguments) => remote::pause::run(&arguments, PauseAction::Pause),
        Command::Resume(arguments) => remote::pause::run(&arguments, PauseAction::Resume),
        Command::Reload(arguments) => remote::reload::run(arguments),
        Command::GiveUp(arguments) => remote::give_up::run(arguments),
        Command::Tail(arguments) => tail::run(&arguments),
        Command::Cleanup(arguments) => cleanup::run(&arguments),
        Command::Replay(arguments) => replay::run(&arguments),
        Command::Remove(arguments) => remove::run(&arguments),
        Command::Verify(arguments) => verify::run(&arguments),
        Command::Alert(arguments) => remote::alert::run(arguments),
        Command::Schema => schema::run(),
        Command::Position(arguments) => position::run(arguments),
        Command::Dlq(arguments) => dlq::run(arguments),
        Command::Audit(arguments) => audit::run(&arguments),
        Command::Convert(arguments) => convert::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Manual(arguments) => manual::write_man_pages(&arguments),
        Command::Completions(arguments) => manual::print_completions(&arguments),
        Command::Idle => idle::run(),
        Command::Version => shared::output::print_and_return_exit_code(Arguments::command().render_version()),
    }
}

fn parse_arguments() -> Result<Arguments, clap::Error> {
    let matches = help::group_commands_by_task(Arguments::command())
        .try_get_matches()
        .map_err(help::explain_word_that_is_no_command)?;
    shared::temporary_files::fall_back_on_state_folder(&matches);
    Arguments::from_arg_matches(&matches)
}

/// Creates the Tokio runtime for a command, and reports a failure on standard error.
fn create_runtime() -> Result<Runtime, ExitCode> {
    Runtime::new().map_err(report_runtime_error)
}

/// Ends the abandoned queries on their servers, but does not wait for threads that are still blocked on a Kafka broker.
fn end_runtime(runtime: Runtime) {
    runtime.block_on(tailpost_clients::abandoned_query::finish_cancellations());
    runtime.shutdown_background();
}

/// Reports on standard error that a Tokio runtime cannot be created, and returns the exit code.
fn report_runtime_error(error: std::io::Error) -> ExitCode {
    complain!("error: cannot start the async runtime: {error}");
    ExitCode::from(FAILURE)
}

/// Loads pipeline files, showing notes and violations on stderr.
fn load_pipeline_files(paths: &[PathBuf]) -> Result<Vec<LoadedPipeline>, ExitCode> {
    print_load_warnings_or_errors(config::load_all(paths, &ProcessEnvironment))
}

/// Shows the notes or the violations of pipeline files on stderr. `validate`, `check` and `run` show lints in their own ways.
fn print_load_warnings_or_errors(
    result: Result<Vec<LoadedPipeline>, config::ConfigErrors>,
) -> Result<Vec<LoadedPipeline>, ExitCode> {
    match result {
        Ok(loaded) => {
            for file in &loaded {
                for note in file.notes.iter().filter(|note| !note.is_lint) {
                    complain!("{note}");
                }
            }
            Ok(loaded)
        }
        Err(errors) => {
            complain!("{errors}");
            Err(ExitCode::from(BAD_CONFIG))
        }
    }
}

#[cfg(test)]
mod tests {}
