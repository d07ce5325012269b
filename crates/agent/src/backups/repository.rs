//! Configures pgBackRest for one repository of the spec, with the current contents of its Secrets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use api::backup_keys as keys;
use api::names::{self, paths, ports};
use api::{AzureIdentity, GcsIdentity, Repository, S3Identity};
use backup::{
    Azure, AzureLogin, Gcs, GcsLogin, Installation, PgBackRest, Remote, RemoteIdentity, S3, S3Login, Secret,
    Server, Store, aws_variables,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret as KubernetesSecret;
use postgres::Major;
use postgres::settings::own_sessions::SessionSettings;

use super::directory_name::own_directory;
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;

/// More processes would not speed up a backup, and would take CPU time from PostgreSQL.
const MAX_PROCESSES: usize = 4;

/// The newest configuration of a repository for which all Secrets could be read.
pub(super) struct LastRead {
    spec: Repository,
    config: backup::RepositoryConfig,
}

/// Opens this cluster's directory in a repository. Each `task` has its own pgBackRest lock files, because a
/// backup waits for the archive task to push its WAL and so must never block that task.
pub(super) async fn open_own(
    context: &BackupContext,
    destination: &Destination,
    task: &str,
    standby: Option<Remote>,
) -> anyhow::Result<PgBackRest> {
    let directory = own_directory(context)?.to_string();
    let config = read_and_keep(context, &destination.repository, Some(&directory)).await?;
    configure(context, config, &subdirectory_of(task, destination), standby).await
}

/// Opens this cluster's directory with the Secrets' last values. Returns `None` if there are none.
pub(super) async fn reopen_own(
    context: &BackupContext,
    destination: &Destination,
    task: &str,
) -> anyhow::Result<Option<PgBackRest>> {
    let directory = own_directory(context)?.to_string();
    let Some(config) = last_read(context, &destination.repository, Some(&directory)) else { return Ok(None) };
    configure(context, config, &subdirectory_of(task, destination), None).await.map(Some)
}

/// Opens the parent directory of all clusters, with the Secrets' last values if they cannot be read. So a
/// task of a site that begins later, such as a promotion, reaches every store that the site has followed.
pub(crate) async fn open_for_site(
    context: &BackupContext,
    repository: &Repository,
    subdirectory: &str,
) -> anyhow::Result<PgBackRest> {
    let config = read_and_keep(context, repository, None).await;
    let config = config.or_else(|error| last_read(context, repository, None).ok_or(error))?;
    configure(context, config, subdirectory, None).await
}

async fn read_and_keep(
    context: &BackupContext,
    repository: &Repository,
    cluster: Option<&str>,
) -> anyhow::Result<backup::RepositoryConfig> {
    let config = read(context, repository, cluster).await?;
    let last = LastRead { spec: repository.clone(), config: config.clone() };
    context.archiving.last_reads.lock().insert(repository.name.clone(), last);
    Ok(config)
}

/// Returns `None` if the repository has changed since, because the values may be those of the former place.
fn last_read(
    context: &BackupContext,
    repository: &Repository,
    cluster: Option<&str>,
) -> Option<backup::RepositoryConfig> {
    let all = context.archiving.last_reads.lock();
    let last = all.get(&repository.name).filter(|last| last.spec == *repository)?;
    Some(backup::RepositoryConfig { path: path_in(repository.store()?, cluster), ..last.config.clone() })
}

fn subdirectory_of(task: &str, destination: &Destination) -> String {
    format!("{task}-{}", destination.name())
}

/// Opens the directory of `cluster` in a repository. If `cluster` is `None`, opens the parent directory of
/// all clusters. pgBackRest's configuration is written into the local `subdirectory`.
pub(crate) async fn open(
    context: &BackupContext,
    repository: &Repository,
    cluster: Option<&str>,
    subdirectory: &str,
) -> anyhow::Result<PgBackRest> {
    configure(context, read(context, repository, cluster).await?, subdirectory, None).await
}

pub(super) fn installation(context: &BackupContext) -> anyhow::Result<Installation> {
    let installation = context.archiving.installation.as_ref().context("this pod has no pgBackRest")?;
    let major = Major(context.cluster_config.settings()?.version.try_into()?);
    let installation =
        installation.with_session_options(SessionSettings::of_superuser(Some(major)).options());
    Ok(installation.within_memory(crate::configuration::memory_limit::read_memory_limit()))
}

async fn configure(
    context: &BackupContext,
    repository: backup::RepositoryConfig,
    subdirectory: &str,
    standby: Option<Remote>,
) -> anyhow::Result<PgBackRest> {
    let installation = installation(context)?;
    let chosen = context.cluster_config.settings()?.backup.as_ref().and_then(|backup| backup.processes);
    let default = std::thread::available_parallelism().map_or(1, |all| (all.get() / 2).min(MAX_PROCESSES));
    let server = Server {
        standby,
        data: context.server.layout.data(),
        socket: context.server.layout.socket_directory().to_owned(),
        port: context.server.layout.port(),
        processes: chosen.map_or(default, usize::from),
    };
    let directory = context.archiving.directory.join(subdirectory);
    let configured = tokio::task::spawn_blocking(move || {
        PgBackRest::configure(&installation, &directory, &repository, &server)
    });
    Ok(configured.await??)
}

async fn read(
    context: &BackupContext,
    repository: &Repository,
    cluster: Option<&str>,
) -> anyhow::Result<backup::RepositoryConfig> {
    let store =
        repository.store().context("this agent does not know this kind of store: update its image")?;
    let access = store.access();
    let secret_name = store.credentials_secret(&context.config.cluster);
    let credentials = match &secret_name {
        Some(name) => Some(SecretData::read(context, name).await?),
        None => None,
    };
    let authority = match access.and_then(|access| access.ca_secret.as_ref()) {
        Some(name) => Some(SecretData::read(context, name).await?.text(keys::AUTHORITY)?.to_owned()),
        None => None,
    };
    let encryption = repository.encryption_secret.as_ref().context("no encryptionSecret is named")?;
    let passphrase = Secret::new(SecretData::read(context, encryption).await?.text(keys::PASSPHRASE)?);
    let path = path_in(store, cluster);
    Ok(backup::RepositoryConfig {
        store: with_login(store, credentials.as_ref(), &context.config.namespace)?,
        path,
        passphrase,
        authority,
        plain_http: access.is_some_and(|access| access.plain_http),
    })
}

/// An identity is used only if the spec names it, never because `credentials` or a key in them is missing.
fn with_login(
    store: api::Store<'_>,
    credentials: Option<&SecretData<'_>>,
    namespace: &str,
) -> anyhow::Result<Store> {
    let credentials = || credentials.context("the repository names neither credentialsSecret nor identity");
    let secret = |key: &str| credentials()?.text(key).map(Secret::new);
    Ok(match store {
        // A separate pod serves the backup volume. Its Service has the same name as the credentials' Secret.
        api::Store::Volume(_) => Store::Host(Remote {
            host: names::service_host(credentials()?.name, namespace),
            port: ports::BACKUP,
            identity: RemoteIdentity {
                certificate: credentials()?.text("tls.crt")?.to_owned(),
                key: secret("tls.key")?,
                authority: credentials()?.text(keys::AUTHORITY)?.to_owned(),
            },
        }),
        api::Store::S3(s3) => Store::S3(S3 {
            bucket: s3.bucket.clone(),
            endpoint: s3.endpoint.clone(),
            region: s3.region.clone(),
            path_style: s3.path_style,
            login: if let Some(identity) = s3.identity {
                s3_identity(identity, s3.sts_endpoint.as_deref())?
            } else {
                let names = s3.credentials_keys.clone().unwrap_or_default();
                S3Login::Keys { key: secret(&names.id)?, key_secret: secret(&names.secret)? }
            },
        }),
        api::Store::Azure(azure) => Store::Azure(Azure {
            account: azure.account.clone(),
            container: azure.container.clone(),
            endpoint: azure.endpoint.clone(),
            path_style: azure.path_style,
            login: match azure.identity {
                Some(AzureIdentity::NodeIdentity) => AzureLogin::NodeIdentity,
                None if credentials()?.data.contains_key(keys::AZURE_SAS) => {
                    AzureLogin::Signature(secret(keys::AZURE_SAS)?)
                }
                None => AzureLogin::Shared(secret(keys::AZURE_KEY)?),
            },
        }),
        api::Store::Gcs(gcs) => Store::Gcs(Gcs {
            bucket: gcs.bucket.clone(),
            endpoint: gcs.endpoint.clone(),
            login: match gcs.identity {
                Some(GcsIdentity::WorkloadIdentity) => GcsLogin::WorkloadIdentity,
                None => GcsLogin::Key(secret(keys::GCS_KEY)?),
            },
        }),
    })
}

/// Reads the variables that the platform has added to this container.
fn s3_identity(identity: S3Identity, sts_endpoint: Option<&str>) -> anyhow::Result<S3Login> {
    let remedy = match identity {
        S3Identity::WebIdentity => {
            "put eks.amazonaws.com/role-arn into spec.serviceAccount.annotations, or outside of EKS set the variable in podTemplate"
        }
        S3Identity::PodIdentity => "associate the pod's ServiceAccount with a role in EKS Pod Identity",
    };
    let variable = |name: &str| {
        std::env::var(name).ok().filter(|value| !value.is_empty()).with_context(|| {
            format!(
                "s3.identity needs the variable {name}, which this pod lacks: {remedy}; if that is done, replace the pod, because only a new one gets the variable"
            )
        })
    };
    Ok(match identity {
        S3Identity::WebIdentity => S3Login::WebIdentity {
            role: variable(aws_variables::ROLE)?,
            token_file: variable(aws_variables::WEB_TOKEN_FILE)?,
            sts_endpoint: sts_endpoint.context("identity: webIdentity needs stsEndpoint")?.to_owned(),
        },
        S3Identity::PodIdentity => S3Login::PodIdentity {
            url: variable(aws_variables::POD_URL)?,
            token_file: variable(aws_variables::POD_TOKEN_FILE)?,
        },
    })
}

fn path_in(store: api::Store<'_>, cluster: Option<&str>) -> String {
    let root = if store.access().is_some() { "/" } else { paths::REPOSITORY_CLUSTERS };
    path(root, store.prefix(), cluster)
}

/// `cluster` is the cluster's UID. We do not use PostgreSQL's system identifier, because a restored or cloned
/// cluster has the same identifier as its original (B1).
fn path(root: &str, prefix: Option<&str>, cluster: Option<&str>) -> String {
    [Some(root), prefix, cluster].into_iter().flatten().collect::<PathBuf>().display().to_string()
}

struct SecretData<'a> {
    name: &'a str,
    data: BTreeMap<String, ByteString>,
}

