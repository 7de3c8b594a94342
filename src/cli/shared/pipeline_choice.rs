//! How every command takes a pipeline: as a file, as a directory of files, or by its name.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use tailpost_config::pipeline_names::{NamedPipelineFile, list_files_with_pipeline_names};
use tailpost_config::{LoadedPipeline, Pipeline, ProcessEnvironment};
use tailpost_core::report::Failure;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_factories::checkpoint_choice::{StoreChoice, find_checkpoint_store};
use tailpost_state::{OneLineStateFile, StateFileKind};

use super::image_folders::{PIPELINES_FOLDER, with_mounted_file};
use super::local_state::list_local_state;

const SEARCH_VARIABLE: &str = "TAILPOST_PIPELINES";
const DEFAULT_FOLDERS: [&str; 3] = [".", "pipelines", PIPELINES_FOLDER];

#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct StateFolderArgument {
    /// Directory for checkpoints, and for the state files that a pipeline file names by a relative path.
    #[arg(long, value_name = "DIR", env = "TAILPOST_STATE_DIR", default_value = "./data")]
    pub(in crate::cli) state_dir: PathBuf,
}

/// The arguments of a command that works on one pipeline.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct OnePipelineArguments {
    /// The pipeline's file or name.
    #[arg(value_name = "PIPELINE")]
    file_or_name: PathBuf,
    #[command(flatten)]
    state: StateFolderArgument,
}

impl OnePipelineArguments {
    pub(in crate::cli) fn state_dir(&self) -> &Path {
        &self.state.state_dir
    }

    /// The error is the exit code; the failure is already reported.
    pub(in crate::cli) fn load(&self) -> Result<LoadedPipeline, ExitCode> {
        require_single_pipeline(self.load_all()?, &self.file_or_name)
    }

    fn load_all(&self) -> Result<Vec<LoadedPipeline>, ExitCode> {
        let path = resolve_pipeline_path(&self.file_or_name, self.state_dir()).map_err(report_pipeline_choice_error)?;
        crate::cli::load_pipeline_files(&[path])
    }

    /// The arguments that choose one file of the directory.
    pub(in crate::cli) fn narrowed_to(&self, file: &LoadedPipeline) -> Self {
        Self {
            file_or_name: file.path.clone(),
            state: self.state.clone(),
        }
    }

    /// The name to give to a running process. Needs no secrets, and for a name no file.
    pub(in crate::cli) fn name(&self) -> Result<String, ExitCode> {
        require_single_pipeline(
            resolve_pipeline_names(std::slice::from_ref(&self.file_or_name))?,
            &self.file_or_name,
        )
    }

    /// Loads the pipeline, and runs a command for it.
    pub(in crate::cli) fn load_pipeline_and_run_command(
        &self,
        command: impl AsyncFnOnce(Pipeline) -> ExitCode,
    ) -> ExitCode {
        self.load_file_and_run_command(async |file| command(file.pipeline).await)
    }

    /// Also finds the store of the pipeline's checkpoint.
    pub(in crate::cli) fn load_file_and_run_command(
        &self,
        command: impl AsyncFnOnce(LoadedPipeline) -> ExitCode,
    ) -> ExitCode {
        self.load_directory_and_run_command(async |files| match require_single_pipeline(files, &self.file_or_name) {
            Ok(mut file) => match find_checkpoint_store(&mut file.pipeline, self.state_dir()).await {
                Ok(choice) => {
                    if let Some(choice @ StoreChoice::NewFile(_)) = choice {
                        complain!("note: {}", choice.describe(&file.pipeline).line());
                    }
                    command(file).await
                }
                Err(reason) => {
                    complain!("error: {}", reason.line());
                    ExitCode::from(crate::cli::FAILURE)
                }
            },
            Err(code) => code,
        })
    }

    /// For a command that also takes a directory. It gets at least one file.
    pub(in crate::cli) fn load_directory_and_run_command(
        &self,
        command: impl AsyncFnOnce(Vec<LoadedPipeline>) -> ExitCode,
    ) -> ExitCode {
        let (files, runtime) = match self
            .load_all()
            .and_then(|files| Ok((files, crate::cli::create_runtime()?)))
        {
            Ok(loaded) => loaded,
            Err(code) => return code,
        };
        let may_lack_disk = files
            .iter()
            .all(|file| file.pipeline.is_checkpoint_default && list_local_state(&file.pipeline).is_empty());
        let code = runtime.block_on(Box::pin(command(files)));
        crate::cli::end_runtime(runtime);
        if !may_lack_disk || code != crate::cli::SUCCESS {
            self.report_missing_state_folder();
        }
        code
    }

