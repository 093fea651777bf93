name: Set up
description: Adds the tools that .ci/run and .ci/nightly expect to Rust's Debian image
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends iproute2
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version: "1.27"
        cache: false
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    - shell: bash
      run: |
        micromamba create --yes --quiet --prefix /opt/python --channel conda-forge python=3.15
        echo /opt/python/bin >>"$GITHUB_PATH"
