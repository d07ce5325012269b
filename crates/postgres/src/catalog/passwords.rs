//! Applies passwords from Secrets, but keeps a password that a user has changed by SQL.
//!
//! A Secret's password is applied only if it differs from the last applied password. If the Secret is
//! unchanged but the role has a different password, a user has set that password by SQL.
//!
//! A SCRAM verifier of the last applied password is stored in the database, so that it survives a failover.
//! It is stored as the password of a *marker role*, an extra role that cannot log in. Only superusers can
//! read it there. One transaction updates both the real role and its marker role. Statements must never
//! contain a cleartext password. Tested by `tests/servers/passwords.rs`.
//!
//! Every user could read a hash in a role's comment or setting, and `pg_dump` would include a table or fail
//! on it. A file or an annotation could be older or newer than the password after a crash.

use std::fmt;

use ring::rand::{SecureRandom as _, SystemRandom};

use crate::catalog::first_system::with_first_system;
use crate::catalog::roles::RolesError;
use crate::catalog::scram::Verifier;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, SqlError, column};
use crate::settings::SUPERUSER;

/// The marker roles for the superuser's Secret and for the application's Secret.
pub(crate) const MARKER_ROLES: [&str; 2] = ["matriarch_superuser_secret", "matriarch_app_secret"];

/// The salt of a marker role's verifier is the first system identifier plus this many random bytes.
const RANDOM_SALT_BYTES: usize = 8;

/// An account whose password comes from a Secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account<'a> {
    Superuser,
    /// The application's role, by its name.
    Application(&'a str),
}

impl<'a> Account<'a> {
    pub fn role(self) -> &'a str {
        match self {
            Self::Superuser => SUPERUSER,
            Self::Application(role) => role,
        }
    }

    fn marker(self) -> &'static str {
        let [superuser, application] = MARKER_ROLES;
        match self {
            Self::Superuser => superuser,
            Self::Application(_) => application,
        }
    }
}

/// Why a login with the Secret's password fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    #[error("the role was dropped or renamed")]
    NoRole,
    #[error("the role's password was removed by SQL")]
    NoPassword,
    /// The role has another password.
    #[error("the role's password was changed by SQL")]
    Changed,
    /// The password is stored as an MD5 hash, which SCRAM cannot use.
    #[error("the role's password was changed by SQL and is stored as an MD5 hash, which SCRAM refuses")]
    Md5,
    /// The password is correct, but `VALID UNTIL` has passed.
    #[error("the role's password has expired (VALID UNTIL)")]
    Expired,
}

/// An account's current password, and the last password that was applied from the account's Secret.
pub struct StoredPassword {
    role_exists: bool,
    password: Option<String>,
    expired: bool,
    marker_exists: bool,
    /// The verifier of the last password that was applied in this cluster.
    applied: Option<Verifier>,
    system_identifier: i64,
}

impl fmt::Debug for StoredPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredPassword(…)")
    }
}

impl StoredPassword {
    pub async fn read(session: &Session, account: Account<'_>) -> Result<Self, SqlError> {
        const WHAT: &str = "read a password";
        const QUERY: &str = with_first_system!(
            "SELECT system_identifier, role.oid IS NOT NULL, role.rolpassword,
                    coalesce(role.rolvaliduntil <= now(), false), marker.oid IS NOT NULL, marker.rolpassword
               FROM first_system
               LEFT JOIN pg_authid role ON role.rolname = $1::text::name
               LEFT JOIN pg_authid marker ON marker.rolname = $2::text::name"
        );
        let row = session.row(WHAT, QUERY, &[&account.role(), &account.marker()]).await?;
        let system_identifier: i64 = column(WHAT, &row, 0)?;
        let kept: Option<String> = column(WHAT, &row, 5)?;
        // `pg_dumpall` may have copied the marker role from another cluster. The salt then starts with that
        // cluster's system identifier, and the verifier is ignored.
        let of_this = |kept: &Verifier| kept.salt().starts_with(&system_identifier.to_be_bytes());
        Ok(Self {
            role_exists: column(WHAT, &row, 1)?,
            password: column(WHAT, &row, 2)?,
            expired: column(WHAT, &row, 3)?,
            marker_exists: column(WHAT, &row, 4)?,
            applied: kept.as_deref().and_then(Verifier::parse).filter(of_this),
            system_identifier,
        })
    }

    pub fn was_applied(&self) -> bool {
        self.applied.is_some()
    }

    pub fn differs_from_applied(&self, password: &str) -> bool {
        self.applied.as_ref().is_none_or(|applied| applied.accepts(password) != Some(true))
    }

    /// Whether [`apply`] would replace the role's password with `password`. On a standby, this means that the role
    /// still has a password that the primary has replaced.
    pub async fn is_outdated(&self, password: &str) -> bool {
        self.was_applied() && self.must_be_replaced(password).await && self.differs_from_applied(password)
    }

    /// Why a login with `password` would fail. `None` if the login would succeed or the outcome is unknown.
    pub async fn difference(&self, password: &str) -> Option<Difference> {
        match &self.password {
            _ if !self.role_exists => Some(Difference::NoRole),
            None => Some(Difference::NoPassword),
            Some(stored) if stored.starts_with("md5") => Some(Difference::Md5),
            Some(_) if self.accepts(password).await == Some(false) => Some(Difference::Changed),
            Some(_) => self.expired.then_some(Difference::Expired),
        }
    }

    /// Whether `password` is the role's password; `None` if unknown. The hash is computed on a blocking
    /// thread, so that it does not delay the agent's announcements to its peers.
    async fn accepts(&self, password: &str) -> Option<bool> {
        let Some(stored) = self.password.as_deref().and_then(Verifier::parse) else { return Some(false) };
        let password = password.to_owned();
        tokio::task::spawn_blocking(move || stored.accepts(&password)).await.ok().flatten()
    }

    /// Whether the role's password has to be replaced. The first time that a Secret is applied in this
    /// cluster, an existing password is kept, because a user may have set it by SQL.
    async fn must_be_replaced(&self, password: &str) -> bool {
        let may_be_changed_by_sql = self.applied.is_none() && self.password.is_some();
        self.role_exists && !may_be_changed_by_sql && self.accepts(password).await != Some(true)
    }
}

/// Applies the Secret's `password`, unless it is the last applied password. True if anything was written.
/// If the role already has a password, the first call in a cluster writes only the marker role.
pub async fn apply(session: &Session, account: Account<'_>, password: &str) -> Result<bool, RolesError> {
    let stored = StoredPassword::read(session, account).await?;
    if !stored.differs_from_applied(password) {
        return Ok(false);
    }
    let mut salt = stored.system_identifier.to_be_bytes().to_vec();
    let mut random = [0; RANDOM_SALT_BYTES];
    SystemRandom::new().fill(&mut random).map_err(|_| RolesError::Random)?;
    salt.extend(random);
    let marker = quote_identifier(account.marker())?;
    let kept = quote_literal(Verifier::salted(password, &salt).as_str())?;
    let verb = if stored.marker_exists { "ALTER" } else { "CREATE" };
    let mut statements = vec![format!("{verb} ROLE {marker} NOLOGIN PASSWORD {kept}")];
    if stored.must_be_replaced(password).await {
        let (role, verifier) = (quote_identifier(account.role())?, Verifier::new(password));
        statements.push(format!("ALTER ROLE {role} PASSWORD {}", quote_literal(verifier.as_str())?));
    }
    // Statements that are sent together are one transaction.
    session.secret_batch("set a password", &statements.join("; ")).await?;
    Ok(true)
}
