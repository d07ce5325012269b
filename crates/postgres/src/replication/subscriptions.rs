//! Lists the subscriptions into this server, and makes them wait for standbys (S10). Tested by `tests/agent`.

use crate::server::quoting::quote_identifier;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    pub database: String,
    pub name: String,
    pub is_enabled: bool,
    /// Whether it has `synchronous_commit = off`, which is the default.
    pub is_asynchronous: bool,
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
SELECT d.datname::text, s.subname::text, s.subenabled, s.subsynccommit ~* '^(off|false|no|0)$'
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid ORDER BY 1, 2";
    let mut subscriptions = Vec::new();
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        subscriptions.push(Subscription {
            database: column::<RawText>(WHAT, row, 0)?.to_string(),
            name: column::<RawText>(WHAT, row, 1)?.to_string(),
            is_enabled: column(WHAT, row, 2)?,
            is_asynchronous: column(WHAT, row, 3)?,
        });
    }
    Ok(subscriptions)
}

/// `session` must be in the subscription's database. A running worker adopts the value by itself.
pub async fn make_synchronous(session: &Session, name: &str) -> Result<(), SqlError> {
    const WHAT: &str = "make a subscription wait for standbys";
    let name = quote_identifier(name).map_err(|_| SqlError::Answer { what: WHAT, value: name.to_owned() })?;
    // The caller tries again, and has other work to do meanwhile.
    session.batch(WHAT, "SET lock_timeout = '500ms'").await?;
    session.batch(WHAT, &format!("ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)")).await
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
