//! `cargo xtask demo`: starts three members and two writing clients, and kills the primary. No acknowledged row is
//! lost, and the client behind the session proxy sees no error. A psql session there outlives the primary too.
//!
//! The demo force-deletes the primary's pod, which works on any Kubernetes. The API server removes the pod at
//! once, and the kubelet kills its processes. If a step fails, the demo removes everything that it started.

mod client;
mod session;

use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::checkout;
use crate::deploy::{self, DeployTarget, ImageNames};
use crate::rig::StartedRig;
use crate::{command, machine};

pub(crate) const NAMESPACE: &str = "matriarch-demo";
/// The name of the cluster in `examples/minimal.yaml`.
const CLUSTER: &str = "pg";
const MEMBER_SELECTOR: &str = "matriarch.dev/cluster=pg";
pub(crate) const CLIENT_IMAGE: &str = "rig.test/matriarch-client:dev";
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);

/// Starts three members, kills the primary, and shows that a client sees only a short pause.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Use this cluster instead of the rig; needs `kubectl` and `helm`, and images that its nodes can pull.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// With --kubeconfig: image of the operator and the agent.
    #[arg(long, requires = "kubeconfig")]
    image: Option<String>,
    /// With --kubeconfig: image of the test client.
    #[arg(long, requires = "kubeconfig")]
    client_image: Option<String>,
    /// With --kubeconfig: image of PostgreSQL 17.
    #[arg(long, requires = "kubeconfig")]
    postgres_image: Option<String>,
    /// How many nodes the rig gets.
    #[arg(long, default_value_t = 3)]
    nodes: u8,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let started = Instant::now();
    let (target, options, client_image) = target_and_images(arguments)?;
    let rig = match target {
        DeployTarget::Rig => {
            machine::prepare_for_nodes()?;
            StartedRig::unless_running(None, &["--nodes", &arguments.nodes.to_string()])?
        }
        DeployTarget::Own(_) => None,
    };
    let mut leftovers = Leftovers { target: target.clone(), chart: false, namespace: false };
    match run_steps(&target, &options, &client_image, &mut leftovers) {
        Ok(()) => {
            if let Some(rig) = rig {
                rig.keep();
            }
            println!(
                "\nThe whole demonstration took {:.0} s. What to type next:\n",
                started.elapsed().as_secs_f64()
            );
            print_next_steps(&target);
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            if rig.is_none() {
                leftovers.remove();
            }
            drop(rig);
            Err(error.context("the demonstration failed; what it had started is removed"))
        }
    }
}

fn target_and_images(arguments: &Arguments) -> Result<(DeployTarget, ImageNames, String)> {
    let defaults = ImageNames::default();
    let Some(kubeconfig) = &arguments.kubeconfig else {
        return Ok((DeployTarget::Rig, defaults, CLIENT_IMAGE.to_owned()));
    };
    let image =
        arguments.image.clone().context("--kubeconfig needs --image: your nodes must be able to pull it")?;
    let client = arguments.client_image.clone().context("--kubeconfig needs --client-image, too")?;
    let postgres = arguments.postgres_image.clone().context("--kubeconfig needs --postgres-image, too")?;
    let options = ImageNames { image, postgres: vec![("17".to_owned(), postgres)] };
    let kubeconfig = std::path::absolute(kubeconfig).context("the path of the kubeconfig")?;
    Ok((DeployTarget::Own(kubeconfig), options, client))
}

