//! Step 2 of a reconciliation: accepts or refuses the spec, and chooses values for omitted fields. Makes no
//! API calls.
//!
//! This step checks what the CRD schema cannot check, such as parameters, `pg_hba.conf` lines and the pod
//! template. A refused spec leaves the running cluster unchanged. The installed CRD may be older than this
//! operator, so the code does not rely on the schema's limits. `tests/reconciliation/validate.rs` lists all
//! refusals.

use std::collections::BTreeSet;

use api::{
    AgentRevision, FixedField, PostgresCluster, PostgresClusterSpec, names,
    names::labels,
    parameters::{self, hba},
    requests::{Request as _, RotateCa},
};
use kube::ResourceExt as _;

use crate::{
    config::Defaults,
    dereference::{
        ObservedCluster,
        choices::Choices,
        chosen_passwords::{ClusterLogin, PasswordError},
        facts::is_bound,
        pool_id::PoolId,
    },
    liveness,
    ownership::owner_reference,
};

mod agent_revision;
mod backup;
pub mod backup_key;
pub mod choices;
pub mod cluster;
mod dns_names;
mod fixed_fields;
pub mod growth;
pub mod hold;
pub mod image_update;
mod import;
mod ineffective;
pub mod maintenance_windows;
mod major_upgrade;
pub mod memory;
mod metadata;
mod pod_template;
pub mod pool;
mod proxy;
pub mod refusal;
pub mod release;
mod restore_source;

use choices::EarlierChoices;
use cluster::ValidatedCluster;
use growth::Growth;
use hold::Hold;
use image_update::ImageReport;
use refusal::{SpecRefusal, SpecRefusals};

#[derive(Debug)]
pub struct Validation {
    /// The cluster with all omitted values filled in, or why its spec is refused.
    pub cluster: Result<ValidatedCluster, SpecRefusal>,
    /// Set if the members' agent is too old. Even an accepted spec is then not applied.
    pub hold: Option<Hold>,
    /// The lowest revision among the members, also if the spec is refused.
    pub oldest_agent: Option<AgentRevision>,
    /// How the image of PostgreSQL compares with the operator's default.
    pub image: ImageReport,
    /// The fields that a user may correct although there is data.
    pub correctable: Vec<FixedField>,
    /// Whether the superuser is kept off the network because nothing says how that was before.
    pub is_login_assumed: bool,
}

pub fn validate(observed: &ObservedCluster, defaults: &Defaults) -> Validation {
    let earlier = EarlierChoices::new(observed, defaults);
    let taken = observed.objects.pools.taken.get(&PoolId::Default).cloned().map(SpecRefusal::NameTaken);
    let data_version = earlier.choices.as_ref().map(|choices| choices.version);
    let cluster = taken
        .map_or_else(|| check_storage_class(observed), Err)
        .and_then(|()| crate::site::validation::check(observed, data_version).map_err(SpecRefusal::Site))
        .and_then(|()| validate_or_keep_template(observed, defaults, &earlier))
        .and_then(|cluster| import::check(observed, cluster.choices.version).map(|()| cluster))
        .and_then(|cluster| {
            crate::site::validation::check_after_takeover(observed, cluster.choices.version)
                .map_err(SpecRefusal::Site)?;
            Ok(cluster)
        })
        .map(|cluster| crate::site::departure::keep_in_force(observed, cluster))
        .and_then(|cluster| backup_key::check(observed, &cluster.spec).map(|()| cluster))
        .and_then(|cluster| ineffective::check(observed).map(|()| cluster))
        .map(|cluster| restore_source::without_stale_acceptance(observed, cluster));
    let ready = observed.facts.members.values().filter(|it| it.pool == PoolId::Default && it.ready);
    let cluster =
        cluster.map(|cluster| with_volume_sizes(observed, cluster)).map(|cluster| ValidatedCluster {
            choices: Choices { place: observed.turn.place.clone(), ..cluster.choices.clone() },
            observed_pools: observed.facts.pools.clone(),
            observed_upgrade: observed.facts.upgrade.clone(),
            upgrade_endangers_slots: major_upgrade::endangers_slots(observed, &cluster.choices),
            has_proxy: cluster.has_proxy || proxy::is_draining(observed),
            has_ready_standby: ready.count() > 1,
            may_be_async: cluster.may_be_async || may_still_be_async(observed),
            ..cluster
        });
    let choices = cluster.as_ref().map_or(earlier.choices.as_ref(), |cluster| Some(&cluster.choices));
    let image =
        choices.map(|choices| ImageReport::new(&observed.cluster, choices, &earlier.update, defaults));
    Validation {
        image: image.unwrap_or_default(),
        correctable: fixed_fields::find_correctable(observed, &earlier),
        is_login_assumed: earlier.is_login_forgotten
            && observed.cluster.spec.postgres.superuser_login.is_none(),
        oldest_agent: earlier.choices.as_ref().map(Choices::oldest_agent),
        hold: earlier.hold.map(|hold| hold.with_obstacle(observed, cluster.as_ref().ok())),
        cluster,
    }
}

