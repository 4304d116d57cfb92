name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: .ci/in-debian .ci/run

  slow:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: .ci/in-debian tests/run --long slow

  macos:
    strategy:
      matrix: {os: [macos-15, macos-15-intel]}
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.100
      - run: cargo build --locked -p minijob --no-default-features
      - run: cargo test --locked -p images
      # The template is checked in a child process, which starts differently on macOS.
      - run: target/debug/minijob validate examples/web.yml examples/nginx.yml

  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: .ci/advisories

  long:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        parts:
          - simulation model promises fleet
          - faults timings
          - instructions power-loss
          - matrix
          - databases
          - soak
          - peers compose dependencies
          - upgrade tutorial laptop
          - vm
          - vm-gate
          - release
          - fuzzing
          - benchmarks
    steps:
      - uses: actions/checkout@v4
      - run: .ci/in-debian tests/run --long ${{ matrix.parts }}

  release:
    if: github.ref_type == 'tag'
    needs: [gate, slow, macos, long]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: release/build "$GITHUB_REF_NAME"
      - run: release/publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
