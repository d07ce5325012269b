//! Asks the server whether it has read a damaged page. Its log is no evidence: any user can raise that error.

use crate::server::session::{Session, SqlError};

/// The Unix time of the last checksum failure since the postmaster's start.
pub async fn last_failure(session: &Session) -> Result<Option<i64>, SqlError> {
    let query = "SELECT extract(epoch FROM max(checksum_last_failure))::bigint FROM pg_stat_database
                  WHERE checksum_last_failure > pg_postmaster_start_time()";
    session.value("look for checksum failures", query, &[]).await
}
