# Builds and checks the packages of a tag, and attaches them to a draft release.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: .ci/nightly packages
        env:
          QUORATE_NIGHTLY_FULL: "1"
          QUORATE_MAINTAINER: ${{ vars.QUORATE_MAINTAINER }}
      - name: Check that the tag names the version
        run: test -f "target/packages/quorate-${GITHUB_REF_NAME#v}-image.tar"
      - uses: actions/upload-artifact@v4
        with:
          name: linux
          path: target/packages

  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - run: deploy/packages/build.py
      - run: deploy/packages/check.py
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/packages

  draft:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
      - run: |
          cat linux/SHA256SUMS macos/SHA256SUMS >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." \
            SHA256SUMS linux/quorate* macos/quorate*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
