//! Moves one session's bytes, and carries out what its [`Session`] decides.
//!
//! A round trip costs two reads and two writes. Tokio takes a short read as a drained socket, so asking again
//! costs no system call. The timer is set only for a deadline that is earlier than its own.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use session::verdict::{Ticket, Verdict};
use session::{Action, Config, Input, Login, Obstacle, Output, Phase, Primary, Rules, RunId, Session};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local, yield_now};
use tokio::time::{Instant, Sleep, sleep_until};
use wire::proxy::Run;

use crate::agents::{Activity, Route};
use crate::cancel;
use crate::places::Place;
use crate::pools::Pool;
use crate::process::Proxy;
use crate::reasons::Counted;
use crate::server::lines::Waiter;
use crate::server::{self, Credentials, LoggedIn, LoginError};
use crate::sessions::{Mailbox, Notice};
use crate::stream::{self, Stream};

/// The proxy reads nothing that could add to this many unsent bytes.
const MAX_UNSENT: usize = 64 * 1024;
/// How often a session reads both sides before the others have their turn.
const ROUNDS_PER_TURN: usize = 8;

enum Server {
    None,
    Attaching(Pin<Box<dyn Future<Output = Result<LoggedIn, String>>>>),
    Attached(server::Connection),
    /// The connection has ended during a commit.
    Judging(Pin<Box<dyn Future<Output = Verdict>>>),
}

/// Where a new session gets its first server connection.
pub(crate) enum Source {
    Own(server::Connection),
    Pool(Rc<Pool>),
}

/// Why a session gives up its turn although it has work.
enum Pause {
    OthersFirst,
    Closed,
}

pub(crate) struct Relay {
    proxy: Rc<Proxy>,
    mailbox: Rc<Mailbox>,
    credentials: Rc<Credentials>,
    session: Session,
    output: Output,
    client: Stream,
    server: Server,
    /// The run of the last server connection.
    run: Option<Run>,
    pool: Option<Rc<Pool>>,
    /// Only for a session that has a connection of its own to the primary.
    place: Option<Place>,
    /// A cancel request may still hit the server connection, so no other session may get it.
    was_cancelled: bool,
    /// The last one that the session was told.
    primary: Primary,
    now: Instant,
    timer: Option<Pin<Box<Sleep>>>,
    /// Holds the connection of the cancel request that the session is looking at.
    canceller: Option<oneshot::Sender<()>>,
    /// The cancel requests that are on their way to the server.
    cancels: Vec<JoinHandle<()>>,
    is_client_open: bool,
    /// The run for which the session counts as busy.
    busy_on: Option<RunId>,
    counted: Counted,
    is_closed: bool,
}

impl Relay {
    /// The client gets `greeting` first.
    pub(crate) fn new(
        proxy: Rc<Proxy>,
        mailbox: Rc<Mailbox>,
        credentials: Credentials,
        (client, greeting): (Stream, Vec<u8>),
        (source, login): (Source, Login),
        primary: Primary,
    ) -> Self {
        let (run, server, pool) = match source {
            Source::Own(connection) => (Some(connection.run), Server::Attached(connection), None),
            Source::Pool(pool) => (None, Server::None, Some(pool)),
        };
        let config = Config {
            is_pooled: pool.is_some(),
            is_reader: credentials.route == Route::Read,
            hold_timeout: proxy.flags.hold_timeout,
            resolve_commits: proxy.flags.resolve_commits && credentials.route == Route::Write,
            rules: Rules::default(),
        };
        let place = (pool.is_none() && credentials.route == Route::Write)
            .then(|| proxy.places.hold(login.run, credentials.limits()));
        mailbox.post(Notice::Wake);
        Self {
            proxy,
            mailbox,
            credentials: Rc::new(credentials),
            session: Session::new(config, login, primary),
            output: Output { to_client: greeting, ..Output::default() },
            client,
            run,
            pool,
            place,
            was_cancelled: false,
            server,
            primary,
            now: Instant::now(),
            timer: None,
            canceller: None,
            cancels: Vec::new(),
            is_client_open: true,
            busy_on: None,
            counted: Counted::default(),
            is_closed: false,
        }
    }

