//! Takes a client from its first byte to its session, or to a refusal.

mod authentication;
mod connection;
mod refusal;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use listener::ConnectionSlot;
use session::Login;
use session::message::{self, Status};
use session::startup::{Packet, Startup};
use session::tags::backend;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::agents::{Activity, Route, Target};
use crate::metrics::GaugeGuard;
use crate::process::Proxy;
use crate::relay::{Relay, Source};
use crate::server::lines::Waiter;
use crate::server::{Backoff, Credentials, LoggedIn, LoginError};
use crate::sessions::DatabaseKey;
use crate::{cancel, places, stream};
use authentication::Authenticated;
use connection::Connection;
use refusal::Refusal;

/// The time for one attempt at an open leader, even if the hold timeout is shorter.
const MIN_ATTEMPT: Duration = Duration::from_secs(2);
/// An evicted connection does not count toward any limit, so it has to go soon.
const EVICTED_LINGER: Duration = Duration::from_millis(50);
/// Tells another proxy that its cancel request has found the session.
const CANCEL_DELIVERED: &[u8] = b"C";

pub(crate) async fn serve(proxy: Rc<Proxy>, route: Route, socket: TcpStream, address: IpAddr) {
    // The box frees the login's memory when the session begins.
    if let Some((relay, _slot)) = Box::pin(receive(&proxy, route, socket, address)).await {
        relay.run().await;
    }
}

