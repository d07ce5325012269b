//! Runs one case: a client, its session, servers and agents, with bytes cut anywhere and time that only the
//! simulator moves.

mod agents;
mod connection;
mod seat;
mod stranger;

use std::fmt::{Arguments, Write};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use session::{Config, Database, Input, Login, Occurrence, Phase, Primary, Rules, RunId, Session};

use crate::backend::{Durability, Store};
use crate::client::{Act, Step};
use crate::dice::Dice;
use crate::fault::{Fault, Trigger};
use crate::judge::{Evidence, judge};
use crate::protocol::{Framer, Message};
use crate::table::{BUFFER, CLOSED};
use crate::workload::Workload;
use agents::{Cluster, Event};
use connection::{Connection, Health};
use seat::{LARGEST_CHUNK, Seat, Situation};

pub const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that waits longer without a byte hangs.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long the world goes on after the clients have finished.
const AFTERMATH: Duration = Duration::from_secs(4);
const MOST_MOVES: usize = 2_000_000;

/// The seat that runs the workload and suffers the faults. The other one shares its database.
const MAIN: usize = 0;

#[derive(Debug, Clone)]
pub struct Case<'a> {
    pub workload: &'a Workload,
    pub faults: Vec<Fault>,
    /// Decides how bytes are cut, in which order things happen, and how late events are.
    pub seed: u64,
    pub rules: Rules,
}

/// What became of the session that ran the workload.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The SQLSTATEs that a direct connection would not have got, or [`CLOSED`].
    pub errors: Vec<String>,
    pub closed_at: Option<Duration>,
    pub answers: Vec<Message>,
    pub ledger: Vec<u32>,
    pub occurrences: Vec<Occurrence>,
    /// The sizes of the messages on the first connection.
    pub sizes_to_server: Vec<usize>,
    pub sizes_from_server: Vec<usize>,
}

