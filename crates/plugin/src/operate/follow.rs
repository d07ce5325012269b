//! Follows an operation until it ends, with a progress bar on a terminal and with lines elsewhere.

use std::time::Duration;

use anyhow::Result;
use api::PostgresCluster;
use api::health::{Kind, Reason};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use crate::cli::Waiting;
use crate::outcome::Outcome;
use crate::rights::CallError;
use crate::{members, terminal};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After a new step, the next is usually possible at once, and the cluster may be down meanwhile. The pause then doubles
/// up to [`POLL_INTERVAL`].
const PAUSE_AFTER_STEP: Duration = Duration::from_millis(25);
/// While a cluster stays down until the plugin's next step, a pause takes one of this many parts of the wait so far,
/// and at least [`URGENT_PAUSE`].
const URGENT_PARTS: u32 = 50;
const URGENT_PAUSE: Duration = Duration::from_millis(50);
/// An operation may take any time. Only the time without an answer from the operator or the API server is limited.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// This is longer than any wait of the members, so they answer first if they can.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The operator has not reported on the operation yet.
    Unseen,
    Running(String),
    /// Like `Running`, but the line stays on a terminal.
    Step(String),
    Percent(u64),
    Done(String),
    /// The operation is over, but its result is not certainly what the user wanted.
    Doubtful(String),
    Failed(String),
    /// The operation has been in this state for too long.
    Stalled(String),
}

/// Ends the wait for an operation whose state shows its progress, once that state no longer changes.
#[derive(Default)]
pub(super) struct StallWatch {
    state: String,
    changed_at: Option<Instant>,
}

impl StallWatch {
    pub(super) fn check(&mut self, progress: Progress) -> Progress {
        let Progress::Running(state) = progress else { return progress };
        if state != self.state {
            self.state.clone_from(&state);
            self.changed_at = None;
        }
        if self.changed_at.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT {
            Progress::Stalled(state)
        } else {
            Progress::Running(state)
        }
    }
}

impl Progress {
    /// The message of a condition, as the state of an operation that goes on.
    pub(super) fn of_condition(cluster: &PostgresCluster, type_: Kind) -> Self {
        cluster.condition(type_).map_or(Self::Unseen, |it| Self::Running(it.message.clone()))
    }

    /// What keeps the operator from carrying out a change of the spec.
    pub(super) fn of_obstacle(cluster: &PostgresCluster) -> Option<Self> {
        if cluster.spec.paused {
            return Some(Self::Failed(
                "spec.paused is set, so the change takes effect only when you unset it".into(),
            ));
        }
        if !members::is_observed(cluster) {
            return Some(Self::Unseen);
        }
        // With the other reasons, the operator applies the rest of the spec.
        let refusal = cluster
            .condition(Kind::SpecValid)
            .filter(|it| it.status == "False" && it.reason == Reason::Refused);
        refusal.map(|it| Self::Failed(format!("the operator refuses the spec: {}", it.message)))
    }
}

/// Polls `check` until the operation ends. `what` names it, as in "the switchover".
pub(super) async fn follow(
    what: &str,
    waiting: Waiting,
    check: impl AsyncFnMut() -> Result<Progress>,
) -> Result<Outcome> {
    let if_left = format!("{what} is not cancelled, and `kubectl matriarch status` shows how it goes on");
    follow_or_advise(what, &if_left, waiting, || false, check).await
}

