//! Describes the fault of this member's volume.

use std::time::Duration;

use api::{ProblemCode, VolumeFault};
use ha::{Announcement, Fault, Postgres, Role, View};

use super::{MAX_CHARS, Problem};

/// Clients notice a hung volume long before `failover.volumeTimeout`, which may also be switched off.
const SILENCE_REPORTED_AFTER: Duration = Duration::from_secs(8);

pub(in crate::reporting) fn for_status(announced: &Announcement) -> Option<VolumeFault> {
    announced.volume.fault.map(|fault| match fault {
        Fault::Stalled => VolumeFault::Stalled,
        Fault::IoError => VolumeFault::IoError,
        Fault::WalDamaged => VolumeFault::WalDamaged,
        Fault::PagesDamaged => VolumeFault::PagesDamaged,
    })
}

/// The fault comes first, because it causes the member's `other` problem. No write has ended for `silence`.
pub(in crate::reporting) fn add_to(
    other: Option<Problem>,
    view: &View,
    fault: Option<Fault>,
    silence: Duration,
    size_field: &str,
) -> Option<Problem> {
    let text = match fault {
        None if silence < SILENCE_REPORTED_AFTER => return other,
        None | Some(Fault::Stalled) => {
            "its volume completes no write; check the storage and the node".to_owned()
        }
        Some(Fault::IoError) => {
            "its volume answers writes with an I/O error; its log names the error; check the storage and the node's kernel log"
                .to_owned()
        }
        Some(Fault::WalDamaged) => format!(
            "{}, so it cannot lead, and is cloned anew once another member does; if none can, bring the former \
             primary back or see docs/failover.md#a-disk-fails",
            describe_gap(view)
        ),
        Some(Fault::PagesDamaged) => {
            format!(
                "a page of its data has a wrong checksum, which its log names; {}",
                repair(view, size_field)
            )
        }
    };
    // The operator needs that code to see that nobody can write.
    let code = other.as_ref().map(|it| it.code).filter(|code| *code == ProblemCode::CommitsWait);
    let text = [text].into_iter().chain(other.map(|it| it.text)).collect::<Vec<_>>().join("; ");
    Some(Problem {
        code: code.unwrap_or(ProblemCode::VolumeFaulty),
        text: text.chars().take(MAX_CHARS).collect(),
    })
}

fn describe_gap(view: &View) -> String {
    let readable = if let Postgres::Standby(standby) = &view.postgres { standby.end } else { None };
    match (readable, view.promise.damaged_wal_end) {
        (Some(from), Some(to)) => format!("its WAL from {} to {} cannot be read", from.lsn, to.lsn),
        (None, Some(_)) => "its WAL is damaged".to_owned(),
        (_, None) => "its volume has lost WAL that it wrote as primary".to_owned(),
    }
}

fn repair(view: &View, size_field: &str) -> String {
    let reclone = format!("kubectl matriarch reclone {}", view.member.name);
    if matches!(view.postgres, Postgres::Primary(_)) {
        "it switches over when an intact standby is ready and the cluster is not paused; without one, repair the \
         page or restore a backup"
            .to_owned()
    } else if view.role == Role::Shadow {
        format!("run `{reclone}` when you can do without its older state")
    } else if view.promise.page_damage.is_some_and(|damage| damage.clone_failed) {
        format!(
            "cloning it anew has failed and is not repeated; see its log, then run `{reclone}`, which deletes its volume"
        )
    } else if view.volume.has_room || !matches!(view.postgres, Postgres::Standby(_)) {
        "it is cloned anew when the leader is intact and commits can do without it".to_owned()
    } else {
        format!(
            "its volume has no room for a second copy; raise {size_field}, or run `{reclone}`, which deletes its volume"
        )
    }
}
