#!/usr/bin/env bash
# Stands in for rustc on our own crates in the build for the tests: compiles them with Clippy's lints, and fails on a warning.
# A separate `cargo clippy` would analyse them and all their dependencies a second time.
# Another compiler than the pinned one has other warnings, and they must not stop the demo.
read -r _ version _ < <("$1" --version)
! grep -qF "\"$version\"" "${0%/*}/../rust-toolchain.toml" || set -- "$@" -D warnings
# The tests start these programs thousands of times. At a fixed address, a start need not adjust each pointer in them.
# The compiler loads a crate of macros as a shared library, which cannot have a fixed address.
[[ $OSTYPE != linux* || " $* " = *' --crate-type proc-macro '* ]] || set -- "$@" -C relocation-model=static
# Clippy sees all of the library's code in the build of the unit tests.
[[ " $* " != *' --crate-type lib '* ]] || exec "$@"
exec clippy-driver "$@"
