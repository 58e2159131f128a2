# Installs psgdsim on each system, runs the quick tests, and runs the main scenario in both modes.
name: platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    env:
      MPLBACKEND: Agg
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: constraints.txt
      - name: Install
        id: install
        run: python -m pip install -e ".[dev]" -c constraints.txt
      - name: Both modes give the same parameters
        run: python .ci/both_modes.py
      - name: Quick tests
        if: ${{ !cancelled() && steps.install.outcome == 'success' }}
        run: python -m pytest -n auto -m "not slow" --ignore=tests/external
