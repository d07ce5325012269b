//! Runs read-only queries on a foreign server, and returns typed rows.

use std::path::PathBuf;
use std::time::Duration;

use postgres::command::program::PgProgram;
use postgres::server::quoting::{IdentifierError, quote_literal};
use postgres::steps::{self, StepKind};
use postgres::{Binaries, Major};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::psql::{Psql, plain_psql};
use super::same_server::{MOST_CONNECTIONS, PAUSE};
use super::{ForeignError, ForeignServer, PINNED};

const LOG_IN: &str = "log in";
const IDENTIFY: &str = "identify the server";
/// libpq tries each address of the host for 15 s.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(50);
/// Queries read only the catalog. Keepalives detect a lost server much earlier.
const QUERY_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs with the source's own search path, so every name is qualified.
const FACTS: &str = "SELECT pg_catalog.jsonb_build_object(
    'is_standby', pg_catalog.pg_is_in_recovery(), 'encoding', pg_catalog.getdatabaseencoding(),
    'is_linux', pg_catalog.textlike(pg_catalog.version(), '%linux%'),
    'marker', pg_catalog.current_setting('matriarch.has_options', true),
    'settings', ARRAY(SELECT s FROM (SELECT name, setting AS value, source FROM pg_catalog.pg_settings
                                      WHERE pg_catalog.texteq(context, 'user')) s));";

const RUN: &str = "SELECT pg_is_in_recovery() AS is_standby,
    extract(epoch FROM pg_postmaster_start_time())::text AS started_at";

/// Tells a server from the others behind the same host.
#[derive(Debug, Clone, Deserialize)]
struct ServerRun {
    is_standby: bool,
    started_at: String,
}

/// A parameter that any session may change, as the importing role finds it.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ServerSetting {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) source: String,
}

#[derive(Debug, Clone, Deserialize)]
struct ForeignFacts {
    is_standby: bool,
    is_linux: bool,
    encoding: String,
    marker: Option<String>,
    settings: Vec<ServerSetting>,
}

/// A database that has accepted a login, with the connection string that suits its server.
#[derive(Debug, Clone)]
pub(crate) struct ForeignDatabase {
    psql: PathBuf,
    conninfo: String,
    version_number: u32,
    facts: ForeignFacts,
    /// The server that all sessions must reach. `None` if any will do.
    server: Option<ServerRun>,
}

impl ForeignDatabase {
    pub(crate) async fn probe(
        server: &ForeignServer,
        binaries: &Binaries,
        database: &str,
    ) -> Result<Self, ForeignError> {
        let psql = binaries.program("psql");
        // A server refuses startup options that it does not know. psql learns the version without a statement,
        // which a timeout could cancel.
        let conninfo = server.conninfo(database, "SQL_ASCII", &[]);
        let version_number = ask_once(Psql::start(&psql, &conninfo)?, "\\echo :SERVER_VERSION_NUM").await?;
        let mut settings = disabled_timeouts(version_number);
        let conninfo = server.conninfo(database, "SQL_ASCII", &settings);
        let facts: ForeignFacts = ask_once(Psql::start(&psql, &conninfo)?, FACTS).await?;
        if facts.marker.is_none() {
            return Err(ForeignError::Pooler);
        }
        settings.push(PINNED);
        if version_number >= 140_000 && facts.is_linux {
            // Otherwise a session that waits for one lock keeps its others after its program was killed.
            settings.push("-c client_connection_check_interval=1000");
        }
        // The server cannot convert from `SQL_ASCII`, and would refuse to send a name that is not UTF-8.
        let client_encoding = if facts.encoding == "SQL_ASCII" { "SQL_ASCII" } else { "UTF8" };
        Ok(Self {
            psql,
            conninfo: server.conninfo(database, client_encoding, &settings),
            version_number,
            facts,
            server: None,
        })
    }

    /// This database on the server that answers now.
    pub(crate) async fn on_one_server(&self) -> Result<Self, ForeignError> {
        let mut session = self.log_in().await?;
        let server: ServerRun = session.row(IDENTIFY, RUN, &[]).await?;
        session.close().await;
        let facts = ForeignFacts { is_standby: server.is_standby, ..self.facts.clone() };
        Ok(Self { facts, server: Some(server), ..self.clone() })
    }

    pub(crate) async fn session(&self) -> Result<ForeignSession, ForeignError> {
        let Some(wanted) = &self.server else { return self.log_in().await };
        for _ in 0..MOST_CONNECTIONS {
            let mut session = self.log_in().await?;
            if session.row::<ServerRun>(IDENTIFY, RUN, &[]).await?.started_at == wanted.started_at {
                return Ok(session);
            }
            session.close().await;
            tokio::time::sleep(PAUSE).await;
        }
        Err(ForeignError::ServerLost)
    }

    async fn log_in(&self) -> Result<ForeignSession, ForeignError> {
        let mut psql = Psql::start(&self.psql, &self.conninfo)?;
        psql.ask(LOG_IN, "", LOGIN_TIMEOUT).await?;
        Ok(ForeignSession { psql, database: self.clone(), timeout: QUERY_TIMEOUT })
    }

    /// Unlike a session, it may reach another of the host's servers.
    pub(crate) fn psql(&self) -> PgProgram {
        plain_psql(&self.psql, &self.conninfo).named("psql on the source")
    }

    /// Whether the server can read a range of `ctid` without a scan of the whole table.
    pub(crate) fn has_range_scans(&self) -> bool {
        self.version_number >= 140_000
    }

    pub(crate) fn conninfo(&self) -> &str {
        &self.conninfo
    }

