//! Lists all faults, their names, and how each must affect the primary. The parent module injects them.

use clap::ValueEnum as _;

/// A fault of a member or of the cluster's environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Fault {
    /// A planned switchover, which is not a real fault.
    Switchover,
    /// `kill -9` of the postmaster alone.
    Postmaster,
    /// `kill -9` of a client's backend. PostgreSQL then exits and does not restart by itself.
    Backend,
    /// `kill -9` of the checkpointer.
    Checkpointer,
    /// `kill -9` of one of the primary's walsenders.
    Walsender,
    /// SIGKILL to every process of the container at once, PID 1 included (K8).
    Container,
    /// SIGKILL of the container runtime's shim process, which is the parent of PID 1.
    Shim,
    /// The primary's pod is deleted with its full grace period.
    Delete,
    /// The primary's pod is deleted with a grace period of 0.
    DeleteByForce,
    /// The primary's pod is deleted while the operator is scaled to 0.
    #[value(name = "delete-controller-down")]
    DeleteOperatorDown,
    /// The primary's node is cordoned, and its pod is evicted.
    Drain,
    /// The primary's node loses power.
    NodePower,
    /// The primary's node loses its network.
    NodeNetwork,
    /// The primary's node drops incoming packets, but can still send.
    NodeDeaf,
    /// The primary's node drops outgoing packets, but can still receive.
    NodeMute,
    /// The primary's node is cut off from the other nodes. All nodes still reach the API server.
    CutFromPeers,
    /// SIGSTOP of the agent alone. PostgreSQL keeps running.
    AgentFrozen,
    /// SIGSTOP of PID 1.
    SupervisorFrozen,
    /// SIGSTOP of the postmaster. Existing sessions continue, and new connections get no answer.
    PostmasterFrozen,
    /// The cgroup freezer stops every process of the container until after the failover.
    PodFrozen,
    /// SIGKILL of PID 1 alone; the kernel then kills the container's other processes.
    SupervisorKilled,
    /// All pods and the kubelet of the primary's node are frozen until after the failover.
    NodeFrozen,
    /// The primary's volume is erased and its container killed. The node keeps running.
    VolumeLost,
    /// Writes to the primary's volume hang for the time of `--away`.
    VolumeHung,
    /// A parameter change restarts every PostgreSQL in turn. The primary switches over before it restarts.
    RollingRestart,
    /// SIGKILL of the agent alone.
    AgentKilled,
    /// SIGSTOP of the agent, SIGCONT a second later.
    AgentPaused,
    /// `kill -9` of the startup process of one standby.
    StandbyStartup,
    /// `kill -9` of the walreceiver of one standby.
    StandbyWalreceiver,
    /// SIGSTOP of the walreceiver of one standby. That standby then falls behind.
    StandbyBehind,
    /// The cgroup freezer stops every process of one standby.
    StandbyFrozen,
    /// One standby's volume is erased and its container killed.
    StandbyVolumeLost,
    /// The primary's wall clock steps an hour forward. Needs an image whose clock can be stepped.
    ClockForward,
    /// The primary's wall clock steps an hour back. Needs an image whose clock can be stepped.
    ClockBack,
    /// The primary's node is cordoned.
    Cordon,
    /// A member is added and cloned from the primary.
    MemberAdded,
    /// The certificate authority is rotated.
    AuthorityReplaced,
    /// The primary's node is cut off from the API server, but still reaches the other nodes.
    CutFromApi,
    /// The outgoing traffic of the primary's node is throttled.
    SlowLink,
    /// SIGSTOP of the kubelet on the primary's node.
    KubeletFrozen,
    /// SIGKILL of the kubelet on the primary's node. The node restarts it.
    KubeletKilled,
    /// SIGSTOP of the API server: connections are accepted and never answered.
    ApiDown,
    /// SIGKILL of the API server: connections are refused.
    ApiKilled,
    /// The API server delays its answers to pods by two seconds.
    ApiSlow,
    /// The API server refuses every third request from pods with 409, 429 or 500.
    ApiFailing,
    /// SIGSTOP of etcd: the API server answers with errors after a long delay.
    EtcdFrozen,
    /// SIGKILL of etcd: the API server quickly answers with errors.
    EtcdKilled,
    /// The operator is scaled to 0.
    #[value(name = "controller-down")]
    OperatorDown,
    /// SIGKILL of every process of the operator.
    #[value(name = "controller-killed")]
    OperatorKilled,
    /// The label `role` is removed from the primary's pod.
    LabelRemoved,
    /// The label `role` of the primary's pod is set to `replica`.
    LabelEdited,
    /// A selector that matches every member is added to the write Service.
    ServiceEdited,
    /// The EndpointSlice of the write Service is deleted.
    SliceDeleted,
    /// The address in the EndpointSlice of the write Service is changed.
    SliceEdited,
    /// The Lease that holds the record is deleted.
    RecordDeleted,
    /// The record is edited in its Lease. The test ends this fault by deleting the Lease.
    RecordEdited,
}