/// While the record is unknown, the StatefulSet's probe shows what was known last.
fn may_still_be_async(observed: &ObservedCluster) -> bool {
    let pod = observed.objects.stateful_set.as_ref().and_then(|set| set.spec.template.spec.as_ref());
    observed
        .objects
        .known_record()
        .map_or_else(|| pod.is_some_and(liveness::suits_async), ha::Record::has_lease)
}

fn with_volume_sizes(observed: &ObservedCluster, mut cluster: ValidatedCluster) -> ValidatedCluster {
    let growth = Growth::decide(observed, [&cluster.default_pool()].into_iter().chain(&cluster.pools));
    cluster.volume_size = growth.at_least(&PoolId::Default, observed.new_volume_size());
    for pool in &mut cluster.pools {
        let least = growth.at_least(&pool.id, pool.volume_size.max(cluster.volume_size));
        pool.volume_size = observed.new_volume_size_in(&pool.id, least);
    }
    cluster.choices.grown_sizes.clone_from(&growth.grown_sizes);
    ValidatedCluster { growth, ..cluster }
}

/// Refuses the spec's storage class if a bound claim has a different class, because a volume cannot change
/// its class. Once the cluster has data, a changed class is accepted and applies to new volumes.
fn check_storage_class(observed: &ObservedCluster) -> Result<(), SpecRefusal> {
    let Some(wanted) = &observed.cluster.spec.storage.storage_class else { return Ok(()) };
    if !observed.facts.leadership.is_uninitialised() {
        return Ok(());
    }
    let other = observed.objects.claims.iter().filter(|claim| is_bound(claim)).find_map(|claim| {
        let class = claim.spec.as_ref()?.storage_class_name.clone().filter(|class| class != wanted)?;
        Some(SpecRefusal::StorageClass { claim: claim.metadata.name.clone()?, class })
    });
    other.map_or(Ok(()), Err)
}

/// Validates the spec. If its only error is a pod template that gives access to the node, a running cluster
/// keeps the last template with which all members were ready. The operator can then go on managing the
/// cluster's certificates, size and other settings.
fn validate_or_keep_template(
    observed: &ObservedCluster,
    defaults: &Defaults,
    earlier: &EarlierChoices,
) -> Result<ValidatedCluster, SpecRefusal> {
    let identity = observed.objects.data_identity();
    let resolved = restore_source::resolve(observed)?;
    let validate = |defaults: &Defaults| validate_spec(&resolved, identity.as_deref(), defaults, earlier);
    match validate(defaults) {
        Err(refusal @ SpecRefusal::HostAccess { .. })
            if observed.objects.template_memory().last_good.is_some()
                && !earlier.is_stopped_with_old_agent() =>
        {
            let mut cluster = validate(&Defaults { allow_host_access: true, ..defaults.clone() })?;
            cluster.pod_template_refusal = Some(refusal.to_string());
            Ok(cluster)
        }
        result => result,
    }
}

