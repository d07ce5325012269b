//! Reads a cluster's state. The crash tests kill an agent, and then compare the state with that of an
//! undisturbed cluster. Addresses, identities and counters are left out, since they vary by cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha::{Incarnation, Promise, Record, RecordView};
use kubernetes::endpoint_slices::SliceState;
use kubernetes::record::RecordRead;
use postgres::command::rewind::is_dirty;
use postgres::files::durable_file::DurableFile;
use postgres::{Layout, Session};
use serde_json::{Value, json};

use crate::member::LocalMember;
use crate::objects::{READ_SLICE, WRITE_SLICE};
use crate::test_cluster::TestCluster;

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of the state that cannot be read is replaced by its error.
pub(crate) async fn read(cluster: &TestCluster) -> Value {
    let promises: BTreeMap<&str, Promise> =
        cluster.members.iter().filter_map(|it| Some((it.name.as_str(), promise(&it.layout)?))).collect();
    let record = cluster.record();
    let mut members = serde_json::Map::new();
    for member in &cluster.members {
        let promise = promises.get(member.name.as_str());
        members.insert(member.name.clone(), member_state(member, promise, record.as_ref()).await);
    }
    let labels: BTreeMap<&str, Value> = cluster
        .members
        .iter()
        .map(|it| {
            let pod = cluster.api.get("pods", &it.name).unwrap_or_default();
            (it.name.as_str(), pod["metadata"]["labels"]["role"].clone())
        })
        .collect();
    let whole = json!({
        "record": record.as_ref().map(record_state),
        "pgwrite": slice(cluster, WRITE_SLICE, record.as_ref()),
        "pgread": slice(cluster, READ_SLICE, record.as_ref()),
        "labels": labels,
        "status": status(cluster, record.as_ref()),
        "members": members,
    });
    without_identities(&whole, cluster, &promises)
}

pub(crate) fn difference(wanted: &Value, found: &Value) -> String {
    let mut lines = Vec::new();
    compare("", wanted, found, &mut lines);
    lines.join("\n")
}

fn compare(at: &str, wanted: &Value, found: &Value, lines: &mut Vec<String>) {
    match (wanted, found) {
        (Value::Object(one), Value::Object(other)) => {
            let keys: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
            for key in keys {
                compare(&format!("{at}/{key}"), &wanted[key.as_str()], &found[key.as_str()], lines);
            }
        }
        (Value::String(one), Value::String(other)) if wanted != found => {
            let (one, other) = (one.lines().collect(), other.lines().collect());
            let only = |these: &BTreeSet<&str>, those: &BTreeSet<&str>| {
                these.difference(those).copied().collect::<Vec<_>>().join("\n    ")
            };
            lines.push(format!(
                "{at}:\n    {}\n  instead of\n    {}",
                only(&other, &one),
                only(&one, &other)
            ));
        }
        _ if wanted != found => lines.push(format!("{at}: {found} instead of {wanted}")),
        _ => {}
    }
}

fn record_state(record: &Record) -> Value {
    let electorates: Vec<Value> = record
        .electorates
        .iter()
        .map(|it| {
            let members: Vec<&str> = it.members.iter().map(|member| member.name.0.as_str()).collect();
            json!({"leader": it.leader.name, "members": members, "acks": it.acks})
        })
        .collect();
    json!({
        "phase": record.phase,
        "leader": record.leader.as_ref().map(|it| json!({"name": it.name, "stopped": it.stopped})),
        "electorates": electorates,
        "handover": record.handover.is_some(),
        "committed": record.fence_xid.is_some(),
    })
}

fn slice(cluster: &TestCluster, name: &str, record: Option<&Record>) -> Value {
    let Some(there) = cluster.api.get("endpointslices", name) else { return "none".into() };
    let state = SliceState::of(serde_json::from_value(there).unwrap());
    let leader = record.and_then(|record| record.leader.as_ref());
    json!({
        "endpoints": state.endpoints,
        "of the record's epoch": state.epoch == record.map(|record| record.epoch),
        "by the leader's life": state.boot == leader.map(|leader| leader.boot),
    })
}

fn status(cluster: &TestCluster, record: Option<&Record>) -> Value {
    let status = cluster.status();
    let members: Vec<Value> = status["members"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|it| json!({"name": it["name"], "role": it["role"]}))
        .collect();
    json!({
        "master": status["master"],
        "of the record's epoch": status["epoch"].as_u64() == record.map(|record| record.epoch.0),
        "of its timeline": status["timeline"].as_u64() == record.map(|record| u64::from(record.timeline.0)),
        "members": members,
    })
}

async fn member_state(member: &LocalMember, promise: Option<&Promise>, record: Option<&Record>) -> Value {
    if !member.runs() {
        // The volume of a stopped member is checked when a later crash scenario starts the member again.
        return "gone".into();
    }
    let (Some(promise), Some(record)) = (promise, record) else { return "no promise or no record".into() };
    let leads = record.leader.as_ref().is_some_and(|it| it.name.0 == member.name);
    json!({
        "promise": {
            "bootstrap": promise.bootstrap,
            "planted": promise.planted,
            "rewinding": promise.rewinding,
            "sealed below the next epoch": promise.sealed_below <= record.epoch,
            "epoch": promise.last_epoch == record.epoch,
            "timeline": promise.last_timeline == record.timeline,
            "record": promise.last_record.as_ref() == Some(record),
            "leads by its own word": !leads || promise.led == record.leader,
        },
        "files": files(&member.layout, record),
        "server": server(&member.layout, record).await.unwrap_or_else(|error| format!("{error:#}").into()),
    })
}

