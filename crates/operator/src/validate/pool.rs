//! Checks `spec.pools`, and works out the values that all members of one pool share.

use std::collections::BTreeMap;

use api::{
    Pool, PoolRole, PostgresClusterSpec, Resources, Scheduling, Size, Storage, names,
    parameters::{self, MINIMUMS},
};
use postgres::{Major, settings::version_differences::default_locks_per_transaction};

use super::{cluster::ValidatedCluster, memory, refusal::SpecRefusal};
use crate::dereference::pool_id::PoolId;

/// WAL senders and replication slots that are needed beyond one for each member, for clones and backups.
const SPARE_SENDERS: u64 = 4;

#[derive(Clone, Debug)]
pub struct ValidatedPool {
    pub id: PoolId,
    /// `None` for the default pool.
    pub role: Option<PoolRole>,
    pub resources: Option<Resources>,
    pub scheduling: Option<Scheduling>,
    pub storage: Storage,
    /// The size of a new member's volume: `storage.size`, or more if an existing volume is larger.
    pub volume_size: Size,
    /// All parameters that the spec sets for these members.
    pub parameters: BTreeMap<String, String>,
}

impl ValidatedCluster {
    pub fn default_pool(&self) -> ValidatedPool {
        ValidatedPool {
            id: PoolId::Default,
            role: None,
            resources: self.spec.resources.clone(),
            scheduling: self.spec.scheduling.clone(),
            storage: self.spec.storage.clone(),
            volume_size: self.volume_size,
            parameters: self.parameters.clone(),
        }
    }
}

/// What is wrong with one pool. Each message begins with the field.
#[derive(Debug, thiserror::Error)]
pub enum PoolRefusal {
    #[error(
        "name: write up to 10 lower-case letters and digits, beginning with a letter; default is the pool of spec.instances"
    )]
    Name,
    #[error("name: two pools have this name; rename one")]
    Twice,
    #[error("delay: a pool with role: delayed needs it; write for example delay: 1h")]
    NoDelay,
    #[error("delay: only a pool with role: delayed stays behind; remove it")]
    Delay,
    #[error("parameters: a spare can lead, so it has the cluster's; write them in postgres.parameters")]
    SpareParameters,
    #[error(
        "parameters.hot_standby_feedback: is always off here, so that queries leave no dead rows on the primary; remove it"
    )]
    Feedback,
    #[error("parameters{}", .0.after_field())]
    Parameter(parameters::ParameterError),
    #[error(
        "parameters.{name}: a standby stops replaying if this is lower than on the primary; write {least} or more"
    )]
    BelowPrimary { name: &'static str, least: u64 },
    #[error("storage.size: each member has a copy of all data; write {0} or more, as in storage.size")]
    Size(Size),
    #[error("{0}")]
    Memory(String),
}

pub(super) fn validate(spec: &PostgresClusterSpec, pool: &Pool) -> ValidatedPool {
    let mut parameters = memory::parameters_as_text(spec);
    parameters.retain(|name, _| !pool.parameters.keys().any(|own| own.eq_ignore_ascii_case(name)));
    parameters.extend(own_parameters(pool));
    let own = pool.storage.as_ref().unwrap_or(&spec.storage);
    let storage_class = own.storage_class.as_ref().or(spec.storage.storage_class.as_ref()).cloned();
    ValidatedPool {
        id: PoolId::Named(pool.name.clone()),
        role: Some(pool.role),
        resources: pool.resources.as_ref().or(spec.resources.as_ref()).cloned(),
        scheduling: pool.scheduling.as_ref().or(spec.scheduling.as_ref()).cloned(),
        storage: Storage {
            size: own.size,
            storage_class,
            auto_grow: own.auto_grow.or(spec.storage.auto_grow),
        },
        volume_size: own.size,
        parameters,
    }
}

pub fn own_parameters(pool: &Pool) -> BTreeMap<String, String> {
    pool.parameters.iter().map(|(name, value)| (name.clone(), value.to_string())).collect()
}

