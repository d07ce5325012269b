//! Mutations are deliberate bugs: each switches off one rule of the protocol, to show that the rule matters.
//!
//! Most mutations make an invariant fail in the simulation. The others switch off a rule that duplicates
//! another rule's protection, or that only reduces downtime or the number of elections.

mod volumes;
mod world_rules;

use ha::{Rule, Rules};

use crate::features::{Feature, Features};
use crate::run::SeedKind;
pub use world_rules::WorldRules;

/// The purpose of a rule, as shown in the table that `matriarch-sim --mutations` prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Serves {
    /// An invariant fails without the rule.
    Safety,
    /// Another rule gives the same protection, so an invariant fails only if both rules are off. The string
    /// names the other rule's mutation.
    Redundancy(&'static str),
    /// Without the rule no data is lost, but the given `Cost` rises.
    Progress(Cost),
}

/// A cost that rises when a [`Serves::Progress`] rule is switched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// Time in which nothing is acknowledged.
    Gaps,
    /// The number of epochs. A new one begins with each election, and when a leader raises its own epoch.
    Epochs,
}

#[derive(Debug, Clone, Copy)]
pub struct Mutation {
    /// The name on the command line and in the table.
    pub name: &'static str,
    pub what: &'static str,
    pub serves: Serves,
    /// Faults that are made much more frequent, to expose the mutation sooner.
    pub focus: &'static [&'static str],
    /// The features of the worlds in which the mutation is tested.
    pub needs: Features,
    /// With the rule off, the cluster only stalls (L1), because other rules prevent data loss.
    pub stands_still: bool,
    switch: fn(&mut Rules, &mut WorldRules),
}

const fn safety(name: &'static str, what: &'static str, switch: fn(&mut Rules, &mut WorldRules)) -> Mutation {
    Mutation {
        name,
        what,
        serves: Serves::Safety,
        focus: &[],
        needs: Features::NONE,
        stands_still: false,
        switch,
    }
}

impl Mutation {
    pub fn rules(&self) -> (Rules, WorldRules) {
        let (mut rules, mut world) = (Rules::default(), WorldRules::default());
        self.switch_off(&mut rules, &mut world);
        (rules, world)
    }

    pub fn switch_off(&self, rules: &mut Rules, world: &mut WorldRules) {
        (self.switch)(rules, world);
    }

    pub fn kind(&self) -> SeedKind {
        SeedKind { features: self.needs, faults: true, focus: self.focus }
    }

