//! What keeps a source from being imported, and the statement or YAML that removes it.

use std::fmt;

use postgres::Major;

use super::{OLDEST_SOURCE, Unreadable};

/// How many names a list shows.
pub(super) const MAX_NAMES: usize = 10;

/// A condition's message has at most 32 KiB, and may hold the texts of several members.
const MAX_BYTES: usize = 8000;

/// Remedies are between backticks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "the source runs PostgreSQL {0}, and an import needs {OLDEST_SOURCE} or later: upgrade it, or copy it with pg_dump"
    )]
    TooOld(Major),
    #[error(
        "the source runs PostgreSQL {0}, which is newer than this cluster: create the cluster with `version: {0}`"
    )]
    TooNew(Major),
    #[error(
        "the source has no database {}, but {}: correct bootstrap.import.databases, whose default is \
         bootstrap.init.database", sql_name(.name), listed(.existing)
    )]
    NoDatabase { name: String, existing: Vec<String> },
    #[error(
        "the database {} needs another name in this cluster: write `{{name: {}, as: {}}}` in \
         bootstrap.import.databases", sql_name(.name), yaml_name(.name), yaml_name(.advised)
    )]
    ReservedDatabase { name: String, advised: String },
    #[error(
        "the database {quoted} admits no connections: on the source, run `ALTER DATABASE {quoted} ALLOW_CONNECTIONS true`",
        quoted = sql_name(.database)
    )]
    ClosedDatabase { database: String },
    #[error(
        "{role} may not connect to the database {quoted}: on the source, run `GRANT CONNECT ON DATABASE {quoted} TO {role}`",
        role = sql_name(.user), quoted = sql_name(.database)
    )]
    NoConnect { database: String, user: String },
    #[error(
        "the copy needs up to {needed} sessions, which is above a connection limit: on the source, run \
         `ALTER {kind} {} CONNECTION LIMIT {needed}`", sql_name(.name)
    )]
    ConnectionLimit { kind: &'static str, name: String, needed: usize },
    #[error(
        "the copy needs up to {needed} sessions, but the source has {free} free: stop its applications, or lower \
         bootstrap.import.jobs"
    )]
    Sessions { needed: usize, free: usize },
    #[error(
        "the locks on {tables} tables would fill the source's lock table: restart it with \
         `max_locks_per_transaction = {advised}`"
    )]
    LockTable { tables: u64, advised: u64 },
    #[error("{0}")]
    Unreadable(Box<Unreadable>),
    /// `roles` are the owners of `objects`, and the roles that are trusted already.
    #[error(
        "code of ordinary roles in the database {} could run as superuser during the copy: review it, and add \
         `trustRoles: {}` to bootstrap.import, or drop it on the source. It is {}",
        sql_name(.database), yaml_list(.roles), listed(.objects)
    )]
    UntrustedCode { database: String, objects: Vec<String>, roles: Vec<String> },
    #[error(
        "the source is a standby, which lacks the rows of the unlogged tables {} in the database {}: write the \
         primary in bootstrap.import.host", listed(.tables), sql_name(.database)
    )]
    UnloggedOnStandby { database: String, tables: Vec<String> },
    #[error(
        "bootstrap.import.{field} names {}, but the imported databases have only {}: correct or remove that",
        listed(.names), listed(.existing)
    )]
    UnknownExclusion { field: &'static str, names: Vec<String>, existing: Vec<String> },
    #[error(
        "the database {} uses the extension {name}, whose tables a dump would not copy completely: move it with \
         that extension's own tools", sql_name(.database)
    )]
    RefusedExtension { database: String, name: String },
    #[error(
        "a dump of the database {} would lose tables that were added to the extension {}, {} in all: on the source, \
         run `{}`, which keeps their rows, and do the same for their sequences",
        sql_name(.database), sql_name(.extension), .tables.len(), releases(.extension, .tables)
    )]
    AddedTables { database: String, extension: String, tables: Vec<(String, String)> },
    #[error(
        "the image lacks the extensions {} of the database {}: set spec.image to one that has them, or {removal}",
        listed(.names), sql_name(.database)
    )]
    MissingExtensions { database: String, names: Vec<String>, removal: String },
    #[error(
        "the extensions {} of the database {} are in excluded schemas: do not exclude those, or {removal}",
        listed(.names), sql_name(.database)
    )]
    ExtensionsWithoutSchema { database: String, names: Vec<String>, removal: String },
    #[error(
        "extensions of the database {} work only with preloaded libraries: add `sharedPreloadLibraries: {}` to \
         spec.postgres", sql_name(.database), yaml_list(.names)
    )]
    NotPreloaded { database: String, names: Vec<String> },
    #[error(
        "the image lacks the locales {} of the database {}: set spec.image to one that has them{}. Or create \
         the cluster with a similar locale and without an import, and copy the database by hand with pg_dump",
        listed(.locales), sql_name(.database), locale_recipe(.locales, .encoding)
    )]
    Locales { database: String, locales: Vec<String>, encoding: String },
    #[error(
        "the name of the role {} would change with the encoding: write `encoding: {}` and `locale: C` in \
         bootstrap.init", sql_name(.role), yaml_name(.encoding)
    )]
    RoleEncoding { role: String, encoding: String },
    #[error(
        "the data and their WAL need about {} MiB, but the volume has {} MiB free: write `size: {}Gi` in spec.storage",
        .needed >> 20, .free >> 20, .advised.div_ceil(1 << 30)
    )]
    Space { needed: u64, free: u64, advised: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacles(pub Vec<Obstacle>);

impl Obstacles {
    /// The free space that the import needs, if the volume has less.
    pub fn needed_bytes(&self) -> Option<u64> {
        self.0.iter().find_map(|obstacle| match obstacle {
            Obstacle::Space { needed, .. } => Some(*needed),
            _ => None,
        })
    }
}

impl std::error::Error for Obstacles {}

impl fmt::Display for Obstacles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = self.0.as_slice() {
            return write!(f, "{only}");
        }
        write!(f, "there are {} obstacles", self.0.len())?;
        let mut bytes = 0;
        for (index, obstacle) in self.0.iter().enumerate() {
            let text = format!(". ({}) {obstacle}", index + 1);
            bytes += text.len();
            if bytes > MAX_BYTES && index > 0 {
                return write!(f, ". The other {} show once these are removed", self.0.len() - index);
            }
            f.write_str(&text)?;
        }
        Ok(())
    }
}

