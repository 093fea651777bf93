name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      full:
        description: Run the whole lists and the full amounts
        type: boolean
        default: false
permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # Steps that share builds share a job. In a full run, they could exceed its six hours.
      - id: list
        run: echo "steps=$(.ci/nightly "$LIST" | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"
        env:
          LIST: ${{ inputs.full && '--list' || '--groups' }}

  step:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        steps: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - name: Install PostgreSQL for the test of Patroni
        if: contains(matrix.steps, 'clients')
        run: apt-get install -y -qq --no-install-recommends postgresql
      - run: echo "$STEPS" | xargs .ci/nightly
        env:
          STEPS: ${{ matrix.steps }}
          QUORATE_NIGHTLY_FULL: ${{ inputs.full && '1' || '0' }}
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ matrix.steps }}
          path: target/nightly