    /// A command that looks in the wrong directory finds nothing, which can pass for an answer.
    pub(in crate::cli) fn report_missing_state_folder(&self) {
        if let Ok(folder) = std::path::absolute(self.state_dir())
            && matches!(folder.try_exists(), Ok(false))
        {
            complain!(
                "note: the state directory `{}` does not exist; --state-dir or TAILPOST_STATE_DIR names another",
                folder.display()
            );
        }
    }

    /// Another command for this pipeline, such as `tailpost replay orders.yaml --state-dir ./data`.
    pub(in crate::cli) fn format_tailpost_command(&self, command: &str) -> String {
        format!(
            "tailpost {command} {}",
            pipeline_arguments(&self.file_or_name, self.state_dir())
        )
    }
}

/// The arguments of a command that works on the files of any number of pipelines.
#[derive(Debug, Args)]
pub(in crate::cli) struct PipelineListArguments {
    /// Pipeline files, directories with pipeline files, or pipeline names.
    #[arg(required = true, value_name = "PIPELINE")]
    files_or_names: Vec<PathBuf>,
    #[command(flatten)]
    state: StateFolderArgument,
}

impl PipelineListArguments {
    pub(in crate::cli) fn state_dir(&self) -> &Path {
        &self.state.state_dir
    }

    pub(in crate::cli) fn find_paths(&self) -> Result<Vec<PathBuf>, ExitCode> {
        let find =
            |given: &PathBuf| resolve_pipeline_path(given, self.state_dir()).map_err(report_pipeline_choice_error);
        self.files_or_names.iter().map(find).collect()
    }

    pub(in crate::cli) fn load(&self) -> Result<Vec<LoadedPipeline>, ExitCode> {
        crate::cli::load_pipeline_files(&self.find_paths()?)
    }
}

/// The arguments that choose among the pipelines of a running process.
#[derive(Debug, Args)]
pub(in crate::cli) struct RunningPipelineArguments {
    /// Pipeline names, pipeline files, or directories such as pipelines/. The default is all pipelines.
    #[arg(value_name = "PIPELINE")]
    files_or_names: Vec<PathBuf>,
}

impl RunningPipelineArguments {
    /// An empty list means all pipelines.
    pub(in crate::cli) fn names(&self) -> Result<Vec<String>, ExitCode> {
        resolve_pipeline_names(&self.files_or_names)
    }
}

/// A plain word is a name even if a directory has that name too: `pause orders` must not pause a whole directory.
fn resolve_pipeline_names(arguments: &[PathBuf]) -> Result<Vec<String>, ExitCode> {
    let mut names = Vec::new();
    for given in arguments {
        let given = &with_mounted_file(given);
        let word = given.to_str().filter(|text| !text.contains('/') && !given.exists());
        if let Some(name) = as_pipeline_name(given).or(word) {
            names.push(name.to_owned());
            continue;
        }
        let files = list_files_with_pipeline_names(given, ProcessEnvironment);
        if files.is_empty() {
            return Err(report_pipeline_choice_error(PipelineChoiceError::NoPipelineFile(
                given.clone(),
            )));
        }
        names.extend(files.into_iter().map(|file| file.name));
    }
    Ok(names)
}

#[derive(Debug, thiserror::Error, Failure)]
pub(in crate::cli) enum PipelineChoiceError {
    #[error("`{name}` is no file, and no pipeline in {searched} has this name{known}")]
    #[remedy(
        "give the pipeline's file, or the --state-dir that it runs with, or set {SEARCH_VARIABLE} to its directory"
    )]
    UnknownName {
        name: String,
        searched: String,
        known: String,
    },
    #[error("several files have a pipeline named `{name}`: {files}")]
    #[remedy("give the file in place of the name")]
    AmbiguousName { name: String, files: String },
    #[error("{}: the directory has several pipeline files: expected one pipeline file", .0.display())]
    SeveralFiles(PathBuf),
    #[error("{}: no pipeline file can be read there", .0.display())]
    #[remedy("give the pipeline's name, or run `tailpost validate`")]
    NoPipelineFile(PathBuf),
}

