//! Starts PostgreSQL: as a standby at any time, as a primary only with a fence token (proof of a won swap).
//!
//! A directory with an unfinished rewind is never started. Before a standby starts, the timeline history
//! files of an unfinished promotion are removed (P11). A primary starts only if a fresh read of the record
//! names this life as leader, and if the control file shows the record's timeline (§4, P24).

pub(crate) mod room;

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Bootstrap, FenceToken, Gate, Names};
use postgres::Session;
use postgres::command::controldata::ControlData;
use postgres::command::stall::{poll_interval, run_unless_stalled};
use postgres::failover::standby_mode::{prepare_primary_start, prepare_standby_start};
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;
use postgres::server::session::ConnectError;
use postgres::settings::{GateState, ServerTls, floors};

use super::collations::{self, check_new_image};
use super::promises::{keep_won_record, note_recorded_data, promise_to_follow};
use super::record_checks::{ensure_recorded_leader, ensure_still_won};
use super::repair::upstream_after_rewind::{self, ensure_same_timeline};
use super::replication::gate::set_outgoing_gate;
use crate::bootstrap::import;
use crate::clock;
use crate::configuration::launched;
use crate::configuration::parameters::ValidationExtent;
use crate::member::Member;
use crate::server::planted_history::remove_planted_history;
use crate::server::postmaster::{PostmasterCommand, PostmasterState};

/// A standby that rejects connections for this long counts as started. A longer wait could deadlock: the
/// standby may need its leader's WAL to accept connections, but gets an upstream only after its start (P29).
const STANDBY_START_WAIT: Duration = Duration::from_secs(3);
/// How long a starting PostgreSQL may make no progress, for example because a library blocks. A recovery that
/// makes progress has no time limit, but the main loop can cancel the wait to stop or seal the server.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server that has broken a connection may take to exit, for its exit to count as the cause.
const EXIT_WAIT: Duration = Duration::from_secs(2);
const CERTIFICATE_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Starts a standby without an upstream. A rewound directory is the exception: it needs WAL to become
/// consistent, so it streams from the leader that it was rewound to.
pub(crate) async fn start_standby(member: &Member) -> anyhow::Result<()> {
    if member.promise.get().page_damage.is_some() {
        // What an interrupted repair has copied would leave no room for the next one.
        super::repair::clone::remove_unfinished(&member.server.layout).await?;
    }
    launch_standby(member).await?;
    wait_until_up(member).await?;
    if member.image_check.is_pending() && !member.server.rejects_connections().await {
        check_new_image(member).await?;
    }
    Ok(())
}

/// Like [`start_standby`], but does not wait for the server to come up.
pub(super) async fn launch_standby(member: &Member) -> anyhow::Result<()> {
    let (binaries, mut control) = ensure_startable(member).await?;
    // After a crash, replay passes the same WAL again. It needs the values that the last run needed, but the
    // control file has only those that were replayed last (P19).
    for (name, earlier) in member.server.facts.get().floors {
        control.standby_floors.entry(name).and_modify(|floor| *floor = earlier.max(*floor));
    }
    note_recorded_data(member).await?;
    remove_planted_history(&member.server).await?;
    prepare_standby_start(&member.server.layout).await?;
    member.server.facts.reset();
    let rewound_to = member.memory.upstream_after_rewind.lock().take();
    if let Some(timeline) = member.promise.get().catching_up {
        let upstream = if let Some(upstream) = rewound_to {
            upstream
        } else {
            // The agent has restarted since the rewind, or an earlier start took the value. Use the record.
            let state = member.record.get();
            upstream_after_rewind::recorded_leader(state.record(), &member.id(), &member.channel.heard())?
        };
        ensure_same_timeline(&ensure_recorded_leader(member, &upstream)?, timeline)?;
        // A rewound directory needs its upstream from the start. It is inconsistent without that leader's
        // WAL, and the agent does not change the upstream of an inconsistent server.
        promise_to_follow(member, &upstream)
            .await
            .context("a rewound directory can only start with the leader that it was rewound to")?;
    }
    // If the write Service may still point at this pod, keep the gate closed. Clients then fail at login and
    // reconnect, instead of getting an error for every write.
    let closed = member.route_drain.keeps_gate_closed(clock::now()) || member.image_check.is_pending();
    let (gate, access) =
        if closed { (Gate::Closed, GateState::Closed) } else { (Gate::Open, GateState::Open) };
    member.server.facts.update(|facts| {
        facts.gate = gate;
        facts.names = Names::Placeholder;
        facts.detached = facts.upstream.is_none();
    });
    write_configuration(member, Some(&control), &Names::Placeholder, access).await?;
    launch_postmaster(member, &binaries).await?;
    // A new clone has no reserve yet, and the WAL that it catches up on can fill its volume at once.
    member.server.keep_reserve().await;
    Ok(())
}

