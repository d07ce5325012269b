//! Lists all scenarios. Each makes its own clusters, so that none depends on an earlier one.

mod addresses;
pub(crate) mod backup;
mod basics;
mod blackout;
mod block;
mod certificates;
mod chart;
pub(crate) mod control;
mod databases;
mod disks;
mod diverged_wal;
mod drivers;
mod elector;
mod examples;
pub(crate) mod failover;
mod first_primary;
mod forced;
mod full;
mod growth;
mod import;
mod input;
mod ldap;
mod lifecycle;
mod logical;
mod maintenance;
pub(crate) mod major_upgrade;
mod metrics;
mod migration;
mod modes;
mod namespaces;
mod network_policy;
mod objects;
mod outdated;
pub(crate) mod parameters;
mod passwords;
mod placement;
mod plugin;
mod pools;
mod prometheus;
pub(crate) mod proxy;
mod quiet;
mod record;
mod replaced;
mod replay;
mod requests;
mod retain;
mod rights;
mod rollout;
mod starved;
pub(crate) mod teams;
mod upgrade;
mod user_queries;
mod velero;

use anyhow::Result;
use futures::future::LocalBoxFuture;

use crate::faults::Fault;
use crate::world::E2eWorld;

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) in_ci: bool,
    /// Whether the scenario runs the rig's commands, for example to break a node or the API server.
    pub(crate) needs_rig: bool,
    pub(crate) is_alone: bool,
    needs: &'static str,
    pub(crate) run: for<'a> fn(&'a E2eWorld) -> LocalBoxFuture<'a, Result<()>>,
}

impl Scenario {
    /// For a scenario that leaves nodes, the API server and the operator alone, and whose limits only a hang exceeds.
    const fn side_by_side(self) -> Self {
        Self { is_alone: false, ..self }
    }

    /// `needs` are tags that `xtask/src/test/listing.rs` knows, separated by spaces.
    const fn needing(self, needs: &'static str) -> Self {
        Self { needs, ..self }
    }

    /// Tells `cargo xtask test` when to run the scenario, and what to provide.
    pub(crate) fn tags(&self) -> String {
        let tags = [(!self.in_ci, "long"), (self.is_alone, "alone"), (!self.needs.is_empty(), self.needs)];
        tags.into_iter().filter_map(|(applies, tag)| applies.then_some(tag)).collect::<Vec<_>>().join(" ")
    }
}

macro_rules! scenario {
    ($name:literal, $about:literal, rig: $rig:literal, |$world:ident| $run:expr) => {
        Scenario { name: $name, about: $about, in_ci: true, needs_rig: $rig, is_alone: true, needs: "", run: |$world| Box::pin($run) }
    };
    (long $name:literal, $about:literal, rig: $rig:literal, |$world:ident| $run:expr) => {
        Scenario { in_ci: false, ..scenario!($name, $about, rig: $rig, |$world| $run) }
    };
}