fn report_pipeline_choice_error(error: PipelineChoiceError) -> ExitCode {
    complain!("error: {error}");
    ExitCode::from(crate::cli::BAD_CONFIG)
}

fn require_single_pipeline<T>(found: Vec<T>, given: &Path) -> Result<T, ExitCode> {
    let several = |_| report_pipeline_choice_error(PipelineChoiceError::SeveralFiles(given.to_owned()));
    <[T; 1]>::try_from(found).map(|[only]| only).map_err(several)
}

/// `None` if the argument can only be a path.
fn as_pipeline_name(given: &Path) -> Option<&str> {
    let is_yaml = given
        .extension()
        .is_some_and(|ending| ending == "yaml" || ending == "yml");
    given
        .to_str()
        .filter(|text| !is_yaml && !text.contains('/') && !text.starts_with('.'))
}

/// The file or directory that an argument stands for. An existing path stands for itself.
pub(in crate::cli) fn resolve_pipeline_path(given: &Path, state_dir: &Path) -> Result<PathBuf, PipelineChoiceError> {
    match as_pipeline_name(given) {
        Some(name) if !given.exists() => find_file_by_pipeline_name(name, state_dir),
        // An application's directory can have the name of its pipeline.
        Some(name) if given.is_dir() && list_files_with_pipeline_names(given, ProcessEnvironment).is_empty() => {
            Ok(find_file_by_pipeline_name(name, state_dir).unwrap_or_else(|_| given.to_owned()))
        }
        _ => Ok(with_mounted_file(given)),
    }
}

/// The file that the pipeline last ran from with this state directory, if that file still has the pipeline.
pub(in crate::cli) fn pipeline_file_of_last_run(name: &str, state_dir: &Path) -> Option<PathBuf> {
    let path = PathBuf::from(OneLineStateFile::new(state_dir, name, StateFileKind::PipelineFile).read()?);
    list_files_with_pipeline_names(&path, ProcessEnvironment)
        .iter()
        .any(|file| file.name == name)
        .then_some(path)
}

fn find_file_by_pipeline_name(name: &str, state_dir: &Path) -> Result<PathBuf, PipelineChoiceError> {
    let places: Vec<PathBuf> = match env::var_os(SEARCH_VARIABLE).filter(|list| !list.is_empty()) {
        Some(list) => env::split_paths(&list).collect(),
        None => match pipeline_file_of_last_run(name, state_dir) {
            Some(path) => return Ok(path),
            None => DEFAULT_FOLDERS.map(PathBuf::from).into(),
        },
    };
    let mut seen = BTreeSet::new();
    let files = places
        .iter()
        .flat_map(|place| list_files_with_pipeline_names(place, ProcessEnvironment));
    let (found, others): (Vec<NamedPipelineFile>, Vec<NamedPipelineFile>) = files
        .filter(|file| seen.insert(file.path.canonicalize().ok()))
        .partition(|file| file.name == name);
    match found.as_slice() {
        [only] => Ok(only.path.clone()),
        [] => Err(PipelineChoiceError::UnknownName {
            name: name.escape_debug().to_string(),
            searched: quoted_list(places.iter().map(|place| place.display())),
            known: if others.is_empty() {
                String::new()
            } else {
                format!(
                    " (found {})",
                    quoted_list(others.iter().map(|file| file.name.escape_debug()))
                )
            },
        }),
        _ => Err(PipelineChoiceError::AmbiguousName {
            name: name.to_owned(),
            files: quoted_list(found.iter().map(|file| file.path.display())),
        }),
    }
}

pub(in crate::cli) fn quoted_list(items: impl Iterator<Item = impl std::fmt::Display>) -> String {
    Vec::from_iter(items.map(|item| format!("`{item}`"))).join(", ")
}

pub(in crate::cli) fn narrow_pipeline_to_sink(pipeline: Pipeline, id: Option<&str>) -> Result<Pipeline, String> {
    let Some(id) = id else { return Ok(pipeline) };
    let found = pipeline
        .single_sink_pipelines()
        .find(|pipeline| pipeline.sink.id() == id);
    found.ok_or_else(|| {
        let ids: Vec<&str> = pipeline.sinks().map(|sink| sink.id()).collect();
        format!("--sink {id}: expected one of the file's sinks ({})", ids.join(", "))
    })
}
