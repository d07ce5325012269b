//! The cluster's settings, certificates and passwords: watched by name, checked, and stored where PostgreSQL reads
//! them (K10).
//!
//! They are not mounted, because changes of mounted volumes arrive 60–90 s late. A new certificate is used only if it
//! matches its key. Must never replace a good copy by one that cannot be used, never write a key with a mode wider
//! than 0600, and never write one to the data volume, whose backups and snapshots others can read.
//!
//! An agent that restarts without the API server uses its copies: of the settings beside PGDATA, of the certificates
//! in the pod's memory volume. A new pod has no such copies, but it cannot start without the API server either.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::backups::BackupRequest;
use api::tls_keys::{ROOTS, SERVER_NAME};
use api::{MemberSettings, names};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kubernetes::Calls;
use kubernetes::watch::{Lookup, Selection, Watch};
use postgres::conninfo::ClientTls;
use postgres::durable;
use postgres::settings::ServerTls;
use tokio::sync::watch;

use super::hba_secret::HbaSecret;
use crate::config::Config;
use crate::peers::Channel;

/// Keys in every Secret of type `kubernetes.io/tls`, and the bundle of authorities beside them.
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const AUTHORITY: &str = "ca.crt";

/// How long one watch of a Secret lasts. If its connection breaks unnoticed, a change is seen this late. That is
/// early enough: certificates are renewed long before they end.
const SECRET_WATCH: Duration = Duration::from_secs(300);

/// How long new settings wait for the first look at a Secret that they name.
const FIRST_LOOK: Duration = Duration::from_secs(5);

/// The newest usable configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterConfig {
    /// The last usable settings.
    pub(crate) settings: Option<Arc<MemberSettings>>,
    /// The version of the roles and databases that resources ask for; none in a cluster without any.
    pub(crate) databases: Option<String>,
    /// Backups that people ask for.
    pub(crate) backup_requests: Vec<BackupRequest>,
    /// Why newer settings cannot be used, if there are any.
    pub(crate) settings_refused: Option<String>,
    /// Whether certificate and key of the server are installed.
    pub(crate) server_ready: bool,
    /// Whether certificate and key for connections to an upstream are installed.
    pub(crate) client_ready: bool,
    /// The host name in the server certificate, if that is the user's. Members' own names are not in such a one.
    pub(crate) foreign_server_name: Option<String>,
    /// Counts changes of the server's files: PostgreSQL is to be reloaded.
    pub(crate) tls_generation: u64,
    /// The installed certificate and bundle of each kind.
    certificates: BTreeMap<CertificateKind, Arc<(String, String)>>,
    /// What the operator compares with what it has published (K10); none until every kind is installed.
    pub(crate) acknowledgement: Option<String>,
    /// The superuser's role and password.
    pub(crate) superuser: Option<Credentials>,
    /// The application's role and database.
    pub(crate) app: Option<Credentials>,
    /// The Secret with values of the user's lines of `pg_hba.conf`, once it was looked for.
    pub(crate) hba_secret: Option<HbaSecret>,
}

/// Both Secrets with a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PasswordSecrets {
    /// The superuser's.
    pub(crate) superuser: Credentials,
    /// The application's.
    pub(crate) app: Credentials,
}

impl ClusterConfig {
    /// Both Secrets with a password, once they were read.
    pub(crate) fn secrets(&self) -> Option<PasswordSecrets> {
        let (superuser, app) = self.superuser.clone().zip(self.app.clone())?;
        Some(PasswordSecrets { superuser, app })
    }

    /// Notes a certificate that was installed. Returns whether it is a new one.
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

/// A role's name and password. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
    /// Its database, for the application's.
    pub(crate) database: Option<String>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Watches the ConfigMap and the Secrets, and holds what they say.
#[derive(Debug, Clone)]
pub(crate) struct ClusterConfigWatch {
    known: watch::Sender<ClusterConfig>,
    places: ConfigPaths,
}

#[derive(Debug, Clone)]
struct ConfigPaths {
    /// The memory volume from which PostgreSQL reads. It lasts as long as the pod.
    memory: PathBuf,
    /// The directory beside PGDATA with the last settings.
    kept: PathBuf,
}

impl ConfigPaths {
    fn kept_path(&self, name: &str) -> PathBuf {
        self.kept.join(name)
    }

