//! Reads the pipeline files of a running process again. A file that has become invalid keeps its last valid content.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use secrecy::ExposeSecret;
use tailpost_core::client_cache::ClientCache;

use super::environment::Environment;
use super::error::{ConfigError, FileProblem};
use super::inputs::{FileTrackingEnvironment, InputFiles};
use super::{LoadedPipeline, find_conflicts, list_pipeline_files, load, load_text};

/// The files and directories that a process was started with, and the pipelines that it should run.
#[derive(Debug)]
pub struct PipelineFiles {
    paths: Vec<PathBuf>,
    accepted: Vec<LoadedPipeline>,
    /// Everything that was read last time, also for the invalid files.
    seen: InputFiles,
    memory: ClientCache,
}

impl PipelineFiles {
    /// `loaded` is what [`super::load_all`] returned for these paths.
    pub fn new(paths: Vec<PathBuf>, loaded: Vec<LoadedPipeline>) -> Self {
        let mut seen = InputFiles::default();
        loaded.iter().for_each(|file| seen.merge(&file.inputs));
        Self {
            paths,
            memory: loaded.first().map(|file| file.memory.clone()).unwrap_or_default(),
            accepted: loaded,
            seen,
        }
    }

    /// The pipelines that should run.
    pub fn accepted_pipelines(&self) -> &[LoadedPipeline] {
        &self.accepted
    }

    /// Returns the present state of the files if it differs from the state that was read last.
    pub fn file_hashes_if_changed(&self) -> Option<InputFiles> {
        let mut now = InputFiles::default();
        let listed = self
            .paths
            .iter()
            .flat_map(|path| list_pipeline_files(path).unwrap_or_default());
        listed.for_each(|file| now.add_and_hash(&file));
        self.seen.paths().for_each(|file| now.add_and_hash(file));
        (now != self.seen).then_some(now)
    }

    /// Reads all files, and returns the errors of those that were not accepted.
    pub fn reload(&mut self, environment: &dyn Environment) -> Vec<ConfigError> {
        let (mut wanted, mut errors) = self.load_files(environment);
        let before = std::mem::take(&mut self.accepted);
        let is_added_or_edited = |file: &LoadedPipeline| before.iter().all(|old| old.inputs != file.inputs);
        let mut refused = 0;
        loop {
            for error in &errors[refused..] {
                wanted.retain(|file| !file.path.starts_with(&error.path));
                wanted.extend(before.iter().filter(|old| old.path.starts_with(&error.path)).cloned());
            }
            refused = errors.len();
            // A conflict is blamed on the later file. The old files do not conflict, so this loop ends.
            wanted.sort_by_cached_key(is_added_or_edited);
            errors.extend(find_conflicts(&wanted));
            if errors.len() == refused {
                break;
            }
        }
        wanted.sort_by_cached_key(|file| {
            let argument = self.paths.iter().position(|path| file.path.starts_with(path));
            (argument, file.path.clone())
        });
        self.accepted = wanted;
        errors
    }

    /// Expands the accepted text of one pipeline again, if a file that it refers to has changed. Returns true if so.
    pub fn reload_secrets_if_changed(&mut self, name: &str, variables: &dyn Environment) -> bool {
        let Some(file) = self.accepted.iter_mut().find(|file| file.pipeline.name == name) else {
            return false;
        };
        let mut now = file.inputs.subset_for_path(&file.path);
        file.inputs.paths().for_each(|path| now.add_and_hash(path));
        if now == file.inputs {
            return false;
        }
        let environment = FileTrackingEnvironment {
            variables,
            inputs: RefCell::new(now),
            memory: &self.memory,
        };
        let Ok(renewed) = load_text(&file.path, file.text.expose_secret(), &environment) else {
            return false;
        };
        *file = LoadedPipeline {
            inputs: environment.inputs.into_inner(),
            ..renewed
        };
        true
    }

    fn load_files(&mut self, environment: &dyn Environment) -> (Vec<LoadedPipeline>, Vec<ConfigError>) {
        let (mut loaded, mut errors, mut files) = (Vec::new(), Vec::new(), Vec::new());
        for path in &self.paths {
            match list_pipeline_files(path) {
                Ok(listed) => files.extend(listed),
                // Removing the last file stops the last pipeline.
                Err(FileProblem::EmptyFolder) => {}
                Err(problem) => errors.push(ConfigError::without_line_number(path, problem)),
            }
        }
        // A file may be named and also lie in a named directory.
        files.sort();
        files.dedup();
        self.seen = InputFiles::default();
        for file in files {
            let (result, inputs) = load_and_track_input_files(&file, environment, &self.memory);
            self.seen.merge(&inputs);
            match result {
                Ok(file) => loaded.push(file),
                Err(error) => errors.push(error),
            }
        }
        (loaded, errors)
    }
}

