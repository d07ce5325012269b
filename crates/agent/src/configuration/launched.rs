//! Remembers the parameters with which the postmaster was launched, so that no restart is asked for in vain.
//!
//! PostgreSQL replaces some values at its start, such as `transaction_buffers = 0`. Every reload then finds
//! the file different and sets `pending_restart`, which no restart clears.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use postgres::Layout;

/// The note outlives the agent. It needs no flush, because the postmaster does not outlive its node.
fn note_path(layout: &Layout) -> PathBuf {
    layout.state_directory().join("launched.conf")
}

async fn read_files(layout: &Layout) -> io::Result<String> {
    let of_user = tokio::fs::read_to_string(layout.data().join("postgresql.conf")).await?;
    let of_protocol = tokio::fs::read_to_string(layout.data().join("postgresql.auto.conf")).await?;
    Ok(format!("{of_user}\n{of_protocol}"))
}

/// Notes the files and the command line's `overrides`. A full volume must not fail the start because of that.
pub(crate) async fn note_parameters(layout: &Layout, overrides: &[String]) {
    let written = async {
        let files = read_files(layout).await?;
        let note = format!("{files}\n{}", overrides.join("\n"));
        tokio::fs::write(note_path(layout), note).await
    };
    if let Err(error) = written.await {
        tracing::warn!(%error, "the parameters of this start could not be noted");
        tokio::fs::remove_file(note_path(layout)).await.ok();
    }
}

/// Keeps those of the `pending` parameters that have changed since the launch, or all if that is unknown.
pub(crate) async fn retain_changed(layout: &Layout, pending: &mut BTreeSet<String>) {
    if let Ok(launched) = tokio::fs::read_to_string(note_path(layout)).await
        && let Ok(current) = read_files(layout).await
    {
        pending.retain(|name| last_value(&launched, name) != last_value(&current, name));
    }
}

fn last_value<'a>(lines: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = lines.lines().rev().filter_map(|line| line.split_once('='));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
