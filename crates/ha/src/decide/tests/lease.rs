//! Asynchronous mode: from when a lease gives authority (§5).

use super::*;

const LEASE: Duration = Duration::from_secs(15);

/// The record of an asynchronous term led by `pg-0`.
fn leads_record() -> Record {
    let electorates = vec![electorate(0, &[], 0)];
    Record { lease_millis: Some(15_000), written: Some(Lsn(90)), electorates, ..record() }
}

/// `pg-0` leads by a lease, and its gate is open.
fn leads() -> View {
    let postgres = Postgres::Primary(Box::new(Primary {
        timeline: Timeline(1),
        control_timeline: Timeline(1),
        gate: Gate::Open,
        names: Names::Alone,
        flushed: Lsn(100),
        first_record: Lsn(50),
        fence_xid: Some(3),
        walsenders: BTreeMap::new(),
        prepared: BTreeSet::new(),
        provisioned: true,
        wal_begins: None,
    }));
    let mut view = view(0, leads_record(), postgres);
    view.settings.mode = crate::settings::DurabilityMode::Async;
    view.route = Route::Here { epoch: Epoch(1) };
    view
}

fn renewal(decision: &Decision) -> Option<&Swap> {
    decision.actions.iter().find_map(|action| match action {
        Action::Swap(swap) if swap.purpose == Purpose::Renew => Some(swap),
        _ => None,
    })
}

/// Makes the agent renew its lease at `NOW`, and confirms the swap at once.
fn renewed(memory: &mut Memory, view: &mut View) {
    memory.lease_from = Some((Version("6".into()), Instant(NOW.0 - 5_000_000_000)));
    let decision = decide(memory, view, NOW);
    let swap = renewal(&decision).expect("due").clone();
    memory.won(swap.won(Version("8".into())));
    let RecordView::Known { version, .. } = &mut view.record else { panic!("known") };
    *version = Version("8".into());
}

#[test]
fn an_agent_that_forgot_when_it_renewed_has_no_authority() {
    let view = leads();
    let decision = decide(&mut Memory::default(), &view, NOW);
    assert_eq!(decision.actions, [Action::Server(ServerAction::Stop { mode: StopMode::Immediate })]);
    assert!(matches!(decision.because[..], [Reason::AuthorityLost { .. }]), "{decision:?}");
}

#[test]
fn an_agent_whose_earlier_life_kept_it_leads_on_by_the_same_lease() {
    let (mut before, mut view) = (Memory::default(), leads());
    renewed(&mut before, &mut view);
    let stops_at = |now| {
        let mut memory = Memory::default().resumed(before.lease_from());
        decide(&mut memory, &view, now).actions.iter().any(stops)
    };
    let last = NOW.after(LEASE * 9 / 10);
    assert!(!stops_at(NOW) && !stops_at(Instant(last.0 - 1)) && stops_at(last));
}

#[test]
fn a_lease_counts_from_before_ones_own_write_was_sent() {
    let (mut memory, mut view) = (Memory::default(), leads());
    renewed(&mut memory, &mut view);
    let last = NOW.after(LEASE * 9 / 10);
    assert!(!decide(&mut memory, &view, Instant(last.0 - 1)).actions.iter().any(stops));
    assert!(decide(&mut memory, &view, last).actions.iter().any(stops));
}

#[test]
fn what_others_write_prolongs_nothing() {
    let (mut memory, mut view) = (Memory::default(), leads());
    renewed(&mut memory, &mut view);
    let later = NOW.after(Duration::from_secs(4));
    let RecordView::Known { version, .. } = &mut view.record else { panic!("known") };
    *version = Version("9".into());
    let _ = decide(&mut memory, &view, later);
    assert!(decide(&mut memory, &view, NOW.after(LEASE * 9 / 10)).actions.iter().any(stops));
}

#[test]
fn a_renewal_counts_from_its_first_try() {
    let (mut memory, mut view) = (Memory::default(), leads());
    renewed(&mut memory, &mut view);
    // The next renewal gets no answer and is retried on the same snapshot. Either try may have taken effect.
    let (first, second) = (NOW.after(Duration::from_secs(5)), NOW.after(Duration::from_secs(9)));
    assert!(renewal(&decide(&mut memory, &view, first)).is_some());
    let decision = decide(&mut memory, &view, second);
    memory.won(renewal(&decision).expect("again").clone().won(Version("9".into())));
    // Reporting the same win again must not extend the lease.
    let token = renewal(&decision).expect("again").clone().won(Version("9".into()));
    let _ = decide(&mut memory, &view, second);
    memory.won(token);
    let RecordView::Known { version, .. } = &mut view.record else { panic!("known") };
    *version = Version("9".into());
    let last = first.after(LEASE * 9 / 10);
    assert!(!decide(&mut memory, &view, Instant(last.0 - 1)).actions.iter().any(stops));
    assert!(decide(&mut memory, &view, last).actions.iter().any(stops));
}

/// The second at which `pg-0` stops. It renews at `NOW`, and both peers then confirm it every second, unless `change`
/// alters the view.
fn stops_after(seconds: u64, change: impl Fn(u64, &mut View)) -> Option<u64> {
    let (mut memory, mut view) = (Memory::default(), leads());
    renewed(&mut memory, &mut view);
    (1..seconds).find(|second| {
        let now = NOW.after(Duration::from_secs(*second));
        for n in [1, 2] {
            hear(&mut view, said(n));
            view.peers.get_mut(&id(n).name).expect("heard").confirmed_at = Some(now);
        }
        change(*second, &mut view);
        decide(&mut memory, &view, now).actions.iter().any(stops)
    })
}