    pub(crate) async fn run(mut self: Box<Self>) {
        while let Pause::OthersFirst = poll_fn(|context| self.poll_turn(context)).await {
            yield_now().await;
        }
        self.set_busy(false);
        self.place = None;
        self.proxy.reasons.end_session(&mut self.counted, &self.credentials.startup, self.session.ending());
        self.proxy.sessions.remove(&self.mailbox);
        let Self { client, server, output, proxy, credentials, primary, pool, .. } = *self;
        let close_server = async {
            let Server::Attached(server) = server else { return };
            let Some(target) = proxy.agents.find(credentials.route, primary.run).filter(|_| pool.is_some())
            else {
                return stream::close(server.stream, &output.to_server).await;
            };
            // PostgreSQL finishes the statement first, and until then the connection counts toward its pool.
            spawn_local(async move {
                let _place = (pool, server.permit);
                tokio::select! {
                    () = stream::close_when_noticed(server.stream, &output.to_server) => {}
                    () = proxy.agents.wait_for_loss(&target) => {}
                }
            });
        };
        // The box keeps the task small while the session runs.
        Box::pin(async { tokio::join!(stream::close(client, &output.to_client), close_server) }).await;
    }

    fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<Pause> {
        self.mailbox.set_waker(context.waker());
        self.now = Instant::now();
        self.proxy.buffers.lend(&mut self.output.to_client);
        self.proxy.buffers.lend(&mut self.output.to_server);
        // This comes before the client's bytes, so that no transaction begins after the proxy said it is quiet.
        self.follow();
        let is_waiting = (0..ROUNDS_PER_TURN).any(|_| self.is_closed || !self.poll_round(context));
        self.set_busy(!self.session.is_quiet());
        self.show_state();
        self.keep_place();
        self.proxy.buffers.reclaim(&mut self.output.to_server);
        self.proxy.buffers.reclaim(&mut self.output.to_client);
        match (self.is_closed, is_waiting) {
            (true, _) => Poll::Ready(Pause::Closed),
            (false, true) => Poll::Pending,
            (false, false) => Poll::Ready(Pause::OthersFirst),
        }
    }

    /// Tells the pool, the metrics and a drain what the session holds.
    fn show_state(&mut self) {
        let pin = match (&self.pool, &mut self.server) {
            (Some(pool), Server::Attached(connection)) => {
                self.session.pin().inspect(|_| pool.pin(connection))
            }
            (None, _) if self.proxy.pools.is_some() => Some(&Obstacle::LoginTrigger),
            _ => None,
        };
        let risk = self.session.failover_obstacle();
        self.proxy.reasons.update(&mut self.counted, &self.credentials.startup, pin, risk.as_ref());
        self.mailbox.may_hold_locks.set(self.session.may_hold_locks());
    }

    fn keep_place(&mut self) {
        if let Some(place) = &mut self.place
            && self.primary.phase == Phase::Open
            && !self.is_closed
            && !matches!(self.server, Server::Attaching(_))
        {
            place.follow(&self.proxy, &self.credentials, self.primary.run);
        }
    }

    /// Tells the session which run it must follow. Returns whether that was news.
    fn follow(&mut self) -> bool {
        let activity = || match (self.session.is_lost(), self.session.is_quiet()) {
            (true, _) => Activity::Lost,
            (false, true) if self.session.can_be_carried() => Activity::Quiet,
            (false, true) => Activity::Pinned,
            (false, false) => Activity::Busy,
        };
        let primary = self.proxy.agents.direct(self.credentials.route, self.primary.run, activity);
        let Some(primary) = primary.filter(|primary| *primary != self.primary) else { return false };
        self.primary = primary;
        self.step(Input::Primary(primary));
        true
    }

    /// Returns whether anything happened.
    fn poll_round(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progress = self.poll_server(context);
        has_progress |= self.poll_client(context);
        has_progress |= self.poll_timer(context);
        while let Some(notice) = self.mailbox.take() {
            self.receive_notice(notice);
            has_progress = true;
        }
        // A session that reads changes its member when its transaction has ended.
        has_progress |= self.follow();
        has_progress | self.poll_writes(context)
    }

    fn receive_notice(&mut self, notice: Notice) {
        let input = match notice {
            Notice::Cancel(canceller) => {
                self.canceller = Some(canceller);
                Input::Cancel
            }
            Notice::Confirmed { run, open } => Input::Confirmed { run, open },
            Notice::Drain => Input::Drain,
            Notice::Wake => Input::Wake,
        };
        self.step(input);
        self.canceller = None;
    }

