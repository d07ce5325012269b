//! Reads what one database of the source contains, and compares its extensions with the image's.

use std::collections::{BTreeMap, BTreeSet};

use postgres::catalog::databases::lacks_preload;
use postgres::catalog::modules::STATEMENTS;
use postgres::server::session::SqlError;
use postgres::{Major, Session};
use serde::Deserialize;
use serde_json::json;

use super::obstacle::{Obstacle, listed, sql_name, sql_names, yaml_list};
use super::{Findings, SurveyedDatabase};
use crate::ImportPlan;
use crate::foreign::{ForeignError, ForeignSession};

/// These keep rows outside of their tables, so excluding them does not help.
const REFUSED_EXTENSIONS: [&str; 2] = ["citus", "timescaledb"];

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct SourceContents {
    pub(super) bytes: u64,
    pub(super) tables: u64,
    pub(crate) schemas: Vec<String>,
    /// Each extension with its schema.
    extensions: BTreeMap<String, String>,
    /// Each extension with its owner, in the order of their creation.
    pub(crate) extension_owners: Vec<(String, String)>,
    /// Pairs of an extension and a role that owns one of its tables.
    pub(crate) extension_table_owners: Vec<(String, String)>,
    /// The collations of `pg_catalog` that are in use, each with its locale.
    pub(super) system_collations: BTreeMap<String, String>,
    /// The C library's locales in collations that users have created.
    pub(super) collation_locales: Vec<String>,
    /// The owners of event triggers and foreign-data wrappers, which only superusers can be given.
    pub(crate) privileged_owners: Vec<String>,
    pub(crate) enabled_event_triggers: Vec<String>,
    /// How the entries start, in a table of contents, of the event triggers whose functions are excluded.
    pub(crate) excluded_event_triggers: Vec<String>,
    is_standby: bool,
    unlogged: Vec<String>,
    /// The unlogged tables and sequences that belong to no extension.
    made_logged: Vec<String>,
    /// The foreign servers with a user mapping whose options may be hidden from the importing role.
    hidden_mappings: Vec<String>,
}

