# Builds the Dockerfile, and runs the documented commands of both compose stacks with Docker.
name: compose
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
jobs:
  compose:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: tools/compose-test.sh small --docker
      - run: tools/compose-test.sh large --docker
