//! Sets up what the agent's main loop needs: API clients, the promise, watches and background tasks.
//!
//! The setup fails if the promise cannot be read, because a member that does not know its seals must not take
//! part in the protocol.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use ha::Memory;
use kubernetes::Calls;
use kubernetes::client::{Clients, Origin};
use kubernetes::record::RecordStore;
use kubernetes::watch::{Watch, WatchClient};

use super::Driver;
use super::act_slot::ActSlot;
use super::decision_log::DecisionLog;
use super::dispatch::Features;
use super::image_change::ImageChange;
use super::pod_termination::PodTermination;
use super::proof_note::ProofNote;
use super::record_upkeep::RecordUpkeep;
use super::switchover_checkpoints::SwitchoverCheckpoints;
use super::wakeups::Wakeups;
use crate::acts::collations::load_image_check;
use crate::acts::collations::monitor::monitor_collations;
use crate::acts::repair::harmless_wal::monitor_diverged_wal;
use crate::acts::replication::logical_slots;
use crate::acts::upkeep::UpkeepTimes;
use crate::backups::archive_state::Archiving;
use crate::backups::wal::wal_switch;
use crate::backups::{self, BackupContext};
use crate::bootstrap::import;
use crate::configuration::agent_config::AgentConfig;
use crate::configuration::cluster_config::ClusterConfigWatch;
use crate::configuration::parameters::Parameters;
use crate::databases::ManagedDatabases;
use crate::delayed;
use crate::major_upgrade;
use crate::major_upgrade::jobs::UpgradeJobs;
use crate::member::act_progress::ActProgress;
use crate::member::findings::SharedFindings;
use crate::member::known_access::KnownAccess;
use crate::member::{ActMemory, Member};
use crate::peers::Channel;
use crate::protocol_state::promise::PromiseStore;
use crate::protocol_state::reader::ProtocolReader;
use crate::protocol_state::record::RecordClient;
use crate::proxies::Proxies;
use crate::reporting::event_sender::EventSender;
use crate::reporting::http::StatusHandle;
use crate::reporting::reporter::Reporter;
use crate::reporting::user_queries::UserQueries;
use crate::reporting::volume_monitor;
use crate::routes::RoutePublisher;
use crate::routes::member_pods::MemberPods;
use crate::routes::route_drain::RouteDrain;
use crate::server::crash_loop::CrashLoop;
use crate::server::local_server::LocalServer;
use crate::server::postgres_probe::PostgresProbe;
use crate::server::postmaster::Postmaster;
use crate::server::{faults, postmaster_watchdog, receiver_watchdog};
use crate::sites;

