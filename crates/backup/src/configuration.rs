//! pgBackRest's configuration file, rendered from types.
//!
//! Every value is one line of an INI file. Must never let a value end its line, and never show a secret when it is printed.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::private_files::Secret;
use crate::remote::Remote;

/// The name under which pgBackRest knows the database. Each cluster has a path of its own, so one name is enough.
pub(crate) const STANZA: &str = "postgres";
/// The file beside the configuration that holds [`Gcs::key`].
pub(crate) const GCS_KEY_FILE: &str = "gcs-key.json";
/// More backups than anybody makes: pgBackRest removes none by itself, and does not warn about that.
const ALL_BACKUPS: u32 = 9_999_999;

/// Where backups and archive of one cluster are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repository {
    /// The store.
    pub store: Store,
    /// The path within the store, from `/`. No other cluster may have the same.
    pub path: String,
    /// What everything is encrypted with before it leaves the machine.
    pub passphrase: Secret,
    /// Certificates (PEM) of the store's authority; the public authorities when there is none.
    pub authority: Option<String>,
}

/// A kind of store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Store {
    /// S3, or what speaks its protocol.
    S3(S3),
    /// Azure Blob Storage.
    Azure(Azure),
    /// Google Cloud Storage.
    Gcs(Gcs),
    /// The file system of a pgBackRest server.
    Host(Remote),
}

/// A bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3 {
    /// Its name.
    pub bucket: String,
    /// The host of the store, with a port if it is not 443.
    pub endpoint: String,
    /// The region.
    pub region: String,
    /// Whether the bucket's name is in the path of each request instead of the host's name.
    pub path_style: bool,
    /// The access key.
    pub key: Secret,
    /// The secret key.
    pub key_secret: Secret,
}

/// A container of Azure Blob Storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Azure {
    /// The storage account.
    pub account: String,
    /// The container in that account.
    pub container: String,
    /// The host of the store without the account, with a port if it is not 443.
    pub endpoint: String,
    /// Whether the account is in the path of each request instead of the host's name.
    pub path_style: bool,
    /// What requests are authorised with.
    pub key: AzureKey,
}

/// Credentials for Azure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AzureKey {
    /// The key of the whole account.
    Shared(Secret),
    /// A shared access signature.
    Signature(Secret),
}

/// A bucket of Google Cloud Storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gcs {
    /// Its name.
    pub bucket: String,
    /// The host of the store, with a port if it is not 443.
    pub endpoint: String,
    /// The key file (JSON) of a service account.
    pub key: Secret,
}

/// The PostgreSQL that is backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// Its data directory.
    pub data: PathBuf,
    /// The directory of its Unix socket.
    pub socket: PathBuf,
    /// Its port, which is part of the socket's name.
    pub port: u16,
    /// How many processes compress and transfer at the same time.
    pub processes: usize,
    /// A standby with the same paths, from which a backup reads the files.
    pub standby: Option<Remote>,
}

/// The file's content. `authorities`: the file with the certificates that the store's one is checked with; `state`: a directory
/// for lock files and key files.
pub(crate) fn render(
    repository: &Repository,
    server: &Server,
    authorities: &Path,
    state: &Path,
) -> Result<String, Error> {
    let Repository { store, path, passphrase, authority: _ } = repository;
    let path_of = |path: &Path| path.to_string_lossy().into_owned();
    let mut out = Lines("[global]\n".to_owned());
    render_store(&mut out, store, state)?;
    out.line("repo1-path", path, "prefix")?;
    if !matches!(store, Store::Host(_)) {
        out.line("repo1-storage-ca-file", &path_of(authorities), "the path of the certificates")?;
    }
    out.line("repo1-cipher-type", "aes-256-cbc", "the cipher")?;
    out.line("repo1-cipher-pass", &passphrase.0, "the passphrase in encryptionSecret")?;
    out.line("repo1-retention-full", &ALL_BACKUPS.to_string(), "the retention")?;
    // Small files share an object, and of a large file only changed blocks are stored again.
    out.line("repo1-bundle", "y", "bundles")?;
    out.line("repo1-block", "y", "blocks")?;
    out.line("compress-type", "zst", "the compression")?;
    out.line("process-max", &server.processes.max(1).to_string(), "the processes")?;
    // Otherwise a backup waits for the next checkpoint.
    out.line("start-fast", "y", "the start")?;
    // Every member archives what the leader has not archived yet (B3); the leader alone uses this program.
    out.line("archive-mode-check", "n", "the check")?;
    // A request is given up after so many seconds. Whoever asked tries again.
    out.line("io-timeout", "20", "the timeout")?;
    // A backup waits so long for each segment of its WAL. After an outage, a backlog is archived before them.
    out.line("archive-timeout", "900", "the timeout")?;
    out.line("lock-path", &path_of(&state.join("lock")), "the path of locks")?;
    out.line("log-level-file", "off", "the log")?;
    out.line("log-level-console", "off", "the log")?;
    out.line("log-level-stderr", "warn", "the log")?;
    out.line("log-timestamp", "n", "the log")?;
    // WAL is compressed while clients write, so the fastest level is used.
    out.0.push_str("[global:archive-push]\ncompress-level=1\n");
    let _ = writeln!(out.0, "[{STANZA}]");
    for pg in ["pg1"].into_iter().chain(server.standby.as_ref().and(Some("pg2"))) {
        out.line(&format!("{pg}-path"), &path_of(&server.data), "the data directory")?;
        out.line(&format!("{pg}-socket-path"), &path_of(&server.socket), "the socket")?;
        out.line(&format!("{pg}-port"), &server.port.to_string(), "the port")?;
        out.line(&format!("{pg}-user"), "postgres", "the user")?;
    }
    if let Some(standby) = &server.standby {
        out.line("backup-standby", "y", "the standby")?;
        for (name, value) in standby.client_options(state, "pg2-host")? {
            out.line(&name, &value, "the standby")?;
        }
    }
    Ok(out.0)
}

