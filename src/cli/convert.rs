//! `tailpost convert`: converts another connector's configuration to a pipeline file.
//!
//! The file goes to stdout. A report on stderr lists the settings that were converted, are not needed, behave
//! differently, or need manual work.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::json;
use tailpost_config::small_file::decode_text;
use tailpost_convert::{Conversion, debezium};
use tailpost_core::report::error_text::error_chain;

use super::shared::new_file::{NewFileError, write_new_file};
use super::shared::output;

/// The size limit for an input file. A connector's configuration normally has only some kilobytes.
const MAX_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug, Args)]
pub(super) struct ConvertArguments {
    #[command(subcommand)]
    from: ConvertCommand,
}

#[derive(Debug, Subcommand)]
enum ConvertCommand {
    /// Convert a Debezium connector with an outbox event router, from Kafka Connect JSON, Strimzi YAML, a properties
    /// file or a Debezium Server configuration.
    #[command(
        after_help = "Example:\n  tailpost convert debezium connector.json --worker connect-distributed.properties > \
             orders.yaml\n\nExit codes: 0 the pipeline file is complete; 1 manual work remains, or --check found \
             differences; 2 the connector cannot be converted."
    )]
    Debezium(DebeziumArguments),
}

#[derive(Debug, Args)]
struct DebeziumArguments {
    /// The connector's configuration file, or `-` for stdin.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The Kafka Connect worker's properties, environment variables, Compose file or KafkaConnect resource, for the
    /// converters and the Kafka connection.
    #[arg(long, value_name = "FILE")]
    worker: Option<PathBuf>,
    /// Write the pipeline to this file instead of stdout. The file must not exist yet.
    #[arg(long, value_name = "FILE", conflicts_with = "check")]
    output: Option<PathBuf>,
    /// Write nothing, and list the differences between this pipeline file and the converted configuration.
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
    /// Print the pipeline file and the report as one JSON document.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
enum ConvertCommandError {
    #[error("{file}")]
    Read {
        file: String,
        #[source]
        error: io::Error,
    },
    #[error("{file}")]
    Convert {
        file: String,
        #[source]
        error: debezium::ConvertError,
    },
    #[error("{file}: cannot read the file as YAML for the comparison")]
    Compare {
        file: String,
        #[source]
        error: serde_yaml::Error,
    },
    #[error("cannot write to stdout")]
    Output(#[source] io::Error),
    #[error(
        "the file {file} has more than {MAX_BYTES} bytes: expected the configuration of one connector or of its \
         Kafka Connect worker"
    )]
    TooLarge { file: String },
    #[error(transparent)]
    Write(#[from] NewFileError),
}

pub(super) fn run(arguments: &ConvertArguments) -> ExitCode {
    let ConvertCommand::Debezium(arguments) = &arguments.from;
    match convert_debezium_config(arguments) {
        Ok(true) => super::SUCCESS,
        Ok(false) => ExitCode::from(super::FAILURE),
        Err(error) => {
            complain!("{}", error_chain(&error));
            ExitCode::from(super::BAD_CONFIG)
        }
    }
}

/// Converts a Debezium configuration. Returns `false` if manual work remains, or if `--check` found differences.
fn convert_debezium_config(arguments: &DebeziumArguments) -> Result<bool, ConvertCommandError> {
    let text = read_file_or_stdin(&arguments.file)?;
    let worker = arguments.worker.as_deref().map(read_file_or_stdin).transpose()?;
    let connector = debezium::Connector {
        text: &text,
        worker: worker.as_deref(),
    };
    let conversion = debezium::convert(connector).map_err(|error| ConvertCommandError::Convert {
        file: path_text(&arguments.file),
        error,
    })?;
    let Conversion { pipeline, report, .. } = &conversion;
    if !arguments.json {
        output::print_to_stderr(format_args!("{report}"));
    }
    let differences = arguments
        .check
        .as_deref()
        .map(|path| differences_from_file(pipeline, path))
        .transpose()?;
    if let Some(path) = &arguments.output {
        write_new_file(path, pipeline)?;
    }
    if arguments.json {
        output::print_json(&json!({
            "complete": report.is_complete(),
            "file": pipeline,
            "options": report.entries(),
            "differences": differences,
        }));
    } else if let (Some(path), Some(differences)) = (&arguments.check, &differences) {
        print_differences(&path_text(path), differences);
    } else if arguments.output.is_none() {
        output::print(pipeline).map_err(ConvertCommandError::Output)?;
    }
    Ok(differences.map_or(report.is_complete(), |differences| differences.is_empty()))
}

fn differences_from_file(pipeline: &str, path: &Path) -> Result<Vec<String>, ConvertCommandError> {
    tailpost_convert::describe_differences(pipeline, &read_file_or_stdin(path)?).map_err(|error| {
        ConvertCommandError::Compare {
            file: path_text(path),
            error,
        }
    })
}

fn print_differences(file: &str, differences: &[String]) {
    if differences.is_empty() {
        output::print_and_report_write_error(format!("{file}: matches the connector's configuration\n"));
    }
    for line in differences {
        output::print_and_report_write_error(format!("{file}: {line}\n"));
    }
}

fn read_file_or_stdin(path: &Path) -> Result<String, ConvertCommandError> {
    let of_path = |error| ConvertCommandError::Read {
        file: path_text(path),
        error,
    };
    let reader: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(path).map_err(of_path)?)
    };
    let mut bytes = Vec::new();
    reader.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(of_path)?;
    if bytes.len() as u64 > MAX_BYTES {
        Err(ConvertCommandError::TooLarge { file: path_text(path) })
    } else {
        decode_text(&bytes).map_err(of_path)
    }
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}
