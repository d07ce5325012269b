//! Gathers the inputs of PostgreSQL's configuration, and renders the configuration from them.
//!
//! Upkeep reloads the server when the wanted [`ConfigInputs`] differ from those that it has loaded. [`render`]
//! does not get the cluster's settings, so a new setting reaches the server only as a field of
//! [`ConfigInputs`], and an edit of it cannot go unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::settings::PostgresSettings;
use api::{MemberSettings, PoolRole, SuperuserLogin};
use ha::{Bootstrap, Gate, Incarnation, Names, Promise, Record};
use postgres::files::binaries::Major;
use postgres::settings::conninfo::UpstreamServer;
use postgres::settings::{
    ArchiveMode, GateState, Hba, HbaLine, Protocol, ServerSettings, ServerTls, SlotFailover, TeamAccess,
    TimeoutsFor, UserParameters, WalLevel, WalRetention,
};

use super::agent_config::AgentConfig;
use super::cluster_config::ClusterConfig;
use super::hba_secret::HbaSecretContents;
use super::parameters::{SettingsRefusal, parse_user_parameters};
use crate::server::server_facts::{LogicalMode, ServerFacts};

/// What the agent knows at one moment. The main loop gathers the inputs in each iteration, so nothing here
/// may come from a file.
pub(crate) struct InputSources<'a> {
    pub(crate) config: &'a AgentConfig,
    pub(crate) settings: Arc<MemberSettings>,
    pub(crate) known: ClusterConfig,
    pub(crate) facts: ServerFacts,
    pub(crate) promise: Promise,
    pub(crate) retention: Option<WalRetention>,
    pub(crate) wanted_logical_mode: LogicalMode,
}

impl InputSources<'_> {
    /// Upkeep applies a change after the gate has opened, so that it does not delay a failover.
    fn replication_timeouts(&self) -> TimeoutsFor {
        if self.facts.primary_started.is_some() && self.facts.gate == Gate::Open {
            TimeoutsFor::ConsumersAndSubscriptions
        } else {
            TimeoutsFor::Consumers
        }
    }

    fn is_fed(&self) -> bool {
        self.config.pool_role == Some(PoolRole::Delayed)
            || self.promise.last_record.as_ref().is_some_and(Record::is_standby_site)
    }

    /// A passive member always retries slowly, so it needs no reload.
    fn awaits_conversion(&self) -> bool {
        !self.config.is_passive()
            && self.facts.primary_started.is_none()
            && self.promise.last_record.as_ref().is_some_and(|record| record.upgrade.is_some())
    }

    /// Spare WAL files are harmless on a member that is never promoted, and on a primary that nobody will rewind to.
    fn recycles_wal(&self) -> bool {
        let electable = self.settings.members.values().filter(|plan| plan.electable).count();
        self.config.is_passive()
            || self.promise.bootstrap == Bootstrap::Unrecorded
            || self.facts.streaming_members.is_some_and(|standbys| standbys + 1 >= electable)
    }

    fn login_for_checks(&self) -> Option<(String, String)> {
        let MemberSettings { restore, init, .. } = &*self.settings;
        let has_checks = restore.as_ref().is_some_and(|restore| !restore.checks.is_empty());
        (has_checks && self.promise.bootstrap == Bootstrap::Unrecorded)
            .then(|| (init.database.clone(), init.owner.clone()))
    }
}

/// If any of these values changes, the server needs a reload.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(crate) struct ConfigInputs {
    /// A counter that changes at each start and stop of PostgreSQL.
    pub(crate) run: u64,
    pub(crate) user_settings: PostgresSettings,
    /// Stands for the contents of the TLS files. The configuration has only their paths.
    pub(super) tls_generation: u64,
    /// Stands for the contents of the files with secret `pg_hba.conf` options, for the same reason.
    pub(crate) hba_secret: Option<HbaSecretContents>,
    /// The WAL limits that follow from the volume's size.
    retention: Option<WalRetention>,
    pub(super) logical_mode: LogicalMode,
    timeouts: TimeoutsFor,
    /// Whether the agent puts the WAL into `pg_wal`, as for a shadow and at a standby site.
    is_fed: bool,
    awaits_conversion: bool,
    recycles_wal: bool,
    requires_tls_13: bool,
    site_archive_timeout: Option<Duration>,
    /// The database and the role with which the user's checks of a restore run.
    login_for_checks: Option<(String, String)>,
}

