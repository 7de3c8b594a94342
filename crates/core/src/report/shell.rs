//! Writes the words of a command that a person copies into a shell.

use std::path::Path;

/// The arguments that name a pipeline and its state directory in a command.
pub fn pipeline_arguments(file_or_name: &Path, state_dir: &Path) -> String {
    let [pipeline, state_dir] = [file_or_name, state_dir].map(|path| quote_for_shell(&path.to_string_lossy()));
    format!("{pipeline} --state-dir {state_dir}")
}

pub fn quote_for_shell(word: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "_-./:=,@+".contains(char);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
