//! Tests of shadows. Their delay is an hour while they must not replay, and a second while they should.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::names::ports;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use postgres::Session;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use super::checks::{holds, wait_for_status, wait_for_writes, wait_until_current, wait_until_holds};
use crate::crash_scenarios::remove_wal;
use crate::member::LocalMember;
use crate::objects::put_app_secret;
use crate::strangers::get;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

pub(crate) const MEMBER: &str = "pg--shadow-0";
const HOUR: u64 = 3_600_000;
const SECOND: u64 = 1000;
/// Longer than a shadow needs to release and replay what is due.
const RELEASE_TIME: Duration = Duration::from_secs(8);

const CREATE_ORDERS: &str = "CREATE TABLE public.orders AS SELECT generate_series(1, 1000) AS id";
const HAS_ALL_ORDERS: &str = "SELECT count(*) = 1000 FROM public.orders";
const HAS_NO_ORDERS: &str = "SELECT to_regclass('public.orders') IS NULL";
const HAS_RECEIVED_ALL: &str = "SELECT bool_or(write_lsn >= pg_current_wal_flush_lsn())
    FROM pg_stat_replication WHERE application_name ~ '^s_'";

pub(super) async fn it_gives_a_dropped_table_back(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, shadow) = start_without_standby(cluster).await?;
    let too_early = Timestamp::now() - Duration::from_secs(600);
    run(primary, CREATE_ORDERS).await?;
    let before_drop = now();
    run(primary, "DROP TABLE public.orders").await?;
    wait_for_status(cluster, MEMBER, "replay", json!({"held": false})).await?;

    advance(cluster, before_drop).await?;
    ensure!(holds(shadow, HAS_ALL_ORDERS).await?);
    let metrics = get(shadow.address, ports::HTTP, "/metrics").await?;
    let delay = metrics
        .lines()
        .find_map(|line| line.strip_prefix(r#"matriarch_agent_replay_delay_seconds{pool="shadow"} "#));
    ensure!(
        delay.context("no metric")?.parse::<u64>()? < 600,
        "a new clone is not an hour behind: {delay:?}"
    );

    set_replay(cluster, &json!({"to": "until", "unixMicros": too_early.as_microsecond()}));
    until("the Event", || match cluster.api.last_write(MEMBER, "send events") {
        Some(reason) if reason == "ReplayTimePassed" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await?;
    ensure!(holds(shadow, HAS_ALL_ORDERS).await?);

    wait_for_login(shadow, "secret", None).await?;
    put_app_secret(&cluster.api, "rotated");
    wait_for_login(shadow, "secret", Some(SqlState::INVALID_AUTHORIZATION_SPECIFICATION)).await?;

    follow(cluster, SECOND);
    wait_until_holds(shadow, HAS_NO_ORDERS).await?;
    wait_for_login(shadow, "rotated", None).await
}

/// Waits until the application's login fails with `refusal`, or succeeds if that is `None`.
async fn wait_for_login(
    shadow: &LocalMember,
    password: &str,
    refusal: Option<SqlState>,
) -> anyhow::Result<()> {
    let mut config = tokio_postgres::Config::new();
    config.host(shadow.address.to_string()).port(ports::POSTGRES).connect_timeout(WAIT_TIMEOUT);
    config.user("app").dbname("app").password(password);
    let start = Instant::now();
    loop {
        let error = config.connect(NoTls).await.err();
        if error.as_ref().map(tokio_postgres::Error::code) == refusal.as_ref().map(Some) {
            return Ok(());
        }
        ensure!(
            start.elapsed() < WAIT_TIMEOUT,
            "the login with {password:?} gives {error:?}, not {refusal:?}"
        );
        sleep(Duration::from_millis(200)).await;
    }
}

pub(super) async fn it_keeps_its_position(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, shadow) = start_without_standby(cluster).await?;
    follow(cluster, SECOND);
    run(primary, CREATE_ORDERS).await?;
    wait_until_holds(shadow, HAS_ALL_ORDERS).await?;
    let held = hold(cluster).await?;
    let position = replay_position(shadow).await?;
    run(primary, "DROP TABLE public.orders").await?;

    let (receiver, arguments) = shadow.program("pg_receivewal").context("no receiver")?;
    ensure!(!arguments.contains("password=") && !arguments.contains("PRIVATE KEY"), "{arguments}");
    shadow.kill_agent();
    until("another receiver", || match shadow.program("pg_receivewal") {
        Some((pid, _)) if pid != receiver => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await?;
    ensure!(!std::path::Path::new(&format!("/proc/{receiver}")).exists(), "the first receiver still runs");
    shadow.kill();
    shadow.start();
    wait_until_holds(shadow, position).await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    sleep(RELEASE_TIME).await;
    ensure!(holds(shadow, position).await? && holds(shadow, HAS_ALL_ORDERS).await?);
    wait_for_status(cluster, MEMBER, "replay", held).await?;
    let answer = get(shadow.address, ports::HTTP, "/readyz").await?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");

    // No later commit tells an idle cluster's shadow that it has all earlier ones.
    cluster.writer.stop();
    run(primary, CREATE_ORDERS).await?;
    advance(cluster, now()).await?;
    cluster.writer.verify_rows(&shadow.layout, None).await
}

pub(super) async fn a_pause_and_missing_settings_hold_it(cluster: &TestCluster) -> anyhow::Result<()> {
    let (_, shadow) = start_without_standby(cluster).await?;
    follow(cluster, SECOND);
    wait_until_current(cluster, shadow).await?;
    let released = || std::fs::read_to_string(shadow.layout.release_point());

    run(shadow, "SELECT pg_wal_replay_pause()").await?;
    wait_until_held(cluster).await?;
    let before = released()?;
    // A held shadow still takes a new configuration.
    cluster.change_settings(&json!({"pools": {"shadow": {"parameters": {"work_mem": "7MB"}}}}));
    wait_until_holds(shadow, "SELECT current_setting('work_mem') = '7MB'").await?;
    sleep(RELEASE_TIME).await;
    ensure!(released()? == before, "WAL is released during a pause");
    run(shadow, "SELECT pg_wal_replay_resume()").await?;
    wait_for_status(cluster, MEMBER, "replay", json!({"held": false})).await?;
    wait_until_current(cluster, shadow).await?;

    cluster.change_settings(&json!({"pools": {"shadow": null}}));
    wait_until_held(cluster).await?;
    let before = released()?;
    sleep(RELEASE_TIME).await;
    ensure!(released()? == before, "WAL is released without settings");
    Ok(())
}

pub(super) async fn it_drops_diverged_wal_in_a_failover(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, standby, shadow) = (cluster.member("pg-0"), cluster.member("pg-1"), cluster.member(MEMBER));
    cluster.start_both().await?;
    start(cluster).await?;
    wait_until_holds(standby, "SELECT count(restart_lsn) = 2 FROM pg_replication_slots").await?;
    run(primary, CREATE_ORDERS).await?;
    wait_until_current(cluster, standby).await?;

    // Only the shadow receives several segments with a commit in them.
    cluster.change_settings(&json!({"durability": {"whenShort": "block"}}));
    let session = Session::open(&primary.layout, WAIT_TIMEOUT).await?;
    let sender = "SELECT pid FROM pg_stat_replication WHERE application_name ~ '^m_'";
    let sender =
        Pid::from_raw(session.value("find the walsender", sender, &[]).await?).context("no walsender")?;
    kill_process(sender, Signal::STOP)?;
    run(primary, "DELETE FROM public.orders").await?;
    run(primary, "SELECT pg_logical_emit_message(true, 'lost', repeat('x', 20000000))").await?;
    wait_until_holds(primary, HAS_RECEIVED_ALL).await?;
    primary.kill();
    cluster.change_settings(&json!({"durability": {"whenShort": "continue"}}));
    cluster.wait_for_roles("the failover", "pg-1", None).await?;

    wait_for_writes(cluster).await?;
    let before_drop = now();
    run(standby, "DROP TABLE public.orders").await?;
    advance(cluster, before_drop).await?;
    ensure!(holds(shadow, HAS_ALL_ORDERS).await?, "the lost commit was replayed");
    follow(cluster, SECOND);
    wait_until_current(cluster, shadow).await?;
    let log = shadow.log(true);
    ensure!(log.contains(r#""act":"trim-spool""#) && !log.contains(r#""act":"reclone""#));
    Ok(())
}

pub(super) async fn it_is_cloned_anew_but_not_while_held(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, shadow) = start_without_standby(cluster).await?;
    run(primary, CREATE_ORDERS).await?;
    let before_drop = now();
    run(primary, "DROP TABLE public.orders").await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    wait_until_holds(primary, HAS_RECEIVED_ALL).await?;
    shadow.kill();
    for _ in 0..2 {
        remove_wal(cluster, "pg-0").await?;
    }
    shadow.start();

    // What it has received still follows the schedule.
    wait_for_problem(cluster, "the leader no longer has the WAL").await?;
    advance(cluster, before_drop).await?;
    ensure!(holds(shadow, HAS_ALL_ORDERS).await?);
    set_replay(cluster, &json!({"to": "until", "unixMicros": now().as_microsecond()}));
    wait_for_problem(cluster, "when it is no longer held").await?;
    ensure!(!shadow.log(true).contains(r#""act":"reclone""#), "it was cloned while it was held");

    // The new clone begins at the present, although the delay is an hour.
    run(primary, "CREATE TABLE public.present ()").await?;
    follow(cluster, HOUR);
    wait_until_holds(shadow, "SELECT to_regclass('public.present') IS NOT NULL").await?;
    follow(cluster, SECOND);
    wait_until_current(cluster, shadow).await
}

pub(super) async fn it_is_cloned_anew_after_replaying_lost_wal(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, standby, shadow) = (cluster.member("pg-0"), cluster.member("pg-1"), cluster.member(MEMBER));
    cluster.start_both().await?;
    start(cluster).await?;
    cluster.change_settings(&json!({"durability": {"whenShort": "block"}}));
    follow(cluster, SECOND);
    wait_until_current(cluster, shadow).await?;
    standby.kill();
    run(primary, CREATE_ORDERS).await?;
    wait_until_holds(shadow, HAS_ALL_ORDERS).await?;
    hold(cluster).await?;
    primary.kill();
    standby.start();
    let epoch = cluster.record().context("no record")?.epoch.0;
    let forced = json!({"member": "pg-1", "epoch": epoch});
    cluster.change_settings(&json!({"durability": {"whenShort": "continue"}, "promote": forced}));
    cluster.wait_for_roles("the failover", "pg-1", None).await?;

    wait_for_problem(cluster, "when it is no longer held").await?;
    ensure!(holds(shadow, HAS_ALL_ORDERS).await?);
    follow(cluster, SECOND);
    wait_until_holds(shadow, HAS_NO_ORDERS).await?;
    wait_until_current(cluster, shadow).await?;
    ensure!(!shadow.log(true).contains(r#""act":"rewind""#));
    Ok(())
}

pub(super) async fn another_role_deletes_its_spool(cluster: &mut TestCluster) -> anyhow::Result<()> {
    start_without_standby(cluster).await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    cluster.member(MEMBER).kill();
    cluster.set_pool_role("shadow", api::PoolRole::Reporting);
    let member = cluster.member(MEMBER);
    let files = [member.layout.spool(), member.layout.release_point()];
    ensure!(files.iter().all(|path| path.exists()));
    member.start();
    wait_until_current(cluster, member).await?;
    ensure!(!files.iter().any(|path| path.exists()), "the spool is still there");
    Ok(())
}

/// `set_full` leaves less than a tenth of the shadow's volume free, or gives the space back.
pub(crate) async fn it_never_replays_early_on_a_full_volume(
    cluster: &TestCluster,
    set_full: impl Fn(bool) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (primary, shadow) = start_without_standby(cluster).await?;
    run(primary, CREATE_ORDERS).await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    let position = replay_position(shadow).await?;
    set_full(true)?;
    wait_for_problem(cluster, "has stopped receiving WAL").await?;
    wait_for_status(cluster, MEMBER, "problemCode", "VolumeNearlyFull").await?;
    ensure!(shadow.program("pg_receivewal").is_none(), "it still receives");
    ensure!(holds(shadow, position).await? && holds(shadow, HAS_NO_ORDERS).await?, "it has replayed early");

    // What is due is replayed even on a full volume.
    follow(cluster, SECOND);
    wait_until_holds(shadow, HAS_ALL_ORDERS).await?;
    set_full(false)?;
    wait_until_current(cluster, shadow).await
}

async fn start_without_standby(cluster: &TestCluster) -> anyhow::Result<(&LocalMember, &LocalMember)> {
    cluster.change_settings(&json!({"members": {"pg-1": null}}));
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    start(cluster).await?;
    Ok((cluster.member("pg-0"), cluster.member(MEMBER)))
}

async fn start(cluster: &TestCluster) -> anyhow::Result<()> {
    wait_for_writes(cluster).await?;
    cluster.member(MEMBER).start();
    wait_until_holds(cluster.member(MEMBER), "SELECT pg_is_in_recovery()").await
}

/// Runs statements whose commit waits for no standby.
async fn run(member: &LocalMember, statements: &str) -> anyhow::Result<()> {
    let session = Session::open_database(&member.layout, "app", WAIT_TIMEOUT).await?;
    Ok(session.batch("run a test's SQL", statements).await?)
}

/// A query that holds while the shadow has replayed exactly as far as now.
async fn replay_position(shadow: &LocalMember) -> anyhow::Result<&'static str> {
    let session = Session::open(&shadow.layout, WAIT_TIMEOUT).await?;
    let lsn: String =
        session.value("read the position", "SELECT pg_last_wal_replay_lsn()::text", &[]).await?;
    Ok(format!("SELECT pg_last_wal_replay_lsn() = '{lsn}'").leak())
}

/// The time, as exactly as the settings hold it.
fn now() -> Timestamp {
    Timestamp::from_microsecond(Timestamp::now().as_microsecond()).unwrap()
}

fn set_replay(cluster: &TestCluster, replay: &Value) {
    cluster.change_settings(&json!({"pools": {"shadow": {"replay": replay}}}));
}

fn follow(cluster: &TestCluster, delay_ms: u64) {
    cluster.change_settings(&json!({"pools": {"shadow": {"delayMs": delay_ms, "replay": null}}}));
}

async fn advance(cluster: &TestCluster, time: Timestamp) -> anyhow::Result<()> {
    set_replay(cluster, &json!({"to": "until", "unixMicros": time.as_microsecond()}));
    wait_for_status(cluster, MEMBER, "replay", json!({"held": true, "until": MicroTime(time)})).await
}

async fn hold(cluster: &TestCluster) -> anyhow::Result<Value> {
    set_replay(cluster, &json!({"to": "hold"}));
    wait_until_held(cluster).await
}

/// Waits for `replay.until`, and returns `replay`.
async fn wait_until_held(cluster: &TestCluster) -> anyhow::Result<Value> {
    until("the hold", || match &status(cluster)["replay"] {
        replay if replay["held"] == true && replay["until"].is_string() => Ok(()),
        replay => Err(replay.to_string()),
    })
    .await?;
    Ok(status(cluster)["replay"].clone())
}

async fn wait_for_problem(cluster: &TestCluster, words: &str) -> anyhow::Result<()> {
    until(words, || match status(cluster) {
        status if status["problem"].as_str().is_some_and(|problem| problem.contains(words)) => Ok(()),
        status => Err(status.to_string()),
    })
    .await
}

fn status(cluster: &TestCluster) -> Value {
    let status = cluster.status();
    status["members"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["name"] == MEMBER)
        .cloned()
        .unwrap_or_default()
}