/// Like [`follow`]. `if_left` says what becomes of the operation if the plugin stops waiting. `is_urgent` says
/// whether a cluster stays down until the plugin's next step.
pub(super) async fn follow_or_advise(
    what: &str,
    if_left: &str,
    waiting: Waiting,
    is_urgent: impl Fn() -> bool,
    check: impl AsyncFnMut() -> Result<Progress>,
) -> Result<Outcome> {
    if waiting.no_wait {
        terminal::print(&format!("{what} is requested"))?;
        return Ok(Outcome::Success);
    }
    let bar = ProgressBar::new(100).with_style(ProgressStyle::with_template("{spinner} {elapsed} {msg}")?);
    bar.enable_steady_tick(Duration::from_millis(120));
    let end = tokio::select! {
        end = poll(&bar, is_urgent, check) => end,
        () = tokio::time::sleep(waiting.timeout.unwrap_or(Duration::MAX)) => Ok(End::Left(Outcome::Unknown, "the time is up".into())),
        _ = tokio::signal::ctrl_c() => Ok(End::Left(Outcome::Interrupted, "interrupted".into())),
    };
    bar.finish_and_clear();
    match end? {
        End::Over(Outcome::Failed, text) => anyhow::bail!("{what}: {text}"),
        End::Over(outcome, text) => terminal::print(&terminal::plain(&text)).map(|()| outcome),
        End::Left(outcome, why) => {
            terminal::note(&format!("{why}; {if_left}"));
            Ok(outcome)
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Over(Outcome, String),
    /// The plugin no longer waits.
    Left(Outcome, String),
}

async fn poll(
    bar: &ProgressBar,
    is_urgent: impl Fn() -> bool,
    mut check: impl AsyncFnMut() -> Result<Progress>,
) -> Result<End> {
    let (mut heard, mut shown, mut pause) = (Instant::now(), String::new(), POLL_INTERVAL);
    let mut stepped_at = Instant::now();
    loop {
        let (text, is_heard) = match check().await {
            Ok(Progress::Done(text)) => return Ok(End::Over(Outcome::Success, text)),
            Ok(Progress::Doubtful(text)) => return Ok(End::Over(Outcome::NeedsAttention, text)),
            Ok(Progress::Failed(text)) => return Ok(End::Over(Outcome::Failed, text)),
            Ok(Progress::Stalled(text)) => {
                return Ok(End::Left(
                    Outcome::Unknown,
                    format!("no progress for {STALL_TIMEOUT:?} ({text})"),
                ));
            }
            Ok(Progress::Unseen) => ("waiting for the operator".to_owned(), false),
            Ok(Progress::Running(text)) => (text, true),
            Ok(Progress::Step(text)) => {
                if text != shown {
                    bar.set_message("");
                    bar.suspend(|| terminal::note(&text));
                    shown.clone_from(&text);
                    (pause, stepped_at) = (PAUSE_AFTER_STEP, Instant::now());
                }
                (text, true)
            }
            Ok(Progress::Percent(percent)) => {
                bar.set_style(ProgressStyle::with_template("{spinner} {elapsed} {bar:40} {msg}")?);
                bar.set_position(percent);
                (format!("{percent} % copied"), true)
            }
            Err(error) => match error.downcast_ref::<CallError>() {
                Some(call) if call.is_definite() => {
                    return Ok(End::Left(Outcome::Unknown, format!("{error:#}")));
                }
                Some(_) => (format!("{error:#}"), false),
                None => return Err(error),
            },
        };
        if is_heard {
            heard = Instant::now();
        } else if heard.elapsed() > SILENCE_TIMEOUT {
            return Ok(End::Left(Outcome::Unknown, format!("no answer for {SILENCE_TIMEOUT:?} ({text})")));
        }
        if text != shown {
            if bar.is_hidden() {
                terminal::note(&text);
            } else {
                bar.set_message(terminal::plain(&text));
            }
            shown = text;
        }
        if is_urgent() {
            pause = pause.min(URGENT_PAUSE.max(stepped_at.elapsed() / URGENT_PARTS));
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rights::Right;

    #[tokio::test(start_paused = true)]
    async fn new_steps_follow_each_other_quickly_and_a_repeated_one_is_polled_slowly() {
        for (is_new, least, most) in [(true, 0, 1), (false, 6, 10)] {
            let (start, mut checks) = (Instant::now(), 0);
            let check = async || {
                checks += 1;
                let step = Progress::Step(if is_new { checks.to_string() } else { "the same".to_owned() });
                anyhow::Ok(if checks > 10 { Progress::Done("done".to_owned()) } else { step })
            };
            poll(&ProgressBar::hidden(), || false, check).await.unwrap();
            let intervals = POLL_INTERVAL * least..=POLL_INTERVAL * most;
            assert!(intervals.contains(&start.elapsed()), "{is_new}: {:?}", start.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watched_operation_is_followed_while_it_moves() {
        let start = Instant::now();
        let mut stall = StallWatch::default();
        let minutes = || start.elapsed().as_secs() / 60;
        let moves_for_an_hour = async || Ok(stall.check(Progress::Running(minutes().min(60).to_string())));
        let end = poll(&ProgressBar::hidden(), || false, moves_for_an_hour).await.unwrap();
        assert!(matches!(end, End::Left(Outcome::Unknown, _)), "{end:?}");
        assert_eq!(minutes(), 70);
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_ends_the_waiting() {
        let start = Instant::now();
        let slow = async || match start.elapsed().as_secs() {
            100..200 => Err(CallError::Silent(Right("get")).into()),
            ..3600 => Ok(Progress::Running("copying".into())),
            _ => Ok(Progress::Done("done".into())),
        };
        assert_eq!(
            poll(&ProgressBar::hidden(), || false, slow).await.unwrap(),
            End::Over(Outcome::Success, "done".into())
        );
        let end = poll(&ProgressBar::hidden(), || false, async || Ok(Progress::Unseen)).await.unwrap();
        assert!(matches!(end, End::Left(Outcome::Unknown, _)), "{end:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_an_urgent_wait_is_noticed_soon_and_a_long_one_is_polled_slowly() {
        for (lasts, most_delay, most_checks) in [(3, 100, 70), (600, 500, 1400)] {
            let (end, mut checks) = (Instant::now() + Duration::from_secs(lasts), 0);
            let check = async || {
                checks += 1;
                let is_over = Instant::now() > end;
                anyhow::Ok(if is_over {
                    Progress::Done("done".to_owned())
                } else {
                    Progress::Running(String::new())
                })
            };
            poll(&ProgressBar::hidden(), || true, check).await.unwrap();
            assert!(end.elapsed() <= Duration::from_millis(most_delay) && checks <= most_checks, "{checks}");
        }
    }
}
