//! `tailpost check`: checks, before a pipeline runs, everything that it needs on the servers and on the local disk.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;

use super::group::{self, GroupArguments};
use super::output::say;
use crate::clients::kafka;
use crate::clients::schema_registry;
use crate::config;
use crate::model::event::Flaw;
use crate::model::finding::{Finding, Verdict};
use crate::observe::logs;
use crate::observe::logs::LogFormat;
use crate::processors::Chain;
use crate::sinks;
use crate::sources;
use crate::sources::mysql::FirstStart;
use crate::stores::{audit, checkpoints, dead_letters, sequences, shared};

#[derive(Debug, Args)]
pub(super) struct CheckArguments {
    /// Pipeline files, or folders with pipeline files.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Directory for checkpoints, and for the state files that a pipeline file names by a relative path.
    #[arg(long, value_name = "DIR", default_value = "./data")]
    state_dir: PathBuf,
    #[command(flatten)]
    group: GroupArguments,
}

pub(super) fn run(arguments: &CheckArguments) -> ExitCode {
    logs::start(LogFormat::Text);
    let loaded = match super::load(&arguments.paths) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    let runtime = match super::runtime() {
        Ok(runtime) => runtime,
        Err(code) => return code,
    };
    let place = match arguments.group.place(&loaded) {
        Ok(place) => place,
        Err(code) => return code,
    };
    let mut worst = Verdict::Good;
    let mut show = |finding: Finding| {
        worst = worst.max(finding.verdict);
        say(format!("  {finding}\n"));
    };
    for file in &loaded {
        say(format!("{} ({})\n", file.pipeline.name, file.path.display()));
        let mut findings = runtime.block_on(findings(&file.pipeline, &arguments.state_dir));
        findings.extend(group::findings(&file.pipeline).filter(|_| place.is_some()));
        findings.into_iter().for_each(&mut show);
    }
    if let Some(place) = &place {
        say(format!("group {}\n", place.name.as_str()));
        let pipelines = loaded.iter().map(|file| file.pipeline.name.clone()).collect();
        show(kafka::group::preflight(place, &pipelines));
    }
    if worst == Verdict::Bad {
        ExitCode::from(super::FAILURE)
    } else {
        super::SUCCESS
    }
}

async fn findings(pipeline: &config::Pipeline, state_dir: &Path) -> Vec<Finding> {
    let is_first_start = checkpoints::is_first_start(pipeline, state_dir);
    let in_file = checkpoints::position_in_file(pipeline, state_dir);
    let saved = in_file.as_ref().ok().and_then(Option::as_ref);
    let mut findings = match &pipeline.source {
        config::SourceConfig::Postgres(postgres) => sources::postgres::preflight(postgres, is_first_start, saved).await,
        config::SourceConfig::Mysql(mysql) => {
            let halts = is_first_start == Some(true) && pipeline.errors.invalid == config::ErrorPolicy::Halt;
            let judge = |flaw: &Flaw, selection| match pipeline
                .of_each_sink()
                .any(|pipeline| Chain::new(&pipeline).is_harmed_by(flaw, selection))
            {
                false => Verdict::Good,
                true if halts => Verdict::Bad,
                true => Verdict::Warning,
            };
            let first_start = (is_first_start != Some(false)).then_some(FirstStart { judge: &judge });
            sources::mysql::preflight(mysql, &pipeline.name, first_start, saved).await
        }
    };
    if is_first_start != Some(false) || saved.is_some_and(|saved| saved.backfill().is_some()) {
        findings.extend(sources::backfill::findings(pipeline).await);
    }
    findings.extend(sources::cleanup::findings(pipeline, is_first_start == Some(true)).await);
    findings.extend(sinks::preflight(pipeline).await);
    findings.extend(schema_registry::preflight(pipeline).await);
    findings.extend(checkpoints::preflight(pipeline, state_dir));
    findings.extend(in_file.err());
    findings.extend(sequences::preflight(pipeline, state_dir));
    findings.extend(dead_letters::preflight(pipeline, state_dir));
    if let config::Checkpoint::Shared(place) = &pipeline.checkpoint {
        findings.push(shared::preflight("checkpoint", place, &pipeline.name).await);
    }
    if let Some(config::DeadLetterPlace::Shared(place)) = pipeline.dead_letter.as_ref().map(|config| &config.place) {
        findings.push(shared::preflight("dead letters", place, &pipeline.name).await);
    }
    findings.extend(audit::preflight(pipeline, state_dir));
    findings
}
