//! Decision logs that earlier versions wrote stay readable, and later ones look the same.

use ha::decision_log::{ReadLine, Replay};
use ha::{
    Action, Boot, Decision, Epoch, Incarnation, MemberId, MemberName, Names, Purpose, Record, RouteAction,
    ServerAction, StopMode, Swap, Timeline, Upstream, Version,
};
use serde_json::Value;

#[test]
fn an_older_log_replays_to_the_same_decisions() {
    let mut replay = Replay::default();
    let mut acted = 0;
    for line in include_str!("samples/decisions.jsonl").lines() {
        let line: ReadLine<Value> = serde_json::from_str(line).unwrap();
        if let Some((now, then)) = replay.apply_line(line) {
            assert_eq!(serde_json::to_value(&now).unwrap(), then);
            acted += now.actions.len();
        }
    }
    assert_eq!(acted, 11, "a clone, an election and a promotion are in it");
}

#[test]
fn every_action_is_written_as_before() {
    let member = MemberId { name: MemberName("pg-1".into()), incarnation: Incarnation(1) };
    let record = Record { epoch: Epoch(3), timeline: Timeline(2), ..Record::uninitialised("cluster") };
    let swap = Swap { expect: Version("7".into()), record: Box::new(record), purpose: Purpose::LeadOn };
    let fence = swap.clone().won(Version("8".into()));
    let from =
        Upstream { member: member.clone(), boot: Boot(5), address: "192.0.2.1".into(), epoch: Epoch(3) };
    let names = Names::Quorum { members: [Incarnation(1)].into(), acks: 1 };
    let actions: Vec<Action> = vec![
        ServerAction::Initialise.into(),
        ServerAction::WipeUnrecorded.into(),
        ServerAction::Clone { from: from.clone() }.into(),
        ServerAction::Rewind { from: from.clone() }.into(),
        ServerAction::Reclone { from: from.clone(), diverged: true }.into(),
        ServerAction::StartStandby.into(),
        ServerAction::StartPrimary { fence: fence.clone(), names: names.clone() }.into(),
        ServerAction::Follow { upstream: from }.into(),
        ServerAction::Stop { mode: StopMode::Fast }.into(),
        ServerAction::Seal { below: Epoch(4) }.into(),
        swap.into(),
        ServerAction::Promote { fence, timeline: Timeline(2), names: names.clone() }.into(),
        ServerAction::SetNames { names }.into(),
        ServerAction::Prepare { members: [member].into() }.into(),
        ServerAction::Provision.into(),
        ServerAction::OpenGate.into(),
        RouteAction::Publish { epoch: Epoch(3) }.into(),
        RouteAction::Retract.into(),
    ];
    let written = serde_json::to_string(&Decision { actions, ..Decision::default() }).unwrap();
    assert_eq!(written, include_str!("samples/actions.json").trim_end());
}
