//! Adds a new owner to the row security policies that name the former one, on tables that force them on their owner.
//! Otherwise the new owner would see no rows there, or escape a restrictive policy.

use crate::catalog::databases::DatabasesError;
use crate::server::session::Session;

const STATEMENTS: &str = "
    SELECT ARRAY(
        SELECT format('ALTER POLICY %I ON %s TO %s', polname, polrelid::regclass,
                      array_to_string((polroles || relowner)::regrole[], ', '))
          FROM pg_policy JOIN pg_class c ON c.oid = polrelid
         WHERE relforcerowsecurity AND pg_get_userbyid(relowner) = $2::text::name AND relowner <> ALL (polroles)
           AND (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) = ANY (polroles))";

/// Call this after the tables have moved, in the same transaction.
pub(super) async fn extend_policies(
    session: &Session,
    former: &str,
    new: &str,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "add the new owner to the policies of the former one";
    let statements: Vec<String> = session.value(WHAT, STATEMENTS, &[&former, &new]).await?;
    if statements.is_empty() {
        return Ok(());
    }
    session.batch(WHAT, &statements.join("; ")).await?;
    // After a schema was renamed, a statement may have changed somebody else's table.
    let left: Vec<String> = session.value(WHAT, STATEMENTS, &[&former, &new]).await?;
    if left.is_empty() { Ok(()) } else { Err(DatabasesError::OwnerChangeOvertaken) }
}