/// What became of a connection that was not refused.
enum Outcome {
    Session(Box<Admission>),
    /// With the last bytes to send.
    Cancelled(&'static [u8]),
}

struct Admission {
    slot: GaugeGuard,
    credentials: Credentials,
    source: Source,
    login: Login,
    notices: Vec<u8>,
}

async fn receive(
    proxy: &Rc<Proxy>,
    route: Route,
    socket: TcpStream,
    address: IpAddr,
) -> Option<(Box<Relay>, GaugeGuard)> {
    let slot = proxy.limits.begin_login();
    let mut connection = Connection::new(route, address, proxy.flags.login_timeout);
    let outcome = tokio::select! {
        biased;
        outcome = open(proxy, socket, &mut connection, &slot) => outcome,
        () = slot.evicted() => Err(Refusal::Evicted),
    };
    let refusal = match outcome {
        Ok(Outcome::Session(admission)) => match begin_session(proxy, &mut connection, *admission) {
            Ok(session) => return Some(session),
            Err(refusal) => refusal,
        },
        Ok(Outcome::Cancelled(last)) => {
            close(connection, last, &slot).await;
            return None;
        }
        Err(refusal) => refusal,
    };
    proxy.metrics.count_login(refusal.result());
    if matches!(
        refusal,
        Refusal::ByAgent { .. }
            | Refusal::ByServer(_)
            | Refusal::NoPrimary(_)
            | Refusal::NoReader(_)
            | Refusal::AgentBusy(_)
            | Refusal::NoConnection(_)
    ) {
        tracing::info!(client = %address, result = refusal.result(), "refused a login");
    } else {
        tracing::debug!(client = %address, result = refusal.result(), "refused a login");
    }
    if matches!(refusal, Refusal::Evicted) {
        let _ =
            timeout(EVICTED_LINGER, stream::close(connection.take_stream().ok()?, &refusal.message())).await;
    } else {
        close(connection, &refusal.message(), &slot).await;
    }
    None
}

async fn close(mut connection: Connection, last: &[u8], slot: &ConnectionSlot) {
    let Ok(stream) = connection.take_stream() else { return };
    tokio::select! {
        biased;
        () = stream::close(stream, last) => {}
        () = slot.evicted() => {}
    }
}

async fn open(
    proxy: &Proxy,
    socket: TcpStream,
    connection: &mut Connection,
    slot: &ConnectionSlot,
) -> Result<Outcome, Refusal> {
    match connection.negotiate(socket, &proxy.certificates).await? {
        Packet::Startup(startup) => log_in(proxy, connection, startup, slot).await.map(Outcome::Session),
        Packet::Cancel(key) => {
            cancel::deliver_or_forward(proxy, &key, connection.has_tls()).await;
            Ok(Outcome::Cancelled(b""))
        }
        Packet::ForwardedCancel(key) => {
            Ok(Outcome::Cancelled(if cancel::deliver(proxy, &key).await { CANCEL_DELIVERED } else { b"" }))
        }
        Packet::SslRequest | Packet::GssEncryptionRequest => {
            Err(Refusal::protocol("the client asks for encryption again"))
        }
    }
}

async fn log_in(
    proxy: &Proxy,
    connection: &mut Connection,
    mut startup: Startup,
    slot: &ConnectionSlot,
) -> Result<Box<Admission>, Refusal> {
    let full = Refusal::TooManyClients(proxy.limits.max_sessions);
    if !proxy.admits_clients.get() {
        return Err(Refusal::Terminating);
    }
    if proxy.limits.is_full() {
        return Err(full);
    }
    proxy.last_login.set(Instant::now());
    let _awaited_by_drain = Rc::clone(&proxy.begun_logins);
    let deadline = Instant::now() + proxy.flags.hold_timeout;
    let mut hold = Hold { proxy, deadline, backoff: Backoff::default(), obstacle: None };
    let Authenticated { keys, access, facts, checked_on, password, accepted } =
        authentication::authenticate(&mut hold, connection, &startup, slot).await?;
    if !proxy.admits_clients.get() {
        return Err(Refusal::Terminating);
    }
    let slot = proxy.limits.admit(slot).ok_or(full)?;
    connection.send(&accepted).await?;
    startup.add_keepalives();
    let credentials =
        Credentials { route: connection.route, startup, keys, access, is_privileged: facts.is_privileged };
    let mut target = hold.open_target(credentials.route).await?;
    // A login trigger must run for each client, and a reset would remove what it has set.
    let pools = proxy.pools.as_ref().filter(|_| !facts.has_login_trigger);
    let Some(pool) = pools.map(|pools| pools.admit(&credentials, facts.rights, password)) else {
        let carried = places::let_carried_sessions_pass(proxy, &credentials, checked_on, facts.free_places);
        hold.attempt(&target, carried).await;
        let LoggedIn { connection, login, notices } =
            log_in_to_server(&mut hold, target, &credentials).await?;
        let source = Source::Own(connection);
        return Ok(Box::new(Admission { slot, credentials, source, login, notices }));
    };
    // A pool without a connection to this run has a free permit soon. Its first login finds mistakes in options.
    let mut permit = None;
    let login = loop {
        if let Some(login) = pool.greeting(target.id) {
            break login;
        }
        if permit.is_some() {
            break pool.add(log_in_to_server(&mut hold, target, &credentials).await?);
        }
        let waited = timeout_at(hold.deadline, pool.permit()).await;
        permit = waited.map_err(|_| hold.no_connection(&target, "all connections of the pool are in use"))?;
        if !proxy.agents.takes_logins(&target) {
            target = hold.open_target(credentials.route).await?;
        }
    };
    Ok(Box::new(Admission { slot, credentials, source: Source::Pool(pool), login, notices: Vec::new() }))
}

/// Tries `target` first.
async fn log_in_to_server(
    hold: &mut Hold<'_>,
    mut target: Target,
    credentials: &Credentials,
) -> Result<LoggedIn, Refusal> {
    let (proxy, since, mut waiter) = (hold.proxy, Instant::now(), Waiter::default());
    loop {
        let was_first = waiter.is_first(target.run);
        let outcome = hold.attempt(&target, proxy.servers.log_in(&target, credentials, &mut waiter)).await;
        match outcome {
            Some(Ok(server)) => return Ok(server),
            // With pools, a place becomes free after any transaction.
            Some(Err(LoginError::Full(full, _))) if proxy.pools.is_some() => {
                if Instant::now() >= hold.deadline {
                    return Err(
                        hold.no_connection(&target, &format!("too many connections for {}", full.limit))
                    );
                }
                // A reader whose turn has brought no place tries the next member.
                if was_first || !proxy.agents.takes_logins(&target) {
                    target = hold.open_target(credentials.route).await?;
                }
                if target.run == full.run {
                    hold.attempt(&target, waiter.wait_for_place(proxy, &full, since)).await;
                } else {
                    waiter.leave_line();
                }
                continue;
            }
            Some(Err(LoginError::Full(full, None))) => {
                return Err(Refusal::NoConnection(format!(
                    "too many connections for {}, and older sessions wait for one",
                    full.limit
                )));
            }
            Some(Err(error)) if proxy.servers.may_pass(&error, &target) => {
                hold.obstacle = Some(telemetry::report(&error));
            }
            Some(Err(LoginError::Refused(error) | LoginError::Full(_, Some(error)))) => {
                return Err(Refusal::ByServer(error));
            }
            Some(Err(error)) => return Err(Refusal::Unsupported("28000", error.to_string())),
            None => hold.obstacle = Some("PostgreSQL did not answer".to_owned()),
        }
        waiter.leave_line();
        hold.pause(credentials.route).await?;
        target = hold.open_target(credentials.route).await?;
    }
}

fn begin_session(
    proxy: &Rc<Proxy>,
    connection: &mut Connection,
    Admission { slot, credentials, source, login, notices }: Admission,
) -> Result<(Box<Relay>, GaugeGuard), Refusal> {
    let (route, startup) = (credentials.route, &credentials.startup);
    let primary =
        proxy.agents.direct(route, login.run, || Activity::Quiet).ok_or(Refusal::NoPrimary(None))?;
    let stream = connection.take_stream()?;
    let key = if let Source::Own(server) = &source { Some(&server.key) } else { None };
    let database = DatabaseKey { route, name: startup.database.clone(), oid: login.database_oid };
    let mailbox = proxy.sessions.add(database, key, startup.cancel_secret_length());
    let mailbox = mailbox.ok_or(Refusal::Abandoned)?;
    let mut greeting = notices;
    for (name, value) in &login.parameters {
        message::parameter_status(&mut greeting, name, value);
    }
    message::write(&mut greeting, backend::BACKEND_KEY_DATA, |out| {
        out.extend_from_slice(mailbox.key.bytes());
    });
    message::ready_for_query(&mut greeting, Status::Idle);
    proxy.metrics.count_login("admitted");
    let relay =
        Relay::new(Rc::clone(proxy), mailbox, credentials, (stream, greeting), (source, login), primary);
    Ok((Box::new(relay), slot))
}

/// A login's wait for a leader and for its server, which the hold timeout ends.
struct Hold<'a> {
    proxy: &'a Proxy,
    deadline: Instant,
    backoff: Backoff,
    /// Why the last attempt failed.
    obstacle: Option<String>,
}

