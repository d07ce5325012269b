//! Records which role or database belongs to which resource (PostgresRole or PostgresDatabase). This registry
//! is stored as JSON in the SQL comment (`COMMENT ON ROLE`) of a `NOLOGIN` role.
//!
//! That comment is replicated, and can change in the same transaction as the objects that it lists. We use
//! neither a table, which would show up in users' dumps, nor the objects' comments, which belong to users.
//!
//! `pg_dumpall` copies the comment to other clusters. To recognize such a copy, the registry stores its own
//! cluster's first system identifier. Every role can read the comment, so it must contain nothing that helps to
//! guess passwords offline.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::grants::granted_schemas::SchemaOids;
use super::role::closing::Standing;
use super::{Access, Attribute, Claim, DatabasesError, ObjectKind, Parameters};
use crate::catalog::first_system::with_first_system;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, column};

pub(crate) const REGISTRY_ROLE: &str = "matriarch_resources";

/// Maps each resource's UID to the role or database that belongs to it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Registry {
    system: String,
    objects: BTreeMap<String, RegistryEntry>,
    #[serde(skip)]
    role_exists: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a stored format")]
pub(super) struct RegistryEntry {
    pub(super) kind: ObjectKind,
    pub(super) name: String,
    /// The namespace of the resource, which may take the object back with another resource. `None` if the
    /// entry was written while a member ran an agent that loses this field when it writes the registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) namespace: Option<String>,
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
    /// The roles that were granted to this role because the resource asked for them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) member_of: BTreeSet<String>,
    /// Whether the role was given `CREATEDB` for the resource.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) createdb: bool,
    /// Whether the role was given `REPLICATION` for the resource.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) replication: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) createrole: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) bypassrls: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) noinherit: bool,
    /// The role's connection limit that was last applied for the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) connection_limit: Option<i32>,
    /// The parameters that were last applied. Every role can also read them in `pg_db_role_setting`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) parameters: Parameters,
    /// The name of the database's owner. It is stored for two reasons.
    ///
    /// The first is to revoke `grants`, which also cover the tables that the owner creates later. Suppose
    /// that the database gets a new owner. Revoking the rights on future tables then needs the old owner's
    /// name. So this field keeps the old name until the grants have been updated.
    ///
    /// The second is to recognize a new database. Suppose that a crash comes after `CREATE DATABASE`, but
    /// before `oid` is stored. The next attempt then recognizes the database by its name and this owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
    /// The rights that each role was granted on the tables of the database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) grants: BTreeMap<String, Access>,
    /// The schemas of each role in `grants`, unless that is just `public`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) grant_schemas: BTreeMap<String, BTreeSet<String>>,
    /// The roles that were granted `CONNECT` because they are in `grants`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) connecting: BTreeSet<String>,
    /// Whether `grants` were applied for an earlier resource. They are then applied once more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) inherited: bool,
    /// For each extension, the number of consecutive `CREATE EXTENSION` attempts that never finished. An
    /// unfinished attempt probably means that PostgreSQL crashed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) begun: BTreeMap<String, u8>,
    /// Whether the schema `extensions` was appended to the database's `search_path`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_set_search_path: bool,
    /// The generation of the resource whose rights were last applied, or that an agent has first seen. Agents before
    /// revision 5 lose this field and the following ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) generation: Option<i64>,
    /// The attributes for which the resource's `false` has been applied.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) denied: BTreeSet<Attribute>,
    /// The groups in `member_of` that were granted with `ADMIN OPTION`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) admin_of: BTreeSet<String>,
    /// The OIDs of the groups in `member_of`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) group_oids: BTreeMap<String, u32>,
    /// Whether `member_of` was granted outside the cluster's namespace, and so holds only for that team's groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_team_groups: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) schema_oids: Option<SchemaOids>,
    /// `None` for a database. Agents before revision 6 lose this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) standing: Option<Standing>,
}

/// The entry from which a refused resource may take rights away.
pub(super) struct HeldEntry {
    /// The UID under which the entry is stored.
    pub(super) uid: String,
    pub(super) entry: RegistryEntry,
    pub(super) is_edited: bool,
}

