//! Tests of asynchronous mode: how long a lease gives authority, and which standby may lead next (§5).

use super::*;
use crate::settings::DurabilityMode;

const LEASE: Duration = Duration::from_secs(15);

/// The record of an epoch that `pg-0` leads in asynchronous mode.
fn leads_record() -> Record {
    let electorates = vec![electorate(0, &[], 0)];
    Record { lease_millis: Some(15_000), written: Some(Lsn(90)), electorates, ..record() }
}

/// The view of `pg-0` as the leader in asynchronous mode, with its gate open.
fn leads() -> View {
    let postgres = Postgres::Primary(Box::new(Primary {
        names: Names::Alone,
        first_record: Lsn(50),
        prepared: BTreeSet::new(),
        ..primary(&[], &[], Gate::Open)
    }));
    let mut view = view(0, leads_record(), postgres);
    view.settings.mode = DurabilityMode::Async;
    view.route = Route::Here { epoch: Epoch(1) };
    view
}

fn async_candidate(record: Record, mine: Position) -> View {
    let mut view = candidate(record, mine, None);
    view.settings.mode = DurabilityMode::Async;
    view
}

fn set_version(view: &mut View, new: &str) {
    let RecordView::Known { version, .. } = &mut view.record else { panic!("known") };
    *version = Version(new.into());
}

fn renewal(decision: &Decision) -> Option<&Swap> {
    decision.actions.iter().find_map(|action| match action {
        Action::Swap(swap) if swap.purpose == Purpose::Renew => Some(swap),
        _ => None,
    })
}

/// The memory and view of `pg-0` after it renewed its lease at `NOW` and got the response at once.
fn renewed_leader() -> (Memory, View) {
    let lease_from = Some((Version("6".into()), Instant(NOW.0 - 5_000_000_000)));
    let (mut memory, mut view) = (Memory { lease_from, ..Memory::default() }, leads());
    let decision = decide(&mut memory, &view, NOW);
    let swap = renewal(&decision).expect("due").clone();
    memory.won(swap.won(Version("8".into())));
    set_version(&mut view, "8");
    (memory, view)
}

#[test]
fn an_agent_that_forgot_when_it_renewed_has_no_authority() {
    let view = leads();
    let decision = first_decision(&view);
    assert_eq!(decision.actions, [STOP_IMMEDIATE]);
    assert!(matches!(decision.because[..], [Reason::AuthorityLost { .. }]), "{decision:?}");
}

#[test]
fn a_restarted_agent_continues_with_the_saved_lease_time() {
    let (before, view) = renewed_leader();
    let stops_at = |now| {
        let mut memory = Memory::default().resumed(before.lease_from());
        decide(&mut memory, &view, now).actions.iter().any(stops)
    };
    let last = NOW.after(LEASE * 9 / 10);
    assert!(!stops_at(NOW) && !stops_at(Instant(last.0 - 1)) && stops_at(last));
}

#[test]
fn a_lease_counts_from_before_ones_own_write_was_sent() {
    let (mut memory, view) = renewed_leader();
    let last = NOW.after(LEASE * 9 / 10);
    assert!(!decide(&mut memory, &view, Instant(last.0 - 1)).actions.iter().any(stops));
    assert!(decide(&mut memory, &view, last).actions.iter().any(stops));
}

#[test]
fn writes_by_others_do_not_extend_the_lease() {
    let (mut memory, mut view) = renewed_leader();
    let later = NOW.after(Duration::from_secs(4));
    set_version(&mut view, "9");
    let _ = decide(&mut memory, &view, later);
    assert!(decide(&mut memory, &view, NOW.after(LEASE * 9 / 10)).actions.iter().any(stops));
}

#[test]
fn a_renewal_counts_from_its_first_try() {
    let (mut memory, mut view) = renewed_leader();
    // The next renewal gets no answer and is retried on the same version of the record. Either try may have
    // taken effect.
    let (first, second) = (NOW.after(Duration::from_secs(5)), NOW.after(Duration::from_secs(9)));
    assert!(renewal(&decide(&mut memory, &view, first)).is_some());
    let decision = decide(&mut memory, &view, second);
    memory.won(renewal(&decision).expect("again").clone().won(Version("9".into())));
    // Reporting the same successful swap again must not extend the lease.
    let token = renewal(&decision).expect("again").clone().won(Version("9".into()));
    let _ = decide(&mut memory, &view, second);
    memory.won(token);
    set_version(&mut view, "9");
    let last = first.after(LEASE * 9 / 10);
    assert!(!decide(&mut memory, &view, Instant(last.0 - 1)).actions.iter().any(stops));
    assert!(decide(&mut memory, &view, last).actions.iter().any(stops));
}

