//! Explores the protocol's model with the model checker stateright, and checks the invariants in every state.
//!
//! A model that gets stuck early would satisfy the invariants trivially. So the search must also reach
//! certain states that occur only after a failover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::bound::Bound;
use crate::member_index::MemberIndex;
use crate::phase::{TransitionObserver, Transitions};
use crate::state::{ModelState, Violation};
use crate::step::{ModelStep, ProtocolModel};

#[derive(Debug)]
pub struct SearchResult {
    pub states: usize,
    /// The number of steps taken, including those that led to a known state.
    pub steps: usize,
    /// The largest number of steps from the initial state.
    pub depth: usize,
    /// The number of distinct inputs to the protocol's function `decide`.
    pub decisions: usize,
    /// True if the search stopped at its step limit. It then skipped some states, so it proves nothing.
    pub cut: bool,
    pub took: Duration,
    /// The first broken invariant, and the steps that led there.
    pub broken: Option<(&'static str, Vec<String>)>,
    /// The names of the `Property::sometimes` goals that the search should have reached, but did not.
    pub unreached: Vec<&'static str>,
}

impl Model for ProtocolModel {
    type State = ModelState;
    type Action = ModelStep;

    fn init_states(&self) -> Vec<ModelState> {
        vec![ModelState::healthy(&self.bound)]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<ModelStep>) {
        if state.broken.is_none() {
            self.steps(state, actions);
        }
    }

    fn next_state(&self, state: &ModelState, step: ModelStep) -> Option<ModelState> {
        let next = self.after(state, &step);
        if let Some(observer) = &self.observer {
            observer.observe(state, &next, self.bound.members);
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let goals = if self.bound.attempts == 0 { failover_goals() } else { upgrade_goals() };
        invariants().into_iter().chain(goals).collect()
    }
}

/// Builds one property per invariant. This is a macro because stateright takes function pointers, which
/// cannot capture the invariant.
macro_rules! never {
    ($($rule:ident),*) => {
        vec![$(Property::always(describe(Violation::$rule), |_: &ProtocolModel, state: &ModelState| {
            state.broken != Some(Violation::$rule)
        })),*]
    };
}

fn describe(rule: Violation) -> &'static str {
    Violation::ALL.into_iter().find(|(known, _)| *known == rule).map_or("", |(_, text)| text)
}

pub fn properties() -> Vec<Property<ProtocolModel>> {
    [invariants(), failover_goals(), upgrade_goals()].into_iter().flatten().collect()
}

fn invariants() -> Vec<Property<ProtocolModel>> {
    never![I1, I4, I5, I6, I8, I11, S1S8, S4, S6, Capacity]
}

fn failover_goals() -> Vec<Property<ProtocolModel>> {
    vec![
        Property::sometimes(
            "another member leads a committed epoch with an open gate",
            |_, state: &ModelState| serves_after_failover(state),
        ),
        Property::sometimes(
            "a commit is acknowledged after a failover",
            |protocol: &ProtocolModel, state: &ModelState| {
                serves_after_failover(state)
                    && state.spent.writes == protocol.bound.writes
                    && state.relied.entries().filter(|entry| entry.timeline > 1).count() > 1
            },
        ),
        Property::sometimes("the former leader follows the new one", |_, state: &ModelState| {
            let member = state.members.of(MemberIndex::A);
            member.streaming()
                && state
                    .record()
                    .is_some_and(|record| member.stream.is_some_and(|stream| stream.from == record.leader))
        }),
    ]
}

fn upgrade_goals() -> Vec<Property<ProtocolModel>> {
    vec![
        Property::sometimes("every attempt is committed, and all follow", |protocol, state| {
            settled_major(protocol, state) == Some(protocol.bound.attempts)
        }),
        Property::sometimes("the old version serves again beside a converted copy", |protocol, state| {
            settled_major(protocol, state) == Some(0) && state.members.of(MemberIndex::A).upgrade.has_copy()
        }),
        Property::sometimes(
            "a former standby, if any is electable, leads the new system",
            |protocol, state| {
                settled_major(protocol, state) > Some(0)
                    && (protocol.bound.electable == 1 || serves_after_failover(state))
            },
        ),
    ]
}

/// The recorded major version, if the leader serves and all other members stream.
fn settled_major(protocol: &ProtocolModel, state: &ModelState) -> Option<u8> {
    let record = state.record()?;
    let mut standbys = MemberIndex::first(protocol.bound.members).filter(|who| *who != record.leader);
    let serves = record.committed && state.members.of(record.leader).primary()?.open;
    (serves && standbys.all(|who| state.members.of(who).streaming())).then(|| record.upgrades.major())
}

fn serves_after_failover(state: &ModelState) -> bool {
    state.record().is_some_and(|record| {
        let leader = state.members.of(record.leader);
        record.leader != MemberIndex::A
            && record.committed
            && leader.primary().is_some_and(|primary| primary.open)
    })
}

/// Searches all states within `bound`, and collects every transition between two `MemberPhase` values.
pub fn transitions(bound: Bound) -> Transitions {
    let mut model = ProtocolModel::new(bound);
    let observer = Arc::new(TransitionObserver::default());
    model.observer = Some(observer.clone());
    let _ = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    observer.seen()
}

/// Searches all states within `bound`. Stops early when an invariant fails, or after about `most` steps.
///
/// By default the search is breadth first, which finds short paths to a violation. With `frugal` the search
/// is depth first, so that millions of states fit in memory.
pub fn check(bound: Bound, most: Option<usize>, frugal: bool) -> SearchResult {
    let began = Instant::now();
    let model = ProtocolModel::new(bound);
    let mut builder = model.checker().finish_when(HasDiscoveries::AnyFailures);
    if let Some(most) = most {
        builder = builder.target_state_count(most);
    }
    if frugal {
        await_result(builder.spawn_dfs(), began, most)
    } else {
        await_result(builder.spawn_bfs(), began, most)
    }
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

fn await_result(
    mut checker: impl Checker<ProtocolModel>,
    began: Instant,
    most: Option<usize>,
) -> SearchResult {
    let mut last_progress = began;
    for search in checker.handles() {
        // Poll the thread, not `checker`: if the thread panics, `checker` never reports that it is done.
        while !search.is_finished() {
            std::thread::sleep(POLL_INTERVAL);
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                eprintln!("{} s: {} states so far", began.elapsed().as_secs(), checker.unique_state_count());
            }
        }
        if let Err(panic) = search.join() {
            std::panic::resume_unwind(panic);
        }
    }
    let invariants: Vec<&'static str> = Violation::ALL.into_iter().map(|(_, words)| words).collect();
    let discoveries = checker.discoveries();
    // If several violations are found, report the shortest path, so that the output is reproducible.
    let broken = discoveries
        .iter()
        .filter(|(name, _)| invariants.contains(*name))
        .map(|(name, path)| (path.clone().into_actions(), *name))
        .min_by_key(|(steps, name): &(Vec<ModelStep>, _)| (steps.len(), *name))
        .map(|(steps, name)| (name, steps.iter().map(|step| format!("{step:?}")).collect()));
    let unreached = checker
        .model()
        .properties()
        .into_iter()
        .map(|property| property.name)
        .filter(|name| !invariants.contains(name) && !discoveries.contains_key(name))
        .collect();
    SearchResult {
        states: checker.unique_state_count(),
        steps: checker.state_count(),
        depth: checker.max_depth(),
        decisions: checker.model().decider.distinct_inputs(),
        cut: most.is_some_and(|most| checker.state_count() >= most),
        took: began.elapsed(),
        broken,
        unreached,
    }
}
