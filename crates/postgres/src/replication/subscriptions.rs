//! Lists, disables and detaches the subscriptions into this server. Tested by `tests/agent`.

use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub database: String,
    pub name: String,
}

impl std::fmt::Display for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "subscription {:?} in database {:?}", self.name, self.database)
    }
}

/// The subscriptions of all databases.
pub async fn list_subscriptions(session: &Session) -> Result<Vec<Subscription>, SqlError> {
    const WHAT: &str = "list subscriptions";
    const QUERY: &str = "\
SELECT d.datname::text, s.subname::text
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid ORDER BY 1, 2";
    let mut subscriptions = Vec::new();
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        subscriptions.push(Subscription {
            database: column::<RawText>(WHAT, row, 0)?.to_string(),
            name: column::<RawText>(WHAT, row, 1)?.to_string(),
        });
    }
    Ok(subscriptions)
}

/// Disables the subscriptions of all databases. Running workers end by themselves.
pub async fn disable_all(session: &Session) -> Result<(), SqlError> {
    session
        .batch(
            "disable subscriptions",
            "UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled",
        )
        .await
}

/// Disables the subscriptions of all databases, and makes them forget their slots, whose names it returns.
/// PostgreSQL then refuses to enable them, and `DROP SUBSCRIPTION` leaves the publisher's slot alone.
pub async fn detach_all(session: &Session) -> Result<Vec<String>, SqlError> {
    const DETACH: &str = "\
WITH detached AS (
    UPDATE pg_catalog.pg_subscription AS s SET subenabled = false, subslotname = NULL
      FROM pg_catalog.pg_subscription AS former WHERE former.oid = s.oid AND former.subslotname IS NOT NULL
    RETURNING former.subslotname::text)
SELECT ARRAY(TABLE detached ORDER BY 1)";
    session.value("detach subscriptions from their slots", DETACH, &[]).await
}
