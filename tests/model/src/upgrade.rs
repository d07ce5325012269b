//! The model's state of major upgrades, and its conversion from and to the types of `ha`.
//!
//! A system is numbered by the epoch in which its attempt began, and the first system by 0. Major versions
//! count from 0, too. A converted log keeps the ids of its records, which stand for the data, but has them all
//! on timeline 1.

mod effects;

use ha::{
    AttemptStep, ConvertedCopy, Position, Upgrade, UpgradeNews, UpgradeOffer, UpgradeProgress, UpgradeView,
    Upgraded,
};

use crate::record::{ModelRecord, epoch, lsn, small, timeline};

pub use effects::{UpgradeAction, UpgradeEvent};

/// What the record says about upgrades.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct RecordedUpgrades {
    pub system: u8,
    /// One bit for each former system.
    former: u8,
    /// The epoch that the last commit began.
    committed_in: u8,
    /// The new system of the attempt that is under way.
    pub attempt: Option<u8>,
    /// How many attempts have begun. This also serves as the digest.
    pub attempts: u8,
}

impl RecordedUpgrades {
    pub fn major(self) -> u8 {
        small(self.former.count_ones())
    }

    pub fn of(real: &ha::Record) -> Self {
        let former = real.upgraded.iter().flat_map(|upgraded| &upgraded.former);
        Self {
            system: real.system_identifier.map_or(0, small),
            former: former.fold(0, |bits, system| bits | 1 << system),
            committed_in: real.upgraded.as_ref().map_or(0, |upgraded| small(upgraded.epoch.0)),
            attempt: real.upgrade.as_ref().map(|attempt| small(attempt.system_identifier)),
            attempts: real.attempted_upgrade.as_ref().and_then(|digest| digest.parse().ok()).unwrap_or(0),
        }
    }

    pub fn write_into(self, real: &mut ha::Record) {
        real.system_identifier = Some(self.system.into());
        real.upgrade = self.attempt.map(|system| Box::new(self.attempt_at(system)));
        real.attempted_upgrade = (self.attempts > 0).then(|| self.attempts.to_string());
        real.upgraded = (self.former != 0).then(|| {
            let former = (0..8).filter(|system| self.former & 1 << system != 0).collect();
            Box::new(Upgraded {
                major: self.major().into(),
                epoch: epoch(self.committed_in),
                run: None,
                former,
            })
        });
    }

    /// `maxPause` never ends by the model's clock. [`UpgradeEvent::GivesUp`] stands for its end.
    fn attempt_at(self, system: u8) -> Upgrade {
        Upgrade {
            major: u16::from(self.major()) + 1,
            system_identifier: system.into(),
            max_pause_millis: u32::MAX.into(),
            run: None,
        }
    }
}

impl ModelRecord {
    pub const fn is_in_epoch_of_upgrade(&self) -> bool {
        self.epoch == self.upgrades.committed_in
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Stopped,
    Packed,
    Proven,
}

/// The leader's shutdown checkpoint in the attempt to upgrade to `system`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Checkpoint {
    system: u8,
    timeline: u8,
    end: u8,
}

impl Checkpoint {
    pub fn of(system: u64, at: Position) -> Self {
        Self { system: small(system), timeline: small(at.timeline.0), end: small(at.lsn.0) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ModelCopy {
    system: u8,
    major: u8,
    /// Where the new log ends.
    end: u8,
    /// How much of the old log was in the shared files when they were linked.
    written: u8,
    /// Whether the old version has changed the shared files since.
    is_spoiled: bool,
}

/// What a member's volume, container and agent have to do with upgrades.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct MemberUpgrade {
    /// The major version of the container's programs.
    major: u8,
    /// The system of the data directory.
    pub system: u8,
    data_major: u8,
    copy: Option<ModelCopy>,
    needs_revert: bool,
    /// In the agent's memory: the attempt that it has begun and not given up.
    pub began: Option<u8>,
    /// In the agent's memory.
    progress: Option<(Stage, Checkpoint)>,
}

impl MemberUpgrade {
    pub const fn can_start(&self) -> bool {
        self.major == self.data_major
    }

    pub const fn has_copy(&self) -> bool {
        self.copy.is_some()
    }

    pub const fn clear_agent_memory(&mut self) {
        (self.began, self.progress) = (None, None);
    }

    pub const fn clone_data_of(&mut self, source: &Self) {
        (self.system, self.data_major, self.needs_revert) = (source.system, source.data_major, false);
    }

    pub fn news(&self) -> ModelNews {
        ModelNews { progress: self.progress, converted: self.copy.map(|copy| copy.system) }
    }

    /// The user always wants the next major version, and asks again until `attempts` have begun.
    pub fn to_real(self, record: Option<&ModelRecord>, attempts: u8) -> UpgradeView {
        UpgradeView {
            major: Some(self.major.into()),
            next_major: None,
            wanted: Some(u16::from(self.major) + 1),
            offer: record.filter(|_| attempts > 0).map(|record| UpgradeOffer {
                digest: attempts.min(record.upgrades.attempts + 1).to_string(),
                upgrade: record.upgrades.attempt_at(record.epoch),
            }),
            progress: self.news().to_real().progress,
            converted: self.copy.map(|copy| ConvertedCopy {
                major: copy.major.into(),
                system_identifier: copy.system.into(),
            }),
            needs_revert: self.needs_revert,
        }
    }
}

/// What a member announces of its [`MemberUpgrade`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ModelNews {
    progress: Option<(Stage, Checkpoint)>,
    converted: Option<u8>,
}

impl ModelNews {
    pub fn to_real(self) -> UpgradeNews {
        let progress = self.progress.map(|(stage, at)| {
            let checkpoint = Position { timeline: timeline(at.timeline), lsn: lsn(at.end) };
            let step = match stage {
                Stage::Stopped => AttemptStep::Stopped { checkpoint },
                Stage::Packed => AttemptStep::Packed { checkpoint, end: checkpoint.lsn },
                Stage::Proven => AttemptStep::Proven { checkpoint },
            };
            UpgradeProgress { system_identifier: at.system.into(), step }
        });
        UpgradeNews { next_major: None, progress, converted: self.converted.map(u64::from) }
    }
}
