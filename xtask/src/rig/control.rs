//! Starts the control plane: etcd, the API server, the controller manager, the scheduler, CoreDNS and the
//! volume provisioner. Each is a process in the control plane's network namespace.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::addresses::Family;
use super::layout::{API_PORT, RigLayout, Setup, VOLUMES_IN_NODE, control_netns};
use super::net;
use super::process::{self, Service};
use super::stand_in::{self, StandIn};
use crate::files::write;
use crate::golang::{NodePrograms, RigPrograms};
use crate::{checkout, command};

/// How long etcd or the API server may take to become ready. The API server usually needs four seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// All components, in the order in which they start. The relay forwards a host port to the API server.
const COMPONENTS: [&str; 7] =
    ["relay", "etcd", "apiserver", "controller-manager", "scheduler", "coredns", "provisioner"];
/// A rig without nodes runs only the first four [`COMPONENTS`]. Only pods need the rest.
const WITHOUT_NODES: usize = 4;

pub(crate) fn components(setup: &Setup) -> &'static [&'static str] {
    if setup.nodes == 0 { COMPONENTS.get(..WITHOUT_NODES).unwrap_or(&COMPONENTS) } else { &COMPONENTS }
}

/// Starts the components that are not running, and waits until the API server is ready.
pub(crate) fn ensure(layout: &RigLayout, setup: &Setup) -> Result<()> {
    let programs = &setup.programs;
    let relay = vec![text(&checkout::own_program()?), "rig".into(), "relay".into()];
    Service { name: "relay", netns: None, command: relay }.ensure(layout)?;
    start(layout, "etcd", etcd(layout, programs, setup))?;
    wait(layout, "etcd", || {
        net::within(&control_netns(), || {
            TcpStream::connect((Ipv4Addr::LOCALHOST, 2379)).map(drop).context("reaching its port")
        })
    })?;
    start(layout, "apiserver", apiserver(layout, programs, setup)?)?;
    wait(layout, "apiserver", || {
        let mut ready = kubectl(layout, programs);
        ready.args(["get", "--raw", "/readyz", "--request-timeout=2s"]);
        command::output(&mut ready).map(drop)
    })?;
    start(layout, "controller-manager", controller_manager(layout, programs))?;
    if setup.nodes == 0 {
        return Ok(());
    }
    start(layout, "scheduler", scheduler(layout, programs))?;
    apply(layout, programs, &objects(&setup.stack.first()))?;
    if setup.stand_in == Some(StandIn::Autopilot) {
        apply(layout, programs, &stand_in::autopilot_policy())?;
    }
    start(layout, "coredns", coredns(layout, programs, setup)?)?;
    start(layout, "provisioner", provisioner(layout, programs.for_nodes()?))
}

pub(crate) fn all_alive(layout: &RigLayout, setup: &Setup) -> Result<()> {
    for component in components(setup) {
        let alive = process::running(layout, component).is_some();
        ensure!(alive, "{component} died; the end of its log:\n  {}", end_of_log(layout, component));
    }
    Ok(())
}

fn wait(layout: &RigLayout, component: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    loop {
        let Err(error) = check() else { return Ok(()) };
        let alive = process::running(layout, component).is_some();
        if !alive || started.elapsed() > READY_TIMEOUT {
            let what = if alive { "did not become ready" } else { "died" };
            bail!("{component} {what}: {error:#}\nthe end of its log:\n  {}", end_of_log(layout, component));
        }
        thread::sleep(Duration::from_millis(100));
    }
}

pub(crate) fn end_of_log(layout: &RigLayout, component: &str) -> String {
    match std::fs::read(layout.log(component)) {
        Ok(log) => command::last_lines(&String::from_utf8_lossy(&log), 25),
        Err(error) => format!("(no log: {error})"),
    }
}

/// Returns a `kubectl` command that runs as the administrator and connects through the relay.
pub(crate) fn kubectl(layout: &RigLayout, programs: &RigPrograms) -> std::process::Command {
    let mut kubectl = command::command(&programs.kube, ["kubectl"]);
    kubectl.env("KUBECONFIG", layout.kubeconfig());
    kubectl
}