#[test]
fn without_the_api_server_a_leader_leads_on_while_everybody_confirms_it() {
    assert_eq!(stops_after(120, |_, _| {}), None);
    let silent = |second, view: &mut View| {
        if second > 60 {
            view.peers.get_mut(&id(2).name).expect("heard").confirmed_at = Some(NOW.after(LEASE * 4));
        }
    };
    assert_eq!(stops_after(120, silent), Some(63), "two tenths of its lease");
    let anew = |second, view: &mut View| {
        if second == 60 {
            // The peer's pod was recreated and has heard nobody yet.
            view.peers.get_mut(&id(2).name).expect("heard").confirmed_at = None;
        }
    };
    assert_eq!(stops_after(120, anew), None);
    let starts = |second, view: &mut View| {
        view.postgres = if second == 60 { Postgres::Starting } else { leads().postgres };
    };
    assert_eq!(stops_after(120, starts), None, "one of its backends was killed");
    let sealed = |_, view: &mut View| {
        view.peers.get_mut(&id(2).name).expect("heard").announcement.sealed_below = Epoch(2);
    };
    assert_eq!(stops_after(120, sealed), Some(14), "one that is sealed may elect");
}

#[test]
fn a_leader_without_others_needs_no_lease_and_renews_the_one_it_forgot() {
    let mut alone = leads();
    alone.settings.electable.retain(|name| *name == id(0).name);
    let decision = decide(&mut Memory::default(), &alone, NOW);
    assert!(!decision.actions.iter().any(stops) && renewal(&decision).is_some(), "{decision:?}");
}

#[test]
fn who_hears_the_holder_of_a_lease_elects_nobody_for_a_while() {
    let minute = NOW.after(Duration::from_secs(60));
    let elects = |heard_at, now| {
        let mut view = candidate(leads_record(), at(1, 100), None);
        view.settings.mode = crate::settings::DurabilityMode::Async;
        hear(&mut view, Announcement { leads: Some(Epoch(1)), flushed: Some(Lsn(100)), ..said(0) });
        view.peers.get_mut(&id(0).name).expect("heard").heard_at = heard_at;
        let mut memory = Memory::default();
        let _ = decide(&mut memory, &view, heard_at);
        let _ = decide(&mut memory, &view, now);
        swap(&decide(&mut memory, &view, now.after(Duration::from_secs(2)))).is_some()
    };
    assert!(!elects(minute, minute.after(Duration::from_secs(8))), "its lease is long over");
    assert!(elects(minute, minute.after(Duration::from_secs(11))));
}

/// Whether `pg-1` wins when it is sealed at `mine` and the lease of `pg-0` expired long ago.
fn wins(mine: Position, change: impl FnOnce(&mut View)) -> bool {
    let mut record = leads_record();
    record.written = Some(Lsn(1000));
    let mut view = candidate(record, mine, None);
    view.settings.mode = crate::settings::DurabilityMode::Async;
    view.settings.max_lag_bytes = 100;
    if let RecordView::Known { changed_at, .. } = &mut view.record {
        *changed_at = Instant(NOW.0 - 60_000_000_000);
    }
    change(&mut view);
    swap(&decide_late(&view)).is_some()
}

fn record_of(view: &mut View) -> &mut Record {
    let RecordView::Known { record, .. } = &mut view.record else { panic!("known") };
    record
}

#[test]
fn nobody_leads_who_lacks_more_than_allowed_or_does_not_know_what_it_lacks() {
    assert!(wins(at(1, 900), |_| {}));
    assert!(!wins(at(1, 899), |_| {}));
    assert!(!wins(at(1, 900), |view| record_of(view).written = None), "unknown is not near");
    let leader = Announcement { leads: Some(Epoch(1)), flushed: Some(Lsn(1001)), ..said(0) };
    assert!(!wins(at(1, 900), |view| hear(view, leader)), "it has said more since");
}

#[test]
fn what_a_log_has_beyond_its_fork_is_not_what_the_leader_had() {
    let later = |view: &mut View| {
        let record = record_of(view);
        (record.timeline, record.fork_lsn) = (Timeline(2), Some(Lsn(850)));
        record.remember_term(Some(Timeline(1)));
    };
    assert!(!wins(at(1, 990), later), "it agrees up to 850");
    assert!(wins(at(2, 990), later));
}

/// `pg-0` has switched over, and its log ended at 1000.
fn switched_over(view: &mut View) {
    record_of(view).handover = Some(crate::record::Handover { to: None });
    let (sealed_below, position) = (Epoch(2), at(1, 1000));
    let report = Some(SealReport { sealed_below, position });
    hear(view, Announcement { released: true, sealed_below, report, ..said(0) });
}

#[test]
fn a_planned_successor_holds_everything_as_long_as_somebody_may() {
    let mut memory = Memory::default();
    let mut decided = |mine, now| {
        let mut record = leads_record();
        record.written = Some(Lsn(950));
        let mut view = candidate(record, mine, None);
        view.settings.mode = crate::settings::DurabilityMode::Async;
        view.settings.max_lag_bytes = 100;
        switched_over(&mut view);
        for peer in view.peers.values_mut() {
            peer.heard_at = now;
        }
        swap(&decide(&mut memory, &view, now)).is_some()
    };
    assert!(!decided(at(1, 990), NOW), "within the lag, and not enough");
    assert!(!decided(at(1, 990), NOW.after(Duration::from_secs(9))));
    assert!(decided(at(1, 990), NOW.after(Duration::from_secs(10))), "nobody else came");
    memory = Memory::default();
    let mut view = candidate(leads_record(), at(1, 1000), None);
    view.settings.mode = crate::settings::DurabilityMode::Async;
    switched_over(&mut view);
    assert!(swap(&decide(&mut memory, &view, NOW)).is_some(), "at once");
}

fn stops(action: &Action) -> bool {
    matches!(action, Action::Server(ServerAction::Stop { .. }))
}
