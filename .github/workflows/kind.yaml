# Follows docs/kind.md as a newcomer would, with Docker and the official images of Rust and PostgreSQL.
name: kind
on:
  push:
    branches: [main]
  pull_request:
  # Debian's packages and the official images change without a commit.
  schedule:
    - cron: "17 5 * * 1"
permissions:
  contents: read
jobs:
  kind:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: helm/kind-action@v1.14.0
        with:
          install_only: true
          # The action's default is older than what newcomers install.
          version: v0.33.0
      - uses: azure/setup-helm@v5
      - name: Run the commands of the manual
        run: |
          awk '/^```/ { inside = ($0 == "```sh"); next } inside' docs/kind.md > kind.sh
          bash -ex kind.sh
      - name: Keep a row through a failover
        run: |
          primary() { kubectl get pods -l matriarch.dev/cluster=pg,role=master -o name; }
          sql() { kubectl exec "$(primary)" -c postgres -- psql -U postgres -XqAtc "$1"; }
          kubectl wait postgrescluster/pg --for=jsonpath='{.status.readyInstances}'=3 --timeout=5m
          kubectl wait postgrescluster/pg --for=jsonpath='{.status.phase}'=Healthy --timeout=5m
          sql "SET timezone = 'US/Eastern'; CREATE TABLE kept AS SELECT 1 AS a"
          former=$(primary)
          kubectl delete "$former"
          for _ in $(seq 60); do
            [ "$(primary)" != "$former" ] && [ "$(sql 'INSERT INTO kept SELECT max(a) + 1 FROM kept RETURNING a')" -ge 2 ] && exit 0
            sleep 2
          done
          exit 1
      - name: Show what has happened
        if: failure()
        run: |
          kubectl describe postgresclusters,pods
          kubectl logs -l matriarch.dev/cluster=pg --all-containers --prefix --tail=200