fn apply(layout: &RigLayout, programs: &RigPrograms, objects: &Value) -> Result<()> {
    let mut apply = kubectl(layout, programs);
    apply.args(["apply", "--server-side", "--force-conflicts", "--field-manager=rig", "-f", "-"]);
    // Validation would fetch the OpenAPI document, which a slow API server does not build within the timeout.
    apply.arg("--validate=false");
    command::feed(&mut apply, objects.to_string().as_bytes())
        .map(drop)
        .context("creating the rig's own objects")
}

fn start(layout: &RigLayout, name: &str, command: Vec<String>) -> Result<()> {
    Service { name, netns: Some(&control_netns()), command }.ensure(layout)
}

fn etcd(layout: &RigLayout, programs: &RigPrograms, setup: &Setup) -> Vec<String> {
    if setup.stand_in == Some(StandIn::K3s) {
        // These parameters are kine's defaults, which a path of our own would replace.
        let parameters = "_journal_mode=WAL&_busy_timeout=30000&_synchronous=NORMAL&_txlock=immediate";
        return vec![
            text(&programs.etcd),
            format!("--endpoint=sqlite://{}?{parameters}", text(&layout.path(stand_in::KINE_DATABASE))),
            "--listen-address=127.0.0.1:2379".into(),
            "--metrics-bind-address=0".into(),
        ];
    }
    let mut command = vec![
        text(&programs.etcd),
        format!("--data-dir={}", text(&layout.path("etcd"))),
        "--listen-client-urls=http://127.0.0.1:2379".into(),
        "--advertise-client-urls=http://127.0.0.1:2379".into(),
        "--listen-peer-urls=http://127.0.0.1:2380".into(),
        "--log-level=warn".into(),
    ];
    if !setup.fsync {
        command.push("--unsafe-no-fsync".into());
    }
    command
}

fn apiserver(layout: &RigLayout, programs: &RigPrograms, setup: &Setup) -> Result<Vec<String>> {
    let pki = |file: &str| text(&layout.pki(file));
    // Log each request only once, on completion, because tests count each client's writes per minute.
    write(
        layout.path("audit-policy.json"),
        json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
            "rules": [{"level": "None", "nonResourceURLs": ["/readyz*", "/livez*", "/healthz*"]}, {"level": "Metadata"}]})
        .to_string(),
    )?;
    // Enable the admission plugin that checks owner references, as OpenShift does. A rig without nodes is the
    // exception, because our admission policies are tested there. The plugin would refuse some requests of
    // those tests before the policies see them.
    let owner_check = if setup.nodes == 0 { "" } else { ",OwnerReferencesPermissionEnforcement" };
    let mut command = vec![
        text(&programs.kube),
        "kube-apiserver".into(),
        "--etcd-servers=http://127.0.0.1:2379".into(),
        format!("--advertise-address={}", setup.stack.first().control),
        format!("--secure-port={API_PORT}"),
        format!("--service-cluster-ip-range={}", setup.stack.join(|family| family.services.to_owned())),
        format!("--client-ca-file={}", pki("ca.crt")),
        format!("--tls-cert-file={}", pki("apiserver.crt")),
        format!("--tls-private-key-file={}", pki("apiserver.key")),
        format!("--service-account-key-file={}", pki("accounts.pub")),
        format!("--service-account-signing-key-file={}", pki("accounts.key")),
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local".into(),
        "--authorization-mode=Node,RBAC".into(),
        format!("--enable-admission-plugins=NodeRestriction{owner_check}"),
        format!("--kubelet-client-certificate={}", pki("kubelet-client.crt")),
        format!("--kubelet-client-key={}", pki("kubelet-client.key")),
        format!("--kubelet-certificate-authority={}", pki("ca.crt")),
        "--kubelet-preferred-address-types=InternalIP".into(),
        "--feature-gates=ImageVolume=true".into(),
        "--allow-privileged=true".into(),
        "--enable-aggregator-routing=true".into(),
        format!("--requestheader-client-ca-file={}", pki("ca.crt")),
        "--requestheader-allowed-names=front-proxy-client".into(),
        "--requestheader-username-headers=X-Remote-User".into(),
        "--requestheader-group-headers=X-Remote-Group".into(),
        "--requestheader-extra-headers-prefix=X-Remote-Extra-".into(),
        format!("--proxy-client-cert-file={}", pki("front.crt")),
        format!("--proxy-client-key-file={}", pki("front.key")),
        format!("--audit-policy-file={}", text(&layout.path("audit-policy.json"))),
        format!("--audit-log-path={}", text(&layout.path("log/audit.log"))),
        "--audit-log-maxsize=1000".into(),
        "--audit-log-maxbackup=1".into(),
    ];
    command
        .extend(setup.stand_in.into_iter().flat_map(StandIn::api_server_options).map(|it| (*it).to_owned()));
    Ok(command)
}