impl ConfigInputs {
    /// The inputs that the server should have loaded.
    pub(crate) fn wanted(sources: &InputSources<'_>, user_settings: PostgresSettings) -> Self {
        let InputSources { settings, known, .. } = sources;
        Self {
            run: sources.facts.run,
            user_settings,
            tls_generation: known.tls_generation,
            hba_secret: known.hba_secret.clone(),
            retention: sources.retention,
            logical_mode: sources.wanted_logical_mode,
            timeouts: sources.replication_timeouts(),
            is_fed: sources.is_fed(),
            awaits_conversion: sources.awaits_conversion(),
            recycles_wal: sources.recycles_wal(),
            requires_tls_13: settings.requires_tls_13,
            site_archive_timeout: settings.site.as_ref().map(|site| site.archive_timeout.as_std()),
            login_for_checks: sources.login_for_checks(),
        }
    }

    /// The inputs to render. The logical mode stays until an act adopts the wanted one, because the facts about
    /// halted decoding must change with it.
    pub(crate) fn adopted(sources: &InputSources<'_>, user_settings: PostgresSettings) -> Self {
        let wanted = Self::wanted(sources, user_settings);
        Self { logical_mode: sources.facts.logical_mode.unwrap_or(wanted.logical_mode), ..wanted }
    }
}

/// What the member's role decides. The act that changes one of these values also loads it, in the order that
/// the protocol needs. So they are not compared: upkeep would reload in the middle of a failover.
pub(crate) struct RoleSettings {
    pub(crate) upstream: Option<UpstreamServer>,
    pub(crate) names: Names,
    pub(crate) gate: GateState,
    /// The members that may replicate.
    pub(crate) members: BTreeSet<Incarnation>,
    pub(crate) teams: TeamAccess,
    /// See [`ServerFacts::floors`].
    pub(crate) floors: BTreeMap<String, u64>,
    pub(crate) halts_decoding: bool,
}

/// What the pod and its volume provide. Finding it out can read files, so it is not compared. It need not be,
/// because a server needs new values only after a start, or when the [`ConfigInputs`] change as well.
pub(crate) struct PodSettings<'a> {
    pub(crate) config: &'a AgentConfig,
    pub(crate) major: Major,
    pub(crate) slots_can_fail_over: bool,
    pub(crate) incarnation: Incarnation,
    pub(crate) has_own_file_system: bool,
    pub(crate) tls: ServerTls,
    pub(crate) archive: ArchiveMode,
    /// The user's lines, with the paths of the files that hold their secret options.
    pub(crate) hba_lines: Vec<HbaLine>,
}

/// Builds PostgreSQL's whole configuration.
pub(crate) fn render(
    inputs: &ConfigInputs,
    role: &RoleSettings,
    pod: &PodSettings<'_>,
) -> Result<ServerSettings, SettingsRefusal> {
    Ok(ServerSettings {
        user: render_user(inputs, pod)?,
        protocol: render_protocol(inputs, role, pod),
        hba: render_hba(inputs, role, pod),
    })
}

fn render_user(inputs: &ConfigInputs, pod: &PodSettings<'_>) -> Result<UserParameters, SettingsRefusal> {
    let derived = pod.config.derived_parameters(&inputs.user_settings.parameters);
    let mut user = parse_user_parameters(&inputs.user_settings)?.with_derived(derived);
    if let Some(retention) = inputs.retention {
        user = user.with_retention(retention);
    }
    if pod.has_own_file_system {
        user = user.with_own_file_system();
    }
    if inputs.logical_mode != LogicalMode::Off {
        user = user.with_decoding();
    }
    Ok(user)
}

