#!/bin/sh
# run.sh SUITE ROUTE: runs the tests of a driver or of PostgreSQL, `direct`, through the `proxy` or its `pool`, and lists their outcomes.
# `cargo xtask test agent suites` starts it beside a new cluster, in namespaces that reach nothing else.
set -eu
export PGPORT="$TEST_PORT" PGUSER="$TEST_SUPERUSER" PGPASSWORD="$TEST_PASSWORD" PGDATABASE="$TEST_DATABASE"
export HOME=/tmp USER=postgres LANG=C.UTF-8 PYTHONPATH=/opt/suites/packages:/opt/drivers/python/packages
if [ "$2" = direct ]; then export PGHOST="$DIRECT_HOST"; else export PGHOST="$PROXY_HOST"; fi
cp -R "/opt/suites/$1" /tmp/suite
cd /tmp/suite
exec 2>&1

# The status of a suite says nothing here, because some of its tests fail on both routes.
case $1 in
pgx)
  psql --quiet --set ON_ERROR_STOP=1 --file testsetup/postgresql_setup.sql
  login="host=$PGHOST port=$PGPORT user=$PGUSER password=$PGPASSWORD dbname=$PGDATABASE"
  export PGX_TEST_DATABASE="$login sslmode=disable" PGX_TEST_TCP_CONN_STRING="$login sslmode=disable"
  export PGX_TEST_SCRAM_PASSWORD_CONN_STRING="$login sslmode=disable"
  export PGX_TEST_TLS_CONN_STRING="$login sslmode=require" PGX_TEST_SCRAM_PLUS_CONN_STRING="$login sslmode=require"
  unset PGHOST PGPORT PGUSER PGPASSWORD PGDATABASE
  for program in programs/*.test; do
    package=$(basename "$program" .test)
    echo "package $package"
    (if [ -d "$package" ]; then cd "$package"; fi; "/tmp/suite/$program" -test.v -test.parallel=4 -test.timeout=20m) || true
  done
  ;;
asyncpg)
  # Some of its tests name this database.
  export PGDATABASE=postgres
  timeout 1200 python3 -m unittest discover --verbose --buffer --start-directory tests --top-level-directory . || true
  ;;
psycopg2)
  psql --quiet --command 'CREATE EXTENSION hstore'
  PSYCOPG2_TESTDB=$PGDATABASE timeout 1200 python3 -m unittest --verbose --buffer tests.test_suite || true
  ;;
postgres)
  timeout 1200 ./pg_regress --bindir= --dlpath=/tmp/suite --schedule=parallel_schedule --max-connections=8 || true
  if [ -f regression.diffs ]; then sed 's/^/# /' regression.diffs; fi
  for test in $(./libpq_pipeline tests); do
    if timeout 30 ./libpq_pipeline -r 700 "$test" '' > pipeline.log 2>&1; then
      echo "ok 0 - pipeline.$test"
    else
      tail -n 5 pipeline.log | sed 's/^/# /'
      printf '\nnot ok 0 - pipeline.%s\n' "$test"
    fi
  done
  ;;
esac
grep -E 'WARN|ERROR|panicked' "$PROXY_LOG" || true
