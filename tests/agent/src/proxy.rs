//! Tests of the session proxy with real agents and PostgreSQL servers. Each test has a cluster of its own.

mod agent_port;
pub(crate) mod bench;
pub(crate) mod clients;
pub(crate) mod commits;
mod failover;
pub(crate) mod fixture;
mod logins;
mod lost_blocks;
mod lost_data;
mod ordinary_sessions;
mod overload;
mod pooled_rights;
mod protocol;
mod raw_client;
mod reads;
mod secret_uris;
mod simple_queries;
mod stale_sessions;
mod subscriber;
mod switchover;
mod views;
pub(crate) mod with_proxy;

use futures::future::LocalBoxFuture;
use libtest_mimic::Trial;

use crate::suite::{NETWORK, trial, unless_hanging};
use fixture::ProxiedCluster;
use protocol::{pool_upkeep, termination};

/// With this first argument, the test program is `matriarch-proxy`.
pub(crate) const PROCESS: &str = "proxy-process";

type Test = for<'a> fn(&'a ProxiedCluster) -> LocalBoxFuture<'a, anyhow::Result<()>>;

const TESTS: &[(&str, Test)] = &[
    ("role-events", |it| Box::pin(agent_port::events_follow_the_leader(it))),
    ("failover", |it| Box::pin(failover::sessions_are_carried_or_ended(it))),
    ("commits", |it| Box::pin(commits::a_commit_outlives_its_primary(it))),
    ("lost-blocks", |it| Box::pin(lost_blocks::no_commit_succeeds_after_an_ignored_error(it))),
    ("lost-data", |it| Box::pin(lost_data::unlogged_rows_and_unreplicated_commits(it))),
    ("views", |it| Box::pin(views::their_effects_are_neither_lost_nor_shared(it))),
    ("pooled-logins", |it| Box::pin(pooled_rights::a_new_login_sees_every_change(it))),
    ("pooled-functions", |it| {
        Box::pin(pooled_rights::a_new_function_is_found_before_its_connection_is_shared(it))
    }),
    ("stale-database", |it| Box::pin(stale_sessions::a_session_ends_with_its_database(it))),
    ("stale-address", |it| Box::pin(stale_sessions::a_rejected_client_gets_no_other_connection(it))),
    ("reading-blocks", |it| Box::pin(ordinary_sessions::a_block_that_has_only_read_is_carried(it))),
    ("simple-queries", |it| Box::pin(simple_queries::a_write_gives_what_it_gives_directly(it))),
    ("termination", |it| Box::pin(termination::clients_leave_by_themselves(it))),
    ("switchover", |it| Box::pin(switchover::short_transactions_see_no_error(it))),
    ("port-and-slices", |it| Box::pin(agent_port::port_and_slices_follow_the_proxies(it))),
    ("logins", |it| Box::pin(logins::the_clients_address_is_judged(it))),
    ("secret-uris", |it| Box::pin(secret_uris::libpq_authenticates_the_server(it))),
    ("reads", |it| Box::pin(reads::sessions_follow_the_list_of_readers(it))),
    ("reads-switchover", |it| Box::pin(reads::readers_leave_the_successor_without_an_error(it))),
    ("protocol", |it| Box::pin(protocol::the_proxy_speaks_like_postgresql(it))),
    ("pooling", |it| Box::pin(protocol::pooling::clients_share_a_connection(it))),
    ("pooling-order", |it| Box::pin(pool_upkeep::clients_keep_their_order_at_the_servers_limit(it))),
    ("pooling-reset", |it| Box::pin(pool_upkeep::no_request_runs_without_its_reset(it))),
    ("overload-logins", |it| Box::pin(overload::logins_queue_for_a_busy_agent(it))),
    ("overload-pools", |it| Box::pin(overload::pools_take_turns_at_a_limit(it))),
    ("overload-roles", |it| Box::pin(overload::a_role_takes_only_from_one_that_has_more(it))),
    ("overload-carried", |it| Box::pin(overload::idle_sessions_keep_their_places(it))),
    ("protocol-limits", |it| Box::pin(protocol::limits::refusals_harm_no_other_session(it))),
    ("protocol-hold", |it| Box::pin(protocol::cancel::requests_and_logins_wait_for_a_primary(it))),
    ("protocol-guards", |it| Box::pin(protocol::guards::only_the_announced_primary_is_used(it))),
];
/// These run only with `--all`, or when they are chosen by name.
const LONG_TESTS: &[(&str, Test)] = &[
    ("lost-data-async", |it| Box::pin(lost_data::only_a_clean_stop_keeps_asynchronous_sessions(it))),
    ("pooled-password", |it| Box::pin(pooled_rights::old_connections_go_unless_the_password_has_changed(it))),
    ("stale-pool", |it| Box::pin(stale_sessions::a_pool_closes_connections_despite_rejected_clients(it))),
    ("stale-password", |it| Box::pin(stale_sessions::an_old_password_leaves_room_on_a_full_server(it))),
    ("stale-greeting", |it| Box::pin(stale_sessions::a_greeting_follows_a_reload(it))),
    ("stale-epoch", |it| Box::pin(protocol::guards::a_proxy_exits_when_the_epoch_has_gone_back(it))),
    ("ordinary-statements", |it| Box::pin(ordinary_sessions::large_statements_and_parameters_are_read(it))),
    ("ordinary-lastval", |it| Box::pin(ordinary_sessions::lastval_follows_its_insert(it))),
    ("ordinary-memory", |it| Box::pin(ordinary_sessions::sessions_share_the_texts_of_statements(it))),
    ("termination-order", |it| Box::pin(termination::the_last_sessions_end_in_order(it))),
    ("termination-silent", |it| Box::pin(termination::the_locks_of_a_silent_proxy_go(it))),
    ("pooled-tickets", |it| {
        Box::pin(pooled_rights::a_kept_ticket_query_outlives_what_clients_deallocate(it))
    }),
    ("dead-node", |it| Box::pin(agent_port::a_new_leader_removes_a_dead_proxy(it))),
    ("commits-same-run", |it| Box::pin(commits::the_same_run_gives_verdicts(it))),
    ("commits-abandoned", |it| Box::pin(commits::a_blocked_write_ends_when_its_client_leaves(it))),
    ("commits-restart", |it| Box::pin(commits::a_reused_id_proves_nothing(it))),
    ("commits-unlogged", |it| Box::pin(commits::a_lost_commit_without_wal_is_no_success(it))),
    ("pooling-many", |it| Box::pin(protocol::pooling::many_clients_share_few_connections(it))),
    ("pooling-full", |it| Box::pin(protocol::pooling::pools_share_what_the_server_allows(it))),
    ("pooling-now", |it| Box::pin(protocol::pooling::a_new_statement_gets_no_earlier_time(it))),
    ("pooling-role-limit", |it| Box::pin(protocol::pooling::a_roles_limit_spares_other_pools(it))),
    ("pooling-options", |it| Box::pin(pool_upkeep::the_order_of_options_makes_no_new_pool(it))),
    ("pooling-leaving", |it| {
        Box::pin(pool_upkeep::a_client_that_leaves_during_its_census_returns_its_connection(it))
    }),
    ("pooling-abandoned", |it| Box::pin(pool_upkeep::clients_that_give_up_leave_no_backlog(it))),
    ("pooling-restore", |it| {
        Box::pin(pool_upkeep::a_state_that_cannot_be_restored_costs_two_connections(it))
    }),
    ("pooling-scan", |it| Box::pin(pool_upkeep::an_idle_client_repeats_a_failed_first_scan(it))),
    ("pooling-failover", |it| Box::pin(pool_upkeep::logins_across_a_failover_stay_within_the_pool(it))),
    ("overload-proxies", |it| Box::pin(overload::another_proxy_gives_up_its_idle_connection(it))),
    ("overload-pinned", |it| Box::pin(overload::an_old_password_keeps_its_last_shared_connection(it))),
    ("sidecar", |it| Box::pin(logins::a_sidecar_serves_only_its_pod(it))),
    ("sidecar-limit", |it| Box::pin(agent_port::one_sidecar_too_many_is_refused(it))),
    ("login-new-authority", |it| Box::pin(logins::a_login_outlives_a_change_of_authorities(it))),
    ("login-flood", |it| Box::pin(logins::pending_logins_are_bounded(it))),
];
/// These limit a pause, or need the whole machine.
const ALONE: [&str; 6] = [
    "switchover",
    "ordinary-lastval",
    "reads-switchover",
    "pooling-many",
    "login-flood",
    "login-new-authority",
];

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |&(name, test): &(&str, Test), length: &str| {
        let trial = trial(&format!("proxy::{name}"), async move |binaries| {
            let cluster = ProxiedCluster::new(NETWORK, binaries).await;
            unless_hanging(test(&cluster)).await.inspect_err(|_| cluster.print_logs())
        });
        trial.with_kind(if ALONE.contains(&name) { format!("alone {length}") } else { length.to_owned() })
    };
    TESTS
        .iter()
        .map(|test| trial(test, ""))
        .chain(LONG_TESTS.iter().map(|test| trial(test, "long")))
        .collect()
}
