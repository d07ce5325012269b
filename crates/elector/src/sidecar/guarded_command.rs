//! Runs the user's commands (`--run`, `--exec-on-lead`, `--exec-on-follow`) under a watchdog process. The
//! watchdog ends a command and all its children by a deadline, such as the end of the leader's term.

use std::{io, process::Stdio, time::Duration};

use ha::Instant;
use kubernetes::clock::boottime;
use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, ChildStdin, Command},
};

use super::watchdog::{WATCHDOG, WatchdogMessage};
use crate::{elector::ElectorHandle, lead::Lead};

/// The facts about the election that a command gets in environment variables.
#[derive(Debug, Clone)]
pub struct CommandContext {
    /// The name of the election.
    pub election: String,
    /// The name of the leader.
    pub leader: String,
    /// The name of the candidate that runs the command.
    pub me: String,
    /// The last known epoch.
    pub epoch: Option<u64>,
}

/// A command that runs under a watchdog.
#[derive(Debug)]
pub struct GuardedCommand {
    watchdog: Child,
    input: ChildStdin,
}

impl GuardedCommand {
    /// Starts a command. The command gets SIGTERM at `until` minus `grace`, and SIGKILL at `until`.
    ///
    /// # Errors
    /// If the watchdog cannot be started.
    pub async fn start(
        words: &[String],
        context: &CommandContext,
        until: Instant,
        grace: Duration,
    ) -> io::Result<Self> {
        let mut watchdog = Command::new("/proc/self/exe")
            .arg(WATCHDOG)
            .arg(grace.as_millis().to_string())
            .args(words)
            .env("ELECTION", &context.election)
            .env("ELECTION_LEADER", &context.leader)
            .env("ELECTION_SELF", &context.me)
            .env("ELECTION_EPOCH", context.epoch.map_or_else(String::new, |epoch| epoch.to_string()))
            .stdin(Stdio::piped())
            .spawn()?;
        let input = watchdog.stdin.take().ok_or_else(|| io::Error::other("a watchdog without input"))?;
        let mut running = Self { watchdog, input };
        running.send(WatchdogMessage::Until(until)).await;
        Ok(running)
    }

    /// Sends a message to the watchdog. Ignores an error, because the watchdog may have ended.
    pub async fn send(&mut self, message: WatchdogMessage) {
        let _ = self.input.write_all(message.to_string().as_bytes()).await;
    }

    /// Waits until the command and all its children have ended. Returns the command's exit code, or 128 plus
    /// the signal number if a signal killed it.
    ///
    /// # Errors
    /// If waiting for the watchdog process fails.
    pub async fn wait(&mut self) -> io::Result<u8> {
        let status = self.watchdog.wait().await?;
        Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
    }
}

/// A safety margin: a command must have ended this long before the leader's deadline.
pub fn deadline_margin(ttl: Duration) -> Duration {
    (ttl / 50).clamp(Duration::from_millis(20), Duration::from_millis(200))
}

/// The time limits of a command.
#[derive(Debug, Clone, Copy)]
pub struct CommandTimes {
    /// The election's TTL.
    pub ttl: Duration,
    /// The time from SIGTERM to SIGKILL when the leader steps down or shuts down.
    pub grace: Duration,
}

/// Runs the command while the term lasts. Returns the exit code if the command ended by itself, or `None` if
/// it was stopped because the term ended or was about to run out.
///
/// # Errors
/// If starting the command or waiting for it fails.
pub async fn run_while(
    lead: &mut Lead,
    words: &[String],
    context: &CommandContext,
    times: CommandTimes,
) -> io::Result<Option<u8>> {
    let margin = deadline_margin(times.ttl);
    // The time from SIGTERM to SIGKILL when the term runs out because the Lease was not renewed.
    let deadline_grace = (times.ttl / 5).min(times.grace);
    let is_sigterm_due = |until: Instant| boottime() >= until.before(margin + deadline_grace);
    // Near the deadline, a new command would get SIGTERM at once. So wait for a renewal first.
    let mut until = loop {
        let Some(until) = lead.until() else { return Ok(None) };
        if !is_sigterm_due(until) {
            break until;
        }
        let _ = tokio::time::timeout(until.since(boottime()), lead.changed()).await;
    };
    let mut running = GuardedCommand::start(words, context, until.before(margin), deadline_grace).await?;
    let mut stopped = false;
    loop {
        if !lead.holds() {
            stopped = true;
            // If `must_end_by` is `None`, another candidate may already lead, so the command gets no grace.
            let grace = if lead.must_end_by().is_some() { times.grace } else { Duration::ZERO };
            running.send(WatchdogMessage::End(boottime().after(grace))).await;
        }
        tokio::select! {
            code = running.wait() => return Ok((!stopped && !is_sigterm_due(until)).then_some(code?)),
            () = lead.changed() => {}
        }
        stopped |= is_sigterm_due(until);
        if let Some(renewed) = lead.must_end_by() {
            until = renewed;
            running.send(WatchdogMessage::Until(until.before(margin))).await;
        }
    }
}

/// Runs the command of `--run` whenever this pod leads. If the command exits by itself, returns its exit
/// code, which becomes the sidecar's exit code.
///
/// # Errors
/// If the command cannot be started.
pub async fn run_while_elected(
    elector: ElectorHandle,
    words: Vec<String>,
    mut context: CommandContext,
    times: CommandTimes,
) -> io::Result<u8> {
    loop {
        let mut lead = elector.lead().await;
        context.leader.clone_from(&context.me);
        context.epoch = Some(lead.epoch());
        tracing::info!(command = ?words, epoch = lead.epoch(), "starting the command");
        let code = run_while(&mut lead, &words, &context, times).await?;
        if let Some(code) = code {
            tracing::info!(command = ?words, code, "the command ended by itself");
            return Ok(code);
        }
        tracing::info!(command = ?words, "the command was stopped because the term ended or nearly ran out");
    }
}
