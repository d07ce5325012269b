//! Describes what keeps the leader from beginning an upgrade, and what the user can do about it.

use std::time::Duration;

use api::major_upgrade::{ObstacleCode, UpgradeObstacle, UpgradeSettings};
use ha::{Instant, MemberName, Record, View};
use postgres::upgrade::{self, DataObstacle, Trial, VolumeFitness};

use super::UpgradeContext;
use crate::member::Member;
use crate::peers::peer_presence::is_present;

/// What the stop, the standbys' steps, the commit and the start add to `pg_upgrade` of a small catalog on an idle machine.
const OVERHEAD: Duration = Duration::from_secs(5);
/// On a busy machine these steps slow down as `initdb` does, which otherwise takes about a second.
const OVERHEAD_IN_INITDBS: u32 = 5;
/// About what the trial of an empty cluster takes.
const EMPTY_TRIAL_IN_INITDBS: u32 = 3;
/// An assumed rate for files that are copied, flushed, packed, sent and unpacked, one after the other.
const COPIED_BYTES_PER_MILLI: u64 = 50_000;

/// The part of the pause that `maxPause` limits.
fn estimate_conversion(trial: &Trial) -> Option<Duration> {
    // The trial links no files. On the leader and the standbys, that takes about half as long as the definitions.
    let linking = trial.duration?.saturating_sub(trial.initdb_duration * EMPTY_TRIAL_IN_INITDBS) / 2;
    let copying = Duration::from_millis(trial.transaction_bytes / COPIED_BYTES_PER_MILLI);
    Some(trial.duration? + linking + copying + OVERHEAD)
}

pub(super) fn estimate_pause(trial: &Trial) -> Option<Duration> {
    let slow_start = (trial.initdb_duration * OVERHEAD_IN_INITDBS).saturating_sub(OVERHEAD);
    Some(estimate_conversion(trial)? + slow_start)
}

pub(super) fn of_trial(trial: &Trial, wanted: &UpgradeSettings) -> Vec<UpgradeObstacle> {
    let mut found: Vec<_> = trial.obstacles.iter().map(of_data).collect();
    let allowed = Duration::from_millis(wanted.max_pause_ms);
    if let Some(estimate) = estimate_conversion(trial).filter(|estimate| *estimate > allowed) {
        let message = format!(
            "the conversion would take about {}s, but spec.update.major.maxPause is {allowed:?}: raise it, and \
             spec.proxy.holdTimeout with it",
            estimate.as_millis().div_ceil(1000)
        );
        found.push(UpgradeObstacle::new(ObstacleCode::PauseTooLong, message));
    }
    if let Some(change) = trial.collation_change.as_ref().filter(|_| !wanted.accept_collation_change) {
        let message = format!(
            "{change}; use an image of the present distribution and repair any mix of versions, or set \
             spec.update.major.acceptCollationChange and reindex afterwards; see docs/reference/collations.md"
        );
        found.push(UpgradeObstacle::new(ObstacleCode::Collation, message));
    }
    if let Some(first) = trial.text_search_indexes.first().filter(|_| !wanted.accept_collation_change) {
        let message = format!(
            "the new version folds case by the database's locale provider, so text search and pg_trgm indexes can \
             miss rows ({} in all, such as {first}): set spec.update.major.acceptCollationChange, and rebuild what \
             status.upgrade.indexesToRebuild lists afterwards",
            trial.text_search_indexes.len()
        );
        found.push(UpgradeObstacle::new(ObstacleCode::Collation, message));
    }
    if let Some(first) = trial.unicode_relations.first().filter(|_| !wanted.accept_collation_change) {
        let message = format!(
            "the new version has another version of Unicode, so indexes, constraints and partitions that depend on it \
             can miss rows and admit duplicates ({} in all, such as {first}): set \
             spec.update.major.acceptCollationChange, and rebuild what status.upgrade.indexesToRebuild lists afterwards",
            trial.unicode_relations.len()
        );
        found.push(UpgradeObstacle::new(ObstacleCode::Collation, message));
    }
    found
}

