//! Draws the input of the operations, and checks afterwards that its rows are there.

use anyhow::{Result, ensure};
use api::names::{self, paths};
use serde::{Deserialize, Serialize};

use super::round::Round;
use crate::cluster::Cluster;
use crate::faults::exec_within;
use crate::steps::sql;
use crate::wait;

/// Succeeds only on a server that accepts writes.
pub(super) const FIRST_WRITE: &str =
    "CREATE TABLE IF NOT EXISTS written (); INSERT INTO written DEFAULT VALUES";

/// `data1` has 60 % of the bytes and two indexes. `data2` has 20 %, all in TOAST. The other tables share the rest at
/// random. Each table has a primary key and a TOAST table, and the rows compress to half their size.
const FILL: &str = "DO $$ DECLARE
  seed bigint := current_setting('bench.seed');
  bytes float := current_setting('bench.megabytes')::float * 1e6;
  tables int := current_setting('bench.tables');
  share float;
  hashes int;
BEGIN
  PERFORM setseed(seed / 2 ^ 32);
  FOR n IN 1..tables LOOP
    share := CASE n WHEN 1 THEN 0.6 WHEN 2 THEN 0.2 ELSE 0.4 * random() / (tables - 2) END;
    hashes := CASE n WHEN 2 THEN 128 ELSE 2 END;
    EXECUTE format('CREATE TABLE data%1$s (id bigint, account bigint, note text);
      ALTER TABLE data%1$s ALTER note SET STORAGE EXTERNAL', n);
    EXECUTE format($insert$INSERT INTO data%s SELECT id, hashint8extended(id, $1), (
        SELECT string_agg(encode(sha512(int8send($1) || int8send(id * 128 + part)), 'hex'), '')
        FROM generate_series(1, $2) part
      ) FROM generate_series(1, $3) id$insert$, n)
      USING seed * 10000 + n, hashes, ceil(bytes * share / (hashes * 132 + 85))::bigint;
    EXECUTE format('ALTER TABLE data%s ADD PRIMARY KEY (id)', n);
    IF n = 1 THEN CREATE INDEX ON data1 (account); END IF;
    IF n % 100 = 0 THEN COMMIT; END IF;
  END LOOP;
END $$";

/// Commits after each table, because one transaction cannot lock thousands.
const SUM: &str = "DO $$ DECLARE
  name text;
  part numeric;
  total numeric := 0;
BEGIN
  FOR name IN SELECT tablename FROM pg_tables WHERE tablename ~ '^data[0-9]+$' LOOP
    EXECUTE format('SELECT sum(abs(hashtext(note)::bigint # id)) FROM %I', name) INTO part;
    total := total + coalesce(part, 0);
    COMMIT;
  END LOOP;
  PERFORM set_config('bench.checksum', total::text, false);
END $$";
/// Prints one number that depends on every row.
pub(super) const CHECKSUM: [&str; 2] = [SUM, "SHOW bench.checksum"];

const STANDBYS_FOLLOW: &str =
    "SELECT coalesce(bool_and(pg_current_wal_lsn() - replay_lsn < 1e6), true) FROM pg_stat_replication";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Size {
    Small,
    Large,
}

impl Size {
    /// Turns an amount of the small input into that of this size.
    pub(super) fn scale(self, small: u32) -> u32 {
        match self {
            Self::Small => small,
            Self::Large => 10 * small,
        }
    }

    pub(super) fn megabytes(self) -> u32 {
        self.scale(150)
    }
}

/// The content of one database.
pub(super) struct Input {
    settings: String,
}

impl Input {
    /// All data in one database.
    pub(super) fn whole(round: &Round<'_>) -> Self {
        let size = round.conditions.size;
        Self::new(round, size.megabytes(), size.scale(20))
    }

    pub(super) fn new(round: &Round<'_>, megabytes: u32, tables: u32) -> Self {
        let seed = round.conditions.seed;
        let settings = format!(
            "SET bench.seed = {seed}; SET bench.megabytes = {megabytes}; SET bench.tables = {tables}"
        );
        Self { settings }
    }

    /// Ends with the work that autovacuum and a checkpoint would otherwise do during a measurement.
    pub(super) fn command<'a>(&'a self, database: &'a str) -> Vec<&'a str> {
        psql(database, &[self.settings.as_str(), FILL, "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT"])
    }

    /// Returns when the members have written the rows to their disks.
    pub(super) async fn load(
        &self,
        round: &Round<'_>,
        cluster: &Cluster,
        database: &'static str,
    ) -> Result<Rows> {
        let leader = cluster.leader(round.world).await?;
        run_in(round, cluster, &leader, &self.command(database)).await?;
        let checksum = run_in(round, cluster, &leader, &psql(database, &CHECKSUM)).await?;
        ensure!(
            checksum.parse::<u128>().is_ok_and(|sum| sum > 0),
            "the checksum of {database} is {checksum:?}"
        );
        flush_members(round, cluster).await?;
        Ok(Rows { database, checksum })
    }
}

/// Lets every member write what it has to its disk, so that an operation does not pay for the one before it.
pub(super) async fn flush_members(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    let (leader, checkpoint) = (cluster.leader(round.world).await?, psql("postgres", &["CHECKPOINT"]));
    run_in(round, cluster, &leader, &checkpoint).await?;
    let have_caught_up = async || {
        let follow = sql(round.world, cluster, STANDBYS_FOLLOW).await?;
        wait::when(follow == "t", || "a standby lags".to_owned())
    };
    round.until("the standbys have the rows", have_caught_up).await?;
    for member in cluster.snapshot(round.world).await?.members {
        run_in(round, cluster, &member.name, &checkpoint).await?;
    }
    run_in(round, cluster, &leader, &["sync", "--file-system", paths::PGDATA]).await.map(drop)
}

/// What was loaded into one database.
pub(super) struct Rows {
    database: &'static str,
    pub(super) checksum: String,
}

impl Rows {
    /// Fails unless the member with this ordinal has exactly these rows. Waits for a member that is being replaced.
    pub(super) async fn expect_on(&self, round: &Round<'_>, cluster: &Cluster, ordinal: u32) -> Result<()> {
        let (pod, command) = (names::pod(&cluster.name, ordinal), psql(self.database, &CHECKSUM));
        let read = async || run_in(round, cluster, &pod, &command).await.map(Ok);
        let found = round.until("the rows are read", read).await?;
        ensure!(found == self.checksum, "the database {} on {pod} has other rows than before", self.database);
        Ok(())
    }
}

/// The command that runs each statement by itself, as the superuser.
pub(super) fn psql<'a>(database: &'a str, statements: &[&'a str]) -> Vec<&'a str> {
    let mut command =
        vec!["psql", "-XqAt", "--username=postgres", "--set=ON_ERROR_STOP=1", "--dbname", database];
    command.extend(statements.iter().flat_map(|statement| ["-c", *statement]));
    command
}

/// Runs a command that may take as long as an operation.
pub(super) async fn run_in(
    round: &Round<'_>,
    cluster: &Cluster,
    pod: &str,
    command: &[&str],
) -> Result<String> {
    let output =
        Box::pin(exec_within(round.world, &cluster.namespace, pod, command, round.timeout())).await?;
    Ok(output.trim().to_owned())
}
