//! Decides a login through the session proxy as PostgreSQL would at the client's own address.
//!
//! The checks, their order and their errors are PostgreSQL's: `pg_hba.conf`, the password with its expiry, and
//! only after a correct password the role's and the database's rights. Limits on connections, other than 0, are left to the
//! proxy's own login. `tests/servers/proxied_login.rs` compares each refusal with that of a direct login.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use parameters::hba::client::{Access, Client, access};

use crate::catalog::scram::Verifier;
use crate::catalog::scram::exchange::{Admission, Decoy, Exchange};
use crate::server::session::{Session, SqlError, column};

/// The agent takes back a `pg_hba.conf` with errors at once, so logins wait this long before they are refused.
const TIME_TO_CORRECT: Duration = Duration::from_secs(2);

const WHAT: &str = "read a role's right to log in";

/// Names arrive as bytes, because PostgreSQL compares those of a startup message without converting them.
/// `pg_has_role` cannot stand for `+group`, because it is true for every superuser. `dathasloginevt` is new in
/// PostgreSQL 17, and `reserved_connections` in 16. `pg_stat_activity` would compute far more than the counts need.
const QUERY: &str = "\
WITH RECURSIVE account AS (
    SELECT * FROM pg_authid WHERE rolname = convert_from($1, getdatabaseencoding())
), groups (oid) AS (
    SELECT oid FROM account UNION SELECT roleid FROM pg_auth_members JOIN groups ON member = groups.oid
)
SELECT current_setting('hba_file'),
       ARRAY(SELECT convert_to(rolname::text, getdatabaseencoding()) FROM groups JOIN pg_authid USING (oid)),
       CASE WHEN a.rolvaliduntil IS NULL OR a.rolvaliduntil >= now() THEN a.rolpassword END,
       coalesce(current_setting('scram_iterations', true), '4096')::bigint,
       coalesce(a.rolcanlogin, false),
       d.datallowconn,
       coalesce(has_database_privilege(a.oid, d.oid, 'CONNECT'), false),
       coalesce(a.rolconnlimit = 0 AND NOT a.rolsuper, false),
       coalesce(d.datconnlimit = 0 AND NOT a.rolsuper, false),
       hashtextextended(concat(
           (a.oid, a.rolsuper, a.rolinherit, a.rolconnlimit, d.oid, d.datdba, d.datconnlimit),
           ARRAY(SELECT m::text FROM pg_auth_members AS m JOIN groups ON member = groups.oid ORDER BY 1),
           ARRAY(SELECT s::text FROM pg_db_role_setting AS s
                  WHERE setdatabase IN (0, d.oid) AND setrole IN (0, a.oid) ORDER BY 1)), 0),
       coalesce((to_jsonb(d) -> 'dathasloginevt')::bool, false),
       coalesce(a.rolsuper, false),
       current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
           - coalesce(current_setting('reserved_connections', true)::int, 0) - used.of_server::int,
       nullif(a.rolconnlimit, -1) - used.of_role::int,
       nullif(d.datconnlimit, -1) - used.of_database::int
  FROM (VALUES (1)) AS one
  LEFT JOIN account AS a ON true
  LEFT JOIN pg_database AS d ON d.datname = convert_from($2, getdatabaseencoding()),
  LATERAL (SELECT count(*), count(*) FILTER (WHERE pg_stat_get_backend_userid(id) = a.oid),
                  count(*) FILTER (WHERE pg_stat_get_backend_dbid(id) = d.oid)
             FROM pg_stat_get_backend_idset() AS id
            WHERE pg_stat_get_backend_dbid(id) <> 0) AS used (of_server, of_role, of_database)";

#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub address: IpAddr,
    pub tls: bool,
    pub client_first_bare: &'a str,
    pub client_nonce: &'a str,
}

/// The error for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub sqlstate: &'static str,
    pub message: String,
    /// The client may be able to log in without the proxy.
    pub needs_direct_connection: bool,
}

impl Refusal {
    pub fn new(sqlstate: &'static str, message: String) -> Self {
        Self { sqlstate, message, needs_direct_connection: false }
    }
}

/// Every variant but `Refused` means that the login could not be judged.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("cannot read pg_hba.conf")]
    Read(#[from] std::io::Error),
    #[error("pg_hba.conf has errors or has just changed, so the server may apply other rules")]
    RulesNotInForce,
    #[error("no random numbers for a nonce")]
    Random,
}

/// Begins the logins to one server.
pub struct Logins {
    mock_nonce: Vec<u8>,
    /// The last `pg_hba.conf` in which the server found no error.
    valid_rules: Option<String>,
    /// Since when every look at the file has found errors.
    invalid_since: Option<Instant>,
}

/// A login that waits for the client's proof.
pub struct PendingLogin {
    user: String,
    exchange: Exchange,
    /// Only a client that knows the password may learn this.
    rights: Result<(), Refusal>,
    /// It changes with everything that PostgreSQL reads of a role and a database only at a login.
    pub rights_digest: i64,
    pub has_login_trigger: bool,
    /// The role may use connections that are reserved.
    pub is_privileged: bool,
    /// How many more connections the server, the role and the database allow. Workers count as connections.
    pub free_places: [Option<i32>; 3],
}

impl Logins {
    /// `mock_nonce` comes from [`crate::command::controldata::read_mock_nonce`].
    pub fn new(mock_nonce: Vec<u8>) -> Self {
        Self { mock_nonce, valid_rules: None, invalid_since: None }
    }

