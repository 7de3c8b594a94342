//! Checks that a pipeline can write its audit log and its dispatch records at the configured paths.

use std::path::Path;

use tailpost_config::{DispatchOutputConfig, Pipeline};
use tailpost_core::report::finding::Finding;
use tailpost_state::disk::{PathRequirement, RequiredWritablePath};

use super::files::path_with_suffix;

/// Checks the paths of the audit log and the dispatch records, without creating any file.
pub fn check_audit_files(pipeline: &Pipeline, state_dir: &Path) -> Vec<Finding> {
    let audit_log = pipeline.audit.as_ref().map(|audit| RequiredWritablePath {
        what: "audit log",
        path: state_dir.join(&audit.path),
        opened_with: vec![path_with_suffix(&state_dir.join(&audit.path), "lock")],
        key: "`path` of spec.audit",
        // The audit log's directory must also take a lock file and the rotated files.
        needs: PathRequirement::FilesBeside,
    });
    let dispatches = match &pipeline.dispatches {
        Some(DispatchOutputConfig::File(path)) => Some(RequiredWritablePath {
            what: "dispatch records",
            path: state_dir.join(path),
            key: "`path` of spec.dispatches",
            needs: PathRequirement::FileAndFolder,
            opened_with: Vec::new(),
        }),
        Some(DispatchOutputConfig::Stdout | DispatchOutputConfig::Otlp { .. }) | None => None,
    };
    audit_log
        .iter()
        .chain(&dispatches)
        .map(RequiredWritablePath::check_access_and_space)
        .collect()
}
