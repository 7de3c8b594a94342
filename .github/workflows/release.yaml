name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}
jobs:
  test:
    uses: ./.github/workflows/make.yaml
    with: {target: test}
  release:
    uses: ./.github/workflows/make.yaml
    with: {target: release}
  publish:
    needs: [test, release]
    runs-on: ubuntu-latest
    permissions: {contents: write}
    steps:
      - uses: actions/download-artifact@v4
        with: {name: release}
      - name: The files must have the version of the tag
        run: ls "tailpost-${GITHUB_REF_NAME#v}-image.tar.gz" "tailpost-${GITHUB_REF_NAME#v}.tgz"
      - run: |
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes ./*
        env: {GH_TOKEN: "${{ github.token }}"}
