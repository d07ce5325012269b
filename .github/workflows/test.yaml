name: Test
on:
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/rig/go/cluster/go.mod
          cache: false
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask test
        env:
          CARGO_INCREMENTAL: "0"
