//! Creates an empty database like one of the source. Its settings follow after the copy.

use postgres::server::quoting::{quote_identifier, quote_literal};
use postgres::{Layout, Session};

use super::{in_grant_order, open_postgres};
use crate::ImportFailure;
use crate::survey::{DatabaseGrant, SurveyedDatabase};

pub async fn create_database(
    layout: &Layout,
    database: &SurveyedDatabase,
    name: &str,
) -> Result<(), ImportFailure> {
    let session = open_postgres(layout).await?;
    let (name, owner) = (quote_identifier(name)?, quote_identifier(&database.owner)?);
    let (locale, limit) = (database.locale_clauses()?, database.connection_limit);
    let create = format!("CREATE DATABASE {name} OWNER {owner} {locale} CONNECTION LIMIT {limit}");
    session.batch("create a database like the source's", &create).await?;
    if let Some(comment) = &database.comment {
        let comment = format!("COMMENT ON DATABASE {name} IS {}", quote_literal(comment)?);
        session.batch("copy the comment on a database", &comment).await?;
    }
    let Some(grants) = &database.grants else { return Ok(()) };
    let enables = |earlier: &DatabaseGrant, later: &DatabaseGrant| {
        earlier.is_grantable && earlier.privilege == later.privilege && earlier.grantee == later.grantor
    };
    let mut statements = vec![format!("REVOKE ALL ON DATABASE {name} FROM PUBLIC, {owner}")];
    for (grant, by_grantor) in
        in_grant_order(grants.iter().collect(), |it| it.grantor == database.owner, enables)
    {
        statements.push(format!(
            "SET LOCAL ROLE {}; GRANT {} ON DATABASE {name} TO {}{}",
            quote_identifier(if by_grantor { &grant.grantor } else { &database.owner })?,
            quote_identifier(&grant.privilege)?,
            quote_identifier(&grant.grantee)?,
            if grant.is_grantable { " WITH GRANT OPTION" } else { "" }
        ));
    }
    Ok(session.batch("copy the grants on a database", &statements.join("; ")).await?)
}

/// This is not part of the creation, because the check could not drop a template.
pub(super) async fn mark_template(
    session: &Session,
    database: &SurveyedDatabase,
) -> Result<(), ImportFailure> {
    if database.is_template {
        let alter = format!("ALTER DATABASE {} IS_TEMPLATE true", quote_identifier(&database.target)?);
        session.batch("mark a database as a template", &alter).await?;
    }
    Ok(())
}