/// How many seconds after `NOW` the leader `pg-0` stops itself, or `None` if not within `seconds`. It renews
/// its lease only at `NOW`. Every second, both peers confirm the leader, and then `change` edits the view.
fn stops_after(seconds: u64, change: impl Fn(u64, &mut View)) -> Option<u64> {
    let (mut memory, mut view) = renewed_leader();
    (1..seconds).find(|second| {
        let now = NOW.after(Duration::from_secs(*second));
        for n in [1, 2] {
            hear(&mut view, sent_by(n));
            peer_mut(&mut view, n).confirmed_at = Some(now);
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
            peer_mut(view, 2).confirmed_at = Some(NOW.after(LEASE * 4));
        }
    };
    assert_eq!(stops_after(120, silent), Some(63), "two tenths of its lease");
    let anew = |second, view: &mut View| {
        if second == 60 {
            // The peer's pod was recreated and has not heard the leader yet.
            peer_mut(view, 2).confirmed_at = None;
        }
    };
    assert_eq!(stops_after(120, anew), None);
    let starts = |second, view: &mut View| {
        view.postgres = if second == 60 { Postgres::Starting } else { leads().postgres };
    };
    assert_eq!(stops_after(120, starts), None, "one of its backends was killed");
    let sealed = |_, view: &mut View| {
        peer_mut(view, 2).announcement.sealed_below = Epoch(2);
    };
    assert_eq!(stops_after(120, sealed), Some(14), "one that is sealed may elect");
}

#[test]
fn l4_a_silent_passive_peer_is_not_asked_unless_the_settings_call_it_electable() {
    let stops_with = |passive, is_electable: bool| {
        stops_after(30, |_, view| {
            hear(view, Announcement { passive, ..sent_by(3) });
            peer_mut(view, 3).confirmed_at = None;
            view.settings.electable.extend(is_electable.then_some(id(3).name));
        })
    };
    assert_eq!(stops_with(true, false), None);
    assert_eq!(stops_with(false, false), Some(14));
    assert_eq!(stops_with(true, true), Some(14), "it may have come back as a spare");
}

#[test]
fn a_leader_without_others_needs_no_lease_and_renews_the_one_it_forgot() {
    let mut alone = leads();
    alone.settings.electable.retain(|name| *name == id(0).name);
    let decision = first_decision(&alone);
    assert!(!decision.actions.iter().any(stops) && renewal(&decision).is_some(), "{decision:?}");
}

#[test]
fn a_standby_that_hears_the_lease_holder_delays_its_election() {
    let minute = NOW.after(Duration::from_secs(60));
    let elects = |heard_at, now| {
        let mut view = async_candidate(leads_record(), at(1, 100));
        hear(&mut view, Announcement { leads: Some(Epoch(1)), flushed: Some(Lsn(100)), ..sent_by(0) });
        peer_mut(&mut view, 0).heard_at = heard_at;
        let mut memory = Memory::default();
        let _ = decide(&mut memory, &view, heard_at);
        let _ = decide(&mut memory, &view, now);
        swap(&decide(&mut memory, &view, now.after(Duration::from_secs(2)))).is_some()
    };
    assert!(!elects(minute, minute.after(Duration::from_secs(8))), "its lease is long over");
    assert!(elects(minute, minute.after(Duration::from_secs(11))));
}

/// Whether `pg-1` wins when it is sealed, its log ends at `mine`, and the lease of `pg-0` expired long ago.
fn wins(mine: Position, change: impl FnOnce(&mut View)) -> bool {
    let mut record = leads_record();
    record.written = Some(Lsn(1000));
    let mut view = async_candidate(record, mine);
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
fn a_candidate_needs_a_known_lag_within_max_lag() {
    assert!(wins(at(1, 900), |_| {}));
    assert!(!wins(at(1, 899), |_| {}));
    assert!(!wins(at(1, 900), |view| record_of(view).written = None), "unknown is not near");
    let leader = Announcement { leads: Some(Epoch(1)), flushed: Some(Lsn(1001)), ..sent_by(0) };
    assert!(!wins(at(1, 900), |view| hear(view, leader)), "it has said more since");
}

#[test]
fn wal_beyond_the_fork_does_not_reduce_the_lag() {
    let later = |view: &mut View| {
        let record = record_of(view);
        (record.timeline, record.fork_lsn) = (Timeline(2), Some(Lsn(850)));
        record.remember_term(Some(Timeline(1)));
    };
    assert!(!wins(at(1, 990), later), "it agrees up to 850");
    assert!(wins(at(2, 990), later));
}

/// Makes `view` show that `pg-0` has stopped for a switchover, with its log ending at LSN 1000.
fn switched_over(view: &mut View) {
    record_of(view).handover = Some(crate::record::Handover { to: None, request: None, to_site: None });
    let (sealed_below, position) = (Epoch(2), at(1, 1000));
    let report = Some(SealReport { sealed_below, position });
    hear(view, Announcement { released: true, sealed_below, report, ..sent_by(0) });
}

#[test]
fn a_planned_successor_holds_everything_as_long_as_somebody_may() {
    let mut memory = Memory::default();
    let mut decided = |mine, now| {
        let mut record = leads_record();
        record.written = Some(Lsn(950));
        let mut view = async_candidate(record, mine);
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
    let mut view = async_candidate(leads_record(), at(1, 1000));
    switched_over(&mut view);
    assert!(swap(&decide(&mut memory, &view, NOW)).is_some(), "at once");
}

fn stops(action: &Action) -> bool {
    matches!(action, Action::Server(ServerAction::Stop { .. }))
}