/// Reads one pipeline file, and also returns the files that were read for it.
pub(crate) fn load_and_track_input_files(
    path: &Path,
    variables: &dyn Environment,
    memory: &ClientCache,
) -> (Result<LoadedPipeline, ConfigError>, InputFiles) {
    let environment = FileTrackingEnvironment {
        variables,
        inputs: RefCell::default(),
        memory,
    };
    environment.track_input_path(path);
    let result = load(path, &environment);
    let inputs = environment.inputs.into_inner();
    let result = result.map(|file| LoadedPipeline {
        inputs: inputs.clone(),
        ..file
    });
    (result, inputs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::load_all;

    struct Folder(TempDir, PipelineFiles);

    fn text(name: &str, slot: &str) -> String {
        format!(
            "apiVersion: tailpost/v1\nkind: Pipeline\nmetadata: {{name: {name}}}\nspec:\n  source: {{type: postgres, config: \
             {{id: s, dsn: host=h, slot: '{slot}', publication: p, tables: [t]}}}}\n  sinks: [{{type: stdout, config: {{id: o}}}}]\n"
        )
    }

    impl Folder {
        /// A directory with the pipelines `b` and `c` in `b.yaml` and `c.yaml`.
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            for name in ["b", "c"] {
                fs::write(folder.path().join(format!("{name}.yaml")), text(name, name)).unwrap();
            }
            let paths = vec![folder.path().to_owned()];
            let loaded = load_all(&paths, &BTreeMap::new()).unwrap();
            Self(folder, PipelineFiles::new(paths, loaded))
        }

        fn write(&self, file: &str, text: &str) {
            fs::write(self.0.path().join(file), text).unwrap();
        }

        /// Returns each accepted file with its pipeline, and then each refused file.
        fn reload(&mut self) -> String {
            assert!(self.1.file_hashes_if_changed().is_some(), "the change is seen");
            let errors = self.1.reload(&BTreeMap::new());
            assert_eq!(self.1.file_hashes_if_changed(), None);
            let stem = |path: &Path| path.file_stem().unwrap().to_string_lossy().into_owned();
            let accepted = self.1.accepted_pipelines().iter();
            let accepted = accepted.map(|file| format!("{}={}", stem(&file.path), file.pipeline.name));
            let refused = errors.iter().map(|error| format!("!{}", stem(&error.path)));
            accepted.chain(refused).collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn an_invalid_file_keeps_its_old_pipeline_while_other_files_reload() {
        let mut folder = Folder::new();
        folder.write("b.yaml", &text("b", "b"));
        assert_eq!(folder.1.file_hashes_if_changed(), None, "the content is the same");
        folder.write("b.yaml", "spec: [");
        folder.write("a.yaml", &text("a", "a"));
        assert_eq!(folder.reload(), "a=a b=b c=c !b");
        fs::remove_file(folder.0.path().join("c.yaml")).unwrap();
        assert_eq!(folder.reload(), "a=a b=b !b");
        folder.write("b.yaml", &text("other", "b"));
        assert_eq!(folder.reload(), "a=a b=other");
    }

    #[test]
    fn on_reload_a_name_conflict_rejects_the_changed_file_and_keeps_the_existing_pipeline() {
        let mut folder = Folder::new();
        folder.write("a.yaml", &text("b", "a"));
        assert_eq!(folder.reload(), "b=b c=c !a");
        // `b.yaml` falls back to its old name, which `a.yaml` therefore cannot have either.
        folder.write("b.yaml", &text("c", "b"));
        assert_eq!(folder.reload(), "b=b c=c !b !a");
    }

    #[test]
    fn a_changed_secret_file_changes_only_the_pipeline_that_uses_it() {
        let mut folder = Folder::new();
        let secret = folder.0.path().join("slot");
        folder.write("b.yaml", &text("b", &format!("${{file:{}}}", secret.display())));
        assert_eq!(folder.reload(), "b=b c=c !b");
        folder.write("slot", "first");
        assert_eq!(folder.reload(), "b=b c=c");
        let before = folder.1.accepted_pipelines().to_vec();
        folder.write("slot", "second");
        folder.reload();
        let is_same = |index: usize| before[index].inputs == folder.1.accepted_pipelines()[index].inputs;
        assert_eq!((is_same(0), is_same(1)), (false, true));
    }

    #[test]
    fn a_missing_folder_keeps_all_pipelines_and_an_empty_folder_removes_them() {
        let mut folder = Folder::new();
        fs::remove_dir_all(folder.0.path()).unwrap();
        assert!(folder.reload().starts_with("b=b c=c !"));
        fs::create_dir(folder.0.path()).unwrap();
        assert_eq!(folder.1.reload(&BTreeMap::new()), []);
        assert!(folder.1.accepted_pipelines().is_empty());
    }
}