    /// The last certificate of a kind, with its key.
    fn identity_path(&self, kind: CertificateKind) -> PathBuf {
        self.memory.join(format!("{}.json", kind.name()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CertificateKind {
    Server,
    Client,
    Peer,
}

impl CertificateKind {
    const ALL: [Self; 3] = [Self::Server, Self::Client, Self::Peer];

    fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }
}

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
struct TlsIdentity {
    certificate: String,
    key: String,
    authority: String,
    /// Host name and root certificates with which a server certificate of the user is verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign: Option<(String, String)>,
}

impl ClusterConfigWatch {
    /// Uses the local copies, then watches for newer versions for as long as the runtime lives.
    pub(crate) async fn start(
        config: &Config,
        client: kube::Client,
        channel: Channel,
    ) -> anyhow::Result<Self> {
        let kept = config.places.state().join("kept");
        let places = ConfigPaths { memory: config.places.tls.clone(), kept };
        for directory in [&places.kept, &places.memory.join("server"), &places.memory.join("client")] {
            std::fs::create_dir_all(directory)
                .with_context(|| format!("making the directory {}", directory.display()))?;
        }
        let files = Self { known: watch::Sender::new(ClusterConfig::default()), places };
        files.load_copies(&channel).await;
        let (cluster, namespace) = (&config.cluster, &config.namespace);
        let settings = Watch::<ConfigMap>::named(client.clone(), namespace, &names::settings(cluster));
        tokio::spawn(files.clone().follow_settings(settings, names::settings(cluster)));
        let namespace = namespace.clone();
        let secret = move |name: &str| {
            let selection = Selection::Name(name.to_owned());
            Watch::<Secret>::start(client.clone(), &namespace, selection, SECRET_WATCH)
        };
        for (kind, name) in [
            (CertificateKind::Server, names::server_secret(cluster)),
            (CertificateKind::Client, names::client_secret(cluster)),
            (CertificateKind::Peer, names::peer_secret(cluster)),
        ] {
            tokio::spawn(files.clone().follow_identity(secret(&name), name, kind, channel.clone()));
        }
        for (app, name) in [(false, names::superuser_secret(cluster)), (true, names::app_secret(cluster))] {
            tokio::spawn(files.clone().follow_credentials(secret(&name), name, app));
        }
        tokio::spawn(files.clone().follow_hba_secret(secret));
        Ok(files)
    }

    /// The present configuration.
    pub(crate) fn get(&self) -> ClusterConfig {
        self.known.borrow().clone()
    }

    /// Reports changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ClusterConfig> {
        self.known.subscribe()
    }

    /// Reads both Secrets with a password from the API server, because the watches may be late.
    pub(crate) async fn read_secrets(
        &self,
        calls: &Calls,
        config: &Config,
    ) -> anyhow::Result<PasswordSecrets> {
        let (superuser, app) = (names::superuser_secret(&config.cluster), names::app_secret(&config.cluster));
        let read = async |name: &str| {
            let secret = calls.get::<Secret>(&config.namespace, name).await?;
            secret
                .as_ref()
                .and_then(credentials)
                .with_context(|| format!("the Secret {name} has no password"))
        };
        let (superuser, app) = (read(&superuser).await?, read(&app).await?);
        self.store_credentials(superuser.clone(), false);
        self.store_credentials(app.clone(), true);
        Ok(PasswordSecrets { superuser, app })
    }

    fn store_credentials(&self, credentials: Credentials, app: bool) {
        self.known.send_if_modified(|known| {
            let place = if app { &mut known.app } else { &mut known.superuser };
            let changed = place.as_ref() != Some(&credentials);
            *place = Some(credentials);
            changed
        });
    }

    /// Where the server's certificate is read from.
    pub(crate) fn server_tls(&self) -> ServerTls {
        let directory = self.places.memory.join("server");
        ServerTls {
            certificate: directory.join(CERTIFICATE),
            key: directory.join(KEY),
            authority: directory.join(AUTHORITY),
        }
    }

    /// Where the certificate towards an upstream is read from.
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

    /// The certificate with which this member proves itself to its peers.
    pub(crate) async fn peer_identity(&self) -> anyhow::Result<backup::Identity> {
        let stored = tokio::fs::read(self.places.identity_path(CertificateKind::Peer)).await;
        let TlsIdentity { certificate, key, authority, .. } =
            serde_json::from_slice(&stored.context("reading the peer certificate")?)?;
        Ok(backup::Identity { certificate, key: backup::Secret::new(key), authority })
    }

    /// Where the options are that PostgreSQL reads in place of those in its `pg_hba.conf`.
    pub(crate) fn hba_options_directory(&self) -> PathBuf {
        self.places.memory.join("hba")
    }

    /// What the Secret of this name says; waits a moment for the first look at it.
    pub(crate) async fn hba_secret(&self, name: &str) -> anyhow::Result<HbaSecret> {
        let mut known = self.subscribe();
        let read = known.wait_for(|known| known.hba_secret.as_ref().is_some_and(|it| it.name == name));
        let known = tokio::time::timeout(FIRST_LOOK, read).await;
        let secret = known.ok().and_then(Result::ok).and_then(|known| known.hba_secret.clone());
        secret.with_context(|| format!("the Secret {name} cannot be read"))
    }

    async fn load_copies(&self, channel: &Channel) {
        if let Ok(text) = tokio::fs::read_to_string(self.places.kept_path("settings.json")).await {
            self.store_settings(&text, false).await;
        }
        for kind in CertificateKind::ALL {
            let copy = self.places.identity_path(kind);
            // Earlier versions kept certificates on the data volume. Such a copy is used once more, then removed.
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
            if copy.exists()
                && let Err(error) = remove(former).await
            {
                tracing::warn!(
                    kind = kind.name(),
                    error = format!("{error:#}"),
                    "an old copy of a private key could not be removed from the volume"
                );
            }
        }
    }

    async fn follow_settings(self, watch: Watch<ConfigMap>, name: String) {
        let mut seen = watch.subscribe();
        loop {
            let lookup = seen.borrow_and_update().lookup(&name);
            if let Lookup::Known(map) = lookup {
                let text = |key: &str| map.data.as_ref().and_then(|data| data.get(key));
                if let Some(settings) = text(names::SETTINGS_KEY) {
                    self.store_settings(settings, true).await;
                }
                let databases = text(names::DATABASES_KEY);
                let backup_requests = backup_requests(text(names::BACKUPS_KEY));
                self.known.send_if_modified(|known| {
                    let changed =
                        known.databases.as_ref() != databases || known.backup_requests != backup_requests;
                    known.databases = databases.cloned();
                    known.backup_requests = backup_requests;
                    changed
                });
            }
            if seen.changed().await.is_err() {
                return;
            }
        }
    }

    async fn store_settings(&self, text: &str, keep: bool) {
        let settings = match MemberSettings::from_json(text) {
            Ok(settings) => Arc::new(settings),
            Err(error) => {
                let why = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(why, "new settings cannot be used, so the last ones stay");
                self.known.send_modify(|known| known.settings_refused = Some(why));
                return;
            }
        };
        if keep
            && let Err(error) = write(self.places.kept_path("settings.json"), text.as_bytes().to_vec()).await
        {
            tracing::warn!(%error, "the settings could not be copied to the volume");
        }
        self.known.send_if_modified(|known| {
            let changed = known.settings.as_ref() != Some(&settings) || known.settings_refused.is_some();
            if changed {
                tracing::info!(generation = settings.generation, "new settings");
            }
            known.settings = Some(settings);
            known.settings_refused = None;
            changed
        });
    }

    async fn follow_identity(
        self,
        watch: Watch<Secret>,
        name: String,
        kind: CertificateKind,
        channel: Channel,
    ) {
        let mut seen = watch.subscribe();
        loop {
            let lookup = seen.borrow_and_update().lookup(&name);
            if let Lookup::Known(secret) = lookup
                && let Some(identity) = identity(&secret)
            {
                self.install_identity(identity, kind, &channel).await;
            }
            if seen.changed().await.is_err() {
                return;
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
        write(self.places.identity_path(kind), serde_json::to_vec(new)?).await?;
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
            changed |= write(directory.join(file), content.clone().into_bytes()).await?;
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

    async fn follow_credentials(self, watch: Watch<Secret>, name: String, app: bool) {
        let mut seen = watch.subscribe();
        loop {
            let lookup = seen.borrow_and_update().lookup(&name);
            if let Lookup::Known(secret) = lookup
                && let Some(credentials) = credentials(&secret)
            {
                self.store_credentials(credentials, app);
            }
            if seen.changed().await.is_err() {
                return;
            }
        }
    }

    /// Follows the Secret that the settings name, whichever that is.
    async fn follow_hba_secret(self, start: impl Fn(&str) -> Watch<Secret>) {
        let named = |known: &ClusterConfig| {
            known.settings.as_ref().and_then(|settings| settings.postgres.hba_secret.clone())
        };
        let mut settings = self.known.subscribe();
        loop {
            let name = named(&settings.borrow_and_update());
            let following = async {
                match &name {
                    Some(name) => self.follow_named_hba_secret(start(name), name).await,
                    None => self.store_hba_secret(None),
                }
                std::future::pending::<()>().await;
            };
            let another = async { settings.wait_for(|known| named(known) != name).await.is_ok() };
            tokio::select! {
                () = following => {}
                goes_on = another => if !goes_on { return },
            }
        }
    }

    async fn follow_named_hba_secret(&self, watch: Watch<Secret>, name: &str) {
        let mut seen = watch.subscribe();
        loop {
            let data = match seen.borrow_and_update().lookup(name) {
                Lookup::Known(secret) => Some(Some(Arc::new(secret.data.clone().unwrap_or_default()))),
                Lookup::Missing => Some(None),
                Lookup::Unknown => None,
            };
            if let Some(data) = data {
                self.store_hba_secret(Some(HbaSecret { name: name.to_owned(), data }));
            }
            if seen.changed().await.is_err() {
                return;
            }
        }
    }

    fn store_hba_secret(&self, secret: Option<HbaSecret>) {
        self.known.send_if_modified(|known| {
            let changed = known.hba_secret != secret;
            known.hba_secret = secret;
            changed
        });
    }
}

fn text(data: &BTreeMap<String, ByteString>, key: &str) -> Option<String> {
    data.get(key).and_then(|value| String::from_utf8(value.0.clone()).ok())
}

fn backup_requests(text: Option<&String>) -> Vec<BackupRequest> {
    let requests = text.map(|text| serde_json::from_str(text)).transpose();
    let requests = requests.unwrap_or_else(|error| {
        tracing::warn!(%error, "the backups that people ask for cannot be read, so none is made for them");
        None
    });
    requests.unwrap_or_default()
}

fn identity(secret: &Secret) -> Option<TlsIdentity> {
    let data = secret.data.as_ref()?;
    Some(TlsIdentity {
        certificate: text(data, CERTIFICATE)?,
        key: text(data, KEY)?,
        authority: text(data, AUTHORITY)?,
        foreign: text(data, SERVER_NAME).zip(text(data, ROOTS)),
    })
}

fn credentials(secret: &Secret) -> Option<Credentials> {
    let data = secret.data.as_ref()?;
    Some(Credentials {
        user: text(data, "user").or_else(|| text(data, "username"))?,
        password: text(data, "password")?,
        database: text(data, "dbname"),
    })
}

async fn write(path: PathBuf, content: Vec<u8>) -> anyhow::Result<bool> {
    Ok(tokio::task::spawn_blocking(move || write_private(&path, &content)).await??)
}

async fn remove(path: PathBuf) -> anyhow::Result<bool> {
    Ok(tokio::task::spawn_blocking(move || durable::remove(&path)).await??)
}

fn write_private(path: &Path, content: &[u8]) -> Result<bool, durable::DurableError> {
    durable::write_if_changed(path, content, 0o600)
}

#[cfg(test)]
mod tests;
