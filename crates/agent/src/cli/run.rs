//! The agent's entry point. Connects to the supervisor, opens the HTTP and peer ports, and runs the driver.
//!
//! The agent runs on a single thread, because it waits nearly all the time. That thread touches no volume:
//! file work runs on other threads (`postgres::files::off_thread`).

use anyhow::Context;
use kubernetes::client::Origin;
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::configuration::agent_config::AgentConfig;
use crate::driver;
use crate::peers::{self, Channel};
use crate::reporting::http::{self, StatusHandle};
use crate::server::postmaster::{LoopProgress, Postmaster};

/// Runs the agent until the supervisor ends it. `api_server` says where to find the API server and the
/// credentials. In a pod, both come from the service account.
///
/// # Errors
/// The agent cannot start, or its main loop failed. The supervisor then restarts it.
pub fn run(config: AgentConfig, api_server: Origin) -> anyhow::Result<()> {
    // The agent must not act without its supervisor, so have the kernel kill it when the supervisor dies.
    set_parent_process_death_signal(Some(Signal::KILL)).context("cannot tie the agent to its supervisor")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(32)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(serve(config, api_server))
}

async fn serve(config: AgentConfig, api_server: Origin) -> anyhow::Result<()> {
    let postmaster = Postmaster::connect(LoopProgress::default()).await.context("no supervisor")?;
    let status = StatusHandle::default();
    let listener = listener::bind(config.http_listen)
        .with_context(|| format!("cannot listen on {}", config.http_listen))?;
    tokio::spawn(http::serve(listener, status.clone(), http::StatisticsHandle::spawn(config.layout())));
    let options = peers::ChannelOptions {
        listen: config.peer_listen,
        member: config.member(),
        boot: postmaster.boot(),
        cluster: config.cluster.clone(),
        namespace: config.namespace.clone(),
        port: api::names::ports::PEER,
        live_port: Some(api::names::ports::LIVE),
    };
    let channel =
        Channel::bind(options).with_context(|| format!("cannot listen on {}", config.peer_listen))?;
    tracing::info!(member = %config.pod_name, boot = %postmaster.boot(), "the agent runs");
    tokio::select! {
        ended = driver::run(config, api_server, postmaster.clone(), channel, status) => ended.context("the driver ended"),
        () = postmaster.supervisor_gone() => anyhow::bail!("the supervisor is gone"),
    }
}
