//! The unlogged tables whose loss ends no session, in the form of `spec.proxy.disposableTables`.

use std::collections::BTreeMap;
use std::str::FromStr;

const FORM: &str = r#"write a list such as [{"database": "app", "schema": "public", "table": "locks"}]"#;

/// The value of `--disposable-tables`.
#[derive(Debug, Clone, Default)]
pub struct DisposableTables(Vec<[String; 3]>);

impl DisposableTables {
    /// The schema and the name of each table.
    pub(crate) fn in_database(&self, name: &str) -> impl Iterator<Item = (&str, &str)> {
        let entries = self.0.iter().filter(move |[database, ..]| database == name);
        entries.map(|[_, schema, table]| (schema.as_str(), table.as_str()))
    }
}

impl FromStr for DisposableTables {
    type Err = String;

    fn from_str(json: &str) -> Result<Self, String> {
        let entries: Vec<BTreeMap<String, String>> =
            serde_json::from_str(json).map_err(|error| format!("{error}; {FORM}"))?;
        let read = |(index, mut entry): (usize, BTreeMap<String, String>)| {
            let names = ["database", "schema", "table"].map(|key| entry.remove(key).unwrap_or_default());
            if entry.is_empty() && !names.iter().any(String::is_empty) {
                Ok(names)
            } else {
                Err(format!(
                    "entry {} needs a database, a schema, a table and nothing else; {FORM}",
                    index + 1
                ))
            }
        };
        entries.into_iter().enumerate().map(read).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disposable_table_counts_only_in_its_database() {
        let json = r#"[{"database": "a", "schema": "s", "table": "t\u0024"}, {"database": "A", "schema": "s", "table": "u"}]"#;
        let tables: DisposableTables = json.parse().unwrap();
        assert_eq!(tables.in_database("a").collect::<Vec<_>>(), [("s", "t$")]);
        assert_eq!(tables.in_database("b").count(), 0);
    }

    #[test]
    fn a_malformed_list_is_refused_with_an_example() {
        for json in [
            "app.public.locks",
            r#"["app.public.locks"]"#,
            r#"[{"database": "app", "table": "locks"}]"#,
            r#"[{"database": "app", "schema": "", "table": "locks"}]"#,
            r#"[{"database": "app", "schema": "public", "table": "locks", "tabel": "cache"}]"#,
        ] {
            assert!(json.parse::<DisposableTables>().unwrap_err().ends_with(FORM), "{json}");
        }
    }
}
