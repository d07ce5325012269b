//! Runs the user's commands when this pod becomes the leader and when it becomes a follower.
//!
//! The two commands never overlap: a command and all its children have ended before the next command starts.
//! The sidecar also waits for the commands before it releases the Lease, but only until the term's deadline.

use std::time::Duration;

use kubernetes::clock::boottime;

use super::{
    guarded_command::{self, CommandContext, CommandTimes, GuardedCommand},
    http::StatusReporter,
    options::CommandWords,
};
use crate::elector::ElectorHandle;

const FOLLOW_COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The commands of `--exec-on-lead` and `--exec-on-follow`.
#[derive(Debug, Clone)]
pub struct Hooks {
    /// Runs when this pod begins to lead.
    pub lead: Option<CommandWords>,
    /// Runs when this pod begins to follow.
    pub follow: Option<CommandWords>,
}

impl Hooks {
    /// Runs the matching command whenever this pod begins to lead or to follow. Never returns.
    pub async fn run_commands(
        self,
        elector: ElectorHandle,
        reporter: StatusReporter,
        mut context: CommandContext,
        times: CommandTimes,
    ) {
        let mut now = reporter.status();
        while now.stale || (now.name.is_empty() && !now.is_leader) {
            now = reporter.wait_for_change(&now).await;
        }
        if !now.is_leader {
            (context.leader, context.epoch) = (now.name, now.epoch);
            self.run_follow_command(&context).await;
        }
        loop {
            let mut lead = elector.lead().await;
            (context.leader, context.epoch) = (context.me.clone(), Some(lead.epoch()));
            if let Some(words) = &self.lead {
                match guarded_command::run_while(&mut lead, &words.0, &context, times).await {
                    Ok(Some(0) | None) => {}
                    Ok(Some(code)) => {
                        tracing::warn!(command = ?words.0, code, "the command of --exec-on-lead failed");
                    }
                    Err(error) => {
                        tracing::warn!(command = ?words.0, %error, "the command of --exec-on-lead did not start");
                    }
                }
            }
            lead.lost().await;
            context.leader = reporter.status().name;
            self.run_follow_command(&context).await;
            drop(lead);
        }
    }

    async fn run_follow_command(&self, context: &CommandContext) {
        let Some(words) = &self.follow else { return };
        let until = boottime().after(FOLLOW_COMMAND_TIMEOUT);
        let ran = async {
            GuardedCommand::start(&words.0, context, until, Duration::from_secs(1)).await?.wait().await
        };
        match ran.await {
            Ok(0) => {}
            Ok(code) => tracing::warn!(command = ?words.0, code, "the command of --exec-on-follow failed"),
            Err(error) => {
                tracing::warn!(command = ?words.0, %error, "the command of --exec-on-follow did not start");
            }
        }
    }
}
