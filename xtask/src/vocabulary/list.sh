#!/bin/sh
# Runs the query in $1 on a new server, inside the root file system of one major version.
set -eu
PATH=$MATRIARCH_POSTGRES:$PATH
initdb --no-sync --auth=trust --pgdata /tmp/data >/dev/null
pg_ctl start --silent --wait --pgdata /tmp/data --log /tmp/log --options '-k /tmp'
psql --host /tmp --no-psqlrc --no-align --tuples-only --field-separator ' ' --command "$1"
