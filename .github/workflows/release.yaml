# Needs the repository variables REGISTRY_HOST and REGISTRY_PATH, and the secrets REGISTRY_USER and
# REGISTRY_PASSWORD.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yaml
  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/rig/go/cluster/go.mod
          cache: false
      - uses: docker/login-action@v3
        with:
          registry: ${{ vars.REGISTRY_HOST }}
          username: ${{ secrets.REGISTRY_USER }}
          password: ${{ secrets.REGISTRY_PASSWORD }}
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask release --registry "$REGISTRY" --tag "$GITHUB_REF_NAME" --github
        env:
          REGISTRY: ${{ vars.REGISTRY_HOST }}/${{ vars.REGISTRY_PATH }}
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
