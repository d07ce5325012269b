//! The objects that an operator and kubelets would create for a cluster of two members.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use api::names;
use api::settings::{FORMAT, MemberSettings};
use ha::Record;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use kubernetes::record::RECORD_ANNOTATION;
use pki::{Authority, Leaf};
use serde_json::{Value, json};

use crate::api_server::FakeApiServer;

pub const CLUSTER: &str = "pg";
pub const NAMESPACE: &str = "shop";
pub const CLUSTER_UID: &str = "uid-of-the-cluster";
pub const WRITE_SLICE: &str = "pg-pgwrite-ipv4";
pub const READ_SLICE: &str = "pg-pgread-ipv4";

const INIT_SQL: &str = "init-sql";

/// The timeout for waits in the tests, and the default for `TestSettings::detection`. It is long so that the
/// delays of a busy machine, such as a slow restart of an agent, do not cause a failover.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);

pub fn create_all(api: &FakeApiServer, major: u16, members: &BTreeMap<String, Ipv4Addr>) {
    let spec = json!({"storage": {"size": "1Gi"}, "version": major});
    api.put(
        "postgresclusters",
        json!({"apiVersion": format!("{}/{}", api::GROUP, api::VERSION), "kind": "PostgresCluster",
            "metadata": {"name": CLUSTER, "namespace": NAMESPACE, "uid": CLUSTER_UID}, "spec": spec}),
    );
    for (name, address) in members {
        put_pod(api, name, *address);
    }
    for (slice, service) in
        [(WRITE_SLICE, names::write_service(CLUSTER)), (READ_SLICE, names::read_service(CLUSTER))]
    {
        api.put(
            "endpointslices",
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": slice, "namespace": NAMESPACE,
                    "labels": {kubernetes::endpoint_slices::SERVICE_LABEL: service}},
                "endpoints": []}),
        );
    }
    let record = serde_json::to_string(&Record::uninitialised(CLUSTER_UID)).unwrap();
    api.put(
        "leases",
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": names::lease(CLUSTER), "namespace": NAMESPACE,
                "annotations": {RECORD_ANNOTATION: record}},
            "spec": {"leaseTransitions": 0}}),
    );
    // This SQL fails if it runs twice on the same data.
    put_config_map(api, INIT_SQL, &json!({"once": "CREATE ROLE made_once;"}));
    put_certificates(api);
    put_secret(api, &names::superuser_secret(CLUSTER), &[("user", "postgres"), ("password", "super secret")]);
    put_app_secret(api, "secret");
    put_settings(api, major, members, DEFAULT_SETTINGS);
}

pub fn put_pod(api: &FakeApiServer, name: &str, address: Ipv4Addr) {
    api.put(
        "pods",
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": NAMESPACE, "uid": format!("uid-of-{name}")},
            "spec": {"nodeName": format!("node-of-{name}"), "containers": []},
            "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
                "conditions": [{"type": "Ready", "status": "True"}]}}),
    );
}

/// Issues the server, client and peer certificates from a new authority.
pub fn put_certificates(api: &FakeApiServer) -> Authority {
    put_certificates_also_for(api, &[])
}

/// Like [`put_certificates`], with more names in the server's certificate.
pub fn put_certificates_also_for(api: &FakeApiServer, hosts: &[&str]) -> Authority {
    let now = Timestamp::now();
    let authority = Authority::create(CLUSTER, now).unwrap();
    let (write, read) = (names::write_service(CLUSTER), names::read_service(CLUSTER));
    let mut server = pki::names::server_names(CLUSTER, NAMESPACE, &[&write, &read]);
    server.extend(hosts.iter().copied().map(str::to_owned));
    let peer = names::peer_common_name(CLUSTER, NAMESPACE);
    let leaves = [
        (names::server_secret(CLUSTER), Leaf::server(server)),
        (names::client_secret(CLUSTER), Leaf::client(names::REPLICATION_COMMON_NAME)),
        (names::peer_secret(CLUSTER), Leaf::peer(peer, pki::names::peer_names(CLUSTER, NAMESPACE))),
    ];
    for (name, leaf) in leaves {
        let issued = authority.issue(&leaf, now).unwrap();
        let files = [
            ("tls.crt", issued.certificate_pem()),
            ("tls.key", issued.key_pem()),
            ("ca.crt", authority.certificate_pem()),
        ];
        put_secret(api, &name, &files);
    }
    authority
}

