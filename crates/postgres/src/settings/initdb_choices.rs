//! Keeps the values that `initdb` has chosen for `postgresql.conf`: date style, text search configuration,
//! locale and time zone. An import replaces them with those of its source.
//!
//! [`super::ServerSettings::write`] replaces `postgresql.conf`, so the values are kept in `initdb.conf` in
//! the data directory. Clones and rewinds copy that file, so all members have the same values.
//!
//! A data directory without `initdb.conf` stays on PostgreSQL's built-in defaults, because its data may
//! depend on them. For example, it may hold results of `to_tsvector(text)`.
//! `tests/servers/stock.rs` compares a member's settings with those of a server from plain `initdb`.
//!
//! The values are not derived from `bootstrap.init.locale` at each start, because that would change existing
//! clusters.

use std::path::Path;

use crate::files::durable::{self, DurableError};

const FILE: &str = "initdb.conf";

/// The parameters that are kept. The other values that `initdb` writes are either PostgreSQL's built-in
/// defaults (sizes and limits) or set by the agent (`lc_messages` and `log_timezone`). Every major version
/// must know them, because an upgrade keeps the file.
pub const CHOICES: &[&str] = &[
    "datestyle",
    "default_text_search_config",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "timezone",
    // Only an import sets these.
    "array_nulls",
    "bytea_output",
    "extra_float_digits",
    "intervalstyle",
    "search_path",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

/// Copies the [`CHOICES`] from `postgresql.conf` to [`FILE`]. Call this right after `initdb`.
pub(crate) fn keep(data: &Path) -> Result<(), DurableError> {
    let written = read_file(&data.join("postgresql.conf"))?;
    durable::write(&data.join(FILE), only_choices(&written).as_bytes(), 0o600)
}

/// Replaces choices by the rendered lines `newer`. They apply when the configuration is next written.
pub fn replace(data: &Path, newer: &str) -> Result<(), DurableError> {
    let replaced: Vec<_> = newer.lines().filter_map(name_in).collect();
    let older = lines(data)?;
    let kept = older.lines().filter(|line| name_in(line).is_some_and(|name| !replaced.contains(&name)));
    let text: String = kept.chain(newer.lines()).flat_map(|line| [line, "\n"]).collect();
    durable::write(&data.join(FILE), text.as_bytes(), 0o600)
}

/// Gives an upgraded data directory the choices of the old one.
pub(crate) fn copy(old: &Path, new: &Path) -> Result<(), DurableError> {
    match lines(old)?.as_str() {
        "" => Ok(()),
        choices => durable::write(&new.join(FILE), choices.as_bytes(), 0o600),
    }
}

/// The lines that precede the user's parameters in `postgresql.conf`. Empty if [`FILE`] does not exist.
pub(super) fn lines(data: &Path) -> Result<String, DurableError> {
    let path = data.join(FILE);
    if !path.exists() {
        return Ok(String::new());
    }
    // Filter the lines again, because a superuser may have changed the file through an SQL function.
    Ok(only_choices(&read_file(&path)?))
}

fn read_file(path: &Path) -> Result<String, DurableError> {
    std::fs::read_to_string(path).map_err(DurableError::at("read", path))
}

fn name_in(line: &str) -> Option<String> {
    line.split_once('=').map(|(name, _)| name.trim().to_ascii_lowercase())
}

fn only_choices(text: &str) -> String {
    let is_choice = |line: &&str| name_in(line).is_some_and(|name| CHOICES.contains(&name.as_str()));
    text.lines().filter(is_choice).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_choices_are_kept_and_a_directory_may_have_none() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(lines(data.path()).unwrap(), "");
        let written = "max_connections = 100\t# (change requires restart)\n#lc_time = 'x'\n\
                       lc_time = 'de_AT.UTF-8'\t# locale for time formatting\ntimezone = 'Europe/Vienna'\n\
                       include_dir = 'conf.d'\nlc_messages = 'de_AT.UTF-8'\n";
        std::fs::write(data.path().join("postgresql.conf"), written).unwrap();
        keep(data.path()).unwrap();
        let kept = "lc_time = 'de_AT.UTF-8'\t# locale for time formatting\ntimezone = 'Europe/Vienna'\n";
        assert_eq!(lines(data.path()).unwrap(), kept);
        std::fs::write(data.path().join(FILE), format!("{kept}fsync = off\n")).unwrap();
        assert_eq!(lines(data.path()).unwrap(), kept);
    }
}
