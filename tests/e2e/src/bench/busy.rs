//! The load of a database in production: many tables, a full `pg_wal`, a steady rate of WAL, and a spread
//! checkpoint that is under way.

use serde_json::{Value, json};

/// Each table has 100 rows of 1 kB on half-empty pages, which is a quarter of a megabyte. The free space lets
/// updates stay on their page, so the database keeps its size.
const CREATE: &str = "DO $$ BEGIN
  FOR n IN 1..current_setting('busy.tables')::int LOOP
    CONTINUE WHEN to_regclass('busy' || n) IS NOT NULL;
    EXECUTE format('CREATE TABLE %I (k int PRIMARY KEY, v text) WITH (fillfactor = 50)', 'busy' || n);
    EXECUTE format('INSERT INTO %I SELECT k, repeat(md5(k::text), 31) FROM generate_series(1, 100) k', 'busy' || n);
    IF n % 100 = 0 THEN COMMIT; END IF;
  END LOOP;
END $$";

/// At 200 transactions a second, this writes about 8 MB of WAL a second.
const UPDATE: &str = "\\set n random(1, :tables)
\\set k random(1, 66)
UPDATE busy:n SET v = repeat(md5(random()::text), 31) WHERE k BETWEEN :k AND :k + 34";

/// Writes WAL at full speed until one checkpoint has ended and left spare files, and the next one has begun.
/// PostgreSQL begins one after `max_wal_size / (1 + checkpoint_completion_target)`.
const FILL: &str = "DO $$ DECLARE
  first pg_lsn := (pg_control_checkpoint()).redo_lsn;
  due numeric := pg_size_bytes(current_setting('max_wal_size')) / 1.9 + 32e6;
BEGIN
  FOR step IN 1..2000 LOOP
    PERFORM pg_logical_emit_message(true, 'fill', repeat('x', 4000000));
    COMMIT;
    IF (SELECT redo_lsn <> first AND pg_current_wal_lsn() - redo_lsn > due FROM pg_control_checkpoint()) THEN
      RETURN;
    END IF;
  END LOOP;
  RAISE 'no checkpoint has begun';
END $$";

/// Runs `pgbench` in a loop, because it exits when all its clients are disconnected.
pub(super) const SCRIPT: &str = r#"set -e
psql "$URI" --quiet --command="SET busy.tables = $TABLES" --command="$CREATE"
for run in $(seq 10000); do
  printf '%s\n' "$UPDATE" | pgbench --no-vacuum --client=8 --rate=200 --time=3600 --define=tables="$TABLES" \
    --file=- "$URI" >/dev/null 2>&1 || sleep 0.1
done &
psql "$URI" --quiet --command="$FILL"
echo progress: filled
wait"#;

/// The variables that [`SCRIPT`] needs besides the connection.
pub(super) fn variables(tables: u32) -> Vec<Value> {
    let tables = tables.to_string();
    let all = [("TABLES", tables.as_str()), ("CREATE", CREATE), ("UPDATE", UPDATE), ("FILL", FILL)];
    // Kubernetes reads `$$` as one `$`.
    all.iter().map(|(name, value)| json!({"name": name, "value": value.replace("$$", "$$$$")})).collect()
}