impl Case<'_> {
    fn config(&self) -> Config {
        let (resolve_commits, is_pooled) = (!self.workload.omits_tickets, self.workload.is_pooled);
        Config { hold_timeout: HOLD_TIMEOUT, resolve_commits, is_pooled, is_reader: false, rules: self.rules }
    }

    /// Fails if a check does.
    pub fn run(&self) -> Result<Outcome> {
        World::new(self, None).run()
    }

    pub fn transcript(&self) -> String {
        let mut transcript = format!("{:?}\n", self.faults);
        let result = World::new(self, Some(&mut transcript)).run();
        match result {
            Ok(outcome) => transcript + &format!("errors of the proxy: {:?}", outcome.errors),
            Err(error) => transcript + &format!("VIOLATION: {error:#}"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Move {
    ClientActs,
    ProxyReadsClient,
    ServerReads,
    ProxyReadsServer,
    ClientReads,
}

struct World<'a> {
    case: &'a Case<'a>,
    dice: Dice,
    now: Duration,
    seats: Vec<Seat<'a>>,
    database: Database,
    store: Store,
    cluster: Cluster,
    /// The free connections of the pool.
    pool: Vec<(Connection, Login)>,
    /// What the proxy has heard.
    primary: Primary,
    events: Vec<(Duration, Event)>,
    faults: Vec<Fault>,
    /// One in this many transfers is cut short.
    cuts: usize,
    function_may_appear: bool,
    loses_confirmation: bool,
    is_draining: bool,
    closed_at: Option<Duration>,
    occurrences: Vec<Occurrence>,
    /// What the first connection sent, if there are no faults.
    from_server: Framer,
    transcript: Option<&'a mut String>,
}

impl<'a> World<'a> {
    fn new(case: &'a Case<'a>, transcript: Option<&'a mut String>) -> Self {
        let (workload, mut dice) = (case.workload, Dice::new(case.seed));
        let primary = Primary {
            run: RunId(1),
            phase: Phase::Open,
            term: Store::default().log.term(),
            continuity: session::Continuity::UNBROKEN,
        };
        let seat = |script| {
            let connection = Connection::new(1);
            let lowers_durability = workload.durability == Durability::Lowered;
            let login =
                Login { lowers_durability, ..Login::new(primary.run, connection.backend.parameters()) };
            Seat::new(
                Session::new(case.config(), login, primary),
                (!workload.is_pooled).then_some(connection),
                script,
            )
        };
        let mut seats = vec![seat(&workload.steps[..])];
        if !workload.neighbour.is_empty() {
            seats.push(seat(&workload.neighbour));
        }
        let may_be_found_late = workload.has_function && seats.len() > 1;
        Self {
            case,
            now: Duration::ZERO,
            seats,
            database: Database::default(),
            store: Store {
                has_function: workload.has_function,
                has_dblink: workload.has_dblink,
                hides_views: workload.hides_views,
                durability: workload.durability,
                logs_late: workload.logs_late,
                ..Store::default()
            },
            cluster: Cluster::new(),
            pool: Vec::new(),
            primary,
            events: Vec::new(),
            faults: case.faults.clone(),
            cuts: dice.pick(&[2, 4, 1000]),
            function_may_appear: may_be_found_late || workload.steps.iter().any(Step::creates_function),
            loses_confirmation: dice.one_in(4),
            is_draining: false,
            closed_at: None,
            occurrences: Vec::new(),
            from_server: Framer::default(),
            transcript,
            dice,
        }
    }

    fn log(&mut self, line: Arguments<'_>) {
        if let Some(transcript) = &mut self.transcript {
            let _ = writeln!(transcript, "{:7.3} {line}", self.now.as_secs_f64());
        }
    }

    fn run(mut self) -> Result<Outcome> {
        for seat in 0..self.seats.len() {
            self.step(seat, Input::Wake)?;
        }
        let (mut moves, mut busy_at) = (Vec::new(), Duration::ZERO);
        for _ in 0..MOST_MOVES {
            self.strike()?;
            self.stop_if_quiet();
            moves.clear();
            for (index, seat) in self.seats.iter().enumerate() {
                let all = [
                    Move::ClientActs,
                    Move::ProxyReadsClient,
                    Move::ServerReads,
                    Move::ProxyReadsServer,
                    Move::ClientReads,
                ];
                moves.extend(
                    all.into_iter().filter(|kind| self.is_possible(seat, *kind)).map(|kind| (index, kind)),
                );
            }
            let next = self.next_time();
            // Bytes are fast, but an event that is nearly due can overtake them.
            let is_soon = next.is_some_and(|at| at <= self.now + Duration::from_millis(100));
            if !(moves.is_empty() || (is_soon && self.dice.one_in(6))) {
                let (seat, kind) = self.dice.pick(&moves);
                self.make(seat, kind)?;
                busy_at = self.now;
                continue;
            }
            let is_over = self.seats.iter().all(Seat::is_finished) && moves.is_empty();
            match next {
                Some(at) if !is_over || at < busy_at + AFTERMATH => self.advance_to(at)?,
                _ if is_over => return self.conclude(),
                _ => bail!("the client waits, and nothing will happen"),
            }
        }
        bail!("the session never comes to rest")
    }

    /// Lets the first fault happen whose time has come.
    fn strike(&mut self) -> Result<()> {
        let seat = &self.seats[MAIN];
        let Some(connection) =
            seat.connection.as_ref().filter(|connection| connection.health == Health::Alive)
        else {
            return Ok(());
        };
        let is_due = |fault: &Fault| {
            fault.connection == seat.earlier_connections
                && match fault.trigger {
                    Trigger::ToServer(count) => connection.read_by_server >= count,
                    Trigger::FromServer(count) => connection.read_by_proxy >= count,
                    Trigger::Execution => seat.has_executed,
                    Trigger::Answers(count) => seat.answers_given >= count,
                }
        };
        let Some(index) = self.faults.iter().position(is_due) else { return Ok(()) };
        let fault = self.faults.remove(index);
        self.suffer(fault.mishap)
    }

    /// The proxy stops reading as the contract of `Session` asks.
    fn is_possible(&self, seat: &Seat<'_>, kind: Move) -> bool {
        let connection = seat.connection.as_ref();
        let may_read = !seat.is_closed && seat.to_client.len() < BUFFER;
        match kind {
            Move::ClientActs => {
                !seat.is_closed
                    && !seat.script.is_empty()
                    && !seat.client.is_waiting()
                    && self.now >= seat.paused_until
            }
            Move::ProxyReadsClient => {
                may_read
                    && !seat.client.unsent.is_empty()
                    && seat.session.wants_client_bytes()
                    && connection.is_none_or(|connection| connection.to_server.len() < BUFFER)
            }
            Move::ServerReads => connection.is_some_and(|connection| {
                connection.health == Health::Alive
                    && !connection.to_server.is_empty()
                    && !connection.is_waiting()
            }),
            Move::ProxyReadsServer => {
                may_read
                    && connection.is_some_and(|connection| {
                        connection.health == Health::Closing || !connection.from_server.is_empty()
                    })
            }
            Move::ClientReads => !seat.to_client.is_empty(),
        }
    }

    fn chunk(&mut self, available: usize) -> usize {
        let most = available.min(LARGEST_CHUNK);
        match self.dice.one_in(self.cuts) {
            true if self.dice.one_in(3) => 1 + self.dice.below(most.min(6)),
            true => 1 + self.dice.below(most),
            false => most,
        }
        .min(most)
    }

    /// How many bytes may move in one direction before a fault is due.
    fn until_fault(&self, index: usize, position: impl Fn(Trigger) -> Option<usize>) -> usize {
        let faults = self
            .faults
            .iter()
            .filter(|fault| index == MAIN && fault.connection == self.seats[MAIN].earlier_connections);
        faults
            .filter_map(|fault| position(fault.trigger))
            .filter(|left| *left > 0)
            .min()
            .unwrap_or(usize::MAX)
    }

    fn make(&mut self, index: usize, kind: Move) -> Result<()> {
        match kind {
            Move::ClientActs => self.follow_script(index),
            Move::ProxyReadsClient => {
                let count = self.chunk(self.seats[index].client.unsent.len());
                let bytes: Vec<_> = self.seats[index].client.unsent.drain(..count).collect();
                self.log(format_args!("seat {index} reads {count} bytes of its client"));
                self.step(index, Input::Client(&bytes))?;
            }
            Move::ServerReads => {
                let connection = self.seats[index].connection.as_ref().context("no connection")?;
                let (available, read) = (connection.to_server.len(), connection.read_by_server);
                let limit = self.until_fault(index, |trigger| {
                    if let Trigger::ToServer(at) = trigger { at.checked_sub(read) } else { None }
                });
                let count = self.chunk(available).min(limit);
                let connection = self.seats[index].connection.as_mut().context("no connection")?;
                let cancels_wait = connection.backend.cancels_wait;
                connection.serve(count, &mut self.store);
                if let Some(confusion) = &connection.backend.confusion {
                    bail!("the model of PostgreSQL does not understand: {confusion}");
                }
                if connection.is_waiting() {
                    self.follow_guarded_wait();
                } else if cancels_wait && !connection.backend.cancels_wait {
                    self.follow_cancelled_wait();
                }
            }
            Move::ProxyReadsServer => self.read_server(index)?,
            Move::ClientReads => {
                let count = self.chunk(self.seats[index].to_client.len());
                let seat = &mut self.seats[index];
                seat.client.receive(&seat.to_client[..count]);
                seat.to_client.drain(..count);
                seat.progress_at = self.now;
            }
        }
        Ok(())
    }

    fn follow_script(&mut self, index: usize) {
        let seat = &mut self.seats[index];
        let Some((step, rest)) = seat.script.split_first() else { return };
        (seat.script, seat.progress_at) = (rest, self.now);
        match step {
            Step::Send { messages, copy } => seat.client.send(messages, copy),
            Step::Begin(block) => seat.client.begin(block),
            Step::Commit(messages) => seat.client.commit(messages),
            Step::Pause(pause) => seat.paused_until = self.now + *pause,
            Step::Migrate(migration) => {
                seat.client.acts.push(Act::Migrated(*migration));
                self.store.migrate(*migration);
            }
        }
        self.log(format_args!("client {index}: {step}"));
    }

    fn read_server(&mut self, index: usize) -> Result<()> {
        let connection = self.seats[index].connection.as_ref().context("no connection")?;
        let (available, read) = (connection.from_server.len(), connection.read_by_proxy);
        if available == 0 {
            self.log(format_args!("seat {index} finds its server connection closed"));
            return self.step(index, Input::ServerClosed);
        }
        let limit = self.until_fault(index, |trigger| {
            if let Trigger::FromServer(at) = trigger { at.checked_sub(read) } else { None }
        });
        let count = self.chunk(available).min(limit);
        let connection = self.seats[index].connection.as_mut().context("no connection")?;
        let bytes: Vec<_> = connection.from_server.drain(..count).collect();
        connection.read_by_proxy += count;
        if index == MAIN && self.case.faults.is_empty() {
            self.from_server.push(&bytes);
        }
        self.log(format_args!("seat {index} reads {count} of {available} bytes of its server"));
        self.step(index, Input::Server(&bytes))
    }

    fn step(&mut self, index: usize, input: Input<'_>) -> Result<()> {
        if self.seats[index].is_closed {
            return Ok(());
        }
        let situation = Situation {
            now: self.now,
            phase: self.primary.phase,
            has_function: self.store.has_function,
            function_may_appear: self.function_may_appear,
            has_dblink: self.store.has_dblink,
            knows_views: !self.store.hides_views,
            resolves_commits: self.case.workload.resolves_commits(),
        };
        let transcript = &mut self.transcript;
        let mut log = |line: Arguments<'_>| {
            if let Some(transcript) = transcript {
                let _ = writeln!(transcript, "        {line}");
            }
        };
        let actions = self.seats[index].step(input, situation, &mut self.database, &mut log)?;
        actions.into_iter().try_for_each(|action| self.carry_out(index, action))
    }

    fn next_time(&self) -> Option<Duration> {
        let open = self.seats.iter().filter(|seat| !seat.is_closed);
        let deadlines = open.clone().filter_map(|seat| seat.session.deadline());
        let pauses = open.map(|seat| seat.paused_until).filter(|until| *until > self.now);
        self.events.iter().map(|(at, _)| *at).chain(deadlines).chain(pauses).min()
    }

    fn advance_to(&mut self, at: Duration) -> Result<()> {
        self.now = self.now.max(at);
        for index in 0..self.seats.len() {
            let seat = &self.seats[index];
            let waits = !seat.is_closed && seat.client.is_waiting();
            ensure!(
                !waits || self.now < seat.progress_at + PATIENCE,
                "the client has waited for {PATIENCE:?}"
            );
            if seat.session.deadline().is_some_and(|deadline| deadline <= self.now) {
                self.step(index, Input::Wake)?;
            }
        }
        match self.events.iter().position(|(due, _)| *due <= self.now) {
            Some(index) => {
                let (_, event) = self.events.remove(index);
                self.handle(event)
            }
            None => Ok(()),
        }
    }

    fn conclude(mut self) -> Result<Outcome> {
        let mut errors = Vec::new();
        for (index, seat) in self.seats.iter().enumerate().rev() {
            errors = judge(&Evidence {
                client: &seat.client,
                store_at_start: Store { has_function: self.case.workload.has_function, ..Store::default() },
                ledger: (index == MAIN).then_some(&self.store.ledger[..]),
                allowed: &seat.allowed,
                answered_by_verdict: &seat.answered_by_verdict,
                is_in_doubt: seat.observer.has_read_outside_block() || seat.observer.awaits_end_of_run(),
                has_lost_unknown_views: seat.observer.has_read_unknown_view()
                    && (self.cluster.run > 1 || self.cluster.is_down),
                is_closed: seat.is_closed,
                is_exact: self.case.faults.is_empty(),
            })
            .with_context(|| format!("seat {index}"))?;
            let is_cut_off = errors.last().is_some_and(|error| error == CLOSED);
            let half = seat.client.half_message();
            ensure!(is_cut_off || half.is_empty(), "the client is left with half a message");
            ensure!(!half.windows(6).any(|part| part == b"SFATAL"), "an error is inside another message");
            if let Some(connection) = seat.connection.as_ref().filter(|connection| connection.is_idle()) {
                let version = connection.backend.parameters().pop().context("no parameters")?;
                let told = seat
                    .client
                    .answers
                    .iter()
                    .rfind(|answer| answer.tag == b'S' && answer.body.starts_with(&version.0));
                let wanted = Message::new(b'S').text(&version.0).text(&version.1);
                ensure!(seat.run == 1 || told == Some(&wanted), "the client was not told {wanted}");
            }
        }
        let seat = self.seats.swap_remove(MAIN);
        ensure!(
            seat.is_closed || !seat.was_terminated || seat.may_outlive_termination,
            "the session has outlived its termination"
        );
        // Only a scan shows that a table is unlogged. If none has succeeded, the session's next request brings one.
        let awaits_scan =
            self.store.durability == Durability::Unlogged && !self.database.was_scanned() && seat.run == 1;
        ensure!(
            seat.is_closed || awaits_scan || !self.cluster.may_have_lost_rows,
            "the session has outlived its rows"
        );
        ensure!(seat.is_closed || !seat.has_left, "the session has outlived its client");
        ensure!(
            seat.is_closed || !self.is_draining || seat.observer.is_in_block(),
            "the session has outlived the drain"
        );
        Ok(Outcome {
            errors,
            closed_at: self.closed_at,
            answers: seat.client.answers,
            ledger: self.store.ledger,
            occurrences: self.occurrences,
            sizes_to_server: seat.sizes_to_server,
            sizes_from_server: std::iter::from_fn(|| self.from_server.pop())
                .map(|message| message.size())
                .collect(),
        })
    }
}
