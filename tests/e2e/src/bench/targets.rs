//! Targets for how long each fault may interrupt writes. The benchmark shows them beside its results.

use super::line::{self, Series};
use crate::faults::Fault;

/// Limits in milliseconds for the longest time without an acknowledged write. Each injection of a fault gives
/// one such time, and the percentiles are taken over all injections of that fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GapTarget {
    pub(crate) p50: u64,
    pub(crate) p99: u64,
}

/// Added to the targets if the benchmark keeps changing an unrelated EndpointSlice. Those changes can make
/// kube-proxy delay the route to the new primary by up to a second (K4).
const SLICE_CHANGES_MS: u64 = 1000;

const UNDER_LOAD: GapTarget = GapTarget { p50: 600, p99: 1500 };

/// Returns the target for this fault, or `None` if the design sets none. Targets exist only for Matriarch
/// with default settings: three members, and a commit waits for one standby.
pub(crate) fn target(fault: &str, of: &Series) -> Option<GapTarget> {
    if of.peer != "matriarch" || of.settings != "{}" {
        return None;
    }
    let more = match of.options.as_slice() {
        [] => 0,
        [option] if option == line::SLICE_CHANGES => SLICE_CHANGES_MS,
        // With a background load (`--under`), all faults have the same target.
        [option] if option.starts_with("under ") => return Some(UNDER_LOAD),
        _ => return None,
    };
    let fault = Fault::all().find(|known| known.name() == fault)?;
    let (p50, p99) = match fault {
        Fault::Switchover => (500, 1500),
        Fault::Postmaster => (600, 1500),
        Fault::Delete | Fault::DeleteOperatorDown => (1000, 2000),
        Fault::DeleteByForce => (1000, 3000),
        Fault::NodePower | Fault::NodeNetwork => (2500, 4000),
        Fault::AgentFrozen => (3000, 5000),
        _ => return None,
    };
    Some(GapTarget { p50: p50 + more, p99: p99 + more })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_faults_have_targets_and_slice_changes_add_a_second() {
        let of = |settings: &str, options: &[&str]| Series {
            peer: "matriarch".to_owned(),
            settings: settings.to_owned(),
            options: options.iter().map(|option| (*option).to_owned()).collect(),
        };
        let usual = of("{}", &[]);
        assert_eq!(target("postmaster", &usual), Some(GapTarget { p50: 600, p99: 1500 }));
        assert_eq!(
            target("postmaster", &of("{}", &["slice-changes"])),
            Some(GapTarget { p50: 1600, p99: 2500 })
        );
        assert_eq!(target("delete", &of("{}", &["under dirty-pages"])), Some(UNDER_LOAD));
        assert_eq!(target("api-down", &usual), None);
        assert_eq!(target("lightning", &usual), None);
        assert_eq!(target("postmaster", &of("{}", &["lasts 1"])), None);
        let five = of("{\"spec\":{\"instances\":5}}", &[]);
        assert_eq!(target("postmaster", &five), None, "promised of three members");
    }
}
