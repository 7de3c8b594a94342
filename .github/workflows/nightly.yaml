name: nightly
on:
  schedule: [{cron: "17 2 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  test-all:
    uses: ./.github/workflows/make.yaml
    with: {target: test-all}
  advisories:
    uses: ./.github/workflows/make.yaml
    with: {target: advisories}
