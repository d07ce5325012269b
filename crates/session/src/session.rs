//! One client's session. This file has its state and the order of its work; the submodules have the rules.
//!
//! The server gets one request at a time. So a later request of a pipeline is still unsent when the server is
//! lost, and the proxy's own statements fit between any two requests.
//!
//! Sending a whole pipeline at once would save a round trip for each Sync, but a failover would leave all of
//! its commits unknown.

mod answers;
mod commit;
mod exchange;
mod last_value;
mod loss;
mod lost_data;
mod names;
mod pooling;
mod quick_commit;
mod reach;
mod reading_block;
mod requests;
mod reset;

use std::rc::Rc;
use std::time::Duration;

use crate::database::{Database, ScanNumber};
use crate::failure::Failure;
use crate::inbox::Inbox;
use crate::io::{Action, Input, Login, Occurrence, Output, Parameters, Phase, Primary, RunId};
use crate::message::{Severity, Status};
use crate::obstacle::{Cause, Obstacle};
use crate::prepared::Prepared;
use crate::request::Request;
use crate::rules::{Rule, Rules};
use crate::sql::Dialect;
use crate::state::State;
use crate::ticket_query::TicketQueries;
use crate::{limits, parameters};
use exchange::Exchange;
use last_value::LastInsert;
use loss::Loss;
use lost_data::Exposure;
use pooling::Loan;
use quick_commit::EarlyTicket;
use reach::{DueScan, RecentUses};
use reading_block::BlockReads;

#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// How long a request may wait for a primary.
    pub hold_timeout: Duration,
    /// Whether commits take tickets. Without one, a commit in flight stays unknown.
    pub resolve_commits: bool,
    /// Whether the session returns its server connection to a pool between transactions.
    pub is_pooled: bool,
    /// Whether it moves among the members of the read Service. A block could then see older data than before.
    pub is_reader: bool,
    pub rules: Rules,
}

/// The session's server connection.
#[derive(Debug)]
enum Link {
    Attached(RunId),
    /// The connection has ended, and it is not known yet whether its run has.
    Lost(Box<Loss>),
    Detached,
    Attaching(RunId),
    /// The connection does not have the session's state yet.
    Restoring(Login),
    Closed,
}

/// What the proxy must know of the client's transaction block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Block {
    /// There is none, or it has done work on the server.
    Ordinary,
    /// Only its `BEGIN` was answered, or it was rolled back after nothing but reads, so it can begin again.
    Begun,
    /// It has ended with its server. Every statement but a whole `ROLLBACK` gets 40001, because drivers swallow
    /// errors, and PostgreSQL would answer the `COMMIT` of a failed block without one.
    Lost,
}

/// Client messages that are dropped because of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Skip {
    Nothing,
    UntilSync,
    /// The next message is the one that failed. If it is a Query, no Sync will follow.
    FromNext,
}

/// The rest of a message that is too large to wait for.
#[derive(Debug, Clone, Copy, Default)]
struct Tail {
    size: usize,
    is_passed_on: bool,
}

/// What one step works with besides the session.
struct Step<'a> {
    now: Duration,
    database: &'a mut Database,
    output: &'a mut Output,
}

impl Step<'_> {
    fn act(&mut self, action: Action) {
        self.output.actions.push(action);
    }
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Session {
    config: Config,
    primary: Primary,
    link: Link,
    /// The run of the last connection that had the session's state.
    last_run: RunId,
    /// That of the database which the client has logged in to.
    database_oid: Option<u32>,
    /// The connection, if it belongs to a pool.
    loan: Option<Loan>,
    /// See [`crate::Wish`].
    last_pooled_write: Option<Rc<()>>,
    needs_new_connection: bool,
    /// See [`Self::settings_digest`].
    settings_digest: Option<u64>,
    /// The status and the parameters that the client was last told.
    status: Status,
    parameters: Parameters,
    dialect: Dialect,
    block: Block,
    /// The text of the block's `BEGIN`.
    begin: Vec<u8>,
    /// The client is in a block that the server does not have yet.
    must_reopen_block: bool,
    /// When the block's last request ended, if it has only read.
    reading_since: Option<Duration>,
    block_reads: BlockReads,
    /// See [`Self::transaction_writes`]. It means nothing outside a block.
    block_has_write: bool,
    /// See [`Self::transaction_commits_elsewhere`]. It means nothing outside a block.
    block_commits_elsewhere: bool,
    /// The status may show a transaction that the next Sync commits.
    is_block_doubtful: bool,
    state: State,
    prepared: Prepared,
    ticket_queries: TicketQueries,
    early_ticket: EarlyTicket,
    inbox: Inbox,
    client_tail: Tail,
    skip: Skip,
    request: Request,
    exchange: Option<Box<Exchange>>,
    /// Bytes from the server that have had no effect yet, because they are incomplete or withheld.
    answers: Vec<u8>,
    server_tail: Tail,
    held_since: Option<Duration>,
    /// The last scan that had begun when the last statement on this connection ended.
    last_statement: Option<ScanNumber>,
    has_written: bool,
    uses: RecentUses,
    due_scan: DueScan,
    exposure: Exposure,
    seeded_by: Option<Cause>,
    last_insert: LastInsert,
    /// Why the session has ended, if it could not be carried.
    ending: Option<Obstacle>,
    is_client_closed: bool,
    is_draining: bool,
}

