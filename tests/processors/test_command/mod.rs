//! `tailpost test` runs sample events through a pipeline file.

mod encodings;
mod real_databases;
mod schema_kinds;
mod without_servers;

use std::fs;

use tempfile::TempDir;

use crate::support::cli::program;

/// A user's directory with pipeline files and test files.
struct Project(TempDir);

impl Project {
    fn with_files(files: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self(folder)
    }

    fn with_tests(pipeline: &str, tests: &str) -> Self {
        Self::with_files(&[("p.yaml", pipeline), ("p.test.yaml", tests)])
    }

    fn read_tests(&self) -> String {
        fs::read_to_string(self.0.path().join("p.test.yaml")).unwrap()
    }

    /// Runs tailpost in the directory, without any variable. Checks its exit code, and that it prints these texts.
    #[track_caller]
    fn assert_run(&self, arguments: &str, code: i32, texts: &[&str]) {
        let mut command = assert_cmd::Command::new(program());
        let output = command
            .env_clear()
            .current_dir(&self.0)
            .args(arguments.split(' '))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        for text in texts {
            assert!(printed.contains(text), "no {text:?} in {printed}");
        }
    }
}