fn render_store(out: &mut Lines, store: &Store, state: &Path) -> Result<(), Error> {
    let style = |path_style| if path_style { "path" } else { "host" };
    match store {
        Store::Host(remote) => {
            let options = remote.client_options(state, "repo1-host")?;
            options.iter().try_for_each(|(name, value)| out.line(name, value, "volume"))
        }
        Store::S3(s3) => {
            out.line("repo1-type", "s3", "the store")?;
            out.line("repo1-s3-bucket", &s3.bucket, "bucket")?;
            out.line("repo1-s3-endpoint", &s3.endpoint, "endpoint")?;
            out.line("repo1-s3-region", &s3.region, "region")?;
            out.line("repo1-s3-uri-style", style(s3.path_style), "pathStyle")?;
            out.line("repo1-s3-key", &s3.key.0, "the access key in credentialsSecret")?;
            out.line("repo1-s3-key-secret", &s3.key_secret.0, "the secret key in credentialsSecret")
        }
        Store::Azure(azure) => {
            let (kind, key) = match &azure.key {
                AzureKey::Shared(key) => ("shared", key),
                AzureKey::Signature(signature) => ("sas", signature),
            };
            // pgBackRest would quote the part of a signature that it cannot parse (B9).
            if kind == "sas" && key.0.split('&').any(|pair| pair.matches('=').count() != 1) {
                return Err(Error::Credentials {
                    expected: "a shared access signature such as sv=…&sig=…"
                });
            }
            out.line("repo1-type", "azure", "the store")?;
            out.line("repo1-azure-account", &azure.account, "account")?;
            out.line("repo1-azure-container", &azure.container, "container")?;
            out.line("repo1-azure-endpoint", &azure.endpoint, "endpoint")?;
            out.line("repo1-azure-uri-style", style(azure.path_style), "pathStyle")?;
            out.line("repo1-azure-key-type", kind, "the kind of key")?;
            out.line("repo1-azure-key", &key.0, "the key in credentialsSecret")
        }
        Store::Gcs(gcs) => {
            // pgBackRest would quote the rest of a file that it cannot parse (B9).
            let key: serde_json::Value = serde_json::from_str(&gcs.key.0).unwrap_or_default();
            if !["client_email", "private_key", "token_uri"].iter().all(|field| key[field].is_string()) {
                return Err(Error::Credentials { expected: "the JSON key file of a service account" });
            }
            out.line("repo1-type", "gcs", "the store")?;
            out.line("repo1-gcs-bucket", &gcs.bucket, "bucket")?;
            out.line("repo1-gcs-endpoint", &gcs.endpoint, "endpoint")?;
            out.line("repo1-gcs-key", &state.join(GCS_KEY_FILE).to_string_lossy(), "the path of the key")
        }
    }
}

struct Lines(String);

impl Lines {
    /// `field`: what users call it, for the error.
    fn line(&mut self, key: &str, value: &str, field: &'static str) -> Result<(), Error> {
        if value.is_empty() || value.trim() != value || value.chars().any(char::is_control) {
            return Err(Error::Value { field });
        }
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "{key}={value}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository(bucket: &str) -> Repository {
        let store = Store::S3(S3 {
            bucket: bucket.to_owned(),
            endpoint: "s3.example".to_owned(),
            region: "eu".to_owned(),
            path_style: true,
            key: Secret::new("key"),
            key_secret: Secret::new("geheim"),
        });
        Repository { store, path: "/a/b".to_owned(), passphrase: Secret::new("losung"), authority: None }
    }

    fn rendered(bucket: &str) -> Result<String, Error> {
        let server =
            Server { data: "/data".into(), socket: "/run".into(), port: 5432, processes: 0, standby: None };
        render(&repository(bucket), &server, Path::new("/ca"), Path::new("/state"))
    }

    #[test]
    fn a_value_cannot_smuggle_a_line() {
        let text = rendered("a=b #c").unwrap();
        assert!(text.contains("\nrepo1-s3-bucket=a=b #c\n") && text.contains("\nprocess-max=1\n"), "{text}");
        for bad in ["", " a", "a ", "a\nrepo1-path=/", "a\r", "a\0"] {
            assert!(matches!(rendered(bad), Err(Error::Value { field: "bucket" })), "{bad:?}");
        }
    }

    #[test]
    fn b9_malformed_credentials_are_refused_without_being_quoted() {
        let (name, key) = (|| "name".to_owned(), || Secret::new("geheim"));
        let signature = AzureKey::Signature(key());
        for store in [
            Store::Gcs(Gcs { bucket: name(), endpoint: name(), key: key() }),
            Store::Azure(Azure {
                account: name(),
                container: name(),
                endpoint: name(),
                path_style: false,
                key: signature,
            }),
        ] {
            let error =
                render_store(&mut Lines(String::new()), &store, Path::new("/")).unwrap_err().to_string();
            assert!(error.starts_with("credentialsSecret") && !error.contains("geheim"), "{error}");
        }
    }

    #[test]
    fn a_secret_is_not_printed() {
        let shown = format!("{:?}", repository("a"));
        assert!(!shown.contains("geheim") && !shown.contains("losung"), "{shown}");
    }
}
