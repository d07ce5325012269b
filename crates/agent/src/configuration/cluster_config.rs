//! Watches the cluster's settings, certificates and password Secrets through the API server (K10).
//!
//! These objects are not mounted, because a change takes 60–90 s to reach a mounted volume. If a new version
//! is unusable, the last good version stays in use.
//!
//! If the agent restarts while the API server is unavailable, it uses local copies. The settings are stored
//! beside PGDATA, and the certificates are stored on the pod's in-memory volume. A new pod has no copies of
//! the certificates, but it cannot start without the API server anyway.

mod certificates;
mod credentials;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::backups::BackupRequest;
use api::{MemberSettings, names};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kubernetes::watch::{Lookup, Watch, WatchClient};
use postgres::files::durable;
use tokio::sync::watch;

use super::hba_secret::HbaSecretContents;
use super::object_changes::ObjectChanges;
use super::pool_settings::OwnPool;
use crate::configuration::agent_config::AgentConfig;
use crate::peers::Channel;
use certificates::CertificateKind;
use credentials::Credentials;
pub(crate) use credentials::PasswordSecrets;

/// How long one watch request for a Secret lasts without HTTP/2. If the connection breaks unnoticed, a change can be missed
/// for this long. Certificates are renewed long before they expire, so the delay does them no harm.
const SECRET_WATCH_PERIOD: Duration = Duration::from_secs(300);

/// How long [`ClusterConfigWatch::hba_secret`] waits for the first read of a newly named Secret.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The newest usable configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ClusterConfig {
    /// The parameters and the size of the volume are those of this member.
    pub(crate) settings: Option<Arc<MemberSettings>>,
    /// A digest of the roles and databases that the agent must manage. `None` if the cluster has none.
    pub(crate) databases: Option<String>,
    /// The backups that users have requested with PostgresBackup resources.
    pub(crate) backup_requests: Vec<BackupRequest>,
    /// The time up to which a restore from this cluster needs the WAL.
    pub(crate) wal_switch_request: Option<jiff::Timestamp>,
    /// The time before which no backup may expire, because a restore from this cluster may need it.
    pub(crate) keep_backups_until: Option<jiff::Timestamp>,
    /// Why the newest settings cannot be used. `None` if they can.
    pub(crate) settings_refused: Option<String>,
    /// Whether the server's certificate and key are installed.
    pub(crate) server_ready: bool,
    /// Whether the client certificate and key for connections to an upstream are installed.
    pub(crate) client_ready: bool,
    /// The host name that a standby must expect in a server certificate that the user supplied. Such a
    /// certificate does not contain the members' host names. `None` if the operator issued the certificate.
    pub(crate) foreign_server_name: Option<String>,
    /// Incremented whenever one of PostgreSQL's TLS files changes. PostgreSQL must then reload.
    pub(crate) tls_generation: u64,
    /// The installed certificate and CA bundle of each kind.
    certificates: BTreeMap<CertificateKind, Arc<(String, String)>>,
    /// A digest of the installed certificates. The operator uses it to check that this member has the
    /// certificates that the operator published. `None` until every `CertificateKind` is installed (K10).
    pub(crate) acknowledgement: Option<String>,
    pub(crate) superuser: Option<Credentials>,
    pub(crate) app: Option<Credentials>,
    /// The Secret that `spec.postgres.hbaSecret` names. `None` until it has been looked up.
    pub(crate) hba_secret: Option<HbaSecretContents>,
}

#[derive(Debug, Clone)]
pub(crate) struct ClusterConfigWatch {
    known: watch::Sender<ClusterConfig>,
    places: ConfigPaths,
    pool: Option<OwnPool>,
    pod: String,
}

#[derive(Debug, Clone)]
struct ConfigPaths {
    /// The in-memory volume from which PostgreSQL reads certificates. It lasts as long as the pod.
    memory: PathBuf,
    /// The directory beside PGDATA that holds a copy of the last usable settings.
    kept: PathBuf,
}

impl ConfigPaths {
    fn kept_path(&self, name: &str) -> PathBuf {
        self.kept.join(name)
    }
}

impl ClusterConfigWatch {
    pub(crate) async fn start(
        config: &AgentConfig,
        client: WatchClient,
        channel: Channel,
    ) -> anyhow::Result<Self> {
        let kept = config.places.state().join("kept");
        let places = ConfigPaths { memory: config.places.tls.clone(), kept };
        for directory in [&places.kept, &places.memory.join("server"), &places.memory.join("client")] {
            tokio::fs::create_dir_all(directory)
                .await
                .with_context(|| format!("making the directory {}", directory.display()))?;
        }
        let watcher = Self {
            known: watch::Sender::new(ClusterConfig::default()),
            places,
            pool: OwnPool::of(config),
            pod: config.pod_name.clone(),
        };
        watcher.load_copies(&channel).await;
        let (cluster, namespace) = (&config.cluster, &config.namespace);
        let name = names::settings(cluster);
        let settings = Watch::<ConfigMap>::named(client.clone(), namespace, &name);
        tokio::spawn(watcher.clone().follow_settings(ObjectChanges::new(settings, &name)));
        let namespace = namespace.clone();
        let watch_secret = move |name: &str| {
            ObjectChanges::new(Watch::start(client.clone(), &namespace, name, SECRET_WATCH_PERIOD), name)
        };
        for (kind, name) in [
            (CertificateKind::Server, names::server_secret(cluster)),
            (CertificateKind::Client, names::client_secret(cluster)),
            (CertificateKind::Peer, names::peer_secret(cluster)),
        ] {
            tokio::spawn(watcher.clone().follow_identity(watch_secret(&name), kind, channel.clone()));
        }
        for (app, name) in [(false, names::superuser_secret(cluster)), (true, names::app_secret(cluster))] {
            tokio::spawn(watcher.clone().follow_credentials(watch_secret(&name), app));
        }
        tokio::spawn(watcher.clone().follow_hba_secret(watch_secret));
        Ok(watcher)
    }

