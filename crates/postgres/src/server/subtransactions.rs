//! Finds transactions with more subtransactions than a snapshot has room for (P29).
//!
//! While such a transaction is open, a restarted standby accepts no connections. Tested by
//! `tests/servers/rejecting_standby.rs`.

use crate::server::session::{Session, SqlError, column};

/// Describes up to four transactions that have too many subtransactions: PID, role and start time. On
/// PostgreSQL 15, which does not show subtransactions, it describes the oldest writing transaction instead.
pub async fn find_overflowed(session: &Session) -> Result<Vec<String>, SqlError> {
    const WHAT: &str = "find transactions with many savepoints";
    const SHOWN: &str = "\
SELECT a.pid, coalesce(a.usename, '')::text, date_trunc('second', a.xact_start)::text
  FROM pg_stat_get_backend_idset() AS id
 CROSS JOIN LATERAL pg_stat_get_backend_subxact(id) AS sub
  JOIN pg_stat_activity AS a ON a.pid = pg_stat_get_backend_pid(id)
 WHERE sub.subxact_overflowed AND a.xact_start IS NOT NULL ORDER BY a.xact_start LIMIT 4";
    const OLDEST: &str = "\
SELECT pid, coalesce(usename, '')::text, date_trunc('second', xact_start)::text FROM pg_stat_activity
 WHERE backend_xid IS NOT NULL AND xact_start IS NOT NULL ORDER BY xact_start LIMIT 1";
    let shown: bool =
        session.value(WHAT, "SELECT current_setting('server_version_num')::int >= 160000", &[]).await?;
    let mut found = Vec::new();
    for row in session.rows(WHAT, if shown { SHOWN } else { OLDEST }, &[]).await? {
        let (pid, role, since): (i32, String, String) =
            (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?, column(WHAT, &row, 2)?);
        found.push(format!("process {pid} of role {role}, open since {since}"));
    }
    Ok(found)
}
