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
        apt-get install -y -qq --no-install-recommends iproute2 python3-venv
    - uses: actions/setup-go@v5
      with:
        go-version: "1.26"
        cache: false
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
