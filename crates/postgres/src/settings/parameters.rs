//! Reads a running server's parameters, lists those that wait for a restart, and checks whether PostgreSQL
//! accepts new values. Tested by `tests/servers/settings.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::command::controldata::{self, ControlDataError};
use crate::command::program::{PgProgram, ProgramError};
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::server::log_line::without_prefix;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};
use crate::settings::{SettingError, UserParameters};

/// The parameters whose new value needs a restart. `session` must have been opened after the last reload.
pub async fn pending_restart(session: &Session) -> Result<BTreeSet<String>, SqlError> {
    const WHAT: &str = "list parameters that wait for a restart";
    let query = "SELECT name FROM pg_settings WHERE pending_restart ORDER BY name";
    session.rows(WHAT, query, &[]).await?.iter().map(|row| column(WHAT, row, 0)).collect()
}

/// The current values of these parameters. Names that the server does not know are left out.
pub async fn in_use(session: &Session, names: &[&str]) -> Result<BTreeMap<String, String>, SqlError> {
    const WHAT: &str = "read parameters";
    let query = "SELECT name, current_setting(name) FROM pg_settings WHERE name = ANY ($1::text[])";
    let mut values = BTreeMap::new();
    for row in session.rows(WHAT, query, &[&names]).await? {
        values.insert(column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
    }
    Ok(values)
}

/// The values that these parameters have if no file sets them.
pub async fn built_in(session: &Session, names: &[&str]) -> Result<BTreeMap<String, String>, SqlError> {
    const WHAT: &str = "read the defaults of parameters";
    let query = "SELECT name, boot_val FROM pg_settings WHERE name = ANY ($1::text[])";
    let rows = session.rows(WHAT, query, &[&names]).await?;
    rows.iter().map(|row| Ok((column(WHAT, row, 0)?, column(WHAT, row, 1)?))).collect()
}

/// `max_slot_wal_keep_size` in bytes, or `None` if there is no limit.
pub async fn slot_retention(session: &Session) -> Result<Option<u64>, SqlError> {
    let query = "SELECT pg_size_bytes(current_setting('max_slot_wal_keep_size'))";
    let bytes: i64 = session.value("read how much WAL slots may keep", query, &[]).await?;
    Ok(u64::try_from(bytes).ok())
}

/// A role, database or subscription that sets `synchronous_commit` to a value below `on`. A failover can lose
/// its commits (P15).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoweredDurability {
    /// `None` if the setting applies to every role.
    pub role: Option<String>,
    /// `None` if the setting applies to every database.
    pub database: Option<String>,
    /// The name of a subscription in `database`, if the setting belongs to a subscription.
    pub subscription: Option<String>,
    /// The value of `synchronous_commit`, such as `off`, `local` or `remote_write`.
    pub value: String,
}

impl std::fmt::Display for LoweredDurability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(subscription) = &self.subscription {
            write!(f, "subscription {subscription:?} in ")?;
        }
        match (&self.role, &self.database) {
            (Some(role), Some(database)) => write!(f, "role {role:?} in database {database:?}")?,
            (Some(role), None) => write!(f, "role {role:?}")?,
            (None, Some(database)) => write!(f, "database {database:?}")?,
            (None, None) => f.write_str("every role in every database")?,
        }
        write!(f, ": synchronous_commit = {}", self.value)
    }
}

/// Finds roles, databases and subscriptions that lower `synchronous_commit` (P15). It does not detect
/// sessions or SQL functions that lower the setting, although they can do so at any time. A subscription's `off`
/// does not count, because the commit guard raises it to `on`.
pub async fn lowered_synchronous_commit(session: &Session) -> Result<Vec<LoweredDurability>, SqlError> {
    const WHAT: &str = "find lowered durability";
    const QUERY: &str = "\
SELECT r.rolname::text, d.datname::text, NULL::text, substr(c, strpos(c, '=') + 1)
  FROM pg_db_role_setting AS s
  LEFT JOIN pg_roles AS r ON r.oid = s.setrole
  LEFT JOIN pg_database AS d ON d.oid = s.setdatabase,
       unnest(s.setconfig) AS c
 WHERE c ~* '^synchronous_commit=' AND c !~* '=(on|remote_apply|true|yes|1)$'
 UNION ALL
SELECT NULL::text, d.datname::text, s.subname::text, s.subsynccommit
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid
 WHERE s.subsynccommit ~* '^(local|remote_write)$'
 ORDER BY 1, 2, 3";
    let mut lowered = Vec::new();
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        let name =
            |index| column::<Option<RawText>>(WHAT, row, index).map(|name| name.map(|it| it.to_string()));
        lowered.push(LoweredDurability {
            role: name(0)?,
            database: name(1)?,
            subscription: name(2)?,
            value: column(WHAT, row, 3)?,
        });
    }
    Ok(lowered)
}