    pub async fn begin(
        &mut self,
        session: &Session,
        attempt: Attempt<'_>,
    ) -> Result<PendingLogin, LoginError> {
        let Attempt { user, database, address, tls, .. } = attempt;
        let row = match session.row(WHAT, QUERY, &[&user.as_bytes(), &database.as_bytes()]).await {
            Err(error) if error.code().is_some_and(|code| code.code().starts_with("22")) => {
                let why = "the name of the user or database is invalid in the server's encoding";
                return Err(Refusal::new("28000", why.to_owned()).into());
            }
            row => row?,
        };
        let groups: Vec<Vec<u8>> = column(WHAT, &row, 1)?;
        let rules = self.rules(session, &column::<String>(WHAT, &row, 0)?).await?;
        check_access(rules, &Client { user, database, address, tls, groups: &groups })?;

        let verifier = column::<Option<String>>(WHAT, &row, 2)?.as_deref().and_then(Verifier::parse);
        let iterations: i64 = column(WHAT, &row, 3)?;
        let iterations = (u32::try_from(iterations).ok().and_then(NonZeroU32::new))
            .ok_or_else(|| SqlError::Answer { what: WHAT, value: iterations.to_string() })?;
        let decoy = Decoy { user, nonce: &self.mock_nonce, iterations };
        let exchange =
            Exchange::begin(verifier.as_ref(), decoy, attempt.client_first_bare, attempt.client_nonce)
                .map_err(|_| LoginError::Random)?;
        let refuse = |sqlstate, message| Err(Refusal::new(sqlstate, message));
        let (may_log_in, may_connect) = (column(WHAT, &row, 4)?, column(WHAT, &row, 6)?);
        let rights = match (may_log_in, column::<Option<bool>>(WHAT, &row, 5)?, may_connect) {
            (false, _, _) => refuse("28000", format!("role \"{user}\" is not permitted to log in")),
            _ if column(WHAT, &row, 7)? => {
                refuse("53300", format!("too many connections for role \"{user}\""))
            }
            (_, None, _) => refuse("3D000", format!("database \"{database}\" does not exist")),
            (_, Some(false), _) => {
                refuse("55000", format!("database \"{database}\" is not currently accepting connections"))
            }
            (_, _, false) => refuse("42501", format!("permission denied for database \"{database}\"")),
            _ if column(WHAT, &row, 8)? => {
                refuse("53300", format!("too many connections for database \"{database}\""))
            }
            (true, Some(true), true) => Ok(()),
        };
        let (rights_digest, has_login_trigger) = (column(WHAT, &row, 9)?, column(WHAT, &row, 10)?);
        let is_privileged = column::<bool>(WHAT, &row, 11)?
            || groups.iter().any(|group| group == b"pg_use_reserved_connections");
        Ok(PendingLogin {
            user: user.to_owned(),
            exchange,
            rights,
            rights_digest,
            has_login_trigger,
            is_privileged,
            free_places: [column(WHAT, &row, 12)?, column(WHAT, &row, 13)?, column(WHAT, &row, 14)?],
        })
    }

    /// Reads `pg_hba.conf`. A server that finds an error in it keeps its former rules, which nothing shows.
    async fn rules(&mut self, session: &Session, path: &str) -> Result<&str, LoginError> {
        const HAS_ERRORS: &str =
            "SELECT EXISTS (SELECT FROM pg_hba_file_rules WHERE error IS NOT NULL OR type IS NULL)";
        let text = tokio::fs::read_to_string(path).await?;
        if self.valid_rules.as_ref() != Some(&text) {
            let has_errors: bool = session.value("find errors in pg_hba.conf", HAS_ERRORS, &[]).await?;
            if has_errors && self.invalid_since.get_or_insert_with(Instant::now).elapsed() > TIME_TO_CORRECT {
                let message = "pg_hba.conf has errors, so the proxy cannot tell who may log in".to_owned();
                return Err(Refusal { sqlstate: "57P03", message, needs_direct_connection: true }.into());
            }
            if has_errors || tokio::fs::read_to_string(path).await? != text {
                return Err(LoginError::RulesNotInForce);
            }
        }
        self.invalid_since = None;
        Ok(self.valid_rules.insert(text))
    }
}

impl PendingLogin {
    pub fn server_first(&self) -> &str {
        &self.exchange.server_first
    }

    /// Takes the parts of the client's final message. The caller has checked its channel binding.
    pub fn finish(self, without_proof: &str, nonce: &str, proof: &str) -> Result<Admission, Refusal> {
        let admission = self.exchange.finish(without_proof, nonce, proof).ok_or_else(|| {
            Refusal::new("28P01", format!("password authentication failed for user \"{}\"", self.user))
        })?;
        self.rights.map(|()| admission)
    }
}

fn check_access(rules: &str, client: &Client<'_>) -> Result<(), Refusal> {
    let (why, needs_direct_connection) = match access(rules, client) {
        Access::Password => return Ok(()),
        Access::Rejected => ("pg_hba.conf rejects connection", false),
        Access::NoLine => ("no pg_hba.conf entry", false),
        Access::OtherMethod => {
            ("the proxy does not support the method or options that pg_hba.conf has", true)
        }
        Access::Undecidable => {
            ("the proxy cannot evaluate a host name, samenet or a pattern that pg_hba.conf has", true)
        }
    };
    let Client { user, database, address, tls, .. } = client;
    let encryption = if *tls { "SSL encryption" } else { "no encryption" };
    let message =
        format!("{why} for host \"{address}\", user \"{user}\", database \"{database}\", {encryption}");
    Err(Refusal { sqlstate: "28000", message, needs_direct_connection })
}