/// How a fault must affect the primary. The variants are ordered from the smallest effect to the largest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Expected {
    /// The epoch stays the same, and writes continue.
    Nothing,
    /// Writes pause and then resume, in the same epoch or in a later one.
    Pause,
    /// A new epoch begins, with any member as leader.
    NewEpoch,
}

/// One fault, or two in a row. The second hits whichever member leads after the first has taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FaultSequence {
    pub(crate) first: Fault,
    pub(crate) then: Option<Fault>,
}

impl FaultSequence {
    /// The name in results and tables.
    pub(crate) fn name(self) -> String {
        match self.then {
            None => self.first.name().to_owned(),
            Some(then) => format!("{}+{}", self.first.name(), then.name()),
        }
    }

    /// Parses the output of [`Self::name`]. Returns `None` for an unknown fault.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let fault = |name: &str| Fault::all().find(|fault| fault.name() == name);
        match name.split_once('+') {
            None => Some(Self { first: fault(name)?, then: None }),
            Some((first, then)) => Some(Self { first: fault(first)?, then: Some(fault(then)?) }),
        }
    }

    pub(crate) fn about(self) -> String {
        match self.then {
            None => self.first.about().to_owned(),
            Some(then) => format!("{}; then, on the new leader: {}", self.first.about(), then.about()),
        }
    }

    pub(crate) fn expected_by(self, effect: impl Fn(Fault) -> Expected) -> Expected {
        let first = effect(self.first);
        self.then.map_or(first, |then| effect(then).max(first))
    }
}