fn run_steps(
    target: &DeployTarget,
    options: &ImageNames,
    client_image: &str,
    leftovers: &mut Leftovers,
) -> Result<()> {
    if matches!(target, DeployTarget::Rig) {
        command::run("build the images and load them into the nodes", checkout::xtask(["images", "load"])?)?;
    }
    leftovers.note_chart()?;
    deploy::run(target, options)?;
    recreate_namespace(target, leftovers)?;

    print_step("kubectl apply -f examples/minimal.yaml");
    let applied = Instant::now();
    let mut apply = target.kubectl(["apply", "--namespace", NAMESPACE, "--filename"])?;
    command::output(apply.arg(checkout::root().join("examples/minimal.yaml")))?;
    let before = await_members(target, None).context("three members")?;
    print_done(&format!("three members after {:.1} s", applied.elapsed().as_secs_f64()));

    session::start_proxy(target)?;
    let session = session::start(target, &before.name)?;
    print_done("psql has one session through pgproxy, in which it has set a value");
    let proxied = client::start(target, client_image, client::Route::Proxy)?;
    let direct = client::start(target, client_image, client::Route::Direct)?;
    print_done(
        "a program without retry code inserts row by row, once through pgproxy and once through pgwrite",
    );
    println!("\nRoles before:\n{}", roles(target)?);

    print_step(&format!("kubectl delete pod {} --force --grace-period=0", before.name));
    let since = client::now();
    kubectl(target, ["delete", "pod", &before.name, "--force", "--grace-period=0", "--wait=false"])?;
    let after = await_members(target, Some(&before)).context("three members again")?;
    // Call `resumed` only after the failover. The deleted primary accepts writes until the kubelet kills it,
    // so an earlier call could mistake those writes for the end of the gap.
    let pauses = [proxied.resumed(since)?, direct.resumed(since)?];
    print_done(&format!("writes go on; the primary was {}, now it is {}", before.name, after.name));
    print_done(&session.wait_for_other_server()?);
    println!("\nRoles after:\n{}", roles(target)?);

    println!("{}", client::HEADING);
    for (client, pause) in [proxied, direct].into_iter().zip(pauses) {
        println!("{}", client.judge(pause)?);
        client.remove()?;
    }
    println!(
        "\nThese were single statements. A transaction that is still open gets the error 40001, and must run again."
    );
    session.remove()
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PrimaryPod {
    name: String,
    uid: String,
}

/// Waits until three members are ready and labeled, and the primary is a different pod than `former`.
fn await_members(target: &DeployTarget, former: Option<&PrimaryPod>) -> Result<PrimaryPod> {
    until(|| {
        let get = ["get", "pods", "--output=json", "--selector", MEMBER_SELECTOR];
        let pods: Value = serde_json::from_str(&kubectl(target, get)?).context("reading the pods")?;
        let pods = pods["items"].as_array().cloned().unwrap_or_default();
        let text = |pod: &Value, pointer: &str| {
            pod.pointer(pointer).and_then(Value::as_str).unwrap_or("-").to_owned()
        };
        let ready = |pod: &&Value| {
            let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
            conditions
                .is_some_and(|all| all.iter().any(|one| one["type"] == "Ready" && one["status"] == "True"))
        };
        let role =
            |wanted: &str| pods.iter().filter(|pod| text(pod, "/metadata/labels/role") == wanted).count();
        let seen: Vec<String> = pods
            .iter()
            .map(|pod| {
                let state = if ready(&pod) { "ready" } else { "not ready" };
                format!("{} {} {state}", text(pod, "/metadata/name"), text(pod, "/metadata/labels/role"))
            })
            .collect();
        let complete = pods.iter().filter(ready).count() == 3 && role("master") == 1 && role("replica") == 2;
        let primary = pods
            .iter()
            .find(|pod| text(pod, "/metadata/labels/role") == "master")
            .map(|pod| PrimaryPod { name: text(pod, "/metadata/name"), uid: text(pod, "/metadata/uid") });
        match primary {
            Some(primary) if complete && former.is_none_or(|former| former.uid != primary.uid) => {
                Ok(Ok(primary))
            }
            _ => Ok(Err(seen.join(", "))),
        }
    })
}

fn roles(target: &DeployTarget) -> Result<String> {
    kubectl(target, ["get", "pods", "--selector", MEMBER_SELECTOR, "--label-columns", "role"])
}

fn kubectl<const N: usize>(target: &DeployTarget, arguments: [&str; N]) -> Result<String> {
    command::output(target.kubectl(arguments)?.args(["--namespace", NAMESPACE]))
}

fn recreate_namespace(target: &DeployTarget, leftovers: &mut Leftovers) -> Result<()> {
    remove_namespace(target)?;
    let manifest = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}},
    });
    leftovers.namespace = true;
    command::feed(&mut target.kubectl(["create", "--filename", "-"])?, manifest.to_string().as_bytes())?;
    Ok(())
}