impl RegistryEntry {
    pub(super) fn new(kind: ObjectKind, name: &str, oid: Option<u32>) -> Self {
        Self { kind, name: name.to_owned(), oid, ..Self::default() }
    }

    /// Whether the resource has been edited. What an earlier agent has left unapplied does not count.
    pub(super) fn is_edited(&self, generation: Option<i64>) -> bool {
        self.generation.zip(generation).is_some_and(|(applied, wanted)| applied != wanted)
    }
}

impl Registry {
    /// Reads the registry. A registry that was restored from a dump of another cluster counts as empty.
    ///
    /// Fails if the comment cannot be parsed. If it counted as empty, a database that a user has dropped or
    /// renamed would be created again, and applications would write to the new, empty database.
    pub(super) async fn read(session: &Session) -> Result<Self, DatabasesError> {
        const WHAT: &str = "read which resource a role or database belongs to";
        const QUERY: &str = with_first_system!(
            "SELECT system_identifier::text, oid IS NOT NULL, shobj_description(oid, 'pg_authid')
               FROM first_system LEFT JOIN pg_authid ON rolname = $1::text::name"
        );
        let row = session.row(WHAT, QUERY, &[&REGISTRY_ROLE]).await?;
        let (system, role_exists): (String, bool) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        let text: Option<String> = column(WHAT, &row, 2)?;
        let kept = text.as_deref().map(serde_json::from_str::<Self>).transpose();
        let kept = kept.map_err(|_| DatabasesError::DamagedRegistry)?;
        let objects = kept.filter(|kept| kept.system == system).map(|kept| kept.objects);
        Ok(Self { system, objects: objects.unwrap_or_default(), role_exists })
    }

    pub(super) fn of(&self, uid: &str, kind: ObjectKind, name: &str) -> Option<&RegistryEntry> {
        self.objects.get(uid).filter(|entry| entry.kind == kind && entry.name == name)
    }

    /// The entry of an existing object, whichever resource it belongs to. An object that was renamed by SQL
    /// has an entry under its former name.
    pub(super) fn of_object(&self, kind: ObjectKind, name: &str, oid: u32) -> Option<&RegistryEntry> {
        self.holder_of(kind, name, oid).map(|(_, entry)| entry)
    }

    /// Like [`Self::of_object`], with the UID of the resource.
    pub(super) fn holder_of(
        &self,
        kind: ObjectKind,
        name: &str,
        oid: u32,
    ) -> Option<(&String, &RegistryEntry)> {
        let entries = self.objects.iter().filter(|(_, entry)| entry.kind == kind && entry.oid == Some(oid));
        entries.max_by_key(|(_, entry)| entry.name == name)
    }

