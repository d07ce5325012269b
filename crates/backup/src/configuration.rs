//! Renders pgBackRest's configuration file.
//!
//! Every value is one line of an INI file. Values with line breaks are refused, so that they cannot add
//! options. `Debug` output never shows a secret.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::private_files::Secret;
use crate::remote::Remote;

/// A stanza is pgBackRest's term for a database cluster. All clusters can use the same stanza name, because
/// each cluster has its own repository path.
pub(crate) const STANZA: &str = "postgres";
/// The file that holds [`GcsLogin::Key`], in the same directory as the configuration.
pub(crate) const GCS_KEY_FILE: &str = "gcs-key.json";
/// The number of full backups to retain. It is so large that pgBackRest never removes a backup by itself. The
/// option cannot simply be omitted, because pgBackRest would then warn.
const ALL_BACKUPS: u32 = 9_999_999;

/// The location of one cluster's backups and WAL archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryConfig {
    pub store: Store,
    /// The absolute path within the store. No other cluster may use the same path.
    pub path: String,
    /// The passphrase with which pgBackRest encrypts everything before the upload.
    pub passphrase: Secret,
    /// The store's CA certificates (PEM). If `None`, the public CAs are trusted.
    pub authority: Option<String>,
    /// Whether an object store is reached without TLS.
    pub plain_http: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Store {
    /// S3 or a compatible store.
    S3(S3),
    Azure(Azure),
    Gcs(Gcs),
    /// The file system of a pgBackRest server.
    Host(Remote),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3 {
    pub bucket: String,
    /// The host of the store, with a port if it is not 443.
    pub endpoint: String,
    pub region: String,
    /// Whether the bucket's name goes in the URL's path instead of in the host name.
    pub path_style: bool,
    pub login: S3Login,
}

/// With an identity, pgBackRest reads the token's file whenever it needs new keys, so the token may rotate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum S3Login {
    Keys {
        key: Secret,
        key_secret: Secret,
    },
    /// The host `sts_endpoint` exchanges the token for temporary keys of `role`.
    WebIdentity {
        role: String,
        token_file: String,
        sts_endpoint: String,
    },
    /// The agent of EKS Pod Identity at `url` exchanges the token for temporary keys.
    PodIdentity {
        url: String,
        token_file: String,
    },
}

/// The environment variables in which EKS describes an identity to a pod, and pgBackRest expects it.
pub mod aws_variables {
    pub const ROLE: &str = "AWS_ROLE_ARN";
    pub const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
    pub const POD_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    pub const POD_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
}