/// Describes the files on the volume, to detect any that a killed agent has left behind.
fn files(layout: &Layout, record: &Record) -> Value {
    let names = |directory: &std::path::Path| -> Vec<String> {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    };
    // PostgreSQL itself creates and removes these files while it runs.
    let transient = ["postmaster.pid", "postmaster.opts", "current_logfiles", "pg_internal.init"];
    let mut data = names(&layout.data());
    data.retain(|name| !transient.contains(&name.as_str()) && !name.starts_with("backup_"));
    let planted: Vec<String> = names(&layout.wal())
        .into_iter()
        .filter_map(|name| name.strip_suffix(".history").map(str::to_owned))
        .filter(|id| u32::from_str_radix(id, 16).is_ok_and(|id| id > record.timeline.0))
        .collect();
    let text = |name: &str| std::fs::read_to_string(layout.data().join(name)).unwrap_or_default();
    // If an agent is killed during a switchover, the former primary may have to be rewound or cloned again.
    // Its diverged data is then kept until the user deletes it, so ignore those directories.
    let mut volume = names(layout.volume());
    volume.retain(|name| name != "diverged" && !name.starts_with("pgdata.diverged"));
    json!({
        "volume": volume,
        "state": names(&layout.state_directory()),
        // A leading dot marks an unfinished copy of diverged WAL. No unfinished copy may remain.
        "kept aside, unfinished": names(&layout.diverged_wal()).into_iter().filter(|it| it.starts_with('.')).collect::<Vec<_>>(),
        "data": data,
        "histories above the timeline": planted,
        "dirty": is_dirty(layout),
        "postgresql.conf": text("postgresql.conf"),
        "postgresql.auto.conf": text("postgresql.auto.conf"),
        "pg_hba.conf": text("pg_hba.conf"),
        "pg_ident.conf": text("pg_ident.conf"),
    })
}

async fn server(layout: &Layout, record: &Record) -> anyhow::Result<Value> {
    const ASK: &str = "SELECT pg_is_in_recovery(),
        (SELECT timeline_id FROM pg_control_checkpoint())::int8,
        current_setting('synchronous_standby_names'),
        (SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'),
        (SELECT coalesce(max(received_tli), 0)::int8 FROM pg_stat_wal_receiver),
        (SELECT coalesce(string_agg(application_name || ' ' || state, E'\n'), '') FROM pg_stat_replication),
        (SELECT coalesce(string_agg(slot_name || ' ' || active, E'\n'), '') FROM pg_replication_slots
            WHERE NOT temporary),
        (SELECT coalesce(string_agg(rolname, E'\n'), '') FROM pg_roles WHERE rolname !~ '^pg_'),
        (SELECT coalesce(string_agg(datname, E'\n'), '') FROM pg_database),
        (SELECT coalesce(string_agg(name, E'\n'), '') FROM pg_settings WHERE pending_restart),
        (SELECT count(*) FROM pg_file_settings WHERE error IS NOT NULL)";
    let session = Session::open(layout, STATEMENT_TIMEOUT).await?;
    let row = session.row("read the server's state", ASK, &[]).await?;
    let recovers: bool = row.get(0);
    let timeline = i64::from(record.timeline.0);
    let on: i64 = if recovers { row.get(4) } else { row.get(1) };
    Ok(json!({
        "recovers": recovers,
        "on the record's timeline": on == timeline,
        "names": row.get::<_, String>(2),
        "receives": row.get::<_, i64>(3),
        "sends to": row.get::<_, String>(5),
        // A standby's slots are ignored, because its agent updates them only every ten seconds.
        "slots": if recovers { Value::Null } else { row.get::<_, String>(6).into() },
        "roles": row.get::<_, String>(7),
        "databases": row.get::<_, String>(8),
        "waits for a restart": row.get::<_, String>(9),
        "errors in files": row.get::<_, i64>(10),
    }))
}

fn promise(layout: &Layout) -> Option<Promise> {
    DurableFile::<Promise>::new(layout.promise()).load().ok().flatten()
}

pub(crate) fn record(lease: Value) -> Option<Record> {
    match RecordRead::of(serde_json::from_value(lease).ok()?).view(ha::Instant(0), ha::Instant(0)) {
        RecordView::Known { record, .. } => Some(*record),
        _ => None,
    }
}

/// Replaces incarnations, addresses and the cluster's directory with stable placeholders.
fn without_identities(value: &Value, cluster: &TestCluster, promises: &BTreeMap<&str, Promise>) -> Value {
    let mut text = value.to_string();
    for member in &cluster.members {
        if let Some(promise) = promises.get(member.name.as_str()) {
            let Incarnation(number) = promise.incarnation;
            text = text.replace(&format!("m_{number:016x}"), &format!("<{}>", member.name));
        }
        text = text.replace(&member.address.to_string(), &format!("<address of {}>", member.name));
    }
    text = text.replace(&cluster.root().display().to_string(), "<cluster>");
    let mut value: Value = serde_json::from_str(&text).unwrap();
    // Ignore lines about stopped members, such as their replication slots. Such a slot may be missing,
    // because a restarted agent creates slots only for the peers that it has heard from since its restart.
    let gone: Vec<String> =
        cluster.members.iter().filter(|it| !it.runs()).map(|it| format!("<{}>", it.name)).collect();
    sort_lines(&mut value, &gone);
    value
}

/// Sorts the lines of every string, because their order may depend on the members' random incarnations. Drops
/// the lines about members in `gone`.
fn sort_lines(value: &mut Value, gone: &[String]) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|it| sort_lines(it, gone)),
        Value::String(text) => {
            let mut lines: Vec<&str> =
                text.lines().filter(|line| !gone.iter().any(|name| line.contains(name.as_str()))).collect();
            lines.sort_unstable();
            *text = lines.join("\n");
        }
        _ => {}
    }
}
