//! `tailpost demo`: a self-contained demonstration of the path from a database commit to Kafka.
//!
//! It runs a private database server in a temporary directory, librdkafka's mock broker in this process, and the relay
//! as a separate process that can be killed. Each belongs to a value that cleans up when dropped. So all three stop and
//! the directory is removed when the demo ends, even after a failure or Ctrl-C.

mod broker;
mod count;
mod database;
mod error;
mod folder;
mod printer;
mod process;
mod relay;
mod steps;
mod wait;

use std::process::ExitCode;

use clap::Args;
use database::DemoDatabase;
use error::DemoError;
use printer::DemoPrinter;
use steps::DemoResources;
use tailpost_core::report::Failure;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Args)]
pub(super) struct DemoArguments {
    /// The database to use for the demo. Its server programs must be installed.
    #[arg(long, value_enum, value_name = "DATABASE", default_value = "postgres")]
    db: DemoDatabase,
}

pub(super) fn run(arguments: &DemoArguments) -> ExitCode {
    let runtime = match super::create_runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    match runtime.block_on(run_demo_until_signal(arguments.db)) {
        Ok(true) => super::SUCCESS,
        Ok(false) => {
            complain!("demo interrupted; its processes were stopped and its temporary directory was removed");
            ExitCode::from(super::FAILURE)
        }
        Err(error) => {
            complain!("demo failed: {}", error.diagnosis().line());
            ExitCode::from(super::FAILURE)
        }
    }
}

/// Runs the demo, and returns `false` if a signal interrupted it. All of the demo's processes have stopped when this
/// returns.
async fn run_demo_until_signal(database: DemoDatabase) -> Result<bool, DemoError> {
    let listen = |kind| {
        signal(kind).map_err(|source| DemoError::Io {
            action: "listen for signals",
            source,
        })
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hang_up = listen(SignalKind::hangup())?;
    tokio::select! {
        biased; // a signal before the next step
        _ = interrupt.recv() => Ok(false),
        _ = terminate.recv() => Ok(false),
        _ = hang_up.recv() => Ok(false),
        played = run_demo(database) => played.map(|()| true),
    }
}

async fn run_demo(database: DemoDatabase) -> Result<(), DemoError> {
    let printer = DemoPrinter::new();
    let mut stage = DemoResources::set_up(&printer, database).await?;
    stage.run_steps(&printer).await?;
    stage.tear_down(&printer)
}
