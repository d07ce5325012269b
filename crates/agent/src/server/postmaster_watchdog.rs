//! Watchdog for the postmaster: kills PostgreSQL when it has accepted no new connection for too long.
//!
//! Nothing else notices a postmaster that hangs or is stopped (SIGSTOP). Its backends keep running, including
//! the agent's session, and its standbys keep streaming, but every new client waits forever. So the watchdog
//! reads the postmaster's process state and opens test connections. If the postmaster is unresponsive for too
//! long, the watchdog kills all processes of PostgreSQL, as fencing does (§5). The kill is handled like any
//! crash: a leader is replaced by an election, and a standby is restarted. The watchdog also works while the
//! cluster is paused.
//!
//! The watchdog must not kill a postmaster that is only slow, or whose whole machine was frozen. So:
//! - The timers restart whenever the watchdog itself runs late.
//! - Several test connections in a row must go unanswered.
//! - A refused connection counts as an answer, because it means that PostgreSQL is starting or shutting down.
//!
//! A test connection does not log in, because a login can fail for unrelated reasons, such as too many
//! connections. Moving the route instead of killing would not be enough, because open sessions could still
//! commit.
//!
//! The tests with real servers are `crates/postgres/tests/servers/lifecycle.rs` and the end-to-end scenario
//! `postmaster-frozen`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use api::health::Reason;
use ha::Instant;
use postgres::Layout;
use postgres::server::{ProbeResult, is_process_stopped, probe_connection};
use tokio::sync::watch;

use crate::clock;
use crate::reporting::event_sender::EventSender;
use crate::server::local_server::LocalServer;
use crate::server::postmaster::PostmasterState;

#[derive(Debug, Clone, Copy)]
struct WatchdogLimits {
    /// Interval between reads of the postmaster's process state.
    poll_interval: Duration,
    /// Interval between test connections. Each costs PostgreSQL a short-lived process, and a log line if
    /// `log_connections` is on.
    probe_interval: Duration,
    /// How long a test connection waits for its answer. This is less than half of `max_unanswered`, so that a
    /// single lost connection cannot trigger a kill.
    probe_timeout: Duration,
    /// A postmaster that has not answered for this long counts as hanging. To answer, it only has to fork.
    /// That takes milliseconds on a healthy machine, and a second or two on an overloaded one. Ten seconds in
    /// which no client can connect justify a failover.
    max_unanswered: Duration,
    /// How long the watchdog tolerates a postmaster that is stopped by a signal. A short stop is harmless.
    /// If the setting `failover.fence` (3 s by default) is longer, the watchdog uses that setting instead.
    min_stopped: Duration,
    /// A longer gap between two polls means that the machine or the container was frozen or overloaded.
    max_poll_gap: Duration,
}

const LIMITS: WatchdogLimits = WatchdogLimits {
    poll_interval: Duration::from_millis(500),
    probe_interval: Duration::from_secs(2),
    probe_timeout: Duration::from_secs(4),
    max_unanswered: Duration::from_secs(10),
    min_stopped: Duration::from_secs(2),
    max_poll_gap: Duration::from_secs(2),
};

pub(crate) fn start(server: Arc<LocalServer>, event_sender: EventSender) {
    tokio::spawn(async move {
        let mut processes = server.postmaster.watch_state();
        while processes.has_changed().is_ok() {
            let Some(pid) = processes.borrow_and_update().pid() else {
                let _ = processes.changed().await;
                continue;
            };
            let fence = || {
                let settings = server.cluster_config.get().settings;
                settings
                    .map_or(LIMITS.max_unanswered, |wanted| Duration::from_millis(wanted.failover.fence_ms))
            };
            // A hung volume has its own timeout, which causes no failover if all volumes hang.
            let is_excused = || {
                server.cluster_config.settings().is_ok_and(|wanted| wanted.failover.volume_timeout_ms > 0)
                    && server.faults.probes.history().is_late(clock::now())
            };
            let hang = tokio::select! {
                hang = wait_for_hang(&server.layout, pid, LIMITS, fence, is_excused) => Some(hang),
                () = wait_until_replaced(&mut processes, pid) => None,
            };
            if let Some(hang) = hang {
                kill_unresponsive(&server, &event_sender, pid, hang).await;
            }
        }
    });
}

async fn wait_until_replaced(processes: &mut watch::Receiver<PostmasterState>, pid: u32) {
    let _ = processes.wait_for(|state| state.pid() != Some(pid)).await;
}

async fn kill_unresponsive(server: &LocalServer, event_sender: &EventSender, pid: u32, hang: Hang) {
    if server.postmaster.current_state().pid() != Some(pid) {
        return;
    }
    let what = hang.to_string();
    tracing::error!(pid, what, "PostgreSQL accepts no new connections: all its processes are killed");
    if let Some(wanted) = server.cluster_config.get().settings {
        let note = format!("{what}: all processes of PostgreSQL were killed");
        event_sender.send_warning(&wanted.cluster.uid, Reason::NotAccepting, &note);
    }
    // Wait without a timeout, because a process in uninterruptible sleep exits only when it wakes.
    if let Err(error) = server.postmaster.kill_all().await {
        tracing::error!(error = telemetry::report(&error), "PostgreSQL could not be killed");
    }
}

type RunningProbe = Pin<Box<dyn Future<Output = ProbeResult> + Send>>;

/// Resolves when this postmaster has been stopped, or has answered no new connection, for too long.
async fn wait_for_hang(
    layout: &Layout,
    pid: u32,
    limits: WatchdogLimits,
    fence: impl Fn() -> Duration,
    is_excused: impl Fn() -> bool,
) -> Hang {
    let mut health = PostmasterHealth::new(limits);
    let mut running_probe: Option<RunningProbe> = None;
    let mut asked_at = clock::now();
    let mut due = asked_at;
    loop {
        let now = clock::now();
        // If the state cannot be read, the process has ended. Ignore that here: the supervisor reports it.
        if health.observe_state(now, is_process_stopped(pid).unwrap_or(false)) == OnTime::No {
            // The watchdog itself ran late, so a timeout of the pending test connection would not prove that
            // the postmaster hangs. Open a new connection.
            running_probe = None;
            due = now;
        }
        if is_excused() {
            (running_probe, health.silent_since) = (None, None);
        }
        if let Some(hang) = health.hang_beyond_limit(now, fence()) {
            return hang;
        }
        if running_probe.is_none() && now >= due {
            let layout = layout.clone();
            (asked_at, due) = (now, now.after(limits.probe_interval));
            running_probe =
                Some(Box::pin(async move { probe_connection(&layout, limits.probe_timeout).await }));
        }
        tokio::select! {
            () = tokio::time::sleep(limits.poll_interval) => {}
            answer = wait_for_answer(&mut running_probe) => {
                running_probe = None;
                health.observe_answer(asked_at, &answer);
            }
        }
    }
}

async fn wait_for_answer(running_probe: &mut Option<RunningProbe>) -> ProbeResult {
    match running_probe {
        Some(running_probe) => running_probe.await,
        None => std::future::pending().await,
    }
}

#[derive(Debug)]
struct PostmasterHealth {
    limits: WatchdogLimits,
    last_poll: Option<Instant>,
    stopped_since: Option<Instant>,
    /// When the first of the unanswered connections was opened.
    silent_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnTime {
    Yes,
    No,
}

/// How a postmaster has failed to respond for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hang {
    /// The process has been stopped by a signal for this long.
    Stopped(Duration),
    /// The process runs, but has answered no new connection for this long.
    Unanswered(Duration),
}

impl std::fmt::Display for Hang {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stopped(long) => write!(f, "the postmaster is stopped for {:.1} s", long.as_secs_f64()),
            Self::Unanswered(long) => {
                write!(f, "the postmaster has answered no new connection for {:.1} s", long.as_secs_f64())
            }
        }
    }
}

impl PostmasterHealth {
    fn new(limits: WatchdogLimits) -> Self {
        Self { limits, last_poll: None, stopped_since: None, silent_since: None }
    }

    fn observe_state(&mut self, now: Instant, stopped: bool) -> OnTime {
        let late = self.last_poll.replace(now).is_some_and(|last| now.since(last) > self.limits.max_poll_gap);
        if late {
            (self.stopped_since, self.silent_since) = (None, None);
        }
        if stopped {
            self.stopped_since.get_or_insert(now);
        } else {
            self.stopped_since = None;
        }
        if late { OnTime::No } else { OnTime::Yes }
    }

