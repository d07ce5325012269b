# Needs the repository variables REGISTRY_HOST and REGISTRY_PATH, and the secrets REGISTRY_USER and
# REGISTRY_PASSWORD.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  RUSTUP_TOOLCHAIN: "1.100.1"
jobs:
  test:
    uses: ./.github/workflows/test.yaml
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: rustup target add x86_64-apple-darwin aarch64-apple-darwin
      - run: cargo build --locked --release --package kubectl-matriarch --target x86_64-apple-darwin --target aarch64-apple-darwin
      - uses: actions/upload-artifact@v7
        with:
          name: macos-plugin
          path: target/*-apple-darwin/release/kubectl-matriarch
          if-no-files-found: error
  release:
    needs: [test, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/rig/go/cluster/go.mod
          cache: false
      - uses: actions/download-artifact@v8
        with:
          name: macos-plugin
          path: target/macos
      - uses: docker/login-action@v4
        with:
          registry: ${{ vars.REGISTRY_HOST }}
          username: ${{ secrets.REGISTRY_USER }}
          password: ${{ secrets.REGISTRY_PASSWORD }}
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask release --registry "$REGISTRY" --tag "$GITHUB_REF_NAME" --github --macos-plugin target/macos --download-url "$DOWNLOADS"
        env:
          DOWNLOADS: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
          REGISTRY: ${{ vars.REGISTRY_HOST }}/${{ vars.REGISTRY_PATH }}
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
