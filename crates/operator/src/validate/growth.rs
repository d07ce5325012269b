//! Decides the size of the volumes that `storage.autoGrow` applies to.
//!
//! A member reports the size that it has outgrown, and only a report of the pool's current size counts. So a
//! report takes effect once, however long it stays in the status. A forged one can only lead up to the limit.

use std::collections::BTreeMap;

use api::{MemberStatus, Size};

use super::pool::ValidatedPool;
use crate::dereference::{
    ObservedCluster,
    choices::Choices,
    claims::{capacity, is_retired, pod_of},
    pool_id::PoolId,
};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Has entries only for the pools that grow by themselves.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    /// The size that the claims of each pool should ask for.
    pub requests: BTreeMap<PoolId, Size>,
    /// The size that each member's volume has, by pod.
    pub capacities: BTreeMap<String, Size>,
    /// The new value of [`Choices::grown_sizes`].
    pub(super) grown_sizes: BTreeMap<String, Size>,
}

impl Growth {
    /// The default pool must come first, because the others hold a copy of its data and grow with it.
    pub(super) fn decide<'a>(
        observed: &ObservedCluster,
        pools: impl Iterator<Item = &'a ValidatedPool>,
    ) -> Self {
        let cluster = &observed.facts.cluster;
        let stored = observed.objects.templates.as_ref().and_then(Choices::from_config_map);
        let stored = stored.map_or_default(|choices| choices.grown_sizes);
        let reports = observed.cluster.reported_members();
        let mut growth = Self::default();
        for ValidatedPool { id, storage, .. } in pools {
            let Some(auto_grow) = storage.auto_grow else { continue };
            let limit = auto_grow.limit.max(storage.size);
            let claims = observed.objects.claims_of(cluster, id);
            let capacities: BTreeMap<String, Size> =
                claims.filter_map(|claim| Some((pod_of(claim)?.to_owned(), capacity(claim)?))).collect();
            let grown = stored.get(id.name()).map(|grown| limit.min(*grown));
            let of_default_pool = growth.requests.get(&PoolId::Default).copied();
            let staying = observed.objects.claims_of(cluster, id).filter(|claim| !is_retired(claim));
            let others = staying.filter_map(capacity).chain(grown).chain(of_default_pool);
            let current = others.fold(storage.size, Size::max).min(limit);
            let has_outgrown_it = |member: &&MemberStatus| {
                PoolId::of_pod(cluster, &member.name).as_ref() == Some(id)
                    && outgrown(member) == Some(current)
            };
            // A restore grows in one step, because some clouds allow only a few expansions a day.
            let needs = reports
                .iter()
                .filter(has_outgrown_it)
                .map(|member| restore_size(member).map_or(current, |backup| backup.max(current)));
            let raised = needs.max().map(|size| half_more(size).min(limit));
            growth.grown_sizes.extend(raised.or(grown).map(|size| (id.name().to_owned(), size)));
            growth.requests.insert(id.clone(), raised.unwrap_or(current));
            growth.capacities.extend(capacities);
        }
        growth
    }

    /// `least`, or more if the pool's claims ask for more.
    pub(super) fn at_least(&self, pool: &PoolId, least: Size) -> Size {
        self.requests.get(pool).map_or(least, |request| least.max(*request))
    }
}

/// The size of the volume that the member reports as too small.
pub(crate) fn outgrown(member: &MemberStatus) -> Option<Size> {
    u64::try_from(member.outgrown?).ok().map(Size::from_bytes)
}

fn restore_size(member: &MemberStatus) -> Option<Size> {
    u64::try_from(member.restore_bytes?).ok().map(Size::from_bytes)
}

/// Rounds up to whole gibibytes, in which most disks are sold.
fn half_more(size: Size) -> Size {
    let bytes = size.as_bytes().saturating_add(size.as_bytes() / 2);
    let unit = if bytes > 2 * GIB { GIB } else { MIB };
    Size::from_bytes(bytes.div_ceil(unit).saturating_mul(unit))
}
