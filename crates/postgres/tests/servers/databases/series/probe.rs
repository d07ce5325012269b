//! Finds out what each role can do, by logging in as that role and trying.

use std::collections::BTreeSet;

use tokio_postgres::types::Type;

use super::model::Objects;
use super::run::SqlNames;
use super::steps::{DECLARED, Role};
use crate::common::{PgMember, connect};

/// The table that the owner creates in each schema after the last edit.
pub(super) const LATER: &str = "later";

const SET_STATEMENTS: &str = "SELECT set_config('probe.statements', $1::text, false)";
/// Takes each statement back, and fails on any error but a missing privilege. It saves hundreds of round trips.
const TRY_STATEMENTS: &str = "DO $$
    DECLARE statement text; allowed text[] := '{}';
    BEGIN
        FOREACH statement IN ARRAY current_setting('probe.statements')::text[] LOOP
            BEGIN
                EXECUTE statement;
                RAISE SQLSTATE 'UNDO1';
            EXCEPTION WHEN insufficient_privilege THEN NULL;
                      WHEN SQLSTATE 'UNDO1' THEN allowed := allowed || statement;
            END;
        END LOOP;
        PERFORM set_config('probe.statements', allowed::text, false);
    END $$";
const ALLOWED: &str = "SELECT unnest(current_setting('probe.statements')::text[])";

/// Everything that succeeds, as `role: statement`, with the same words for both sets of roles.
pub(super) async fn abilities(one: &PgMember, names: SqlNames, objects: &Objects) -> BTreeSet<String> {
    let statements = statements(names, objects);
    let mut abilities = BTreeSet::new();
    for role in DECLARED.into_iter().chain([Role::Stranger]) {
        let client = match connect(one.tcp_config(&names.role(role)).dbname(names.database())).await {
            Ok(client) => client,
            Err(error) => {
                abilities.insert(format!("{role:?}: is refused with {}", error.code().unwrap().code()));
                continue;
            }
        };
        // `CREATE DATABASE` cannot be rolled back, and would take longer than the rest of the series.
        let attributes = "SELECT concat_ws(' ', current_user, rolcreatedb, rolbypassrls) FROM pg_roles WHERE rolname = session_user";
        let attributes: String = client.query_typed_one(attributes, &[]).await.unwrap().get(0);
        abilities.insert(format!("{role:?}: is {}", names.neutral(&attributes)));
        client.query_typed(SET_STATEMENTS, &[(&statements, Type::TEXT_ARRAY)]).await.unwrap();
        client.batch_execute(TRY_STATEMENTS).await.unwrap();
        let allowed = client.query_typed(ALLOWED, &[]).await.unwrap();
        abilities.extend(allowed.iter().map(|row| format!("{role:?}: {}", names.neutral(row.get(0)))));
    }
    abilities
}

fn statements(names: SqlNames, objects: &Objects) -> Vec<String> {
    let mut all = vec!["CREATE SCHEMA tried".to_owned()];
    let tables = objects.tables.iter().map(|(number, schema)| format!("{schema}.t{number}"));
    for table in tables.chain(objects.schemas.iter().map(|schema| format!("{schema}.{LATER}"))) {
        all.extend([
            format!("TABLE {table}"),
            format!("DELETE FROM {table}"),
            format!("INSERT INTO {table} DEFAULT VALUES"),
            format!("TABLE {table}_id_seq"),
            format!("COMMENT ON TABLE {table} IS NULL"),
        ]);
    }
    let own_schemas = objects.own_schemas.keys().map(|role| format!("own_{role:?}"));
    for schema in own_schemas.chain(objects.schemas.iter().map(|schema| (*schema).to_owned())) {
        all.extend([
            format!("CREATE VIEW {schema}.tried AS SELECT"),
            format!("COMMENT ON SCHEMA {schema} IS NULL"),
        ]);
    }
    for group in DECLARED.into_iter().chain([Role::Stranger]).map(|role| names.role(role)) {
        all.extend([format!("SET LOCAL ROLE {group}"), format!("GRANT {group} TO {}", names.newcomer())]);
    }
    all
}
