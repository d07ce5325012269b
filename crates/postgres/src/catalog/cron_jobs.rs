//! Deactivates the jobs of `pg_cron` in a copy of a cluster. Tested by `tests/agent`.

use std::time::Duration;

use crate::files::layout::Layout;
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum CronJobsError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Sql(#[from] SqlError),
}

/// Returns the IDs of the jobs that were active.
pub async fn deactivate_all(layout: &Layout) -> Result<Vec<i64>, CronJobsError> {
    const WHAT: &str = "deactivate the jobs of pg_cron";
    const DATABASES: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2)";
    const IS_INSTALLED: &str = "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron')";
    // The table's trigger tells a running launcher of the change. It fails unless the library is preloaded.
    const SKIP_TRIGGERS: &str = "
        SELECT set_config('session_replication_role', 'replica', false)
         WHERE NOT EXISTS (SELECT FROM pg_settings WHERE name = 'cron.database_name')";
    const DEACTIVATE: &str = "
        WITH stopped AS (UPDATE cron.job SET active = false WHERE active RETURNING jobid)
        SELECT ARRAY(TABLE stopped ORDER BY 1)";
    let databases: Vec<RawText> = Session::open(layout, TIMEOUT).await?.value(WHAT, DATABASES, &[]).await?;
    let mut jobs = Vec::new();
    for database in &databases {
        let session = match Session::open_unconverted(layout, database.as_ref(), TIMEOUT).await {
            // The launcher of the jobs cannot enter such a database either.
            Err(error) if error.lasting_refusal().is_some() => continue,
            other => other?,
        };
        if session.value::<bool>(WHAT, IS_INSTALLED, &[]).await? {
            session.batch(WHAT, SKIP_TRIGGERS).await?;
            jobs.extend(session.value::<Vec<i64>>(WHAT, DEACTIVATE, &[]).await?);
        }
    }
    Ok(jobs)
}