#[derive(Debug, thiserror::Error)]
pub enum ValidateError {
    #[error("cannot render the parameters to be checked")]
    Render(#[from] SettingError),
    #[error("cannot write the parameters to be checked")]
    Write(#[from] DurableError),
    #[error("cannot check the parameters with PostgreSQL")]
    Run(#[source] ProgramError),
    #[error("cannot read the size of WAL segments")]
    Segment(#[from] ControlDataError),
}

/// How thoroughly PostgreSQL checks the parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValidationExtent {
    /// PostgreSQL only parses the configuration file. A missing library goes unnoticed until the next start.
    File,
    /// PostgreSQL also loads `shared_preload_libraries`. The server must be stopped, and the data directory
    /// must not contain a stale `postmaster.pid`.
    Libraries,
}

impl ValidationExtent {
    /// The parameter that `postgres -C` is asked to print. Asking for `shared_memory_size` forces PostgreSQL
    /// to load the libraries, because the value depends on them.
    fn parameter_to_print(self) -> &'static str {
        match self {
            Self::File => "max_connections",
            Self::Libraries => "shared_memory_size",
        }
    }
}

/// Lets PostgreSQL check these parameters, without affecting a running server. Returns PostgreSQL's errors,
/// or an empty list if it accepts the parameters.
pub async fn validate(
    binaries: &Binaries,
    layout: &Layout,
    candidate: &UserParameters,
    extent: ValidationExtent,
    timeout: Duration,
) -> Result<Vec<String>, ValidateError> {
    let text = candidate.render(binaries.major())?;
    let path = layout.state_directory().join("candidate.conf");
    let file = path.clone();
    durable::run_off_thread(&path, move || durable::write(&file, text.as_bytes(), 0o600)).await?;
    let show = async |name: &str| show_parameter(binaries, layout, &path, name, timeout).await;
    if let Err(problems) = show(extent.parameter_to_print()).await? {
        return Ok(problems);
    }
    // A reload accepts any of the following values, although a later start or stream fails with some.
    let mut problems = Vec::new();
    for name in ["min_wal_size", "max_wal_size"].into_iter().filter(|name| candidate.get(name).is_some()) {
        let segment = controldata::read(binaries, &layout.data(), timeout).await?.segment;
        let least_mib = (2 * segment.bytes()) >> 20;
        if show(name).await?.is_ok_and(|mib| mib.parse().is_ok_and(|mib: u64| mib < least_mib)) {
            problems.push(format!(
                "{name} is below two WAL segments, so PostgreSQL could not start again; write at least {least_mib}MB"
            ));
        }
    }
    if candidate.get(LIBRARY_PATH).is_some()
        && show(LIBRARY_PATH).await?.is_ok_and(|it| !finds_own_modules(&it))
    {
        problems.push(format!(
            "{LIBRARY_PATH} does not lead to PostgreSQL's own modules, so no standby could connect again; begin it with $libdir"
        ));
    }
    Ok(problems)
}

const LIBRARY_PATH: &str = "dynamic_library_path";

/// PostgreSQL searches in order, and fails at the first directory that is empty or relative.
fn finds_own_modules(search_path: &str) -> bool {
    let is_valid = |directory: &&str| directory.starts_with('/') || directory.starts_with("$libdir");
    search_path.split(':').take_while(is_valid).any(|directory| {
        directory.trim_end_matches('/') == "$libdir"
            || Path::new(directory).join("libpqwalreceiver.so").exists()
    })
}

/// Returns the value that the file gives this parameter, in the parameter's unit, or PostgreSQL's errors.
async fn show_parameter(
    binaries: &Binaries,
    layout: &Layout,
    file: &Path,
    name: &str,
    timeout: Duration,
) -> Result<Result<String, Vec<String>>, ValidateError> {
    let mut problems = Vec::new();
    let finished = PgProgram::new(binaries.program("postgres"))
        .option("-D", layout.data())
        .option("-C", name)
        .arg(format!("--config-file={}", file.display()))
        .like_server()
        .run_any(timeout, |line| {
            // Skip PostgreSQL's closing summary, "configuration file ... contains errors".
            if !without_prefix(line).starts_with("configuration file") {
                problems.push(line.to_owned());
            }
        })
        .await
        .map_err(ValidateError::Run)?;
    if finished.status.success() {
        return Ok(Ok(String::from_utf8_lossy(&finished.stdout).trim().to_owned()));
    }
    if problems.is_empty() {
        problems.push(finished.stderr);
    }
    Ok(Err(problems))
}