pub fn put_app_secret(api: &FakeApiServer, password: &str) {
    let app = [("user", "app"), ("password", password), ("dbname", "app")];
    put_secret(api, &names::app_secret(CLUSTER), &app);
}

/// Writes the Secret that lists the roles and databases requested by PostgresRoles and PostgresDatabases.
pub fn put_databases_secret(api: &FakeApiServer, wanted: &str) {
    put_secret(api, &names::databases_secret(CLUSTER), &[(names::DATABASES_KEY, wanted)]);
}

pub fn put_secret(api: &FakeApiServer, name: &str, files: &[(&str, &str)]) {
    let data: BTreeMap<&str, ByteString> =
        files.iter().map(|(key, text)| (*key, ByteString(text.as_bytes().to_vec()))).collect();
    let metadata = json!({"name": name, "namespace": NAMESPACE});
    api.put("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}));
}

pub fn put_config_map(api: &FakeApiServer, name: &str, data: &Value) {
    let metadata = json!({"name": name, "namespace": NAMESPACE});
    api.put(
        "configmaps",
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
    );
}

#[derive(Debug, Clone, Copy)]
pub struct TestSettings<'a> {
    /// Members that must give up leadership by a switchover.
    pub away: &'a [&'a str],
    /// How long a primary may be silent before its peers start an election.
    pub detection: Duration,
    /// Whether writes wait when no standby can flush them, also with two members. With more they do by default.
    pub block: bool,
    /// PostgreSQL's `shared_buffers`, as an example of a parameter that needs a restart.
    pub buffers: &'a str,
}

pub const DEFAULT_SETTINGS: TestSettings<'static> =
    TestSettings { away: &[], detection: LONG_TIMEOUT, block: false, buffers: "16MB" };

pub fn put_settings(
    api: &FakeApiServer,
    major: u16,
    members: &BTreeMap<String, Ipv4Addr>,
    settings: TestSettings<'_>,
) {
    let plans: serde_json::Map<String, Value> = members
        .keys()
        .map(|name| (name.clone(), json!({"host": names::member_host(CLUSTER, NAMESPACE, name)})))
        .collect();
    // Keep the servers small. Clients connect without TLS, because these tests do not cover client TLS.
    let postgres = json!({
        "parameters": {"shared_buffers": settings.buffers, "max_connections": "30", "max_worker_processes": "4",
            "min_wal_size": "32MB", "max_wal_size": "64MB", "wal_keep_size": "128MB",
            "max_slot_wal_keep_size": "128MB"},
        "hba": ["hostnossl app app 127.0.0.0/8 trust"],
    });
    let wanted = json!({
        "format": FORMAT, "generation": 1, "version": major,
        "cluster": {"name": CLUSTER, "namespace": NAMESPACE, "uid": CLUSTER_UID, "identity": CLUSTER_UID},
        "members": plans,
        "handoverAway": settings.away,
        "durability": {"whenShort": if settings.block || members.len() != 2 { "block" } else { "continue" }},
        "postgres": postgres,
        "init": {"sql": [{"configMap": {"name": INIT_SQL, "key": "once"}}]},
        "oldestAgent": api::AgentRevision::CURRENT,
        "failover": {"detectionMs": settings.detection.as_millis(), "fenceMs": 60_000, "shrinkAfterMs": 1500},
        "services": {"write": names::write_service(CLUSTER), "read": names::read_service(CLUSTER),
            "readMaxLagBytes": 16 << 20},
    });
    let wanted = MemberSettings::from_json(&wanted.to_string()).unwrap();
    put_config_map(api, &names::settings(CLUSTER), &json!({names::SETTINGS_KEY: wanted.to_json().unwrap()}));
}
