//! Says up to which time a shadow replays.

use api::MemberSettings;
use api::settings::Replay;
use jiff::{SignedDuration, Timestamp};

use super::ShadowContext;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Schedule {
    Behind(SignedDuration),
    Until(Timestamp),
    Hold,
}

impl Schedule {
    pub(super) fn current(context: &ShadowContext) -> Self {
        let settings = context.cluster_config.get().settings;
        let paused = context.shadow.state().paused;
        Self::of(settings.as_deref().filter(|_| !paused), context.config.pool.as_deref())
    }

    /// Replay cannot be undone, so whatever is missing or unreadable holds the shadow.
    fn of(settings: Option<&MemberSettings>, pool: Option<&str>) -> Self {
        let Some(pool) = settings.zip(pool).and_then(|(settings, pool)| settings.pools.get(pool)) else {
            return Self::Hold;
        };
        let schedule = match pool.replay {
            Replay::Delayed => {
                let delay = pool.delay_ms.and_then(|delay| i64::try_from(delay).ok());
                delay.map(|delay| Self::Behind(SignedDuration::from_millis(delay)))
            }
            Replay::Until { unix_micros } => Timestamp::from_microsecond(unix_micros).ok().map(Self::Until),
            Replay::Refused { .. } | Replay::Hold => None,
        };
        schedule.unwrap_or(Self::Hold)
    }

    pub(super) fn is_held(self) -> bool {
        !matches!(self, Self::Behind(_))
    }

    /// The time up to which commits are due. `None` if none are.
    pub(super) fn target(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Behind(delay) => now.checked_sub(delay).ok(),
            Self::Until(time) => Some(time),
            Self::Hold => None,
        }
    }
}
