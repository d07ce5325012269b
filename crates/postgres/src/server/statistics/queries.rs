//! The queries for the statistics. A `float8` column is a metric, and any other column is a label.
//!
//! A query by database has the 200 most telling ones, which limits the number of series.

pub(super) struct Query {
    /// The metric's name is this, an underscore, and the name of the column.
    pub(super) prefix: &'static str,
    /// Whether the metrics are counters, except for [`BACKENDS`].
    pub(super) counts: bool,
    pub(super) sql: &'static str,
}

impl Query {
    pub(super) fn metric_name(&self, column: &str) -> String {
        format!("{}_{column}", self.prefix)
    }
}

pub(super) const BACKENDS: &str = "numbackends";

const fn gauges(prefix: &'static str, sql: &'static str) -> Query {
    Query { prefix, counts: false, sql }
}

const fn counters(prefix: &'static str, sql: &'static str) -> Query {
    Query { prefix, counts: true, sql }
}

pub(super) const COMMON: [Query; 8] = [
    // The time since the last replayed commit is a lag only while there is something left to replay.
    gauges(
        "pg",
        "SELECT current_setting('max_connections')::float8 AS settings_max_connections,
                extract(epoch FROM pg_postmaster_start_time())::float8 AS postmaster_start_time_seconds,
                pg_is_in_recovery()::int::float8 AS replication_is_replica,
                CASE WHEN NOT pg_is_in_recovery() THEN 0
                     WHEN NOT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming') THEN NULL
                     WHEN pg_last_wal_receive_lsn() <= pg_last_wal_replay_lsn() THEN 0
                     ELSE abs(extract(epoch FROM now() - pg_last_xact_replay_timestamp()))
                END::float8 AS replication_lag_seconds",
    ),
    counters(
        "pg_stat_database",
        "SELECT datid::text, datname, numbackends::float8, xact_commit::float8, xact_rollback::float8,
                blks_read::float8, blks_hit::float8, tup_returned::float8, tup_fetched::float8,
                tup_inserted::float8, tup_updated::float8, tup_deleted::float8, conflicts::float8,
                temp_files::float8, temp_bytes::float8, deadlocks::float8, blk_read_time, blk_write_time
           FROM pg_stat_database WHERE datname IS NOT NULL ORDER BY numbackends DESC, datid LIMIT 200",
    ),
    gauges(
        "pg_stat_activity",
        "SELECT datname, states.state, count(pid)::float8 AS count,
                greatest(max(extract(epoch FROM now() - xact_start)), 0)::float8 AS max_tx_duration
           FROM (SELECT datname FROM pg_stat_database WHERE datname IS NOT NULL
                  ORDER BY numbackends DESC, datid LIMIT 200) AS databases
          CROSS JOIN unnest(ARRAY['active', 'idle', 'idle in transaction', 'idle in transaction (aborted)',
                                  'fastpath function call', 'disabled']) AS states (state)
           LEFT JOIN (SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid())
                AS clients USING (datname, state)
          GROUP BY 1, 2",
    ),
    gauges(
        "pg_locks",
        "SELECT datname, mode, coalesce(held.count, 0)::float8 AS count
           FROM (SELECT datid, datname FROM pg_stat_database WHERE datname IS NOT NULL
                  ORDER BY numbackends DESC, datid LIMIT 200) AS databases
          CROSS JOIN unnest(ARRAY['accesssharelock', 'rowsharelock', 'rowexclusivelock', 'shareupdateexclusivelock',
                'sharelock', 'sharerowexclusivelock', 'exclusivelock', 'accessexclusivelock', 'sireadlock']) AS mode
           LEFT JOIN (SELECT database AS datid, lower(mode) AS mode, count(*) FROM pg_locks GROUP BY 1, 2)
                AS held USING (datid, mode)",
    ),
    // These are numbers of transactions, although `postgres_exporter` calls them seconds.
    gauges(
        "pg_database_wraparound",
        "SELECT datname, age(datfrozenxid)::float8 AS age_datfrozenxid_seconds,
                mxid_age(datminmxid)::float8 AS age_datminmxid_seconds
           FROM pg_database ORDER BY greatest(age(datfrozenxid), mxid_age(datminmxid)) DESC, oid LIMIT 200",
    ),
    gauges(
        "pg_stat_replication",
        "SELECT application_name, host(client_addr) AS client_addr, state,
                max(pg_current_wal_lsn() - replay_lsn)::float8 AS pg_wal_lsn_diff
           FROM pg_stat_replication WHERE NOT pg_is_in_recovery() GROUP BY 1, 2, 3 LIMIT 200",
    ),
    gauges(
        "pg_replication_slots",
        "SELECT slot_name, database, active::int::float8 AS active,
                (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END
                 - restart_lsn)::float8 AS pg_wal_lsn_diff
           FROM pg_replication_slots ORDER BY restart_lsn LIMIT 200",
    ),
    counters("pg_stat_archiver", "SELECT archived_count::float8, failed_count::float8 FROM pg_stat_archiver"),
];

/// This comes last, so that its timeout with very many files hides no other metric.
pub(super) const WAL_FILES: Query = gauges(
    "pg_wal",
    "SELECT count(*)::float8 AS segments, sum(size)::float8 AS size_bytes
       FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'",
);

/// Up to PostgreSQL 16.
pub(super) const BGWRITER: Query = counters(
    "pg_stat_bgwriter",
    "SELECT checkpoints_timed::float8 AS checkpoints_timed_total, checkpoints_req::float8 AS checkpoints_req_total,
            checkpoint_write_time AS checkpoint_write_time_total, checkpoint_sync_time AS checkpoint_sync_time_total,
            buffers_checkpoint::float8 AS buffers_checkpoint_total
       FROM pg_stat_bgwriter",
);

pub(super) const CHECKPOINTER: Query = counters(
    "pg_stat_checkpointer",
    "SELECT num_timed::float8 AS num_timed_total, num_requested::float8 AS num_requested_total,
            write_time AS write_time_total, sync_time AS sync_time_total, buffers_written::float8 AS buffers_written_total
       FROM pg_stat_checkpointer",
);

pub(super) const SIZES: Query = gauges(
    "pg_database",
    "SELECT datname, pg_database_size(oid)::float8 AS size_bytes
       FROM pg_database WHERE NOT pg_is_in_recovery() ORDER BY 2 DESC NULLS LAST LIMIT 200",
);
