# Runs one target of the Makefile for the other workflows. It runs as root, so the set-up installs the missing packages.
name: make
on:
  workflow_call:
    inputs:
      target: {type: string, required: true}
permissions: {contents: read}
jobs:
  make:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The tests of the chart and of the packages start containers of their own.
    container: {image: "rust:1-bookworm", options: --init --privileged}
    # The servers do not run as root, so their programs must lie outside its home.
    env: {CARGO_HOME: /usr/local/cargo, TAILPOST_CACHE: /var/cache/tailpost}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/cache
        with: {name: "${{ inputs.target }}"}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: |
          git config --global --add safe.directory "$PWD"
          apt-get update -qq
          rustup toolchain install
      - run: make "$GOAL"
        env: {GOAL: "${{ inputs.target }}"}
      - if: inputs.target == 'release'
        uses: actions/upload-artifact@v4
        with: {name: release, path: target/dist, if-no-files-found: error}