    pub(crate) fn settings(&self) -> anyhow::Result<Arc<MemberSettings>> {
        self.known.borrow().settings.clone().context("no settings have been read yet")
    }

    pub(crate) fn get(&self) -> ClusterConfig {
        self.known.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ClusterConfig> {
        self.known.subscribe()
    }

    /// The directory of the files that hold secret `pg_hba.conf` options, such as an LDAP password.
    pub(crate) fn hba_options_directory(&self) -> PathBuf {
        self.places.memory.join("hba")
    }

    pub(crate) async fn hba_secret(&self, name: &str) -> anyhow::Result<HbaSecretContents> {
        let mut known = self.subscribe();
        let read = known.wait_for(|known| known.hba_secret.as_ref().is_some_and(|it| it.name == name));
        let known = tokio::time::timeout(FIRST_READ_TIMEOUT, read).await;
        let secret = known.ok().and_then(Result::ok).and_then(|known| known.hba_secret.clone());
        secret.with_context(|| format!("the Secret {name} cannot be read"))
    }

    async fn load_copies(&self, channel: &Channel) {
        if let Ok(text) = tokio::fs::read_to_string(self.places.kept_path("settings.json")).await {
            self.store_settings(&text, false).await;
        }
        self.load_certificate_copies(channel).await;
    }

    async fn follow_settings(self, mut changes: ObjectChanges<ConfigMap>) {
        while let Some(lookup) = changes.next().await {
            let Lookup::Known(map) = lookup else { continue };
            let text = |key: &str| map.data.as_ref().and_then(|data| data.get(key));
            if let Some(settings) = text(names::SETTINGS_KEY) {
                self.store_settings(settings, true).await;
            }
            let databases = text(names::DATABASES_KEY).cloned();
            let backup_requests = parse_backup_requests(text(names::BACKUPS_KEY));
            let wal_switch_request = text(names::WAL_SWITCH_KEY).and_then(|time| time.parse().ok());
            let keep_backups_until = text(names::KEEP_BACKUPS_KEY).and_then(|time| time.parse().ok());
            self.known.send_if_modified(|known| {
                set_if_changed(&mut known.databases, databases)
                    | set_if_changed(&mut known.backup_requests, backup_requests)
                    | set_if_changed(&mut known.wal_switch_request, wal_switch_request)
                    | set_if_changed(&mut known.keep_backups_until, keep_backups_until)
            });
        }
    }

    async fn store_settings(&self, text: &str, write_copy: bool) {
        let settings = match MemberSettings::from_json(text) {
            Ok(mut settings) => {
                if let Some(pool) = &self.pool {
                    pool.apply_to(&mut settings);
                }
                let own = settings.member(&self.pod).and_then(|plan| plan.storage_bytes);
                settings.storage_bytes = own.or(settings.storage_bytes);
                Arc::new(settings)
            }
            Err(error) => {
                let why = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(why, "new settings cannot be used, so the last ones stay");
                self.known.send_modify(|known| known.settings_refused = Some(why));
                return;
            }
        };
        if write_copy
            && let Err(error) =
                write_private(self.places.kept_path("settings.json"), text.as_bytes().to_vec()).await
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

    /// Watches the Secret that `spec.postgres.hbaSecret` names. Switches Secrets when that field changes.
    async fn follow_hba_secret(self, start: impl Fn(&str) -> ObjectChanges<Secret>) {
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
                is_open = another => if !is_open { return },
            }
        }
    }

    async fn follow_named_hba_secret(&self, mut changes: ObjectChanges<Secret>, name: &str) {
        while let Some(lookup) = changes.next().await {
            let data = match lookup {
                Lookup::Known(secret) => Some(Arc::new(secret.data.clone().unwrap_or_default())),
                Lookup::Missing => None,
                Lookup::Unknown => continue,
            };
            self.store_hba_secret(Some(HbaSecretContents { name: name.to_owned(), data }));
        }
    }

    fn store_hba_secret(&self, secret: Option<HbaSecretContents>) {
        self.known.send_if_modified(|known| set_if_changed(&mut known.hba_secret, secret));
    }
}

/// Returns whether `place` has changed.
fn set_if_changed<T: PartialEq>(place: &mut T, value: T) -> bool {
    let changed = *place != value;
    *place = value;
    changed
}

fn secret_text(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

fn parse_backup_requests(text: Option<&String>) -> Vec<BackupRequest> {
    let requests = text.map(|text| serde_json::from_str(text)).transpose();
    let requests = requests.unwrap_or_else(|error| {
        tracing::warn!(%error, "the backup requests cannot be parsed and are ignored");
        None
    });
    requests.unwrap_or_default()
}

/// Durably writes a file that only its owner can read. Returns whether the content has changed.
#[allow(clippy::disallowed_methods, reason = "on another thread")]
pub(crate) async fn write_private(path: PathBuf, content: Vec<u8>) -> anyhow::Result<bool> {
    Ok(tokio::task::spawn_blocking(move || durable::write_if_changed(&path, &content, 0o600)).await??)
}

#[cfg(test)]
mod tests;
