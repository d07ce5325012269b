//! The attributes of a role that its resource switches on and off, such as `CREATEDB`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::catalog::databases::registry::RegistryEntry;
use crate::catalog::databases::{DatabasesError, RoleOptions, RoleSpec};
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError};

/// An attribute that a new role lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Attribute {
    Createdb,
    Replication,
    Createrole,
    Bypassrls,
    Noinherit,
}

impl Attribute {
    const ALL: [Self; 5] =
        [Self::Createdb, Self::Replication, Self::Createrole, Self::Bypassrls, Self::Noinherit];

    /// The keywords of `ALTER ROLE` that switch it on and off.
    pub(in crate::catalog::databases) const fn keywords(self) -> (&'static str, &'static str) {
        match self {
            Self::Createdb => ("CREATEDB", "NOCREATEDB"),
            Self::Replication => ("REPLICATION", "NOREPLICATION"),
            Self::Createrole => ("CREATEROLE", "NOCREATEROLE"),
            Self::Bypassrls => ("BYPASSRLS", "NOBYPASSRLS"),
            Self::Noinherit => ("NOINHERIT", "INHERIT"),
        }
    }

    fn is_wanted(self, options: &RoleOptions) -> bool {
        match self {
            Self::Createdb => options.createdb,
            Self::Replication => options.replication,
            Self::Createrole => options.createrole,
            Self::Bypassrls => options.bypassrls,
            Self::Noinherit => options.noinherit,
        }
    }

    fn in_entry(self, entry: &mut RegistryEntry) -> &mut bool {
        match self {
            Self::Createdb => &mut entry.createdb,
            Self::Replication => &mut entry.replication,
            Self::Createrole => &mut entry.createrole,
            Self::Bypassrls => &mut entry.bypassrls,
            Self::Noinherit => &mut entry.noinherit,
        }
    }
}

/// The attributes that the role has in PostgreSQL, whoever has given them.
pub(in crate::catalog::databases) async fn read_attributes(
    session: &Session,
    role: &str,
) -> Result<BTreeSet<Attribute>, SqlError> {
    const QUERY: &str =
        "SELECT (SELECT ARRAY[rolcreatedb, rolreplication, rolcreaterole, rolbypassrls, NOT rolinherit]
                                   FROM pg_roles WHERE rolname = $1::text::name)";
    let flags: Option<Vec<bool>> = session.value("read the attributes of a role", QUERY, &[&role]).await?;
    let all = Attribute::ALL.into_iter().zip(flags.unwrap_or_default());
    Ok(all.filter_map(|(attribute, is_set)| is_set.then_some(attribute)).collect())
}

/// Makes `before` say that the role has the attributes that the manifest denies, so that they are switched off once.
/// That waits for an edit, because earlier agents ignored `false`, and an application may rely on the attribute.
pub(super) async fn note_denied(
    session: &Session,
    role: &RoleSpec,
    before: &mut RegistryEntry,
    is_edited: bool,
) -> Result<(), SqlError> {
    let actual = read_attributes(session, &role.name).await?;
    before.denied.retain(|attribute| role.options.denied.contains(attribute));
    for attribute in &role.options.denied - &before.denied {
        let has_it = actual.contains(&attribute);
        if is_edited || !has_it {
            *attribute.in_entry(before) |= has_it;
            before.denied.insert(attribute);
        }
    }
    Ok(())
}

/// Applies the attributes that differ between `entry` and the resource, and records them in `entry`.
pub(super) async fn update_attributes(
    session: &Session,
    role: &RoleSpec,
    entry: &mut RegistryEntry,
) -> Result<(), DatabasesError> {
    let mut changes = Vec::new();
    if entry.login.replace(role.login) != Some(role.login) {
        changes.push(if role.login { "LOGIN" } else { "NOLOGIN" }.to_owned());
    }
    for attribute in Attribute::ALL {
        let is_wanted = attribute.is_wanted(&role.options);
        if std::mem::replace(attribute.in_entry(entry), is_wanted) != is_wanted {
            let (on, off) = attribute.keywords();
            changes.push(if is_wanted { on } else { off }.to_owned());
        }
    }
    let limit = role.options.connection_limit;
    if std::mem::replace(&mut entry.connection_limit, limit) != limit {
        changes.push(format!("CONNECTION LIMIT {}", limit.unwrap_or(-1)));
    }
    if !changes.is_empty() {
        let alter = format!("ALTER ROLE {} {}", quote_identifier(&role.name)?, changes.join(" "));
        session.batch("change the attributes of a role", &alter).await?;
    }
    Ok(())
}
