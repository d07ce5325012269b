//! Writes through an sqlx pool while the primary changes. `tests/drivers/run.sh` describes the output.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use sqlx::postgres::PgPool;

use crate::secret::read;

const WRITERS: u32 = 4;
const AFTERWARDS: u32 = 50;
const BOUND: Duration = Duration::from_mins(3);
const RETRIED: [&str; 5] = ["25006", "28000", "57P01", "57P02", "57P03"];

/// Inserts a row with the driver's name (`$1`) and a unique request ID (`$2`). Returns the server's address.
const WRITE: &str = "with written as (insert into pool_writes values ($1, $2) on conflict do nothing) \
                     select host(inet_server_addr())";

/// Runs several writers until each has written to the new primary. Returns the number of writes and the
/// duration of the slowest write in milliseconds, separated by a tab.
pub(crate) async fn write() -> Result<String> {
    let pool = PgPool::connect(&read("uri")?).await?;
    let mut writers = Vec::new();
    for number in 0..WRITERS {
        writers.push(tokio::spawn(tokio::time::timeout(BOUND, write_until_another(pool.clone(), number))));
    }
    let (mut total, mut longest) = (0, Duration::ZERO);
    for writer in writers {
        let (written, pause) = writer.await?.context("no other server came")??;
        total += written;
        longest = longest.max(pause);
    }
    Ok(format!("{total}\t{}", longest.as_millis()))
}

async fn write_until_another(pool: PgPool, number: u32) -> Result<(u32, Duration)> {
    let (mut written, mut afterwards, mut longest) = (0, 0, Duration::ZERO);
    let mut first = None;
    let retries = std::env::var_os("WITHOUT_RETRIES").is_none();
    while afterwards < AFTERWARDS {
        let began = Instant::now();
        let server: String = loop {
            let request = format!("{number}-{written}");
            match sqlx::query_scalar(WRITE).bind("sqlx").bind(request).fetch_one(&pool).await {
                Ok(server) => break server,
                Err(error) if retries && is_retried(&error) => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Err(error) => return Err(error.into()),
            }
        };
        if first.is_none() {
            println!("sqlx\tfirst\tok");
        }
        let first = first.get_or_insert_with(|| server.clone());
        afterwards += u32::from(*first != server);
        written += 1;
        longest = longest.max(began.elapsed());
    }
    Ok((written, longest))
}

/// Whether `docs/connect.md` advises retrying this error on another connection.
fn is_retried(error: &sqlx::Error) -> bool {
    match error.as_database_error().and_then(sqlx::error::DatabaseError::code) {
        Some(code) => code.starts_with("08") || RETRIED.contains(&code.as_ref()),
        None => true,
    }
}