const PDO_AND_PSYCOPG: &str =
    "package=php-cli package=php-pgsql package=python3-psycopg package=python3-pyflakes";

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!("ready", "minimal manifest to three members; TLS through pgwrite and pgread; roles", rig: false,
        |world| basics::ready(world)).side_by_side(),
    scenario!(long "members", "member host names; a deleted replica returns with its data, uncloned", rig: false,
        |world| basics::members(world)).side_by_side(),
    scenario!("plugin", "status, explain, psql and switchover with the plugin, for the roles edit and view", rig: true,
        |world| plugin::see_and_switch(world)).side_by_side(),
    scenario!(long "at-rest", "five minutes of rest: requests to the API, resident memory", rig: true,
        |world| quiet::at_rest(world)).needing("release"),
    scenario!(long "postmaster-killed", "kill -9 of the primary's postmaster", rig: false,
        |world| failover::run_fault(world, Fault::Postmaster)),
    scenario!(long "postmaster-frozen", "the primary's postmaster stopped: for a second, then for good", rig: true,
        |world| failover::postmaster_frozen(world)),
    scenario!(long "master-deleted", "the primary's pod deleted gracefully", rig: false,
        |world| failover::run_fault(world, Fault::Delete)),
    scenario!(long "master-forced", "the primary's pod deleted with force", rig: false,
        |world| failover::run_fault(world, Fault::DeleteByForce)),
    scenario!(long "container-killed", "all processes of the primary's container killed, three times in a row", rig: true,
        |world| failover::kill_container_repeatedly(world)),
    scenario!(long "node-power", "the primary's node without power", rig: true,
        |world| failover::run_fault(world, Fault::NodePower)),
    scenario!("node-network", "the primary's node cut off, with a session on it", rig: true,
        |world| failover::cut_off(world, Fault::NodeNetwork)),
    scenario!(long "node-mute", "nothing leaves the primary's node, what others send reaches it", rig: true,
        |world| failover::cut_off(world, Fault::NodeMute)),
    scenario!(long "cut-from-peers", "the primary's node hears the API server and no other node", rig: true,
        |world| failover::cut_off(world, Fault::CutFromPeers)),
    scenario!(long "agent-frozen", "the primary's agent stopped beside a healthy PostgreSQL", rig: true,
        |world| failover::run_fault(world, Fault::AgentFrozen)),
    scenario!(long "pod-frozen", "every process of the primary stopped, and resumed after the failover", rig: true,
        |world| failover::run_fault(world, Fault::PodFrozen)),
    scenario!(long "switchover", "a user asks for a switchover to a certain standby", rig: false,
        |world| requests::switchover(world)),
    scenario!(long "switchover-waits", "a switchover waits for a lagging standby, and can be withdrawn", rig: false,
        |world| requests::switchover_waits(world)).side_by_side(),
    scenario!(long "plugin-operations", "the plugin's top in a terminal, forward, logs, report, restart, reclone, stop and start", rig: true,
        |world| plugin::operate(world)),
    scenario!(long "diverged-wal", "diverged WAL without a commit is removed, and the plugin discards the rest", rig: true,
        |world| diverged_wal::only_commits_need_a_person(world)),
    scenario!(long "plugin-shadow", "the plugin holds a shadow, and replays it up to a dropped table", rig: true,
        |world| plugin::steer_shadow(world)).side_by_side(),
    scenario!(long "standby-sites", "every command of the page on standby sites, with a roll-out and an old manifest", rig: true,
        |world| backup::sites::follow_manual(world)).side_by_side(),
    scenario!(long "standby-sites-upgrade", "a site with a proxy and a delayed standby takes over and upgrades; its partner stays promotable", rig: true,
        |world| backup::sites::upgrade_one(world)).needing("image=majors").side_by_side(),
    scenario!(long "standby-sites-cut-off", "sites that cannot reach each other complete a switchover without the operator", rig: true,
        |world| backup::sites::switch_while_cut_off(world)),
    scenario!(long "plugin-backups", "the plugin makes a backup, and restores the moment before a dropped table", rig: true,
        |world| backup::use_plugin(world)).side_by_side(),
    scenario!(long "monitoring-alerts", "Prometheus fires the chart's alerts for real faults only, and has data for each panel", rig: true,
        |world| backup::fire_alerts(world)).needing("prometheus"),
    scenario!(long "monitoring-metrics", "the members' metrics beside postgres_exporter's, and their cost with 100 databases", rig: true,
        |world| metrics::compare(world)).needing("prometheus release"),
    scenario!(long "monitoring-queries", "the manual's query gives metrics, while wrong ones beside it are reported", rig: false,
        |world| user_queries::run(world)),
    scenario!("proxy", "a session proxy comes and goes; its sessions outlive a switchover and a killed primary", rig: false,
        |world| proxy::comes_and_goes(world)),
    scenario!(long "sessions-pgbench", "pgbench in each query mode through the proxy: three switchovers, then all members replaced", rig: false,
        |world| proxy::run_pgbench(world)),
    scenario!(long "replace-volumes", "a cluster moves to smaller volumes of another class while pgbench runs through the proxy", rig: true,
        |world| proxy::volumes::replace(world)).side_by_side(),
    scenario!(long "sessions-pools", "no driver's pool sees an error through the proxy while all members are replaced", rig: true,
        |world| proxy::use_pools(world, api::ProxyMode::Session)).needing("image=drivers"),
    scenario!(long "sessions-pooling", "nor does one with transaction pooling", rig: true,
        |world| proxy::use_pools(world, api::ProxyMode::Transaction)).needing("image=drivers"),
    scenario!(long "sessions-faults", "idle sessions keep their state while the primary dies, also with a proxy on its node", rig: true,
        |world| proxy::survive_faults(world)).needing("release"),
    scenario!(long "extensions", "pg_cron, pg_partman, PostGIS and pgvector work through the proxy, a failover and a switchover", rig: true,
        |world| proxy::extensions::follow_manual(world)).needing("image=extensions").side_by_side(),
    scenario!(long "sessions-pdo", "PDO and psycopg believe in no lost commit while the primary is killed ten times", rig: true,
        |world| proxy::applications::lose_no_commit(world)).needing(PDO_AND_PSYCOPG),
    scenario!(long "applications", "PDO and psycopg notice neither switchovers nor new proxies, and get only 40001 after a kill", rig: true,
        |world| proxy::applications::run_two_stacks(world)).needing(PDO_AND_PSYCOPG),
    scenario!(long "sessions-stacks", "the same for PDO, Django, SQLAlchemy, ActiveRecord, Hibernate and Sequelize, all in both modes", rig: true,
        |world| proxy::applications::run_all_stacks(world)).needing("stacks"),
    scenario!(long "sessions-reads", "readers and a side-car see no error while members are replaced and standbys fail", rig: true,
        |world| proxy::reads::outlive_standbys(world, api::ProxyMode::Session)),
    scenario!(long "sessions-pooled-reads", "nor do readers with transaction pooling", rig: true,
        |world| proxy::reads::outlive_standbys(world, api::ProxyMode::Transaction)),
    scenario!(long "sessions-authority", "sessions at both Services and a side-car outlive a new certificate authority", rig: false,
        |world| proxy::outlive_authority(world)),
    scenario!(long "sessions-gap", "what the proxy adds to the gap of a switchover", rig: false,
        |world| proxy::measure_gap(world)).needing("release"),
    scenario!(long "pool-manual", "every command of the page on pools: a report, a dropped table, a failover, the removal", rig: true,
        |world| pools::follow_manual(world)).side_by_side(),
    scenario!(long "pool-reporting", "a query of ten minutes beside updates and VACUUM, which leaves no dead rows", rig: false,
        |world| pools::run_long_query(world)).side_by_side(),
    scenario!(long "pool-passive", "passive members acknowledge nothing, never lead, and hold up no failover or roll-out", rig: false,
        |world| pools::stay_passive(world)).side_by_side(),
    scenario!(long "pool-spare", "a spare acknowledges and leads; it is stopped, removed, and comes back with another role", rig: false,
        |world| pools::use_spare(world)).side_by_side(),
    scenario!(long "pool-shadow", "a held shadow keeps its data through a failover and restarts, and then follows again", rig: false,
        |world| pools::hold_shadow(world)).side_by_side(),
    scenario!(long "pool-full", "a shadow whose volume is full stops receiving, and replays nothing early", rig: true,
        |world| pools::fill_shadow(world)),
    scenario!(long "pool-edits", "pools are scaled, rolled and stopped; wrong ones are refused and cost no volume", rig: false,
        |world| pools::edit(world)).side_by_side(),
    scenario!(long "pool-upkeep", "backups, the proxy, evictions and deletion with a pool of each role", rig: true,
        |world| pools::keep_up(world)).side_by_side(),
    scenario!(long "pool-certificates", "the certificate authority replaced with a pool of each role", rig: false,
        |world| pools::replace_authority(world)).side_by_side(),
    scenario!(long "reclone", "a user has a standby cloned anew, and is refused for the leader", rig: false,
        |world| requests::reclone(world)).side_by_side(),
    scenario!("deleted-without-operator", "the primary's pod deleted while the operator is down", rig: false,
        |world| failover::run_fault(world, Fault::DeleteOperatorDown)),
    scenario!(long "operator-down", "kill -9 of the primary's postmaster while the operator is scaled to 0", rig: false,
        |world| control::operator_down(world)),
    scenario!(long "silent-node", "the leader's kubelet frozen: writes go on, and the status does not deny it", rig: true,
        |world| control::kubelet_frozen(world)),
    scenario!("api-stopped", "20 s without the API server: writes go on, no role changes", rig: true,
        |world| control::api_stopped(world, 20)),
    scenario!(long "api-stopped-long", "60 s without the API server: writes go on, no role changes", rig: true,
        |world| control::api_stopped(world, 60)),
    scenario!(long "starved", "ten minutes of starved pods and a slow API server: no restart, no loss, healthy a minute later", rig: true,
        |world| starved::starve_pods(world)),
    scenario!(long "mode-changed", "from quorum to async, which first replaces the pods, and back", rig: false,
        |world| modes::change_mode(world)).side_by_side(),
    scenario!(long "record-deleted", "the record deleted by hand: the operator puts it back from what all members keep", rig: false,
        |world| record::deleted(world)),
    scenario!(long "record-restored-by-hand", "the record deleted while the operator is down, and restored by hand", rig: false,
        |world| record::restored_by_hand(world)),
    scenario!(long "velero", "all objects saved and created again as Velero does it, then the steps of the manual", rig: false,
        |world| velero::restored(world)).side_by_side(),
    scenario!("rights", "what a member's token must not do", rig: false, |world| rights::member_token(world)).side_by_side(),
    scenario!(long "scaling", "3, 4, 2, 3 members under load", rig: false, |world| lifecycle::scaling(world)).side_by_side(),
    scenario!(long "operator-replaced", "a new operator restarts no PostgreSQL", rig: true,
        |world| control::operator_upgraded(world)),
    scenario!(long "bad-input", "manifests that are refused, each with its message", rig: false,
        |world| input::refused(world)).side_by_side(),
    scenario!(long "corrections", "mistakes before the first primary: each is reported, and corrected by an edit", rig: true,
        |world| first_primary::corrected(world)).needing("image=majors").side_by_side(),
    scenario!(long "bad-parameter", "a parameter that only PostgreSQL refuses", rig: false,
        |world| rollout::bad_parameter(world)).side_by_side(),
    scenario!(long "tuning", "derived settings follow the memory from 256Mi to 2Gi and back, under pgbench", rig: true,
        |world| parameters::tuning::grow_and_shrink(world)).side_by_side(),
    scenario!(long "tls-version", "openssl is refused with TLS 1.2 by members and proxies, and all else goes on", rig: true,
        |world| parameters::tls::require_tls_13(world)).side_by_side(),
    scenario!(long "missing-image", "an image that does not exist: halted, gone back, healed by undoing", rig: false,
        |world| rollout::missing_image(world)).side_by_side(),
    scenario!(long "unready-side-car", "the status names a side-car that fails, and its removal rolls out", rig: true,
        |world| rollout::unready_side_car(world)).side_by_side(),
    scenario!(long "parameters", "a reload, and restarts in the order that standbys need", rig: false,
        |world| parameters::changed(world)).side_by_side(),
    scenario!(long "objects", "deleted Services, Secrets, Roles and the StatefulSet come back", rig: false,
        |world| objects::come_back(world)),
    scenario!(long "paused", "the operator leaves a paused cluster alone; elections go on", rig: false,
        |world| objects::paused(world)).side_by_side(),
    scenario!(long "certificates", "the certificate authority replaced under load, without a restart", rig: false,
        |world| certificates::authority_replaced(world)).side_by_side(),
    scenario!(long "chart", "uninstalled, then for one namespace only, then as it was: databases run on", rig: true,
        |world| chart::comes_and_goes(world)),
    scenario!(long "node-gone", "a standby whose node is gone for good is cloned anew on another", rig: true,
        |world| replaced::node_gone(world)),
    scenario!(long "placement-nodes", "without zones, members and proxies avoid each other; on one node the status says so", rig: true,
        |world| placement::on_uneven_nodes(world)),
    scenario!(long "placement-spread", "with the manual's required spread, a member waits for a third zone", rig: true,
        |world| placement::required_spread(world)),
    scenario!(long "placement-zones", "four members in three zones fail over when the leader's zone is lost", rig: true,
        |world| placement::zone_lost(world)),
    scenario!(long "blackout", "all nodes without power at once, booted in every order", rig: true,
        |world| blackout::in_every_order(world)),
    scenario!(long "volume-full", "the primary's volume full, its standbys' not; free again after the failover", rig: true,
        |world| full::volume_full(world)),
    scenario!(long "disk-hung", "the leader's volume hangs: writes resume within 30 s", rig: true,
        |world| disks::stalls::hang_leader(world)),
    scenario!(long "disk-failed", "the leader's volume answers with EIO: a standby leads, and the pod is replaced", rig: true,
        |world| disks::stalls::fail_leader(world)),
    scenario!(long "disk-shared-stall", "all volumes hang for 40 s: no failover and no clone", rig: true,
        |world| disks::stalls::hang_all(world)).side_by_side(),
    scenario!(long "disk-slow", "a bulk load on the leader's slow volume: no failover and no clone", rig: true,
        |world| disks::stalls::load_slow_leader(world)).side_by_side(),
    scenario!(long "disk-power-cut", "all nodes lose what they have not flushed: rows are lost only without fsync", rig: true,
        |world| disks::power::cut_everywhere(world)),
    scenario!(long "disk-rolled-back", "after an outage, the leader's volume returns with an older state", rig: true,
        |world| disks::power::roll_back_leader(world)),
    scenario!(long "disk-bad-wal", "one byte goes bad in a standby's backlog of WAL, and the leader's node fails", rig: true,
        |world| disks::damage::damage_backlog(world)),
    scenario!(long "disk-bad-page", "a standby with a bad page is reported and cloned; a leader with one switches over", rig: true,
        |world| disks::damage::damage_pages(world)).side_by_side(),
    scenario!(long "etcd-rebooted", "etcd goes back to before a switchover, and all nodes reboot", rig: true,
        |world| disks::etcd::restore_and_reboot(world)),
    scenario!(long "etcd-running", "etcd goes back to before a switchover, and the pods keep running", rig: true,
        |world| disks::etcd::restore_under_pods(world)),
    scenario!(long "etcd-same-leader", "etcd goes back to an older record with the same leader", rig: true,
        |world| disks::etcd::restore_with_same_leader(world)),
    scenario!(long "etcd-silent-member", "etcd goes back while a member is off: the record waits for it", rig: true,
        |world| disks::etcd::restore_with_silent_member(world)),
    scenario!(long "etcd-stale-leader", "etcd goes back to a leader that has missed its failover", rig: true,
        |world| disks::etcd::restore_with_stale_leader(world)),
    scenario!(long "volume-growth", "a database outgrows its first volume under load, reaches the limit, and is created again", rig: true,
        |world| growth::under_load(world)),
    scenario!(long "restore-growth", "a backup that is larger than the manifest's volume is restored with autoGrow", rig: true,
        |world| backup::restore_into_growing_volume(world)),
    scenario!(long "replay", "the agents' decision logs give the same decisions again", rig: true,
        |world| replay::decisions(world)).needing("simulator").side_by_side(),
    scenario!(long "single", "a single member restarted: never a stale address in pgwrite", rig: false,
        |world| lifecycle::single(world)).side_by_side(),
    scenario!(long "retain", "deleted and made again with Retain while the third member leads", rig: false,
        |world| retain::adopted(world)).side_by_side(),
    scenario!(long "stop-and-start", "scaled to 0 under load, and started with one member and with three, with whenShort: continue", rig: true,
        |world| lifecycle::stop_and_start(world, Some("continue"))).side_by_side(),
    scenario!(long "stop-with-block", "the same with the default of whenShort", rig: true,
        |world| lifecycle::stop_and_start(world, None)).side_by_side(),
    scenario!(long "maintenance", "every node drained, a roll-out, a stop and a start: no human, and no commit on one volume", rig: true,
        |world| maintenance::with_defaults(world)),
    scenario!(long "maintenance-two-members", "the same with two members and whenShort: continue: no human, and no loss", rig: true,
        |world| maintenance::with_two_members(world)),
    scenario!(long "kubectl", "kubectl diff shows no drift, and kubectl rollout restart replaces the members", rig: true,
        |world| lifecycle::use_kubectl(world)).side_by_side(),
    scenario!(long "addresses", "both Services at each address, by their full names, through a failover", rig: false,
        |world| addresses::reach_services(world)).side_by_side(),
    scenario!(long "own-certificate", "a certificate of another authority: added, renewed, removed", rig: false,
        |world| addresses::use_foreign_certificate(world)).side_by_side(),
    scenario!(long "namespace-deleted", "a namespace with a cluster goes, also under a namespaced operator", rig: true,
        |world| namespaces::delete_with_cluster(world)),
    scenario!(long "forty-clusters", "40 clusters at once: how soon each has a status", rig: false,
        |world| namespaces::create_many(world)).needing("release"),
    scenario!(long "upgrade", "from an earlier revision: rolling and under load, or by a stop and a start", rig: true,
        |world| upgrade::from_earlier_revision(world)).needing("earlier"),
    scenario!(long "major-upgrade", "two members go from 15 to 17 by the commands of the manual, and sessions go on", rig: true,
        |world| major_upgrade::manual::follow_manual(world)).needing("image=oldest").side_by_side(),
    scenario!(long "major-upgrade-debian", "from 15 to 18 and another Debian under pgbench; each standby then leads and passes pg_amcheck", rig: true,
        |world| major_upgrade::under_load(world, 15, &[18])).needing("image=majors").side_by_side(),
    scenario!(long "major-upgrade-twice", "the same from 17 to 18, and on to 19", rig: true,
        |world| major_upgrade::under_load(world, 17, &[18, 19])).needing("image=majors"),
    scenario!(long "major-upgrade-cancelled", "the plugin lists obstacles and cancels; a single member is then upgraded", rig: true,
        |world| major_upgrade::manual::block_and_cancel(world)).needing("image=oldest").side_by_side(),
    scenario!(long "major-upgrade-continuity", "passwords, teams, pools, logical replication, backups and restores go on after an upgrade", rig: true,
        |world| backup::go_on_after_upgrade(world)).needing("image=majors"),
    scenario!(long "major-upgrade-faults", "the operator, containers and the leader's node die before the commit and after it", rig: true,
        |world| major_upgrade::kills::before_and_after_commit(world)).needing("image=majors"),
    scenario!(long "vacuum", "with hot_standby_feedback, VACUUM removes rows after a switchover", rig: false,
        |world| outdated::vacuum_after_switchover(world)).side_by_side(),
    scenario!(long "databases", "a role and a database as resources: made, written to, dropped", rig: false,
        |world| databases::from_resources(world)).side_by_side(),
    scenario!("teams", "two namespaces share a cluster: each keeps its data, and gets it back", rig: false,
        |world| teams::share_a_cluster(world)).side_by_side(),
    scenario!(long "two-logins", "a team rotates the passwords of two logins under pgbench, and none is refused", rig: false,
        |world| teams::rotation::rotate_two_logins(world)).side_by_side(),
    scenario!(long "examples", "every example becomes ready as it stands", rig: false,
        |world| modes::examples(world)).side_by_side(),
    scenario!(long "examples-readme", "the README's commands end in psql, whose session outlives the primary", rig: true,
        |world| examples::follow_readme(world)).side_by_side(),
    scenario!(long "examples-airflow", "Airflow's scheduler writes through a failover and a new password", rig: true,
        |world| examples::applications::airflow(world)).needing("image=applications").side_by_side(),
    scenario!(long "examples-keycloak", "a team's Keycloak keeps its users in a private database through a failover", rig: true,
        |world| examples::applications::keycloak(world)).needing("image=applications").side_by_side(),
    scenario!(long "examples-osm2pgsql", "a team imports a map with PostGIS from an image, and a second team gains nothing", rig: true,
        |world| examples::applications::osm2pgsql(world)).needing("image=applications image=postgis").side_by_side(),
    scenario!(long "examples-pgstac", "pypgstac migrates with createrole, and loads again after a failover", rig: true,
        |world| examples::applications::pgstac(world)).needing("image=applications image=postgis").side_by_side(),
    scenario!(long "extension-images", "a wrong image or path halts at one standby, and a drill has the extension", rig: true,
        |world| examples::extension_images::add_and_break(world)).needing("image=postgis").side_by_side(),
    scenario!(long "silent-watches", "changes arrive and a failover ends although all connections to the API server are silent", rig: true,
        |world| quiet::watches::fall_silent(world)).side_by_side(),
    scenario!(long "proxy-start", "a proxy that is created with its cluster serves right after the leader", rig: true,
        |world| proxy::start::with_cluster(world)),
    scenario!(long "examples-dumps", "the CronJob keeps only whole dumps, and pg_restore brings their rows back", rig: true,
        |world| examples::dump_by_cron_job(world)).side_by_side(),
    scenario!(long "two-instances", "two members: either one is lost, writes go on", rig: false,
        |world| modes::two_instances(world)).side_by_side(),
    scenario!(long "scaled-again", "a member returns that needs WAL which the leader has removed: cloned anew", rig: false,
        |world| outdated::scaled_again(world)).side_by_side(),
    scenario!(long "arbitrary-user", "a user without a passwd entry: formed, cloned, failed over", rig: false,
        |world| modes::arbitrary_user(world)).side_by_side(),
    scenario!(long "asynchronous", "without a quorum: the loss is limited and reported", rig: true,
        |world| modes::asynchronous(world)),
    scenario!(long "block", "without any standby writes wait although they are cancelled, reads go on, and nothing is lost", rig: false,
        |world| block::without_standbys(world)),
    scenario!(long "majors", "PostgreSQL 15 and 19: formed, failed over, whole again", rig: false,
        |world| modes::majors(world)).needing("image=majors").side_by_side(),
    scenario!(long "forced-promotion", "two of three nodes lost, the last member promoted by force, the others come back",
        rig: true, |world| forced::promotion(world)),
    scenario!(long "drivers", "each driver connects with the Secret as its documentation describes", rig: true,
        |world| drivers::connect(world)).needing("image=drivers").side_by_side(),
    scenario!(long "drivers-time-zones", "Java logs in with a time zone whose old name the image lacks", rig: true,
        |world| drivers::connect_with_old_names(world)).needing("image=drivers").side_by_side(),
    scenario!(long "drivers-pools", "each driver's pool goes on by itself after the primary's pod was deleted under load", rig: true,
        |world| drivers::recover(world)).needing("image=drivers").side_by_side(),
    scenario!(long "drivers-timeouts", "psycopg, pgjdbc and pgx cancel commits that no standby has, and believe in no lost one", rig: true,
        |world| drivers::believe_no_lost_commit(world)).needing("image=drivers"),
    scenario!(long "backup-failover", "archived and backed up to S3 through a failover, and restored into a second cluster", rig: true,
        |world| backup::restored(world)).side_by_side(),
    scenario!(long "backup-manual", "every command of the manual: backups, a drill, and recovery from bucket and key alone", rig: true,
        |world| backup::follow_manual(world)).side_by_side(),
    scenario!(long "backup-mistakes", "each mistake in spec.backup is named, leaves the database alone, and is corrected", rig: true,
        |world| backup::correct_mistakes(world)).side_by_side(),
    scenario!("restore-present", "a running cluster restored with its last commit, and to before DROP DATABASE", rig: true,
        |world| backup::restore_present_and_dropped(world)).side_by_side(),
    scenario!(long "restore-broken-archive", "a target after the archive broke: awaited, or restored with a warning", rig: true,
        |world| backup::restore_after_archive_broke(world)).side_by_side(),
    scenario!(long "restore-hole", "an archive whose last segments have overtaken another: restored up to that, with a warning", rig: true,
        |world| backup::restore_up_to_a_hole(world)).side_by_side(),
    scenario!(long "restore-fit", "another major version and database than the backup's: reported and corrected", rig: true,
        |world| backup::correct_manifest(world)).needing("image=majors").side_by_side(),
    scenario!(long "collations", "an image that sorts differently: taken back, restored into, accepted, and the indexes rebuilt", rig: true,
        |world| backup::change_sort_order(world)).needing("image=collation").side_by_side(),
    scenario!(long "restore-outages", "minutes without the store and without its name, while copying and replaying", rig: true,
        |world| backup::restore_through_outages(world)).side_by_side(),
    scenario!(long "backup-slow-disk", "a backup of many dirty pages on a slow disk: no failover, and commits go on", rig: true,
        |world| backup::back_up_slow_disk(world)),
    scenario!(long "restore-slow-drill", "a drill that takes five minutes through a slow store", rig: true,
        |world| backup::drill_slowly(world)).side_by_side(),
    scenario!(long "backup-targets", "restored to a position, a transaction, a restore point, and a backup's end", rig: true,
        |world| backup::restore_targets(world)).side_by_side(),
    scenario!(long "backup-stores", "S3, Azure and GCS at once: one is unreachable, and each is restored from", rig: true,
        |world| backup::use_three_stores(world)).needing("image=clouds").side_by_side(),
    scenario!(long "backup-gap", "ten minutes of writes without the store: WAL is dropped, reported, and backed up", rig: true,
        |world| backup::close_gap(world)).side_by_side(),
    scenario!(long "backup-history", "restored to a moment under load after three failovers, and to the end after a cut", rig: true,
        |world| backup::failovers(world)),
    scenario!(long "backup-switch", "the leader killed 100 times at a segment switch: no segment is missing, and all is restored", rig: true,
        |world| backup::kill_leaders(world)),
    scenario!(long "backup-outage", "200 MB written while the store is away and the leader's volume is lost, and restored", rig: true,
        |world| backup::outage(world)).side_by_side(),
    scenario!(long "backup-schedules", "backups by schedule and on request across a failover, and old ones removed", rig: true,
        |world| backup::scheduled(world)).side_by_side(),
    scenario!(long "backup-drill", "a restore drill that passes, and one that a check fails; nothing is left of either", rig: true,
        |world| backup::drills(world)).side_by_side(),
    scenario!(long "backup-volume", "backups on a volume: expired, restored, and kept when the cluster is deleted", rig: false,
        |world| backup::use_volume(world)).side_by_side(),
    scenario!(long "backup-go-back", "a restore over old volumes says that it was skipped; the manual's steps bring the rows back", rig: true,
        |world| backup::go_back_in_time(world)).side_by_side(),
    scenario!(long "restore-in-place", "the plugin goes back in time although it is killed after each step, and returns to the present", rig: true,
        |world| backup::in_place::go_back_and_return(world)).side_by_side(),
    scenario!(long "restore-in-place-refusals", "a wrong target, a lost store, a gap and a cancellation delete nothing; a failing restore turns back", rig: true,
        |world| backup::in_place::keep_data(world)).side_by_side(),
    scenario!(long "restore-in-place-worst-day", "a cluster goes back while it is down, and further back while it is stopped; one that could not start again is refused", rig: true,
        |world| backup::in_place::worst_day::go_back_twice(world)).side_by_side(),
    scenario!(long "restore-deleted-backups", "all files of a locked bucket are deleted, and restored from their versions", rig: true,
        |world| backup::locked::restore_deleted_backups(world)).needing("image=minio mc").side_by_side(),
    scenario!(long "restore-one-manifest", "one manifest creates a cluster, and brings back its newest rows after two lost namespaces", rig: true,
        |world| backup::lose_namespaces(world)).side_by_side(),
    scenario!(long "tutorial", "every command of the tutorial: an application survives a failover and a dropped table", rig: true,
        |world| backup::follow_tutorial(world)),
    scenario!(long "production", "the example for production is created, switched over and restored, by the commands of the manual", rig: true,
        |world| backup::go_to_production(world)),
    scenario!(long "backup-standby", "a backup of a standby, and members that are cloned from it", rig: true,
        |world| backup::spare_leader(world)).side_by_side(),
    scenario!(long "backup-bad-page", "a restore finds the only member's bad page, and a new member avoids it", rig: true,
        |world| backup::damage_only_copy(world)).side_by_side(),
    scenario!(long "backup-forced", "restored after the cluster was created again and promoted by force", rig: true,
        |world| backup::continue_archive(world)).side_by_side(),
    scenario!(long "import-manual", "the manual's manifest imports a database once a mistake is corrected, and the application moves", rig: true,
        |world| import::follow_manual(world)).side_by_side(),
    scenario!(long "import-recovery", "an import outlives its pod and reports a late write; after a loss, its backups are restored instead", rig: true,
        |world| backup::import_and_recover(world)).side_by_side(),
    scenario!(long "migration", "a database moves from PostgreSQL 15 into a cluster of 17, and on to 18, by the commands of the manual", rig: true,
        |world| migration::follow_manual(world)).needing("image=majors").side_by_side(),
    scenario!(long "passwords-manual", "the manual's commands reach the leader as superuser, and change a password", rig: true,
        |world| passwords::follow_manual(world)).side_by_side(),
    scenario!(long "logical-replication", "Debezium and a subscription in each direction keep every row through ten changes of leader", rig: true,
        |world| logical::follow_manual(world)).needing("debezium"),
    scenario!(long "debezium-upgrades", "three major upgrades succeed while Debezium reads 20 rows a second, and it misses none", rig: true,
        |world| logical::upgrades::read_through_upgrades(world)).needing("debezium image=majors"),
    scenario!(long "debezium-lost-slot", "after a switchover on 15, Debezium fails with the error that the manual quotes", rig: true,
        |world| logical::upgrades::lose_slot(world)).needing("debezium image=oldest").side_by_side(),
    scenario!(long "ldap", "the manual's LDAP example verifies slapd's certificate, which the image alone cannot", rig: true,
        |world| ldap::follow_manual(world)).needing("image=ldap").side_by_side(),
    scenario!(long "network-policy", "enforced policies close the internal ports, and hide no dead leader", rig: true,
        |world| network_policy::enforced(world)),
    scenario!(long "elector", "the elector as a sidecar: deleted, killed, cut off, without an API server, rolled", rig: true,
        |world| elector::sidecar(world)).needing("release"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let names: std::collections::BTreeSet<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), SCENARIOS.len());
    }
}
