# Runs the default stages of .ci/run, and the tests on macOS and Windows. See `.ci/run --help`.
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
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests build the previous release
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Install Node.js, which runs the JavaScript examples
        uses: actions/setup-node@v7
        with:
          node-version: "26"
      - name: Allow user namespaces without root, as Debian does
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the stages, which drop root once the packages are installed
        run: sudo env "PATH=$PATH" .ci/run
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: build/ci/*.log

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v7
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
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Install the wheel into a virtual environment
        run: |
          python -m venv .venv
          .venv/Scripts/python -m pip wheel --no-deps --wheel-dir dist .
          .venv/Scripts/python -m pip install "$(echo dist/*.whl)[testing,top,web]" -r tests/windows/requirements.txt
      - run: .venv/Scripts/python -m pytest --confcutdir tests/windows -n 2 tests/windows
