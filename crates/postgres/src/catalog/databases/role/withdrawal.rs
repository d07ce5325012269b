//! Takes away the rights that a refused PostgresRole no longer gives, so that no unrelated error preserves them.
//!
//! Tested by `tests/servers/databases/edits.rs` and `tests/servers/databases/series.rs`.

use std::collections::BTreeSet;

use super::attributes::{Attribute, note_denied};
use super::memberships::{held_groups, may_join};
use super::update_rights;
use crate::catalog::databases::parameters::ROLE;
use crate::catalog::databases::registry::{Registry, RegistryEntry};
use crate::catalog::databases::{
    DatabasesError, ExistingRole, ObjectKind, RoleOptions, RoleSpec, in_transaction,
};
use crate::server::session::Session;

/// Gives nothing, and does not take a role over.
pub async fn withdraw_from_role(session: &Session, role: &RoleSpec) -> Result<(), DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let Some(existing) = ExistingRole::read(session, &role.name).await? else { return Ok(()) };
        let Some(held) = registry.held_for(&role.claim, ObjectKind::Role, &role.name, existing.oid) else {
            return Ok(());
        };
        let mut entry = held.entry;
        let mut kept = as_applied(role, &entry);
        let groups = held_groups(session, &entry).await?;
        kept.member_of = BTreeSet::new();
        kept.options.admin_of = BTreeSet::new();
        for (group, is_admin) in groups {
            if may_join(session, &registry, role.claim.tenant.as_ref(), &group).await? {
                kept.options.admin_of.extend(is_admin.then(|| group.clone()));
                kept.member_of.insert(group);
            }
        }
        if held.is_edited {
            narrow(&mut kept, role);
            note_denied(session, &kept, &mut entry, true).await?;
        }
        kept.options.parameters.retain(|name, value| name != ROLE || kept.member_of.contains(value));
        update_rights(session, &registry, &kept, &mut entry).await?;
        registry.claim(session, &held.uid, entry).await
    })
    .await
}

/// Whether `role` gives less in some respect than was applied.
pub(in crate::catalog::databases) fn withdraws_rights(role: &RoleSpec, entry: &RegistryEntry) -> bool {
    let applied = as_applied(role, entry);
    let mut kept = applied.clone();
    narrow(&mut kept, role);
    kept.options.denied.clone_from(&applied.options.denied);
    kept.login != applied.login || kept.member_of != applied.member_of || kept.options != applied.options
}

/// The spec that would change nothing.
fn as_applied(role: &RoleSpec, entry: &RegistryEntry) -> RoleSpec {
    RoleSpec {
        claim: role.claim.clone(),
        name: role.name.clone(),
        login: entry.login.unwrap_or(role.login),
        password: None,
        member_of: entry.member_of.clone(),
        options: RoleOptions {
            createdb: entry.createdb,
            replication: entry.replication,
            createrole: entry.createrole,
            bypassrls: entry.bypassrls,
            noinherit: entry.noinherit,
            denied: entry.denied.clone(),
            admin_of: entry.admin_of.clone(),
            connection_limit: entry.connection_limit,
            parameters: entry.parameters.clone(),
        },
    }
}

/// Leaves `kept` only what `wanted` gives too.
fn narrow(kept: &mut RoleSpec, wanted: &RoleSpec) {
    kept.login &= wanted.login;
    kept.member_of.retain(|group| wanted.member_of.contains(group));
    let kept = &mut kept.options;
    let wanted = &wanted.options;
    kept.createdb &= wanted.createdb;
    kept.replication &= wanted.replication;
    kept.createrole &= wanted.createrole;
    kept.bypassrls &= wanted.bypassrls;
    kept.noinherit |= wanted.noinherit;
    kept.denied.extend(wanted.denied.iter().filter(|attribute| **attribute != Attribute::Noinherit));
    kept.admin_of.retain(|group| wanted.admin_of.contains(group));
    kept.connection_limit = kept.connection_limit.into_iter().chain(wanted.connection_limit).min();
}
