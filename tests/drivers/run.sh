#!/bin/sh
# Connects with every driver as its documentation describes, and prints one tab-separated line for each:
# driver, way, outcome. The arguments are the ways to connect:
#   uri          the unchanged URI from the mounted Secret
#   keys         separate settings from the mounted Secret, with verified certificates
#   environment  only the Secret's keys as environment variables
#   pool         write through each driver's pool until the primary has changed. Prints for each pool:
#                  NAME first ok         after each writer's first write
#                  NAME pool ok N MS     N acknowledged writes; the slowest took MS ms, including retries
#                  NAME counted N        N rows are in the database
#   timeouts     write rows into timed_writes for ten minutes, directly and through the proxy. psycopg, pgjdbc
#                and pgx give each write one second. Prints for each attempt:
#                  WRITER N OUTCOME MS ERROR    the outcome is ok, error (any ERROR but 08007) or unknown
# With WITHOUT_RETRIES set, the first error ends a pool's writes.
# SECRET is the directory where the Secret is mounted. NODE_EXTRA_CA_CERTS must name its ca.crt.
set -eu
: "${SECRET:=/app}"
export SECRET
here=$(dirname "$0")
query='select ssl from pg_stat_ssl where pid = pg_backend_pid()'

key() { cat "$SECRET/$1"; }

with_psql() {
  case $way in
    uri) psql -XAtc "$query" "$(key uri)" && psql -XAtc "$query" "$(key libpq-uri)" ;;
    keys)
      PGPASSWORD=$(key password) PGSSLMODE=verify-full PGSSLROOTCERT=$SECRET/ca.crt \
        psql -XAtc "$query" -h "$(key host)" -p "$(key port)" -U "$(key username)" "$(key database)"
      ;;
    environment) psql -XAtc "$query" ;;
  esac
}

report_psql() {
  if output=$(with_psql 2>&1) && [ -n "$output" ] && ! echo "$output" | grep -qvx t; then
    outcome=ok
  else
    outcome=$(echo "without TLS, or failed: $output" | tr '\n\t' '  ')
  fi
  printf 'psql\t%s\t%s\n' "$way" "$outcome"
}

use_pools() {
  client() { psql -XAtqv ON_ERROR_STOP=1 -F "$(printf '\t')" "$(key libpq-uri)" "$@"; }
  client -c 'create table pool_writes (pool text, request text, primary key (pool, request))'
  PYTHONPATH=$here/python/packages python3 "$here/python/pools.py" &
  node "$here/node/pools.mjs" &
  "$here/go/drivers" pool &
  java -cp "$here/java:$here/java/*" Pools &
  "$here/rust/drivers" pool &
  wait
  client -c "select pool, 'counted', count(*) from pool_writes group by pool" -c 'drop table pool_writes'
}

use_timeouts() {
  PYTHONPATH=$here/python/packages python3 "$here/python/timeouts.py" &
  "$here/go/drivers" timeouts &
  java -cp "$here/java:$here/java/*" Timeouts &
  wait
}

for way in "$@"; do
  if [ "$way" = timeouts ]; then
    use_timeouts
    continue
  fi
  if [ "$way" = pool ]; then
    use_pools
    continue
  fi
  report_psql
  # A program that exits early prints no line for its drivers, so the caller must check for missing lines.
  PYTHONPATH=$here/python/packages python3 "$here/python/drivers.py" "$way" || true
  node "$here/node/drivers.mjs" "$way" || true
  "$here/go/drivers" "$way" || true
  java -cp "$here/java:$here/java/*" Drivers "$way" || true
  "$here/rust/drivers" "$way" || true
  php "$here/php/drivers.php" "$way" || true
  perl "$here/perl/drivers.pl" "$way" || true
done
