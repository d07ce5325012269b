//! Clients that report each request to an observer and read their credentials again after a 401 (K11).
//!
//! Reading the credentials again is called a renewal. The refused request is not retried: its caller gets the
//! 401, and only later requests use the new credentials. If the new credentials are refused too, the next
//! renewal waits for [`MIN_TIME_BETWEEN_RENEWALS`]. If they cannot be read, the next 401 starts a renewal.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ClientError, Clients};

/// The pause between renewals while the API server keeps answering 401. Renewals never stop altogether,
/// because valid credentials may appear on disk later.
const MIN_TIME_BETWEEN_RENEWALS: Duration = Duration::from_secs(10);

/// Reads the credentials again and builds new clients with them.
pub(super) type Renew = Box<dyn Fn() -> BoxFuture<'static, Result<Clients, ClientError>> + Send + Sync>;

/// The metric labels of a request. Each field has few possible values, to limit the number of time series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ApiRequest {
    /// The verb as in RBAC rules: `get`, `list`, `watch`, `create`, `update`, `patch` or `delete`.
    pub verb: &'static str,
    /// The resource, such as `pods`; `other` if it is not listed in `RESOURCES`.
    pub resource: &'static str,
    /// The HTTP status, or `None` if no answer arrived.
    pub status: Option<u16>,
}

pub trait RequestObserver: Send + Sync {
    fn request_ended(&self, request: ApiRequest);
    /// Called with `true` when the API server refuses even renewed credentials. Called with `false` when it
    /// next answers with any status other than 401.
    fn credentials_refused(&self, refused: bool);
}

struct RefreshingClients {
    state: Mutex<CredentialState>,
    renew: Renew,
    observer: Arc<dyn RequestObserver>,
}

struct CredentialState {
    clients: Clients,
    /// Counts renewals. A late 401 for credentials of an older generation does not start a new renewal.
    generation: u64,
    renewing: bool,
    /// When the credentials were last renewed. Any answer other than 401 clears it.
    renewed: Option<Instant>,
    /// Whether the observer was told that the credentials are refused.
    refused: bool,
}

pub(super) fn refreshing_clients(
    clients: Clients,
    renew: Renew,
    observer: Arc<dyn RequestObserver>,
) -> Clients {
    let namespace = clients.namespace.clone();
    let state = Mutex::new(CredentialState {
        clients,
        generation: 0,
        renewing: false,
        renewed: None,
        refused: false,
    });
    let shared = Arc::new(RefreshingClients { state, renew, observer });
    let client = |watches: bool| {
        let shared = Arc::clone(&shared);
        let service = tower::service_fn(move |request| {
            let shared = Arc::clone(&shared);
            async move { shared.send(watches, request).await }
        });
        kube::Client::new(service, namespace.clone())
    };
    Clients { calls: client(false), watches: client(true), namespace: namespace.clone() }
}

impl RefreshingClients {
    async fn send(&self, watches: bool, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let (verb, resource) = verb_and_resource(request.method(), request.uri());
        let (client, generation) = {
            let state = self.state.lock();
            let client = if watches { &state.clients.watches } else { &state.clients.calls };
            (client.clone(), state.generation)
        };
        let answer = client.send(request).await;
        let status = answer.as_ref().ok().map(|answer| answer.status().as_u16());
        self.observer.request_ended(ApiRequest { verb, resource, status });
        match status {
            Some(status) if status == StatusCode::UNAUTHORIZED.as_u16() => {
                self.renew_after_refusal(generation).await;
            }
            Some(_) => {
                let mut state = self.state.lock();
                state.renewed = None;
                if std::mem::take(&mut state.refused) {
                    self.observer.credentials_refused(false);
                }
            }
            None => {}
        }
        answer
    }

