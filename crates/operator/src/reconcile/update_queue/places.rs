//! Counts the places that are taken, and offers the free ones.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::standing::Standing;
use crate::dereference::choices::Turn;

const USUAL_TERM: SignedDuration = SignedDuration::from_mins(30);
const STUCK_TERM: SignedDuration = SignedDuration::from_hours(24);
const OFFER_TERM: SignedDuration = SignedDuration::from_mins(1);
/// The remaining clusters count as unreadable once no further one has been read for this long.
const PATIENCE: SignedDuration = SignedDuration::from_mins(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ClusterId {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

struct Entry {
    standing: Standing,
    offered_at: Option<Timestamp>,
    /// How many places the cluster has left unused. Each puts it behind the others.
    passes: u32,
}

#[derive(Default)]
pub(super) struct Places {
    count: usize,
    clusters: BTreeMap<ClusterId, Entry>,
    to_wake: BTreeSet<ClusterId>,
    missing_lists: usize,
    /// These may have a place from an earlier operator, or rank first.
    unread: BTreeSet<ClusterId>,
    last_read: Timestamp,
}

impl Places {
    pub(super) fn new(count: usize) -> Self {
        Self { count, ..Self::default() }
    }

    pub(super) fn await_list(&mut self) {
        self.missing_lists += 1;
    }

    pub(super) fn expect(&mut self, listed: Vec<ClusterId>, now: Timestamp) {
        self.unread.extend(listed.into_iter().filter(|id| !self.clusters.contains_key(id)));
        (self.missing_lists, self.last_read) = (self.missing_lists.saturating_sub(1), now);
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&ClusterId) -> bool) {
        self.clusters.retain(|id, _| exists(id));
    }

    pub(super) fn ask(&mut self, id: ClusterId, standing: Standing, now: Timestamp) -> Turn {
        if self.unread.remove(&id) {
            self.last_read = now;
        }
        let entry = self.clusters.entry(id).or_insert(Entry {
            standing: Standing::Outside,
            offered_at: None,
            passes: 0,
        });
        let standing = match (standing, entry.offered_at.take()) {
            (Standing::Waiting { image, .. }, Some(_)) => Standing::granted(image, now),
            (standing, _) => standing,
        };
        if let (Standing::Placed { .. }, Standing::Waiting { .. }) = (&entry.standing, &standing) {
            entry.passes += 1;
        }
        entry.standing = standing.clone();
        let is_blocking = blocked_image(&standing, now).is_some_and(|image| !self.is_proven(image));
        match standing {
            Standing::Outside => Turn::default(),
            Standing::Waiting { .. } => Turn { is_queued: true, ..Turn::default() },
            Standing::Placed { place, .. } => Turn { place: Some(place), is_queued: false, is_blocking },
        }
    }

    pub(super) fn take_wakeups(
        &mut self,
        is_wanted: impl Fn(&ClusterId) -> bool,
        now: Timestamp,
    ) -> Vec<ClusterId> {
        for entry in self.clusters.values_mut() {
            entry.passes +=
                u32::from(entry.offered_at.take_if(|at| now.duration_since(*at) >= OFFER_TERM).is_some());
        }
        if self.missing_lists == 0
            && (self.unread.is_empty() || now.duration_since(self.last_read) >= PATIENCE)
        {
            while let Some(id) = self.next(now) {
                self.clusters.entry(id.clone()).and_modify(|entry| entry.offered_at = Some(now));
                self.to_wake.insert(id);
            }
        }
        let due = self.to_wake.iter().filter(|id| is_wanted(id)).cloned().collect();
        self.to_wake.retain(|id| !is_wanted(id));
        due
    }

    /// The best waiting cluster for whose image a place is free.
    fn next(&self, now: Timestamp) -> Option<ClusterId> {
        let mut has_room = BTreeMap::new();
        let waiting = self.clusters.iter().filter_map(|(id, entry)| {
            let Standing::Waiting { image, rank } = &entry.standing else { return None };
            let has_room = *has_room.entry(image).or_insert_with(|| self.taken(image, now) < self.count);
            (has_room && entry.offered_at.is_none()).then_some((entry.passes, rank, id))
        });
        waiting.min().map(|(.., id)| id.clone())
    }

    fn taken(&self, image: &str, now: Timestamp) -> usize {
        let is_doubtful = !self.is_proven(image);
        let takes = |entry: &&Entry| {
            entry.offered_at.is_some()
                || (is_doubtful && blocked_image(&entry.standing, now) == Some(image))
                || matches!(&entry.standing, Standing::Placed { place, .. }
                    if !place.is_reached && now.duration_since(place.granted_at) < USUAL_TERM)
        };
        self.clusters.values().filter(takes).count()
    }

    fn is_proven(&self, image: &str) -> bool {
        let mut all = self.clusters.values().map(|entry| &entry.standing);
        all.any(|it| matches!(it, Standing::Placed { place, .. } if place.is_reached && place.image == image))
    }
}

/// The image of a roll-out that is stuck beyond the usual term of its place.
fn blocked_image(standing: &Standing, now: Timestamp) -> Option<&str> {
    let Standing::Placed { place, is_stuck: true } = standing else { return None };
    (USUAL_TERM..STUCK_TERM).contains(&now.duration_since(place.granted_at)).then_some(&place.image)
}

#[cfg(test)]
mod tests {
    use super::super::standing::Rank;
    use super::*;
    use crate::dereference::choices::Place;

    fn id(name: &str) -> ClusterId {
        ClusterId { namespace: String::new(), name: name.to_owned(), uid: name.to_owned() }
    }

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn waiting(image: &str, is_fragile: bool) -> Standing {
        Standing::Waiting { image: image.to_owned(), rank: Rank { is_fragile, ..Rank::default() } }
    }

    #[test]
    fn all_clusters_are_ranked_first_and_an_unused_place_passes_on() {
        let mut places = Places::new(1);
        places.expect(vec![id("alone"), id("healthy")], at(0));
        assert!(places.ask(id("alone"), waiting("new", true), at(0)).is_queued);
        assert_eq!(places.take_wakeups(|_| true, at(0)), []);
        places.ask(id("healthy"), waiting("new", false), at(0));
        assert_eq!(places.take_wakeups(|_| true, at(0)), [id("healthy")]);
        assert_eq!(places.take_wakeups(|_| true, at(1)), [id("alone")]);
        assert!(places.ask(id("healthy"), waiting("new", false), at(1)).is_queued);
        assert!(places.ask(id("alone"), waiting("new", true), at(1)).place.is_some());
    }

    #[test]
    fn a_stuck_roll_out_blocks_only_its_unproven_image_for_a_day() {
        let holder = |is_reached, is_stuck| Standing::Placed {
            place: Place { image: "new".into(), granted_at: at(0), is_reached },
            is_stuck,
        };
        for (is_stuck, other, image, free_at) in [
            (false, Standing::Outside, "new", 30),
            (true, Standing::Outside, "new", 24 * 60),
            (true, Standing::Outside, "other", 30),
            (true, holder(true, false), "new", 30),
        ] {
            let mut places = Places::new(1);
            for (name, standing) in
                [("first", holder(false, is_stuck)), ("other", other), ("next", waiting(image, false))]
            {
                places.ask(id(name), standing, at(0));
            }
            assert_eq!(places.take_wakeups(|_| true, at(free_at - 1)), []);
            assert_eq!(places.take_wakeups(|_| true, at(free_at)), [id("next")]);
        }
    }
}