    fn observe_answer(&mut self, asked_at: Instant, answer: &ProbeResult) {
        match answer {
            ProbeResult::Silent => {
                self.silent_since.get_or_insert(asked_at);
            }
            ProbeResult::Answered | ProbeResult::Refused => self.silent_since = None,
            ProbeResult::Unknown { why } => {
                tracing::debug!(why, "no test connection could be opened");
                self.silent_since = None;
            }
        }
    }

    fn hang_beyond_limit(&self, now: Instant, fence: Duration) -> Option<Hang> {
        let lasted = |since: Option<Instant>| since.map(|since| now.since(since));
        let max_stopped = fence.max(self.limits.min_stopped);
        let stopped = lasted(self.stopped_since).filter(|long| *long >= max_stopped);
        let unanswered = lasted(self.silent_since).filter(|long| *long >= self.limits.max_unanswered);
        stopped.map(Hang::Stopped).or(unanswered.map(Hang::Unanswered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCE: Duration = Duration::from_secs(3);

    fn at(millis: u64) -> Instant {
        Instant(1_000_000_000 + millis * 1_000_000)
    }

    /// Polls on schedule during `millis`. Returns the first poll at which a limit is exceeded.
    fn poll_during(
        health: &mut PostmasterHealth,
        millis: std::ops::Range<u64>,
        stopped: bool,
    ) -> Option<(u64, Hang)> {
        millis.step_by(500).find_map(|millis| {
            assert_eq!(health.observe_state(at(millis), stopped), OnTime::Yes);
            health.hang_beyond_limit(at(millis), FENCE).map(|hang| (millis, hang))
        })
    }

    #[test]
    fn a_stop_is_tolerated_until_the_fence_has_passed() {
        let mut health = PostmasterHealth::new(LIMITS);
        for begins in [0, 3_500, 7_000] {
            assert_eq!(poll_during(&mut health, begins..begins + 3_000, true), None, "each is short");
            assert_eq!(poll_during(&mut health, begins + 3_000..begins + 3_500, false), None);
        }
        let ended = poll_during(&mut health, 10_500..20_000, true);
        assert_eq!(ended, Some((13_500, Hang::Stopped(FENCE))));
    }

    #[test]
    fn a_hang_counts_from_the_first_unanswered_connection_until_any_answer() {
        for answer in [
            ProbeResult::Answered,
            ProbeResult::Refused,
            ProbeResult::Unknown { why: "no descriptors".into() },
        ] {
            let mut health = PostmasterHealth::new(LIMITS);
            assert_eq!(poll_during(&mut health, 0..4_000, false), None);
            health.observe_answer(at(0), &ProbeResult::Silent);
            assert_eq!(poll_during(&mut health, 4_000..8_000, false), None);
            health.observe_answer(at(4_000), &ProbeResult::Silent);
            assert_eq!(poll_during(&mut health, 8_000..10_000, false), None);
            health.observe_answer(at(8_000), &answer);
            assert_eq!(poll_during(&mut health, 10_000..14_000, false), None, "{answer:?}");
            health.observe_answer(at(10_000), &ProbeResult::Silent);
            health.observe_answer(at(14_000), &ProbeResult::Silent);
            let ended = poll_during(&mut health, 14_000..30_000, false);
            assert_eq!(ended, Some((20_000, Hang::Unanswered(LIMITS.max_unanswered))), "{answer:?}");
        }
    }

    #[test]
    fn a_single_lost_connection_is_tolerated() {
        assert!(LIMITS.probe_timeout * 2 < LIMITS.max_unanswered);
        let mut health = PostmasterHealth::new(LIMITS);
        health.observe_answer(at(0), &ProbeResult::Silent);
        assert_eq!(poll_during(&mut health, 4_000..8_000, false), None);
    }

    #[test]
    fn the_timers_restart_after_the_watchdog_itself_was_frozen() {
        let mut health = PostmasterHealth::new(LIMITS);
        assert_eq!(poll_during(&mut health, 0..2_500, true), None);
        health.observe_answer(at(0), &ProbeResult::Silent);
        // The whole pod was frozen, or the machine slept, for a minute.
        assert_eq!(health.observe_state(at(60_000), true), OnTime::No);
        assert_eq!(health.hang_beyond_limit(at(60_000), FENCE), None);
        let ended = poll_during(&mut health, 60_500..80_000, true);
        assert_eq!(ended, Some((63_000, Hang::Stopped(FENCE))), "the time counts from the thaw");
    }

    /// A tenth of the production limits, except for `max_poll_gap`.
    const QUICK: WatchdogLimits = WatchdogLimits {
        poll_interval: Duration::from_millis(50),
        probe_interval: Duration::from_millis(200),
        probe_timeout: Duration::from_millis(400),
        max_unanswered: Duration::from_secs(1),
        min_stopped: Duration::from_millis(200),
        max_poll_gap: Duration::from_secs(60),
    };
    const QUICK_FENCE: Duration = Duration::from_millis(300);
    const OBSERVATION: Duration = Duration::from_millis(1500);
    /// Longer limits, for tests in which the watchdog must not fire even on a slow machine.
    const SLOW: WatchdogLimits = WatchdogLimits {
        probe_timeout: Duration::from_secs(1),
        max_unanswered: Duration::from_millis(2500),
        ..QUICK
    };

    /// Stands in for a postmaster: a child process to send signals to, and a Unix socket to connect to.
    struct FakePostmaster {
        process: std::process::Child,
        layout: Layout,
        _directory: tempfile::TempDir,
    }

    impl FakePostmaster {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let layout = Layout::new(directory.path()).with_socket(directory.path(), 5432);
            let process = std::process::Command::new("sleep").arg("60").spawn().unwrap();
            Self { process, layout, _directory: directory }
        }

        fn listen(&self) -> tokio::net::UnixListener {
            tokio::net::UnixListener::bind(self.layout.socket()).unwrap()
        }

        fn serve(&self) -> tokio::task::JoinHandle<()> {
            let listener = self.listen();
            tokio::spawn(async move {
                loop {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, b"N").await;
                }
            })
        }

        fn signal(&self, signal: rustix::process::Signal) {
            let pid = rustix::process::Pid::from_raw(self.process.id().cast_signed()).unwrap();
            rustix::process::kill_process(pid, signal).unwrap();
        }

        async fn detect(&self, limits: WatchdogLimits, fence: Duration, within: Duration) -> Option<Hang> {
            let detection = wait_for_hang(&self.layout, self.process.id(), limits, || fence, || false);
            tokio::time::timeout(within, detection).await.ok()
        }
    }

    impl Drop for FakePostmaster {
        fn drop(&mut self) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }

    #[tokio::test]
    async fn a_postmaster_that_answers_refuses_or_stops_briefly_is_left_alone() {
        let fake = FakePostmaster::new();
        assert_eq!(fake.detect(QUICK, QUICK_FENCE, OBSERVATION).await, None, "nobody listens yet");
        let served = fake.serve();
        let (hang, ()) =
            tokio::join!(fake.detect(SLOW, OBSERVATION, OBSERVATION + SLOW.max_unanswered), async {
                fake.signal(rustix::process::Signal::STOP);
                tokio::time::sleep(Duration::from_millis(100)).await;
                fake.signal(rustix::process::Signal::CONT);
            });
        assert_eq!(hang, None);
        served.abort();
    }

    #[tokio::test]
    async fn a_stopped_or_unresponsive_postmaster_is_detected() {
        let fake = FakePostmaster::new();
        let served = fake.serve();
        fake.signal(rustix::process::Signal::STOP);
        let hang = fake.detect(QUICK, QUICK_FENCE, Duration::from_secs(20)).await;
        assert!(matches!(hang, Some(Hang::Stopped(long)) if long >= QUICK_FENCE), "{hang:?}");
        served.abort();
        let fake = FakePostmaster::new();
        let _silent = fake.listen();
        let hang = fake.detect(QUICK, QUICK_FENCE, Duration::from_secs(20)).await;
        assert!(matches!(hang, Some(Hang::Unanswered(long)) if long >= QUICK.max_unanswered), "{hang:?}");
    }
}