fn of_data(obstacle: &DataObstacle) -> UpgradeObstacle {
    let code = match obstacle {
        DataObstacle::Tablespace(_) => ObstacleCode::Tablespace,
        DataObstacle::Volume { .. } | DataObstacle::Room { .. } => ObstacleCode::Volume,
        DataObstacle::LogicalReplication(_) | DataObstacle::Subscription(_) => {
            ObstacleCode::LogicalReplication
        }
        DataObstacle::EarlyMinor => ObstacleCode::WrongImage,
        DataObstacle::SlotBehind(_) => ObstacleCode::SlotBehind,
        DataObstacle::UntrustedCode(_) => ObstacleCode::UntrustedCode,
        DataObstacle::DatabaseName(_)
        | DataObstacle::Dump { .. }
        | DataObstacle::Locked { .. }
        | DataObstacle::Initdb(_)
        | DataObstacle::Check(_)
        | DataObstacle::Settings(_)
        | DataObstacle::PoolParameters { .. }
        | DataObstacle::Restore { .. } => ObstacleCode::TrialFailed,
    };
    UpgradeObstacle::new(code, obstacle.to_string())
}

pub(super) fn of_error(error: &anyhow::Error) -> UpgradeObstacle {
    UpgradeObstacle::new(
        ObstacleCode::TrialFailed,
        format!("the check could not be completed, and will be repeated: {error:#}"),
    )
}

pub(super) async fn of_replication(member: &Member) -> Vec<UpgradeObstacle> {
    let search = async {
        let major = member.server.binaries()?.major();
        anyhow::Ok(upgrade::replication_obstacles(&member.server.layout, major).await?)
    };
    match Box::pin(search).await {
        Ok(found) => found.iter().map(of_data).collect(),
        Err(error) => vec![of_error(&error)],
    }
}

/// The obstacles in the two images of this pod. A trial needs both.
pub(super) fn of_own_images(context: &UpgradeContext, wanted: &UpgradeSettings) -> Vec<UpgradeObstacle> {
    let (name, to) = (context.config.member(), wanted.to);
    let next = match context.upgrade.get().next_major {
        Some(Err(why)) => Some(UpgradeObstacle::new(ObstacleCode::Member, format!("{name}: {why}"))),
        known => of_next_container(&name, known.and_then(Result::ok), to),
    };
    // An agent takes the new programs as the sign that its container has the new image.
    let has_both = context.server.installed_binaries().iter().any(|it| i32::from(it.major().0) == to);
    let present = has_both.then(|| {
        let message = format!(
            "the present image also contains PostgreSQL {to}, so members could not tell it from the new one: set \
             spec.version back, and first change to an image without PostgreSQL {to}"
        );
        UpgradeObstacle::new(ObstacleCode::WrongImage, message)
    });
    next.into_iter().chain(present).collect()
}

fn of_next_container(name: &MemberName, major: Option<u16>, to: i32) -> Option<UpgradeObstacle> {
    let Some(major) = major else {
        let message = format!("{name} has no working container next: see kubectl logs {name} -c next");
        return Some(UpgradeObstacle::new(ObstacleCode::Member, message));
    };
    let message = format!("the new image of {name} has PostgreSQL {major}, not {to}: correct spec.image");
    (i32::from(major) != to).then(|| UpgradeObstacle::new(ObstacleCode::WrongImage, message))
}

/// The obstacles in the other electable members.
pub(super) fn of_members(view: &View, record: &Record, now: Instant) -> Vec<UpgradeObstacle> {
    let mut found = Vec::new();
    for name in view.settings.electable.iter().filter(|name| **name != view.member.name) {
        let said = view.peers.get(name).filter(|peer| is_present(peer, now)).map(|peer| &peer.announcement);
        if said.is_none_or(|said| said.streams_from.as_ref() != Some(&view.member)) {
            let message = format!(
                "{name} does not stream from the leader: repair or remove it; status.members has its problem"
            );
            found.push(UpgradeObstacle::new(ObstacleCode::Member, message));
        }
        if let Some((said, to)) = said.zip(view.upgrade.wanted) {
            found.extend(of_next_container(name, said.upgrade.next_major, to.into()));
        }
    }
    if record.electorates.len() > 1 {
        let message = "the set of standbys that commits wait for is changing: wait until they have caught up";
        found.push(UpgradeObstacle::new(ObstacleCode::Member, message));
    }
    found
}

