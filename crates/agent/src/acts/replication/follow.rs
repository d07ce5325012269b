//! Makes a standby stream from the leader that the record names.
//!
//! The standby must never follow a leader whose epoch is below the standby's seal. The standby must store the
//! leader's epoch in its promise before it acknowledges any WAL. Once the stream has started, the leader's
//! boot is checked again, because a leader that has restarted meanwhile must not be followed (I11).

use std::time::Duration;

use anyhow::ensure;
use ha::Upstream;
use postgres::server::{Observation, Prober};
use postgres::settings::GateState;

use crate::acts::promises::promise_to_follow;
use crate::member::Member;
use crate::server::planted_history::remove_planted_history;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the stream. If it does not start, the main loop decides what to do.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between the reload and the first query, so that PostgreSQL can start the stream first. A query
/// would compete with the stream's start, and commits on the leader may be waiting for the stream.
const VERIFY_DELAY: Duration = Duration::from_millis(250);

pub(crate) async fn follow(member: &Member, upstream: &Upstream) -> anyhow::Result<()> {
    remove_planted_history(&member.server).await?;
    promise_to_follow(member, upstream).await?;
    let names = member.server.facts.get().names;
    let settings = member.configuration(Some(upstream), &names, GateState::Open)?;
    // A new leader may need this stream to serve clients, so reload at once and verify afterwards.
    settings.write_protocol(&member.server.layout).await?;
    member.server.postmaster.reload()?;
    tokio::time::sleep(VERIFY_DELAY).await;
    match member.server.session().await {
        Ok(session) => {
            postgres::failover::standby_mode::follow_upstream(
                &member.server.layout,
                &session,
                &settings,
                SQL_TIMEOUT,
            )
            .await?;
        }
        // Not a failure: the standby may need WAL from the new upstream before it accepts connections.
        Err(error) => {
            tracing::debug!(%error, "PostgreSQL rejects connections, so it is not asked whether it follows");
        }
    }
    verify_stream(member, upstream).await
}

/// Waits for the stream to start, then checks that the leader has not restarted meanwhile (I11).
async fn verify_stream(member: &Member, upstream: &Upstream) -> anyhow::Result<()> {
    let mut prober = Prober::new(member.server.layout.clone());
    let until = tokio::time::Instant::now() + ATTACH_TIMEOUT;
    while tokio::time::Instant::now() < until {
        if let Observation::Standby(seen) = prober.observe(SQL_TIMEOUT).await
            && seen.streaming
        {
            ensure!(
                seen.upstream_host == Some(member.upstream(upstream)?.server_name),
                "it streams from {:?} instead of {}",
                seen.upstream_host,
                upstream.member,
            );
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let heard = member.channel.heard();
    let other = heard
        .get(&upstream.member.name)
        .map(|peer| peer.announcement.boot)
        .filter(|boot| *boot != upstream.boot);
    if let Some(boot) = other {
        // End the stream now. The next decision deals with any WAL that came from the restarted leader.
        let names = member.server.facts.get().names;
        member.configuration(None, &names, GateState::Open)?.write_protocol(&member.server.layout).await?;
        member.server.postmaster.reload()?;
        member.server.facts.update(|facts| facts.upstream = None);
        anyhow::bail!("{} was restarted meanwhile, with boot {boot}", upstream.member);
    }
    Ok(())
}
