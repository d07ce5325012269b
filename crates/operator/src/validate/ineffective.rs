//! Refuses fields that cannot take effect, because a user would rely on them.
//!
//! Only a cluster without data is refused, so the CRD cannot check this. Running clusters keep such fields, and
//! so do the manifests that restore them.

use api::{DurabilityMode, Init, PostgresClusterSpec, ProxyMode, Restore, names::labels};
use kube::ResourceExt as _;

use super::refusal::{SpecRefusal, SpecRefusals};
use crate::dereference::{ObservedCluster, pool_id::PoolId};

pub(super) fn check(observed: &ObservedCluster) -> Result<(), SpecRefusal> {
    let cluster = &observed.cluster;
    // A restore in place has deleted the volumes by now, and GitOps may put the original's fields back.
    if observed.has_data() || cluster.annotations().contains_key(labels::IN_PLACE_RESTORE) {
        return Ok(());
    }
    let mut refusals = SpecRefusals::default();
    match &cluster.spec.bootstrap.restore {
        Some(restore) => refusals.extend(in_restore(observed, restore)),
        None => refusals.extend(in_new_database(&observed.facts.cluster, &cluster.spec)),
    }
    refusals.finish(Some(()))
}

fn refuse(field: impl Into<String>, why: &'static str) -> SpecRefusal {
    SpecRefusal::Ineffective { field: field.into(), why }
}

fn in_restore(observed: &ObservedCluster, restore: &Restore) -> Vec<SpecRefusal> {
    let init = &observed.cluster.spec.bootstrap.init;
    let mut found = Vec::new();
    if !restore.optional && !init.sql.is_empty() {
        let why = "never runs in restored data, so clients would get that data unchanged; remove it, or copy the \
            database with bootstrap.import, which runs it before clients can connect";
        found.push(refuse("bootstrap.init.sql", why));
    }
    if restore
        .target
        .as_ref()
        .is_some_and(|it| it.exclusive && it.time.is_none() && it.lsn.is_none() && it.xid.is_none())
    {
        let why = "applies only to a time, lsn or xid; write one of them, or remove it";
        found.push(refuse("bootstrap.restore.target.exclusive", why));
    }
    if let Some(original) = observed.objects.restore_source.as_ref().filter(|_| restore.cluster.is_some()) {
        let why = "differs from the original's, and a restore cannot change it; remove it, or copy the database \
            with bootstrap.import";
        let changed = changed_options(init, &original.spec.bootstrap.init);
        found.extend(changed.map(|field| refuse(format!("bootstrap.init.{field}"), why)));
    }
    found
}

/// The options of `initdb` that a copy sets, and sets otherwise than its original.
fn changed_options(copy: &Init, original: &Init) -> impl Iterator<Item = &'static str> {
    let differences = |other: &Init| {
        [
            ("encoding", copy.encoding != other.encoding),
            ("locale", copy.locale != other.locale),
            ("localeProvider", copy.locale_provider != other.locale_provider),
            ("icuLocale", copy.icu_locale != other.icu_locale),
            ("builtinLocale", copy.builtin_locale != other.builtin_locale),
            ("dataChecksums", copy.data_checksums != other.data_checksums),
            ("walSegmentSize", copy.wal_segment_size != other.wal_segment_size),
        ]
    };
    let both = differences(&Init::default()).into_iter().zip(differences(original));
    both.filter_map(|((field, is_set), (_, differs))| (is_set && differs).then_some(field))
}

fn in_new_database(cluster: &str, spec: &PostgresClusterSpec) -> Vec<SpecRefusal> {
    const NO_PROXY: &str = "that Service exists only with spec.proxy; write proxy: {}, or remove it";
    let mut found = Vec::new();
    if spec.durability.across_zones && spec.durability.mode == DurabilityMode::Async {
        let why =
            "with mode: async, commits wait for no standby in any zone; write mode: quorum, or remove it";
        found.push(refuse("durability.acrossZones", why));
    }
    for pod in spec.failover.priorities.keys().filter(|pod| PoolId::of_pod(cluster, pod).is_none()) {
        let why = "no member of this cluster can have that name; write the name of a pod, which is that of the \
            cluster with a number";
        found.push(refuse(format!("failover.priorities.{pod}"), why));
    }
    if let Some(proxy) = &spec.proxy {
        if proxy.max_pinned.is_some() && proxy.mode == ProxyMode::Session {
            found
                .push(refuse("proxy.maxPinned", "only pools have it; write mode: transaction, or remove it"));
        }
    } else {
        found.extend(spec.services.proxy.as_ref().map(|_| refuse("services.proxy", NO_PROXY)));
        found.extend(spec.services.proxy_read.as_ref().map(|_| refuse("services.proxyRead", NO_PROXY)));
    }
    found
}
