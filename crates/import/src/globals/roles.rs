//! Creates the source's roles with their memberships, and reduces them to the rights that they keep.

use postgres::catalog::roles::role_exists;
use postgres::server::quoting::{quote_identifier, quote_literal};
use postgres::server::session::SqlError;
use postgres::settings::SUPERUSER;
use postgres::{Layout, Major, Session};

use super::superuser::{Renaming, lend_name};
use super::{Changes, in_grant_order, is_skipped_role, open_postgres};
use crate::ImportFailure;
use crate::survey::{Membership, SourceRole, Survey};

const ATTRIBUTES: [&str; 7] =
    ["SUPERUSER", "LOGIN", "REPLICATION", "CREATEROLE", "CREATEDB", "BYPASSRLS", "INHERIT"];

/// Each of these lets its members become the superuser.
const SERVER_ACCESS: [&str; 3] =
    ["pg_execute_server_program", "pg_read_server_files", "pg_write_server_files"];

pub async fn create_roles(layout: &Layout, survey: &Survey) -> Result<(), ImportFailure> {
    let session = open_postgres(layout).await?;
    lend_name(&session).await?;
    for name in &survey.roles.placeholders {
        session.batch("create a skipped role", &format!("CREATE ROLE {}", quote_identifier(name)?)).await?;
    }
    for role in &survey.roles.imported {
        create_role(&session, survey, role).await?;
    }
    let mut kept = Vec::new();
    for membership in survey.roles.memberships.iter().filter(|it| !is_skipped_role(&it.member)) {
        if can_be_granted(&session, &membership.role).await? {
            kept.push(membership);
        }
    }
    let enables = |earlier: &Membership, later: &Membership| {
        earlier.admin && earlier.role == later.role && later.grantor.as_ref() == Some(&earlier.member)
    };
    for (membership, by_grantor) in in_grant_order(kept, |it| it.grantor.is_none(), enables) {
        grant_membership(&session, membership, by_grantor).await?;
    }
    Ok(())
}

async fn create_role(session: &Session, survey: &Survey, role: &SourceRole) -> Result<(), ImportFailure> {
    let (name, is_postgres) = (quote_identifier(&role.name)?, role.name == SUPERUSER);
    let attributes = attribute_clauses(|attribute| match attribute {
        "SUPERUSER" | "LOGIN" if is_postgres => true,
        // Former superusers stay so for now, because a materialized view is filled with its owner's rights.
        "SUPERUSER"
            if survey.databases.iter().any(|it| it.contents.privileged_owners.contains(&role.name)) =>
        {
            true
        }
        _ => role.has(attribute),
    });
    let verb = if is_postgres { "ALTER" } else { "CREATE" };
    let mut clauses =
        vec![format!("{verb} ROLE {name} {attributes} CONNECTION LIMIT {}", role.connection_limit)];
    let optional = [
        ("PASSWORD".to_owned(), survey.roles.passwords.get(&role.name)),
        ("VALID UNTIL".to_owned(), role.valid_until.as_ref()),
        (format!("; COMMENT ON ROLE {name} IS"), role.comment.as_ref()),
    ];
    for (clause, text) in optional {
        if let Some(text) = text {
            clauses.push(format!("{clause} {}", quote_literal(text)?));
        }
    }
    Ok(session.secret_batch("create a role of the source", &clauses.join(" ")).await?)
}

fn attribute_clauses(has: impl Fn(&str) -> bool) -> String {
    ATTRIBUTES.map(|attribute| format!("{}{attribute}", if has(attribute) { "" } else { "NO" })).join(" ")
}

/// A provider's build of PostgreSQL can have predefined roles that this one lacks.
async fn can_be_granted(session: &Session, role: &str) -> Result<bool, SqlError> {
    Ok(!is_skipped_role(role)
        || (role.starts_with("pg_") && !SERVER_ACCESS.contains(&role) && role_exists(session, role).await?))
}

async fn grant_membership(
    session: &Session,
    membership: &Membership,
    by_grantor: bool,
) -> Result<(), ImportFailure> {
    let Membership { role, member, grantor, admin, inherit, set } = membership;
    let mut clauses = vec![format!("GRANT {} TO {}", quote_identifier(role)?, quote_identifier(member)?)];
    let options = [
        admin.then(|| "ADMIN OPTION".to_owned()),
        inherit.map(|inherit| format!("INHERIT {inherit}")),
        set.map(|set| format!("SET {set}")),
    ];
    let options: Vec<_> = options.into_iter().flatten().collect();
    if !options.is_empty() {
        clauses.push(format!("WITH {}", options.join(", ")));
    }
    if let Some(grantor) = grantor.as_ref().filter(|_| by_grantor) {
        clauses.push(format!("GRANTED BY {}", quote_identifier(grantor)?));
    }
    Ok(session.batch("grant a membership of the source", &clauses.join(" ")).await?)
}

pub(super) async fn demote(
    session: &Session,
    survey: &Survey,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    for role in &survey.roles.imported {
        let name = renaming.final_name(&role.name);
        let keeps = |attribute: &str| match attribute {
            "SUPERUSER" | "REPLICATION" => false,
            // Before PostgreSQL 16, such a role can grant itself the server's programs.
            "CREATEROLE" if survey.target_major < Major(16) => false,
            "LOGIN" if name == survey.owner => true,
            "LOGIN" if role.has("SUPERUSER") => false,
            _ => role.has(attribute),
        };
        for lost in ATTRIBUTES.into_iter().filter(|attribute| role.has(attribute) && !keeps(attribute)) {
            changes.record_loss(name, lost);
        }
        // Since PostgreSQL 16, `CREATEROLE` only covers the roles that were granted `WITH ADMIN OPTION`.
        if survey.major < Major(16) && keeps("CREATEROLE") && !role.has("SUPERUSER") {
            changes.record_loss(name, "ADMIN OPTION on all roles");
        }
        let alter = format!("ALTER ROLE {} {}", quote_identifier(name)?, attribute_clauses(keeps));
        session.batch("reduce the rights of an imported role", &alter).await?;
    }
    for Membership { role, member, .. } in &survey.roles.memberships {
        if is_skipped_role(member) {
            if !is_skipped_role(role) {
                changes.dropped_grants.push(text::printable(&format!("role {role} to {member}")));
            }
        } else if !can_be_granted(session, role).await? {
            changes.record_loss(renaming.final_name(member), role);
        }
    }
    Ok(())
}

pub(super) async fn without_password(session: &Session, owner: &str) -> Result<Vec<String>, SqlError> {
    const QUERY: &str = "SELECT ARRAY(SELECT rolname::text FROM pg_authid WHERE rolcanlogin AND NOT rolsuper
                                         AND coalesce(rolpassword, '') NOT LIKE 'SCRAM-%' ORDER BY 1)";
    let mut roles: Vec<String> = session.value("find the roles without a password", QUERY, &[]).await?;
    roles.retain(|role| role != owner && !is_skipped_role(role));
    Ok(roles)
}
