//! Checks the record before an act does something irreversible.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Epoch, FenceToken, MemberId, Record, Upstream};

use crate::member::Member;

const READ_ATTEMPTS: usize = 10;
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the record again and checks that this life still leads, with the fence token's epoch and timeline.
/// Other changes to the record since the election, such as a new electorate, do not matter.
pub(super) async fn ensure_still_won(member: &Member, fence: &FenceToken) -> anyhow::Result<Record> {
    let record = read_record(member).await?;
    ensure_won(member, fence, &record)?;
    Ok(record)
}

/// Like [`ensure_still_won`], but checks the cached record instead of reading from the API server.
pub(super) fn known_won_record(member: &Member, fence: &FenceToken) -> anyhow::Result<Record> {
    let record = member.record.get().record().cloned().context("the record is not known")?;
    ensure_won(member, fence, &record)?;
    Ok(record)
}

fn ensure_won(member: &Member, fence: &FenceToken, record: &Record) -> anyhow::Result<()> {
    let leader = record.leader.as_ref().context("the record names no leader")?;
    ensure!(
        leader.member() == member.id()
            && leader.boot == member.server.postmaster.boot()
            && leader.pod_uid == member.config.pod_uid,
        "the record names {} in another pod or container than this one",
        leader.name,
    );
    ensure!(record.epoch == fence.epoch(), "the record is at epoch {}, not {}", record.epoch, fence.epoch());
    ensure!(
        record.timeline == fence.timeline(),
        "the record is on timeline {}, not {}",
        record.timeline,
        fence.timeline()
    );
    let sealed = member.promise.get().sealed_below;
    ensure!(sealed <= record.epoch, "this member has joined the election of epoch {sealed} since");
    Ok(())
}

/// Reads the record, with retries: a failure here could waste an election that this member has won.
async fn read_record(member: &Member) -> anyhow::Result<Record> {
    for _ in 0..READ_ATTEMPTS {
        if let Some(record) = member.record.read_now().await {
            return Ok(record);
        }
        tokio::time::sleep(READ_RETRY_INTERVAL).await;
    }
    bail!("the record cannot be read")
}

/// Reads the record again and checks that it still names `leader` in `epoch`. Call this before a rewind or a
/// clone destroys local data. Merely following a leader needs no fresh read, so that a member can rejoin
/// while the API server is unavailable (§4, "Following needs no fresh read").
pub(super) async fn ensure_still_leads(
    member: &Member,
    leader: &MemberId,
    epoch: Epoch,
) -> anyhow::Result<Record> {
    let record = read_record(member).await?;
    ensure!(
        record.names(leader) && record.epoch == epoch,
        "the record does not name {leader} in epoch {epoch} any more"
    );
    Ok(record)
}

/// Checks that the leader's data may replace this member's data. The record must still name the leader, and
/// the leader must announce that others may rewind to it. That announcement has two conditions (I12, P22):
/// - The leader's control file shows its new timeline.
/// - A quorum has flushed the first WAL record of its epoch. With `whenShort: block`, the leader waits at
///   most `shrinkAfter` for that, because the quorum may need a member that must rewind first.
pub(super) async fn ensure_may_be_copied(member: &Member, from: &Upstream) -> anyhow::Result<Record> {
    let record = ensure_still_leads(member, &from.member, from.epoch).await?;
    let is_rewind_source = member
        .channel
        .heard()
        .get(&from.member.name)
        .is_some_and(|peer| peer.announcement.boot == from.boot && peer.announcement.rewind_source);
    ensure!(is_rewind_source, "{} does not announce that others may rewind to it", from.member);
    Ok(record)
}

/// Checks that the last known record names this leader with the same boot and epoch.
pub(super) fn ensure_recorded_leader(member: &Member, upstream: &Upstream) -> anyhow::Result<Record> {
    let record = member.protocol.last_known_record().context("no record is known")?;
    let leader = record.leader.as_ref().context("the record names no leader")?;
    ensure!(
        leader.member() == upstream.member && leader.boot == upstream.boot && record.epoch == upstream.epoch,
        "the record names {} in epoch {}",
        leader.name,
        record.epoch,
    );
    Ok(record)
}
