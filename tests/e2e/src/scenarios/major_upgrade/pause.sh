# The plain side of `bench upgrade`. The first argument names the function to run.
set -euo pipefail
cd /plain

# Runs in the old image.
copy_programs() {
    mkdir libraries
    cp -RL --parents /usr/{lib,share}/postgresql/"$PG_MAJOR" .
    ldd /usr/lib/postgresql/"$PG_MAJOR"/bin/postgres | awk '/=>/ {print $3}' | xargs cp -t libraries
}

# Each table has a primary key and a TOAST table. 512 rows take a megabyte.
fill() {
    for table in $(seq "$1"); do
        echo "CREATE TABLE t$table (id int PRIMARY KEY, filler text);
            INSERT INTO t$table SELECT generate_series(1, $2 * 512 / $1), repeat('x', 1900);
            VACUUM ANALYZE t$table;"
    done | psql -Xq -v ON_ERROR_STOP=1 "$3"
}

# Takes the numbers of tables and megabytes, and the cluster's URI.
compare() {
    fill "$@"
    # The old programs bring along only the libraries that this image lacks.
    for library in /usr/lib/*-linux-gnu/*.so*; do rm -f "libraries/${library##*/}"; done
    export LD_LIBRARY_PATH=/plain/libraries PGHOST=/plain
    old=$(echo /plain/usr/lib/postgresql/*/bin)
    "$old/initdb" --locale=C.UTF-8 --data-checksums old
    initdb --locale=C.UTF-8 --data-checksums new
    "$old/pg_ctl" start -D old -l log -o "-k /plain -h ''"
    createdb app
    fill "$1" "$2" app
    "$old/pg_ctl" stop -D old -t 600
    sync --file-system .
    began=$(date +%s%3N)
    pg_upgrade --link --old-bindir="$old" --old-datadir=old --new-datadir=new
    echo "milliseconds: $(($(date +%s%3N) - began))"
}

"$@"
