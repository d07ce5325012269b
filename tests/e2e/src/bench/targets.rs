//! How long each fault may interrupt writes by design. The benchmark shows these targets beside its results.

use super::line::{self, Series};
use crate::faults::Fault;

/// Limits for a fault's gap, the longest time without an acknowledged write, in milliseconds. The percentiles
/// are taken over all repetitions of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GapTarget {
    pub(crate) p50: u64,
    pub(crate) p99: u64,
}

/// Changes of an unrelated EndpointSlice can make kube-proxy wait for up to a second (K4).
const SLICE_CHANGES_MS: u64 = 1000;

const UNDER_LOAD: GapTarget = GapTarget { p50: 600, p99: 1500 };

/// Returns the target for Matriarch with default settings (three members, a commit waits for one standby), or
/// `None` if the design sets no target.
pub(crate) fn target(fault: &str, of: &Series) -> Option<GapTarget> {
    if of.peer != "matriarch" || of.settings != "{}" {
        return None;
    }
    let more = match of.options.as_slice() {
        [] => 0,
        [option] if option == line::SLICE_CHANGES => SLICE_CHANGES_MS,
        // Under load, all faults have the same target.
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
