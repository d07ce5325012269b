//! Computes the actions that a member may take in a state. `ha::decide` is a pure function, so its results
//! are cached. Cache hits are common, because most states differ only in facts that the member does not know.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use ha::{Rules, Settings};

use crate::action::ModelAction;
use crate::bound::Bound;
use crate::knowledge::{Heard, Knowledge, OwnState, PeerState, ServerView};
use crate::member_index::{MemberIndex, PerMember};
use crate::state::{ModelMember, ModelServer, ModelState};

/// A fast hash function. It need not resist collision attacks, because all keys come from the model.
#[derive(Debug, Default)]
struct FastHasher(u64);

impl Hasher for FastHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_ne_bytes(word));
        }
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(u64::from(byte));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_isize(&mut self, word: isize) {
        self.write_u64(word.cast_unsigned() as u64);
    }
}

type MemoTable<K, V> = Mutex<HashMap<K, V, BuildHasherDefault<FastHasher>>>;

#[derive(Debug)]
pub struct Decider {
    rules: Rules,
    settings: Settings,
    /// Turns on a deliberate bug: the agent trusts new standby names as soon as `SHOW` returns them.
    believes_show: bool,
    attempts: u8,
    decisions: MemoTable<Knowledge, Arc<[ModelAction]>>,
    announcements: MemoTable<OwnState, PeerState>,
}

fn get_or_compute<K: Hash + Eq + Clone, V: Clone>(
    cache: &MemoTable<K, V>,
    key: &K,
    compute: impl FnOnce() -> V,
) -> V {
    let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(value) = cache.get(key) {
        return value.clone();
    }
    let value = compute();
    cache.insert(key.clone(), value.clone());
    value
}

impl Decider {
    pub fn new(bound: &Bound) -> Self {
        Self {
            rules: bound.rules,
            settings: bound.settings(),
            believes_show: !bound.world.names_surely_in_force,
            attempts: bound.attempts,
            decisions: Mutex::default(),
            announcements: Mutex::default(),
        }
    }

    pub fn distinct_inputs(&self) -> usize {
        self.decisions.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns the announcement that the member `who` would send to its peers in `state`.
    pub fn announcement(&self, state: &ModelState, who: MemberIndex) -> PeerState {
        let own = self.own_state(state, who);
        get_or_compute(&self.announcements, &own, || {
            Knowledge::announce(own.clone(), self.rules, &self.settings)
        })
    }

    /// Returns every action that `decide` may choose for the member `who` in `state`. From each peer, `who`
    /// may have heard the current announcement, an outdated one, or nothing. All combinations are tried.
    pub fn acts(&self, state: &ModelState, who: MemberIndex, members: usize) -> Vec<ModelAction> {
        let own = self.own_state(state, who);
        if own.seen == ServerView::Starting {
            return Vec::new();
        }
        let mut heard = PerMember(MemberIndex::ALL.map(|_| vec![Heard::Nothing]));
        for other in MemberIndex::first(members).filter(|other| *other != who) {
            let options = heard.of_mut(other);
            options.push(Heard::Now(self.announcement(state, other)));
            options.extend(state.members.of(other).outlived.map(Heard::Report));
        }
        let mut acts = Vec::new();
        for a in heard.of(MemberIndex::A) {
            for b in heard.of(MemberIndex::B) {
                for c in heard.of(MemberIndex::C) {
                    let local = Knowledge { own: own.clone(), heard: PerMember([*a, *b, *c]) };
                    let decided = get_or_compute(&self.decisions, &local, || self.decide(&local));
                    for act in decided.iter() {
                        if !acts.contains(act) {
                            acts.push(act.clone());
                        }
                    }
                }
            }
        }
        acts
    }

    fn decide(&self, local: &Knowledge) -> Arc<[ModelAction]> {
        let decision = local.decide(self.rules, &self.settings);
        decision.actions.iter().filter_map(ModelAction::of).collect()
    }

    fn own_state(&self, state: &ModelState, who: MemberIndex) -> OwnState {
        let member = state.members.of(who);
        let known = state.record_at(member.known).cloned();
        let epoch = known.as_ref().map(|record| record.epoch);
        let last = state
            .record_at(member.last_record)
            .filter(|last| Some(last.epoch) > epoch || last.upgrades.attempts > 0)
            .cloned();
        OwnState {
            who,
            boot: member.boot,
            sealed: member.sealed,
            last_epoch: member.last_epoch,
            last_timeline: member.last_timeline,
            timeline: member.log.timeline(),
            end: member.log.end(),
            seen: self.server_view(state, who, member),
            known,
            last,
            swapping: member.unanswered.is_some(),
            token: member.token,
            unproven: member.unproven,
            to_rewind: member.to_rewind,
            upgrade: member.upgrade,
            attempts: self.attempts,
        }
    }

    fn server_view(&self, state: &ModelState, who: MemberIndex, member: &ModelMember) -> ServerView {
        match member.server {
            ModelServer::Down => ServerView::Down {
                control: member.control,
                was_standby: member.was_standby,
                clean: member.clean,
            },
            ModelServer::Promoting { .. } => ServerView::Starting,
            ModelServer::Standby { upstream } => {
                ServerView::Standby { upstream, streaming: upstream.is_some() && member.streaming() }
            }
            ModelServer::Primary(primary) => {
                let names = match primary.next {
                    None => Some(primary.names),
                    Some(next) if self.believes_show => Some(next),
                    Some(_) => None,
                };
                let senders = PerMember::from_fn(|standby| {
                    let stream = state.members.of(standby).stream;
                    stream.filter(|stream| stream.from == who).map(|stream| stream.replied)
                });
                ServerView::Primary {
                    first: primary.first,
                    names,
                    since: primary.since,
                    open: primary.open,
                    senders,
                }
            }
        }
    }
}
