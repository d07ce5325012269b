//! Tries every order of events for two candidates, and checks that they never lead at the same time.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::election::{Candidate, Content, ElectionAnswer, ElectionRecord, Next, Request, Times};
use crate::rules::{Rule, Rules};
use crate::types::{Instant, Version};

fn ticks(ttl: u64, deadline: u64) -> Times {
    let ticks = Duration::from_nanos;
    Times { ttl: ticks(ttl), deadline: ticks(deadline), renew: ticks(0), retry: ticks(1), call: ticks(0) }
}

/// The Lease as the API server keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Register {
    record: Option<ElectionRecord>,
    writes: u64,
}

impl Register {
    fn land(&mut self, request: &Request) -> ElectionAnswer {
        let content = match (request, &self.record) {
            (Request::Read, Some(record)) => return ElectionAnswer::Found(record.clone()),
            (Request::Read | Request::Replace { .. }, None) => return ElectionAnswer::Missing,
            (Request::Create(_), Some(_)) => return ElectionAnswer::Lost,
            (Request::Replace { on, .. }, Some(record)) if *on != record.version => {
                return ElectionAnswer::Lost;
            }
            (Request::Create(content), None) | (Request::Replace { content, .. }, Some(_)) => content,
        };
        self.writes += 1;
        let version = Version((self.writes + 1).to_string());
        self.record = Some(ElectionRecord { version: version.clone(), content: content.clone() });
        ElectionAnswer::Written(version)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Call {
    None,
    Sent(Request, Instant),
    Landed(Request, Instant, ElectionAnswer),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SearchState {
    now: u64,
    register: Register,
    candidates: Vec<Candidate>,
    calls: Vec<Call>,
    /// For each candidate, a request that the candidate gave up on but that may still take effect.
    late: Vec<Option<Request>>,
    deleted: bool,
    /// The number of attempted writes. The search limits this number, because each attempt adds new states.
    tried: u64,
}

/// The limits of the search, and the faults that it includes.
#[derive(Debug, Clone, Copy)]
struct SearchBounds {
    time: u64,
    writes: u64,
    /// How many writes may be attempted without taking effect.
    failed_writes: u64,
    /// A request may still take effect at any time after its sender gave up.
    late: bool,
    /// The Lease may be deleted once.
    deletion: bool,
    /// A holder may release the Lease.
    release: bool,
}

const NO_FAULTS: SearchBounds =
    SearchBounds { time: 3, writes: 2, failed_writes: 1, late: false, deletion: false, release: false };

impl SearchState {
    fn new(times: Times, rules: Rules) -> Self {
        let names = ["a", "b"];
        let released = Content { epoch: Some(0), ..Content::default() };
        Self {
            now: 0,
            register: Register {
                record: Some(ElectionRecord { version: Version("1".into()), content: released }),
                writes: 0,
            },
            candidates: names.iter().map(|name| Candidate::new(*name, times).with_rules(rules)).collect(),
            calls: names.iter().map(|_| Call::None).collect(),
            late: names.iter().map(|_| None).collect(),
            deleted: false,
            tried: 0,
        }
    }

    fn leaders(&self) -> usize {
        self.candidates.iter().filter(|candidate| candidate.leads(Instant(self.now))).count()
    }

    /// Only candidate 0 may make the first write. The candidates are symmetric, so the search misses no case.
    fn may_write(&self, candidate: usize, bounds: SearchBounds) -> bool {
        self.register.writes < bounds.writes
            && self.tried < bounds.writes + bounds.failed_writes
            && (self.register.writes > 0 || candidate == 0)
    }

    fn next(&self, bounds: SearchBounds) -> Vec<Self> {
        let mut worlds = Vec::new();
        let mut push = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            world.candidates.iter_mut().for_each(Candidate::forget_times);
            worlds.push(world);
        };
        if self.now < bounds.time {
            push(&|world| world.now += 1);
        }
        // Delete the Lease only at time 0. A later deletion would add states but no new behaviour.
        if bounds.deletion && !self.deleted && self.leaders() > 0 && self.now == 0 {
            push(&|world| {
                world.deleted = true;
                world.register.record = None;
            });
        }
        for i in 0..self.candidates.len() {
            let now = Instant(self.now);
            if self.late[i].is_some() {
                push(&|world| {
                    let request = world.late[i].take().unwrap();
                    world.register.land(&request);
                });
            }
            match &self.calls[i] {
                Call::None => {
                    if let Next::Ask(request) = self.candidates[i].next(now)
                        && (request == Request::Read || self.may_write(i, bounds))
                    {
                        // A read takes no time here, because the compare-and-swap detects any later change.
                        push(&|world| {
                            if request == Request::Read {
                                let answer = world.register.land(&request);
                                world.candidates[i].answered(&request, now, answer, now);
                            } else {
                                world.tried += 1;
                                world.calls[i] = Call::Sent(request.clone(), now);
                            }
                        });
                    }
                    if bounds.release && self.candidates[i].leads(now) {
                        push(&|world| {
                            if let Some(request) = world.candidates[i].release(now) {
                                world.calls[i] = Call::Sent(request, now);
                            }
                        });
                    }
                }
                Call::Sent(request, started) => {
                    push(&|world| {
                        let answer = world.register.land(request);
                        world.calls[i] = Call::Landed(request.clone(), *started, answer);
                    });
                    push(&|world| {
                        world.calls[i] = Call::None;
                        world.late[i] = (bounds.late && i == 0).then(|| request.clone());
                        world.candidates[i].answered(request, *started, ElectionAnswer::Unknown, now);
                    });
                }
                Call::Landed(request, started, answer) => {
                    for answer in [answer.clone(), ElectionAnswer::Unknown] {
                        push(&|world| {
                            world.calls[i] = Call::None;
                            world.candidates[i].answered(request, *started, answer.clone(), now);
                        });
                    }
                }
            }
        }
        worlds
    }
}

/// Explores all states within the bounds. Returns the number of states, the number of states in which
/// candidate 1 leads, and the first state with two leaders, if any.
fn explore(times: Times, rules: Rules, bounds: SearchBounds) -> (usize, usize, Option<SearchState>) {
    let mut seen = HashSet::new();
    // Store only a 64-bit hash of each state. With so few states, a collision is very unlikely.
    let hash = |world: &SearchState| BuildHasherDefault::<DefaultHasher>::default().hash_one(world);
    let mut taken_over = 0;
    let mut open = vec![SearchState::new(times, rules)];
    while let Some(world) = open.pop() {
        if world.leaders() > 1 {
            return (seen.len(), taken_over, Some(world));
        }
        if world.candidates[1].leads(Instant(world.now)) {
            taken_over += 1;
        }
        for next in world.next(bounds) {
            if seen.insert(hash(&next)) {
                open.push(next);
            }
        }
    }
    (seen.len(), taken_over, None)
}

#[test]
fn no_interleaving_lets_two_lead() {
    let walks = [
        NO_FAULTS,
        SearchBounds { late: true, ..NO_FAULTS },
        SearchBounds { deletion: true, writes: 3, ..NO_FAULTS },
        SearchBounds { release: true, ..NO_FAULTS },
    ];
    for bounds in walks {
        let (worlds, taken_over, violation) = explore(ticks(2, 1), Rules::default(), bounds);
        eprintln!("{worlds} worlds, {taken_over} after a take-over: {bounds:?}");
        assert_eq!(violation, None);
        assert!(worlds > 5_000, "{worlds} worlds are too few to mean anything");
        assert!(taken_over > 0, "a take-over must be possible");
    }
}

/// Tests the search itself: it must find two leaders if the deadline exceeds the TTL or a rule is off.
#[test]
fn the_search_finds_two_leaders_with_unsafe_times_or_rules() {
    let all = Rules::default();
    let broken = [
        (ticks(2, 4), all, NO_FAULTS),
        (ticks(2, 2), all.without(Rule::FromRequest), NO_FAULTS),
        (ticks(2, 1), all.without(Rule::ConflictIsNoSuccess), NO_FAULTS),
        (
            ticks(2, 1),
            all.without(Rule::StopBeforeRelease),
            SearchBounds { release: true, writes: 3, ..NO_FAULTS },
        ),
        (
            ticks(2, 1),
            all.without(Rule::MissingIsUnknown),
            SearchBounds { deletion: true, writes: 3, ..NO_FAULTS },
        ),
    ];
    for (times, rules, bounds) in broken {
        assert!(explore(times, rules, bounds).2.is_some(), "{times:?} {rules:?}");
    }
}
