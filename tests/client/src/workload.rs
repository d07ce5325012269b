//! The test client's workloads and their SQL statements.
//!
//! Every write attempt inserts a row with the writer's name and the attempt's number. The subcommand `check`
//! later looks for that row to see whether the attempt took effect. The name and number deliberately have no
//! unique constraint, so that duplicates can be detected. Every insert returns the server's address and, if
//! available, its timeline. An attempt's data is computed from its number, so `check` knows what to expect.

mod prepare;

use tokio_postgres::Row;
use tokio_postgres::types::Type;

pub(crate) use prepare::prepare;

use crate::attempt::{ServerReply, Workload, WriterIdentity, column};
use crate::outcome::Failure;
use crate::session::{ClientSession, SqlParameter};

pub(crate) const INITIAL_BALANCE: i64 = 1000;
/// In [`Workload::Deletes`], attempt `n + KEPT_FOR` deletes row `n`.
pub(crate) const KEPT_FOR: i64 = 10;

const SERVER_ADDRESS: &str = "pg_catalog.host(pg_catalog.inet_server_addr()), pg_catalog.inet_server_port()";
/// SQL for the current timeline, which is the first eight hexadecimal digits of the WAL file's name.
const TIMELINE: &str = "('x' || pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), \
                        1, 8))::pg_catalog.bit(32)::int4";

/// How concurrent transfers are isolated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Isolation {
    /// Row locks, taken in the order of the account IDs.
    Locks,
    /// SERIALIZABLE, without explicit locks.
    Serializable,
}

/// The capabilities of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dialect {
    /// Whether the server can report its timeline.
    pub(crate) timeline: bool,
}

pub(crate) struct WriterStatements {
    identity: WriterIdentity,
    begin: String,
    lock: Option<String>,
    update: String,
    insert: String,
}

impl WriterStatements {
    pub(crate) fn new(identity: WriterIdentity, isolation: Isolation, dialect: Dialect) -> Self {
        let table = &identity.table;
        let timeline = if dialect.timeline { TIMELINE } else { "NULL::int4" };
        let answer = format!("{SERVER_ADDRESS}, {timeline}");
        let insert = match identity.workload {
            Workload::Rows => format!("INSERT INTO {table} (writer, n) VALUES ($1, $2) RETURNING {answer}"),
            Workload::Transfers => format!(
                "INSERT INTO {table}_transfers (writer, n, source, target, amount) VALUES ($1, $2, $3, $4, $5) \
                 RETURNING {answer}"
            ),
            Workload::Appends => format!(
                "WITH list AS (UPDATE {table}_lists SET length = length + 1 WHERE id = $3 RETURNING length) \
                 INSERT INTO {table}_appends (writer, n, list, position) SELECT $1, $2, $3, length FROM list \
                 RETURNING {answer}, position"
            ),
            Workload::Deletes => format!(
                "WITH old AS (DELETE FROM {table}_deletes WHERE writer = $1 AND n = $2 - {KEPT_FOR}) \
                 INSERT INTO {table}_deletes (writer, n) VALUES ($1, $2) RETURNING {answer}"
            ),
        };
        let level = match isolation {
            Isolation::Locks => "READ COMMITTED",
            Isolation::Serializable => "SERIALIZABLE",
        };
        Self {
            // Without this timeout, a client that is cut off would keep its locks until TCP times out.
            begin: format!(
                "BEGIN ISOLATION LEVEL {level}; SET LOCAL idle_in_transaction_session_timeout = '5s'"
            ),
            lock: (isolation == Isolation::Locks).then(|| {
                format!("SELECT id FROM {table}_accounts WHERE id IN ($1, $2) ORDER BY id FOR UPDATE")
            }),
            update: format!(
                "UPDATE {table}_accounts SET balance = balance + CASE id WHEN $1 THEN -$3 ELSE $3 END \
                 WHERE id IN ($1, $2)"
            ),
            insert,
            identity,
        }
    }

