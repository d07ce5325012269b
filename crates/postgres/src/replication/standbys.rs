//! Lists this server's walsenders and how far their standbys have flushed.
//!
//! A standby connects with `m_<incarnation>` as both its application name and its database role. A walsender
//! belongs to a member only if *both* names are that member's (I10). A position that `pg_stat_replication`
//! shows as NULL is unknown (P14). More tests are in `tests/servers/standby_names.rs`.

use ha::{Incarnation, Lsn};

use crate::server::session::{Session, SqlError, column, lsn_column};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalsenderRow {
    pub pid: i32,
    /// The role that the standby logged in as; `None` if PostgreSQL does not show it.
    pub role: Option<String>,
    pub application_name: String,
    /// `startup`, `catchup`, `streaming`, `backup`, `stopping`.
    pub state: String,
    /// The last position that was sent to the standby; `None` if unknown.
    pub sent: Option<Lsn>,
    /// The last position that the standby has flushed; `None` if unknown (P14).
    pub flushed: Option<Lsn>,
    /// The last position that the standby has replayed; `None` if unknown.
    pub replayed: Option<Lsn>,
    /// `replay_lag`; `None` if unknown, and while no WAL is written.
    pub replay_lag_millis: Option<u64>,
}

impl WalsenderRow {
    /// The member to which this walsender belongs, if role and application name agree (I10).
    pub fn member(&self) -> Option<Incarnation> {
        let member = member_of(&self.application_name)?;
        (self.role.as_deref() == Some(self.application_name.as_str())).then_some(member)
    }

    /// The reporting member or shadow to which this walsender belongs. It counts for no commit.
    pub fn passive_member(&self) -> Option<Incarnation> {
        let member = member_of(self.role.as_deref()?)?;
        (self.application_name == ha::types::passive_application_name(member)).then_some(member)
    }

    /// Whether the standby is streaming, as opposed to catching up or taking a base backup.
    pub fn is_streaming(&self) -> bool {
        self.state == "streaming"
    }

    pub fn sends_base_backup(&self) -> bool {
        self.state == "backup"
    }
}

/// Parses the incarnation from `m_<incarnation>`, which is a member's application name, slot name and role
/// name. `None` for any other name.
pub fn member_of(name: &str) -> Option<Incarnation> {
    let hex = name.strip_prefix("m_")?;
    let canonical = hex.len() == 16 && hex.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if canonical { hex.parse().ok() } else { None }
}

/// Lists all walsenders except the agent's own.
pub async fn walsenders(session: &Session) -> Result<Vec<WalsenderRow>, SqlError> {
    const WHAT: &str = "list the walsenders";
    const QUERY: &str = "\
SELECT pid, usename::text, application_name, state,
       sent_lsn::text, flush_lsn::text, replay_lsn::text, (extract(epoch FROM replay_lag) * 1000)::int8
  FROM pg_stat_replication WHERE application_name <> 'matriarch' ORDER BY pid";
    let mut found = Vec::new();
    for row in session.rows(WHAT, QUERY, &[]).await? {
        found.push(WalsenderRow {
            pid: column(WHAT, &row, 0)?,
            role: column(WHAT, &row, 1)?,
            application_name: column::<Option<String>>(WHAT, &row, 2)?.unwrap_or_default(),
            state: column::<Option<String>>(WHAT, &row, 3)?.unwrap_or_default(),
            sent: lsn_column(WHAT, &row, 4)?,
            flushed: lsn_column(WHAT, &row, 5)?,
            replayed: lsn_column(WHAT, &row, 6)?,
            replay_lag_millis: column::<Option<i64>>(WHAT, &row, 7)?
                .and_then(|millis| millis.try_into().ok()),
        });
    }
    Ok(found)
}

pub async fn is_commit_waiting(session: &Session) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep')";
    session.value("look for waiting commits", QUERY, &[]).await
}

/// Terminates every walsender with a member's application name, and returns their number. Use this to make a
/// new `synchronous_standby_names` take effect. A running walsender reloads the setting at an unknown time,
/// but a new walsender starts with the current value (§6).
pub async fn end_walsenders(session: &Session) -> Result<usize, SqlError> {
    let mut ended = 0;
    for walsender in walsenders(session).await? {
        if member_of(&walsender.application_name).is_some() {
            let end = "SELECT pg_terminate_backend($1)";
            session.value::<bool>("end a walsender", end, &[&walsender.pid]).await?;
            ended += 1;
        }
    }
    Ok(ended)
}

/// Terminates one walsender, and waits up to a second until it has released its slot.
pub async fn end_walsender(session: &Session, walsender: &WalsenderRow) -> Result<(), SqlError> {
    let end = "SELECT pg_terminate_backend($1, 1000)";
    session.value::<bool>("end a walsender", end, &[&walsender.pid]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn walsender(role: Option<&str>, application_name: &str) -> WalsenderRow {
        WalsenderRow {
            pid: 1,
            role: role.map(str::to_owned),
            application_name: application_name.to_owned(),
            state: "streaming".to_owned(),
            sent: None,
            flushed: None,
            replayed: None,
            replay_lag_millis: None,
        }
    }

    const M: &str = "m_00000000000000ab";

    #[test]
    fn i10_a_member_is_role_and_name_together() {
        let rows = [
            walsender(Some(M), M),
            walsender(Some("someone"), "m_00000000000000ac"),
            walsender(None, "m_00000000000000ad"),
            walsender(Some(M), "c_00000000000000ab"),
        ];
        let members: Vec<_> = rows.iter().map(WalsenderRow::member).collect();
        assert_eq!(members, [Some(Incarnation(0xAB)), None, None, None]);
        assert_eq!(member_of("M_00000000000000AB"), None);
        assert_eq!(member_of("m_ab"), None);
    }

    #[test]
    fn a_passive_member_is_recognised_but_counts_as_no_member() {
        let passive = walsender(Some(M), "s_00000000000000ab");
        assert_eq!((passive.member(), passive.passive_member()), (None, Some(Incarnation(0xAB))));
        for (role, name) in [(M, M), (M, "s_00000000000000ac"), ("someone", "s_00000000000000ab")] {
            assert_eq!(walsender(Some(role), name).passive_member(), None);
        }
    }
}
