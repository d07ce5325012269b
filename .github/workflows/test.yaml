name: Test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
env:
  # The version of the Dockerfile. A newer one may bring new lints.
  RUSTUP_TOOLCHAIN: "1.100.1"
  CARGO_INCREMENTAL: "0"
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/rig/go/cluster/go.mod
          cache: false
      # Some tests mount small volumes in a user namespace, which Ubuntu denies by default.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask test
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask ci
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask tidy --advisories
