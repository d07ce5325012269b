//! `diverged-wal`: shows what a member's diverged WAL holds, and discards exactly what it has shown.
//!
//! This runs the agent's program in the pod. An annotation, as for other requests, could take effect long
//! after somebody has looked.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::diverged_wal::{DISCARD_COMMAND, DivergedDirectory, SHOW_COMMAND};
use api::names::paths::AGENT;
use serde_json::json;

use crate::access::exec::run_in_pod;
use crate::cli::{self, Format};
use crate::connection::{Cluster, Connection};
use crate::outcome::{Outcome, UnansweredWrite};
use crate::rights::CallError;
use crate::{moment, terminal};

/// A member reads at most 1 GiB.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) async fn show_or_discard(
    connection: &Connection,
    arguments: &cli::DivergedWal,
) -> Result<Outcome> {
    let member = &arguments.member;
    let cluster = connection.cluster_of_member(member).await?;
    let (output, errors) = run_agent(&cluster, member, &[AGENT, SHOW_COMMAND]).await?;
    let all: Vec<DivergedDirectory> = serde_json::from_str(&output).ok().with_context(|| {
        format!(
            "{member} cannot show its diverged WAL ({}). If `kubectl matriarch status` reports AgentOutdated, run `kubectl matriarch restart` first",
            errors.lines().next().unwrap_or("no answer")
        )
    })?;
    match arguments.output {
        Format::Text if all.is_empty() => terminal::print(&format!("{member} keeps no diverged WAL"))?,
        Format::Text => terminal::print(&all.iter().map(describe).collect::<Vec<_>>().join("\n\n"))?,
        format => terminal::print_data(format, &json!({"items": all}))?,
    }
    if !arguments.discard || all.is_empty() {
        return Ok(Outcome::Success);
    }
    if !arguments.yes {
        let warning = format!(
            "This deletes that WAL of {member} in {} for good. It may be the only copy of its commits.",
            cluster.namespace()
        );
        terminal::confirm(&warning, member)?;
    }
    for directory in &all {
        discard(&cluster, member, &directory.id).await?;
        terminal::note(&format!("{} is discarded; the status follows within seconds", directory.path));
    }
    Ok(Outcome::Success)
}

async fn discard(cluster: &Cluster, member: &str, id: &str) -> Result<()> {
    match run_agent(cluster, member, &[AGENT, DISCARD_COMMAND, "--", id]).await {
        Ok((output, _)) if output.trim_end() == id => Ok(()),
        Ok((_, errors)) => {
            ensure!(errors.is_empty(), "{member} says: {}", errors.trim());
            Err(UnansweredWrite.into())
        }
        Err(error) if error.downcast_ref().is_some_and(CallError::is_definite) => Err(error),
        Err(error) => Err(error.context(UnansweredWrite)),
    }
}

async fn run_agent(cluster: &Cluster, member: &str, command: &[&str]) -> Result<(String, String)> {
    let answer = tokio::time::timeout(TIMEOUT, run_in_pod(cluster, member, command)).await;
    answer.ok().with_context(|| format!("{member} has not answered within {TIMEOUT:?}"))?
}

fn describe(directory: &DivergedDirectory) -> String {
    let path = &directory.path;
    let count = |found: u64| match (found, &directory.incomplete_because) {
        (_, None) => found.to_string(),
        (0, Some(_)) => "unknown".to_owned(),
        (_, Some(_)) => format!("at least {found}"),
    };
    let times = directory.first_commit.zip(directory.last_commit);
    let times =
        times.map(|(first, last)| format!(", from {} to {}", moment::write(first), moment::write(last)));
    let mut lines = vec![
        format!("{path}, {}", terminal::bytes(directory.bytes)),
        format!("  Commits             {}{}", count(directory.commits_found), times.unwrap_or_default()),
        format!("  Two-phase records   {}", count(directory.two_phase_records_found)),
    ];
    lines.extend(directory.incomplete_because.iter().map(|why| format!("  Not read whole      {why}")));
    if let Some((timeline, fork)) = directory.timeline.zip(directory.fork.as_ref()) {
        lines.push(format!("  Read it in the pod  pg_waldump -p {path} -t {timeline} -s {fork}"));
    }
    lines.iter().map(|line| terminal::plain(line)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_that_was_not_read_whole_never_shows_zero() {
        let whole = DivergedDirectory { commits_found: 2, ..DivergedDirectory::default() };
        assert!(describe(&whole).ends_with("  2\n  Two-phase records   0"));
        let text = describe(&DivergedDirectory { incomplete_because: Some("damaged".into()), ..whole });
        assert!(
            text.contains("at least 2\n  Two-phase records   unknown") && text.ends_with("damaged"),
            "{text}"
        );
    }
}
