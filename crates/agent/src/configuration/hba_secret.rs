//! Resolves references to a Secret in `spec.postgres.hba`, such as `ldapbindpasswd=$(bind-password)`.
//!
//! PostgreSQL logs the matching `pg_hba.conf` line after each failed login, so the line must not contain the
//! secret. Each option that refers to the Secret is written to a file on the pod's in-memory volume, and the
//! line only names that file. A value from the Secret must never appear on the data volume or in a message.
//! If a value becomes unusable, its file keeps the last good value.
#![allow(clippy::disallowed_methods, reason = "the files are in memory")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::settings::PostgresSettings;
use k8s_openapi::ByteString;
use postgres::files::durable;
use postgres::settings::{HbaLine, HbaLineError, Reference};

/// The path of the spec field, for the error message about a refused `pg_hba.conf` line.
pub(crate) const FIELD: &str = "spec.postgres.hba";
/// Well below 10 kB, because PostgreSQL 15 would leak a `pg_hba.conf` option of more than 10 kB to its log.
const MAX_VALUE_BYTES: usize = 4096;

/// The Secret as it was last read. `Debug` omits the values.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct HbaSecretContents {
    pub(crate) name: String,
    /// `None` if the Secret does not exist.
    pub(crate) data: Option<Arc<BTreeMap<String, ByteString>>>,
}

impl std::fmt::Debug for HbaSecretContents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HbaSecret").field("name", &self.name).finish_non_exhaustive()
    }
}

impl HbaSecretContents {
    fn value(&self, key: &str, option: &Reference) -> Result<&str, String> {
        let name = &self.name;
        let Some(data) = &self.data else {
            return Err(format!(
                "there is no Secret {name}, which spec.postgres.hbaSecret names: create it with the key {key}"
            ));
        };
        let Some(value) = data.get(key) else {
            let keys: Vec<&str> = data.keys().map(String::as_str).collect();
            return Err(format!(
                "the Secret {name} has no key {key}, which {option} needs; it has: {}",
                keys.join(", ")
            ));
        };
        let wrong = |what: &str| Err(format!("correct the Secret {name}, key {key}: {what}"));
        match std::str::from_utf8(&value.0) {
            Err(_) => wrong("it is no text in UTF-8"),
            Ok("") => wrong("it is empty"),
            Ok(text) if text.contains(['\n', '\r', '\0']) => {
                wrong("it has a line break, which echo adds at the end and printf does not")
            }
            Ok(text) if text.starts_with('\u{feff}') => {
                wrong("it begins with a byte order mark; store it as UTF-8 without BOM")
            }
            Ok(text) if text.len() > MAX_VALUE_BYTES => wrong("it has more than 4096 bytes"),
            Ok(text) => Ok(text),
        }
    }
}

/// Each Secret has its own directory, so that the `pg_hba.conf` lines in effect keep their values when the
/// spec names another Secret.
fn option_path(directory: &Path, secret: &str, option: &Reference) -> PathBuf {
    directory.join(secret).join(option.to_string())
}

/// Returns the user's `pg_hba.conf` lines. Each option that refers to the Secret is replaced by the path of
/// its file in `directory`. If that file is missing, the line becomes a `reject` line.
pub(crate) fn lines_with_options(
    user_settings: &PostgresSettings,
    directory: &Path,
) -> Result<Vec<HbaLine>, HbaLineError> {
    let line = |line: &String| {
        let line = HbaLine::new(line)?;
        let Some(secret) = &user_settings.hba_secret else { return Ok(line) };
        line.with_options_from(|option| {
            Some(option_path(directory, secret, option)).filter(|path| path.exists())
        })
    };
    user_settings.hba.iter().map(line).collect()
}

