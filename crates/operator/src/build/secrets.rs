//! Builds the Secrets with the passwords of the superuser and the application.
//!
//! The operator generates a password only if the Secret has none and the spec names no Secret of the user's.
//! It changes an existing password only to the one that the user has chosen. Each write is conditional on the
//! resourceVersion that was read, so a user's concurrent change is never overwritten. Addresses and URIs in the
//! Secret are kept up to date. These Secrets outlive a cluster with `deletionPolicy: Retain` (K15).
//!
//! The read keys exist even for a single member, so that one manifest of an application serves a test cluster
//! and a production cluster.

use std::{collections::BTreeMap, sync::LazyLock};

use api::names::{self, labels, ports};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::ResourceExt as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rand::distr::{Alphanumeric, SampleString as _};

use super::metadata;
use crate::{
    dereference::{ObservedCluster, chosen_passwords::ClusterLogin, proxy::ObservedProxy},
    validate::cluster::ValidatedCluster,
};

pub mod stray_characters;
pub mod template;

/// The key of a role's Secret for the SCRAM verifier. PostgreSQL stores this verifier instead of the password.
pub const VERIFIER: &str = "verifier";

/// 32 letters and digits give more than 190 bits, and need no escaping in a URI.
const PASSWORD_LENGTH: usize = 32;

pub const SUPERUSER: &str = "postgres";

pub fn random_password() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH)
}

pub fn password_of(secret: &Secret) -> Option<String> {
    text(secret, "password").filter(|password| !password.is_empty())
}