    const fn focused(self, focus: &'static [&'static str]) -> Self {
        Self { focus, ..self }
    }

    const fn serving(self, serves: Serves) -> Self {
        Self { serves, ..self }
    }

    const fn standing_still(self) -> Self {
        Self { stands_still: true, ..self }
    }

    const fn needing(self, feature: Feature) -> Self {
        Self { needs: self.needs.with(feature), ..self }
    }

    const GENERAL: &'static [Self] = &[
        safety("newest-electorate-only", "an election satisfies only the newest electorate (I4)", |r, _| {
            r.switch_off(Rule::AllElectorates);
        }),
        safety("one-seal-too-few", "an election has one seal less than q = N − w + 1 (§3)", |r, _| {
            r.switch_off(Rule::EnoughSeals);
        }),
        safety("any-position", "a candidate need not be at the maximum of those it counts (I5)", |r, _| {
            r.switch_off(Rule::MaximumPosition);
        }),
        safety("stale-seals", "seals of an older epoch count (§4 step 4)", |r, _| r.switch_off(Rule::FreshSeals)),
        safety("seal-keeps-stream", "a seal is reported while the stream goes on (I2)", |_, w| {
            w.seal_stops_stream = false;
        }),
        safety("fetch-after-seal", "a sealed standby still adds WAL from the archive (I2)", |_, w| {
            w.fetch_only_unsealed = false;
        })
        .focused(&["disk"]),
        safety("fetch-keeps-end", "WAL from the archive does not count in a standby's position (I2)", |_, w| {
            w.fetch_forgets_end = false;
        }),
        safety("voter-restores", "a member of an electorate restores a backup (I4)", |_, w| {
            w.restore_only_unnamed = false;
        })
        .needing(Feature::Volumes)
        .focused(&["volumes"]),
        safety("seal-in-memory", "a seal does not survive a restart (I3)", |_, w| w.seal_durable = false),
        safety(
            "end-from-a-hint",
            "a sleeping startup process counts as proof of the end of the log (P8)",
            |_, w| w.measure_end = false,
        ),
        safety("reply-before-flush", "a standby acknowledges what it has only received (I1)", |_, w| {
            w.flush_before_reply = false;
        }),
        safety(
            "same-incarnation",
            "an empty volume reuses the incarnation of the lost one, and so its application name and slot (I3, I10)",
            |_, w| w.new_incarnation = false,
        )
        .focused(&["volume"]),
        safety("no-commit-guard", "a cancel ends a commit's wait, and the client is told of a success (S11)", |_, w| {
            w.commit_guard = false;
        }),
        safety("continue-by-default", "a leader commits alone although the user has not chosen that (S11)", |_, w| {
            w.block_by_default = false;
        }),
        safety("new-cluster-opens-alone", "a new cluster of several members opens without a standby (S11)", |r, _| {
            r.switch_off(Rule::NewClusterAwaitsStandby);
        }),
        safety("blind-put", "the record is written without comparing versions (§2)", |_, w| {
            w.compare_and_swap = false;
        }),
        safety(
            "refreshed-version",
            "a swap names the newest version that its sender knows, not the snapshot's (patroni#3718)",
            |_, w| w.snapshot_version = false,
        ),
        safety("older-record", "a record older than one seen before is believed (§2)", |r, _| {
            r.switch_off(Rule::NewestRecord);
        })
        .focused(&["record", "power"]),
        safety(
            "older-write",
            "an older write of the same epoch than one seen before is believed (§2)",
            |r, _| r.switch_off(Rule::NewestGeneration),
        )
        .focused(&["record"])
        .serving(Serves::Redundancy("announce-lease")),
        safety(
            "deaf-to-newer-writes",
            "a member swaps although a peer has seen a later write (§2); its own memory of the record is the backup rule",
            |r, _| r.switch_off(Rule::HeardGeneration),
        )
        .focused(&["record"])
        .serving(Serves::Redundancy("older-write")),
        safety(
            "force-again",
            "a forced promotion that a human asked for in one epoch takes place in later ones, too (F1)",
            |r, _| r.switch_off(Rule::ForceOnce),
        )
        .focused(&["promote"]),
        safety(
            "force-taken-for-safe",
            "before its epoch is committed, a forced leader's successor is elected without its copy (I8)",
            |r, _| r.switch_off(Rule::ForceCounts),
        )
        .focused(&["two-left"]),
        safety(
            "late-proof",
            "a late proof of a win is used although the winner has sealed itself against that epoch (I2)",
            |r, _| r.switch_off(Rule::SealBindsToken),
        )
        .focused(&["win"])
        .serving(Serves::Redundancy("no-wait-for-proof")),
        safety(
            "no-wait-for-proof",
            "a winner that hears of its win before the answer seals itself against it, and has to win again (§4 step 5)",
            |r, _| r.switch_off(Rule::WaitForProof),
        )
        .focused(&["win"])
        .serving(Serves::Progress(Cost::Epochs)),
        safety(
            "second-start",
            "the late proof of a renewal starts a primary that has released its term already (§4)",
            |r, _| r.switch_off(Rule::StartOnce),
        )
        .focused(&["renewal"])
        .needing(Feature::Asynchronous),
        safety(
            "lead-on-without-lock",
            "a later life keeps leading although an older one may still run elsewhere (§2)",
            |r, _| r.switch_off(Rule::LeadOnNeedsLock),
        )
        .focused(&["force"]),
        safety(
            "vouch-for-older-life",
            "a former leader's seal counts for its terms although an older life may still lead (§2)",
            |r, _| r.switch_off(Rule::DoubtOlderLives),
        )
        .focused(&["force"]),
        safety(
            "start-as-master",
            "a recorded leader starts as primary without a fresh authority (§4): it starts again for ever, behind its gate",
            |r, _| r.switch_off(Rule::StartAsStandby),
        )
        // No data is lost, because the gate stays closed and the leader stops itself.
        .standing_still(),
        safety(
            "initialise-again",
            "a member with data believes a record of an uninitialised cluster (K15); its own memory of the record is the backup rule",
            |r, _| r.switch_off(Rule::InitialiseOnlyUninitialised),
        )
        .focused(&["record", "controller"])
        .serving(Serves::Redundancy("older-record")),
        safety(
            "no-signal-file",
            "a start without authority does not make `standby.signal` first (P24)",
            |_, w| w.signal_before_start = false,
        ),
        safety(
            "backends-left",
            "Postgres starts while backends of its former life still run (P7)",
            |_, w| w.end_every_process = false,
        )
        .focused(&["postmaster"]),
        safety("gate-left-open", "the gate is not closed before a start or a promotion (P6, P21)", |_, w| {
            w.close_gate = false;
        })
        .focused(&["promotion"]),
        safety(
            "gate-before-quorum",
            "the gate opens before w members flushed the first record (I13)",
            |r, _| r.switch_off(Rule::GateAfterQuorum),
        )
        .focused(&["promotion"]),
        safety(
            "gate-before-fence-xid",
            "the gate opens before the next transaction id was read (I13)",
            |r, _| r.switch_off(Rule::GateAfterFenceXid),
        ),
        safety("names-from-show", "standby names count before every process uses them (§4 step 7a)", |_, w| {
            w.names_surely_in_force = false;
        }),
        safety(
            "promote-without-names",
            "a promotion before the names are set (I7)",
            |_, w| w.names_before_promotion = false,
        ),
        safety(
            "names-of-kept-record",
            "a leader sets standby names from its stored copy of the record without a fresh read (I9); storing the copy first is the backup rule",
            |r, _| r.switch_off(Rule::NamesOfReadRecord),
        )
        .focused(&["change", "leave", "pod"])
        .serving(Serves::Redundancy("names-before-keeping")),
        safety("drop-electorates", "a winner forgets the older electorates at once (I8)", |r, _| {
            r.switch_off(Rule::KeepElectorates);
        })
        .focused(&["laggard"]),
        safety(
            "commit-old-epoch",
            "the epoch is committed before w members flushed its own first record (I8)",
            |r, _| r.switch_off(Rule::CommitOwnEpoch),
        )
        .focused(&["laggard"]),
        safety("single-change", "an electorate is replaced, not widened and narrowed (I9)", |r, _| {
            r.switch_off(Rule::JointChange);
        }),
        safety(
            "two-changes-at-once",
            "a second change begins before the names of the first are in force (I9)",
            |r, _| r.switch_off(Rule::OneChangeAtATime),
        )
        .focused(&["turn"]),
        safety("reused-timelines", "a new timeline is only above the winner's own (I11)", |r, _| {
            r.switch_off(Rule::UniqueTimelines);
        })
        .focused(&["promotion"]),
        safety(
            "no-planted-files",
            "no history files are planted, so PostgreSQL chooses the timeline (P11)",
            |_, w| w.plant_timelines = false,
        ),
        safety(
            "planted-files-left",
            "the history files of an abandoned promotion stay (P11): the member cannot stream",
            |_, w| w.remove_planted = false,
        )
        .focused(&["promotion"])
        // The member loses no data and can still seal itself, but it never streams again (L1).
        .standing_still(),
        safety(
            "restore-command-kept",
            "`restore_command` is not cleared before a promotion (§4 step 6)",
            |_, w| w.strip_restore = false,
        ),
        safety("unguarded-route", "the write route is moved without comparing epochs (S5)", |_, w| {
            w.route_guard = false;
        })
        .focused(&["freeze", "partition"]),
        safety("unmarked-rewind", "a rewind that died half-way leaves no mark (§4 step 10)", |_, w| {
            w.mark_rewinding = false;
        })
        .focused(&["partition", "power"]),
        safety(
            "wait-for-a-session",
            "a standby that accepts no connections neither follows nor seals itself (P29)",
            |_, w| w.act_without_session = false,
        )
        .standing_still(),
        safety(
            "replace-counted-copy",
            "a copy that an electorate counts on is removed before its replacement is complete (S6)",
            |_, w| w.keep_counted_copies = false,
        )
        .focused(&["disk", "power"]),
        safety("rewind-early", "a rewind before the epoch is committed (I12)", |r, _| {
            r.switch_off(Rule::RewindAfterCommit);
        }),
        safety("no-fencing", "a leader that is cut off does not stop (§5, I15)", |r, _| r.switch_off(Rule::Fencing))
            .focused(&["partition"]),
        safety(
            "no-liveness-probe",
            "nobody kills a container whose PID 1 hangs (§5, I15)",
            |_, w| w.liveness_probe = false,
        )
        .needing(Feature::Asynchronous)
        .focused(&["supervisor"]),
        safety(
            "patient-probe-in-async",
            "asynchronous mode has the liveness probe of quorum mode (§5, A1)",
            |_, w| w.quick_probe_in_async = false,
        )
        .needing(Feature::Asynchronous)
        .focused(&["supervisor"]),
        safety(
            "unheard-leader",
            "a leader whose Postgres does not answer its agent is not stopped (§5, I15)",
            |r, _| r.switch_off(Rule::FenceUnheard),
        )
        .focused(&["unanswered", "partition"]),
        safety(
            "confirmed-by-the-sealed",
            "a leader counts members that are sealed against its epoch as if they confirmed it (I14)",
            |r, _| r.switch_off(Rule::UnsealedConfirm),
        )
        .focused(&["api"]),
        safety(
            "deadline-from-the-answer",
            "a lease counts from when its renewal was answered, not from before it was sent (§5)",
            |r, _| r.switch_off(Rule::DeadlineBeforeRequest),
        )
        .focused(&["lease"])
        .needing(Feature::Asynchronous),
        safety(
            "lease-renewed-meanwhile",
            "a lease that had ended when a member sealed itself is not checked again when it wins (§5)",
            |r, _| r.switch_off(Rule::LeaseAtWin),
        )
        .focused(&["blind"])
        .needing(Feature::Asynchronous),
        safety(
            "lease-of-a-look",
            "an agent that has forgotten when it renewed its lease counts it from when it read the record (§5)",
            |r, _| r.switch_off(Rule::OwnLease),
        )
        .focused(&["forgetting"])
        .needing(Feature::Asynchronous),
        safety(
            "grant-forgotten",
            "a member that has confirmed the leader elects another one as soon as the lease ends (§5)",
            |r, _| r.switch_off(Rule::KeepGrant),
        )
        .focused(&["outlast"])
        .needing(Feature::Asynchronous),
        safety(
            "lag-not-known",
            "a member with unknown lag wins in asynchronous mode (§1.2)",
            |r, _| r.switch_off(Rule::LagIsKnown),
        )
        .focused(&["wishes", "laggard"])
        .needing(Feature::Asynchronous),
        safety(
            "planned-laggard",
            "a planned successor need not hold everything, although another may (§4)",
            |r, _| r.switch_off(Rule::PlannedHoldsAll),
        )
        .focused(&["leave", "laggard"])
        .needing(Feature::Asynchronous),
        safety(
            "wall-clock",
            "deadlines use the wall clock, which can be changed (§5)",
            |_, w| w.boottime = false,
        )
        .focused(&["clock", "partition"])
        .needing(Feature::Asynchronous),
        safety(
            "route-emptied-blindly",
            "the operator empties the write route without comparing versions (K3)",
            |_, w| w.route_compare = false,
        )
        .focused(&["controller", "pod"]),
        safety(
            "volume-given-up-early",
            "the operator gives up a volume although its member is in an electorate (K14)",
            |_, w| w.give_up_spare_only = false,
        )
        .focused(&["node"]),
        safety(
            "volume-given-up-on-an-old-look",
            "the operator gives up a volume by a record that it read some time ago (K14)",
            |_, w| (w.give_up_rereads, w.give_up_asks_leader) = (false, false),
        )
        .focused(&["joining"]),
        safety(
            "volume-given-up-unasked",
            "the operator gives up a volume by a restored Lease, without asking the leader (K14)",
            |_, w| w.give_up_asks_leader = false,
        )
        .focused(&["node", "record", "leave"]),
        safety(
            "rebuild-without-all",
            "a lost record is put back without members that are silent, or whose volume is another one (§2)",
            |_, w| w.rebuild_with_all = false,
        )
        .focused(&["deletion"]),
        safety(
            "rebuild-while-writing",
            "a member reports its copy of a lost record while it has a write in flight, or before it has noticed the loss (§2)",
            |_, w| w.rebuild_closed = false,
        )
        .focused(&["deletion"]),
        safety(
            "rebuild-anew",
            "a record that was lost twice is restored from copies taken after the first loss (§2)",
            |_, w| w.rebuild_in_place = false,
        )
        .focused(&["deletion"]),
        safety(
            "names-before-keeping",
            "a leader sets its names before the record that widens the electorate is on its disk (§2, I9)",
            |_, w| w.keep_before_names = false,
        )
        .focused(&["unkept"]),
        safety(
            "passive-joins",
            "a leader takes a passive member for a standby if the settings call it electable (M1)",
            |r, w| {
                r.switch_off(Rule::PassiveIsNotElectable);
                w.passive_name = false;
            },
        )
        .needing(Feature::Pools),
        safety(
            "passive-acknowledges",
            "a passive member streams under the name that its volume had as a spare (M2)",
            |_, w| w.passive_name = false,
        )
        .focused(&["api", "api-link"])
        .needing(Feature::Pools),
        safety("passive-stands", "a reporting member runs for election if the settings let it (M3)", |r, _| {
            r.switch_off(Rule::PassiveAbstains);
        })
        .needing(Feature::Asynchronous)
        .needing(Feature::Pools),
        safety("release-when-full", "a shadow makes room by replaying early (M4)", |_, w| {
            w.delay_when_full = false;
        })
        .focused(&["disk"])
        .needing(Feature::Pools),
        safety("release-past-fork", "a shadow releases whatever it has received (M5)", |r, _| {
            r.switch_off(Rule::ReleaseBeforeFork);
        })
        .focused(&["partition"])
        .needing(Feature::Pools),
        safety("release-while-held", "a held shadow goes on replaying (M6)", |r, _| {
            r.switch_off(Rule::HoldStopsRelease);
        })
        .needing(Feature::Pools),
        safety("clone-while-held", "a held shadow that cannot follow is cloned anew (M6)", |r, _| {
            r.switch_off(Rule::HoldStopsClone);
        })
        .focused(&["partition", "disk"])
        .needing(Feature::Pools),
        safety(
            "passive-must-confirm",
            "without the API server, an asynchronous leader needs confirmations from passive members too (L4)",
            |r, _| r.switch_off(Rule::PassiveNeedNotConfirm),
        )
        .needing(Feature::Asynchronous)
        .needing(Feature::Pools)
        .standing_still(),
        safety("acks-within-zone", "a commit waits only for as many standbys as the leader's node or zone has (§6)", |r, _| {
            r.switch_off(Rule::AckFromElsewhere);
        })
        .needing(Feature::Zones)
        .standing_still(),
        safety("short-slot-list", "decoding waits for fewer standbys than a commit does (§10)", |_, w| {
            w.list_all_slots = false;
        })
        .needing(Feature::Logical),
        safety("stale-walsender", "a consumer goes on with a list that lacks a quorum of the new one (§10)", |_, w| {
            w.end_stale_consumers = false;
        })
        .needing(Feature::Logical),
        safety("clone-without-halt", "decoding goes on while a clone advances a listed member's slot (§10)", |r, w| {
            r.switch_off(Rule::CloneAfterHalt);
            w.halt_for_clones = false;
        })
        .focused(&["lonely"])
        .needing(Feature::Logical),
        safety("no-blocker", "a consumer can make its lost slot anew (§10)", |_, w| {
            w.block_lost_slots = false;
        })
        .focused(&["promote"])
        .needing(Feature::Logical),
        safety("confirm-behind-gate", "a subscription connects while the gate is closed (§10)", |_, w| {
            w.gate_subscriptions = false;
        })
        .focused(&["postgres", "pod"])
        .needing(Feature::Logical),
        safety("link-without-proof", "a standby links its files without having the shutdown checkpoint (§11)", |r, _| {
            r.switch_off(Rule::ProofBeforeLink);
        })
        .needing(Feature::Upgrades),
        safety("commit-unconverted", "an upgrade is committed before the electorate is converted (§11)", |r, _| {
            r.switch_off(Rule::AllConverted);
        })
        .needing(Feature::Upgrades),
        safety("any-system", "copies and positions of a former system count (§11)", |r, _| {
            r.switch_off(Rule::OneSystem);
        })
        .focused(&["controller", "pause"])
        .needing(Feature::Upgrades),
        safety("no-pre-vote", "a member seals on its own suspicion alone (§4 step 2)", |r, _| r.switch_off(Rule::PreVote))
            .focused(&["lonely"])
            .serving(Serves::Progress(Cost::Epochs)),
        safety("add-silent-members", "members that do not stream are added (§6)", |r, _| {
            r.switch_off(Rule::AddOnlyStreaming);
        })
        .focused(&["pod"])
        .serving(Serves::Progress(Cost::Gaps)),
    ];

    pub fn all() -> impl Iterator<Item = &'static Self> {
        Self::GENERAL.iter().chain(volumes::MUTATIONS)
    }

    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|mutation| mutation.name == name)
    }
}
