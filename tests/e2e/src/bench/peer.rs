//! Names the systems that the failover benchmark can measure.

use super::patroni::{Fastest, Recommended, Setting as _};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Peer {
    Checkout,
    /// Matriarch at another git revision.
    Revision(String),
    Plain,
    PatroniRecommended,
    PatroniFastest,
}

impl Peer {
    /// The checkout comes first, and no peer twice.
    pub(crate) fn list(names: &[String]) -> Vec<Self> {
        let chosen = names.iter().flat_map(|name| match name.as_str() {
            "matriarch" => vec![],
            "plain" => vec![Self::Plain],
            "patroni" => vec![Self::PatroniRecommended, Self::PatroniFastest],
            Recommended::PEER => vec![Self::PatroniRecommended],
            Fastest::PEER => vec![Self::PatroniFastest],
            _ => vec![Self::Revision(name.clone())],
        });
        let mut peers = vec![Self::Checkout];
        for peer in chosen {
            if !peers.contains(&peer) {
                peers.push(peer);
            }
        }
        peers
    }

    /// The name in results and tables.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Checkout => "matriarch",
            Self::Revision(revision) => revision,
            Self::Plain => "plain",
            Self::PatroniRecommended => Recommended::PEER,
            Self::PatroniFastest => Fastest::PEER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_is_measured_once() {
        let peers = Peer::list(&["ac912a30", "matriarch", "patroni-fastest", "patroni"].map(str::to_owned));
        let names: Vec<_> = peers.iter().map(Peer::name).collect();
        assert_eq!(names, ["matriarch", "ac912a30", "patroni-fastest", "patroni-recommended"]);
    }
}