/// The obstacles in the volumes of the other electable members. The trial tests the leader's.
pub(super) fn of_volumes(context: &UpgradeContext, catalog_bytes: u64) -> Vec<UpgradeObstacle> {
    let (standbys, notes) = (context.upgrade.get().standbys, context.channel.notes());
    standbys
        .iter()
        .filter_map(|name| {
            of_volume(name, notes.get(name).and_then(|it| it.upgrade_volume.as_ref()), catalog_bytes)
        })
        .collect()
}

fn of_volume(
    name: &MemberName,
    volume: Option<&VolumeFitness>,
    catalog_bytes: u64,
) -> Option<UpgradeObstacle> {
    let Some(volume) = volume else {
        let message = format!("{name} has not tested its volume yet: if this lasts, see status.members");
        return Some(UpgradeObstacle::new(ObstacleCode::Member, message));
    };
    let why = volume.obstacle(catalog_bytes)?;
    Some(UpgradeObstacle::new(ObstacleCode::Volume, format!("{name}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, peer, primary, record, seconds, view};

    #[test]
    fn every_electable_member_must_stream_and_have_the_new_programs() {
        let codes = |streams: bool, next_major, now| {
            let mut view = view(record(0, 1), primary(ha::Gate::Open));
            view.upgrade.wanted = Some(18);
            view.peers.extend([
                peer(1, |said| (said.streams_from, said.upgrade.next_major) = (Some(id(0)), Some(18))),
                peer(2, |said| {
                    (said.streams_from, said.upgrade.next_major) = (streams.then(|| id(0)), next_major);
                }),
            ]);
            of_members(&view, &record(0, 1), seconds(now)).iter().map(|it| it.code).collect::<Vec<_>>()
        };
        assert_eq!(codes(true, Some(18), 1), []);
        assert_eq!(codes(true, None, 1), [ObstacleCode::Member]);
        assert_eq!(codes(false, Some(19), 1), [ObstacleCode::Member, ObstacleCode::WrongImage]);
        assert_eq!(codes(true, Some(18), 60), [ObstacleCode::Member; 2]);
    }

    #[test]
    fn the_pause_grows_with_the_load_and_with_the_state_of_transactions() {
        let estimates = |initdb, transaction_bytes| {
            let (duration, initdb_duration) = (Some(Duration::from_secs(10)), Duration::from_secs(initdb));
            let trial = Trial { duration, transaction_bytes, initdb_duration, ..Trial::default() };
            [estimate_conversion(&trial), estimate_pause(&trial)].map(|it| it.unwrap().as_secs())
        };
        assert_eq!(estimates(1, 0), [18, 18]);
        assert_eq!(estimates(4, 0), [15, 30]);
        assert_eq!(estimates(1, 2_000_000_000), [58, 58]);
    }

    #[test]
    fn suspect_text_search_indexes_must_be_accepted() {
        let trial = Trial { text_search_indexes: ["app.public.i".to_owned()].into(), ..Trial::default() };
        let found = |accept_collation_change| {
            of_trial(&trial, &UpgradeSettings { accept_collation_change, ..UpgradeSettings::default() })
        };
        assert_eq!(found(false)[0].code, ObstacleCode::Collation);
        assert!(found(true).is_empty());
    }

    #[test]
    fn the_volume_of_a_standby_must_be_known_to_be_fit() {
        let code =
            |volume: Option<VolumeFitness>| of_volume(&id(1).name, volume.as_ref(), 50).map(|it| it.code);
        assert_eq!(code(Some(VolumeFitness::Fit { free: 100 })), None);
        assert_eq!(code(Some(VolumeFitness::Fit { free: 99 })), Some(ObstacleCode::Volume));
        assert_eq!(code(Some(VolumeFitness::Unfit { why: "no links".into() })), Some(ObstacleCode::Volume));
        assert_eq!(code(None), Some(ObstacleCode::Member));
    }
}
