//! Models the end of a clone or a rewind, which copies another member's data.

use ha::Upstream;

use crate::member::Member;
use crate::world::World;

impl World {
    pub fn copy_done(&mut self, m: usize, from: &Upstream, rewinds: bool) {
        let p = self.members.iter().position(|other| other.name == from.member.name);
        let Some(p) = p.filter(|p| *p != m && self.net.passes(m, *p) && self.net.passes(*p, m)) else {
            return;
        };
        let fails = self.dice.permille(60);
        let Some(other) = self.members.get(p) else { return };
        let same_life = other.pod.as_ref().is_some_and(|pod| pod.boot == from.boot);
        let (Some(_), Some(source), true) = (other.primary(), other.data.clone(), same_life) else { return };
        let system = other.promise.system_identifier;
        if fails {
            self.copy_failed_at = self.now;
            self.say(|| format!("pg-{m} copy from pg-{p} fails"));
            // If an electorate may need this member, pretend that a rewind failed before it changed anything.
            // A rewind that fails halfway destroys the member's data. Without this exception, the simulator
            // could destroy so many copies that the cluster could not recover without a human.
            let id = self.members.get(m).map(Member::id);
            let needed = self.api.record.electorates.iter().any(|electorate| {
                electorate.members.is_empty() || id.as_ref().is_some_and(|id| electorate.members.contains(id))
            });
            if let Some(member) = self.members.get_mut(m).filter(|member| needed && member.data.is_some()) {
                member.promise.rewinding = false;
                if let Some(data) = &mut member.data {
                    data.torn = false;
                }
            }
            return;
        }
        let mut clone = (!rewinds).then(|| source.clone().cloned());
        if let Some(clone) = &mut clone {
            let whole = clone.clone();
            self.restore_instead(m, clone);
            self.judge_restored(m, &whole, clone);
        }
        let Some(member) = self.members.get_mut(m) else { return };
        if member.pod.as_ref().is_some_and(|pod| pod.major != source.major) {
            self.report_violation(format!("S2: pg-{m} copies from pg-{p}, which has another major"));
            return;
        }
        if rewinds {
            let Some(data) = &mut member.data else { return };
            data.rewind_to(&source);
            (data.torn, data.readable_end, member.promise.wrote) = (false, None, None);
            member.promise.rewinding = false;
            let more = data.consistent_at > data.wal.end() || data.unstartable;
            member.promise.catching_up = more.then(|| source.wal.timeline());
        } else {
            member.data = clone;
            member.promise.system_identifier = system;
            member.promise.bootstrap = ha::Bootstrap::Member;
            member.promise.forget_copy();
        }
        let end = member.data.as_ref().map_or(0, |data| data.wal.end());
        self.say(|| format!("pg-{m} now holds pg-{p}'s log up to {end}"));
    }
}
