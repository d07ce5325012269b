//! Finds the grants on functions that PostgreSQL or an extension provides.
//!
//! A dump has these grants but not the functions, which the versions in the member's image may no longer have.
//! Such grants are left out beforehand, so that no error of `pg_restore` has to be ignored.

use serde::Deserialize;
use serde_json::json;

use crate::foreign::{ForeignError, ForeignSession};
use crate::target::TargetDatabase;
use crate::{ImportFailure, ImportPlan};

/// `pg_dump` names an aggregate without the names of its arguments.
const WITH_GRANTS: &str = "
    SELECT format('%s.%s(%s)', nspname, proname, oidvectortypes(proargtypes)) AS signature,
           format('ACL %s %s %I(%s) ', nspname, CASE prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END, proname,
                  CASE prokind WHEN 'a' THEN oidvectortypes(proargtypes)
                               ELSE pg_get_function_identity_arguments(p.oid) END) AS entry
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    LEFT JOIN pg_init_privs i ON i.classoid = p.tableoid AND i.objoid = p.oid
    LEFT JOIN pg_depend d ON d.classid = p.tableoid AND d.objid = p.oid AND d.deptype = 'e'
    LEFT JOIN pg_extension e ON e.oid = d.refobjid
    WHERE proacl::text IS DISTINCT FROM initprivs::text
      AND coalesce(extname <> ALL ($1::text[]), nspname = 'pg_catalog')
    ORDER BY 1";

const MISSING: &str = "
    SELECT ARRAY(SELECT unnest($1::text[]) EXCEPT
                 SELECT format('%s.%s(%s)', nspname, proname, oidvectortypes(proargtypes))
                 FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace ORDER BY 1)";

#[derive(Debug, Deserialize)]
pub(crate) struct ProvidedFunction {
    signature: String,
    /// How the entry of its grants starts in the archive's table of contents.
    pub(super) entry: String,
}

impl ProvidedFunction {
    /// Those whose grants were changed on the source.
    pub(crate) async fn list(
        session: &mut ForeignSession,
        plan: &ImportPlan,
    ) -> Result<Vec<Self>, ForeignError> {
        session
            .rows("list the grants on provided functions", WITH_GRANTS, &[json!(plan.exclude_extensions)])
            .await
    }
}

/// Returns the entries of the functions that exist in `target`, and the printable names of the others.
pub(super) async fn split_by_presence(
    functions: &[ProvidedFunction],
    target: TargetDatabase<'_>,
) -> Result<(Vec<String>, Vec<String>), ImportFailure> {
    let signatures: Vec<&str> = functions.iter().map(|function| function.signature.as_str()).collect();
    let session = target.session().await?;
    let missing: Vec<String> = session.value("look for provided functions", MISSING, &[&signatures]).await?;
    let present = functions.iter().filter(|function| !missing.contains(&function.signature));
    Ok((
        present.map(|function| function.entry.clone()).collect(),
        missing.iter().map(|signature| text::printable(&format!("{}.{signature}", target.name))).collect(),
    ))
}