fn remove_namespace(target: &DeployTarget) -> Result<()> {
    if !command::succeeds(&mut target.kubectl(["get", "namespace", NAMESPACE])?)? {
        return Ok(());
    }
    let patch = r#"{"spec":{"deletionPolicy":"Delete"}}"#;
    let kind = "postgrescluster";
    // Ignore errors: the cluster or its CRD may be gone already.
    let _ = kubectl(target, ["patch", kind, CLUSTER, "--type=merge", "--patch", patch]);
    let _ = kubectl(target, ["delete", kind, "--all", "--timeout=120s"]);
    let delete = target.kubectl(["delete", "namespace", NAMESPACE, "--timeout=180s"])?;
    command::run("remove the namespace of an earlier demonstration", delete)
}

/// Tracks whether the chart and the namespace must be removed if a step fails. Used only if Kubernetes was
/// already running before the demonstration.
struct Leftovers {
    target: DeployTarget,
    chart: bool,
    namespace: bool,
}

impl Leftovers {
    /// Marks the chart for removal unless it was installed before the demonstration.
    fn note_chart(&mut self) -> Result<()> {
        let mut status = self.target.helm(["status", deploy::RELEASE, "--namespace", deploy::NAMESPACE])?;
        self.chart = !command::succeeds(&mut status)?;
        Ok(())
    }

    fn uninstall_chart(&self) -> Result<()> {
        let mut helm = self.target.helm(["uninstall", deploy::RELEASE, "--ignore-not-found"])?;
        command::output(helm.args(["--namespace", deploy::NAMESPACE])).map(drop)
    }

    fn remove(&self) {
        let mut outcomes = Vec::new();
        if self.namespace {
            outcomes.push(remove_namespace(&self.target));
        }
        if self.chart {
            outcomes.push(self.uninstall_chart());
        }
        for error in outcomes.into_iter().filter_map(Result::err) {
            eprintln!("error: removing what was started: {error:#}");
        }
    }
}

fn print_next_steps(target: &DeployTarget) {
    match target {
        DeployTarget::Rig => {
            println!("  eval \"$(cargo xtask rig env)\"");
            println!("  kubectl --namespace {NAMESPACE} get postgresclusters,pods --label-columns role");
            println!("  kubectl --namespace {NAMESPACE} exec -it {CLUSTER}-0 -- psql --username postgres");
            println!("  cargo xtask rig down          # removes all of it");
        }
        DeployTarget::Own(kubeconfig) => {
            println!("  export KUBECONFIG={}", kubeconfig.display());
            println!("  kubectl --namespace {NAMESPACE} get postgresclusters,pods --label-columns role");
            println!("  kubectl delete namespace {NAMESPACE}");
            println!("  helm uninstall {} --namespace {}", deploy::RELEASE, deploy::NAMESPACE);
        }
    }
}

/// Calls `poll` until it returns `Ok(Ok(_))`. Retries on any error, and quotes the last one on a timeout.
fn until<T>(mut poll: impl FnMut() -> Result<std::result::Result<T, String>>) -> Result<T> {
    let started = Instant::now();
    loop {
        let seen = match poll() {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(seen)) => seen,
            Err(error) => format!("{error:#}"),
        };
        if started.elapsed() > WAIT_TIMEOUT {
            bail!("not within {} s; last seen: {seen}", WAIT_TIMEOUT.as_secs());
        }
        thread::sleep(Duration::from_millis(200));
    }
}

fn print_step(text: &str) {
    eprintln!("… {text}");
}

fn print_done(text: &str) {
    eprintln!("✓ {text}");
}