impl Session {
    /// The client has just got its first `ReadyForQuery`. Step the session with [`Input::Wake`] next.
    /// A pooled session begins without a connection, and takes only the parameters and the database of `login`.
    pub fn new(config: Config, login: Login, primary: Primary) -> Self {
        Self {
            config,
            primary,
            link: if config.is_pooled { Link::Detached } else { Link::Attached(login.run) },
            last_run: login.run,
            database_oid: login.database_oid,
            loan: None,
            last_pooled_write: None,
            needs_new_connection: false,
            settings_digest: None,
            status: Status::Idle,
            dialect: parameters::dialect(&login.parameters),
            parameters: login.parameters,
            block: Block::Ordinary,
            begin: Vec::new(),
            must_reopen_block: false,
            block_has_write: false,
            block_commits_elsewhere: false,
            is_block_doubtful: false,
            state: State::default(),
            prepared: Prepared::default(),
            ticket_queries: TicketQueries::default(),
            early_ticket: EarlyTicket::default(),
            inbox: Inbox::default(),
            client_tail: Tail::default(),
            skip: Skip::Nothing,
            request: Request::default(),
            exchange: None,
            answers: Vec::new(),
            server_tail: Tail::default(),
            held_since: None,
            reading_since: None,
            block_reads: BlockReads::default(),
            last_statement: None,
            has_written: false,
            uses: RecentUses::default(),
            due_scan: DueScan::default(),
            exposure: Exposure { may_lower_durability: login.lowers_durability, ..Exposure::default() },
            seeded_by: None,
            last_insert: LastInsert::None,
            ending: None,
            is_client_closed: false,
            is_draining: false,
        }
    }

    /// `now` is any monotonic time. All sessions of one database share `database`.
    pub fn step(&mut self, input: Input<'_>, now: Duration, database: &mut Database, output: &mut Output) {
        if self.is_closed() {
            return;
        }
        let step = &mut Step { now, database, output };
        self.review_findings(step.database);
        match input {
            Input::Client(bytes) => self.inbox.push(bytes),
            Input::ClientClosed => self.is_client_closed = true,
            Input::Server(bytes) => self.receive_answers(bytes, step),
            Input::ServerClosed => self.lose_server(step),
            Input::Attached(login) => self.receive_connection(login, step),
            Input::AttachRefused(reason) => {
                self.end(&Failure::NotCarried(Obstacle::Login(reason.to_owned())), step);
            }
            Input::Primary(primary) => self.primary = primary,
            Input::Confirmed { run, open } => self.receive_confirmation(run, open, step),
            Input::Verdict(verdict) => self.receive_verdict(verdict, step),
            Input::Cancel => self.cancel(step),
            Input::Drain => self.is_draining = true,
            Input::Wake => {}
        }
        self.advance(step);
    }