    pub(crate) fn settings(&self) -> &[ServerSetting] {
        &self.facts.settings
    }

    pub(crate) fn encoding(&self) -> &str {
        &self.facts.encoding
    }
}

fn disabled_timeouts(version_number: u32) -> Vec<&'static str> {
    let timeouts = [(140_000, "-c idle_session_timeout=0"), (170_000, "-c transaction_timeout=0")];
    timeouts.into_iter().filter(|(since, _)| version_number >= *since).map(|(_, option)| option).collect()
}

async fn ask_once<T: DeserializeOwned>(mut psql: Psql, command: &str) -> Result<T, ForeignError> {
    let lines = psql.ask(LOG_IN, command, LOGIN_TIMEOUT).await?;
    psql.close().await;
    parse(LOG_IN, &lines.concat())
}

/// Any error ends the session, and so does dropping it.
#[derive(Debug)]
pub(crate) struct ForeignSession {
    psql: Psql,
    database: ForeignDatabase,
    timeout: Duration,
}

impl ForeignSession {
    pub(crate) async fn open(
        server: &ForeignServer,
        binaries: &Binaries,
        database: &str,
    ) -> Result<Self, ForeignError> {
        ForeignDatabase::probe(server, binaries, database).await?.session().await
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(crate) fn major(&self) -> Major {
        Major(u16::try_from(self.version_number() / 10_000).unwrap_or(u16::MAX))
    }

    pub(crate) fn version_number(&self) -> u32 {
        self.database.version_number
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.database.facts.is_standby
    }

    /// Runs one `SELECT`. The fields of `T` are named after its columns. Parameters are scalars or arrays of them.
    pub(crate) async fn rows<T: DeserializeOwned>(
        &mut self,
        what: &'static str,
        sql: &'static str,
        parameters: &[Value],
    ) -> Result<Vec<T>, ForeignError> {
        let query = format!("SELECT to_jsonb(answer.*) FROM ({sql}\n) answer");
        let lines = self.run_prepared(what, &query, parameters, ";").await?;
        lines.iter().map(|line| parse(what, line)).collect()
    }

    /// Like [`Self::rows`], for exactly one row.
    pub(crate) async fn row<T: DeserializeOwned>(
        &mut self,
        what: &'static str,
        sql: &'static str,
        parameters: &[Value],
    ) -> Result<T, ForeignError> {
        let rows: Vec<T> = self.rows(what, sql, parameters).await?;
        let [row] = <[T; 1]>::try_from(rows).map_err(|_| ForeignError::Answer { what })?;
        Ok(row)
    }

    /// Runs one statement that returns nothing.
    pub(crate) async fn execute(
        &mut self,
        what: &'static str,
        sql: &'static str,
    ) -> Result<(), ForeignError> {
        self.psql.ask(what, &format!("{sql};"), self.timeout).await.map(drop)
    }

    /// Runs what `sql` returns in the column `statement` of its only row. The server thus quotes its own names.
    pub(crate) async fn execute_generated(
        &mut self,
        what: &'static str,
        sql: &'static str,
        parameters: &[Value],
    ) -> Result<(), ForeignError> {
        self.generated_rows::<Value>(what, sql, parameters, self.timeout).await.map(drop)
    }

    /// Like [`Self::execute_generated`], for a statement whose rows are JSON, and which may take `timeout`.
    pub(crate) async fn generated_rows<T: DeserializeOwned>(
        &mut self,
        what: &'static str,
        sql: &'static str,
        parameters: &[Value],
        timeout: Duration,
    ) -> Result<Vec<T>, ForeignError> {
        // Newer versions of psql lose the SQLSTATE of a statement that `\gexec` runs.
        self.run_prepared(what, sql, parameters, " \\gset").await?;
        let lines = self.psql.ask(what, ":statement;", timeout).await?;
        lines.iter().filter(|line| !line.is_empty()).map(|line| parse(what, line)).collect()
    }

    pub(crate) async fn close(self) {
        self.psql.close().await;
    }

    /// psql can bind parameters only since version 16, so they become the literals of an `EXECUTE`.
    async fn run_prepared(
        &mut self,
        what: &'static str,
        sql: &str,
        parameters: &[Value],
        terminator: &'static str,
    ) -> Result<Vec<String>, ForeignError> {
        let command = if parameters.is_empty() {
            format!("{sql}{terminator}")
        } else {
            let literals = parameters.iter().map(literal).collect::<Result<Vec<_>, _>>()?.join(", ");
            format!("DEALLOCATE ALL \\; PREPARE query AS {sql} \\; EXECUTE query({literals}){terminator}")
        };
        let lines = self.psql.ask(what, &command, self.timeout).await?;
        steps::report(StepKind::Statement, || what.to_owned());
        Ok(lines)
    }
}

fn parse<T: DeserializeOwned>(what: &'static str, line: &str) -> Result<T, ForeignError> {
    serde_json::from_str(line).map_err(|_| ForeignError::Answer { what })
}

fn literal(value: &Value) -> Result<String, IdentifierError> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match value {
        Value::Null => Ok("NULL".to_owned()),
        Value::Array(items) => {
            let quote = |item| format!("\"{}\"", text(item).replace('\\', "\\\\").replace('"', "\\\""));
            quote_literal(&format!("{{{}}}", items.iter().map(quote).collect::<Vec<_>>().join(",")))
        }
        scalar => quote_literal(&text(scalar)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parameter_stays_one_literal() {
        assert_eq!(literal(&json!(["a'b", "\",\\", 1])).unwrap(), r#"E'{"a''b","\\",\\\\","1"}'"#);
        assert_eq!(literal(&json!([])).unwrap(), "'{}'");
    }
}
