//! Updates the promise file. An act must flush each update before anything depends on the update (§2, I3).

use anyhow::ensure;
use ha::{Boot, Bootstrap, Epoch, MemberId, Promise, Record, Upstream};

use super::record_checks::ensure_recorded_leader;
use crate::member::Member;

/// Stores the record of a won election in the promise, and marks this life as leader (§4 step 5, §2).
pub(super) async fn keep_won_record(member: &Member, record: &Record) -> anyhow::Result<()> {
    let record = record.clone();
    member
        .promise
        .update(move |promise| {
            promise.bootstrap = Bootstrap::Member;
            promise.catching_up = None;
            promise.last_epoch = promise.last_epoch.max(record.epoch);
            promise.last_timeline = record.timeline;
            promise.wrote = Some(record.timeline);
            promise.led.clone_from(&record.leader);
            promise.last_record = Some(record);
            promise.note_first_tenure();
        })
        .await?;
    Ok(())
}

/// The first leader's start can fail before [`keep_won_record`]. It must then win an election as a standby, and the
/// seal of an unrecorded directory would not count.
pub(super) async fn note_recorded_data(member: &Member) -> anyhow::Result<()> {
    let (me, boot) = (member.id(), member.server.postmaster.boot());
    let is_won =
        |record: &Record| record.leader.as_ref().is_some_and(|it| it.member() == me && it.boot == boot);
    if member.promise.get().bootstrap == Bootstrap::Unrecorded
        && member.protocol.last_known_record().is_some_and(|record| is_won(&record))
    {
        member.promise.update(|promise| promise.bootstrap = Bootstrap::Member).await?;
    }
    Ok(())
}

/// Call this when a winner has all WAL up to its elected position. Damage behind that, which a human has given
/// up, is no longer part of the log.
pub(super) async fn give_up_damaged_wal(member: &Member) -> anyhow::Result<()> {
    member.server.faults.wal.forget();
    if member.promise.get().damaged_wal_end.is_some() {
        member.promise.update(|promise| promise.damaged_wal_end = None).await?;
    }
    Ok(())
}

/// Stores a seal: the promise to acknowledge nothing of an epoch older than `below`. `has_stopped_leading`
/// means that this life of the member was the leader and has stopped PostgreSQL cleanly.
pub(super) async fn promise_seal(
    member: &Member,
    below: Epoch,
    has_stopped_leading: bool,
) -> anyhow::Result<()> {
    let boot = member.server.postmaster.boot();
    let change = move |promise: &mut Promise| {
        promise.sealed_below = promise.sealed_below.max(below);
        if let Some(led) = promise.led.as_mut().filter(|led| has_stopped_leading && led.boot == boot) {
            led.stopped = true;
        }
    };
    let promise = member.promise.update(change).await?;
    ensure!(promise.sealed_below >= below, "the vote for the election is not stored on the volume");
    Ok(())
}

/// Checks that this member may follow `upstream`, and stores the upstream's epoch in the promise. Call this
/// before the server starts to stream.
pub(super) async fn promise_to_follow(member: &Member, upstream: &Upstream) -> anyhow::Result<()> {
    promise_to_receive(member, upstream).await?;
    member.server.facts.update(|facts| {
        facts.upstream = Some(upstream.clone());
        facts.detached = false;
        facts.end = None;
    });
    Ok(())
}

/// Like [`promise_to_follow`], but gives PostgreSQL no upstream.
pub(crate) async fn promise_to_receive(member: &Member, upstream: &Upstream) -> anyhow::Result<()> {
    let record = ensure_recorded_leader(member, upstream)?;
    let promise = member.promise.get();
    ensure!(
        promise.sealed_below <= upstream.epoch,
        "this member has joined the election of epoch {}, and follows no older primary",
        promise.sealed_below
    );
    ensure!(!promise.rewinding, "a rewind of this directory was interrupted");
    let (me, boot) = (member.id(), member.server.postmaster.boot());
    member.promise.update(move |promise| keep_followed_record(promise, &record, &me, boot)).await?;
    Ok(())
}

fn keep_followed_record(promise: &mut Promise, record: &Record, me: &MemberId, boot: Boot) {
    promise.last_epoch = promise.last_epoch.max(record.epoch);
    promise.last_timeline = record.timeline;
    promise.wrote = None;
    // If a user restored an old Lease, the promise may hold a newer record. `keep` does not overwrite that.
    promise.keep(record, me, boot);
}

#[cfg(test)]
mod tests {
    use ha::{Incarnation, Timeline};

    use super::*;
    use crate::fixtures::{id, record};

    #[test]
    fn following_promises_the_epoch_and_keeps_a_newer_record() {
        let restored = Record { timeline: Timeline(2), generation: 6, ..record(1, 4) };
        let newer = Record { generation: restored.generation + 1, ..restored.clone() };
        let mut promise = Promise::new(Incarnation(0), "cluster");
        keep_followed_record(&mut promise, &newer, &id(0), Boot(0));
        assert_eq!((promise.last_epoch, promise.last_timeline), (Epoch(4), Timeline(2)));
        assert_eq!(promise.last_record.as_ref(), Some(&newer), "the first one is kept");
        keep_followed_record(&mut promise, &restored, &id(0), Boot(0));
        assert_eq!(promise.last_record.as_ref(), Some(&newer), "an older write of the same epoch");
        let later = Record { timeline: Timeline(2), ..record(2, 5) };
        keep_followed_record(&mut promise, &later, &id(0), Boot(0));
        assert_eq!((promise.last_epoch, promise.last_record.as_ref()), (Epoch(5), Some(&later)));
        assert_eq!(promise.led, None, "another member leads");
    }
}