    /// When the session needs [`Input::Wake`].
    pub fn deadline(&self) -> Option<Duration> {
        let loss = match &self.link {
            Link::Closed => return None,
            Link::Lost(loss) => loss.deadline(self.primary),
            _ => self.loan.as_ref().and_then(|loan| loan.deadline.or(loan.scan_at)),
        };
        [loss, self.hold_deadline(), self.abandon_at(), self.suspend_at(), self.last_insert.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// False while enough of the client's bytes wait.
    pub fn wants_client_bytes(&self) -> bool {
        let unsent = self.inbox.unsent();
        let has_room = unsent.len() < limits::BUFFER || unsent.len() < requests::bytes_needed(unsent);
        (has_room || !self.holds(Rule::LimitClientBytes)) && !self.is_client_closed && !self.is_closed()
    }

    /// Whether the primary could stop now without an error for the client, as far as waiting can help.
    pub fn is_quiet(&self) -> bool {
        match self.link {
            Link::Attached(_) if self.holds(Rule::QuietBetweenTransactions) => {
                self.can_pause() && self.exchange.is_none() && !self.is_inside_request()
            }
            _ => true,
        }
    }

    /// Whether the server connection has ended, and it is not known yet whether its run has.
    pub fn is_lost(&self) -> bool {
        matches!(self.link, Link::Lost(_))
    }

    /// Whether the session would continue on another run, as far as its state decides that.
    pub fn can_be_carried(&self) -> bool {
        self.obstacle().is_none() && self.lost_data().is_none()
    }

    /// Why the session would end in a failover now.
    pub fn failover_obstacle(&self) -> Option<Obstacle> {
        let unreplicated = self.exposure.unreplicated_on.map(|_| Obstacle::LoweredDurability);
        self.lost_data().or_else(|| self.obstacle()).or(unreplicated)
    }

    /// Why the session has ended, if it could not be carried.
    pub fn ending(&self) -> Option<&Obstacle> {
        self.ending.as_ref()
    }

    /// Whether it may have advisory locks that outlast its transaction.
    pub fn may_hold_locks(&self) -> bool {
        self.state.may_hold_locks() || self.request.effects.dirties
    }

    /// Whether the client's next request could as well go to another server.
    fn can_pause(&self) -> bool {
        self.is_between_transactions() && !self.last_insert.is_unfinished() || self.must_reopen_block
    }

    fn is_closed(&self) -> bool {
        matches!(self.link, Link::Closed)
    }

    /// A request that has only prepared statements does not count: asyncpg leaves such requests open.
    fn is_between_transactions(&self) -> bool {
        let request = &self.request;
        let has_only_prepared = !request.does_work && !request.has_failed && request.unanswered.is_empty();
        self.status == Status::Idle && has_only_prepared
    }

    fn hold_deadline(&self) -> Option<Duration> {
        let since = self.held_since.filter(|_| self.holds(Rule::HoldTimeout))?;
        Some(since.saturating_add(self.config.hold_timeout))
    }

    fn holds(&self, rule: Rule) -> bool {
        self.config.rules.hold(rule)
    }

    fn receive_connection(&mut self, login: Login, step: &mut Step<'_>) {
        if !matches!(self.link, Link::Attaching(run) if run == login.run) {
            return;
        }
        // What the client has read, such as the OIDs of types, is untrue in another database of the same name.
        if self.database_oid.zip(login.database_oid).is_some_and(|(own, found)| own != found) {
            if self.config.is_pooled {
                step.output.released = Some(login);
                step.act(Action::Release);
            }
            return self.end(&Failure::NotCarried(Obstacle::OtherDatabase), step);
        }
        self.link = Link::Restoring(login);
    }

    /// Does whatever has become possible.
    fn advance(&mut self, step: &mut Step<'_>) {
        self.follow_primary(step);
        loop {
            self.end_if_data_is_lost(step);
            self.keep_state_known(step);
            self.suspend_if_due(step);
            self.review_wait_after_insert(step);
            self.release_if_free(step);
            self.look_for_ticket();
            self.forgo_needless_ticket();
            self.send_requests(step);
            // A Flush among these requests releases answers, which can let more requests go.
            let waiting = self.answers.len();
            if waiting == 0 {
                break;
            }
            self.receive_answers(&[], step);
            self.follow_primary(step);
            if self.answers.len() == waiting {
                break;
            }
        }
        self.release_if_free(step);
        if self.hold_deadline().is_some_and(|deadline| step.now >= deadline) {
            let failure = match &self.link {
                Link::Lost(loss) if loss.is_in_doubt() => Failure::OutcomeUnknown,
                _ if self.awaits_pool() => Failure::PoolExhausted,
                _ => Failure::NoPrimary,
            };
            self.end(&failure, step);
        } else if self.is_draining && (self.is_idle() || !self.holds(Rule::DrainBetweenTransactions)) {
            self.end(&Failure::Drained, step);
        }
    }

    fn is_idle(&self) -> bool {
        self.is_between_transactions() && self.inbox.unsent().is_empty() && self.skip == Skip::Nothing
    }

    /// The client's next request waits for a primary.
    fn hold(&mut self, step: &mut Step<'_>) {
        if matches!(self.link, Link::Detached) && self.primary.phase == Phase::Open {
            self.link = Link::Attaching(self.primary.run);
            step.act(Action::Attach(self.primary.run));
        }
        if self.held_since.is_none() {
            self.held_since = Some(step.now);
            if !self.awaits_pool() {
                step.act(Action::Report(Occurrence::Held));
            }
        }
    }

    fn end(&mut self, failure: &Failure, step: &mut Step<'_>) {
        if let Failure::NotCarried(obstacle) = failure {
            self.ending = Some(obstacle.clone());
        }
        if !self.is_closed() && !self.is_inside_answer() {
            let failure = if self.is_repeating_read() { &Failure::OutcomeUnknown } else { failure };
            failure.send(Severity::Fatal, step.output);
        }
        self.close(step);
    }

    /// Whether the server has half a message. A `COPY` can fail before the rest has come.
    fn is_inside_request(&self) -> bool {
        self.client_tail.size > 0 && self.client_tail.is_passed_on
    }

    /// Whether the client has half a message, so that nothing else can be sent to it.
    fn is_inside_answer(&self) -> bool {
        self.server_tail.size > 0 && self.server_tail.is_passed_on && self.holds(Rule::NothingInsideMessage)
    }

    fn close(&mut self, step: &mut Step<'_>) {
        if !self.is_closed() {
            self.link = Link::Closed;
            self.drop_exchange(step);
            step.act(Action::Close);
        }
    }
}
