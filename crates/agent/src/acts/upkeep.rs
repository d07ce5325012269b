//! Schedules the upkeep (maintenance tasks) of the running PostgreSQL: new parameters and certificates,
//! passwords, the peers' slots, requested restarts, and managed roles and databases.
//!
//! One task runs at a time, and the most important task runs first. A more urgent action of the protocol
//! preempts a task. No task changes whether the server is a primary or a standby.

pub(crate) mod access;
mod configure;
pub(crate) mod inspect;
mod passive_replay;
pub(crate) mod passwords;
mod paused_replay;
mod removed_members;
mod replication_slots;
mod tasks;

use ha::{Condition, Gate, Instant, MemberName, Names, Postgres, Role, StopMode, View};

use crate::acts::replication::{gate, seal};
use crate::acts::stop;
use crate::configuration::server_settings::ConfigInputs;
use crate::databases::apply::{DatabasesContext, apply_databases};
use crate::member::Member;
use crate::server::server_facts::ReplayState;
use crate::sites::{SiteContext, without_feed};
use inspect::inspect_server;
pub(crate) use tasks::{Upkeep, UpkeepTimes};

/// Returns the most important due task. `is_rewind_source` means that peers may rewind to this primary.
pub(crate) fn next_upkeep(
    member: &Member,
    site: &SiteContext,
    view: &View,
    is_rewind_source: bool,
    times: &UpkeepTimes,
    now: Instant,
) -> Option<Upkeep> {
    let first = urgent_upkeep(member, site, view, is_rewind_source, times, now);
    let is_serving = match &view.postgres {
        Postgres::Primary(primary) => primary.gate == Gate::Open,
        Postgres::Standby(standby) if is_fed(view) => standby.answers,
        Postgres::Standby(standby) => standby.answers && standby.streaming && standby.upstream.is_some(),
        _ => false,
    };
    // An inspection compares the server with its configuration, so it waits until `Configure` has run.
    let run = member.server.facts.get().run;
    let given = member.parameters.get().given.is_some_and(|given| given.run == run);
    let due = is_serving && given && times.may_start(Upkeep::Inspect, run, now);
    let databases = || {
        let Postgres::Primary(primary) = &view.postgres else { return false };
        let serves = primary.gate == Gate::Open;
        let begun = times.last_start(Upkeep::Databases);
        serves && member.databases.is_due(run, &databases_version(member), begun, now)
    };
    let access = || {
        let is_open = match &view.postgres {
            Postgres::Primary(primary) => primary.gate == Gate::Open,
            Postgres::Standby(standby) => {
                standby.answers && !view.is_named_successor() && member.server.facts.get().gate == Gate::Open
            }
            _ => false,
        };
        // A standby site gets the roles of the other site's resources, and a shadow follows the password Secrets.
        let may_change = || {
            !member.access.has_no_teams(run)
                || is_fed(view)
                || member.is_shadow()
                || member.cluster_config.get().databases.is_some()
        };
        is_open && times.may_start(Upkeep::Access, run, now) && may_change()
    };
    // A survey that takes longer than its pause must not keep resources from being applied.
    first.or(due.then_some(Upkeep::Inspect)).or_else(|| {
        let waiting = [(Upkeep::Access, access()), (Upkeep::Databases, databases())].into_iter();
        waiting.filter(|(_, is_due)| *is_due).map(|(task, _)| task).min_by_key(|task| times.last_start(*task))
    })
}

fn databases_version(member: &Member) -> String {
    member.cluster_config.get().databases.unwrap_or_else(|| crate::databases::NO_LIST.to_owned())
}

/// Whether the agent puts WAL into `pg_wal`, so that the log keeps growing without an upstream.
fn is_fed(view: &View) -> bool {
    view.role == Role::Shadow || view.promise.last_record.as_ref().is_some_and(ha::Record::is_standby_site)
}

