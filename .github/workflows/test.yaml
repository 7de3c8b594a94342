name: test
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
jobs:
  test:
    uses: ./.github/workflows/make.yaml
    with: {target: test}
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/cache
        with: {name: macos}
      - run: brew install pkgconf openssl@3 postgresql@17 cargo-deny cargo-nextest shellcheck ruff mypy
      - run: rustup toolchain install
      - run: make demo
      - run: make check
