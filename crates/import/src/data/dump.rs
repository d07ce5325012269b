//! Builds the command line of `pg_dump`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use base64::Engine;
use postgres::Binaries;
use postgres::command::program::PgProgram;
use serde::Deserialize;
use serde_json::json;

use crate::ImportPlan;
use crate::foreign::{ForeignDatabase, ForeignError, ForeignSession, LOCK_PATIENCE};

const EXCLUDED: &str = "
    SELECT is_schema, encode(convert_to(name, getdatabaseencoding()), 'base64') AS name
    FROM (SELECT true, nspname FROM pg_namespace WHERE nspname = ANY ($1::text[]) UNION ALL
          SELECT false, extname FROM pg_extension WHERE extname = ANY ($2::text[])) excluded(is_schema, name)";

/// A name in the encoding of its database, in which `pg_dump` reads patterns. Queries return it in Base64.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct EncodedName(Vec<u8>);

impl TryFrom<String> for EncodedName {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        base64::engine::general_purpose::STANDARD.decode(text.replace('\n', "")).map(Self)
    }
}

impl EncodedName {
    pub(super) fn lossy(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }

    /// The name in double quotes, for a pattern or a statement. The source's own quoting would leave out the
    /// keywords of later versions.
    pub(super) fn quoted(&self) -> Vec<u8> {
        let mut quoted = vec![b'"'];
        for &byte in &self.0 {
            quoted.extend(std::iter::repeat_n(byte, if byte == b'"' { 2 } else { 1 }));
        }
        quoted.push(b'"');
        quoted
    }
}

/// An option whose pattern matches only the object with this quoted name.
pub(super) fn pattern_option(option: &str, quoted: &[u8]) -> OsString {
    OsString::from_vec([option.as_bytes(), b"=", quoted].concat())
}

/// Dumps in the database's own encoding, because a conversion can fail or change characters.
pub(super) fn pg_dump(binaries: &Binaries, source: &ForeignDatabase) -> PgProgram {
    ["--no-password", "--format=custom", "--compress=0", "--no-publications", "--no-subscriptions"]
        .into_iter()
        .fold(PgProgram::new(binaries.program("pg_dump")), PgProgram::arg)
        .option("--lock-wait-timeout", LOCK_PATIENCE.as_millis().to_string())
        .option("--encoding", source.encoding())
        .option("--dbname", source.conninfo())
        // The failed query can list thousands of tables.
        .showing_only(|line| (!line.starts_with("pg_dump: detail: Query was: ")).then(|| line.to_owned()))
}

/// The options that leave out what the plan excludes from this database.
pub(super) async fn exclusions(
    session: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<Vec<OsString>, ForeignError> {
    #[derive(Deserialize)]
    struct ExcludedObject {
        is_schema: bool,
        name: EncodedName,
    }
    let names = [json!(plan.exclude_schemas), json!(plan.exclude_extensions)];
    let found: Vec<ExcludedObject> = session.rows("look for what is excluded", EXCLUDED, &names).await?;
    let option = |is_schema| if is_schema { "--exclude-schema" } else { "--exclude-extension" };
    Ok(found.iter().map(|object| pattern_option(option(object.is_schema), &object.name.quoted())).collect())
}
