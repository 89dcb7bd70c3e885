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
        stage: [check, docs, model, cost, test, slow, pythons, stall, windows, lowest, deep, simulation, mutants, containers, chaos, demo]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests build the previous release
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Install Node.js, which runs the JavaScript examples
        if: matrix.stage == 'slow' || matrix.stage == 'pythons'
        uses: actions/setup-node@v6
        with:
          node-version: "26"
      - name: Install micromamba, which provides Kubernetes and Python for Windows
        if: matrix.stage == 'containers' || matrix.stage == 'windows'
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: /opt/micromamba/micromamba # where every user can run it
      - name: Allow user namespaces without root, as Debian does
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the stage, which drops root once it has installed packages
        run: sudo env "PATH=$PATH" LESSOR_MUTANTS_EVERY=8 .ci/run ${{ matrix.stage }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: log-${{ matrix.stage }}
          path: build/ci/*.log

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: ulimit -Sn 256 && make run && make test && make slow

  windows:
    runs-on: windows-2025
    timeout-minutes: 20
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Install the wheel into a virtual environment
        run: |
          python -m venv .venv
          .venv/Scripts/python -m pip wheel --no-deps --wheel-dir dist .
          .venv/Scripts/python -m pip install "$(echo dist/*.whl)[testing,top,web]" -r tests/windows/requirements.txt
      - run: .venv/Scripts/python -m pytest --confcutdir tests/windows -n 2 tests/windows
