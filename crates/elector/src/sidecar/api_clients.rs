//! Builds the sidecar's clients for the API server. The clients do not retry, because retries could outlast a
//! deadline. After an HTTP 401, they reload their credentials (`tests/sidecar/credentials.rs`).

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use kubernetes::client::{Clients, Origin, RequestObserver};

use super::options::Options;

/// Builds the clients. `bound` is the read timeout for all requests except watches.
///
/// # Errors
/// If the credentials are missing or unusable.
pub async fn build_clients(
    options: &Options,
    bound: Duration,
    observer: Arc<dyn RequestObserver>,
) -> anyhow::Result<Clients> {
    if let Some(file) = &options.kubeconfig {
        let context = options.context.as_deref();
        let clients = Clients::from_kubeconfig(file, context, bound).await?;
        return Ok(clients.with_kubeconfig_observer(file, context, bound, observer));
    }
    let origin = if options.use_cluster_credentials { Origin::InCluster } else { Origin::Infer };
    let clients = Clients::build(origin, bound).await.with_context(|| {
        if options.use_cluster_credentials {
            "no cluster: this process has no service account (--use-cluster-credentials)"
        } else {
            "no cluster: neither a kubeconfig nor a service account was found"
        }
    })?;
    Ok(clients.with_observer(origin, bound, observer))
}
