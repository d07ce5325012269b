//! Runs the real `Session` against real servers: they must answer as the simulator's model does, and the
//! proxy's own queries must work on them. `cargo xtask test postgres` runs this.

mod relay;
mod server;
mod traps;

use std::collections::BTreeMap;

use proxy_sim::backend::Migration;
use proxy_sim::dice::Dice;
use proxy_sim::protocol::Message;
use proxy_sim::sql;
use proxy_sim::workload::{FIRST_POOLED_SEED, Workload};
use relay::{Failover, Relay};
use server::{Model, Real, Server};

const WORKLOADS: u64 = 120;
/// With `cargo xtask test postgres --all`.
const MANY_WORKLOADS: u64 = 1500;

/// What a client can rely on, one line for each step.
fn observe(server: &mut impl Server, workload: &Workload, failovers: &[Failover]) -> (Vec<String>, usize) {
    if workload.has_function {
        server.migrate(Migration::CreateFunction);
    }
    let (mut relay, mut parameters) = (Relay::in_mode(server, workload.is_pooled), BTreeMap::new());
    let mut lines = Vec::new();
    for (step, failover) in workload.steps.iter().zip(failovers) {
        let answers: Vec<_> = relay
            .follow(step, *failover)
            .iter()
            .filter_map(|answer| essence(answer, &mut parameters))
            .collect();
        lines.push(format!("{failover:?} {step} -> {}", answers.join(" ")));
    }
    (lines, relay.carried)
}

/// Leaves out the wording of errors, the names of columns, process ids, and the order of reported parameters.
fn essence(answer: &Message, parameters: &mut BTreeMap<String, String>) -> Option<String> {
    let mut fields = answer.reader();
    Some(match answer.tag {
        b'S' => {
            let name = fields.text();
            if ["application_name", "is_superuser"].contains(&name.as_str()) {
                parameters.insert(name, fields.text());
            }
            return None;
        }
        b'E' | b'N' => format!("{} {}", answer.field(b'V')?, answer.field(b'C')?),
        b'T' => format!("T[{}]", fields.number(2)),
        b't' => format!("t{:?}", answer.body),
        b'A' => "A".to_owned(),
        b'Z' => format!("{answer}{parameters:?}"),
        _ => answer.to_string(),
    })
}

#[test]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
fn proxy_sessions_get_the_same_from_the_model_and_from_a_real_server() {
    let mut real = Real::start();
    real.administer(sql::SCHEMA);
    let workloads =
        if std::env::var_os("MATRIARCH_EVERY_STEP").is_some() { MANY_WORKLOADS } else { WORKLOADS };
    let (mut carried, mut differences) = (0, Vec::new());
    for seed in (1..=workloads).chain(FIRST_POOLED_SEED..FIRST_POOLED_SEED + workloads / 3) {
        let (workload, mut dice) = (Workload::generate(seed), Dice::new(seed));
        let choices = [Failover::Before, Failover::Before, Failover::During];
        let rarity = dice.pick(&[2, 5, 1000]);
        let mut failover = |_| if dice.one_in(rarity) { dice.pick(&choices) } else { Failover::No };
        let failovers: Vec<_> = (0..workload.steps.len()).map(&mut failover).collect();
        let mut model = Model::default();
        let (mut modelled, _) = observe(&mut model, &workload, &failovers);
        let (mut seen, times) = observe(&mut real, &workload, &failovers);
        carried += times;
        real.disconnect();

        let mut ledger: Vec<_> = model.store.rows().collect();
        ledger.sort_unstable();
        modelled.push(format!("ledger {:?}", ledger.iter().map(u32::to_string).collect::<Vec<_>>()));
        seen.push(format!("ledger {:?}", real.administer("SELECT n FROM ledger ORDER BY n")));
        if let Some(index) = modelled.iter().zip(&seen).position(|(modelled, seen)| modelled != seen) {
            let before = seen[..index].join("\n");
            differences
                .push(format!("seed {seed}:\n{before}\nmodel: {}\nreal:  {}", modelled[index], seen[index]));
        }
        real.administer(
            "DELETE FROM ledger; DROP FUNCTION IF EXISTS enter; DROP TABLE shape; \
             CREATE TABLE shape AS SELECT 1 AS a; GRANT ALL ON shape TO PUBLIC",
        );
    }
    assert!(differences.is_empty(), "{} workloads differ:\n{}", differences.len(), differences.join("\n\n"));
    println!("{workloads} workloads are equal, with {carried} carried sessions");
    assert!(carried as u64 > workloads / 2);
}