/// Quotes a name so that it can be shown in a terminal and pasted into `psql`.
pub(crate) fn sql_name(name: &str) -> String {
    let is_special = |it: char| it.is_control() || it == '`';
    let name = name.replace('"', "\"\"");
    if !name.contains(is_special) {
        return format!("\"{name}\"");
    }
    let escape = |it: char| {
        if is_special(it) || it == '\\' { format!("\\{:04X}", u32::from(it)) } else { it.to_string() }
    };
    format!("U&\"{}\"", name.chars().map(escape).collect::<String>())
}

pub(super) fn sql_names(names: &[String]) -> String {
    names.iter().map(|name| sql_name(name)).collect::<Vec<_>>().join(", ")
}

/// The first names, and how many follow.
pub(crate) fn listed(names: &[String]) -> String {
    text::name_some(&names.iter().map(|name| sql_name(name)).collect::<Vec<_>>(), MAX_NAMES)
}

fn yaml_name(name: &str) -> String {
    let is_word = name.starts_with(|it: char| it.is_ascii_alphabetic())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it))
        && !["y", "n", "yes", "no", "on", "off", "true", "false", "null"]
            .contains(&name.to_lowercase().as_str());
    if is_word { name.to_owned() } else { text::printable(&serde_json::Value::from(name).to_string()) }
}

pub(super) fn yaml_list(names: &[String]) -> String {
    format!("[{}]", names.iter().map(|name| yaml_name(name)).collect::<Vec<_>>().join(", "))
}

fn releases(extension: &str, tables: &[(String, String)]) -> String {
    let release = |(schema, table): &(String, String)| {
        format!("ALTER EXTENSION {} DROP TABLE {}.{}", sql_name(extension), sql_name(schema), sql_name(table))
    };
    tables.iter().take(MAX_NAMES).map(release).collect::<Vec<_>>().join("; ")
}

/// The line of a Dockerfile for those of `locales` that have the C library's form, such as `fr_FR.utf8`.
fn locale_recipe(locales: &[String], encoding: &str) -> String {
    let command = |locale: &String| {
        let (language, suffix) = locale.split_once('.').unwrap_or((locale.as_str(), ""));
        let charmap = match encoding {
            "UTF8" => "UTF-8",
            "LATIN1" => "ISO-8859-1",
            "LATIN9" => "ISO-8859-15",
            _ => suffix,
        };
        let is_plain = locale.chars().all(|it| it.is_ascii_alphanumeric() || "_.@-".contains(it));
        // Windows spells languages out, as in `German_Germany.1252`.
        let has_code = language.split_once('_').is_some_and(|(code, _)| code.len() <= 3);
        (is_plain && has_code && !charmap.is_empty())
            .then(|| format!("localedef -i {language} -f {charmap} {locale}"))
    };
    let commands: Vec<_> = locales.iter().filter_map(command).take(MAX_NAMES).collect();
    if commands.is_empty() { String::new() } else { format!(", built with `RUN {}`", commands.join(" && ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_bounded_and_has_no_control_characters() {
        let existing = vec!["a\n\u{1b}[2J".to_owned(); 5000];
        let text = Obstacles(vec![Obstacle::NoDatabase { name: "b".to_owned(), existing }; 100]).to_string();
        assert!(text.len() < MAX_BYTES + 100 && !text.contains(char::is_control), "{text}");
        assert!(
            text.contains(r#"U&"a\000A\001B[2J" and 4990 more"#) && text.ends_with("are removed"),
            "{text}"
        );
    }

    #[test]
    fn names_stay_strings_in_yaml() {
        let names = ["uuid-ossp", "No", "1", "a, b"].map(str::to_owned);
        assert_eq!(yaml_list(&names), r#"[uuid-ossp, "No", "1", "a, b"]"#);
    }
}