    async fn renew_after_refusal(&self, generation: u64) {
        {
            let mut state = self.state.lock();
            if state.renewing || state.generation != generation {
                return;
            }
            if let Some(renewed) = state.renewed {
                if !std::mem::replace(&mut state.refused, true) {
                    tracing::error!(
                        "the API server refuses this process's credentials, even after they were read again"
                    );
                    self.observer.credentials_refused(true);
                }
                if renewed.elapsed() < MIN_TIME_BETWEEN_RENEWALS {
                    return;
                }
            }
            state.renewing = true;
        }
        // The caller may drop this future during the renewal. The guard then clears `state.renewing`, so that
        // the next 401 can start a new renewal.
        let renewing = RenewalGuard(self);
        let renewed = (self.renew)().await;
        drop(renewing);
        match renewed {
            Ok(clients) => {
                let mut state = self.state.lock();
                if !state.refused {
                    tracing::warn!("the API server refused this process's credentials; they were read again");
                }
                state.clients = clients;
                state.generation += 1;
                state.renewed = Some(Instant::now());
            }
            Err(error) => {
                tracing::warn!(error = %error_with_source(&error), "the API server refused this process's credentials, and they cannot be read again");
            }
        }
    }
}

struct RenewalGuard<'a>(&'a RefreshingClients);

impl Drop for RenewalGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().renewing = false;
    }
}

