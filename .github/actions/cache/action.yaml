name: cache
description: Keeps the compiled dependencies and the downloaded servers from run to run.
inputs:
  name: {description: Jobs with the same name share one build., required: true}
runs:
  using: composite
  steps:
    - uses: actions/cache@v4
      with:
        path: |
          ${{ env.CARGO_HOME || '~/.cargo' }}/registry
          target/debug
          target/published
          target/*-linux-musl
        key: build-${{ inputs.name }}-${{ hashFiles('rust-toolchain.toml') }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
        # A release changes Cargo.lock, but can still use the compiled dependencies.
        restore-keys: build-${{ inputs.name }}-${{ hashFiles('rust-toolchain.toml') }}-
    # Not each folder has its server's version in its name, so an older entry does not fit.
    - if: env.TAILPOST_CACHE
      uses: actions/cache@v4
      with:
        path: ${{ env.TAILPOST_CACHE }}
        key: servers-${{ inputs.name }}-${{ hashFiles('tools/**') }}
