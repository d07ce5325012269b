//! Finds and ends the processes that serve consumers of logical slots.

use std::time::Duration;

use crate::command::deadline::Deadline;
use crate::replication::standbys::member_of;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};
use crate::settings::NOBODY;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sender {
    pub pid: i32,
    pub role: String,
    pub application_name: String,
    pub is_logical: bool,
}

impl Sender {
    /// Whether `synchronous_standby_names` can match this walsender although it is no member's. PostgreSQL
    /// ignores case there.
    pub fn poses_as_member(&self) -> bool {
        let name = self.application_name.to_ascii_lowercase();
        name == NOBODY || (member_of(&name).is_some() && name != self.role)
    }

    pub async fn end(&self, session: &Session) -> Result<(), SqlError> {
        session.rows("end a walsender", "SELECT pg_terminate_backend($1)", &[&self.pid]).await.map(drop)
    }
}

/// Lists all walsenders that have logged in, the newest first.
pub async fn senders(session: &Session) -> Result<Vec<Sender>, SqlError> {
    const WHAT: &str = "list the consumers";
    const QUERY: &str = "\
SELECT pid, pg_get_userbyid(usesysid)::text, coalesce(application_name, ''), datid IS NOT NULL
  FROM pg_stat_get_activity(NULL)
 WHERE backend_type = 'walsender' AND usesysid IS NOT NULL ORDER BY backend_start DESC";
    let mut found = Vec::new();
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        found.push(Sender {
            pid: column(WHAT, row, 0)?,
            role: column::<RawText>(WHAT, row, 1)?.to_string(),
            application_name: column(WHAT, row, 2)?,
            is_logical: column(WHAT, row, 3)?,
        });
    }
    Ok(found)
}

pub async fn max_senders(session: &Session) -> Result<usize, SqlError> {
    const QUERY: &str = "SELECT current_setting('max_wal_senders')::int";
    let limit: i32 = session.value("read max_wal_senders", QUERY, &[]).await?;
    Ok(usize::try_from(limit).unwrap_or_default())
}

/// Ends every process that holds a logical slot now, and waits until they have let go. A running process reads a
/// new `synchronized_standby_slots` at an unknown time, but the next one starts with it.
///
/// A session whose commit waits for standbys is not awaited. It ends after that commit, and decodes nothing more.
pub async fn end_slot_holders(session: &Session, timeout: Duration) -> Result<(), SqlError> {
    const WHAT: &str = "end the consumers of logical slots";
    const END: &str = "\
WITH ended AS MATERIALIZED (
  SELECT active_pid, pg_terminate_backend(active_pid) FROM pg_replication_slots
   WHERE slot_type = 'logical' AND active AND ($1::int[] IS NULL OR active_pid = ANY ($1)))
SELECT active_pid FROM ended
 WHERE NOT EXISTS (SELECT FROM pg_stat_get_activity(active_pid) WHERE wait_event = 'SyncRep')";
    let deadline = Deadline::after(timeout);
    let mut left: Option<Vec<i32>> = None;
    // One signal only interrupts the write of a walsender whose consumer does not read.
    loop {
        let rows = session.rows(WHAT, END, &[&left]).await?;
        if rows.is_empty() {
            return Ok(());
        }
        if deadline.passed() {
            return Err(SqlError::Timeout { what: WHAT, timeout });
        }
        left = Some(rows.iter().map(|row| column(WHAT, row, 0)).collect::<Result<_, _>>()?);
        deadline.sleep(Duration::from_millis(5)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_name_in_any_case_needs_its_role() {
        const MEMBER: &str = "m_00000000000000ab";
        let poses = |role: &str, name: &str| {
            Sender { pid: 1, role: role.into(), application_name: name.into(), is_logical: true }
                .poses_as_member()
        };
        assert!(poses("cdc", MEMBER) && poses("cdc", "M_00000000000000AB") && poses("cdc", NOBODY));
        assert!(!poses(MEMBER, MEMBER) && !poses("cdc", "debezium"));
    }
}
