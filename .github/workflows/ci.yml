name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two also run the extended tier: every night, and on request before a release.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0
  CARGO_TERM_COLOR: never

jobs:
  gate:
    name: Linux, the gate
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      # The snapshots of compiler errors need this version of Rust.
      image: rust:1.100-bookworm
      # Tests kill processes, and an init process reaps them.
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run

  extended:
    name: Linux, extended tier
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The extended tier needs Debian.
      image: rust:1.100-bookworm
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades build released commits.
          fetch-depth: 0
      - run: rustup component add clippy
      - uses: Swatinem/rust-cache@v2
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./test.sh extended

  macos:
    name: macOS, basic tier
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup update stable
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked
