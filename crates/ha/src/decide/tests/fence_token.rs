//! Tests of the fence token: it may arrive late, it is used once, and a seal voids it (§4 steps 6 and 7, I2).

use super::*;

/// The view of a member that has just won epoch 2, and its agent's `Memory`, which holds the fence token.
fn winner() -> (View, Memory) {
    let before = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    let won = swap(&decide_late(&before)).expect("wins").clone();
    let view = View { record: known((*won.record).clone()), ..before };
    let mut memory = Memory::default();
    memory.won(won.won(Version("8".into())));
    (view, memory)
}

#[test]
fn i2_a_proof_is_void_once_the_winner_has_sealed_against_its_epoch() {
    let late = |sealed_below| {
        let (mut view, mut memory) = winner();
        view.promise.sealed_below = sealed_below;
        decide(&mut memory, &view, NOW).actions
    };
    assert!(matches!(
        &late(Epoch(2))[..],
        [Action::Server(ServerAction::Promote { timeline: Timeline(2), .. })]
    ));
    assert!(
        !late(Epoch(3)).iter().any(|action| matches!(action, Action::Server(ServerAction::Promote { .. })))
    );
}

#[test]
fn a_winner_that_hears_of_its_win_before_the_answer_waits_for_its_proof() {
    let unanswered = View { swapping: true, ..winner().0 };
    let early = decide_late(&unanswered);
    assert!(early.actions.is_empty() && !early.released, "{early:?}");
    // The response to the winner's swap is lost. Without a fence token, the member needs another election.
    let lost = decide_late(&View { swapping: false, ..unanswered });
    assert!(lost.released && lost.suspects == Some(Epoch(2)), "{lost:?}");
}

#[test]
fn a_winner_releases_its_term_only_when_its_promotion_has_failed() {
    let (view, mut memory) = winner();
    assert!(matches!(
        &decide(&mut memory, &view, NOW).actions[..],
        [Action::Server(ServerAction::Promote { .. })]
    ));
    let under_way = decide(&mut memory, &View { promoting: true, ..view.clone() }, NOW);
    assert!(!under_way.released && under_way.suspects.is_none(), "{under_way:?}");
    // The promotion failed and the token is used up. The peers cannot know that, so the winner tells them.
    let failed = decide(&mut memory, &view, NOW);
    assert!(failed.released && failed.suspects == Some(Epoch(2)), "{failed:?}");
}

#[test]
fn a1_a_leader_that_hears_of_its_new_term_before_the_answer_does_not_call_it_over() {
    let raised = Record { epoch: Epoch(2), lease_millis: Some(15_000), ..record() };
    let view = View { swapping: true, ..view(0, raised, crashed_primary(1)) };
    let mut memory = Memory { led: Some(Epoch(1)), ..Memory::default() };
    assert!(!decide(&mut memory, &view, NOW).released, "it may lead in epoch 2 a moment later");
    // The response to the swap that raised the epoch is lost.
    assert!(decide(&mut memory, &View { swapping: false, ..view }, NOW).released);
}
