# Runs each stage of .ci/run as its own job. See `.ci/run --help`.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  stage:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        stage: [check, docs, model, client, test, lowest, deep, simulation, mutants, containers, chaos, demo]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build the previous release
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: Install micromamba, which provides Kubernetes and the other Python versions
        if: matrix.stage == 'client' || matrix.stage == 'containers'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Run the stage as root, to install packages and create namespaces
        run: sudo env "PATH=$PATH" .ci/run ${{ matrix.stage }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: log-${{ matrix.stage }}
          path: build/ci/*.log