    fn poll_server(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.server {
            Server::Attaching(attempt) => match attempt.as_mut().poll(context) {
                Poll::Pending => return false,
                Poll::Ready(Ok(LoggedIn { connection, login, .. })) => {
                    (self.run, self.was_cancelled) = (Some(connection.run), false);
                    self.server = Server::Attached(connection);
                    if let Some(place) = &mut self.place {
                        *place = self.proxy.places.hold(login.run, self.credentials.limits());
                    }
                    self.step(Input::Attached(login));
                }
                Poll::Ready(Err(reason)) => {
                    self.server = Server::None;
                    self.step(Input::AttachRefused(&reason));
                }
            },
            Server::Judging(question) => {
                let Poll::Ready(verdict) = question.as_mut().poll(context) else { return false };
                self.server = Server::None;
                self.step(Input::Verdict(verdict));
            }
            Server::Attached(server) if self.output.to_client.len() < MAX_UNSENT => {
                let proxy = Rc::clone(&self.proxy);
                let mut buffer = proxy.buffers.read.borrow_mut();
                match poll_read(&mut server.stream, context, &mut buffer) {
                    Poll::Pending => return false,
                    Poll::Ready([]) => {
                        self.drop_server();
                        self.step(Input::ServerClosed);
                    }
                    Poll::Ready(bytes) => self.step(Input::Server(bytes)),
                }
            }
            Server::Attached(_) | Server::None => return false,
        }
        true
    }

    fn poll_client(&mut self, context: &mut Context<'_>) -> bool {
        let has_room = self.output.to_client.len() < MAX_UNSENT && self.output.to_server.len() < MAX_UNSENT;
        // A cancel request that arrives late would hit the client's next statement.
        self.cancels.retain_mut(|cancel| Pin::new(cancel).poll(context).is_pending());
        if !(self.is_client_open && has_room && self.cancels.is_empty() && self.session.wants_client_bytes())
        {
            return false;
        }
        let proxy = Rc::clone(&self.proxy);
        let mut buffer = proxy.buffers.read.borrow_mut();
        match poll_read(&mut self.client, context, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready([]) => {
                self.is_client_open = false;
                self.step(Input::ClientClosed);
            }
            Poll::Ready(bytes) => self.step(Input::Client(bytes)),
        }
        true
    }

    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(deadline) = self.session.deadline().map(|deadline| self.proxy.started + deadline)
            && self.timer.as_ref().is_none_or(|timer| deadline < timer.deadline())
        {
            self.timer = Some(Box::pin(sleep_until(deadline)));
        }
        if self.timer.as_mut().is_none_or(|timer| timer.as_mut().poll(context).is_pending()) {
            return false;
        }
        (self.timer, self.now) = (None, Instant::now());
        self.step(Input::Wake);
        true
    }

    fn poll_writes(&mut self, context: &mut Context<'_>) -> bool {
        let unsent = self.output.to_server.len() + self.output.to_client.len();
        if let Server::Attached(server) = &mut self.server
            && let Poll::Ready(Err(_)) = poll_write(&mut server.stream, context, &mut self.output.to_server)
        {
            // Reading goes on, and finds the server's last error and then the end of the connection.
            self.output.to_server.clear();
        }
        if let Poll::Ready(Err(_)) = poll_write(&mut self.client, context, &mut self.output.to_client) {
            self.output.to_client.clear();
            self.is_closed = true;
        }
        self.output.to_server.len() + self.output.to_client.len() < unsent
    }

    fn step(&mut self, input: Input<'_>) {
        let now = self.now.duration_since(self.proxy.started);
        self.session.step(input, now, &mut self.mailbox.database.borrow_mut(), &mut self.output);
        let mut actions = std::mem::take(&mut self.output.actions);
        for action in actions.drain(..) {
            match action {
                Action::Attach(run) => self.attach(run),
                Action::Detach => self.server = Server::None,
                Action::Release => self.release(),
                Action::Confirm(run) => {
                    self.proxy.agents.confirm(self.credentials.route, run, Rc::clone(&self.mailbox));
                }
                Action::Judge(ticket) => self.judge(ticket),
                Action::CancelOnServer => self.cancel_on_server(),
                Action::WakeDatabase => self.proxy.sessions.wake_others_of_database(&self.mailbox),
                Action::AnnounceDefinition if self.credentials.route == Route::Write => {
                    let database = &self.credentials.startup.database;
                    self.proxy.agents.announce_definition(database);
                    self.proxy.sessions.outdate_route(Route::Read, database);
                }
                Action::AnnounceDefinition => {}
                Action::Close => self.is_closed = true,
                Action::Report(occurrence) => self.proxy.metrics.count(occurrence),
            }
        }
        self.output.actions = actions;
    }

    fn attach(&mut self, run: RunId) {
        let reservation = self.place.as_mut().and_then(|place| place.take_reservation(run));
        let (proxy, credentials) = (Rc::clone(&self.proxy), Rc::clone(&self.credentials));
        self.server = Server::Attaching(match self.pool.clone() {
            None => Box::pin(async move {
                credentials.access.ensure_admitted(&proxy.agents).await?;
                if let Some(reservation) = reservation
                    && let Some(server) = reservation.claim().await
                {
                    return Ok(server);
                }
                attach_without_pool(&proxy, run, &credentials).await
            }),
            Some(pool) => {
                let (wish, needs_new) = (self.session.wish(), self.session.needs_new_connection());
                Box::pin(async move {
                    credentials.access.ensure_admitted(&proxy.agents).await?;
                    pool.attach(proxy, run, credentials, wish, needs_new).await
                })
            }
        });
    }

    fn release(&mut self) {
        // After a `COPY` that has failed, the rest of its data may be unsent.
        let is_reusable = !self.was_cancelled && self.output.to_server.is_empty();
        if let (Server::Attached(connection), Some(login), Some(pool)) =
            (std::mem::replace(&mut self.server, Server::None), self.output.released.take(), &self.pool)
            && is_reusable
        {
            pool.release(&self.proxy, connection, login, self.now);
        }
        self.output.to_server.clear();
    }

    fn judge(&mut self, ticket: Ticket) {
        let (proxy, Some(run)) = (Rc::clone(&self.proxy), self.run) else { return };
        self.server = Server::Judging(Box::pin(async move { proxy.agents.judge(run, ticket).await }));
    }

    fn drop_server(&mut self) {
        self.server = Server::None;
        self.output.to_server.clear();
    }

    fn cancel_on_server(&mut self) {
        let Server::Attached(server) = &self.server else { return };
        let tls = (server.name.clone(), self.proxy.certificates.current().to_postgres.clone());
        let request = cancel::send(server.address, Some(tls), server.key.request());
        let canceller = self.canceller.take();
        self.was_cancelled = true;
        self.cancels.push(spawn_local(async move {
            // The request ends with the client's cancel connection, so the limit of logins bounds both.
            match canceller {
                Some(mut canceller) => tokio::select! {
                    _ = request => {}
                    () = canceller.closed() => {}
                },
                None => _ = request.await,
            }
        }));
    }

    fn set_busy(&mut self, is_busy: bool) {
        let (route, now) = (self.credentials.route, is_busy.then_some(self.primary.run));
        let before = std::mem::replace(&mut self.busy_on, now);
        if before != now {
            for (run, is_busy) in [(now, true), (before, false)] {
                if let Some(run) = run {
                    self.proxy.agents.count_busy(route, run, is_busy);
                }
            }
        }
    }
}

