#!/usr/bin/env bash
# The C compiler for build scripts that only read CC. Cargo sets TARGET, and cargo-zigbuild names a compiler for each target.
compiler=CC_${TARGET//-/_}
exec "${!compiler:-cc}" "$@"