/// `major` is `None` if the version is itself refused.
pub(super) fn find_refusals(
    cluster: &str,
    spec: &PostgresClusterSpec,
    major: Option<i32>,
) -> Vec<SpecRefusal> {
    let mut refusals = Vec::new();
    for (index, pool) in spec.pools.iter().enumerate() {
        let is_second = spec.pools.iter().take(index).any(|earlier| earlier.name == pool.name);
        let own = check_pool(spec, pool, major).into_iter().chain(is_second.then_some(PoolRefusal::Twice));
        refusals.extend(own.map(|why| SpecRefusal::Pool { index, why }));
        let name = names::pool(cluster, &pool.name);
        if pool.role == PoolRole::Reporting && spec.services.has_name(cluster, &name) {
            refusals.push(SpecRefusal::ServiceName { name });
        }
    }
    if !spec.pools.is_empty() {
        let members = spec.pools.iter().map(|pool| pool.instances).sum::<i32>() + spec.instances;
        let least = u64::try_from(members).unwrap_or_default() + SPARE_SENDERS;
        let parameters = memory::parameters_as_text(spec);
        // The minimum of these parameters is also their default.
        let low =
            MINIMUMS.iter().filter(|(name, default)| number(&parameters, name).unwrap_or(*default) < least);
        refusals.extend(low.map(|&(name, _)| SpecRefusal::TooFewSenders { name, members, least }));
    }
    refusals
}

fn check_pool(spec: &PostgresClusterSpec, pool: &Pool, major: Option<i32>) -> Vec<PoolRefusal> {
    let is_shadow = pool.role == PoolRole::Delayed;
    let is_smaller = pool.storage.as_ref().is_some_and(|own| own.size < spec.storage.size);
    let mistakes = [
        (PoolId::named(&pool.name).is_none(), PoolRefusal::Name),
        (is_shadow && pool.delay.is_none(), PoolRefusal::NoDelay),
        (!is_shadow && pool.delay.is_some(), PoolRefusal::Delay),
        (!pool.role.is_passive() && !pool.parameters.is_empty(), PoolRefusal::SpareParameters),
        (
            pool.parameters.keys().any(|name| name.eq_ignore_ascii_case("hot_standby_feedback")),
            PoolRefusal::Feedback,
        ),
        (is_smaller, PoolRefusal::Size(spec.storage.size)),
    ];
    let mut refusals: Vec<_> =
        mistakes.into_iter().filter_map(|(is_made, why)| is_made.then_some(why)).collect();

    let (own, of_cluster) = (own_parameters(pool), memory::parameters_as_text(spec));
    let refused = parameters::check_all(own.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    refusals.extend(refused.into_iter().map(PoolRefusal::Parameter));
    for (name, default) in primary_defaults(major) {
        let least = number(&of_cluster, name).unwrap_or(default);
        if number(&own, name).is_some_and(|own| own < least) {
            refusals.push(PoolRefusal::BelowPrimary { name, least });
        }
    }
    // Otherwise the check of the cluster has the same result.
    if pool.resources.is_some() || !own.is_empty() {
        let ValidatedPool { resources, parameters, .. } = validate(spec, pool);
        let too_little = memory::find_refusal(spec, resources.as_ref(), &parameters, "the pool's parameters");
        refusals.extend(too_little.map(PoolRefusal::Memory));
    }
    refusals
}

/// The parameters that must not be lower on a standby than on its primary, with the members' defaults (P19).
fn primary_defaults(major: Option<i32>) -> [(&'static str, u64); 5] {
    let major = Major(major.and_then(|major| u16::try_from(major).ok()).unwrap_or_default());
    [
        ("max_connections", 100),
        ("max_locks_per_transaction", default_locks_per_transaction(major)),
        ("max_prepared_transactions", 0),
        ("max_wal_senders", 20),
        ("max_worker_processes", 16),
    ]
}

fn number(parameters: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    parameters.iter().find(|(there, _)| there.eq_ignore_ascii_case(name))?.1.trim().parse().ok()
}
