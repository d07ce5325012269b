//! The search: what must hold in every state, and which states must be reached, so that the search means
//! something.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::bound::Bound;
use crate::member_index::MemberIndex;
use crate::phase::{Observer, Transitions};
use crate::state::{State, Violation};
use crate::step::{Protocol, Step};

/// The result of a search.
#[derive(Debug)]
pub struct Verdict {
    /// Different states.
    pub states: usize,
    /// Steps taken.
    pub steps: usize,
    /// The largest distance of a state from the first one.
    pub depth: usize,
    /// The number of different inputs of `decide`.
    pub decisions: usize,
    /// The search was stopped early, so nothing is proved.
    pub cut: bool,
    pub took: Duration,
    /// The first broken invariant, and the steps that led there.
    pub broken: Option<(&'static str, Vec<String>)>,
    /// States that should be possible and were not reached.
    pub unreached: Vec<&'static str>,
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::healthy(&self.bound)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        if state.broken.is_none() {
            self.steps(state, actions);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let next = self.after(state, &step);
        if let Some(observer) = &self.observer {
            observer.step(state, &next, self.bound.members);
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties()
    }
}

macro_rules! never {
    ($($rule:ident),*) => {
        vec![$(Property::always(words(Violation::$rule), |_: &Protocol, state: &State| {
            state.broken != Some(Violation::$rule)
        })),*]
    };
}

fn words(rule: Violation) -> &'static str {
    Violation::ALL.into_iter().find(|(known, _)| *known == rule).map_or("", |(_, words)| words)
}

/// All properties: the invariants, and the states that a correct protocol reaches.
pub fn properties() -> Vec<Property<Protocol>> {
    let mut all = never![I1, I4, I5, I6, I8, I11, S1S8, S4, Capacity];
    all.extend([
        Property::sometimes(
            "another member leads a committed epoch with an open gate",
            |_, state: &State| serves_after_failover(state),
        ),
        Property::sometimes(
            "a commit is acknowledged after a failover",
            |protocol: &Protocol, state: &State| {
                serves_after_failover(state)
                    && state.spent.writes == protocol.bound.writes
                    && state.relied.entries().filter(|entry| entry.timeline > 1).count() > 1
            },
        ),
        Property::sometimes("the former leader follows the new one", |_, state: &State| {
            let member = state.members.of(MemberIndex::A);
            member.streaming()
                && state
                    .record()
                    .is_some_and(|record| member.stream.is_some_and(|stream| stream.from == record.leader))
        }),
    ]);
    all
}

fn serves_after_failover(state: &State) -> bool {
    state.record().is_some_and(|record| {
        let leader = state.members.of(record.leader);
        record.leader != MemberIndex::A
            && record.committed
            && leader.primary().is_some_and(|primary| primary.open)
    })
}

/// Every transition between phases of a member within the bound.
pub fn transitions(bound: Bound) -> Transitions {
    let mut model = Protocol::new(bound);
    let observer = Arc::new(Observer::default());
    model.observer = Some(observer.clone());
    let _ = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    observer.seen()
}

/// Searches all states within the bound, or until an invariant fails. Breadth first by default, which finds short paths
/// to a violation. With `frugal`, depth first, so that millions of states fit in memory.
pub fn check(bound: Bound, most: Option<usize>, frugal: bool) -> Verdict {
    let began = Instant::now();
    let model = Protocol::new(bound);
    let mut builder = model.checker().finish_when(HasDiscoveries::AnyFailures);
    if let Some(most) = most {
        builder = builder.target_state_count(most);
    }
    if frugal { judge(builder.spawn_dfs(), began, most) } else { judge(builder.spawn_bfs(), began, most) }
}

/// How often a long search says how far it is.
const PROGRESS: Duration = Duration::from_secs(60);
/// How often to check whether the search is over.
const PACE: Duration = Duration::from_millis(5);

fn judge(mut checker: impl Checker<Protocol>, began: Instant, most: Option<usize>) -> Verdict {
    let mut told = began;
    for search in checker.handles() {
        // Asks the thread itself, because one that panicked never reports that it is done.
        while !search.is_finished() {
            std::thread::sleep(PACE);
            if told.elapsed() >= PROGRESS {
                told = Instant::now();
                eprintln!("{} s: {} states so far", began.elapsed().as_secs(), checker.unique_state_count());
            }
        }
        if let Err(panic) = search.join() {
            std::panic::resume_unwind(panic);
        }
    }
    let invariants: Vec<&'static str> = Violation::ALL.into_iter().map(|(_, words)| words).collect();
    let discoveries = checker.discoveries();
    // Several violations may be found at once. Always report the one with the shortest way.
    let broken = discoveries
        .iter()
        .filter(|(name, _)| invariants.contains(*name))
        .map(|(name, path)| (path.clone().into_actions(), *name))
        .min_by_key(|(steps, name): &(Vec<Step>, _)| (steps.len(), *name))
        .map(|(steps, name)| (name, steps.iter().map(|step| format!("{step:?}")).collect()));
    let unreached = properties()
        .into_iter()
        .map(|property| property.name)
        .filter(|name| !invariants.contains(name) && !discoveries.contains_key(name))
        .collect();
    Verdict {
        states: checker.unique_state_count(),
        steps: checker.state_count(),
        depth: checker.max_depth(),
        decisions: checker.model().decider.asked(),
        cut: most.is_some_and(|most| checker.state_count() >= most),
        took: began.elapsed(),
        broken,
        unreached,
    }
}
