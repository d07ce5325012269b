//! The model checker's mutations. Each one switches off a rule of the protocol. For most rules, the search
//! must then find a violated invariant. The exceptions are rules that only add redundancy, only ensure
//! progress, or guard against something outside the model.

use ha::{Rule, Rules};

use crate::bound::{Bound, EnvironmentRules};

#[derive(Debug, Clone, Copy)]
pub struct ModelMutation {
    /// The same name as in the simulator's list of mutations.
    pub name: &'static str,
    /// A description of the faulty behavior when the rule is switched off.
    pub what: &'static str,
    /// The name of the smallest [`Bound`] (limits on members, epochs, crashes and so on) within which the
    /// search finds a violation. `None` if no bound leads to a violation.
    pub bound: Option<&'static str>,
    switch: fn(&mut Rules, &mut EnvironmentRules),
}

impl ModelMutation {
    pub fn apply(&self, mut bound: Bound) -> Bound {
        (self.switch)(&mut bound.rules, &mut bound.world);
        bound
    }

    pub const ALL: &'static [Self] = &[
        Self {
            name: "newest-electorate-only",
            what: "an election satisfies only the newest electorate (I4)",
            bound: Some("two-three"),
            switch: |r, _| r.switch_off(Rule::AllElectorates),
        },
        Self {
            name: "one-seal-too-few",
            what: "an election has one seal less than q = N − w + 1 (§3)",
            bound: Some("three"),
            switch: |r, _| r.switch_off(Rule::EnoughSeals),
        },
        Self {
            name: "any-position",
            what: "a candidate need not be at the maximum of those it counts (I5)",
            bound: Some("two-three"),
            switch: |r, _| r.switch_off(Rule::MaximumPosition),
        },
        Self {
            name: "stale-seals",
            what: "seals of an older epoch count (§4 step 4)",
            bound: Some("three-three"),
            switch: |r, _| r.switch_off(Rule::FreshSeals),
        },
        Self {
            name: "gate-before-quorum",
            what: "the gate opens before w members flushed the first record (I13)",
            bound: Some("two-three"),
            switch: |r, _| r.switch_off(Rule::GateAfterQuorum),
        },
        Self {
            name: "drop-electorates",
            what: "a winner forgets the older electorates at once (I8)",
            bound: Some("three"),
            switch: |r, _| r.switch_off(Rule::KeepElectorates),
        },
        Self {
            name: "later-life-resumes",
            what: "a later life of the leader resumes without an election (§12)",
            bound: Some("two-short"),
            switch: |r, _| r.switch_off(Rule::LaterLifeIsStandby),
        },
        Self {
            name: "seals-always-proven",
            what: "a restarted member trusts its own log (§12)",
            bound: Some("two-short"),
            switch: |r, _| r.switch_off(Rule::UnprovenSeals),
        },
        Self {
            name: "no-wait-for-voters",
            what: "unproven seals elect at once (§12)",
            bound: Some("two-short"),
            switch: |r, _| r.switch_off(Rule::AwaitAllVoters),
        },
        Self {
            name: "single-change",
            what: "an electorate is replaced, not widened and narrowed (I9)",
            bound: Some("two"),
            switch: |r, _| r.switch_off(Rule::JointChange),
        },
        Self {
            name: "reused-timelines",
            what: "a new timeline is only above the winner's own (I11)",
            bound: Some("three-three"),
            switch: |r, _| r.switch_off(Rule::UniqueTimelines),
        },
        Self {
            name: "start-as-master",
            what: "a recorded leader starts as primary without a fresh authority (§4)",
            bound: None,
            // `HeardGeneration` must be off too. That rule makes a member distrust its copy of the record
            // once a peer has seen a newer one. With the rule on, such a leader would lose its authority and
            // be fenced. This mutation would then start it as primary again. The cycle could repeat forever,
            // so the search would exceed every `Bound`.
            switch: |r, _| *r = r.without(Rule::StartAsStandby).without(Rule::HeardGeneration),
        },
        Self {
            name: "late-proof",
            what: "a late proof of a win is used although the winner has sealed itself against that epoch (I2)",
            bound: Some("two-three"),
            // `WaitForProof` must be off too. That rule keeps a winner from sealing until the answer to its
            // swap (the proof) has arrived. With the rule on, the proof could never arrive after the seal.
            switch: |r, _| *r = r.without(Rule::SealBindsToken).without(Rule::WaitForProof),
        },
        Self {
            name: "seal-keeps-stream",
            what: "a seal is reported while the stream goes on (I2)",
            bound: Some("three"),
            switch: |_, w| w.seal_stops_stream = false,
        },
        Self {
            name: "seal-in-memory",
            what: "a seal does not survive a restart (I3)",
            bound: Some("three-crash"),
            switch: |_, w| w.seal_durable = false,
        },
        Self {
            name: "blind-put",
            what: "the record is written without comparing versions",
            bound: Some("two"),
            switch: |_, w| w.compare_and_swap = false,
        },
        Self {
            name: "names-from-show",
            what: "standby names count before every process uses them (§4 step 7a)",
            bound: Some("two"),
            switch: |_, w| w.names_surely_in_force = false,
        },
        Self {
            name: "link-without-proof",
            what: "a standby converts its copy without the leader's shutdown checkpoint (§11)",
            bound: Some("upgrade-tiny"),
            switch: |r, _| r.switch_off(Rule::ProofBeforeLink),
        },
        Self {
            name: "commit-unconverted",
            what: "an upgrade is committed although one member is not converted (§11)",
            bound: Some("upgrade-tiny"),
            switch: |r, _| r.switch_off(Rule::AllConverted),
        },
        Self {
            name: "any-system",
            what: "copies and positions of a former system count (§11)",
            bound: Some("upgrade-tiny"),
            switch: |r, _| r.switch_off(Rule::OneSystem),
        },
        Self {
            name: "no-pre-vote",
            what: "a member seals on its own suspicion alone (§4 step 2): progress",
            bound: None,
            switch: |r, _| r.switch_off(Rule::PreVote),
        },
        Self {
            name: "rewind-early",
            what: "a rewind before the epoch is committed (I12): redundancy",
            bound: None,
            switch: |r, _| r.switch_off(Rule::RewindAfterCommit),
        },
        Self {
            name: "add-silent-members",
            what: "members that do not stream are added (§6): progress",
            bound: None,
            switch: |r, _| r.switch_off(Rule::AddOnlyStreaming),
        },
    ];

    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|mutation| mutation.name == name)
    }
}
