//! Runs all layers of tests, or one. The last line says how many tests passed and failed.
//!
//! CI runs `cargo xtask test`. A rig that this command started is removed at the end, also after a failure.

mod backup;
mod chart;
mod counts;
mod environments;
mod layers;

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;
use clap::ValueEnum;

use counts::Counts;

/// Runs tests.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only this layer.
    #[arg(value_enum)]
    layer: Option<Layer>,
    /// For `e2e`, `operator` and `postgres`: only what has one of these in its name. For `environments`: versions, such as 1.34.
    names: Vec<String>,
    /// For `e2e`: also those that take too long for CI. For `postgres` and `agent`: everything on every major version, and die
    /// after every step. For `operator`: die after every write.
    #[arg(long)]
    all: bool,
    /// For `postgres` and `agent`: only this major version of PostgreSQL.
    #[arg(long)]
    major: Option<u8>,
    /// For `sim`: a smaller form of it so many times, each with seeds of its own.
    #[arg(long)]
    repeat: Option<u64>,
    /// With `--repeat`: leave the first ones out, which were run before.
    #[arg(long, default_value_t = 0, requires = "repeat")]
    after: u64,
    /// For the scenario `upgrade`: the revision to upgrade from.
    #[arg(long, default_value = "9e8ea5b")]
    from: String,
    /// For `e2e`: stop at the first failure and leave everything as it is, the rig too.
    #[arg(long)]
    keep: bool,
}

/// A layer; they run in this order, quick ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Layer {
    /// House rules, format, lints, generated files.
    Tidy,
    /// Everything that needs no server.
    Unit,
    /// The protocol under simulation.
    Sim,
    /// Facts about PostgreSQL on servers of their own.
    Postgres,
    /// The agent ended after each of its steps, on servers of its own.
    Agent,
    /// The operator against an API server without nodes.
    Operator,
    /// The charts.
    Chart,
    /// Scenarios on a real Kubernetes.
    E2e,
    /// The demonstration and some scenarios on other versions of Kubernetes, with IPv6 and dual stack. Only by name or
    /// with `--all`.
    Environments,
}

impl Layer {
    fn needs_rig(self) -> bool {
        matches!(self, Self::Chart | Self::E2e)
    }

    fn run(self, arguments: &Arguments) -> Result<Counts> {
        match self {
            Self::Tidy => layers::tidy(),
            Self::Unit => layers::unit(),
            Self::Sim => layers::sim(arguments.repeat.map(|last| arguments.after..last)),
            Self::Postgres => layers::postgres(arguments.all, arguments.major, &arguments.names),
            Self::Agent => layers::agent(arguments.all, arguments.major),
            Self::Operator => layers::operator(arguments.all, &arguments.names),
            Self::Chart => layers::chart(),
            Self::E2e => layers::e2e(&arguments.names, arguments.all, arguments.keep, &arguments.from),
            Self::Environments => environments::run(&arguments.names),
        }
    }
}

/// Runs the layers and prints each one's time and the closing line.
#[expect(clippy::unnecessary_wraps, reason = "every subcommand has this form")]
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let chosen: Vec<Layer> = match arguments.layer {
        Some(Layer::E2e) if arguments.all && arguments.names.is_empty() => {
            vec![Layer::E2e, Layer::Environments]
        }
        Some(layer) => vec![layer],
        None => {
            let layers = Layer::value_variants().iter().copied();
            layers.filter(|layer| arguments.all || *layer != Layer::Environments).collect()
        }
    };
    let mut total = Counts::default();
    let (mut lines, mut failures) = (Vec::new(), Vec::new());
    let mut rig = None;
    for layer in chosen {
        let name = layer.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned());
        println!("==== {name}");
        let started = Instant::now();
        let ready = if layer.needs_rig() && rig.is_none() {
            layers::rig().map(|started| rig = started)
        } else {
            Ok(())
        };
        // A layer that cannot start counts as one failure, and the others still run.
        let counts = ready.and_then(|()| layer.run(arguments)).unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Counts::failed(format!("{error:#}"))
        });
        let line = format!("{name:<10} {:>7.1} s  {counts}", started.elapsed().as_secs_f64());
        println!("---- {line}");
        lines.push(line);
        failures.extend(counts.failures.iter().map(|told| format!("{name}: {told}")));
        total += counts;
    }
    match rig {
        Some(rig) if arguments.keep && total.failed > 0 => rig.keep(),
        other => drop(other),
    }
    println!("====");
    for line in lines {
        println!("{line}");
    }
    // Long lines are cut, so that the end of a log shows every failure. They were printed in full before.
    for line in failures.iter().flat_map(|failure| failure.lines()) {
        println!("{line:.300}");
    }
    println!("{} passed, {} failed", total.passed, total.failed);
    Ok(if total.failed == 0 && total.passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
