//! Builds Kubernetes clients that have timeouts and never retry automatically.
//!
//! By default, the `kube` crate waits forever for an answer, and retries a request up to fifteen times after
//! 429, 503 or 504. A Lease renewal could then finish after its deadline. Also, a write can succeed despite a
//! 504, and its retry would then fail with a conflict. So every client has `default_retry` off.
//!
//! Watches get their own client, because the read timeout for single requests would end every idle watch.

use kube::{
    Client, Config,
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use thiserror::Error;

mod credential_refresh;
pub(crate) mod pinged;

pub use credential_refresh::{ApiRequest, RequestObserver};

/// Timeout for connecting, and for sending a request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Error)]
pub enum ClientError {
    #[error("cannot find out how to reach the API server")]
    Infer(#[source] Box<kube::config::InferConfigError>),
    #[error("cannot read the pod's service account")]
    InCluster(#[source] kube::config::InClusterError),
    #[error("cannot read the kubeconfig {0}")]
    ReadKubeconfig(PathBuf, #[source] Box<KubeconfigError>),
    /// The kubeconfig refers to a context, cluster or user that it does not define.
    #[error("cannot use the kubeconfig {0}")]
    UseKubeconfig(PathBuf, #[source] Box<KubeconfigError>),
    #[error("cannot build a client for the API server")]
    Build(#[source] Box<kube::Error>),
}

/// Where the API server's address and the credentials come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Only the pod's service account.
    InCluster,
    /// `$KUBECONFIG` or `~/.kube/config` if available, otherwise the pod's service account.
    Infer,
}

/// Two clients with the same credentials.
#[derive(Clone)]
pub struct Clients {
    /// For single requests. The read timeout starts when a request is sent.
    pub calls: Client,
    /// For watches. It has no read timeout, because each watch has a timeout of its own.
    pub watches: Client,
    /// The namespace of the service account, or of the kubeconfig's context.
    pub namespace: String,
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Clients").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl Clients {
    /// `read_timeout` applies to `calls`.
    ///
    /// This function reads the credentials from disk, so run it again after a 401 to get new ones (K11).
    pub async fn build(origin: Origin, read_timeout: Duration) -> Result<Self, ClientError> {
        let base = match origin {
            Origin::InCluster => Config::incluster().map_err(ClientError::InCluster)?,
            Origin::Infer => Config::infer().await.map_err(|error| ClientError::Infer(Box::new(error)))?,
        };
        Self::from_config(base, read_timeout)
    }

    /// Builds both clients from the kubeconfig `file`. Without `context`, uses the file's current context.
    pub async fn from_kubeconfig(
        file: &Path,
        context: Option<&str>,
        read_timeout: Duration,
    ) -> Result<Self, ClientError> {
        let named = || file.to_path_buf();
        let kubeconfig = Kubeconfig::read_from(file)
            .map_err(|error| ClientError::ReadKubeconfig(named(), Box::new(error)))?;
        let chosen =
            KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
        let base = Config::from_custom_kubeconfig(kubeconfig, &chosen)
            .await
            .map_err(|error| ClientError::UseKubeconfig(named(), Box::new(error)))?;
        Self::from_config(base, read_timeout)
    }

    fn from_config(base: Config, read_timeout: Duration) -> Result<Self, ClientError> {
        let namespace = base.default_namespace.clone();
        let calls = client(for_calls(base.clone(), read_timeout))?;
        let watches =
            pinged::on_request(for_watches(base)).map_err(|error| ClientError::Build(Box::new(error)))?;
        Ok(Self { calls, watches, namespace })
    }

    /// Makes the clients report each request to `observer`, and renew their credentials after a 401 (K11).
    #[must_use]
    pub fn with_observer(
        self,
        origin: Origin,
        read_timeout: Duration,
        observer: Arc<dyn RequestObserver>,
    ) -> Self {
        let renew: credential_refresh::Renew = Box::new(move || Box::pin(Self::build(origin, read_timeout)));
        credential_refresh::refreshing_clients(self, renew, observer)
    }

    /// Like [`Clients::with_observer`], but for clients built by [`Clients::from_kubeconfig`]. After a 401,
    /// they read the kubeconfig `file` again.
    #[must_use]
    pub fn with_kubeconfig_observer(
        self,
        file: &Path,
        context: Option<&str>,
        read_timeout: Duration,
        observer: Arc<dyn RequestObserver>,
    ) -> Self {
        let (file, context) = (file.to_path_buf(), context.map(str::to_owned));
        let renew: credential_refresh::Renew = Box::new(move || {
            let (file, context) = (file.clone(), context.clone());
            Box::pin(async move { Self::from_kubeconfig(&file, context.as_deref(), read_timeout).await })
        });
        credential_refresh::refreshing_clients(self, renew, observer)
    }
}

pub fn for_calls(config: Config, read_timeout: Duration) -> Config {
    let mut config = for_watches(config);
    config.read_timeout = Some(read_timeout);
    config.reset_reader_on_write = true;
    config
}

pub fn for_watches(mut config: Config) -> Config {
    config.default_retry = false;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.write_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = None;
    config
}

fn client(config: Config) -> Result<Client, ClientError> {
    Client::try_from(config).map_err(|error| ClientError::Build(Box::new(error)))
}