    /// The OID of the object that belongs to the resource `uid`.
    pub(super) fn oid_of(&self, uid: &str) -> Option<u32> {
        self.objects.get(uid)?.oid
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &RegistryEntry> {
        self.objects.values()
    }

    /// The entry with this name. There is at most one.
    pub(super) fn of_name(&self, kind: ObjectKind, name: &str) -> Option<&RegistryEntry> {
        self.objects.values().find(|entry| entry.kind == kind && entry.name == name)
    }

    /// The entry of an existing object, if it is that of the claiming resource or of an earlier resource in the same
    /// namespace.
    pub(super) fn held_for(
        &self,
        claim: &Claim,
        kind: ObjectKind,
        name: &str,
        oid: u32,
    ) -> Option<HeldEntry> {
        let is_object =
            |entry: &RegistryEntry| entry.kind == kind && entry.name == name && entry.oid == Some(oid);
        let (uid, entry) = self.objects.iter().find(|(_, entry)| is_object(entry))?;
        let held = |is_edited| HeldEntry { uid: uid.clone(), entry: entry.clone(), is_edited };
        if *uid == claim.uid {
            return Some(held(entry.is_edited(claim.generation)));
        }
        let namespace = &claim.tenant.as_ref()?.namespace;
        (entry.namespace.as_ref() == Some(namespace)).then(|| held(entry.generation.is_some()))
    }

    /// The UIDs and entries of the roles that have joined `group` as a group of their team, which it no longer is.
    pub(super) fn members_in_other_teams(&self, group: &RegistryEntry) -> Vec<(String, RegistryEntry)> {
        let has_joined = |role: &RegistryEntry| role.group_oids.values().any(|oid| Some(*oid) == group.oid);
        let others =
            self.objects.iter().filter(|(_, role)| role.has_team_groups && role.namespace != group.namespace);
        others.filter(|(_, role)| has_joined(role)).map(|(uid, role)| (uid.clone(), role.clone())).collect()
    }

    /// The OIDs of the roles whose resources are not among `uids`.
    pub(super) fn roles_except(&self, uids: &BTreeSet<&str>) -> Vec<u32> {
        let others = self.objects.iter().filter(|(uid, _)| !uids.contains(uid.as_str()));
        others.filter(|(_, entry)| entry.kind == ObjectKind::Role).filter_map(|(_, role)| role.oid).collect()
    }

    /// The OIDs of the roles that belong to `namespace`.
    pub(super) fn roles_of(&self, namespace: &str) -> Vec<u32> {
        let roles = self.objects.values().filter(|entry| entry.kind == ObjectKind::Role);
        roles
            .filter(|role| role.namespace.as_deref() == Some(namespace))
            .filter_map(|role| role.oid)
            .collect()
    }

    /// Gives each entry without a namespace the one that `namespaces` has for its UID.
    pub(super) async fn add_namespaces(
        &mut self,
        session: &Session,
        namespaces: &BTreeMap<String, String>,
    ) -> Result<(), DatabasesError> {
        let mut changed = false;
        for (uid, entry) in self.objects.iter_mut().filter(|(_, entry)| entry.namespace.is_none()) {
            entry.namespace = namespaces.get(uid).cloned();
            changed |= entry.namespace.is_some();
        }
        if changed { self.write(session).await } else { Ok(()) }
    }

    /// Gives each entry without a generation the one that `generations` has for its UID.
    pub(super) async fn add_generations(
        &mut self,
        session: &Session,
        generations: &BTreeMap<String, i64>,
    ) -> Result<(), DatabasesError> {
        let mut changed = false;
        for (uid, entry) in self.objects.iter_mut().filter(|(_, entry)| entry.generation.is_none()) {
            entry.generation = generations.get(uid).copied();
            changed |= entry.generation.is_some();
        }
        if changed { self.write(session).await } else { Ok(()) }
    }

    /// Records that the object in `entry` belongs to the resource `uid` and to no other resource. Writes the
    /// registry only if it has changed.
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

    /// Removes the entry of the resource `uid`. Writes the registry even if the entry is already gone,
    /// because the earlier commit that removed it may not have reached a standby. A standby that acknowledges
    /// the new write also has the earlier commit.
    pub(super) async fn forget(&mut self, session: &Session, uid: &str) -> Result<(), DatabasesError> {
        self.objects.remove(uid);
        if self.role_exists { self.write(session).await } else { Ok(()) }
    }

    async fn write(&mut self, session: &Session) -> Result<(), DatabasesError> {
        let role = quote_identifier(REGISTRY_ROLE)?;
        let text = quote_literal(&in_ascii(&serde_json::to_string(self).unwrap_or_default()))?;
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

/// Escapes all other characters of `json`, because the comment is read in databases of any encoding.
fn in_ascii(json: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_registry_is_written_back_unchanged() {
        for released in [
            include_str!("../../../../../tests/released/v2/databases/two-teams/registry.json"),
            include_str!("../../../../../tests/released/v3/databases/options/registry.json"),
            include_str!("../../../../../tests/released/v5/databases/schemas/registry.json"),
            include_str!("../../../../../tests/released/v6/databases/edited-rights/registry.json"),
        ] {
            let registry: Registry = serde_json::from_str(released).unwrap();
            assert_eq!(serde_json::to_string(&registry).unwrap(), released);
        }
    }
}
