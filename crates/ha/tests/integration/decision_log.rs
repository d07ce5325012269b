//! Tests that actions appear in the decision log in the same format as in earlier versions.

use ha::{
    Action, Boot, Decision, Epoch, Incarnation, MemberId, MemberName, Names, Purpose, Record, RouteAction,
    ServerAction, StopMode, Swap, Timeline, Upstream, Version,
};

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
    assert_eq!(written, include_str!("../samples/actions.json").trim_end());
}
