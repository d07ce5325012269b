//! Major upgrades from system `OLD` on version 17 to system `NEW` on 18. The model checker covers the orders of
//! steps, so these tests are mostly about what it lacks: time, asynchronous mode, and passive members.

use super::*;
use crate::settings::Forced;
use crate::upgrade::{
    AttemptStep, ConvertedCopy, GiveUp, Upgrade, UpgradeNews, UpgradeOffer, UpgradeProgress,
};

const OLD: u64 = 70;
const NEW: u64 = 80;
const ATTEMPT: Upgrade = Upgrade { major: 18, system_identifier: NEW, max_pause_millis: 20_000, run: None };
const COPY: ConvertedCopy = ConvertedCopy { major: 18, system_identifier: NEW };
const STOP: Position = Position { timeline: Timeline(1), lsn: Lsn(100) };
const PACKED: AttemptStep = AttemptStep::Packed { checkpoint: STOP, end: Lsn(900) };
const CONVERTED: UpgradeNews = UpgradeNews { next_major: None, progress: None, converted: Some(NEW) };

type Change = fn(&mut View);

fn news(step: AttemptStep) -> UpgradeNews {
    UpgradeNews { progress: Some(UpgradeProgress { system_identifier: NEW, step }), ..UpgradeNews::default() }
}

fn old() -> Record {
    Record { system_identifier: Some(OLD), ..record() }
}

fn begun() -> Record {
    Record { upgrade: Some(Box::new(ATTEMPT)), ..old() }
}

fn committed() -> Record {
    *swap(&leader_decides(&packed(begun()))).expect("the commit").record.clone()
}

/// A member of the old version that has stored `record`.
fn member(n: u64, record: Record, postgres: Postgres) -> View {
    let mut view = view(n, record.clone(), postgres);
    (view.promise.system_identifier, view.promise.last_record) = (Some(OLD), Some(record));
    (view.upgrade.major, view.upgrade.wanted) = (Some(17), Some(18));
    view
}

fn adopted(n: u64, postgres: Postgres) -> View {
    let mut view = member(n, committed(), postgres);
    view.promise.adopt(NEW);
    view.upgrade.major = Some(18);
    view
}

/// The leader, when all members are converted.
fn packed(record: Record) -> View {
    let mut view = member(0, record, crashed_primary(0));
    (view.upgrade.progress, view.upgrade.converted) = (news(PACKED).progress, Some(COPY));
    view.upgrade.needs_revert = true;
    for n in [1, 2] {
        hear(&mut view, Announcement { upgrade: CONVERTED, ..sent_by(n) });
    }
    view
}

fn leaders_memory() -> Memory {
    Memory::default().having_begun(Some(NEW))
}

fn leader_decides(view: &View) -> Decision {
    decide(&mut leaders_memory(), view, NOW)
}

/// Decides this many seconds after `NOW`, having just heard all peers.
fn decide_after(seconds: u64, memory: &mut Memory, view: &View) -> Decision {
    let (mut view, now) = (view.clone(), NOW.after(Duration::from_secs(seconds)));
    for peer in view.peers.values_mut() {
        peer.heard_at = now;
    }
    decide(memory, &view, now)
}

fn purpose(decision: &Decision) -> Option<Purpose> {
    swap(decision).map(|swap| swap.purpose)
}

#[test]
fn an_attempt_begins_once_and_only_at_rest() {
    let begins = |change: Change| {
        let mut view = member(0, old(), running_primary(&[(1, 100), (2, 100)], Gate::Open));
        view.upgrade.offer = Some(UpgradeOffer { digest: "a".into(), upgrade: ATTEMPT });
        hear(&mut view, sent_by(1));
        hear(&mut view, sent_by(2));
        change(&mut view);
        purpose(&first_decision(&view)) == Some(Purpose::BeginUpgrade)
    };
    assert!(begins(|_| {}));
    assert!(!begins(|view| view.record = known(Record { attempted_upgrade: Some("a".into()), ..old() })));
    assert!(!begins(|view| view.settings.electable.extend([id(3).name])));
    assert!(!begins(|view| view.settings.paused = true));
    assert!(!begins(|view| (view.terminating, view.checkpoints_pending) = (true, true)));
    assert!(!begins(|view| view.upgrade.converted = Some(COPY)));
}

