//! The codes in the status that are also reasons of conditions, under the same names.

use super::Reason;
use crate::VolumeFault;
use crate::major_upgrade::ObstacleCode;
use crate::site::{SiteState, SiteWarningReason};

/// The match is exhaustive, so a new code does not compile until it is a reason too.
macro_rules! same_names {
    ($code:ident: $($name:ident),+) => {
        impl From<$code> for Reason {
            fn from(code: $code) -> Self {
                match code {
                    $($code::$name => Self::$name,)+
                }
            }
        }
    };
}

same_names!(
    ObstacleCode: TrialFailed, PauseTooLong, Tablespace, Volume, VolumeFaulty, Member, WrongImage,
    LogicalReplication, SlotBehind, Collation, UntrustedCode, Backup, ShadowHeld, Paused,
    WritesRefused, PodSettings, AttemptFailed, Unknown
);
same_names!(VolumeFault: Stalled, IoError, WalDamaged, PagesDamaged, Unknown);
same_names!(
    SiteState: StoreFails, NotJoined, PartnerSilent, RolesDiffer, ProfilesDiffer, RescuePending,
    Behind, Current, Unknown
);
same_names!(
    SiteWarningReason: PasswordsDiffer, LowerLimits, ShortWalRetention, LateReports, PartnerLeft, Unknown
);
