//! `bench tuning` compares pgbench on two clusters that differ only in `postgres.tuning`. The sides take turns.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::exec_within;
use crate::world::E2eWorld;

const SIDES: [&str; 2] = ["none", "auto"];
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// pgbench's scale. Each unit is about 15 MB.
    #[arg(long, default_value_t = 30)]
    scale: u32,
    /// The length of one run.
    #[arg(long, default_value_t = 15)]
    seconds: u32,
    /// The number of pairs for each workload.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    reps: u32,
}

pub(crate) async fn measure(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    let namespace = world.namespace("tuning-speed").await?;
    let pgbench = async |side: &str, options: &[&str]| {
        let command = [&["pgbench", "--username=postgres"], options, &["app"]].concat();
        exec_within(world, &namespace, &api::names::pod(side, 0), &command, COMMAND_TIMEOUT).await
    };
    for side in SIDES {
        let manifest = json!({"metadata": {"name": side}, "spec": {
            "instances": 1, "storage": {"size": "100Gi"}, "postgres": {"tuning": side},
            "resources": {"requests": {"cpu": "100m"}, "limits": {"memory": "4Gi"}},
        }});
        Cluster::minimal(world, &namespace, &manifest)
            .await?
            .wait_until_whole(world, 1, FORM_TIMEOUT)
            .await?;
        pgbench(
            side,
            &["--initialize", "--quiet", "--init-steps=dtGvp", &format!("--scale={}", arguments.scale)],
        )
        .await?;
    }
    println!(
        "| workload | pairs | `none`, transactions/s | `auto` | median share of `none` % |\n|---|---|---|---|---|"
    );
    let time = format!("--time={}", arguments.seconds);
    for workload in ["select-only", "tpcb-like"] {
        let builtin = format!("--builtin={workload}");
        let mut rates = [Vec::new(), Vec::new()];
        // The first pair only fills the caches.
        for pair in 0..=arguments.reps {
            for side in if pair % 2 == 0 { [0, 1] } else { [1, 0] } {
                let report = pgbench(
                    SIDES[side],
                    &["--no-vacuum", "--client=4", "--protocol=prepared", &builtin, &time],
                )
                .await?;
                let rate = report
                    .lines()
                    .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse::<f64>().ok());
                rates[side]
                    .extend((pair > 0).then_some(rate.with_context(|| format!("no rate in {report}"))?));
            }
        }
        let shares = rates[0].iter().zip(&rates[1]).map(|(none, auto)| 100.0 * auto / none).collect();
        let [least, share, most] = spread(shares);
        let [none, auto] = rates.map(|rates| spread(rates)[1]);
        println!(
            "| {workload} | {} | {none:.0} | {auto:.0} | {share:.0} ({least:.0} to {most:.0}) |",
            arguments.reps
        );
    }
    Ok(())
}

/// The minimum, the median and the maximum of at least one value.
fn spread(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [0, values.len() / 2, values.len() - 1].map(|index| values[index])
}
