WITH clients AS (SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid())
SELECT json_build_object(
  'seconds', extract(epoch FROM clock_timestamp()),
  'commits', (SELECT sum(xact_commit) FROM pg_stat_database),
  'connections', (SELECT count(*) FROM clients),
  'maxConnections', current_setting('max_connections')::int,
  'active', (SELECT count(*) FROM clients WHERE state = 'active'),
  'waitingForLocks', (SELECT count(*) FROM clients WHERE wait_event_type = 'Lock'),
  'lagBytes', (
    SELECT max(greatest(pg_current_wal_flush_lsn() - replay_lsn, 0)) FROM pg_stat_replication WHERE replay_lsn IS NOT NULL
  ),
  'transactions', (
    SELECT coalesce(json_agg(oldest), '[]') FROM (
      SELECT pid, usename AS role, datname AS database, state, left(query, 300) AS query,
        floor(extract(epoch FROM clock_timestamp() - xact_start))::bigint AS seconds,
        CASE WHEN wait_event_type = 'Lock' THEN pg_blocking_pids(pid) ELSE '{}' END AS "blockedBy"
      FROM (SELECT * FROM clients WHERE xact_start IS NOT NULL ORDER BY xact_start LIMIT 30) AS open
    ) AS oldest
  )
)
