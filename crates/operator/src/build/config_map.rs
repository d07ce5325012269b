//! Builds two ConfigMaps. The first holds the members' settings. The second holds earlier pod templates, and
//! the values that the operator chose for omitted fields of the spec.

use std::collections::BTreeMap;

use api::{
    MemberSettings, names,
    settings::{
        ClusterIdentity, DurabilitySettings, FORMAT, FailoverSettings, MemberPlan, PoolSettings,
        PostgresSettings, ProxySettings, ServiceSettings, SettingsError,
    },
};
use k8s_openapi::api::core::v1::ConfigMap;

use super::{backup, metadata, plan::actions::MemberInstructions};
use crate::{
    dereference::{pool_facts::PoolFacts, pool_id::PoolId},
    validate::{cluster::ValidatedCluster, pool::own_parameters},
};

/// `families` are the IP families of the Services.
pub fn member_settings(
    cluster: &ValidatedCluster,
    instructions: &MemberInstructions,
    families: &[String],
) -> MemberSettings {
    let spec = &cluster.spec;
    let member_plan = |pod: &String| {
        let pool = cluster.observed_pools.iter().find(|pool| pool.ordinal(pod).is_some());
        let request = cluster.growth.requests.get(pool.map_or(&PoolId::Default, |pool| &pool.id));
        MemberPlan {
            storage_bytes: cluster.growth.capacities.get(pod).or(request).map(|size| size.as_bytes()),
            pool: pool.map_or(names::DEFAULT_POOL, |pool| pool.id.name()).to_owned(),
            electable: !instructions.unelectable.contains(pod) && !pool.is_some_and(PoolFacts::is_passive),
            serves_reads: pool.is_none(),
            priority: spec.failover.priorities.get(pod).copied().unwrap_or_default(),
            zone: instructions.zones.get(pod).cloned(),
            host: names::member_host(&cluster.name, &cluster.namespace, pod),
        }
    };
    let electable = instructions.members.iter().filter(|pod| member_plan(pod).electable).count();
    MemberSettings {
        format: FORMAT,
        generation: cluster.generation,
        cluster: ClusterIdentity {
            name: cluster.name.clone(),
            namespace: cluster.namespace.clone(),
            uid: cluster.uid.clone(),
            identity: cluster.identity.clone(),
        },
        version: cluster.choices.version,
        oldest_agent: cluster.choices.oldest_agent(),
        members: instructions.members.iter().map(|pod| (pod.clone(), member_plan(pod))).collect(),
        handover_away: instructions.handover_away.clone(),
        restart: instructions.restart.clone(),
        postgres: PostgresSettings {
            parameters: cluster.parameters.clone(),
            shared_preload_libraries: spec.postgres.shared_preload_libraries.clone(),
            hba: spec.postgres.hba.clone(),
            hba_secret: spec.postgres.hba_secret.as_ref().map(|secret| secret.name.clone()),
            superuser_login: cluster.superuser_login(),
        },
        requires_tls_13: spec.postgres.requires_tls_13(),
        stops: spec.instances == 0,
        storage_bytes: Some(cluster.volume_size.as_bytes()),
        report_usage: false,
        extension_images_pending: false,
        site: spec.site.clone(),
        site_removal: None,
        site_order: None,
        durability: DurabilitySettings {
            mode: spec.durability.mode,
            acks: u32::try_from(spec.durability.acks).unwrap_or(1),
            when_short: spec.durability.when_short(),
            across_zones: spec.durability.across_zones,
            awaits_spares: electable == 1 && spec.instances > 0 && spec.electable_members() > 1,
            max_lag_bytes: spec.durability.max_lag.as_bytes(),
        },
        failover: FailoverSettings {
            detection_ms: spec.failover.detection.as_millis(),
            fence_ms: spec.failover.fence.as_millis(),
            shrink_after_ms: spec.failover.shrink_after.as_millis(),
            volume_timeout_ms: spec
                .failover
                .volume_timeout
                .unwrap_or(api::Failover::DEFAULT_VOLUME_TIMEOUT)
                .as_millis(),
        },
        services: ServiceSettings {
            write: cluster.write_service(),
            read: cluster.read_service(),
            read_max_lag_bytes: spec.services.read.max_lag.as_bytes(),
            read_includes_master: spec.services.read.include_master,
            families: families.to_vec(),
        },
        init: spec.bootstrap.init.clone(),
        backup: backup::settings(cluster),
        restore: spec.bootstrap.restore.clone(),
        ignore_backups: cluster.ignore_backups.clone(),
        original: None,
        import: spec.bootstrap.import.as_deref().cloned(),
        restarted_at: spec.bootstrap.import.as_ref().and(cluster.restarted_at.clone()),
        upgrade: None,
        paused: spec.paused,
        report_backup_doubts: spec.backup.is_some(),
        promote: instructions.promote.clone(),
        switchover: instructions.switchover.clone(),
        proxy: cluster.has_proxy.then(|| ProxySettings {
            service: names::proxy(&cluster.name),
            read_service: Some(names::proxy_read_service(&cluster.name)),
            report_revisions: true,
        }),
        pools: cluster.observed_pools.iter().filter_map(|pool| pool_settings(cluster, pool)).collect(),
        queries: spec.monitoring.clone().unwrap_or_default().queries,
        accept_collation_change_of: spec.update.accept_collation_change_of.clone(),
        logical_replication: spec.logical_replication.enabled,
    }
}

/// A pool that is leaving has no settings, so its shadows stay where they are until they end.
fn pool_settings(cluster: &ValidatedCluster, pool: &PoolFacts) -> Option<(String, PoolSettings)> {
    let spec = cluster.spec.pools.iter().find(|spec| spec.name == pool.id.name() && !pool.is_leaving())?;
    let settings = PoolSettings {
        parameters: own_parameters(spec),
        storage_bytes: cluster.pools.iter().find(|it| it.id == pool.id).map(|it| it.volume_size.as_bytes()),
        delay_ms: spec.delay.map(api::Duration::as_millis),
        replay: pool.replay,
    };
    Some((spec.name.clone(), settings))
}

pub fn settings(cluster: &ValidatedCluster, settings: &MemberSettings) -> Result<ConfigMap, SettingsError> {
    let data = [(names::SETTINGS_KEY.to_owned(), settings.to_json()?)].into();
    Ok(with_data(cluster, names::settings(&cluster.name), data))
}

/// Marks the settings in the existing ConfigMap as paused. Returns `None` if they are missing or already
/// paused. They are not rebuilt from the spec, because no change of the spec may reach a paused member.
pub fn paused(cluster: &ValidatedCluster, there: &ConfigMap) -> Result<Option<ConfigMap>, SettingsError> {
    let text = there.data.as_ref().and_then(|data| data.get(names::SETTINGS_KEY));
    let current = text.map(|text| MemberSettings::from_json(text)).transpose()?;
    let Some(current) = current.filter(|it| !it.paused || it.promote.is_some() || it.site_order.is_some())
    else {
        return Ok(None);
    };
    settings(cluster, &current.paused()).map(Some)
}

/// The ConfigMap with earlier pod templates (`data`) and the values chosen for omitted fields (K12, K24).
pub fn templates(cluster: &ValidatedCluster, mut data: BTreeMap<String, String>) -> ConfigMap {
    data.extend(cluster.choices.to_data());
    with_data(cluster, names::last_good_template(&cluster.name), data)
}

fn with_data(cluster: &ValidatedCluster, name: String, data: BTreeMap<String, String>) -> ConfigMap {
    ConfigMap { metadata: metadata::owned(cluster, name), data: Some(data), ..ConfigMap::default() }
}