/// A place can become free while the request is held. The error is the reason for the client.
async fn attach_without_pool(
    proxy: &Proxy,
    run: RunId,
    credentials: &Credentials,
) -> Result<LoggedIn, String> {
    let (mut waiter, since) = (Waiter::default(), Instant::now());
    loop {
        let outcome = proxy.servers.attach(run, credentials, &mut waiter).await;
        let Err(LoginError::Full(full, _)) = outcome else {
            return outcome.map_err(|error| error.to_string());
        };
        waiter.wait_for_place(proxy, &full, since).await;
    }
}

/// Reads what has arrived, which TLS hands out record by record. No bytes mean that the connection has ended.
fn poll_read<'a>(stream: &mut Stream, context: &mut Context<'_>, buffer: &'a mut [u8]) -> Poll<&'a [u8]> {
    let mut read = ReadBuf::new(buffer);
    while read.remaining() > 0 {
        let before = read.filled().len();
        match Pin::new(&mut *stream).poll_read(context, &mut read) {
            Poll::Pending if before == 0 => return Poll::Pending,
            Poll::Ready(Ok(())) if read.filled().len() > before => {}
            // The next read finds an end again.
            _ => break,
        }
    }
    let length = read.filled().len();
    Poll::Ready(&buffer[..length])
}

/// Removes from `unsent` what the connection takes.
fn poll_write(stream: &mut Stream, context: &mut Context<'_>, unsent: &mut Vec<u8>) -> Poll<io::Result<()>> {
    let mut rest = &unsent[..];
    let outcome = poll_write_all(stream, context, &mut rest);
    // Moving the rest of a large statement after each write would take seconds.
    unsent.drain(..unsent.len() - rest.len());
    outcome
}

fn poll_write_all(stream: &mut Stream, context: &mut Context<'_>, rest: &mut &[u8]) -> Poll<io::Result<()>> {
    while !rest.is_empty() {
        match ready!(Pin::new(&mut *stream).poll_write(context, rest))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => *rest = &rest[written..],
        }
    }
    // TLS may hold bytes that the socket did not take.
    Pin::new(stream).poll_flush(context)
}