fn error_with_source(error: &ClientError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// The resources that metrics count by name. All others count as `other`.
const RESOURCES: [&str; 20] = [
    "configmaps",
    "endpointslices",
    "events",
    "leases",
    "networkpolicies",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "poddisruptionbudgets",
    "pods",
    "postgresbackups",
    "postgresclusters",
    "postgresdatabases",
    "postgresroles",
    "rolebindings",
    "roles",
    "secrets",
    "serviceaccounts",
    "services",
    "statefulsets",
];

fn verb_and_resource(method: &Method, uri: &http::Uri) -> (&'static str, &'static str) {
    let mut parts = uri.path().split('/').skip(1);
    // Skip the version in `/api/v1/…`, or the group and the version in `/apis/<group>/<version>/…`.
    let prefix = if parts.next() == Some("api") { 1 } else { 2 };
    let mut parts = parts.skip(prefix).peekable();
    if parts.peek() == Some(&"namespaces") {
        parts.nth(1);
    }
    let plural = parts.next();
    let resource = RESOURCES.into_iter().find(|known| plural == Some(*known)).unwrap_or("other");
    let named = parts.next().is_some();
    let query = uri.query().unwrap_or_default();
    let verb = match *method {
        Method::GET if query.split('&').any(|pair| pair == "watch=true" || pair == "watch=1") => "watch",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ if named => "get",
        _ => "list",
    };
    (verb, resource)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct RecordingObserver {
        requests: Mutex<Vec<ApiRequest>>,
        refused: Mutex<Vec<bool>>,
    }

    impl RequestObserver for RecordingObserver {
        fn request_ended(&self, request: ApiRequest) {
            self.requests.lock().push(request);
        }

        fn credentials_refused(&self, refused: bool) {
            self.refused.lock().push(refused);
        }
    }

    /// Clients whose requests all get the current value of `code` as their status.
    fn answering(code: &Arc<AtomicU16>) -> Clients {
        let client = || {
            let code = Arc::clone(code);
            let service = tower::service_fn(move |_: Request<Body>| {
                let status = code.load(Ordering::Relaxed);
                async move {
                    Ok::<_, std::convert::Infallible>(
                        Response::builder().status(status).body(Body::empty()).unwrap(),
                    )
                }
            });
            kube::Client::new(service, "shop")
        };
        Clients { calls: client(), watches: client(), namespace: "shop".into() }
    }

    async fn get_pod_status(clients: &Clients) -> u16 {
        let request = Request::get("/api/v1/namespaces/shop/pods/pg-0").body(Body::empty()).unwrap();
        clients.calls.send(request).await.unwrap().status().as_u16()
    }

    #[tokio::test]
    async fn k11_credentials_are_renewed_once_before_a_refusal_is_reported() {
        let (old, new) = (Arc::new(AtomicU16::new(401)), Arc::new(AtomicU16::new(200)));
        let renewals = Arc::new(AtomicUsize::new(0));
        let (count, code) = (Arc::clone(&renewals), Arc::clone(&new));
        let renew: Renew = Box::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
            let clients = answering(&code);
            Box::pin(async move { Ok(clients) })
        });
        let observer = Arc::new(RecordingObserver::default());
        let clients = refreshing_clients(answering(&old), renew, observer.clone());
        let ask = || get_pod_status(&clients);
        assert_eq!((ask().await, ask().await), (401, 200), "only the next request has the new credentials");
        new.store(401, Ordering::Relaxed);
        for _ in 0..5 {
            assert_eq!(ask().await, 401);
        }
        assert_eq!(renewals.load(Ordering::Relaxed), 2, "only one renewal after each accepted request");
        new.store(404, Ordering::Relaxed);
        ask().await;
        assert_eq!(*observer.refused.lock(), [true, false]);
        let requests = observer.requests.lock();
        assert_eq!(requests.len(), 8);
        assert_eq!(requests[1], ApiRequest { verb: "get", resource: "pods", status: Some(200) });
    }

    #[tokio::test(start_paused = true)]
    async fn k11_credentials_that_are_replaced_late_are_used() {
        let code = Arc::new(AtomicU16::new(401));
        let renewals = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&renewals);
        let observer = Arc::new(RecordingObserver::default());
        let renew: Renew = Box::new(move || {
            // The first two renewals still get credentials that are refused.
            let late = count.fetch_add(1, Ordering::Relaxed) >= 2;
            let clients = answering(&Arc::new(AtomicU16::new(if late { 200 } else { 401 })));
            Box::pin(async move { Ok(clients) })
        });
        let clients = refreshing_clients(answering(&code), renew, observer.clone());
        let start = Instant::now();
        while get_pod_status(&clients).await == 401 {
            assert!(start.elapsed() <= MIN_TIME_BETWEEN_RENEWALS * 3, "{renewals:?} renewals");
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(renewals.load(Ordering::Relaxed), 3, "not at every refusal");
        assert_eq!(*observer.refused.lock(), [true, false]);
    }

    #[tokio::test]
    async fn k11_a_failed_renewal_is_repeated() {
        let old = Arc::new(AtomicU16::new(401));
        let renewals = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&renewals);
        let renew: Renew = Box::new(move || match count.fetch_add(1, Ordering::Relaxed) {
            0 => Box::pin(std::future::pending()),
            1 => Box::pin(async {
                let missing =
                    kube::config::InClusterError::ReadDefaultNamespace(std::io::ErrorKind::NotFound.into());
                Err(ClientError::InCluster(missing))
            }),
            _ => {
                let clients = answering(&Arc::new(AtomicU16::new(200)));
                Box::pin(async move { Ok(clients) })
            }
        });
        let observer = Arc::new(RecordingObserver::default());
        let clients = refreshing_clients(answering(&old), renew, observer.clone());
        let ask = || get_pod_status(&clients);
        let given_up = tokio::time::timeout(Duration::from_millis(20), ask()).await;
        assert!(given_up.is_err(), "the first renewal hangs");
        assert_eq!((ask().await, ask().await, ask().await), (401, 401, 200));
        assert_eq!(renewals.load(Ordering::Relaxed), 3);
        assert!(observer.refused.lock().is_empty(), "renewed credentials were never refused");
    }

    #[test]
    fn requests_are_counted_by_verb_and_resource() {
        let classify = |method: Method, uri: &str| verb_and_resource(&method, &uri.parse().unwrap());
        assert_eq!(classify(Method::GET, "/api/v1/pods?watch=true"), ("watch", "pods"));
        assert_eq!(classify(Method::GET, "/api/v1/namespaces/a/secrets?x=1"), ("list", "secrets"));
        assert_eq!(classify(Method::GET, "/api/v1/nodes/n1"), ("get", "nodes"));
        let status = "/apis/matriarch.dev/v1alpha1/namespaces/a/postgresclusters/pg/status";
        assert_eq!(classify(Method::PATCH, status), ("patch", "postgresclusters"));
        assert_eq!(
            classify(Method::POST, "/apis/events.k8s.io/v1/namespaces/a/events"),
            ("create", "events")
        );
        let backups = "/apis/matriarch.dev/v1alpha1/postgresbackups";
        assert_eq!(classify(Method::GET, backups), ("list", "postgresbackups"));
        assert_eq!(classify(Method::GET, "/version"), ("list", "other"));
    }
}
