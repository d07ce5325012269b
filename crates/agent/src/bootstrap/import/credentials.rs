//! Hands the source's credentials to PostgreSQL's programs, in files on the pod's in-memory volume (B9).
#![allow(clippy::disallowed_methods, reason = "the files are in memory")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use api::{Import, ImportSslMode};
use import::{ClientCertificate, ForeignServer, SslMode, password_file_content};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kubernetes::Calls;
use postgres::files::durable;

/// The name of the bundle beside the agent. The official images of PostgreSQL have none.
pub(crate) const PUBLIC_AUTHORITIES: &str = "ca-certificates.crt";

const DIRECTORY: &str = "import";
const AUTHORITY: &str = "ca.crt";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";

/// The contents of the files. The type has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct SourceCredentials {
    password: Option<Vec<u8>>,
    authority: Option<Vec<u8>>,
    certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
}

impl SourceCredentials {
    pub(super) async fn read(calls: &Calls, namespace: &str, import: &Import) -> anyhow::Result<Self> {
        let mut secrets = BTreeMap::new();
        for name in import.secret_names() {
            let secret = calls.get::<Secret>(namespace, &name).await;
            if let Some(secret) = secret.with_context(|| format!("the Secret {name} cannot be read"))? {
                secrets.insert(name, secret.data.unwrap_or_default());
            }
        }
        Self::from_secrets(import, &secrets)
    }

    fn from_secrets(
        import: &Import,
        secrets: &BTreeMap<String, BTreeMap<String, ByteString>>,
    ) -> anyhow::Result<Self> {
        let missing: Vec<_> =
            import.secret_names().into_iter().filter(|it| !secrets.contains_key(it)).collect();
        ensure!(
            missing.is_empty(),
            "there is no Secret {}, which spec.bootstrap.import names: create it in the cluster's namespace",
            missing.join(" and no Secret ")
        );
        let value = |name: &str, key: &str| {
            let data = &secrets[name];
            data.get(key).map(|value| value.0.clone()).with_context(|| {
                let keys = data.keys().cloned().collect::<Vec<_>>().join(", ");
                format!(
                    "the Secret {name} has no key {key}, which spec.bootstrap.import needs; it has: {keys}"
                )
            })
        };
        let mut credentials = Self::default();
        if let Some(at) = &import.password_secret {
            let content = password_file_content(&value(&at.name, &at.key)?);
            credentials.password =
                Some(content.with_context(|| format!("correct the Secret {}, key {}", at.name, at.key))?);
        }
        if let Some(name) = &import.tls_secret {
            credentials.certificate_and_key = match (value(name, CERTIFICATE), value(name, KEY)) {
                (Err(_), Err(_)) => None,
                (certificate, key) => Some((certificate?, key?)),
            };
            let is_needed =
                credentials.certificate_and_key.is_none() || import.ssl_mode == ImportSslMode::VerifyCa;
            let authority = value(name, AUTHORITY);
            credentials.authority = if is_needed { Some(authority?) } else { authority.ok() };
        }
        Ok(credentials)
    }

    /// The server can be reached until the files are dropped.
    pub(super) fn install(
        &self,
        files: &CredentialFiles<'_>,
        import: &Import,
    ) -> anyhow::Result<ForeignServer> {
        let directory = files.memory.join(DIRECTORY);
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("making the directory {}", directory.display()))?;
        let write = |name: &str, content: &[u8]| -> anyhow::Result<PathBuf> {
            let path = directory.join(name);
            durable::write(&path, content, 0o600)?;
            Ok(path)
        };
        let client_certificate = self.certificate_and_key.as_ref().map(|(certificate, key)| {
            anyhow::Ok(ClientCertificate {
                certificate: write(CERTIFICATE, certificate)?,
                key: write(KEY, key)?,
            })
        });
        Ok(ForeignServer {
            host: import.host.clone(),
            port: import.port,
            user: import.user.clone(),
            ssl_mode: match import.ssl_mode {
                ImportSslMode::VerifyFull => SslMode::VerifyFull,
                ImportSslMode::VerifyCa => SslMode::VerifyCa,
                ImportSslMode::Require => SslMode::Require,
                ImportSslMode::Disable => SslMode::Disable,
            },
            password_file: self.password.as_ref().map(|it| write("pgpass", it)).transpose()?,
            authority: self.authority.as_ref().map(|it| write(AUTHORITY, it)).transpose()?,
            client_certificate: client_certificate.transpose()?,
        })
    }
}

/// Removes the files when it is dropped.
pub(super) struct CredentialFiles<'a> {
    pub(super) memory: &'a Path,
}

impl Drop for CredentialFiles<'_> {
    fn drop(&mut self) {
        remove_files(self.memory);
    }
}

/// A new agent calls this too, because one that was killed has left its files.
pub(crate) fn remove_files(memory: &Path) {
    if let Err(error) = durable::remove_tree(&memory.join(DIRECTORY)) {
        tracing::warn!(
            error = telemetry::report(&error),
            "the credentials of the import could not be removed"
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_name_what_the_secrets_of_an_import_lack() {
        let import = json!({"host": "old", "user": "shop", "passwordSecret": {"name": "old", "key": "pw"}, "tlsSecret": "tls"});
        let import = serde_json::from_value(import).unwrap();
        let old = json!({"pw": "YQ=="});
        for (secrets, part) in [
            (json!({}), "no Secret old and no Secret tls,"),
            (
                json!({"old": {"password": "YQ=="}, "tls": {}}),
                "no key pw, which spec.bootstrap.import needs; it has: password",
            ),
            (json!({"old": {"pw": "YQpi"}, "tls": {}}), "correct the Secret old, key pw"),
            (json!({"old": old, "tls": {"ca.pem": ""}}), "no key ca.crt"),
            (json!({"old": old, "tls": {"ca.crt": "", "tls.crt": ""}}), "no key tls.key"),
            (json!({"old": old, "tls": {"tls.crt": "", "tls.key": ""}}), "usable"),
        ] {
            let read = SourceCredentials::from_secrets(&import, &serde_json::from_value(secrets).unwrap());
            let said = read.map_or_else(|error| error.to_string(), |_| "usable".to_owned());
            assert!(said.contains(part), "{said}");
        }
    }
}
