//! The simulated network: the links between members, and each member's link to the API server.

use crate::dice::Dice;

/// One direction of a link.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    pub up: bool,
    /// Per mille of announcements (messages between agents) that are lost, on top of `Network::loss`.
    pub loss: u64,
    /// Per mille of announcements that are duplicated, on top of `Network::twice`.
    pub twice: u64,
    /// The maximum extra delay in milliseconds.
    pub delay: u64,
}

const HEALTHY: Link = Link { up: true, loss: 0, twice: 0, delay: 0 };

#[derive(Debug)]
pub struct Network {
    /// `links[from][to]`.
    links: Vec<Vec<Link>>,
    /// For each member, whether its link to the API server is up. One flag covers both directions.
    api: Vec<bool>,
    /// Per mille of announcements that are lost.
    pub loss: u64,
    /// Per mille of announcements that are duplicated.
    pub twice: u64,
    /// The maximum delay in milliseconds on every link, before the link's extra delay is added.
    pub delay: u64,
}

impl Network {
    pub fn new(n: usize, dice: &mut Dice) -> Self {
        let loss = if dice.permille(300) { dice.between(0, 200) } else { 0 };
        let twice = if dice.permille(300) { dice.between(0, 100) } else { 0 };
        let delay = if dice.permille(200) { dice.between(20, 150) } else { dice.between(1, 5) };
        Self { links: vec![vec![HEALTHY; n]; n], api: vec![true; n], loss, twice, delay }
    }

    pub fn link(&self, from: usize, to: usize) -> Link {
        self.links.get(from).and_then(|row| row.get(to)).copied().unwrap_or(HEALTHY)
    }

    pub fn link_mut(&mut self, from: usize, to: usize) -> Option<&mut Link> {
        self.links.get_mut(from).and_then(|row| row.get_mut(to))
    }

    pub fn cut(&mut self, from: usize, to: usize) {
        if let Some(link) = self.link_mut(from, to) {
            link.up = false;
        }
    }

    pub fn cut_both(&mut self, one: usize, other: usize) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub fn reaches_api(&self, m: usize) -> bool {
        self.api.get(m).copied().unwrap_or(false)
    }

    pub fn set_api(&mut self, m: usize, up: bool) {
        if let Some(link) = self.api.get_mut(m) {
            *link = up;
        }
    }

    pub fn passes(&self, from: usize, to: usize) -> bool {
        from == to || self.link(from, to).up
    }

    /// Cuts all links between `m` and the other members, or restores them if `up` is set.
    pub fn isolate(&mut self, m: usize, up: bool) {
        for other in 0..self.links.len() {
            for (from, to) in [(m, other), (other, m)] {
                if let Some(link) = self.link_mut(from, to) {
                    *link = Link { up, ..HEALTHY };
                }
            }
        }
    }

    /// Adds a member that has the same links as member `like`.
    pub fn grow(&mut self, like: usize) {
        for row in &mut self.links {
            row.push(row.get(like).copied().unwrap_or(HEALTHY));
        }
        self.links.push(self.links.get(like).cloned().unwrap_or_default());
        self.api.push(self.api.get(like).copied().unwrap_or(true));
    }

    /// Restores all links. The network-wide loss and delay stay.
    pub fn mend(&mut self) {
        for row in &mut self.links {
            row.fill(HEALTHY);
        }
        self.api.fill(true);
    }

    /// Restores all links, ends the network-wide loss and duplication, and limits the delay.
    pub fn heal(&mut self) {
        self.mend();
        self.loss = 0;
        self.twice = 0;
        self.delay = self.delay.min(20);
    }
}