pub fn text(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

const DESCRIPTION: &str = "kubernetes.io/description";

/// The chosen password, or else the present one, or else a new one. `None` while the cluster waits for a chosen
/// password, because a generated one would be set, and perhaps read by applications, in the meantime.
pub fn wanted_password(observed: &ObservedCluster, login: ClusterLogin) -> Option<String> {
    let present = observed.login_secret(login).and_then(password_of);
    match observed.chosen_password(login) {
        Some(chosen) => chosen.ok().or(present),
        None => Some(present.unwrap_or_else(random_password)),
    }
}

pub fn superuser(cluster: &ValidatedCluster, there: Option<&Secret>, password: String) -> Secret {
    let data = [("username", SUPERUSER.to_owned()), ("user", SUPERUSER.to_owned()), ("password", password)];
    let mut secret = opaque(cluster, names::superuser_secret(&cluster.name), there, bytes(data));
    let description = format!(
        "For logins as superuser over the network, which spec.postgres.superuserLogin: network allows. Inside the leader's pod no password is needed: kubectl exec -it \"$(kubectl get postgrescluster {} -o jsonpath='{{.status.master}}')\" -c {} -- psql -U {SUPERUSER}",
        cluster.name,
        names::CONTAINER
    );
    secret.metadata.annotations.get_or_insert_default().insert(DESCRIPTION.to_owned(), description);
    secret
}

/// Timeouts that only libpq understands. Without them, a connection to a vanished node hangs (K6).
/// `tcp_user_timeout` is slightly above the default of `failover.detection` (2 s). A client that gave up
/// sooner would reconnect before the failover, be routed to the old primary, and wait for another timeout.
const LIBPQ_TIMEOUTS: &str =
    "keepalives=1&keepalives_idle=2&keepalives_interval=1&keepalives_count=3&tcp_user_timeout=2500";

/// libpq's `connect_timeout` in seconds, which covers the whole login.
const LIBPQ_CONNECT_TIMEOUT: u64 = 2;

/// The timeouts for pgjdbc. `socketTimeout` is omitted, because pgjdbc would give up on a long statement that
/// the server still commits. `loginTimeout` is omitted, because it includes a slow JVM's startup time.
const JDBC_TIMEOUTS: &str = "connectTimeout=2&tcpKeepAlive=true";

/// The connect timeout in seconds for programs that read libpq's environment variables. Some programs apply
/// this timeout to the whole login, which is slow under a small CPU limit. So the value is higher than
/// `LIBPQ_CONNECT_TIMEOUT`.
const ENVIRONMENT_CONNECT_TIMEOUT: u64 = 5;

/// The endings of the keys for a Service other than the ordinary one, in the order of `host_and_uris`.
const KEY_ENDINGS: [&str; 4] = ["-host", "-uri", "-libpq-uri", "-jdbc-uri"];
const PROXY_PREFIX: &str = "proxy";
const PROXY_HOST: &str = "proxy-host";
const PROXY_READ_PREFIX: &str = "proxy-read";
const PROXY_READ_HOST: &str = "proxy-read-host";
const READ_PREFIX: &str = "read";
const READ_HOST: &str = "read-host";

fn pool_prefix(pool: &str) -> String {
    format!("pool-{pool}")
}

/// Whether a Secret has this key only while the cluster has a session proxy or a certain reporting pool.
pub fn is_optional_key(key: &str) -> bool {
    let is_prefix = |prefix: &str| {
        [PROXY_PREFIX, PROXY_READ_PREFIX].contains(&prefix) || prefix.starts_with(&pool_prefix(""))
    };
    KEY_ENDINGS.iter().filter_map(|ending| key.strip_suffix(ending)).any(is_prefix)
}

/// Whether [`Login::entries`] can have this key.
fn is_generated_key(key: &str) -> bool {
    static USUAL: LazyLock<BTreeMap<String, ByteString>> = LazyLock::new(|| {
        let address = ClusterAddress { read: Some(Destination::default()), ..ClusterAddress::default() };
        Login { user: "", password: "", database: "" }.entries(&address)
    });
    USUAL.contains_key(key) || is_optional_key(key)
}

/// Encrypts without verifying the server. To verify it, a program must load the cluster's own CA, `ca.crt`.
const SSL_MODE: &str = "require";

/// Whether the URIs of this Secret should authenticate the server. Those that were made without channel binding stay
/// as they are, because applications may reach the server through a sidecar or a pooler.
fn wants_channel_binding(there: Option<&Secret>) -> bool {
    let Some(there) = there.filter(|there| text(there, "jdbc-uri").is_some()) else { return true };
    there.annotations().get(labels::CHANNEL_BINDING).is_some_and(|value| value == "true")
}

pub fn app(
    cluster: &ValidatedCluster,
    there: Option<&Secret>,
    password: &str,
    authority: &str,
    observed: Option<&ObservedProxy>,
) -> Secret {
    let init = &cluster.spec.bootstrap.init;
    let host_of = |service: String| names::service_host(&service, &cluster.namespace);
    // Passwords must not be sent to the Service of another owner.
    let proxy = cluster.spec.proxy.as_ref().filter(|_| !observed.is_some_and(|it| it.is_name_taken));
    let is_proxy_routed = observed.is_some_and(|it| !it.routed.is_empty());
    let at_proxy = proxy.map(|proxy| Destination::proxy(host_of(names::proxy(&cluster.name)), proxy));
    // Applications that use the Secret already are sent to the proxy only once it serves.
    let before = there.and_then(|there| text(there, "host"));
    let is_default = |at_proxy: &Destination| {
        proxy.is_some_and(|proxy| proxy.is_default)
            && (is_proxy_routed || before.as_ref().is_none_or(|before| *before == at_proxy.host))
    };
    let reporting = cluster.observed_pools.iter().filter(|pool| pool.has_service() && !pool.is_leaving());
    let read = read_host(cluster, there);
    let [for_writes, for_reads] = names::proxy_services(&cluster.name).map(host_of);
    let proxy_read = if read == host_of(cluster.write_service()) { for_writes } else { for_reads };
    let address = ClusterAddress {
        reporting: reporting
            .map(|it| (pool_prefix(it.id.name()), Destination::direct(host_of(it.stateful_set.clone()))))
            .collect(),
        ordinary: at_proxy
            .clone()
            .filter(is_default)
            .unwrap_or_else(|| Destination::direct(host_of(cluster.write_service()))),
        proxy: at_proxy,
        proxy_read: proxy.map(|proxy| Destination::proxy(proxy_read, proxy)),
        read: Some(Destination::direct(read)),
        authority: authority.to_owned(),
        binds_channel: cluster.spec.postgres.hba.is_empty(),
    };
    let login = Login { user: &init.owner, password, database: &init.database };
    let mut secret = opaque(cluster, names::app_secret(&cluster.name), there, BTreeMap::new());
    login.add_to(&mut secret, &address, there);
    if !address.binds_channel {
        secret.annotations_mut().insert(labels::HAS_HBA_LINES.to_owned(), "true".to_owned());
    }
    if let Some(wanted) = &cluster.spec.app_secret_template {
        template::add_to(&mut secret, wanted, there);
    }
    secret
}

/// The read Service, or the write Service in a cluster whose only member the read Service does not lead to.
/// When such a cluster grows, applications are sent to the read Service only once a standby is ready.
fn read_host(cluster: &ValidatedCluster, there: Option<&Secret>) -> String {
    let [read, write] = [cluster.read_service(), cluster.write_service()]
        .map(|it| names::service_host(&it, &cluster.namespace));
    let was_alone = there.and_then(|there| text(there, READ_HOST)).is_some_and(|before| before == write);
    let is_alone = cluster.spec.instances == 1 || (was_alone && !cluster.has_ready_standby);
    if is_alone && !cluster.spec.services.read.include_master { write } else { read }
}

/// The keys of a login's Secret that name a host, with their values.
pub fn hosts(secret: &Secret) -> impl Iterator<Item = (&str, String)> {
    let keys = secret.data.iter().flatten().map(|(key, _)| key.as_str());
    keys.filter(|key| *key == "host" || (key.ends_with("-host") && is_generated_key(key)))
        .filter_map(|key| Some((key, text(secret, key)?)))
}

/// The namespace that a login's Secret leads to, unless that is `own`. Such a Secret was copied from there.
pub fn foreign_namespace(secret: &Secret, own: &str) -> Option<String> {
    let host = text(secret, "host")?;
    let (_, namespace) = host.strip_suffix(".svc")?.split_once('.')?;
    (namespace != own).then(|| namespace.to_owned())
}

/// Whether the ordinary keys of a login's Secret name the session proxy.
pub fn names_proxy(secret: &Secret) -> bool {
    text(secret, PROXY_HOST).is_some_and(|host| Some(host) == text(secret, "host"))
}

/// The host names of a cluster, and the certificate authority that signs its server certificates.
#[derive(Clone, Debug, Default)]
pub struct ClusterAddress {
    ordinary: Destination,
    proxy: Option<Destination>,
    proxy_read: Option<Destination>,
    /// `None` while the Secret `<cluster>-app` is as an earlier operator has written it.
    read: Option<Destination>,
    /// The Services of the reporting pools, by the prefix of their keys.
    reporting: BTreeMap<String, Destination>,
    authority: String,
    /// Whether URIs require channel binding, which only SCRAM offers. An `hba` line may choose another method.
    binds_channel: bool,
}

impl ClusterAddress {
    /// Reads the address from the Secret `<cluster>-app`.
    pub fn from_app_secret(app: &Secret, spec: &api::PostgresClusterSpec) -> Option<Self> {
        let at_pool = |prefix: String| {
            let host = text(app, &format!("{prefix}-host"))?;
            Some((prefix, Destination::direct(host)))
        };
        let reporting = spec.pools.iter().map(|pool| pool_prefix(&pool.name)).filter_map(at_pool).collect();
        // The operator may have refused the edit that removes the lines.
        let binds_channel =
            spec.postgres.hba.is_empty() && !app.annotations().contains_key(labels::HAS_HBA_LINES);
        let spec = spec.proxy.clone().unwrap_or_default();
        let proxy = text(app, PROXY_HOST).map(|host| Destination::proxy(host, &spec));
        let proxy_read = text(app, PROXY_READ_HOST).map(|host| Destination::proxy(host, &spec));
        let direct = Destination::direct(text(app, "host")?);
        let ordinary = proxy.clone().filter(|_| names_proxy(app)).unwrap_or(direct);
        let read = text(app, READ_HOST).map(Destination::direct);
        Some(Self {
            ordinary,
            proxy,
            proxy_read,
            read,
            reporting,
            authority: text(app, "ca.crt")?,
            binds_channel,
        })
    }

    /// The address whose ordinary keys name the primary's Service, even with `proxy.default`.
    pub(crate) fn bypassing_proxy(&self, cluster: &api::PostgresCluster) -> Self {
        let service = cluster.spec.services.write_name(cluster.metadata.name.as_deref().unwrap_or_default());
        let namespace = cluster.metadata.namespace.as_deref().unwrap_or_default();
        Self { ordinary: Destination::direct(names::service_host(&service, namespace)), ..self.clone() }
    }
}

#[derive(Clone, Debug, Default)]
struct Destination {
    host: String,
    /// How long the host may hold a login while there is no primary. Timeouts for logins are that much longer.
    hold_seconds: u64,
}

impl Destination {
    fn direct(host: String) -> Self {
        Self { host, hold_seconds: 0 }
    }

    fn proxy(host: String, spec: &api::Proxy) -> Self {
        Self { host, hold_seconds: spec.hold_timeout.as_millis().div_ceil(1000) }
    }
}

#[derive(Clone, Copy)]
pub struct Login<'a> {
    pub user: &'a str,
    pub password: &'a str,
    pub database: &'a str,
}

