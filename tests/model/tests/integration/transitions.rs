//! Checks that the diagram in `docs/development/protocol.md` shows exactly the phase transitions that a
//! member can make.
//!
//! The test collects transitions from two sources. The model checker covers a small cluster with few faults.
//! Runs of the simulator add more members, epochs and faults. The union must match the diagram.

use std::collections::{BTreeMap, BTreeSet};

use model::phase::{MemberPhase, PhaseFacts, ServerActivity};
use model::{Bound, Transitions, transitions};
use sim::SeedKind;
use sim::mutation::WorldRules;
use sim::run::prepared;
use sim::world::World;

const DOCUMENT: &str = include_str!("../../../../docs/development/protocol.md");

/// Parses the first state diagram. An edge to or from a composite state becomes one edge per inner state.
fn diagram_edges() -> BTreeSet<(String, String)> {
    let diagram = DOCUMENT
        .split("```mermaid\nstateDiagram-v2\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("a state diagram in docs/development/protocol.md");
    let (mut edges, mut composite) = (Vec::new(), None);
    let mut inside: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in diagram.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("state ").and_then(|line| line.strip_suffix(" {")) {
            composite = Some(name.to_owned());
        } else if line == "}" {
            composite = None;
        } else if let Some((from, to)) = line.split_once("-->") {
            let to = to.split(':').next().unwrap_or_default();
            let (from, to) = (from.trim().to_owned(), to.trim().to_owned());
            if let Some(name) = &composite {
                inside.entry(name.clone()).or_default().extend([from.clone(), to.clone()]);
            }
            edges.push((from, to));
        }
    }
    let each = |name: &String| inside.get(name).cloned().unwrap_or_else(|| BTreeSet::from([name.clone()]));
    edges
        .iter()
        .filter(|(from, to)| from != "[*]" && to != "[*]")
        .flat_map(|(from, to)| {
            let to = each(to);
            each(from)
                .into_iter()
                .flat_map(move |from| to.clone().into_iter().map(move |to| (from.clone(), to)))
        })
        .collect()
}

fn phase(world: &World, m: usize) -> Option<MemberPhase> {
    let member = world.members.get(m)?;
    let pod = member.pod.as_ref();
    let known = pod.and_then(|pod| pod.agent.as_ref()?.known.as_ref()).map(|known| &known.record);
    // Like `ha::decide`, ignore the agent's record if it is older than the record in the member's promise.
    let record =
        [member.promise.last_record.as_ref(), known].into_iter().flatten().max_by_key(|one| one.epoch);
    let server = match (member.primary(), member.standby()) {
        (Some(primary), _) => ServerActivity::Primary { open: primary.gate == ha::Gate::Open },
        (_, Some(standby)) if standby.promoting.is_some() => ServerActivity::Promoting,
        (_, Some(standby)) => ServerActivity::Standby { upstream: standby.upstream.is_some() },
        (None, None) => ServerActivity::Down,
    };
    let leader = record.and_then(|record| record.leader.as_ref());
    Some(MemberPhase::of(&PhaseFacts {
        server,
        sealed_below: member.promise.sealed_below.0,
        epoch: record.map_or(0, |record| record.epoch.0),
        recorded: leader.is_some_and(|leader| leader.member() == member.id()),
        this_life: leader.is_some_and(|leader| Some(leader.boot) == pod.map(|pod| pod.boot)),
    }))
}

/// Adds the transitions of the first simulated minute of this seed to `noted`.
fn collect_from_simulator(seed: u64, focus: &'static [&'static str], noted: &mut Transitions) {
    let kind = SeedKind { focus, ..SeedKind::default() };
    let mut world = prepared(seed, ha::Rules::default(), WorldRules::default(), kind, false);
    let mut before: BTreeMap<usize, MemberPhase> = BTreeMap::new();
    while world.now < 60_000_000_000 && world.step() {
        for m in 0..world.members.len() {
            let Some(now) = phase(&world, m) else { continue };
            if let Some(was) = before.insert(m, now).filter(|was| *was != now) {
                noted.insert((was, now));
            }
        }
    }
}

fn names(seen: &Transitions) -> BTreeSet<(String, String)> {
    seen.iter().map(|(from, to)| (format!("{from:?}"), format!("{to:?}"))).collect()
}

#[test]
#[ignore = "takes minutes"]
fn long_the_diagram_shows_what_the_code_does() {
    let drawn = diagram_edges();
    let mut seen = transitions(Bound::named("two").expect("listed"));
    for seed in 1..=40 {
        collect_from_simulator(seed, &[], &mut seen);
    }
    // A leader is rarely deposed while its gate is closed, so try more seeds that interrupt promotions.
    for seed in 1..=300 {
        if drawn.is_subset(&names(&seen)) {
            break;
        }
        collect_from_simulator(seed, &["promotion", "partition"], &mut seen);
    }
    let seen = names(&seen);
    let undrawn: Vec<_> = seen.difference(&drawn).collect();
    let unseen: Vec<_> = drawn.difference(&seen).collect();
    assert!(undrawn.is_empty() && unseen.is_empty(), "not drawn: {undrawn:?}, never seen: {unseen:?}");
}
