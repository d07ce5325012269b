//! Links between members, each direction separately, and links to the API server.

use crate::dice::Dice;

/// One direction of a link.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    /// False while the link is cut.
    pub up: bool,
    /// Lost announcements in a thousand, besides those of the whole network.
    pub loss: u64,
    /// Announcements that come twice, in a thousand, besides those of the whole network.
    pub twice: u64,
    /// Milliseconds more than usual, at most.
    pub delay: u64,
}

/// A link without a fault.
const WHOLE: Link = Link { up: true, loss: 0, twice: 0, delay: 0 };

/// The state of all links.
#[derive(Debug)]
pub struct Network {
    /// `links[from][to]`.
    links: Vec<Vec<Link>>,
    /// Each member's way to the API server, both directions.
    pub api: Vec<bool>,
    /// Lost announcements in a thousand.
    pub loss: u64,
    /// Announcements that come twice, in a thousand.
    pub twice: u64,
    /// Usual delay in milliseconds, at most.
    pub delay: u64,
}

impl Network {
    /// A network of `n` members with all links up.
    pub fn new(n: usize, dice: &mut Dice) -> Self {
        let loss = if dice.permille(300) { dice.between(0, 200) } else { 0 };
        let twice = if dice.permille(300) { dice.between(0, 100) } else { 0 };
        let delay = if dice.permille(200) { dice.between(20, 150) } else { dice.between(1, 5) };
        Self { links: vec![vec![WHOLE; n]; n], api: vec![true; n], loss, twice, delay }
    }

    pub fn link(&self, from: usize, to: usize) -> Link {
        self.links.get(from).and_then(|row| row.get(to)).copied().unwrap_or(WHOLE)
    }

    pub fn link_mut(&mut self, from: usize, to: usize) -> Option<&mut Link> {
        self.links.get_mut(from).and_then(|row| row.get_mut(to))
    }

    /// Whether a message passes now.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        from == to || self.link(from, to).up
    }

    /// Cuts all links to and from this member, or restores them if `up` is set.
    pub fn isolate(&mut self, m: usize, up: bool) {
        for other in 0..self.links.len() {
            for (from, to) in [(m, other), (other, m)] {
                if let Some(link) = self.link_mut(from, to) {
                    *link = Link { up, ..WHOLE };
                }
            }
        }
    }

    /// Adds a member that has the same links as this one.
    pub fn grow(&mut self, like: usize) {
        for row in &mut self.links {
            row.push(row.get(like).copied().unwrap_or(WHOLE));
        }
        self.links.push(self.links.get(like).cloned().unwrap_or_default());
        self.api.push(self.api.get(like).copied().unwrap_or(true));
    }

    /// Restores all links. The network-wide loss and delay stay.
    pub fn mend(&mut self) {
        for row in &mut self.links {
            row.fill(WHOLE);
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
