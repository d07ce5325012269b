//! Reads the source's databases, picks those of the plan, and checks that the image has their locales.

use std::collections::BTreeSet;

use postgres::Session;
use postgres::server::quoting::{IdentifierError, quote_literal};
use serde::Deserialize;
use tokio_postgres::error::SqlState;

use super::contents::SourceContents;
use super::{Findings, Obstacle, sql_name};
use crate::foreign::{ForeignError, ForeignSession};
use crate::{ImportFailure, ImportPlan};

const RESERVED: [&str; 3] = ["postgres", "template0", "template1"];

#[derive(Debug, Clone, Deserialize)]
pub struct SurveyedDatabase {
    /// The name on the source.
    pub name: String,
    /// The name in this cluster.
    #[serde(skip)]
    pub target: String,
    pub(crate) owner: String,
    pub(crate) comment: Option<String>,
    pub(crate) connection_limit: i32,
    pub(crate) is_template: bool,
    /// `None` stands for PostgreSQL's default rights.
    pub(crate) grants: Option<Vec<DatabaseGrant>>,
    #[serde(skip)]
    pub(crate) contents: SourceContents,
    encoding: String,
    lc_collate: String,
    lc_ctype: String,
    provider: String,
    provider_locale: Option<String>,
    icu_rules: Option<String>,
    is_open: bool,
    may_connect: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DatabaseGrant {
    pub(crate) privilege: String,
    /// `public` stands for every role.
    pub(crate) grantee: String,
    pub(crate) grantor: String,
    pub(crate) is_grantable: bool,
}

const DATABASES: &str = "
    SELECT datname AS name, pg_get_userbyid(datdba) AS owner, shobj_description(d.oid, 'pg_database') AS comment,
           datconnlimit AS connection_limit, datistemplate AS is_template, pg_encoding_to_char(encoding) AS encoding,
           datcollate AS lc_collate, datctype AS lc_ctype, j ->> 'daticurules' AS icu_rules,
           CASE j ->> 'datlocprovider' WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END AS provider,
           coalesce(j ->> 'datlocale', j ->> 'daticulocale') AS provider_locale,
           datallowconn AS is_open, has_database_privilege(d.oid, 'CONNECT') AS may_connect,
           CASE WHEN datacl IS NOT NULL THEN ARRAY(
               SELECT jsonb_build_object('privilege', lower(privilege_type), 'is_grantable', is_grantable,
                          'grantee', CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END,
                          'grantor', pg_get_userbyid(grantor))
                 FROM unnest(datacl) item, aclexplode(ARRAY[item])) END AS grants
      FROM pg_database d, to_jsonb(d) j
     WHERE datname NOT IN ('template0', 'template1') AND datconnlimit <> -2 ORDER BY 1";

pub(super) async fn read_all(source: &mut ForeignSession) -> Result<Vec<SurveyedDatabase>, ForeignError> {
    source.rows("list the databases", DATABASES, &[]).await
}

/// Returns those of the plan's databases to which the importing role can connect.
pub(super) fn select(
    all: &[SurveyedDatabase],
    plan: &ImportPlan,
    findings: &mut Findings,
) -> Vec<SurveyedDatabase> {
    let has_application = plan.databases.iter().any(|database| database.target == plan.database);
    if !has_application {
        findings.notes.push(format!(
            "the application's Secret leads to the empty database {}, because bootstrap.init.database is none of the \
             imported ones",
            sql_name(&plan.database)
        ));
    }
    let mut selected = Vec::new();
    for wanted in &plan.databases {
        let name = wanted.source.clone();
        if RESERVED.contains(&wanted.target.as_str()) {
            let advised = if has_application { format!("imported_{name}") } else { plan.database.clone() };
            findings.obstacles.push(Obstacle::ReservedDatabase { name: name.clone(), advised });
        }
        match all.iter().find(|database| database.name == name) {
            None => {
                let existing = all.iter().map(|database| database.name.clone()).collect();
                findings.obstacles.push(Obstacle::NoDatabase { name, existing });
            }
            Some(found) if !found.is_open => {
                findings.obstacles.push(Obstacle::ClosedDatabase { database: name });
            }
            Some(found) if !found.may_connect => {
                findings
                    .obstacles
                    .push(Obstacle::NoConnect { database: name, user: plan.source.user.clone() });
            }
            Some(found) => selected.push(SurveyedDatabase { target: wanted.target.clone(), ..found.clone() }),
        }
    }
    selected
}

impl SurveyedDatabase {
    /// The options of `CREATE DATABASE` for the encoding and the locale.
    pub(crate) fn locale_clauses(&self) -> Result<String, IdentifierError> {
        let options = [
            ("ENCODING", Some(&self.encoding)),
            ("LC_COLLATE", Some(&self.lc_collate)),
            ("LC_CTYPE", Some(&self.lc_ctype)),
            ("LOCALE_PROVIDER", Some(&self.provider)),
            (
                if self.provider == "icu" { "ICU_LOCALE" } else { "BUILTIN_LOCALE" },
                self.provider_locale.as_ref(),
            ),
            ("ICU_RULES", self.icu_rules.as_ref()),
        ];
        let mut clauses = vec!["TEMPLATE template0".to_owned()];
        for (option, value) in options {
            if let Some(value) = value {
                clauses.push(format!("{option} {}", quote_literal(value)?));
            }
        }
        Ok(clauses.join(" "))
    }

    pub(super) async fn check_locales(
        &self,
        local: &Session,
        findings: &mut Findings,
    ) -> Result<(), ImportFailure> {
        const HAS_COLLATION: &str = "SELECT EXISTS (SELECT FROM pg_collation WHERE collname = $1::text::name
                                        AND collencoding IN (-1, pg_char_to_encoding($2::text::name)))";
        let mut missing = BTreeSet::new();
        for locale in [&self.lc_collate, &self.lc_ctype].into_iter().chain(&self.contents.collation_locales) {
            if !has_locale(local, locale).await? {
                missing.insert(locale.clone());
            }
        }
        for (collation, locale) in &self.contents.system_collations {
            if !local.value::<bool>("find a collation", HAS_COLLATION, &[collation, &self.encoding]).await? {
                missing.insert(locale.clone());
            }
        }
        if !missing.is_empty() {
            let (database, encoding) = (self.name.clone(), self.encoding.clone());
            findings.obstacles.push(Obstacle::Locales {
                database,
                locales: Vec::from_iter(missing),
                encoding,
            });
        }
        Ok(())
    }
}

/// Asks the C library, which knows more spellings than `pg_collation` lists.
async fn has_locale(local: &Session, locale: &str) -> Result<bool, ImportFailure> {
    match local.rows("try a locale", "SELECT set_config('lc_time', $1, true)", &[&locale]).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(&SqlState::INVALID_PARAMETER_VALUE) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
