# Checks Cargo.lock against the RustSec database. It also runs weekly, because advisories appear without a commit.
name: Advisories

on:
  push:
    branches: [main]
    paths: [Cargo.lock, .cargo/audit.toml]
  pull_request:
    paths: [Cargo.lock, .cargo/audit.toml]
  schedule:
    - cron: "17 5 * * 1"
  workflow_call:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo install --locked --version '^0.22' cargo-audit
      - run: cargo audit
