# Builds and checks the packages of a tag, attests them, and attaches them to a draft release.
# See deploy/packages/README.md#publish-a-release.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  # Only a release needs the digests and the advisories. A local build works without them.
  inputs:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: .ci/pin-images --check
      - name: Check that Cargo.toml names this repository
        run: grep -Fx "repository = \"$GITHUB_SERVER_URL/$GITHUB_REPOSITORY\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: rustup default 1.100
      - name: Check the advisories, and fail if they cannot be fetched
        run: |
          source .ci/tools
          fetch_deny
          cargo-deny --locked check advisories

  linux:
    needs: inputs
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/nightly packages
        env:
          QUORATE_NIGHTLY_FULL: "1"
          QUORATE_MAINTAINER: ${{ vars.QUORATE_MAINTAINER }}
      - name: Check that the tag names the version
        run: test -f "target/packages/quorate-${GITHUB_REF_NAME#v}-image.tar"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: linux
          path: target/packages

  # The long checks run the binary of the archive, and not a build of their own.
  shipped:
    needs: linux
    strategy:
      fail-fast: false
      matrix:
        steps: [faults, transfers tests, memory costs, growth, clients, suites]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: linux
          path: target/packages
      - name: Install PostgreSQL for the test of Patroni
        if: contains(matrix.steps, 'clients')
        run: apt-get install -y -qq --no-install-recommends postgresql
      - run: tar -xf target/packages/quorate-*-x86_64-*.tar.gz -C /usr/local --strip-components=1
      - run: echo "$STEPS" | xargs .ci/nightly
        env:
          STEPS: ${{ matrix.steps }}
          QUORATE_BINARY: /usr/local/bin/quorate
          QUORATE_NIGHTLY_FULL: "1"
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ matrix.steps }}
          path: target/nightly
      - name: Print the comparison with etcd
        if: contains(matrix.steps, 'costs')
        run: QUORATE_TEST_ETCD=$PWD/target/etcd/etcd cargo bench -p quorate-e2e --bench beside_etcd
        env:
          QUORATE_BINARY: /usr/local/bin/quorate

  macos:
    needs: inputs
    runs-on: macos-15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: deploy/packages/build.py
      - run: deploy/packages/check.py
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: macos
          path: target/packages

  # This job runs no code of the build, so the build never holds the right to sign.
  attest:
    needs: [shipped, macos]
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
      - name: Merge the packages and their checksums
        run: |
          mkdir release
          cat linux/SHA256SUMS macos/SHA256SUMS >release/SHA256SUMS
          rm linux/SHA256SUMS macos/SHA256SUMS
          mv linux/* macos/* release
          cd release
          sha256sum --check --strict SHA256SUMS
      - uses: actions/attest@59d89421af93a897026c735860bf21b6eb4f7b26 # v4.1.0
        with:
          subject-path: release/**
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: release

  draft:
    needs: attest
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