impl Login<'_> {
    /// Adds [`Self::entries`] to `secret`, which replaces `there`.
    pub fn add_to(self, secret: &mut Secret, address: &ClusterAddress, there: Option<&Secret>) {
        let is_wanted = wants_channel_binding(there);
        if is_wanted {
            secret.annotations_mut().insert(labels::CHANNEL_BINDING.to_owned(), "true".to_owned());
        }
        let address = ClusterAddress { binds_channel: is_wanted && address.binds_channel, ..address.clone() };
        secret.data.get_or_insert_default().extend(self.entries(&address));
    }

    /// Returns the entries of this login's Secret: URIs for common drivers, the keys of the Service Binding
    /// specification, and libpq's environment variables.
    ///
    /// The entry `uri` has no parameter except `sslmode`. Most drivers pass unknown parameters on to the
    /// server, and the server then refuses the connection.
    pub fn entries(self, address: &ClusterAddress) -> BTreeMap<String, ByteString> {
        let Login { user, password, database } = self;
        let ClusterAddress { ordinary, proxy, proxy_read, read, reporting, authority, binds_channel } =
            address;
        let port = ports::POSTGRES.to_string();
        let [host, uri, libpq_uri, jdbc_uri] = self.host_and_uris(ordinary, *binds_channel);
        let connect_timeout = (ENVIRONMENT_CONNECT_TIMEOUT + ordinary.hold_seconds).to_string();
        let data = [
            ("type", "postgresql"),
            ("provider", "matriarch"),
            ("host", &host),
            ("port", &port),
            ("database", database),
            ("dbname", database),
            ("username", user),
            ("user", user),
            ("password", password),
            ("sslmode", SSL_MODE),
            ("ca.crt", authority),
            ("uri", &uri),
            ("libpq-uri", &libpq_uri),
            ("jdbc-uri", &jdbc_uri),
            ("jdbc-url", &jdbc_uri),
            ("DATABASE_URL", &uri),
            ("PGHOST", &host),
            ("PGPORT", &port),
            ("PGDATABASE", database),
            ("PGUSER", user),
            ("PGPASSWORD", password),
            ("PGSSLMODE", SSL_MODE),
            ("PGCONNECT_TIMEOUT", &connect_timeout),
        ];
        let mut entries = bytes(data.map(|(key, value)| (key, value.to_owned())));
        let at_pools = reporting.iter().map(|(prefix, at)| (prefix.as_str(), at));
        let others = [(PROXY_PREFIX, proxy), (PROXY_READ_PREFIX, proxy_read), (READ_PREFIX, read)];
        let others = others.into_iter().filter_map(|(prefix, at)| Some((prefix, at.as_ref()?)));
        for (prefix, destination) in others.chain(at_pools) {
            let keys = KEY_ENDINGS.map(|ending| format!("{prefix}{ending}"));
            let values = self.host_and_uris(destination, *binds_channel);
            entries.extend(bytes(keys.iter().map(String::as_str).zip(values)));
        }
        entries
    }

    /// The host, and the URIs for most drivers, for libpq and for pgjdbc.
    fn host_and_uris(
        self,
        Destination { host, hold_seconds }: &Destination,
        binds_channel: bool,
    ) -> [String; 4] {
        let [user, secret, database] = [self.user, self.password, self.database].map(percent_encode);
        let port = ports::POSTGRES;
        let uri = format!("postgresql://{user}:{secret}@{host}:{port}/{database}?sslmode={SSL_MODE}");
        let (libpq_binding, jdbc_binding) =
            if binds_channel { ("&channel_binding=require", "&channelBinding=require") } else { ("", "") };
        let libpq_uri = format!(
            "{uri}{libpq_binding}&connect_timeout={}&{LIBPQ_TIMEOUTS}",
            LIBPQ_CONNECT_TIMEOUT + hold_seconds
        );
        let jdbc_uri = format!(
            "jdbc:postgresql://{host}:{port}/{database}?user={user}&password={secret}&sslmode={SSL_MODE}{jdbc_binding}&{JDBC_TIMEOUTS}"
        );
        [host.clone(), uri, libpq_uri, jdbc_uri]
    }
}