impl<'a> SecretData<'a> {
    async fn read(context: &BackupContext, name: &'a str) -> anyhow::Result<Self> {
        let secret = context.calls.get::<KubernetesSecret>(&context.config.namespace, name).await?;
        let secret = secret
            .with_context(|| format!("there is no Secret {name}, which spec.backup names: create it"))?;
        Ok(Self { name, data: secret.data.unwrap_or_default() })
    }

    /// Returns the value of `key`, without a byte order mark and without surrounding whitespace.
    fn text(&self, key: &str) -> anyhow::Result<&str> {
        let name = self.name;
        let value =
            self.data.get(key).with_context(|| format!("the Secret {name} has no key {key}: add it"))?;
        let text = str::from_utf8(&value.0).ok().map(|text| text.trim_start_matches('\u{feff}').trim());
        let text =
            text.with_context(|| format!("the key {key} of the Secret {name} is not UTF-8: correct it"))?;
        ensure!(!text.is_empty(), "the key {key} of the Secret {name} is empty: correct it");
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_used_only_if_the_spec_names_it() {
        let store = |kind: &str, fields: serde_json::Value| {
            let repository: Repository =
                serde_json::from_value(serde_json::json!({"name": "main", kind: fields})).unwrap();
            with_login(repository.store().unwrap(), None, "shop")
        };
        let mut fields =
            serde_json::json!({"bucket": "b", "account": "a", "container": "c", "endpoint": "e"});
        for kind in ["s3", "azure", "gcs"] {
            assert!(store(kind, fields.clone()).unwrap_err().to_string().contains("neither"), "{kind}");
        }
        fields["identity"] = "nodeIdentity".into();
        let azure = store("azure", fields.clone()).unwrap();
        assert!(matches!(azure, Store::Azure(Azure { login: AzureLogin::NodeIdentity, .. })));
        fields["identity"] = "workloadIdentity".into();
        assert!(matches!(
            store("gcs", fields).unwrap(),
            Store::Gcs(Gcs { login: GcsLogin::WorkloadIdentity, .. })
        ));
    }

    #[test]
    fn b1_each_cluster_has_a_directory_of_its_own() {
        assert_eq!(path("/", Some("a/b"), Some("uid")), "/a/b/uid");
        assert_eq!(path("/", None, Some("uid")), "/uid");
        assert_eq!([path("/", Some("a"), None), path("/", None, None)], ["/a", "/"]);
        assert_eq!([path("/volume", Some("a"), None), path("/volume", None, None)], ["/volume/a", "/volume"]);
    }
}