/// Writes a file for each option that comes from the Secret. Returns a message for each unusable value.
pub(crate) fn write_options(
    user_settings: &PostgresSettings,
    secret: &HbaSecretContents,
    directory: &Path,
) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for (index, line) in user_settings.hba.iter().enumerate() {
        // The caller has already checked that the lines are well-formed.
        for option in HbaLine::new(line)?.references()? {
            let values: Result<Vec<&str>, String> =
                option.keys.iter().map(|key| secret.value(key, &option)).collect();
            match values {
                Ok(values) => {
                    let path = option_path(directory, &secret.name, &option);
                    std::fs::create_dir_all(path.parent().unwrap_or(directory))?;
                    durable::write_if_changed(&path, option.with_values(&values).as_bytes(), 0o600)?;
                }
                Err(why) => problems.push(format!("{FIELD}[{index}]: {why}")),
            }
        }
    }
    Ok(problems)
}

/// Removes the option files of all Secrets except `secret`. Call this only when no `pg_hba.conf` line in
/// effect refers to those files.
pub(crate) fn remove_other_options(secret: Option<&str>, directory: &Path) -> anyhow::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str() != secret {
            durable::remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(data: &[(&str, &str)]) -> HbaSecretContents {
        let data = data.iter().map(|(key, value)| ((*key).to_owned(), ByteString((*value).into()))).collect();
        HbaSecretContents { name: "pg-ldap".to_owned(), data: Some(Arc::new(data)) }
    }

    fn user_settings(options: &str) -> PostgresSettings {
        let hba = vec![
            "hostssl all app all scram-sha-256".to_owned(),
            format!("hostssl all all all ldap ldapserver=a {options}"),
        ];
        PostgresSettings { hba, hba_secret: Some("pg-ldap".to_owned()), ..PostgresSettings::default() }
    }

    #[test]
    fn problems_with_the_secret_are_reported_with_the_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let problem = |secret: &HbaSecretContents| {
            let problems =
                write_options(&user_settings("ldapbindpasswd=$(pw)"), secret, directory.path()).unwrap();
            assert_eq!(problems.len(), 1, "{problems:?}");
            problems.concat()
        };
        assert_eq!(
            problem(&HbaSecretContents { data: None, ..secret(&[]) }),
            "spec.postgres.hba[1]: there is no Secret pg-ldap, which spec.postgres.hbaSecret names: create it with the key pw"
        );
        assert_eq!(
            problem(&secret(&[("a", "x"), ("b", "y")])),
            "spec.postgres.hba[1]: the Secret pg-ldap has no key pw, which ldapbindpasswd=$(pw) needs; it has: a, b"
        );
        let long = "x".repeat(MAX_VALUE_BYTES + 1);
        for (value, what) in [
            ("secret\n", "a line break"),
            ("", "is empty"),
            ("\u{feff}a", "byte order mark"),
            (long.as_str(), "4096 bytes"),
        ] {
            let problem = problem(&secret(&[("pw", value)]));
            assert!(
                problem.contains("correct the Secret pg-ldap, key pw: ") && problem.contains(what),
                "{problem}"
            );
            assert!(!problem.contains("secret\n"), "{problem}");
        }
        let lines = lines_with_options(&user_settings("ldapbindpasswd=$(pw)"), directory.path()).unwrap();
        assert_eq!(lines[1].as_str(), "hostssl all all all reject", "no later line may match instead");
    }

    #[test]
    fn the_last_good_value_stays_and_only_its_file_has_it() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let user_settings = user_settings("ldapbindpasswd=$(pw)");
        assert_eq!(
            write_options(&user_settings, &secret(&[("pw", "a \"b\"")]), directory.path()).unwrap(),
            [""; 0]
        );
        assert_eq!(write_options(&user_settings, &secret(&[]), directory.path()).unwrap().len(), 1);
        let file = directory.path().join("pg-ldap/ldapbindpasswd=$(pw)");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), r#"ldapbindpasswd="a ""b""""#);
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let lines = lines_with_options(&user_settings, directory.path()).unwrap();
        let expected = format!("hostssl all all all ldap ldapserver=a @\"{}\"", file.display());
        assert_eq!(lines[1].as_str(), expected);
        remove_other_options(Some("pg-ldap"), directory.path()).unwrap();
        assert!(file.exists());
        remove_other_options(None, directory.path()).unwrap();
        assert!(!file.exists());
    }
}
