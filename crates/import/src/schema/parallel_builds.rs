//! Decides whether parallel workers may build the indexes of a database.
//!
//! A function that is wrongly marked `PARALLEL SAFE` works in an index that grows row by row, but fails in a parallel
//! build. The trial would not notice that, because it has no rows.

use serde::Deserialize;

use crate::foreign::{ForeignError, ForeignSession};

/// PostgreSQL records no dependencies on its own functions, operators and operator classes.
const CALLS_OWN_CODE: &str = "
    SELECT EXISTS (
        SELECT FROM pg_index JOIN pg_depend d ON classid = 'pg_class'::regclass AND objid = indexrelid
         WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_opclass'::regclass)
           AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = d.refclassid AND objid = d.refobjid AND deptype = 'e')
    ) AS calls_own_code";

/// Whether all indexes call only code of PostgreSQL and of extensions.
pub(crate) async fn are_safe(source: &mut ForeignSession) -> Result<bool, ForeignError> {
    #[derive(Deserialize)]
    struct Indexes {
        calls_own_code: bool,
    }
    let indexes: Indexes = source.row("look for users' functions in indexes", CALLS_OWN_CODE, &[]).await?;
    Ok(!indexes.calls_own_code)
}
