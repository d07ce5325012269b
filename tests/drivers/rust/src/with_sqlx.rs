//! Connects with sqlx, using a URI, separate settings or libpq's environment variables.

use anyhow::Result;
use sqlx::postgres::{PgConnectOptions, PgPool, PgSslMode};

use crate::QUERY;
use crate::secret::{file, read};

pub(crate) async fn is_encrypted(way: &str) -> Result<bool> {
    let pool = match way {
        "uri" => PgPool::connect(&read("uri")?).await?,
        "keys" => {
            let options = PgConnectOptions::new()
                .host(&read("host")?)
                .port(read("port")?.parse()?)
                .database(&read("database")?)
                .username(&read("username")?)
                .password(&read("password")?)
                .ssl_mode(PgSslMode::VerifyFull)
                .ssl_root_cert(file("ca.crt")?);
            PgPool::connect_with(options).await?
        }
        _ => PgPool::connect_with(PgConnectOptions::new()).await?,
    };
    Ok(sqlx::query_scalar(QUERY).fetch_one(&pool).await?)
}
