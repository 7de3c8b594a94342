//! `tailpost idle`: keeps a container alive. The image has no other program that could.

use std::process::ExitCode;

use tokio_util::sync::CancellationToken;

use super::shared::signals::stop_on_signals;

pub(super) fn run() -> ExitCode {
    let runtime = match super::create_runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    runtime.block_on(async {
        let stop = CancellationToken::new();
        if let Err(error) = stop_on_signals(stop.clone()) {
            complain!("error: cannot listen for signals: {error}");
            return ExitCode::from(super::FAILURE);
        }
        complain!("no pipeline runs here; waiting for SIGTERM");
        stop.cancelled().await;
        super::SUCCESS
    })
}