impl Store {
    /// What pgBackRest takes only from its environment. None of it is secret (B9).
    pub(crate) fn environment(&self) -> Vec<(&'static str, String)> {
        use aws_variables::{POD_TOKEN_FILE, POD_URL, ROLE, WEB_TOKEN_FILE};
        let Self::S3(s3) = self else { return Vec::new() };
        match &s3.login {
            S3Login::Keys { .. } => Vec::new(),
            S3Login::WebIdentity { role, token_file, .. } => {
                vec![(ROLE, role.clone()), (WEB_TOKEN_FILE, token_file.clone())]
            }
            S3Login::PodIdentity { url, token_file } => {
                vec![(POD_URL, url.clone()), (POD_TOKEN_FILE, token_file.clone())]
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Azure {
    pub account: String,
    pub container: String,
    /// The host of the store without the account prefix, with a port if it is not 443.
    pub endpoint: String,
    /// Whether the account's name goes in the URL's path instead of in the host name.
    pub path_style: bool,
    pub login: AzureLogin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AzureLogin {
    /// The key of the whole account.
    Shared(Secret),
    /// A shared access signature.
    Signature(Secret),
    /// The managed identity that Azure's metadata service has for this machine.
    NodeIdentity,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gcs {
    pub bucket: String,
    /// The host of the store, with a port if it is not 443.
    pub endpoint: String,
    pub login: GcsLogin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GcsLogin {
    /// The key file (JSON) of a service account.
    Key(Secret),
    /// The identity that Google's metadata server has for this pod.
    WorkloadIdentity,
}

/// The PostgreSQL server that is backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub data: PathBuf,
    pub socket: PathBuf,
    /// The port, which is part of the socket's name.
    pub port: u16,
    /// How many pgBackRest processes compress and transfer files in parallel.
    pub processes: usize,
    /// If set, a backup reads the data files from this standby. `data` and `socket` apply to the standby too.
    pub standby: Option<Remote>,
}

/// Returns the content of the configuration file. `authorities` is the CA file for verifying the store's
/// certificate. `state` is a directory for lock files and key files.
pub(crate) fn render(
    repository: &RepositoryConfig,
    server: &Server,
    authorities: &Path,
    state: &Path,
) -> Result<String, Error> {
    let RepositoryConfig { store, path, passphrase, authority: _, plain_http } = repository;
    let path_of = |path: &Path| path.to_string_lossy().into_owned();
    let mut out = IniFile("[global]\n".to_owned());
    render_store(&mut out, store, *plain_http, state)?;
    out.line("repo1-path", path, "prefix")?;
    if !matches!(store, Store::Host(_)) {
        out.line("repo1-storage-ca-file", &path_of(authorities), "the path of the certificates")?;
    }
    out.line("repo1-cipher-type", "aes-256-cbc", "the cipher")?;
    out.line("repo1-cipher-pass", &passphrase.0, "the passphrase in encryptionSecret")?;
    out.line("repo1-retention-full", &ALL_BACKUPS.to_string(), "the retention")?;
    // Store small files together in one object, and store only the changed blocks of large files.
    out.line("repo1-bundle", "y", "bundles")?;
    out.line("repo1-block", "y", "blocks")?;
    out.line("compress-type", "zst", "the compression")?;
    out.line("process-max", &server.processes.max(1).to_string(), "the processes")?;
    // A checkpoint at full speed would make commits wait. The agent paces the spread one.
    out.line("start-fast", "n", "the start")?;
    // By default pgBackRest refuses `archive_mode = always`, because standbys would archive too. That mode is
    // safe here: every member runs `archive_command`, but only the leader passes files to pgBackRest (B3).
    out.line("archive-mode-check", "n", "the check")?;
    // A request fails if it makes no progress for this many seconds. The caller retries.
    out.line("io-timeout", "20", "the timeout")?;
    // A backup waits this many seconds for each of its WAL segments to be archived. The wait is long because
    // an outage can leave a backlog of segments.
    out.line("archive-timeout", "900", "the timeout")?;
    out.line("lock-path", &path_of(&state.join("lock")), "the path of locks")?;
    // A restore empties the spool directory. Debian's package creates the default one, which pods cannot write.
    out.line("spool-path", &path_of(&state.join("spool")), "the path of the spool")?;
    out.line("log-level-file", "off", "the log")?;
    out.line("log-level-console", "off", "the log")?;
    out.line("log-level-stderr", "warn", "the log")?;
    out.line("log-timestamp", "n", "the log")?;
    // Use the fastest compression level for WAL, because compression competes with client writes for CPU.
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

fn render_store(out: &mut IniFile, store: &Store, plain_http: bool, state: &Path) -> Result<(), Error> {
    let style = |path_style| if path_style { "path" } else { "host" };
    let url = |endpoint: &str| if plain_http { format!("http://{endpoint}") } else { endpoint.to_owned() };
    match store {
        Store::Host(remote) => {
            let options = remote.client_options(state, "repo1-host")?;
            options.iter().try_for_each(|(name, value)| out.line(name, value, "volume"))
        }
        Store::S3(s3) => {
            // pgBackRest refuses this too, but advises renaming the bucket.
            if s3.bucket.contains('.') && !s3.path_style {
                return Err(Error::DottedBucket { bucket: s3.bucket.clone() });
            }
            out.line("repo1-type", "s3", "the store")?;
            out.line("repo1-s3-bucket", &s3.bucket, "bucket")?;
            out.line("repo1-s3-endpoint", &url(&s3.endpoint), "endpoint")?;
            out.line("repo1-s3-region", &s3.region, "region")?;
            out.line("repo1-s3-uri-style", style(s3.path_style), "pathStyle")?;
            render_s3_login(out, &s3.login)
        }
        Store::Azure(azure) => {
            out.line("repo1-type", "azure", "the store")?;
            out.line("repo1-azure-account", &azure.account, "account")?;
            out.line("repo1-azure-container", &azure.container, "container")?;
            out.line("repo1-azure-endpoint", &url(&azure.endpoint), "endpoint")?;
            out.line("repo1-azure-uri-style", style(azure.path_style), "pathStyle")?;
            render_azure_login(out, &azure.login)
        }
        Store::Gcs(gcs) => {
            out.line("repo1-type", "gcs", "the store")?;
            out.line("repo1-gcs-bucket", &gcs.bucket, "bucket")?;
            out.line("repo1-gcs-endpoint", &url(&gcs.endpoint), "endpoint")?;
            render_gcs_login(out, &gcs.login, state)
        }
    }
}

fn render_s3_login(out: &mut IniFile, login: &S3Login) -> Result<(), Error> {
    match login {
        S3Login::Keys { key, key_secret } => {
            out.line("repo1-s3-key", &key.0, "the access key in credentialsSecret")?;
            out.line("repo1-s3-key-secret", &key_secret.0, "the secret key in credentialsSecret")
        }
        S3Login::WebIdentity { sts_endpoint, .. } => {
            out.line("repo1-s3-key-type", "web-id", "identity")?;
            out.line("repo1-s3-sts-host", sts_endpoint, "stsEndpoint")
        }
        S3Login::PodIdentity { .. } => out.line("repo1-s3-key-type", "pod-id", "identity"),
    }
}

fn render_azure_login(out: &mut IniFile, login: &AzureLogin) -> Result<(), Error> {
    let (kind, key) = match login {
        AzureLogin::Shared(key) => ("shared", key),
        AzureLogin::Signature(signature) => ("sas", signature),
        AzureLogin::NodeIdentity => return out.line("repo1-azure-key-type", "auto", "identity"),
    };
    // Check the signature here, because pgBackRest's parse error would reveal part of it (B9).
    if kind == "sas" && key.0.split('&').any(|pair| pair.matches('=').count() != 1) {
        return Err(Error::Credentials { expected: "a shared access signature such as sv=…&sig=…" });
    }
    out.line("repo1-azure-key-type", kind, "the kind of key")?;
    out.line("repo1-azure-key", &key.0, "the key in credentialsSecret")
}

fn render_gcs_login(out: &mut IniFile, login: &GcsLogin, state: &Path) -> Result<(), Error> {
    let GcsLogin::Key(key) = login else { return out.line("repo1-gcs-key-type", "auto", "identity") };
    // Check the key file here, because pgBackRest's parse error would reveal part of it (B9).
    let key: serde_json::Value = serde_json::from_str(&key.0).unwrap_or_default();
    if !["client_email", "private_key", "token_uri"].iter().all(|field| key[field].is_string()) {
        return Err(Error::Credentials { expected: "the JSON key file of a service account" });
    }
    out.line("repo1-gcs-key", &state.join(GCS_KEY_FILE).to_string_lossy(), "the path of the key")
}

struct IniFile(String);

impl IniFile {
    /// Appends `key=value`. `field` is the user-facing name of the value, for the error message.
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

    fn repository(bucket: &str) -> RepositoryConfig {
        let store = Store::S3(S3 {
            bucket: bucket.to_owned(),
            endpoint: "s3.example".to_owned(),
            region: "eu".to_owned(),
            path_style: true,
            login: S3Login::Keys { key: Secret::new("key"), key_secret: Secret::new("geheim") },
        });
        RepositoryConfig {
            store,
            path: "/a/b".to_owned(),
            passphrase: Secret::new("losung"),
            authority: None,
            plain_http: false,
        }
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
        let signature = AzureLogin::Signature(key());
        for store in [
            Store::Gcs(Gcs { bucket: name(), endpoint: name(), login: GcsLogin::Key(key()) }),
            Store::Azure(Azure {
                account: name(),
                container: name(),
                endpoint: name(),
                path_style: false,
                login: signature,
            }),
        ] {
            let error = render_store(&mut IniFile(String::new()), &store, false, Path::new("/"))
                .unwrap_err()
                .to_string();
            assert!(error.starts_with("credentialsSecret") && !error.contains("geheim"), "{error}");
        }
    }

    /// pgBackRest asks fixed addresses for these two identities, so no test runs it with them.
    #[test]
    fn the_identities_of_azure_and_gcs_are_rendered_without_keys() {
        let name = || "name".to_owned();
        let rendered = |store: Store| {
            let mut out = IniFile(String::new());
            render_store(&mut out, &store, false, Path::new("/")).unwrap();
            assert_eq!(store.environment(), []);
            out.0
        };
        let gcs = Gcs { bucket: name(), endpoint: name(), login: GcsLogin::WorkloadIdentity };
        assert_eq!(
            rendered(Store::Gcs(gcs)),
            "repo1-type=gcs\nrepo1-gcs-bucket=name\nrepo1-gcs-endpoint=name\nrepo1-gcs-key-type=auto\n"
        );
        let login = AzureLogin::NodeIdentity;
        let azure = Azure { account: name(), container: name(), endpoint: name(), path_style: false, login };
        let text = rendered(Store::Azure(azure));
        assert!(text.ends_with("\nrepo1-azure-uri-style=host\nrepo1-azure-key-type=auto\n"), "{text}");
    }

    #[test]
    fn a_bucket_with_dots_needs_the_path_style() {
        let Store::S3(s3) = repository("my.backups").store else { panic!("it is S3") };
        let rendered = |path_style| {
            let store = Store::S3(S3 { path_style, ..s3.clone() });
            render_store(&mut IniFile(String::new()), &store, false, Path::new("/"))
        };
        rendered(true).unwrap();
        assert!(rendered(false).unwrap_err().to_string().ends_with("add pathStyle: true"));
    }

    #[test]
    fn a_secret_is_not_printed() {
        let shown = format!("{:?}", repository("a"));
        assert!(!shown.contains("geheim") && !shown.contains("losung"), "{shown}");
    }
}