#[test]
fn a_restarted_agent_ends_the_attempt_without_stopping_its_primary() {
    let view = member(0, begun(), running_primary(&[(1, 100)], Gate::Open));
    let stop = Action::from(ServerAction::StopForUpgrade { system_identifier: NEW });
    assert!(leader_decides(&view).actions.contains(&stop));
    let decision = first_decision(&view);
    assert!(!decision.actions.contains(&stop));
    let next = &swap(&decision).unwrap().record;
    assert_eq!((next.epoch, &next.upgrade), (Epoch(2), &None));
}

#[test]
fn an_asynchronous_commit_needs_all_electable_members_and_moves_the_written_position() {
    let electorates = vec![electorate(0, &[], 0)];
    let mut view =
        packed(Record { lease_millis: Some(15_000), written: Some(Lsn(90)), electorates, ..begun() });
    assert_eq!(swap(&leader_decides(&view)).unwrap().record.written, Some(Lsn(900)));
    peer_mut(&mut view, 2).announcement.upgrade.converted = Some(NEW + 1);
    assert_eq!(leader_decides(&view).actions, []);
}

#[test]
fn the_commit_waits_briefly_for_a_reporting_member() {
    let (mut view, mut memory) = (packed(begun()), leaders_memory());
    let upgrade = news(AttemptStep::Proven { checkpoint: STOP });
    hear(&mut view, Announcement { passive: true, upgrade, ..sent_by(3) });
    assert_eq!(purpose(&decide_after(0, &mut memory, &view)), None);
    assert_eq!(purpose(&decide_after(3, &mut memory, &view)), Some(Purpose::CommitUpgrade));
    peer_mut(&mut view, 3).announcement.upgrade = news(AttemptStep::Failed);
    assert_eq!(purpose(&leader_decides(&view)), Some(Purpose::CommitUpgrade));
}

#[test]
fn a_leader_that_has_given_up_never_commits() {
    let cases: [(Change, u64, GiveUp); 5] = [
        (|view| view.terminating = true, 0, GiveUp::Terminating),
        (|view| view.upgrade.wanted = None, 0, GiveUp::Cancelled),
        (|view| view.upgrade.progress = news(AttemptStep::Failed).progress, 0, GiveUp::StepFailed),
        (
            |view| peer_mut(view, 2).announcement.upgrade = news(AttemptStep::Failed),
            0,
            GiveUp::MemberFailed { member: id(2).name },
        ),
        (
            |view| peer_mut(view, 2).announcement.member.incarnation = Incarnation(9),
            20,
            GiveUp::TooSlow { unconverted: vec![id(2).name] },
        ),
    ];
    for (change, seconds, cause) in cases {
        let (mut view, mut memory) = (packed(begun()), leaders_memory());
        change(&mut view);
        assert_eq!(purpose(&decide_after(0, &mut memory, &view)), None);
        assert!(
            decide_after(seconds, &mut memory, &view).because.contains(&Reason::UpgradeGivenUp { cause })
        );
        assert_eq!(
            decide_after(seconds, &mut memory, &packed(begun())).actions,
            [ServerAction::Revert.into()]
        );
    }
}

#[test]
fn standbys_bear_with_the_stopped_leader_for_the_pause_and_ten_seconds() {
    let (mut view, mut memory) = (member(1, begun(), standby(None, Some(upstream(0, 1)))), Memory::default());
    hear(&mut view, Announcement { condition: Condition::Stopped, ..sent_by(0) });
    let suspects = [0, 29, 32].map(|seconds| decide_after(seconds, &mut memory, &view).suspects.is_some());
    assert_eq!(suspects, [false, false, true]);
}

#[test]
fn a_standby_links_only_with_the_proof_and_the_stored_attempt() {
    let mut view = member(1, begun(), standby(None, Some(upstream(0, 1))));
    view.role = Role::Reporting;
    hear(&mut view, Announcement { upgrade: news(PACKED), ..sent_by(0) });
    view.upgrade.progress = news(AttemptStep::Proven { checkpoint: at(2, 100) }).progress;
    assert_eq!(
        first_decision(&view).actions,
        [ServerAction::Prove { system_identifier: NEW, checkpoint: STOP }.into()]
    );
    view.upgrade.progress = news(AttemptStep::Proven { checkpoint: STOP }).progress;
    assert_eq!(
        first_decision(&view).actions,
        [ServerAction::Link { system_identifier: NEW, from: upstream(0, 1) }.into()]
    );
    view.promise.last_record = Some(old());
    assert_eq!(first_decision(&view).actions, []);
}

