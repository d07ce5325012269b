//! Translates the operator's requests for roles and databases into the types of the crate `postgres`.

use std::collections::{BTreeMap, BTreeSet};

use api::databases::{DeniedAttribute, Namespaces, WantedDatabase, WantedObjects, WantedRole};
use api::{LocaleProvider, Scalar};
use postgres::catalog::databases::{
    Access, Attribute, Claim, CollationProvider, Connect, DatabaseContents, DatabaseOptions, DatabaseSpec,
    Extension, Grant, Locale, Parameters, PasswordSpec, RoleOptions, RoleSpec, Tenant,
};
use postgres::catalog::scram::Verifier;

use super::WantedObject;

/// Whether another resource requests the same name. The operator forwards only one of each namespace.
fn has_rival(wanted: &WantedObjects, object: &WantedObject<'_>) -> bool {
    let requests = match object {
        WantedObject::Role(role) => wanted.roles.iter().filter(|it| it.name == role.name).count(),
        WantedObject::Database(database) => {
            wanted.databases.iter().filter(|it| it.name == database.name).count()
        }
        WantedObject::RefusedRole(_) | WantedObject::RefusedDatabase(_) => 0,
    };
    requests > 1
}

pub(super) fn claim(wanted: &WantedObjects, object: &WantedObject<'_>, cluster_identity: &str) -> Claim {
    let mark = object.mark();
    let tenant = wanted.namespaces.as_ref().and_then(|namespaces| {
        Some(Tenant {
            namespace: namespaces.of_resources.get(&mark.uid)?.clone(),
            cluster_namespace: namespaces.cluster.clone(),
            cluster_identity: cluster_identity.to_owned(),
            allowed_namespaces: namespaces.allowed.clone(),
            assigned: mark.assigned,
            contested: has_rival(wanted, object) || namespaces.incomplete,
            own_roles: mark.own_roles.clone(),
        })
    });
    Claim {
        uid: mark.uid.clone(),
        adopt: mark.adopt,
        tenant,
        generation: wanted.generations.get(&mark.uid).copied(),
    }
}

pub(super) fn role_of(role: &WantedRole, claim: Claim) -> Result<RoleSpec, String> {
    let password = role.password.as_ref().map(|password| {
        let verifier = Verifier::parse(&password.verifier);
        verifier.map(|verifier| PasswordSpec { verifier, generated: password.generated })
    });
    let password = password.map(|password| password.ok_or("its password is not a SCRAM-SHA-256 verifier"));
    Ok(RoleSpec {
        claim,
        name: role.name.clone(),
        login: role.login,
        password: password.transpose()?,
        member_of: role.member_of.iter().cloned().collect(),
        options: RoleOptions {
            createdb: role.createdb,
            replication: role.replication,
            createrole: role.createrole,
            bypassrls: role.bypassrls,
            noinherit: role.noinherit,
            denied: role.denied.iter().map(|denied| attribute_of(*denied)).collect(),
            admin_of: role.admin_of.iter().cloned().collect(),
            connection_limit: role.connection_limit,
            parameters: parameters_of(&role.parameters),
        },
    })
}

fn attribute_of(denied: DeniedAttribute) -> Attribute {
    match denied {
        DeniedAttribute::Createdb => Attribute::Createdb,
        DeniedAttribute::Replication => Attribute::Replication,
        DeniedAttribute::Createrole => Attribute::Createrole,
        DeniedAttribute::Bypassrls => Attribute::Bypassrls,
        DeniedAttribute::Noinherit => Attribute::Noinherit,
    }
}

fn parameters_of(parameters: &BTreeMap<String, Scalar>) -> Parameters {
    parameters.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.to_string())).collect()
}

pub(super) fn database_of(database: &WantedDatabase, claim: Claim) -> DatabaseSpec {
    let provider = match database.locale_provider {
        None | Some(LocaleProvider::Libc) => CollationProvider::Libc,
        Some(LocaleProvider::Icu) => CollationProvider::Icu,
        Some(LocaleProvider::Builtin) => CollationProvider::Builtin,
    };
    DatabaseSpec {
        claim,
        name: database.name.clone(),
        owner: database.owner.clone(),
        owner_uid: database.owner_uid.clone(),
        owner_namespace: database.owner_namespace.clone(),
        options: DatabaseOptions {
            is_private: database.connect == Some(api::databases::Connect::Granted),
            encoding: database.encoding.clone(),
            locale: database.locale.clone().map(|name| Locale { provider, name }),
            parameters: parameters_of(&database.parameters),
        },
    }
}

pub(super) fn contents_of(
    database: &WantedDatabase,
    claim: &Claim,
    namespaces: Option<&Namespaces>,
    withheld: &BTreeSet<String>,
) -> DatabaseContents {
    let allowed =
        namespaces.zip(claim.tenant.as_ref()).and_then(|(all, tenant)| all.allowances.get(&tenant.namespace));
    let extensions = database.extensions.iter().map(|extension| Extension {
        name: extension.name.clone(),
        schema: extension.schema.clone(),
        version: extension.version.clone(),
    });
    let grants = database.grants.iter().map(|grant| {
        let access = match grant.access {
            api::databases::Access::Read => Access::Read,
            api::databases::Access::Write => Access::Write,
        };
        (
            grant.role.clone(),
            Grant {
                access,
                namespace: grant.namespace.clone(),
                schemas: grant.schemas.iter().cloned().collect(),
            },
        )
    });
    DatabaseContents {
        extensions: extensions.collect(),
        trusted_only: !database.mark.adopt,
        allowed_extensions: allowed.cloned().unwrap_or_default(),
        withheld_extensions: withheld.clone(),
        extension_schema: database.extension_schema.clone(),
        schemas: database.schemas.clone(),
        connect: database.connect.map(|connect| match connect {
            api::databases::Connect::Granted => Connect::Granted,
            api::databases::Connect::Public => Connect::Public,
        }),
        grants: grants.collect(),
        tenant: claim.tenant.clone(),
        generation: claim.generation,
    }
}