impl Hold<'_> {
    async fn open_target(&mut self, route: Route) -> Result<Target, Refusal> {
        timeout_at(self.deadline, self.proxy.agents.wait_for_open(route)).await.map_err(|_| {
            self.obstacle = None;
            self.refusal(route)
        })
    }

    fn refusal(&mut self, route: Route) -> Refusal {
        match route {
            Route::Write => Refusal::NoPrimary(self.obstacle.take()),
            Route::Read => Refusal::NoReader(self.obstacle.take()),
        }
    }

    /// For a login that has waited in vain for a connection to `target`.
    fn no_connection(&mut self, target: &Target, cause: &str) -> Refusal {
        if self.proxy.agents.is_unchanged(target) {
            Refusal::NoConnection(format!(
                "no server connection became free within the proxy's holdTimeout: {cause}"
            ))
        } else {
            self.refusal(target.route)
        }
    }

    /// For a login that the leader's agent has not checked. An agent that says it serves is busy, not missing.
    fn unchecked(&self) -> Refusal {
        let Proxy { agents, limits, .. } = self.proxy;
        if !agents.has_been_open_for(Duration::ZERO) {
            Refusal::NoPrimary(None)
        } else if agents.link_to_leader().is_none() {
            Refusal::NoPrimary(Some("the leader's agent does not answer".to_owned()))
        } else {
            Refusal::AgentBusy(format!(
                "the primary's agent did not check the login in time; logins that wait for it in this proxy: {}",
                limits.queue.length()
            ))
        }
    }

    fn attempt_deadline(&self) -> Instant {
        self.deadline.max(Instant::now() + MIN_ATTEMPT)
    }

    /// `None` if `work` takes too long, or `target` is replaced meanwhile.
    async fn attempt<T>(&self, target: &Target, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = timeout_at(self.attempt_deadline(), work) => done.ok(),
            () = self.proxy.agents.wait_for_withdrawal(target) => None,
        }
    }

    async fn pause(&mut self, route: Route) -> Result<(), Refusal> {
        if Instant::now() >= self.deadline {
            return Err(self.refusal(route));
        }
        self.backoff.pause(&self.proxy.agents).await;
        Ok(())
    }
}