/// Starts a primary behind a closed gate.
pub(crate) async fn start_primary(member: &Member, fence: &FenceToken, names: &Names) -> anyhow::Result<()> {
    let (binaries, control) = ensure_startable(member).await?;
    ensure!(
        control.reached() == fence.timeline(),
        "the control file shows timeline {}, but the record {}",
        control.reached(),
        fence.timeline(),
    );
    member.server.facts.reset();
    // Pass no control file: unlike a standby, a primary may set parameters such as `max_connections` below
    // the values in that file. Its standbys lower their values afterwards (P19).
    write_configuration(member, None, names, GateState::Closed).await?;
    set_outgoing_gate(member, GateState::Closed).await?;
    let record = ensure_still_won(member, fence).await?;
    keep_won_record(member, &record).await?;
    prepare_primary_start(&member.server.layout).await?;
    launch_postmaster(member, &binaries).await?;
    wait_until_up(member).await?;
    // This must come before the agent's first commit, which can take the id of a transaction that was lost.
    let next_xid = postgres::server::commit_status::first_xid(&*member.server.session().await?).await;
    let next_xid = next_xid.unwrap_or_else(|error| {
        tracing::warn!(error = telemetry::report(&error), "commits that were in flight may stay unknown");
        None
    });
    let restart = next_xid.map(|next_xid| session::verdict::Restart { epoch: fence.epoch().0, next_xid });
    let cleanly_in = control.state.is_clean().then(|| fence.epoch());
    member.server.facts.update(|facts| (facts.restart, facts.began_cleanly_in) = (restart, cleanly_in));
    super::replication::standby_names::verify_at_start(member, names).await?;
    check_new_image(member).await
}

async fn ensure_startable(member: &Member) -> anyhow::Result<(Binaries, ControlData)> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    ensure!(member.server.layout.finds_data().await, "there is no data directory");
    if let Some(refused) = collations::refusal(member) {
        bail!("{}", refused.message);
    }
    let is_dirty = off_thread::exists(member.server.layout.rewind_marker()).await;
    let promise = member.promise.get();
    ensure!(promise.bootstrap != Bootstrap::Empty, "the data directory was never completed");
    ensure!(
        !promise.rewinding && !is_dirty,
        "a rewind of this directory was interrupted: it must not be started",
    );
    wait_for_certificate(&member.cluster_config.server_tls()).await?;
    let layout = member.server.layout.clone();
    tokio::task::spawn_blocking(move || layout.prepare()).await??;
    let binaries = member.server.binaries()?;
    let control = member.server.read_control_file(&binaries).await?;
    ensure!(
        promise.system_identifier.is_none_or(|promised| promised == control.system_identifier),
        "the data directory is of another database, with system identifier {}",
        control.system_identifier,
    );
    Box::pin(import::report::publish_kept(member)).await?;
    member.server.known_segment_size.get_or_init(|| control.segment);
    Ok((binaries, control))
}

