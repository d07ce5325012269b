//! Reads back what the test client's writers stored: rows, transfers between accounts, and appends to lists.
//! Each function reads one snapshot. A writer numbers its attempts, and stores the number as `n` in each row.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::attempt::{Workload, WriterIdentity};
use crate::session::{ClientSession, SqlParameter};
use crate::verdict::appends::StoredAppend;
use crate::verdict::transfers::{Ledger, StoredTransfer};
use crate::workload::{INITIAL_BALANCE, Transfer};

/// Returns how many rows the writer has in the database for each attempt number.
pub(crate) async fn counted(
    session: &ClientSession,
    identity: &WriterIdentity,
) -> Result<BTreeMap<i64, i64>> {
    let suffix = if identity.workload == Workload::Deletes { "_deletes" } else { "" };
    let sql = format!("SELECT n, count(*) FROM {}{suffix} WHERE writer = $1 GROUP BY n", identity.table);
    let rows = query(session, &sql, &[(&identity.writer, Type::TEXT)]).await?;
    rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
}

/// Returns the writer's stored transfers, keyed by attempt number.
pub(crate) async fn transfers(
    session: &ClientSession,
    identity: &WriterIdentity,
) -> Result<BTreeMap<i64, StoredTransfer>> {
    let sql = format!(
        "SELECT n, min(source), min(target), min(amount), count(*) FROM {}_transfers WHERE writer = $1 GROUP BY n",
        identity.table
    );
    let rows = query(session, &sql, &[(&identity.writer, Type::TEXT)]).await?;
    let found = |row: &Row| {
        let what = Transfer { source: row.try_get(1)?, target: row.try_get(2)?, amount: row.try_get(3)? };
        Ok((row.try_get(0)?, StoredTransfer { what, count: row.try_get(4)? }))
    };
    rows.iter().map(found).collect()
}

/// Sums all balances, and counts the accounts whose balance does not match the stored transfers.
pub(crate) async fn ledger(session: &ClientSession, table: &str) -> Result<Ledger> {
    let sql = format!(
        "SELECT count(*), coalesce(sum(balance), 0)::bigint, \
                count(*) FILTER (WHERE balance <> $1 + coalesce(moved.amount, 0)) \
         FROM {table}_accounts LEFT JOIN ( \
           SELECT id, sum(amount) AS amount FROM ( \
             SELECT source AS id, -amount AS amount FROM {table}_transfers \
             UNION ALL SELECT target, amount FROM {table}_transfers) AS each GROUP BY id \
         ) AS moved USING (id)"
    );
    let rows = query(session, &sql, &[(&INITIAL_BALANCE, Type::INT8)]).await?;
    let row = rows.first().context("no row")?;
    Ok(Ledger { accounts: row.try_get(0)?, sum: row.try_get(1)?, off: row.try_get(2)? })
}

/// Returns the length of each list, keyed by list ID, and all stored appends. `writers` maps a writer's name
/// to the index that identifies the writer in a `StoredAppend`.
pub(crate) async fn lists(
    session: &ClientSession,
    table: &str,
    writers: &BTreeMap<&str, usize>,
) -> Result<(BTreeMap<i32, i64>, Vec<StoredAppend>)> {
    // Use one statement to get one snapshot. The full join also returns lists without appends.
    let sql = format!(
        "SELECT l.id, l.length, a.position, a.writer, a.n \
         FROM {table}_lists AS l FULL JOIN {table}_appends AS a ON a.list = l.id"
    );
    let mut lengths = BTreeMap::new();
    let mut entries = Vec::new();
    for row in query(session, &sql, &[]).await? {
        let list: Option<i32> = row.try_get(0)?;
        if let (Some(list), Some(length)) = (list, row.try_get::<_, Option<i64>>(1)?) {
            lengths.insert(list, length);
        }
        let (Some(position), Some(writer), Some(n)) = (
            row.try_get::<_, Option<i64>>(2)?,
            row.try_get::<_, Option<&str>>(3)?,
            row.try_get::<_, Option<i64>>(4)?,
        ) else {
            continue;
        };
        let writer = writers.get(writer).copied();
        entries.push(StoredAppend { list: list.unwrap_or(-1), position, writer, n });
    }
    Ok((lengths, entries))
}

async fn query(session: &ClientSession, sql: &str, parameters: &[SqlParameter<'_>]) -> Result<Vec<Row>> {
    let answer = session.run(sql, parameters).await;
    answer.map_err(|failure| anyhow::anyhow!("{}", failure.text())).context("read what is there")
}
