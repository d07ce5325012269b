//! Explains why a standby rejects connections (P29).
//!
//! The cause may be an open transaction with more than 64 savepoints. Only the leader can see such a
//! transaction, so the leader names it in that standby's problem text.

use std::collections::BTreeMap;

use ha::{Announcement, Condition, MemberName, View};

use crate::peers::MemberNotes;

/// Whether the sender is a standby that runs but rejects connections. Such a standby announces `Starting`
/// together with its timeline. A server that is merely starting up announces `Starting` too, but without a
/// timeline (P29).
pub(crate) fn rejects_connections(announced: &Announcement) -> bool {
    announced.condition == Condition::Starting && announced.timeline.is_some()
}

/// Adds the `transactions` to the problem of each standby that rejects connections, and returns a warning for
/// each. A standby that rejects them only for a moment reports no problem, so it causes no warning.
pub(crate) fn explain_rejected_connections(
    view: &View,
    transactions: &[String],
    others: &mut BTreeMap<MemberName, MemberNotes>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if transactions.is_empty() {
        return warnings;
    }
    let until = format!(
        "until a transaction with more than 64 savepoints ends on the leader: {}",
        transactions.join(", ")
    );
    for (name, _) in view.peers.iter().filter(|(_, peer)| rejects_connections(&peer.announcement)) {
        if let Some(problem) = others.get_mut(name).and_then(|notes| notes.problem.as_mut()) {
            *problem = format!("{problem}; it does so {until}");
            warnings.push(format!("{name} rejects connections {until}"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn p29_the_leader_names_the_transaction_that_keeps_a_standby_closed() {
        let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(ha::Gate::Open));
        let peer = |number, condition| {
            fixtures::peer(number, |said| {
                (said.condition, said.timeline) = (condition, Some(ha::Timeline(1)));
            })
        };
        view.peers = [peer(1, Condition::Starting), peer(2, Condition::Stopped)].into();
        let notes = MemberNotes { problem: Some("not ready".to_owned()), ..MemberNotes::default() };
        let mut others = view.peers.keys().map(|name| (name.clone(), notes.clone())).collect();
        let warnings = explain_rejected_connections(&view, &["process 42".to_owned()], &mut others);
        let named = others.into_values().map(|notes| notes.problem.unwrap().ends_with("leader: process 42"));
        assert_eq!(named.collect::<Vec<_>>(), [true, false]);
        assert_eq!(warnings.len(), 1);
    }
}
