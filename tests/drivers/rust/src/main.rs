//! Checks that tokio-postgres and sqlx can connect. With the argument `pool`, the program writes through
//! sqlx's connection pool instead. See `tests/drivers/run.sh` for the usage.

mod pools;
mod secret;
mod with_sqlx;
mod with_tokio_postgres;

use anyhow::{Context, Result};

const QUERY: &str = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let way = std::env::args().nth(1).context("name the way to connect")?;
    if way == "pool" {
        let outcome = pools::write().await.map(|written| format!("ok\t{written}"));
        println!("sqlx\tpool\t{}", outcome.unwrap_or_else(|error| on_one_line(&error)));
        return Ok(());
    }
    if way != "environment" {
        // tokio-postgres does not read libpq's environment variables.
        report("tokio-postgres", &way, with_tokio_postgres::is_encrypted(&way).await);
    }
    report("sqlx", &way, with_sqlx::is_encrypted(&way).await);
    Ok(())
}

fn report(driver: &str, way: &str, outcome: Result<bool>) {
    let outcome = match outcome {
        Ok(true) => "ok".to_owned(),
        Ok(false) => "without TLS".to_owned(),
        Err(error) => on_one_line(&error),
    };
    println!("{driver}\t{way}\t{outcome}");
}

fn on_one_line(error: &anyhow::Error) -> String {
    format!("{error:#}").split_whitespace().collect::<Vec<_>>().join(" ")
}