    pub(crate) async fn attempt(&self, session: &ClientSession, n: i64) -> Result<ServerReply, Failure> {
        let writer = &self.identity.writer;
        match self.identity.workload {
            Workload::Rows | Workload::Deletes => {
                answer(&session.run(&self.insert, &[(writer, Type::TEXT), (&n, Type::INT8)]).await?)
            }
            Workload::Appends => {
                let list = list(n, self.identity.size);
                let parameters: [SqlParameter<'_>; 3] =
                    [(writer, Type::TEXT), (&n, Type::INT8), (&list, Type::INT4)];
                answer(&session.run(&self.insert, &parameters).await?)
            }
            Workload::Transfers => self.transfer(session, n).await,
        }
    }

    async fn transfer(&self, session: &ClientSession, n: i64) -> Result<ServerReply, Failure> {
        let before = |failure| Failure::NotCommitted(Box::new(failure));
        let answer = self.transfer_until_commit(session, n).await.map_err(before)?;
        session.batch("COMMIT").await?;
        Ok(answer)
    }

    async fn transfer_until_commit(&self, session: &ClientSession, n: i64) -> Result<ServerReply, Failure> {
        let Transfer { source, target, amount } = transfer(n, self.identity.size);
        session.batch(&self.begin).await?;
        let parameters: [SqlParameter<'_>; 3] =
            [(&source, Type::INT4), (&target, Type::INT4), (&amount, Type::INT8)];
        if let Some(lock) = &self.lock {
            session.run(lock, parameters.get(..2).unwrap_or_default()).await?;
        }
        session.run(&self.update, &parameters).await?;
        let row: [SqlParameter<'_>; 5] = [
            (&self.identity.writer, Type::TEXT),
            (&n, Type::INT8),
            (&source, Type::INT4),
            (&target, Type::INT4),
            (&amount, Type::INT8),
        ];
        answer(&session.run(&self.insert, &row).await?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) source: i32,
    pub(crate) target: i32,
    pub(crate) amount: i64,
}

/// The transfer that attempt `n` makes. If `accounts` is less than 2, it counts as 2.
pub(crate) fn transfer(n: i64, accounts: i32) -> Transfer {
    let accounts = i64::from(accounts.max(2));
    let source = n.rem_euclid(accounts);
    let step = 1 + n.div_euclid(accounts).rem_euclid(accounts - 1);
    let small = |number: i64| i32::try_from(number).unwrap_or(0);
    Transfer {
        source: small(source),
        target: small((source + step) % accounts),
        amount: 1 + n.rem_euclid(97),
    }
}

/// The list to which attempt `n` appends.
pub(crate) fn list(n: i64, lists: i32) -> i32 {
    i32::try_from(n.rem_euclid(i64::from(lists.max(1)))).unwrap_or(0)
}

/// Parses the `RETURNING` row. Every workload writes a row, so an empty result is a failure.
fn answer(rows: &[Row]) -> Result<ServerReply, Failure> {
    let Some(row) = rows.first() else {
        return Err(Failure::NotSent(anyhow::anyhow!("the statement wrote no row")));
    };
    Ok(ServerReply {
        server: column::<&str>(row, 0).and_then(|text| text.parse().ok()),
        port: column::<i32>(row, 1).and_then(|port| u16::try_from(port).ok()),
        timeline: column(row, 2).map(i32::cast_unsigned),
        in_recovery: None,
        position: column(row, 3),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_transfer_has_two_accounts_and_an_amount() {
        for accounts in [2, 3, 16] {
            for n in 1..500 {
                let made = transfer(n, accounts);
                assert!(made.source != made.target && made.amount > 0, "{made:?}");
                assert!((0..accounts).contains(&made.source) && (0..accounts).contains(&made.target));
            }
        }
        assert_eq!((list(1, 8), list(16, 8)), (1, 0));
    }
}
