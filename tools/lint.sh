#!/usr/bin/env bash
# Stands in for rustc on our own crates: compiles them with Clippy's lints, and fails on a warning.
# A separate `cargo clippy` would analyse them and all their dependencies a second time.
exec clippy-driver "$@" -D warnings