impl Fault {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// The name on the command line and in tables.
    pub(crate) fn name(self) -> &'static str {
        self.name_and_description().0
    }

    pub(crate) fn about(self) -> &'static str {
        self.name_and_description().1
    }

    fn name_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::Switchover => ("switchover", "planned switchover"),
            Self::Postmaster => ("postmaster", "`kill -9` of the postmaster"),
            Self::Backend => ("backend", "`kill -9` of one backend"),
            Self::Checkpointer => ("checkpointer", "`kill -9` of the checkpointer"),
            Self::Walsender => ("walsender", "`kill -9` of a walsender"),
            Self::Container => ("container", "every process of the container killed at once"),
            Self::Shim => ("shim", "the container's shim killed"),
            Self::Delete => ("delete", "primary pod deleted"),
            Self::DeleteByForce => ("delete-by-force", "primary pod deleted with force"),
            Self::DeleteOperatorDown => {
                ("delete-controller-down", "primary pod deleted while the operator is down")
            }
            Self::Drain => ("drain", "node drained"),
            Self::NodePower => ("node-power", "node power-cut"),
            Self::NodeNetwork => ("node-network", "node network-cut"),
            Self::NodeDeaf => ("node-deaf", "nothing reaches the node, what it sends goes out"),
            Self::NodeMute => ("node-mute", "nothing leaves the node, what others send reaches it"),
            Self::CutFromPeers => {
                ("cut-from-peers", "node cut off from the other nodes, not from the API server")
            }
            Self::AgentFrozen => ("agent-frozen", "agent frozen beside a healthy PostgreSQL"),
            Self::SupervisorFrozen => ("supervisor-frozen", "supervisor frozen"),
            Self::PostmasterFrozen => ("postmaster-frozen", "postmaster frozen"),
            Self::PodFrozen => ("pod-frozen", "pod frozen, thawed after the failover"),
            Self::SupervisorKilled => ("supervisor-killed", "supervisor killed"),
            Self::NodeFrozen => {
                ("node-frozen", "every pod of the node and its kubelet frozen, thawed after the failover")
            }
            Self::VolumeLost => ("volume-lost", "the primary's volume lost under a living node"),
            Self::VolumeHung => ("volume-hung", "the primary's volume hangs"),
            Self::RollingRestart => ("rolling-restart", "every PostgreSQL restarted for a parameter"),
            Self::AgentKilled => ("agent-killed", "agent killed"),
            Self::AgentPaused => ("agent-paused", "agent frozen for a second"),
            Self::StandbyStartup => ("standby-startup", "`kill -9` of a standby's startup process"),
            Self::StandbyWalreceiver => ("standby-walreceiver", "`kill -9` of a standby's walreceiver"),
            Self::StandbyBehind => ("standby-behind", "a standby's walreceiver frozen"),
            Self::StandbyFrozen => ("standby-frozen", "a standby's pod frozen"),
            Self::StandbyVolumeLost => ("standby-volume-lost", "a standby's volume lost under a living node"),
            Self::ClockForward => ("clock-forward", "PostgreSQL's wall clock stepped an hour forward"),
            Self::ClockBack => ("clock-back", "PostgreSQL's wall clock stepped an hour back"),
            Self::Cordon => ("cordon", "node cordoned"),
            Self::MemberAdded => ("member-added", "one more member cloned"),
            Self::AuthorityReplaced => ("authority-replaced", "the certificate authority replaced"),
            Self::CutFromApi => ("cut-from-api", "node cut off from the API server alone"),
            Self::SlowLink => ("slow-link", "what the node sends goes out slowly"),
            Self::KubeletFrozen => ("kubelet-frozen", "kubelet of the node frozen"),
            Self::KubeletKilled => ("kubelet-killed", "kubelet of the node killed"),
            Self::ApiDown => ("api-down", "API server frozen"),
            Self::ApiKilled => ("api-killed", "API server killed"),
            Self::ApiSlow => ("api-slow", "the API server answers two seconds late"),
            Self::ApiFailing => {
                ("api-failing", "the API server refuses one request of three with 409, 429 or 500")
            }
            Self::EtcdFrozen => ("etcd-frozen", "etcd frozen"),
            Self::EtcdKilled => ("etcd-killed", "etcd killed"),
            Self::OperatorDown => ("controller-down", "operator down"),
            Self::OperatorKilled => ("controller-killed", "operator killed"),
            Self::LabelRemoved => ("label-removed", "label `role` of the primary removed by hand"),
            Self::LabelEdited => ("label-edited", "label `role` of the primary set to `replica` by hand"),
            Self::ServiceEdited => {
                ("service-edited", "a selector of every member added to `pgwrite` by hand")
            }
            Self::SliceDeleted => ("slice-deleted", "the slice of `pgwrite` deleted by hand"),
            Self::SliceEdited => ("slice-edited", "the address of `pgwrite` edited by hand"),
            Self::RecordDeleted => ("record-deleted", "the record deleted by hand"),
            Self::RecordEdited => ("record-edited", "the record edited by hand"),
        }
    }

    pub(crate) fn expected(self) -> Expected {
        match self {
            // A rolling restart ends with a switchover, but the benchmark does not wait for that new epoch.
            // If a second fault replaces the primary first, the switchover may never happen.
            Self::RollingRestart => Expected::Pause,
            // This relies on the order of the variants: faults without a failover start at `AgentKilled`.
            _ if self < Self::AgentKilled => Expected::NewEpoch,
            _ => Expected::Nothing,
        }
    }

    /// Whether the fault changes a Kubernetes object that the benchmark's Patroni clusters do not have.
    pub(crate) fn concerns_objects(self) -> bool {
        matches!(
            self,
            Self::RollingRestart
                | Self::MemberAdded
                | Self::AuthorityReplaced
                | Self::ServiceEdited
                | Self::SliceDeleted
                | Self::SliceEdited
                | Self::RecordDeleted
                | Self::RecordEdited
        )
    }

    /// Whether the fault needs an image whose clock can be changed.
    pub(crate) fn steps_a_clock(self) -> bool {
        matches!(self, Self::ClockForward | Self::ClockBack)
    }

    /// Whether the primary keeps running, but cannot send to the other members or receive from them.
    pub(crate) fn cuts_off(self) -> bool {
        matches!(self, Self::NodeNetwork | Self::NodeDeaf | Self::NodeMute | Self::CutFromPeers)
    }

    /// Whether the fault makes the record unusable, so that no election is possible.
    pub(crate) fn prevents_elections(self) -> bool {
        matches!(
            self,
            Self::ApiDown | Self::ApiKilled | Self::EtcdFrozen | Self::EtcdKilled | Self::RecordEdited
        )
    }

    /// Whether clients on the primary's node are also cut off or stopped.
    pub(crate) fn affects_whole_node(self) -> bool {
        self.cuts_off() || matches!(self, Self::NodePower | Self::NodeFrozen)
    }

    /// Whether the operator must be down during the fault.
    pub(crate) fn without_operator(self) -> bool {
        self == Self::DeleteOperatorDown
    }

    /// Whether the fault needs the name of the operator's Deployment.
    pub(crate) fn concerns_operator(self) -> bool {
        self.without_operator() || matches!(self, Self::OperatorDown | Self::OperatorKilled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_called_as_on_the_command_line() {
        for fault in Fault::all() {
            let value = fault.to_possible_value().unwrap();
            assert_eq!(value.get_name(), fault.name());
        }
    }

    #[test]
    fn the_name_of_a_fault_sequence_parses_back() {
        for then in [None, Some(Fault::ApiDown), Some(Fault::NodePower)] {
            let sequence = FaultSequence { first: Fault::OperatorDown, then };
            assert_eq!(FaultSequence::named(&sequence.name()), Some(sequence));
        }
        assert_eq!(FaultSequence::named("postmaster+"), None);
        let both = |first, then| FaultSequence { first, then: Some(then) }.expected_by(Fault::expected);
        assert_eq!(both(Fault::ApiDown, Fault::Postmaster), Expected::NewEpoch);
        assert_eq!(both(Fault::Postmaster, Fault::ApiDown), Expected::NewEpoch);
        assert_eq!(both(Fault::OperatorDown, Fault::AgentKilled), Expected::Nothing);
    }

    #[test]
    fn faults_without_a_failover_come_last() {
        assert_eq!(Fault::VolumeLost.expected(), Expected::NewEpoch);
        assert_eq!(Fault::AgentKilled.expected(), Expected::Nothing);
    }
}
