//! Makes a standby stream from the recorded leader.
//!
//! Must never attach to another life of the leader than the one that was checked (I11, checked again after attaching),
//! nor follow an epoch below its own seal, nor acknowledge anything before the promise names that epoch.

use std::time::Duration;

use anyhow::ensure;
use ha::Upstream;
use postgres::server::{Observation, Prober};
use postgres::settings::GateState;

use super::planted_history::remove_planted_history;
use super::promises::promise_to_follow;
use crate::driver::context::Context;

/// Bound of a statement and of the reload.
const BOUND: Duration = Duration::from_secs(5);
/// How long to watch for the stream. If it does not begin, the next decisions handle that.
const ATTACH: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
/// The stream gets this much time to begin before PostgreSQL is asked about it: clients may wait for the stream, and
/// each question takes the server a process or its postmaster's attention.
const QUIET: Duration = Duration::from_millis(250);

pub(super) async fn follow(context: &Context, upstream: &Upstream) -> anyhow::Result<()> {
    remove_planted_history(context).await?;
    promise_to_follow(context, upstream).await?;
    let names = context.server_facts.get().names;
    let settings = context.configuration(Some(upstream), &names, GateState::Open)?;
    // A new leader waits for this stream, so the server reloads at once, and is asked afterwards whether it has.
    settings.write_protocol(&context.layout).await?;
    context.postmaster.reload()?;
    tokio::time::sleep(QUIET).await;
    match context.session().await {
        Ok(session) => {
            postgres::standby_mode::follow_upstream(&context.layout, &session, &settings, BOUND).await?;
        }
        // It is not consistent yet and rejects connections. It may need this very upstream to become consistent.
        Err(error) => {
            tracing::debug!(%error, "PostgreSQL rejects connections, so it is not asked whether it follows");
        }
    }
    verify_stream(context, upstream).await
}

/// Waits for the stream to begin, and checks again that it comes from the life of the leader that was meant (I11).
async fn verify_stream(context: &Context, upstream: &Upstream) -> anyhow::Result<()> {
    let mut prober = Prober::new(context.layout.clone());
    let until = tokio::time::Instant::now() + ATTACH;
    while tokio::time::Instant::now() < until {
        if let Observation::Standby(seen) = prober.observe(BOUND).await
            && seen.streaming
        {
            ensure!(
                seen.upstream_host == Some(context.upstream(upstream)?.server_name),
                "it streams from {:?} instead of {}",
                seen.upstream_host,
                upstream.member,
            );
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    let heard = context.channel.heard();
    let other = heard
        .get(&upstream.member.name)
        .map(|peer| peer.announcement.boot)
        .filter(|boot| *boot != upstream.boot);
    if let Some(boot) = other {
        // The next decision handles what was received from another life. The stream ends now.
        let names = context.server_facts.get().names;
        context.configuration(None, &names, GateState::Open)?.write_protocol(&context.layout).await?;
        context.postmaster.reload()?;
        context.server_facts.update(|facts| facts.upstream = None);
        anyhow::bail!("{} was restarted meanwhile, with boot {boot}", upstream.member);
    }
    Ok(())
}
