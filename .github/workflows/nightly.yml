# Runs every stage of .ci/run, each night and on request. See `.ci/run --help`.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      - name: Install micromamba, which provides Kubernetes, some servers and Python for Windows
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: /opt/micromamba/micromamba # where every user can run it
      - name: Allow user namespaces without root, as Debian does
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the stages, which drop root once the packages are installed
        run: sudo env "PATH=$PATH" .ci/run all
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: build/ci/*.log