/// A new pod reads its certificate from the API server. Without it PostgreSQL would exit, and changed
/// parameters would be blamed for that.
#[allow(clippy::disallowed_methods, reason = "the files are in memory")]
async fn wait_for_certificate(tls: &ServerTls) -> anyhow::Result<()> {
    let began = clock::now();
    while ![&tls.certificate, &tls.key, &tls.authority].iter().all(|path| path.exists()) {
        ensure!(
            clock::now().since(began) < CERTIFICATE_WAIT,
            "the server certificate has not been read from its Secret yet"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Writes the whole configuration. For a standby, pass `control`: the control file holds the last primary's
/// values of parameters such as `max_connections`, and the standby's values must not be lower.
pub(crate) async fn write_configuration(
    member: &Member,
    control: Option<&ControlData>,
    names: &Names,
    access: GateState,
) -> anyhow::Result<()> {
    let wanted = member.settings()?.postgres.clone();
    let binaries = member.server.binaries()?;
    if let Err(error) = Box::pin(member.check_parameters(&wanted, &binaries, ValidationExtent::File)).await {
        tracing::warn!(error = format!("{error:#}"), "the parameters could not be checked");
    }
    super::replication::logical_slots::prepare_start(member).await?;
    Box::pin(member.config.places.outgoing_gate().install(&binaries)).await?;
    let upstream = member.server.facts.get().upstream;
    let mut settings = member.configuration(upstream.as_ref(), names, access)?;
    let effective = settings.user.effective();
    settings.protocol.floors =
        control.map_or_default(|control| floors(control, &effective, binaries.major()));
    let lowest = settings.protocol.floors.clone();
    member.server.facts.update(|facts| facts.floors = lowest);
    settings.write(&member.server.layout).await?;
    Ok(())
}

pub(crate) async fn launch_postmaster(member: &Member, binaries: &Binaries) -> anyhow::Result<()> {
    launch_with_parameters(member, binaries, &[]).await
}

/// Launches the postmaster with parameters, such as `archive_mode=on`, that override the configuration files.
pub(crate) async fn launch_with_parameters(
    member: &Member,
    binaries: &Binaries,
    parameters: &[String],
) -> anyhow::Result<()> {
    let layout = member.server.layout.clone();
    postgres::files::durable::run_in_order(move || postgres::server::remove_stale_files(&layout)).await??;
    Box::pin(launched::note_parameters(&member.server.layout, parameters)).await;
    let (programs, layout) = (binaries.clone(), member.server.layout.clone());
    let command = off_thread::run(move || postgres::server::StartCommand::new(&programs, &layout)).await?;
    let command = command.with_commit_guard(&member.server.layout);
    let text =
        |text: OsString| text.into_string().map_err(|text| anyhow::anyhow!("not text: {}", text.display()));
    let mut args = command.args.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
    args.extend(parameters.iter().flat_map(|parameter| ["-c".to_owned(), parameter.clone()]));
    let command = PostmasterCommand {
        program: command.program,
        args,
        cwd: member.server.layout.data(),
        log_directory: Some(member.config.places.log_pipes()),
        outgoing_gate: Some(member.config.places.outgoing_gate().directory),
    };
    let pid = member.server.postmaster.start(command).await?;
    tracing::info!(pid, "started PostgreSQL");
    Ok(())
}

/// Waits until the server is up, as long as it makes progress. If the server hangs, for example in a library,
/// kills it and restores the last parameters that worked.
pub(crate) async fn wait_until_up(member: &Member) -> anyhow::Result<()> {
    let sample = member.sample_server_work("recovering", STALL_TIMEOUT);
    match Box::pin(run_unless_stalled(wait_for_session(member), sample)).await {
        Ok(answered) => answered,
        Err(stalled) => {
            member.server.postmaster.kill_all().await?;
            member.parameters.restore_proven(&stalled.to_string()).await?;
            bail!("PostgreSQL does not accept connections: {stalled}")
        }
    }
}

/// Waits until a session opens, or until a standby has rejected connections for `STANDBY_START_WAIT`. Fails
/// if the server exits.
async fn wait_for_session(member: &Member) -> anyhow::Result<()> {
    let (began, is_standby) = (clock::now(), off_thread::exists(member.server.layout.standby_signal()).await);
    let mut state = member.server.postmaster.watch_state();
    loop {
        if member.server.postmaster.current_state().pid().is_none() {
            let exit = match *state.borrow_and_update() {
                PostmasterState::Gone { last: Some(exit) } | PostmasterState::Ending { last: Some(exit) } => {
                    exit.to_string()
                }
                other => format!("{other:?}"),
            };
            let logged = member.server.postmaster.start_errors();
            let why = if logged.is_empty() { exit } else { logged };
            member.parameters.restore_proven(&why).await?;
            bail!("PostgreSQL does not start: {why}");
        }
        member.server.probe_now.notify_one();
        match Session::open(&member.server.layout, Duration::from_secs(1)).await {
            Ok(_) => return Ok(()),
            Err(ConnectError::Starting(_))
                if is_standby && clock::now().since(began) >= STANDBY_START_WAIT =>
            {
                return Ok(());
            }
            Err(ConnectError::Timeout(_) | ConnectError::Failed(_))
                if member.server.detect_lockout().await =>
            {
                return Ok(());
            }
            Err(ConnectError::Failed(error)) => {
                // A server that cannot start resets its connections before it exits. Only its log says why.
                if error.as_db_error().is_some() || !exits_soon(member).await {
                    return Err(error).context("opening the first session");
                }
            }
            Err(_) => tokio::time::sleep(poll_interval(clock::now().since(began), POLL_INTERVAL)).await,
        }
    }
}

async fn exits_soon(member: &Member) -> bool {
    let mut state = member.server.postmaster.watch_state();
    let exited = async { state.wait_for(|state| state.pid().is_none()).await.is_ok() };
    tokio::time::timeout(EXIT_WAIT, exited).await.unwrap_or(false)
}