/// Accepts a spec, or refuses it and lists all its errors. `identity` is the UID of the PostgresCluster that
/// created the data, or `None` if there is no data.
pub fn validate_spec(
    cluster: &PostgresCluster,
    identity: Option<&str>,
    defaults: &Defaults,
    earlier: &EarlierChoices,
) -> Result<ValidatedCluster, SpecRefusal> {
    let spec = &cluster.spec;
    let name = cluster.name_any();
    let namespace = cluster.namespace().ok_or(SpecRefusal::Incomplete("metadata.namespace"))?;
    let uid = cluster.uid().ok_or(SpecRefusal::Incomplete("metadata.uid"))?;
    let owner = owner_reference(cluster).ok_or(SpecRefusal::Incomplete("metadata.uid"))?;
    let mut refusals = SpecRefusals::default();
    refusals.keep(check_name(&name));
    refusals.keep(check_acks(spec));
    let parameters = memory::parameters_as_text(spec);
    let refused =
        parameters::check_all(parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    refusals.extend(refused.into_iter().map(SpecRefusal::Parameter));
    let too_little = memory::find_refusal(spec, spec.resources.as_ref(), &parameters, "postgres.parameters");
    refusals.extend(too_little.map(SpecRefusal::Memory));
    refusals.extend(spec.postgres.hba.iter().enumerate().filter_map(|(index, line)| {
        let has_secret = spec.postgres.hba_secret.is_some();
        check_hba_line(index, line, has_secret).err()
    }));
    refusals.keep(image_update::parse_windows(cluster));
    refusals.extend(spec.backup.iter().flat_map(backup::find_refusals));
    refusals.keep(check_services(&name, spec));
    let hosts = spec.services.dns_names.iter();
    refusals.extend(hosts.filter_map(|host| dns_names::find_refusal(&name, &namespace, host)));
    refusals.extend(metadata::find_refusals(spec));
    refusals.extend(
        ClusterLogin::ALL.into_iter().filter_map(|login| check_password_source(&name, spec, login).err()),
    );
    let choices = refusals.keep(choices::choose(cluster, earlier, defaults));
    // The spec must still be valid after the upgrade that it asks for.
    let major = choices.as_ref().map(|(choices, _)| choices.version.max(spec.version.unwrap_or_default()));
    refusals.extend(pool::find_refusals(&name, spec, major));
    let pod_template = refusals.keep(pod_template::check(spec, defaults.allow_host_access));
    refusals.extend(proxy::find_refusals(&name, spec, pod_template.as_ref().and_then(Option::as_ref)));
    let ((choices, image), pod_template) = refusals.finish(choices.zip(pod_template))?;
    if choices.version < 18 && !spec.postgres.extension_images.is_empty() {
        return Err(SpecRefusal::ExtensionImages(choices.version));
    }
    major_upgrade::check_container_name(spec, &choices, pod_template.as_ref())?;
    major_upgrade::check_accepted_risks(cluster, earlier)?;
    Ok(ValidatedCluster {
        identity: identity.unwrap_or(&uid).to_owned(),
        generation: cluster.metadata.generation.unwrap_or_default(),
        pod_template,
        pod_template_refusal: None,
        restarted_at: choices.triggers.restarted_at.clone(),
        ignore_backups: restore_source::ignored_backups(cluster),
        rotate_ca: RotateCa::of(cluster).map(|request| request.0),
        rotate_ca_without: parse_rotate_ca_without(cluster),
        platform: defaults.platform.clone(),
        volume_size: spec.storage.size,
        growth: Growth::default(),
        pools: spec.pools.iter().map(|it| pool::validate(spec, it)).collect(),
        observed_pools: Vec::new(),
        observed_upgrade: None,
        upgrade_endangers_slots: false,
        has_proxy: spec.proxy.is_some(),
        has_ready_standby: false,
        may_be_async: spec.durability.mode == api::DurabilityMode::Async,
        spec: spec.clone(),
        name,
        namespace,
        uid,
        choices,
        image,
        parameters,
        owner,
    })
}

fn check_acks(spec: &PostgresClusterSpec) -> Result<(), SpecRefusal> {
    let (acks, instances) = (spec.durability.acks, spec.instances);
    let is_quorum = spec.durability.mode == api::DurabilityMode::Quorum;
    let members = spec.electable_members();
    if !is_quorum || instances == 0 || members == 1 || acks < members {
        Ok(())
    } else if members == instances {
        Err(SpecRefusal::TooManyAcks { acks, instances })
    } else {
        Err(SpecRefusal::TooManyAcksWithSpares { acks, members })
    }
}

/// The operator would otherwise adopt the user's Secret and write to it.
fn check_password_source(
    cluster: &str,
    spec: &PostgresClusterSpec,
    login: ClusterLogin,
) -> Result<(), SpecRefusal> {
    match login.source(spec).filter(|source| names::all_secrets(cluster).contains(&source.name)) {
        Some(own) => Err(SpecRefusal::PasswordSecret {
            field: login.field(),
            why: PasswordError::OfOperator(own.name.clone()),
        }),
        None => Ok(()),
    }
}

fn check_hba_line(index: usize, line: &str, has_secret: bool) -> Result<(), SpecRefusal> {
    hba::check(line).map_err(|why| SpecRefusal::Hba { index, why })?;
    let references = hba::references(line);
    if has_secret {
        references.map_err(|why| SpecRefusal::Hba { index, why })?;
    } else if let Some(option) = references.iter().flatten().next() {
        return Err(SpecRefusal::NoHbaSecret { index, option: option.to_string() });
    }
    Ok(())
}

fn parse_rotate_ca_without(cluster: &PostgresCluster) -> BTreeSet<String> {
    let text = cluster.annotations().get(labels::ROTATE_CA_WITHOUT).map_or_default(String::as_str);
    text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn check_name(name: &str) -> Result<(), SpecRefusal> {
    let word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let good = name.len() <= names::MAX_CLUSTER_NAME
        && name.bytes().next().is_some_and(|first| first.is_ascii_lowercase())
        && name.bytes().all(word)
        && !name.ends_with('-');
    if good { Ok(()) } else { Err(SpecRefusal::Name { name: name.to_owned() }) }
}

fn check_services(cluster: &str, spec: &PostgresClusterSpec) -> Result<(), SpecRefusal> {
    let (write, read) = (spec.services.write_name(cluster), spec.services.read_name(cluster));
    let headless = names::headless_service(cluster);
    for name in [&write, &read] {
        if *name == headless {
            return Err(SpecRefusal::ServiceName { name: name.clone() });
        }
    }
    if write == read { Err(SpecRefusal::ServiceName { name: write }) } else { Ok(()) }
}
