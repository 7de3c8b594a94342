//! Tells `tailpost version` which commit a release build was made from.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = env!("CARGO_PKG_VERSION");
    match checked_out_commit() {
        Some(commit) => println!("cargo::rustc-env=VERSION_AND_COMMIT={version} ({commit})"),
        None => println!("cargo::rustc-env=VERSION_AND_COMMIT={version}"),
    }
}

/// Returns the commit of this clone, and tells cargo to ask again when it changes.
fn checked_out_commit() -> Option<String> {
    // A development build names no commit, or each commit would compile the program and all its tests again.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // Without a `.git` of its own, git would name the commit of a repository around this folder.
    if !is_release || !Path::new(".git").exists() {
        return None;
    }
    // Git adds a line to the log of HEAD at each commit and each checkout.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
