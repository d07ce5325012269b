//! Watchdog for the postmaster: kills PostgreSQL when it has accepted no new connection for too long.
//!
//! Nothing else notices a postmaster that hangs or is stopped (SIGSTOP): its backends go on, among them the agent's
//! own session, and its standbys stream, but every new client waits for ever. So this task looks at the postmaster's
//! process state and opens test connections. When the postmaster does not respond for too long, every process of
//! PostgreSQL is killed, as in fencing (§5). From then on it is a crash like any other: the peers of a leader hear
//! that it is gone and elect, a standby is started again. The watchdog also works while the operator is paused
//! (`docs/decisions/0005`).
//!
//! It must not kill a postmaster that is only slow, nor one on a machine that was frozen as a whole. So silence
//! counts only while this task itself runs on time, and only over several connections. Any answer ends it, also a
//! refusal: then PostgreSQL starts or stops, which is not this task's concern. Proved by the tests below, against
//! real servers by `tests/servers/lifecycle.rs` of the adapter, and end to end by the scenario `postmaster-frozen`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ha::Instant;
use postgres::Layout;
use postgres::server::{ProbeResult, is_process_stopped, probe_connection};
use tokio::sync::watch;

use super::context::Context;
use super::event_sender::EventSender;
use crate::clock;
use crate::postmaster::PostmasterState;

/// Intervals and time limits.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// Interval between two reads of the postmaster's process state.
    turn: Duration,
    /// Interval between test connections. Each costs PostgreSQL a short-lived process, and a log line if
    /// `log_connections` is on.
    pace: Duration,
    /// How long a test connection waits for its answer: less than half of `silent`, so that a single lost connection
    /// decides nothing.
    probe: Duration,
    /// A postmaster that has not answered for this long counts as hanging. It only forks, so it answers within
    /// milliseconds on a healthy machine, and within a second or two on one that is short of memory or processor
    /// time. Ten seconds without a new session are worth a failover.
    silent: Duration,
    /// A postmaster that is stopped for certain is killed after `fence` (3 s by default), but never earlier than
    /// this: a stop of a second does no harm.
    stopped: Duration,
    /// If this task runs this late, the machine was suspended or overloaded, or the container was frozen.
    late: Duration,
}

const BOUNDS: Bounds = Bounds {
    turn: Duration::from_millis(500),
    pace: Duration::from_secs(2),
    probe: Duration::from_secs(4),
    silent: Duration::from_secs(10),
    stopped: Duration::from_secs(2),
    late: Duration::from_secs(2),
};

/// Starts the watchdog, which runs as long as the runtime.
pub(super) fn start(context: Arc<Context>, event_sender: EventSender) {
    tokio::spawn(async move {
        let mut processes = context.postmaster.watch_state();
        while processes.has_changed().is_ok() {
            let Some(pid) = processes.borrow_and_update().pid() else {
                let _ = processes.changed().await;
                continue;
            };
            let fence = || {
                let settings = context.cluster_config.get().settings;
                settings.map_or(BOUNDS.silent, |wanted| Duration::from_millis(wanted.failover.fence_ms))
            };
            let silence = tokio::select! {
                silence = wait_for_silence(&context.layout, pid, BOUNDS, fence) => Some(silence),
                () = wait_until_replaced(&mut processes, pid) => None,
            };
            if let Some(silence) = silence {
                kill_unresponsive(&context, &event_sender, pid, silence).await;
            }
        }
    });
}

/// Resolves when this postmaster runs no more.
async fn wait_until_replaced(processes: &mut watch::Receiver<PostmasterState>, pid: u32) {
    let _ = processes.wait_for(|state| state.pid() != Some(pid)).await;
}

/// Kills every process of PostgreSQL, unless another postmaster runs by now.
async fn kill_unresponsive(context: &Context, event_sender: &EventSender, pid: u32, silence: Silence) {
    if context.postmaster.current_state().pid() != Some(pid) {
        return;
    }
    let what = silence.to_string();
    tracing::error!(pid, what, "PostgreSQL accepts no new connections: all its processes are killed");
    if let Some(wanted) = context.cluster_config.get().settings {
        let note = format!("{what}: all processes of PostgreSQL were killed");
        event_sender.send_warning(&wanted.cluster.uid, "NotAccepting", &note);
    }
    // Without a bound, as in fencing: a process in uninterruptible sleep must be waited for.
    if let Err(error) = context.postmaster.kill_all().await {
        tracing::error!(error = telemetry::report(&error), "PostgreSQL could not be killed");
    }
}

type RunningProbe = Pin<Box<dyn Future<Output = ProbeResult> + Send>>;

