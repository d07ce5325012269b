//! Carries watches over one HTTP/2 connection, whose pings prove it alive without any request.

use std::time::Duration;

use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ConfigExt as _};
use kube::{Client, Config};
use parking_lot::Mutex;
use tower::{BoxError, ServiceBuilder};

const PING_AFTER: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// An extension of a request, which asks for the pinged connection. A higher number replaces that connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionNumber(pub(crate) u64);

/// Requests without a [`ConnectionNumber`] use HTTP/1.1.
pub(super) fn on_request(config: Config) -> Result<Client, kube::Error> {
    let (plain, namespace) = (Client::try_from(config.clone())?, config.default_namespace.clone());
    let current = Mutex::new((None, plain.clone()));
    let choose = move |number: Option<ConnectionNumber>| {
        let mut current = current.lock();
        if number > current.0 {
            *current = (number, build(&config)?);
        }
        Ok::<_, BoxError>(if number.is_some() { current.1.clone() } else { plain.clone() })
    };
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let client = choose(request.extensions().get().copied());
        async move { Ok::<_, BoxError>(client?.send(request).await?) }
    });
    Ok(Client::new(service, namespace))
}

fn build(config: &Config) -> Result<Client, BoxError> {
    let mut tls =
        HttpsConnectorBuilder::new().with_tls_config(config.rustls_client_config()?).https_or_http();
    if let Some(name) = &config.tls_server_name {
        tls = tls.with_server_name_resolver(FixedServerNameResolver::new(name.clone().try_into()?));
    }
    let mut connector = TimeoutConnector::new(tls.enable_all_versions().build());
    connector.set_connect_timeout(config.connect_timeout);
    let http = hyper_util::client::legacy::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .pool_idle_timeout(None)
        .http2_keep_alive_interval(PING_AFTER)
        .http2_keep_alive_timeout(PING_TIMEOUT)
        .http2_keep_alive_while_idle(true)
        .build::<_, Body>(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace.clone()))
}
