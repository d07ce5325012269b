//! An idle cluster uses little memory, and writes nothing to the API server except Lease renewals.
//!
//! This scenario fails if an unchanged status or EndpointSlice is rewritten, or if the operator's own writes
//! keep triggering new reconciles.

pub(crate) mod watches;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::FORM_TIMEOUT;
use crate::wait;
use crate::world::{E2eWorld, kib_to_mib, rig_directory, show};

/// Matches the service accounts of the namespace in which the rig installs the operator.
const OPERATOR_USER_PREFIX: &str = "system:serviceaccount:matriarch:";
/// A cluster counts as idle once nothing but Leases has been written for this long.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// Every watch ends once in this time.
const MINUTES: u32 = 5;
/// Per minute, of all three members.
const MAX_MEMBER_REQUESTS: u32 = 36;
/// Per minute. The leader renews the cluster's Lease every 9.5 s.
const MAX_MEMBER_RENEWALS: u32 = 7;
/// Per minute. The operator renews its own Lease every 5 s, and a few extra renewals are allowed.
const MAX_OPERATOR_RENEWALS: u32 = 20;
/// The limit for the resident memory of an agent together with its supervisor.
const AGENT_LIMIT_KIB: u64 = 25 << 10;
const OPERATOR_LIMIT_KIB: u64 = 60 << 10;

pub(crate) async fn at_rest(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let members = format!("system:serviceaccount:{}:", cluster.namespace);
    let audit_log = rig_directory()?.join("state/log/audit.log");
    let users = [members.as_str(), OPERATOR_USER_PREFIX];
    // Wait until the initial writes for the new cluster are over.
    wait::until("five seconds without a write but renewals", FORM_TIMEOUT, async || {
        let now = Timestamp::now();
        let mut others = requests(&audit_log, now.checked_sub(QUIET_TIME)?, now, &users)?;
        others.retain(|request, _| request.writes() && !request.object.starts_with("leases/"));
        wait::when(others.is_empty(), || show(&others))
    })
    .await?;
    let from = Timestamp::now();
    tokio::time::sleep(Duration::from_secs(60) * MINUTES).await;
    let to = Timestamp::now();
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;

    let requests = requests(&audit_log, from, to, &users)?;
    let (mut by_members, mut renewals) = (0, 0);
    for (request, count) in &requests {
        world.say(format!("in {MINUTES} minutes: {count} × {request}"));
        if request.user.starts_with(&members) {
            by_members += count;
            if request.writes() {
                ensure!(request.object == "leases/pg", "a member at rest writes: {request}");
                ensure!(*count <= MINUTES * MAX_MEMBER_RENEWALS, "{count} renewals in {MINUTES} minutes");
            }
        } else if request.writes() {
            ensure!(request.object.starts_with("leases/"), "the operator at rest writes: {request}");
            renewals += count;
        }
    }
    world.say(format!("in {MINUTES} minutes: {by_members} requests by the three members, reads included"));
    ensure!(by_members <= MINUTES * MAX_MEMBER_REQUESTS, "too many requests at rest");
    ensure!(
        renewals <= MINUTES * MAX_OPERATOR_RENEWALS,
        "the operator wrote its Lease {renewals} times in {MINUTES} minutes"
    );

    let agents = resident_memory("matriarch-agent", Some(&cluster.namespace))?;
    ensure!(agents.len() == 3, "{} pods with an agent on this machine", agents.len());
    for (pod, kib) in agents {
        world.say(format!("{pod}: agent and supervisor {:.1} MiB", kib_to_mib(kib)));
        ensure!(kib <= AGENT_LIMIT_KIB, "{pod}: {kib} KiB resident");
    }
    let operators = resident_memory("matriarch-operator", None)?;
    ensure!(!operators.is_empty(), "no process of the operator on this machine");
    for (pod, kib) in operators {
        world.say(format!("{pod}: {:.1} MiB", kib_to_mib(kib)));
        ensure!(kib <= OPERATOR_LIMIT_KIB, "{pod}: {kib} KiB resident");
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AuditedRequest {
    user: String,
    verb: String,
    object: String,
}

impl AuditedRequest {
    fn writes(&self) -> bool {
        matches!(self.verb.as_str(), "create" | "update" | "patch" | "delete" | "deletecollection")
    }
}

impl fmt::Display for AuditedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.user, self.verb, self.object)
    }
}

/// Counts the requests in the audit log that one of `users` made and that ended between `from` and `to`.
fn requests(
    log: &Path,
    from: Timestamp,
    to: Timestamp,
    users: &[&str],
) -> Result<BTreeMap<AuditedRequest, u32>> {
    let text = std::fs::read_to_string(log).with_context(|| format!("read {}", log.display()))?;
    let mut found = BTreeMap::new();
    for line in text.lines() {
        // The last line may be half written.
        let Ok(event) = serde_json::from_str::<Value>(line) else { continue };
        let field = |pointer: &str| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let Ok(at) = field("/stageTimestamp").parse::<Timestamp>() else { continue };
        let user = field("/user/username");
        // The log has two entries for a watch, one at its start and one at its end. Count only the end.
        let over = field("/stage") != "ResponseStarted";
        if over && at >= from && at <= to && users.iter().any(|known| user.starts_with(known)) {
            let request = AuditedRequest {
                user: user.to_owned(),
                verb: field("/verb").to_owned(),
                object: format!("{}/{}", field("/objectRef/resource"), field("/objectRef/name")),
            };
            *found.entry(request).or_insert(0) += 1;
        }
    }
    Ok(found)
}

/// Sums the resident memory of a program's processes by pod, in KiB, optionally within one namespace.
///
/// An agent and its supervisor map the same file, so their proportional sizes are added. Pods of one image may
/// share pages too, so no pod counts for less than its largest process.
fn resident_memory(program: &str, namespace: Option<&str>) -> Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::<String, (u64, u64)>::new();
    for entry in std::fs::read_dir("/proc").context("read /proc")? {
        let process = entry.context("read /proc")?.path();
        // Skip a process that has exited since `/proc` was listed.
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
        let Ok(sizes) = std::fs::read_to_string(process.join("smaps_rollup")) else { continue };
        let kib = |field: &str| {
            let value = sizes.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix(" kB"));
            value.and_then(|it| it.trim().parse::<u64>().ok()).with_context(|| format!("no {field} in {pod}"))
        };
        let (sum, largest) = found.entry(pod.clone()).or_default();
        *sum += kib("Pss:")?;
        *largest = kib("Rss:")?.max(*largest);
    }
    Ok(found.into_iter().map(|(pod, (sum, largest))| (pod, sum.max(largest))).collect())
}
