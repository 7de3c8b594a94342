//! Finds out which pipeline a file describes, without the file's secrets.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::environment::{Environment, OptionalSecrets};

/// A pipeline file and its `metadata.name`.
#[derive(Debug, Clone)]
pub struct NamedPipelineFile {
    pub name: String,
    pub path: PathBuf,
}

#[derive(Deserialize)]
struct FileHeading {
    kind: String,
    metadata: HeadingMetadata,
}

#[derive(Deserialize)]
struct HeadingMetadata {
    name: String,
}

/// Lists the pipelines in a file or directory, also those with invalid files. Other YAML files are left out.
pub fn list_files_with_pipeline_names(path: &Path, environment: impl Environment) -> Vec<NamedPipelineFile> {
    let environment = OptionalSecrets(environment);
    let name_file = |path: PathBuf| {
        let text = super::read_text(&path).ok()?;
        let loaded = super::load_text(&path, &text, &environment).ok();
        let name = loaded
            .map(|file| file.pipeline.name)
            .or_else(|| pipeline_name_in_invalid_file(&text))?;
        Some(NamedPipelineFile { name, path })
    };
    let files = super::list_pipeline_files(path).unwrap_or_default().into_iter();
    files.filter(|file| file.is_file()).filter_map(name_file).collect()
}

fn pipeline_name_in_invalid_file(text: &str) -> Option<String> {
    super::document::check_yaml_bracket_depth(text).ok()?;
    let heading: FileHeading = serde_yaml::from_str(super::strip_byte_order_mark(text)).ok()?;
    (heading.kind == "Pipeline").then_some(heading.metadata.name)
}
