//! Compares an imported database with its source by `pg_dump`, `psql` and `pg_amcheck`, without code of the product.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::endpoint::{Endpoint, output_of};

const MAX_SHOWN: usize = 30;

/// How the copy may differ from the source.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub(super) source_database: &'a str,
    pub(super) database: &'a str,
    pub(super) owner: &'a str,
    /// The new name of the source's role `postgres`.
    pub(super) postgres_becomes: &'a str,
    pub(super) excluded_schemas: &'a [&'a str],
    pub(super) excluded_extensions: &'a [&'a str],
}

impl<'a> Expected<'a> {
    /// A whole database, with an owner of the same name on both sides.
    pub(super) const fn database(name: &'a str) -> Self {
        Self {
            source_database: name,
            database: name,
            owner: name,
            postgres_becomes: "imported_postgres",
            excluded_schemas: &[],
            excluded_extensions: &[],
        }
    }

    fn rename(&self, text: &str) -> String {
        let [old, new] = [self.source_database, self.database].map(|it| format!("DATABASE {it} "));
        let is_separator = |it: char| !it.is_alphanumeric() && !"_/".contains(it);
        let rename_word = |word: &str| match word.trim_end_matches(is_separator) {
            "postgres" => word.replace("postgres", self.postgres_becomes),
            _ => word.to_owned(),
        };
        text.replace(&old, &new).split_inclusive(is_separator).map(rename_word).collect()
    }
}

/// The error lists the differences. Both endpoints are superusers.
pub(super) async fn compare(source: &Endpoint, target: &Endpoint, expected: &Expected<'_>) -> Result<()> {
    let (wanted, found) =
        tokio::try_join!(describe_source(source, expected), describe_copy(target, expected))?;
    ensure!(wanted.iter().any(|it| it.starts_with("rows of ")), "the source has no tables");
    let missing = wanted.difference(&found).take(MAX_SHOWN).map(|it| format!("missing: {it}"));
    let extra = found.difference(&wanted).take(MAX_SHOWN).map(|it| format!("unexpected: {it}"));
    let mut differences: Vec<String> = missing.chain(extra).collect();

    let mut amcheck = target.command("pg_amcheck", expected.database);
    let checked = output_of(amcheck.args(["--install-missing", "--heapallindexed"])).await;
    differences.extend(checked.err().map(|error| format!("{error:#}")));
    target.sql(expected.database, "DROP EXTENSION amcheck").await?;
    ensure!(differences.is_empty(), "the copy differs from the source:\n{}", differences.join("\n"));
    Ok(())
}

async fn describe_source(source: &Endpoint, expected: &Expected<'_>) -> Result<BTreeSet<String>> {
    let mut dump = source.command("pg_dump", expected.source_database);
    dump.args(["--schema-only", "--create", "--no-tablespaces", "--no-publications", "--no-subscriptions"]);
    dump.args(expected.excluded_schemas.iter().map(|it| format!("--exclude-schema={it}")));
    dump.args(expected.excluded_extensions.iter().map(|it| format!("--exclude-extension={it}")));
    let schema = expected.rename(&output_of(&mut dump).await?);
    let mut facts: BTreeSet<String> =
        definitions(&schema).map(passed_to_superuser).map(made_logged).collect();
    facts.extend(contents(source, expected.source_database, expected.excluded_schemas).await?);
    let owner = if expected.postgres_becomes == expected.owner { "postgres" } else { expected.owner };
    facts.extend(roles(source, true, owner).await?.lines().map(|it| expected.rename(it)));
    Ok(facts)
}

async fn describe_copy(target: &Endpoint, expected: &Expected<'_>) -> Result<BTreeSet<String>> {
    let schema =
        output_of(target.command("pg_dump", expected.database).args(["--schema-only", "--create"])).await?;
    let mut facts: BTreeSet<String> = definitions(&schema).collect();
    facts.extend(contents(target, expected.database, &[]).await?);
    facts.extend(roles(target, false, expected.owner).await?.lines().map(str::to_owned));
    Ok(facts)
}

/// Splits a dump into its objects, whose order depends on OIDs and on the names of roles.
fn definitions(dump: &str) -> impl Iterator<Item = String> {
    // `pg_attver` is an internal column option of some minor releases, which only their own `pg_dump` hides.
    let is_noise = |line: &str| {
        let starts = ["--", "\\restrict", "\\unrestrict", "\\connect", "SET default_tablespace = '';"];
        line.is_empty() || starts.iter().any(|it| line.starts_with(it)) || line.contains(" SET (pg_attver=")
    };
    dump.split("\n--\n-- Name: ")
        .map(move |entry| entry.lines().skip(1).filter(|it| !is_noise(it)).collect::<Vec<_>>().join("\n"))
        .map(with_inherited_columns_sorted)
}

/// A dump cannot keep the order of a table's columns where it differs from that of its parent.
fn with_inherited_columns_sorted(definition: String) -> String {
    let Some((columns, rest)) = definition.split_once("\n)\nINHERITS ") else { return definition };
    let columns: BTreeSet<&str> = columns.lines().map(|it| it.trim_end_matches(',')).collect();
    format!("{columns:?} INHERITS {rest}")
}

/// Event triggers and foreign-data wrappers get a new owner, and the triggers are disabled.
fn passed_to_superuser(definition: String) -> String {
    let created = definition.split("\nALTER ").next().unwrap_or_default();
    let name_after = |words: &str| created.strip_prefix(words)?.split([' ', ';']).next();
    if let Some(name) = name_after("CREATE EVENT TRIGGER ") {
        format!(
            "{created}\nALTER EVENT TRIGGER {name} DISABLE;\nALTER EVENT TRIGGER {name} OWNER TO postgres;"
        )
    } else if let Some(name) = name_after("CREATE FOREIGN DATA WRAPPER ") {
        format!("{created}\nALTER FOREIGN DATA WRAPPER {name} OWNER TO postgres;")
    } else {
        definition
    }
}

/// A partitioned table has no rows, and stays as it is. A line of its own gives an identity's sequence another
/// persistence than that of its table.
fn made_logged(definition: String) -> String {
    if definition.contains("\nPARTITION BY ") {
        return definition;
    }
    definition
        .replace("CREATE UNLOGGED ", "CREATE ")
        .replace("\n    UNLOGGED\n", "\n")
        .replace("\n    LOGGED\n", "\n")
}

async fn contents(server: &Endpoint, database: &str, excluded_schemas: &[&str]) -> Result<Vec<String>> {
    let script =
        format!("\\set excluded {{{}}}\n{}", excluded_schemas.join(","), include_str!("sql/contents.sql"));
    Ok(server.sql(database, &script).await?.lines().map(str::to_owned).collect())
}

async fn roles(server: &Endpoint, is_source: bool, owner: &str) -> Result<String> {
    let script =
        format!("\\set is_source {is_source}\n\\set owner {owner}\n{}", include_str!("sql/roles.sql"));
    server.sql("postgres", &script).await
}
