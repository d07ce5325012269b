//! Checks the certificates in the cluster's Secrets, and installs them for PostgreSQL and the agent (K10).
//!
//! A new certificate is used only if it matches its private key. Keys are always written with mode 0600. They
//! are never written to the data volume, because other people can read its backups and snapshots.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use api::tls_keys::{ROOTS, SERVER_NAME};
use k8s_openapi::api::core::v1::Secret;
use kubernetes::watch::Lookup;
use postgres::files::durable;
use postgres::settings::ServerTls;
use postgres::settings::conninfo::ClientTls;

use super::{ClusterConfig, ClusterConfigWatch, ConfigPaths, secret_text, write_private};
use crate::configuration::object_changes::ObjectChanges;
use crate::peers::Channel;

/// Keys of a Secret of type `kubernetes.io/tls`.
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const AUTHORITY: &str = "ca.crt";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CertificateKind {
    Server,
    Client,
    Peer,
}

impl CertificateKind {
    pub(super) const ALL: [Self; 3] = [Self::Server, Self::Client, Self::Peer];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct TlsIdentity {
    pub(crate) certificate: String,
    pub(crate) key: String,
    pub(crate) authority: String,
    /// The host name and the root certificates with which to verify `certificate`. Set only for a server
    /// certificate that the user supplied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign: Option<(String, String)>,
}

impl ConfigPaths {
    /// The file that caches the latest certificate of this kind, with its key.
    fn identity_path(&self, kind: CertificateKind) -> PathBuf {
        self.memory.join(format!("{}.json", kind.name()))
    }
}

impl ClusterConfig {
    /// Returns whether the certificate or the trusted authorities (`bundle`) have changed.
    fn remember_certificate(&mut self, kind: CertificateKind, certificate: &str, bundle: &str) -> bool {
        let pair = Arc::new((certificate.to_owned(), bundle.to_owned()));
        if self.certificates.insert(kind, Arc::clone(&pair)).is_some_and(|before| before == pair) {
            return false;
        }
        let all: BTreeMap<_, _> =
            self.certificates.iter().map(|(kind, pair)| (kind.name(), (&*pair.0, &*pair.1))).collect();
        self.acknowledgement =
            (all.len() == CertificateKind::ALL.len()).then(|| pki::acknowledgement_digest(&all)).flatten();
        true
    }
}

impl ClusterConfigWatch {
    pub(crate) fn server_tls(&self) -> ServerTls {
        let directory = self.places.memory.join("server");
        ServerTls {
            certificate: directory.join(CERTIFICATE),
            key: directory.join(KEY),
            authority: directory.join(AUTHORITY),
        }
    }

    /// The paths of the TLS files for connections to an upstream.
    pub(crate) fn client_tls(&self) -> ClientTls {
        let directory = self.places.memory.join("client");
        let is_foreign = self.known.borrow().foreign_server_name.is_some();
        let authority = if is_foreign {
            self.places.memory.join("server").join(ROOTS)
        } else {
            directory.join(AUTHORITY)
        };
        ClientTls { certificate: directory.join(CERTIFICATE), key: directory.join(KEY), authority }
    }

    /// The certificate and key with which this member authenticates to its peers.
    pub(crate) async fn peer_certificate(&self) -> anyhow::Result<TlsIdentity> {
        let stored = tokio::fs::read(self.places.identity_path(CertificateKind::Peer)).await;
        Ok(serde_json::from_slice(&stored.context("reading the peer certificate")?)?)
    }

    /// [`Self::peer_certificate`] for pgBackRest.
    pub(crate) async fn peer_identity(&self) -> anyhow::Result<backup::RemoteIdentity> {
        let TlsIdentity { certificate, key, authority, .. } = self.peer_certificate().await?;
        Ok(backup::RemoteIdentity { certificate, key: backup::Secret::new(key), authority })
    }

