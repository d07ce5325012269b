//! Renders `synchronous_standby_names`, and the `synchronized_standby_slots` that go with them.
//!
//! An empty value makes PostgreSQL acknowledge every waiting commit. So the value is empty only if the leader
//! is known to need no standby for its commits (P5, I7). See also `tests/servers/standby_names.rs`.

use ha::Names;

/// A standby name that no member has. Commits that wait for this name wait forever (§4 step 7a).
pub const NOBODY: &str = "matriarch_nobody";

/// A slot that does not exist. Logical decoding waits for as long as it is listed.
const HALT: &str = "matriarch_halt";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the standby names are unknown")]
pub struct UnknownNames;

/// The result is empty only for [`Names::Alone`].
pub fn render_names(names: &Names) -> Result<String, UnknownNames> {
    match names {
        Names::Unknown => Err(UnknownNames),
        Names::Alone => Ok(String::new()),
        Names::Quorum { members, acks } if *acks > 0 && !members.is_empty() => {
            let list: Vec<String> =
                members.iter().map(|m| format!("\"{}\"", ha::types::application_name(*m))).collect();
            Ok(format!("ANY {acks} ({})", list.join(", ")))
        }
        // A quorum with no members or zero `acks` blocks commits.
        Names::Placeholder | Names::Quorum { .. } => Ok(format!("ANY 1 (\"{NOBODY}\")")),
    }
}

/// The slots whose standbys must all have a commit before a logical slot delivers it (S9).
pub(super) fn render_awaited_slots(names: &Names, is_halted: bool) -> String {
    match names {
        Names::Alone if !is_halted => String::new(),
        Names::Quorum { members, acks } if *acks > 0 && !members.is_empty() => {
            let slots = members.iter().map(|member| ha::types::application_name(*member));
            slots.chain(is_halted.then(|| HALT.to_owned())).collect::<Vec<_>>().join(",")
        }
        _ => HALT.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha::Incarnation;

    #[test]
    fn decoding_waits_for_every_named_standby() {
        let quorum = Names::Quorum { members: [Incarnation(1), Incarnation(2)].into(), acks: 1 };
        assert_eq!(render_awaited_slots(&quorum, false), "m_0000000000000001,m_0000000000000002");
        assert!(render_awaited_slots(&quorum, true).ends_with("2,matriarch_halt"));
        assert_eq!(render_awaited_slots(&Names::Placeholder, false), HALT);
        assert_eq!(render_awaited_slots(&Names::Alone, false), "");
    }

    #[test]
    fn i7_only_alone_is_empty() {
        let quorum = |members: &[u64], acks| Names::Quorum {
            members: members.iter().map(|m| Incarnation(*m)).collect(),
            acks,
        };
        assert_eq!(
            render_names(&quorum(&[2, 0xAF], 1)).unwrap(),
            "ANY 1 (\"m_0000000000000002\", \"m_00000000000000af\")"
        );
        assert_eq!(render_names(&Names::Alone).unwrap(), "");
        let nobody = render_names(&Names::Placeholder).unwrap();
        assert_eq!(nobody, "ANY 1 (\"matriarch_nobody\")");
        assert_eq!(render_names(&quorum(&[], 1)).unwrap(), nobody);
        assert_eq!(render_names(&quorum(&[1], 0)).unwrap(), nobody);
        assert_eq!(render_names(&Names::Unknown), Err(UnknownNames));
    }
}