fn controller_manager(layout: &RigLayout, programs: &RigPrograms) -> Vec<String> {
    let pki = |file: &str| text(&layout.pki(file));
    vec![
        text(&programs.kube),
        "kube-controller-manager".into(),
        format!("--kubeconfig={}", text(&layout.inner_kubeconfig("controller-manager"))),
        format!("--root-ca-file={}", pki("ca.crt")),
        format!("--service-account-private-key-file={}", pki("accounts.key")),
        "--use-service-account-credentials".into(),
        "--allocate-node-cidrs=false".into(),
        "--leader-elect=false".into(),
        format!("--cluster-signing-cert-file={}", pki("ca.crt")),
        format!("--cluster-signing-key-file={}", pki("ca.key")),
    ]
}

fn scheduler(layout: &RigLayout, programs: &RigPrograms) -> Vec<String> {
    vec![
        text(&programs.kube),
        "kube-scheduler".into(),
        format!("--kubeconfig={}", text(&layout.inner_kubeconfig("scheduler"))),
        "--leader-elect=false".into(),
    ]
}

/// Configures CoreDNS to cache positive and negative answers for 30 s, as in a stock Kubernetes cluster (K5).
fn coredns(layout: &RigLayout, programs: &RigPrograms, setup: &Setup) -> Result<Vec<String>> {
    let (address, domain) = (setup.stack.first().dns, &setup.domain);
    let corefile = format!(
        ".:53 {{
  bind {address}
  errors
  ready 127.0.0.1:8181
  kubernetes {domain} in-addr.arpa ip6.arpa {{
    kubeconfig {}
    pods insecure
    fallthrough in-addr.arpa ip6.arpa
    ttl 30
  }}
  cache 30
  loadbalance
}}
",
        text(&layout.inner_kubeconfig("admin"))
    );
    let path = layout.path("Corefile");
    write(&path, corefile)?;
    Ok(vec![text(&programs.for_nodes()?.coredns), "-conf".into(), text(&path)])
}

fn provisioner(layout: &RigLayout, programs: &NodePrograms) -> Vec<String> {
    vec![
        text(&programs.provisioner),
        format!("--kubeconfig={}", text(&layout.inner_kubeconfig("admin"))),
        format!("--state={}", text(&layout.state())),
        format!("--mounted={VOLUMES_IN_NODE}"),
    ]
}

/// Returns the objects that a Kubernetes installer would create: kube-proxy's role binding, the DNS Service,
/// the default storage class, and the class `sized`, whose volumes have a real size and can be expanded.
fn objects(family: &Family) -> Value {
    let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]);
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "rig-node-proxy"},
         "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:node-proxier"},
         "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "system:kube-proxy"}]},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "kube-dns", "namespace": "kube-system"},
         "spec": {"clusterIP": family.dns_service, "ports": ports}},
        {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family.name,
         "metadata": {"name": "kube-dns-rig", "namespace": "kube-system", "labels": {"kubernetes.io/service-name": "kube-dns"}},
         "ports": ports, "endpoints": [{"addresses": [family.dns], "conditions": {"ready": true}}]},
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "rig.test/local-path",
         "metadata": {"name": "local-path", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
         "volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Delete"},
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "rig.test/local-path",
         "metadata": {"name": "sized"}, "parameters": {"fileSystem": "xfs"}, "allowVolumeExpansion": true,
         "volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Delete"},
    ]})
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