fn opaque(
    cluster: &ValidatedCluster,
    name: String,
    there: Option<&Secret>,
    data: BTreeMap<String, ByteString>,
) -> Secret {
    let mut metadata = metadata::retained(cluster, name);
    metadata.resource_version = there.and_then(|there| there.metadata.resource_version.clone());
    // The type of a Secret is immutable, and a user may have created this Secret with another type.
    let type_ = there.and_then(|there| there.type_.clone()).unwrap_or_else(|| "Opaque".to_owned());
    Secret { metadata, type_: Some(type_), data: Some(data), ..Secret::default() }
}

pub fn bytes<'a>(data: impl IntoIterator<Item = (&'a str, String)>) -> BTreeMap<String, ByteString> {
    data.into_iter().map(|(key, value)| (key.to_owned(), ByteString(value.into_bytes()))).collect()
}

/// Encodes every byte except a URI's unreserved characters, because users choose names and passwords.
fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_long_and_differ() {
        let (one, two) = (random_password(), random_password());
        assert!(one.len() == PASSWORD_LENGTH && one != two);
        assert_eq!(percent_encode(&one), one);
    }

    #[test]
    fn a_users_own_password_fits_in_a_uri() {
        assert_eq!(percent_encode("a/b@c:d é"), "a%2Fb%40c%3Ad%20%C3%A9");
    }
}