/// The size of excluded schemas comes from `relpages`, because the exact functions wait for locks.
const CONTENTS: &str = "
    WITH excluded AS (SELECT oid FROM pg_namespace WHERE nspname::text = ANY ($1::text[])),
         excluded_functions AS (
             SELECT oid FROM pg_proc WHERE pronamespace IN (TABLE excluded)
             UNION SELECT objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
                    WHERE classid = 'pg_proc'::regclass AND deptype = 'e' AND extname::text = ANY ($2::text[])),
         excluded_relations AS (SELECT oid, reltoastrelid FROM pg_class WHERE relnamespace IN (TABLE excluded))
    SELECT greatest(0, pg_database_size(current_database()) - current_setting('block_size')::int8 *
               (SELECT coalesce(sum(relpages), 0) FROM pg_class
                 WHERE oid IN (SELECT unnest(ARRAY[oid, reltoastrelid]) FROM excluded_relations))) AS bytes,
           (SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't'
               AND relnamespace NOT IN (TABLE excluded)) AS tables,
           ARRAY(SELECT DISTINCT jsonb_build_array(extname, pg_get_userbyid(relowner)) FROM pg_extension e
                   JOIN pg_depend ON refclassid = 'pg_extension'::regclass AND refobjid = e.oid AND deptype = 'e'
                   JOIN pg_class c ON classid = 'pg_class'::regclass AND c.oid = objid AND relkind IN ('r', 'p')
                ) AS extension_table_owners,
           ARRAY(SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_') AS schemas,
           (SELECT coalesce(jsonb_object_agg(extname, nspname), '{}')
              FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace) AS extensions,
           (SELECT coalesce(jsonb_object_agg(collname, coalesce(collcollate::text, collname::text)), '{}')
              FROM pg_collation WHERE collnamespace = 'pg_catalog'::regnamespace AND oid IN
                   (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n'
                       AND objid NOT IN (SELECT oid FROM excluded_relations))) AS system_collations,
           ARRAY(SELECT DISTINCT unnest(ARRAY[collcollate, collctype]) FROM pg_collation
                  WHERE collprovider = 'c' AND collnamespace <> 'pg_catalog'::regnamespace
                    AND collnamespace NOT IN (TABLE excluded)) AS collation_locales,
           ARRAY(SELECT pg_get_userbyid(evtowner) FROM pg_event_trigger
                 UNION SELECT pg_get_userbyid(fdwowner) FROM pg_foreign_data_wrapper) AS privileged_owners,
           ARRAY(SELECT evtname FROM pg_event_trigger WHERE evtenabled <> 'D' AND oid NOT IN
                   (SELECT objid FROM pg_depend WHERE classid = 'pg_event_trigger'::regclass AND deptype = 'e')
                    AND evtfoid NOT IN (TABLE excluded_functions) ORDER BY 1) AS enabled_event_triggers,
           ARRAY(SELECT format(entry, evtname) FROM pg_event_trigger, unnest(ARRAY['EVENT TRIGGER - %s ',
                        'COMMENT - EVENT TRIGGER %I ', 'SECURITY LABEL - EVENT TRIGGER %I ']) entry
                  WHERE evtfoid IN (TABLE excluded_functions)) AS excluded_event_triggers,
           ARRAY(SELECT jsonb_build_array(extname, pg_get_userbyid(extowner)) FROM pg_extension
                  WHERE oid >= 16384 ORDER BY oid) AS extension_owners,
           ARRAY(SELECT nspname || '.' || relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
                  WHERE relkind = 'r' AND relpersistence = 'u'
                    AND n.oid NOT IN (TABLE excluded) ORDER BY 1) AS unlogged,
           ARRAY(SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                  WHERE relkind IN ('r', 'S') AND relpersistence = 'u' AND n.oid NOT IN (TABLE excluded)
                    AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
                  ORDER BY 1) AS made_logged,
           pg_is_in_recovery() AS is_standby,
           ARRAY(SELECT DISTINCT srvname FROM pg_user_mappings
                  WHERE umoptions IS NULL AND NOT current_setting('is_superuser')::bool ORDER BY 1) AS hidden_mappings";

pub(super) async fn read(
    source: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<SourceContents, ForeignError> {
    source
        .row(
            "read the contents of a database",
            CONTENTS,
            &[json!(plan.exclude_schemas), json!(plan.exclude_extensions)],
        )
        .await
}

impl SourceContents {
    pub(super) async fn check(
        &self,
        local: &Session,
        plan: &ImportPlan,
        name: &str,
        target: Major,
        Findings { obstacles, notes }: &mut Findings,
    ) -> Result<(), SqlError> {
        const AVAILABLE: &str = "SELECT ARRAY(SELECT name::text FROM pg_available_extensions)";
        let available: Vec<String> = local.value("list the image's extensions", AVAILABLE, &[]).await?;
        let database = || name.to_owned();
        let (mut missing, mut without_schema, mut unloaded) = (Vec::new(), Vec::new(), Vec::new());
        for (extension, schema) in &self.extensions {
            match extension.clone() {
                name if REFUSED_EXTENSIONS.contains(&name.as_str()) => {
                    obstacles.push(Obstacle::RefusedExtension { database: database(), name });
                }
                name if plan.exclude_extensions.contains(&name) => {}
                name if !available.contains(&name) => missing.push(name),
                name if schema != "public" && plan.exclude_schemas.contains(schema) => {
                    without_schema.push(name);
                }
                _ if !lacks_preload(local, extension).await? => {}
                name if name == STATEMENTS => {
                    notes
                        .push(Obstacle::NotPreloaded { database: database(), names: vec![name] }.to_string());
                }
                name => unloaded.push(name),
            }
        }
        let removal = |names: &[String]| {
            if target < Major(17) {
                return format!(
                    "write version: 17 or later and name them in bootstrap.import.excludeExtensions; \
                     `DROP EXTENSION {}` on the source helps too, but destroys the rows of their tables, \
                     and ends their work there",
                    sql_names(names)
                );
            }
            format!("add `excludeExtensions: {}` to bootstrap.import", yaml_list(names))
        };
        if !missing.is_empty() {
            let removal = removal(&missing);
            obstacles.push(Obstacle::MissingExtensions { database: database(), names: missing, removal });
        }
        if !without_schema.is_empty() {
            let removal = removal(&without_schema);
            obstacles.push(Obstacle::ExtensionsWithoutSchema {
                database: database(),
                names: without_schema,
                removal,
            });
        }
        if !unloaded.is_empty() {
            obstacles.push(Obstacle::NotPreloaded { database: database(), names: unloaded });
        }
        if self.is_standby && !self.unlogged.is_empty() {
            let tables = self.unlogged.clone();
            obstacles.push(Obstacle::UnloggedOnStandby { database: database(), tables });
        }
        self.add_notes(name, notes);
        Ok(())
    }

    /// Names what is copied from the database `name`, but needs attention afterwards.
    fn add_notes(&self, name: &str, notes: &mut Vec<String>) {
        if !self.made_logged.is_empty() {
            notes.push(format!(
                "{} in the database {} were unlogged and are logged now, because each change of primary would empty \
                 them: run ALTER TABLE ... SET UNLOGGED for those whose rows may be lost",
                listed(&self.made_logged),
                sql_name(name)
            ));
        }
        if !self.hidden_mappings.is_empty() {
            notes.push(format!(
                "user mappings for the servers {} in the database {} came without options, which the source shows \
                 only to their users: set them with ALTER USER MAPPING",
                listed(&self.hidden_mappings),
                sql_name(name)
            ));
        }
    }
}

/// A mistyped exclusion would copy what the user wants to leave behind.
pub(super) fn unknown_exclusions(plan: &ImportPlan, databases: &[SurveyedDatabase]) -> Vec<Obstacle> {
    let schemas: BTreeSet<_> = databases.iter().flat_map(|database| &database.contents.schemas).collect();
    let extensions = databases.iter().flat_map(|database| database.contents.extensions.keys()).collect();
    [
        ("excludeSchemas", &plan.exclude_schemas, schemas),
        ("excludeExtensions", &plan.exclude_extensions, extensions),
    ]
    .into_iter()
    .filter_map(|(field, excluded, existing)| {
        let names: Vec<_> = excluded.iter().filter(|name| !existing.contains(name)).cloned().collect();
        let existing = existing.into_iter().cloned().collect();
        (!names.is_empty()).then_some(Obstacle::UnknownExclusion { field, names, existing })
    })
    .collect()
}