/// The timeout of an API call adapts between these limits, depending on how fast the API server answers.
const MIN_CALL_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl Driver {
    /// Starts all tasks of the driver except its main loop.
    pub(super) async fn start(
        config: AgentConfig,
        api_server: Origin,
        postmaster: Postmaster,
        channel: Channel,
        status: StatusHandle,
    ) -> anyhow::Result<Self> {
        import::credentials::remove_files(&config.places.tls);
        let clients =
            Clients::build(api_server, MAX_CALL_TIMEOUT).await.context("reaching the API server")?;
        let clients = clients.with_observer(api_server, MAX_CALL_TIMEOUT, Arc::new(status.clone()));
        let watches = WatchClient::shared(clients.watches);
        let calls = Calls::with_adaptive_timeout(clients.calls, MIN_CALL_TIMEOUT, MAX_CALL_TIMEOUT)
            .checking(watches.clone());
        let member = Arc::new(open_member(config, postmaster, channel, calls, &watches).await?);
        let features = Arc::new(Features::new(&member));
        let Member { config, server, channel, calls, .. } = &*member;
        let lease = api::names::lease(&config.cluster);
        let lease_watch = Watch::named(watches.clone(), &config.namespace, &lease);
        let member_pods = MemberPods::new(watches.clone(), &config.namespace, channel.clone());
        let event_sender = EventSender::new(config, calls.clone());
        let lease_from = server.postmaster.kept_lease();
        tokio::spawn(member.record.clone().read_periodically());
        let probe = PostgresProbe::start(Arc::clone(server));
        volume_monitor::start(Arc::clone(server), member.findings.clone());
        faults::start(server).context("starting the probes of the volume")?;
        let user_queries = UserQueries {
            server: Arc::clone(server),
            cluster_config: member.cluster_config.clone(),
            watches: watches.clone(),
            status: status.clone(),
            findings: member.findings.clone(),
        };
        // A shadow gets the role and its grants only after its delay.
        if !member.is_shadow() {
            tokio::spawn(user_queries.run());
        }
        member.proxies.listen_while_wanted(config, &member.cluster_config, &member.findings);
        tokio::spawn(monitor_collations(Arc::clone(&member)));
        tokio::spawn(monitor_diverged_wal(Arc::clone(server), member.findings.clone()));
        backups::start(&member.backups);
        major_upgrade::start(&features.upgrade).await?;
        delayed::start(&features.shadow).await?;
        sites::start(&features.site).await;
        logical_slots::monitor::start(&member).await?;
        postmaster_watchdog::start(Arc::clone(server), event_sender.clone());
        receiver_watchdog::start(Arc::clone(server), event_sender.clone());
        Ok(Self {
            memory: Memory::default().resumed(lease_from),
            proof_note: ProofNote::read(config.places.tls.join("proven"), &server.postmaster),
            log: DecisionLog::begin(config.decision_log.as_deref(), lease_from),
            wakeups: Wakeups::subscribe(&member, &features, &probe, &member_pods, lease_watch.subscribe()),
            probe,
            member_pods,
            crash_loop: CrashLoop::default(),
            _lease: lease_watch,
            reporter: Reporter::new(status, event_sender),
            wal_switch: wal_switch::start(Arc::clone(&member.backups)),
            routes: RoutePublisher::new(config, server.postmaster.boot(), calls.clone(), watches),
            swap: None,
            act_slot: ActSlot::default(),
            upkeep_times: UpkeepTimes::default(),
            record_upkeep: RecordUpkeep::default(),
            switchover_checkpoints: SwitchoverCheckpoints::default(),
            upgrade_jobs: UpgradeJobs::default(),
            image_change: ImageChange::default(),
            pod_termination: PodTermination::default(),
            member,
            features,
        })
    }
}

async fn open_member(
    config: AgentConfig,
    postmaster: Postmaster,
    channel: Channel,
    calls: Calls,
    watches: &WatchClient,
) -> anyhow::Result<Member> {
    let config = Arc::new(config);
    let layout = config.layout();
    let promise = PromiseStore::open(&layout, &config.cluster_uid).await?;
    let lease = api::names::lease(&config.cluster);
    let record = RecordClient::new(RecordStore::new(calls.clone(), &config.namespace, &lease));
    let protocol = ProtocolReader::new(config.member(), record.clone(), promise.clone());
    let cluster_config = ClusterConfigWatch::start(&config, watches.clone(), channel.clone()).await?;
    let server =
        LocalServer::open(Arc::clone(&config), layout, postmaster, cluster_config.clone(), promise.clone());
    let server = Arc::new(server.await);
    let backups = Arc::new(BackupContext {
        archiving: Archiving::new(&config, &server.layout),
        server: Arc::clone(&server),
        config: Arc::clone(&config),
        cluster_config: cluster_config.clone(),
        protocol: protocol.clone(),
        channel: channel.clone(),
        calls: calls.clone(),
    });
    let kept = config.places.state().join("kept").join("parameters.json");
    Ok(Member {
        parameters: postgres::files::off_thread::run(|| Parameters::load(kept)).await,
        image_check: load_image_check(&config).await,
        proxies: Proxies::new(Arc::clone(&server)),
        server,
        config,
        cluster_config,
        promise,
        record,
        protocol,
        channel,
        calls,
        backups,
        databases: ManagedDatabases::default(),
        access: KnownAccess::default(),
        route_drain: RouteDrain::default(),
        findings: SharedFindings::default(),
        act_progress: ActProgress::default(),
        memory: ActMemory::default(),
        wal_lock: Arc::default(),
    })
}