fn render_protocol(inputs: &ConfigInputs, role: &RoleSettings, pod: &PodSettings<'_>) -> Protocol {
    let config = pod.config;
    let mut protocol = Protocol::new(pod.major, config.layout(), pod.incarnation, config.cluster.clone());
    protocol.listen_addresses.clone_from(&config.pg_listen);
    protocol.tls = Some(pod.tls.clone());
    protocol.commit_guard = Some(config.commit_guard.clone());
    protocol.requires_tls_13 = inputs.requires_tls_13;
    // The placeholder matches no standby. An empty value would acknowledge all waiting commits (P5).
    protocol.names = if role.names == Names::Unknown { Names::Placeholder } else { role.names.clone() };
    protocol.timeouts = inputs.timeouts;
    protocol.passive = config.is_passive();
    // A passive member never leads, so it need not keep WAL for the archive.
    if !protocol.passive {
        protocol.archive.clone_from(&pod.archive);
    }
    protocol.has_outgoing_gate = true;
    protocol.awaits_conversion = inputs.awaits_conversion;
    protocol.recycles_wal = inputs.recycles_wal;
    protocol.is_fed = role.upstream.is_none() && inputs.is_fed;
    if let Some(timeout) = inputs.site_archive_timeout {
        protocol.archive_timeout_seconds = timeout.as_secs().max(1);
    }
    protocol.floors.clone_from(&role.floors);
    protocol.upstream.clone_from(&role.upstream);
    if inputs.logical_mode != LogicalMode::Off {
        let syncs = inputs.logical_mode == LogicalMode::Syncing;
        protocol.wal_level = WalLevel::Logical;
        protocol.slot_failover =
            pod.slots_can_fail_over.then_some(SlotFailover { syncs, is_halted: role.halts_decoding });
    }
    protocol
}