fn urgent_upkeep(
    member: &Member,
    site: &SiteContext,
    view: &View,
    is_rewind_source: bool,
    times: &UpkeepTimes,
    now: Instant,
) -> Option<Upkeep> {
    let facts = member.server.facts.get();
    let known = member.cluster_config.get();
    let wanted = known.settings.as_ref()?;
    let state = member.parameters.get();
    let needs_reload = || {
        member.input_sources().is_ok_and(|sources| {
            state.given != Some(ConfigInputs::wanted(&sources, state.newest(&wanted.postgres)))
        })
    };
    let role_known = match &view.postgres {
        Postgres::Standby(standby) => {
            let is_fed = is_fed(view);
            if !is_fed && standby.upstream.is_none() && !standby.streaming && standby.end.is_none() {
                return Some(Upkeep::EndOfLog);
            }
            if !standby.answers {
                return None;
            }
            if view.is_named_successor() {
                // Any other task would delay the switchover.
                return (facts.gate == Gate::Open && standby.streaming).then_some(Upkeep::Succession);
            }
            // `Configure` also writes `primary_conninfo`, so it waits until the agent knows the standby's
            // upstream, or that there is none. A restarted agent learns the upstream only when the protocol
            // next orders the action `Follow`.
            let knows_upstream = is_fed || standby.upstream.is_some() || standby.end.is_some();
            if facts.gate == Gate::Closed && !member.route_drain.keeps_gate_closed(now) {
                // The check of a new image fails on wrong parameters, which only `Configure` replaces.
                let reloads_first = member.image_check.is_pending() && knows_upstream && needs_reload();
                return Some(if reloads_first { Upkeep::Configure } else { Upkeep::Readers });
            }
            knows_upstream
        }
        Postgres::Primary(_) => facts.names != Names::Unknown,
        _ => return None,
    };
    if role_known && needs_reload() {
        return Some(Upkeep::Configure);
    }
    // Only one member may restart at a time. The operator requests restarts, but its information may be out
    // of date. So check here that all peers are serving. No commit depends on a passive member, so it neither
    // waits nor is waited for.
    let mut others =
        wanted.members.iter().filter(|(name, plan)| plan.electable && **name != view.member.name.0);
    let others_serve = others.all(|(name, _)| {
        view.peers.get(&MemberName(name.clone())).is_some_and(|peer| {
            matches!(peer.announcement.condition, Condition::Standby | Condition::Leading)
        })
    });
    let restart_due = !wanted.paused
        && wanted.restart.contains(&view.member.name.0)
        && !state.pending_restart.is_empty()
        && (others_serve || view.role.is_passive());
    let may_start = |task| times.may_start(task, facts.run, now);
    let replays_alone = view.role.is_passive() || is_fed(view);
    let slots = may_start(Upkeep::Slots).then_some(Upkeep::Slots);
    match &view.postgres {
        Postgres::Primary(primary)
            if is_rewind_source
                && primary.control_timeline != primary.timeline
                && may_start(Upkeep::Checkpoint) =>
        {
            Some(Upkeep::Checkpoint)
        }
        // These tasks run only after the gate has opened, so that they do not delay clients. An open gate
        // implies provisioning, whereas `provisioned` is false after a restart of the agent.
        Postgres::Primary(primary) if primary.gate == Gate::Open => {
            if restart_due {
                return Some(Upkeep::Restart);
            }
            let changed =
                known.secrets().is_some_and(|secrets| !member.is_compared_with(facts.run, &secrets));
            slots.or((changed && may_start(Upkeep::Passwords)).then_some(Upkeep::Passwords))
        }
        // This restart waits for no peer, because the member shows frozen data and cannot be promoted.
        Postgres::Standby(_) if facts.is_below_floors => Some(Upkeep::Restart),
        Postgres::Standby(_) if replays_alone && (restart_due || site.needs_restart(facts.run)) => {
            Some(Upkeep::Restart)
        }
        Postgres::Standby(_) if site.awaits_replay() && may_start(Upkeep::BlockedReplay) => {
            Some(Upkeep::BlockedReplay)
        }
        Postgres::Standby(_) if facts.replay == ReplayState::Paused && may_start(Upkeep::PausedReplay) => {
            Some(Upkeep::PausedReplay)
        }
        Postgres::Standby(standby) if replays_alone => {
            let is_due =
                passive_replay::must_unblock(member, view, standby) && may_start(Upkeep::BlockedReplay);
            is_due.then_some(Upkeep::BlockedReplay).or(slots)
        }
        Postgres::Standby(standby) if standby.streaming => restart_due.then_some(Upkeep::Restart).or(slots),
        _ => None,
    }
}

pub(crate) async fn run_upkeep(member: &Member, site: &SiteContext, due: Upkeep) -> anyhow::Result<()> {
    let _acting = member.begin_act();
    match due {
        Upkeep::EndOfLog => without_feed(site, Box::pin(seal::find_end_of_log(member))).await,
        Upkeep::Configure => configure::update_configuration(member).await,
        Upkeep::Checkpoint => {
            member.memory.first_checkpoint.start(&member.server.layout);
            Ok(())
        }
        Upkeep::Passwords => passwords::apply_secrets(member).await,
        // The next decision starts PostgreSQL again, in the role that the record assigns.
        Upkeep::Restart => stop::stop_postgres(member, StopMode::Fast).await,
        Upkeep::BlockedReplay => passive_replay::unblock(member, site).await,
        Upkeep::PausedReplay => paused_replay::check_pause(member).await,
        Upkeep::Slots => replication_slots::maintain(member).await,
        Upkeep::Readers => gate::open_to_readers(member).await,
        Upkeep::Succession => gate::close_for_switchover(member).await,
        Upkeep::Access => access::update_access(member).await,
        Upkeep::Inspect => inspect_server(member).await,
        Upkeep::Databases => {
            let version = || databases_version(member);
            let settings = member.settings()?;
            let databases = DatabasesContext {
                databases: &member.databases,
                extension_images_pending: settings.extension_images_pending,
                is_paused: settings.paused,
                layout: &member.server.layout,
                calls: &member.calls,
                namespace: &member.config.namespace,
                cluster: &member.config.cluster,
                cluster_identity: &settings.cluster.identity,
            };
            let update_access = || access::update_access(member);
            Box::pin(apply_databases(databases, member.server.facts.get().run, version, update_access)).await
        }
    }
}