    pub(super) async fn load_certificate_copies(&self, channel: &Channel) {
        for kind in CertificateKind::ALL {
            let copy = self.places.identity_path(kind);
            // An older agent may have left a copy on the data volume. Move it to the pod's in-memory volume.
            let former = self.places.kept_path(&format!("{}.json", kind.name()));
            let text = match tokio::fs::read(&copy).await {
                Ok(text) => text,
                Err(_) => tokio::fs::read(&former).await.unwrap_or_default(),
            };
            match serde_json::from_slice(&text) {
                Ok(identity) => self.install_identity(identity, kind, channel).await,
                Err(_) if text.is_empty() => {}
                Err(error) => {
                    tracing::warn!(kind = kind.name(), %error, "the local copy of a certificate cannot be read");
                }
            }
            if postgres::files::off_thread::exists(copy.clone()).await
                && let Err(error) = remove_file(former).await
            {
                tracing::warn!(
                    kind = kind.name(),
                    error = format!("{error:#}"),
                    "an old copy of a private key could not be removed from the volume"
                );
            }
        }
    }

    pub(super) async fn follow_identity(
        self,
        mut changes: ObjectChanges<Secret>,
        kind: CertificateKind,
        channel: Channel,
    ) {
        while let Some(lookup) = changes.next().await {
            if let Lookup::Known(secret) = lookup
                && let Some(identity) = parse_identity(&secret)
            {
                self.install_identity(identity, kind, &channel).await;
            }
        }
    }

    async fn install_identity(&self, identity: TlsIdentity, kind: CertificateKind, channel: &Channel) {
        if let Err(error) = self.try_install_identity(&identity, kind, channel).await {
            tracing::warn!(
                kind = kind.name(),
                error = format!("{error:#}"),
                "a new certificate cannot be used, so the last one stays"
            );
        }
    }

    async fn try_install_identity(
        &self,
        new: &TlsIdentity,
        kind: CertificateKind,
        channel: &Channel,
    ) -> anyhow::Result<()> {
        pki::keys_match(&new.certificate, &new.key)?;
        pki::Bundle::from_pem(&new.authority)?;
        write_private(self.places.identity_path(kind), serde_json::to_vec(new)?).await?;
        if kind == CertificateKind::Peer {
            channel.set_tls(&new.authority, &new.certificate, &new.key)?;
            self.known
                .send_if_modified(|known| known.remember_certificate(kind, &new.certificate, &new.authority));
            return Ok(());
        }
        let directory = self.places.memory.join(kind.name());
        let mut changed = false;
        let files = [(KEY, &new.key), (CERTIFICATE, &new.certificate), (AUTHORITY, &new.authority)];
        for (file, content) in files.into_iter().chain(new.foreign.iter().map(|(_, roots)| (ROOTS, roots))) {
            changed |= write_private(directory.join(file), content.clone().into_bytes()).await?;
        }
        self.known.send_if_modified(|known| {
            let ready = if kind == CertificateKind::Server {
                known.foreign_server_name = new.foreign.as_ref().map(|(name, _)| name.clone());
                &mut known.server_ready
            } else {
                &mut known.client_ready
            };
            let first = !std::mem::replace(ready, true);
            let first = known.remember_certificate(kind, &new.certificate, &new.authority) || first;
            if changed {
                known.tls_generation += 1;
            }
            first || changed
        });
        Ok(())
    }
}

pub(super) fn parse_identity(secret: &Secret) -> Option<TlsIdentity> {
    Some(TlsIdentity {
        certificate: secret_text(secret, CERTIFICATE)?,
        key: secret_text(secret, KEY)?,
        authority: secret_text(secret, AUTHORITY)?,
        foreign: secret_text(secret, SERVER_NAME).zip(secret_text(secret, ROOTS)),
    })
}

#[allow(clippy::disallowed_methods, reason = "on another thread")]
async fn remove_file(path: PathBuf) -> anyhow::Result<bool> {
    Ok(tokio::task::spawn_blocking(move || durable::remove(&path)).await??)
}