/// Resolves when this postmaster has been silent for too long.
async fn wait_for_silence(
    layout: &Layout,
    pid: u32,
    bounds: Bounds,
    fence: impl Fn() -> Duration,
) -> Silence {
    let mut health = PostmasterHealth::new(bounds);
    let mut running_probe: Option<RunningProbe> = None;
    let mut asked_at = clock::now();
    let mut due = asked_at;
    loop {
        let now = clock::now();
        // A process whose state cannot be read has ended, which the supervisor reports.
        if health.observe_state(now, is_process_stopped(pid).unwrap_or(false)) == OnTime::No {
            // The pending connection may have been answered long ago: open another one.
            running_probe = None;
            due = now;
        }
        if let Some(silence) = health.silence_beyond_bound(now, fence()) {
            return silence;
        }
        if running_probe.is_none() && now >= due {
            let layout = layout.clone();
            (asked_at, due) = (now, now.after(bounds.pace));
            running_probe = Some(Box::pin(async move { probe_connection(&layout, bounds.probe).await }));
        }
        tokio::select! {
            () = tokio::time::sleep(bounds.turn) => {}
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

/// What is known of one postmaster.
#[derive(Debug)]
struct PostmasterHealth {
    bounds: Bounds,
    last_turn: Option<Instant>,
    stopped_since: Option<Instant>,
    /// When the first of the unanswered connections was opened.
    silent_since: Option<Instant>,
}

/// Whether a turn came when it was due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnTime {
    Yes,
    No,
}

/// How a postmaster has failed to respond for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Silence {
    /// Its process is stopped, for this long.
    Stopped(Duration),
    /// Its process runs, but has answered no new connection for this long.
    Unanswered(Duration),
}

impl std::fmt::Display for Silence {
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
    fn new(bounds: Bounds) -> Self {
        Self { bounds, last_turn: None, stopped_since: None, silent_since: None }
    }

    /// Records the postmaster's process state. A late turn resets both timers.
    fn observe_state(&mut self, now: Instant, stopped: bool) -> OnTime {
        let late = self.last_turn.replace(now).is_some_and(|last| now.since(last) > self.bounds.late);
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

    /// Takes the result of the test connection that was opened at `asked_at`.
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

    /// The silence, once it has lasted too long. For a stopped postmaster the limit is `fence`.
    fn silence_beyond_bound(&self, now: Instant, fence: Duration) -> Option<Silence> {
        let lasted = |since: Option<Instant>| since.map(|since| now.since(since));
        if let Some(long) = lasted(self.stopped_since).filter(|long| *long >= fence.max(self.bounds.stopped))
        {
            return Some(Silence::Stopped(long));
        }
        lasted(self.silent_since).filter(|long| *long >= self.bounds.silent).map(Silence::Unanswered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCE: Duration = Duration::from_secs(3);

    fn at(millis: u64) -> Instant {
        Instant(1_000_000_000 + millis * 1_000_000)
    }

    /// Runs punctual turns over `millis`. Returns the first one at which the silence has lasted too long.
    fn turns(
        health: &mut PostmasterHealth,
        millis: std::ops::Range<u64>,
        stopped: bool,
    ) -> Option<(u64, Silence)> {
        millis.step_by(500).find_map(|millis| {
            assert_eq!(health.observe_state(at(millis), stopped), OnTime::Yes);
            health.silence_beyond_bound(at(millis), FENCE).map(|silence| (millis, silence))
        })
    }

    #[test]
    fn a_stop_of_a_second_or_two_costs_nothing_and_one_of_the_fence_is_an_end() {
        let mut health = PostmasterHealth::new(BOUNDS);
        for begins in [0, 3_500, 7_000] {
            assert_eq!(turns(&mut health, begins..begins + 3_000, true), None, "each is short");
            assert_eq!(turns(&mut health, begins + 3_000..begins + 3_500, false), None);
        }
        let ended = turns(&mut health, 10_500..20_000, true);
        assert_eq!(ended, Some((13_500, Silence::Stopped(FENCE))));
    }

    #[test]
    fn silence_is_counted_from_the_first_question_and_any_answer_ends_it() {
        for answer in [
            ProbeResult::Answered,
            ProbeResult::Refused,
            ProbeResult::Unknown { why: "no descriptors".into() },
        ] {
            let mut health = PostmasterHealth::new(BOUNDS);
            assert_eq!(turns(&mut health, 0..4_000, false), None);
            health.observe_answer(at(0), &ProbeResult::Silent);
            assert_eq!(turns(&mut health, 4_000..8_000, false), None);
            health.observe_answer(at(4_000), &ProbeResult::Silent);
            assert_eq!(turns(&mut health, 8_000..10_000, false), None);
            health.observe_answer(at(8_000), &answer);
            assert_eq!(turns(&mut health, 10_000..14_000, false), None, "{answer:?}");
            health.observe_answer(at(10_000), &ProbeResult::Silent);
            health.observe_answer(at(14_000), &ProbeResult::Silent);
            let ended = turns(&mut health, 14_000..30_000, false);
            assert_eq!(ended, Some((20_000, Silence::Unanswered(BOUNDS.silent))), "{answer:?}");
        }
    }

    #[test]
    fn no_single_connection_decides() {
        assert!(BOUNDS.probe * 2 < BOUNDS.silent);
        let mut health = PostmasterHealth::new(BOUNDS);
        health.observe_answer(at(0), &ProbeResult::Silent);
        assert_eq!(turns(&mut health, 4_000..8_000, false), None);
    }

    #[test]
    fn whoever_was_frozen_too_knows_nothing_and_begins_anew() {
        let mut health = PostmasterHealth::new(BOUNDS);
        assert_eq!(turns(&mut health, 0..2_500, true), None);
        health.observe_answer(at(0), &ProbeResult::Silent);
        // The whole pod was frozen, or the machine slept, for a minute.
        assert_eq!(health.observe_state(at(60_000), true), OnTime::No);
        assert_eq!(health.silence_beyond_bound(at(60_000), FENCE), None);
        let ended = turns(&mut health, 60_500..80_000, true);
        assert_eq!(ended, Some((63_000, Silence::Stopped(FENCE))), "if it goes on it counts from the thaw");
    }
    /// A tenth of the production limits.
    const QUICK: Bounds = Bounds {
        turn: Duration::from_millis(50),
        pace: Duration::from_millis(200),
        probe: Duration::from_millis(400),
        silent: Duration::from_secs(1),
        stopped: Duration::from_millis(200),
        late: Duration::from_secs(60),
    };
    const QUICK_FENCE: Duration = Duration::from_millis(300);
    const WHILE: Duration = Duration::from_millis(1500);
    /// Longer limits, for tests in which the watchdog must not fire even on a slow machine.
    const SLOW: Bounds =
        Bounds { probe: Duration::from_secs(1), silent: Duration::from_millis(2500), ..QUICK };

    /// A fake postmaster: a process that can be stopped, and a socket.
    struct Scene {
        process: std::process::Child,
        layout: Layout,
        _directory: tempfile::TempDir,
    }

    impl Scene {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let layout = Layout::new(directory.path()).with_socket(directory.path(), 5432);
            let process = std::process::Command::new("sleep").arg("60").spawn().unwrap();
            Self { process, layout, _directory: directory }
        }

        fn listen(&self) -> tokio::net::UnixListener {
            tokio::net::UnixListener::bind(self.layout.socket()).unwrap()
        }

        /// Answers every connection.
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

        async fn judged(&self, bounds: Bounds, fence: Duration, within: Duration) -> Option<Silence> {
            let judging = wait_for_silence(&self.layout, self.process.id(), bounds, || fence);
            tokio::time::timeout(within, judging).await.ok()
        }
    }

    impl Drop for Scene {
        fn drop(&mut self) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }

    #[tokio::test]
    async fn who_answers_refuses_or_stops_for_a_moment_lives() {
        let scene = Scene::new();
        assert_eq!(scene.judged(QUICK, QUICK_FENCE, WHILE).await, None, "nobody listens yet");
        let served = scene.serve();
        let (judged, ()) = tokio::join!(scene.judged(SLOW, WHILE, WHILE + SLOW.silent), async {
            scene.signal(rustix::process::Signal::STOP);
            tokio::time::sleep(Duration::from_millis(100)).await;
            scene.signal(rustix::process::Signal::CONT);
        });
        assert_eq!(judged, None);
        served.abort();
    }

    #[tokio::test]
    async fn who_is_stopped_or_answers_nobody_is_judged() {
        let scene = Scene::new();
        let served = scene.serve();
        scene.signal(rustix::process::Signal::STOP);
        let judged = scene.judged(QUICK, QUICK_FENCE, Duration::from_secs(20)).await;
        assert!(matches!(judged, Some(Silence::Stopped(long)) if long >= QUICK_FENCE), "{judged:?}");
        served.abort();
        let scene = Scene::new();
        let _silent = scene.listen();
        let judged = scene.judged(QUICK, QUICK_FENCE, Duration::from_secs(20)).await;
        assert!(matches!(judged, Some(Silence::Unanswered(long)) if long >= QUICK.silent), "{judged:?}");
    }
}
