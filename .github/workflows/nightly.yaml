name: nightly
on:
  schedule: [{cron: "17 2 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  test-all:
    uses: ./.github/workflows/make.yaml
    with: {target: test-all}
  # This publishes nothing. It also fills the cache, because a tag can use only the caches of the main branch.
  release:
    uses: ./.github/workflows/make.yaml
    with: {target: release}
  advisories:
    uses: ./.github/workflows/make.yaml
    with: {target: advisories}