fn render_hba(inputs: &ConfigInputs, role: &RoleSettings, pod: &PodSettings<'_>) -> Hba {
    Hba {
        gate: role.gate,
        member_common_name: api::names::REPLICATION_COMMON_NAME.to_owned(),
        members: role.members.clone(),
        superuser_over_network: inputs.user_settings.superuser_login == SuperuserLogin::Network,
        user_lines: pod.hba_lines.clone(),
        teams: Some(role.teams.clone()),
        checked: inputs.login_for_checks.clone(),
        ..Hba::closed()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use ha::Phase;
    use postgres::settings::conninfo::ClientTls;
    use postgres::wal::SegmentSize;

    use super::*;
    use crate::fixtures;
    use crate::server::server_facts::SharedServerFacts;

    const MEMBERS: &str = r#", "members": {"pg-0": {"host": "a"}, "pg-1": {"host": "b"}}"#;
    const TLS_13: &str = r#", "requiresTls13": true"#;
    const SITE: &str = r#", "site": {"name": "east", "partner": "west", "archiveTimeout": "7s"}"#;
    const CHECKS: &str = r#", "restore": {"checks": ["SELECT true"]}"#;

    type Change = fn(&mut InputSources<'_>);

    fn config(pool_role: Option<PoolRole>) -> AgentConfig {
        #[derive(Parser)]
        struct Flags {
            #[command(flatten)]
            config: AgentConfig,
        }
        let flags = "agent --pod-name pg-0 --namespace default --pod-uid u --pod-ip 10.0.0.1 --node-name n \
                     --cluster pg";
        AgentConfig { pool_role, ..Flags::parse_from(flags.split(' ')).config }
    }

    fn settings(more: &str) -> Arc<MemberSettings> {
        Arc::new(fixtures::settings(&format!("{MEMBERS}{more}")))
    }

    fn sources(config: &AgentConfig, change: Change) -> InputSources<'_> {
        let mut sources = InputSources {
            config,
            settings: settings(""),
            known: ClusterConfig::default(),
            facts: SharedServerFacts::default().get(),
            promise: Promise { bootstrap: Bootstrap::Member, ..Promise::new(Incarnation(0), "cluster") },
            retention: None,
            wanted_logical_mode: LogicalMode::Off,
        };
        change(&mut sources);
        sources
    }

    fn wanted(change: Change) -> ConfigInputs {
        let config = config(None);
        let sources = sources(&config, change);
        ConfigInputs::wanted(&sources, sources.settings.postgres.clone())
    }

    fn role() -> RoleSettings {
        RoleSettings {
            upstream: None,
            names: Names::Unknown,
            gate: GateState::Closed,
            members: BTreeSet::new(),
            teams: TeamAccess::default(),
            floors: BTreeMap::new(),
            halts_decoding: true,
        }
    }

    fn upstream() -> UpstreamServer {
        let tls = ClientTls { certificate: "/c".into(), key: "/k".into(), authority: "/a".into() };
        UpstreamServer { address: [10, 0, 0, 2].into(), server_name: "pg-1".into(), port: 5432, tls }
    }

    fn rendered(pool_role: Option<PoolRole>, role: &RoleSettings, change: Change) -> ServerSettings {
        let config = config(pool_role);
        let sources = sources(&config, change);
        let pod = PodSettings {
            config: &config,
            major: Major(18),
            slots_can_fail_over: true,
            incarnation: Incarnation(0),
            has_own_file_system: false,
            tls: ServerTls { certificate: "/c".into(), key: "/k".into(), authority: "/a".into() },
            archive: ArchiveMode::Held,
            hba_lines: Vec::new(),
        };
        render(&ConfigInputs::adopted(&sources, sources.settings.postgres.clone()), role, &pod).unwrap()
    }

    #[test]
    fn a_changed_input_needs_a_reload_and_changes_the_configuration() {
        let changes: [Change; 9] = [
            |it| it.settings = settings(TLS_13),
            |it| it.settings = settings(SITE),
            |it| it.settings = settings(r#", "postgres": {"parameters": {"work_mem": "2MB"}}"#),
            |it| it.settings = settings(r#", "postgres": {"superuserLogin": "local"}"#),
            |it| it.retention = SegmentSize::new(1 << 24).map(|size| WalRetention::of_volume(1, 1, size)),
            |it| it.wanted_logical_mode = LogicalMode::On,
            |it| it.facts.streaming_members = Some(1),
            |it| (it.facts.primary_started, it.facts.gate) = (Some(1), Gate::Open),
            |it| it.promise.last_record = Some(Record { phase: Phase::Standby, ..fixtures::record(1, 1) }),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_ne!(wanted(change), wanted(|_| {}), "{index}");
            assert_ne!(rendered(None, &role(), change), rendered(None, &role(), |_| {}), "{index}");
        }
    }

    #[test]
    fn a_standby_rarely_calls_a_primary_that_is_stopped_for_an_upgrade() {
        let converting: Change = |it| {
            let attempt = ha::Upgrade { major: 18, system_identifier: 2, max_pause_millis: 1, run: None };
            it.promise.last_record =
                Some(Record { upgrade: Some(Box::new(attempt)), ..fixtures::record(1, 1) });
        };
        assert_ne!(wanted(converting), wanted(|_| {}));
        let file = |change| rendered(None, &role(), change).protocol.render().unwrap();
        assert!(file(converting).contains("wal_retrieve_retry_interval = '2s'"));
        assert!(file(|_| {}).contains("wal_retrieve_retry_interval = '100ms'"));
    }

    #[test]
    fn a_start_a_certificate_and_a_secret_need_a_reload() {
        let changes: [Change; 3] = [
            |it| it.facts.run += 1,
            |it| it.known.tls_generation += 1,
            |it| it.known.hba_secret = Some(HbaSecretContents { name: "ldap".to_owned(), data: None }),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_ne!(wanted(change), wanted(|_| {}), "{index}");
        }
    }

    #[test]
    fn the_steps_of_a_failover_and_unrelated_settings_need_no_reload() {
        let changes: [Change; 9] = [
            |it| it.facts.gate = Gate::Open,
            |it| it.facts.primary_started = Some(1),
            |it| it.facts.names = Names::Alone,
            |it| {
                let (member, boot, epoch) = (fixtures::id(1), ha::Boot(1), ha::Epoch(2));
                it.facts.upstream = Some(ha::Upstream { member, boot, address: "10.0.0.2".into(), epoch });
            },
            |it| it.facts.prepared = [Incarnation(1)].into(),
            |it| it.facts.floors = [("max_connections".to_owned(), 200)].into(),
            |it| it.facts.lists_halt = false,
            |it| it.promise.last_record = Some(fixtures::record(1, 2)),
            |it| it.settings = settings(r#", "paused": true, "handoverAway": ["pg-0"]"#),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_eq!(wanted(change), wanted(|_| {}), "{index}");
        }
    }

    #[test]
    fn a_logical_mode_is_rendered_once_it_is_adopted_and_then_needs_no_reload() {
        let config = config(None);
        let mut sources = sources(&config, |it| it.wanted_logical_mode = LogicalMode::On);
        for (mode, is_settled) in [(LogicalMode::Off, false), (LogicalMode::On, true)] {
            sources.facts.logical_mode = Some(mode);
            let adopted = ConfigInputs::adopted(&sources, PostgresSettings::default());
            assert_eq!(adopted.logical_mode, mode);
            assert_eq!(adopted == ConfigInputs::wanted(&sources, PostgresSettings::default()), is_settled);
        }
    }

    #[test]
    fn the_settings_of_the_cluster_reach_the_server() {
        let settings = rendered(None, &role(), |it| it.settings = settings(&format!("{TLS_13}{SITE}")));
        let file = settings.protocol.render().unwrap();
        assert!(file.contains("ssl_min_protocol_version = 'TLSv1.3'"), "{file}");
        assert!(file.contains("archive_timeout = '7s'"), "{file}");
    }

    #[test]
    fn the_role_reaches_the_server() {
        let role = RoleSettings {
            upstream: Some(upstream()),
            names: Names::Alone,
            gate: GateState::Open,
            members: [Incarnation(1)].into(),
            floors: [("max_connections".to_owned(), 200)].into(),
            ..role()
        };
        let ServerSettings { protocol, hba, .. } =
            rendered(None, &role, |it| it.wanted_logical_mode = LogicalMode::Syncing);
        assert_eq!(protocol.upstream, role.upstream);
        assert_eq!((protocol.names, protocol.floors), (role.names, role.floors));
        assert_eq!(protocol.slot_failover, Some(SlotFailover { syncs: true, is_halted: true }));
        assert_eq!((hba.gate, hba.members), (role.gate, role.members));
    }

    #[test]
    fn p5_unknown_names_let_every_commit_wait() {
        assert_eq!(rendered(None, &role(), |_| {}).protocol.names, Names::Placeholder);
    }

    #[test]
    fn a_shadow_archives_nothing_and_is_fed_unless_it_streams() {
        let shadow = |role: &RoleSettings| rendered(Some(PoolRole::Delayed), role, |_| {}).protocol;
        assert_eq!(shadow(&role()).archive, ArchiveMode::Off);
        assert!(shadow(&role()).is_fed);
        assert!(!shadow(&RoleSettings { upstream: Some(upstream()), ..role() }).is_fed);
    }

    #[test]
    fn the_checks_of_a_restore_may_log_in_only_until_the_data_is_recorded() {
        let restoring = rendered(None, &role(), |it| {
            (it.settings, it.promise.bootstrap) = (settings(CHECKS), Bootstrap::Unrecorded);
        });
        assert_eq!(restoring.hba.checked, Some(("app".to_owned(), "app".to_owned())));
        assert_eq!(rendered(None, &role(), |it| it.settings = settings(CHECKS)).hba.checked, None);
    }
}
