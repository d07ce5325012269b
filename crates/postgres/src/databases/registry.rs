//! Records which role or database belongs to which resource (PostgresRole or PostgresDatabase). This registry
//! is JSON in the comment on a `NOLOGIN` role.
//!
//! A role's comment is replicated, and can change in the same transaction as the objects that it lists. Other
//! places do not fit: those objects' own comments belong to users, and a table would show up in users' dumps.
//! `pg_dumpall` copies the comment to other clusters, so the registry includes its own cluster's system
//! identifier. Every role can read the comment, so nothing in it may allow guessing passwords offline.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Access, DatabasesError, ObjectKind};
use crate::quoting::{quote_identifier, quote_literal};
use crate::scram::Verifier;
use crate::session::{Session, SqlError, column};

/// The role whose comment holds the registry.
pub(crate) const REGISTRY_ROLE: &str = "matriarch_resources";

/// The roles and databases that belong to resources, by the resource's UID.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Registry {
    system: String,
    objects: BTreeMap<String, RegistryEntry>,
    #[serde(skip)]
    role_exists: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RegistryEntry {
    pub(super) kind: ObjectKind,
    pub(super) name: String,
    /// `None` while a database is being created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) oid: Option<u32>,
    /// The value of `LOGIN` that was last applied for the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) login: Option<bool>,
    /// The salt of the last applied password. It is not secret, because the server sends it to every client
    /// that starts a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<String>,
    /// The memberships that were granted for the resource.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) member_of: BTreeSet<String>,
    /// The role that owned the database when `grants` were applied. It is recorded because the grants also
    /// cover the tables that this role creates later. While `grants` is empty, this field holds the owner
    /// that the resource asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
    /// The rights that were granted on the tables of the database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) grants: BTreeMap<String, Access>,
    /// For each extension, how many times in a row its creation began but never ended, probably because
    /// PostgreSQL crashed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) begun: BTreeMap<String, u8>,
}

impl RegistryEntry {
    pub(super) fn new(kind: ObjectKind, name: &str, oid: Option<u32>) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            oid,
            login: None,
            password: None,
            member_of: BTreeSet::new(),
            owner: None,
            grants: BTreeMap::new(),
            begun: BTreeMap::new(),
        }
    }
}

impl Registry {
    /// Reads the registry. A registry that was restored from a dump of another cluster counts as empty.
    pub(super) async fn read(session: &Session) -> Result<Self, SqlError> {
        const WHAT: &str = "read which resource a role or database belongs to";
        const QUERY: &str =
            "SELECT system_identifier::text, oid IS NOT NULL, shobj_description(oid, 'pg_authid')
                               FROM pg_control_system() LEFT JOIN pg_authid ON rolname = $1::text::name";
        let row = session.row(WHAT, QUERY, &[&REGISTRY_ROLE]).await?;
        let (system, role_exists): (String, bool) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        let text: Option<String> = column(WHAT, &row, 2)?;
        let kept = text.and_then(|text| serde_json::from_str::<Self>(&text).ok());
        let objects = kept.filter(|kept| kept.system == system).map(|kept| kept.objects);
        Ok(Self { system, objects: objects.unwrap_or_default(), role_exists })
    }

    /// The entry of a resource if its object has this kind and name.
    pub(super) fn of(&self, uid: &str, kind: ObjectKind, name: &str) -> Option<&RegistryEntry> {
        self.objects.get(uid).filter(|entry| entry.kind == kind && entry.name == name)
    }

    /// Whether the role's present password was set for a resource rather than by SQL.
    pub(super) fn is_password_from_resource(&self, oid: u32, stored: &str) -> bool {
        let salt = Verifier::parse(stored).map(|verifier| verifier.salt_text());
        let of_role = |entry: &&RegistryEntry| entry.kind == ObjectKind::Role && entry.oid == Some(oid);
        salt.is_some() && self.objects.values().filter(of_role).any(|entry| entry.password == salt)
    }

    /// Records that the object belongs to this resource and to no other. Writes only if that is a change.
    pub(super) async fn claim(
        &mut self,
        session: &Session,
        uid: &str,
        entry: RegistryEntry,
    ) -> Result<(), DatabasesError> {
        let entries_before = self.objects.len();
        self.objects.retain(|owner_uid, there| {
            owner_uid == uid || there.kind != entry.kind || there.name != entry.name
        });
        if entries_before == self.objects.len() && self.objects.get(uid) == Some(&entry) {
            return Ok(());
        }
        self.objects.insert(uid.to_owned(), entry);
        self.write(session).await
    }

    /// Records that the resource has no object. Writes even if the entry is already gone, because the commit
    /// that removed it may not have reached a standby. A standby that acknowledges the new write also has the
    /// earlier commit.
    pub(super) async fn forget(&mut self, session: &Session, uid: &str) -> Result<(), DatabasesError> {
        self.objects.remove(uid);
        if self.role_exists { self.write(session).await } else { Ok(()) }
    }

    async fn write(&mut self, session: &Session) -> Result<(), DatabasesError> {
        let role = quote_identifier(REGISTRY_ROLE)?;
        let text = quote_literal(&serde_json::to_string(self).unwrap_or_default())?;
        let make = if self.role_exists { String::new() } else { format!("CREATE ROLE {role} NOLOGIN; ") };
        session
            .batch(
                "record which resource an object belongs to",
                &format!("{make}COMMENT ON ROLE {role} IS {text}"),
            )
            .await?;
        self.role_exists = true;
        Ok(())
    }
}
