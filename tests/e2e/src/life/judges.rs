//! Judges the cluster after each round.

use std::convert::Infallible;

use anyhow::Result;

use super::Life;

/// What the judges remember from one round to the next.
#[derive(Default)]
pub(crate) struct Judges {}

impl Judges {
    /// Starts the clients and the subscriber, once the new cluster is whole.
    pub(crate) async fn start(&self, _life: &Life<'_>) -> Result<()> {
        Ok(())
    }

    /// Runs beside everything else, from before the cluster exists. An error fails the run.
    pub(crate) async fn watch(&self, _life: &Life<'_>) -> Result<Infallible> {
        std::future::pending().await
    }

    /// Judges a round whose faults have ended. Round 0 has no entries.
    pub(crate) async fn judge_round(&self, life: &Life<'_>, _is_last: bool) -> Result<()> {
        let electable = usize::try_from(life.expected().site().electable())?;
        let is_whole = async || Ok(life.snapshot().await?.deficiency(electable).map_or(Ok(()), Err));
        life.until("the cluster is whole", is_whole).await
    }
}