#[test]
fn s6_a_converted_copy_stays_until_a_later_term_is_stored() {
    let mut view = member(1, Record { epoch: Epoch(2), ..old() }, standby(None, Some(upstream(0, 2))));
    view.upgrade.converted = Some(COPY);
    assert_eq!(first_decision(&view).actions, [ServerAction::DiscardConversion.into()]);
    view.promise.last_record = Some(begun());
    assert_eq!(first_decision(&view).actions, []);
}

#[test]
fn new_programs_do_nothing_without_the_commit() {
    let mut view = packed(begun());
    view.upgrade.major = Some(18);
    assert_eq!(first_decision(&view).actions, []);
    view.record = known(committed());
    assert_eq!(first_decision(&view).actions, [], "it is not stored");
    view.promise.last_record = Some(committed());
    assert_eq!(first_decision(&view).actions, [ServerAction::Adopt { system_identifier: NEW }.into()]);
}

#[test]
fn after_the_commit_the_leader_goes_first() {
    let leader = View { boot: Boot(9), ..adopted(0, crashed_primary(1)) };
    let decision = first_decision(&leader);
    assert_eq!((purpose(&decision), decision.released), (Some(Purpose::LeadOn), false));

    let (mut view, mut memory) = (adopted(1, standby(Some(at(1, 900)), None)), Memory::default());
    hear(&mut view, Announcement::compose(&leader, &decision, "", NOW));
    let suspects = [0, 9, 10].map(|seconds| decide_after(seconds, &mut memory, &view).suspects.is_some());
    assert_eq!(suspects, [false, false, true]);
}

#[test]
fn positions_of_another_system_count_for_nothing() {
    for (system_identifier, wins) in [(Some(NEW), true), (Some(OLD), false), (None, false)] {
        let mut view = adopted(1, standby(Some(at(1, 900)), None));
        view.promise.sealed_below = Epoch(3);
        let report = Some(SealReport { sealed_below: Epoch(3), position: STOP });
        hear(&mut view, Announcement { system_identifier, report, sealed_below: Epoch(3), ..sent_by(2) });
        assert_eq!(swap(&decide_late(&view)).is_some(), wins, "{system_identifier:?}");
    }
}

#[test]
fn a_former_copy_stops_and_is_not_promoted_by_force() {
    let cases = [
        (running_primary(&[], Gate::Open), vec![STOP_IMMEDIATE]),
        (standby(Some(STOP), None), vec![STOP_FAST]),
        (crashed_primary(1), vec![]),
    ];
    for (postgres, expected) in cases {
        let mut view = member(1, committed(), postgres);
        view.settings.forced = Some(Forced { member: id(1).name, epoch: Epoch(2) });
        assert_eq!(decide_late(&view).actions, expected);
    }
}

#[test]
fn m6_a_shadow_is_cloned_anew_unless_it_is_held() {
    let actions = |held, major, fence_xid| {
        let record = Record { epoch: Epoch(3), fence_xid, ..committed() };
        let mut view = View { role: Role::Shadow, held, ..member(3, record, crashed_primary(1)) };
        view.upgrade.major = Some(major);
        let new = |n| Announcement { system_identifier: Some(NEW), ..sent_by(n) };
        hear(&mut view, Announcement { leads: Some(Epoch(3)), rewind_source: true, ..new(0) });
        hear(&mut view, Announcement { streams_from: Some(id(0)), ..new(1) });
        first_decision(&view).actions
    };
    assert_eq!(actions(true, 17, Some(9)), [START_STANDBY]);
    assert_eq!(actions(true, 18, Some(9)), []);
    assert_eq!(actions(false, 17, Some(9)), []);
    assert_eq!(actions(false, 18, None), []);
    assert_eq!(
        actions(false, 18, Some(9)),
        [ServerAction::Reclone { from: upstream(0, 3), diverged: false }.into()]
    );
}
