//! A cluster without load uses little memory and writes nothing to the API server but renewals of its lease.
//!
//! Fails if an unchanged status or EndpointSlice is rewritten, the operator reconciles in a loop on its own writes, or
//! an agent uses too much memory.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::FORM;
use crate::wait;
use crate::world::{World, show};

/// The service accounts of the namespace in which the rig has the operator.
const OPERATORS: &str = "system:serviceaccount:matriarch:";
/// After this time without a write a cluster is at rest.
const SETTLED: Duration = Duration::from_secs(5);
const MINUTE: Duration = Duration::from_secs(60);
/// One renewal every 10 s for each cluster, and one spare.
const RENEWALS: u32 = 7;
/// How often the operator may write its Lease in a minute: it renews every 5 s, and some are spare.
const OPERATOR_RENEWALS: u32 = 20;
/// Limit for the resident memory of an agent with its supervisor, in KiB.
const AGENT: u64 = 25 << 10;
/// Limit for the resident memory of an operator, in KiB.
const OPERATOR: u64 = 60 << 10;

pub(crate) async fn at_rest(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    cluster.whole(world, 3, FORM).await?;
    let members = format!("system:serviceaccount:{}:", cluster.namespace);
    let users = [members.as_str(), OPERATORS];
    // Wait until the writes from creating the cluster have ended.
    wait::until("five seconds without a write but renewals", FORM, async || {
        let now = Timestamp::now();
        let mut others = requests(&audit_log()?, now.checked_sub(SETTLED)?, now, &users)?;
        others.retain(|request, _| request.writes() && !request.object.starts_with("leases/"));
        wait::when(others.is_empty(), || show(&others))
    })
    .await?;
    let from = Timestamp::now();
    // This minute is measured.
    tokio::time::sleep(MINUTE).await;
    let to = Timestamp::now();
    cluster.whole(world, 3, FORM).await?;

    let requests = requests(&audit_log()?, from, to, &users)?;
    let (mut by_members, mut renewals) = (0, 0);
    for (request, count) in &requests {
        world.say(format!("in a minute: {count} × {request}"));
        if request.user.starts_with(&members) {
            by_members += count;
            if request.writes() {
                ensure!(request.object == "leases/pg", "a member at rest writes: {request}");
                ensure!(*count <= RENEWALS, "{count} renewals in a minute");
            }
        } else if request.writes() {
            ensure!(request.object.starts_with("leases/"), "the operator at rest writes: {request}");
            renewals += count;
        }
    }
    world.say(format!("in a minute: {by_members} requests by the three members, reads included"));
    ensure!(renewals <= OPERATOR_RENEWALS, "the operator wrote its Lease {renewals} times in a minute");

    let agents = resident_memory("matriarch-agent", Some(&cluster.namespace))?;
    ensure!(agents.len() == 3, "{} pods with an agent on this machine", agents.len());
    for (pod, kib) in agents {
        world.say(format!("{pod}: agent and supervisor {:.1} MiB", mib(kib)));
        ensure!(kib <= AGENT, "{pod}: {kib} KiB resident");
    }
    let operators = resident_memory("matriarch-operator", None)?;
    ensure!(!operators.is_empty(), "no process of the operator on this machine");
    for (pod, kib) in operators {
        world.say(format!("{pod}: {:.1} MiB", mib(kib)));
        ensure!(kib <= OPERATOR, "{pod}: {kib} KiB resident");
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "for people")]
fn mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// The rig's audit log.
fn audit_log() -> Result<PathBuf> {
    let cache = match std::env::var_os("MATRIARCH_CACHE") {
        Some(cache) => PathBuf::from(cache),
        None => PathBuf::from(std::env::var_os("HOME").context("neither MATRIARCH_CACHE nor HOME is set")?)
            .join(".cache/matriarch"),
    };
    let rig = std::env::var("MATRIARCH_RIG").unwrap_or_else(|_| "rig".to_owned());
    Ok(cache.join(rig).join("state/log/audit.log"))
}

/// A request to the API server.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    user: String,
    verb: String,
    object: String,
}

impl Request {
    fn writes(&self) -> bool {
        matches!(self.verb.as_str(), "create" | "update" | "patch" | "delete" | "deletecollection")
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.user, self.verb, self.object)
    }
}

/// Counts the requests of these users that ended in this interval.
fn requests(log: &Path, from: Timestamp, to: Timestamp, users: &[&str]) -> Result<BTreeMap<Request, u32>> {
    let text = std::fs::read_to_string(log).with_context(|| format!("read {}", log.display()))?;
    let mut found = BTreeMap::new();
    for line in text.lines() {
        // The last line may be half written.
        let Ok(event) = serde_json::from_str::<Value>(line) else { continue };
        let field = |pointer: &str| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let Ok(at) = field("/stageTimestamp").parse::<Timestamp>() else { continue };
        let user = field("/user/username");
        // The log has two entries for a watch: one for its start, one for its end.
        let over = field("/stage") != "ResponseStarted";
        if over && at >= from && at <= to && users.iter().any(|known| user.starts_with(known)) {
            let request = Request {
                user: user.to_owned(),
                verb: field("/verb").to_owned(),
                object: format!("{}/{}", field("/objectRef/resource"), field("/objectRef/name")),
            };
            *found.entry(request).or_insert(0) += 1;
        }
    }
    Ok(found)
}

/// Sums up the resident memory of the processes of a program by pod, in KiB; of one namespace or of all.
fn resident_memory(program: &str, namespace: Option<&str>) -> Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").context("read /proc")? {
        let process = entry.context("read /proc")?.path();
        // Processes that end meanwhile are left out.
        let Ok(command) = std::fs::read(process.join("cmdline")) else { continue };
        let name = command.split(|byte| *byte == 0).next().unwrap_or_default();
        if Path::new(&*String::from_utf8_lossy(name)).file_name().is_none_or(|name| name != program) {
            continue;
        }
        let Ok(environment) = std::fs::read(process.join("environ")) else { continue };
        let variables: BTreeMap<String, String> = environment
            .split(|byte| *byte == 0)
            .filter_map(|one| String::from_utf8_lossy(one).split_once('=').map(|(k, v)| (k.into(), v.into())))
            .collect();
        let Some(pod) = variables.get("POD_NAME") else { continue };
        if namespace
            .is_some_and(|namespace| variables.get("POD_NAMESPACE").is_none_or(|own| own != namespace))
        {
            continue;
        }
        let Ok(status) = std::fs::read_to_string(process.join("status")) else { continue };
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .and_then(|rest| rest.trim().trim_end_matches(" kB").parse::<u64>().ok());
        *found.entry(pod.clone()).or_insert(0) += kib.unwrap_or(0);
    }
    Ok(found)
}
