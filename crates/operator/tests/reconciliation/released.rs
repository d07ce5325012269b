//! Tests that the current operator can take over clusters that earlier releases created. It must find their
//! objects under the same names and read them. It must change nothing that Kubernetes, old members or clients
//! depend on.

#[cfg(test)]
#[path = "../../../../tests/released/samples.rs"]
pub(crate) mod samples;

use std::path::{Path, PathBuf};

use crate::common::{
    default_hash, default_template, defaults, nothing, observed_at, pod_names, wanted_password,
};
use api::{
    MemberSettings, Pinned, PostgresCluster, names,
    requests::{Promote, Request as _},
    settings::ForcedPromotion,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, PersistentVolumeClaim, Secret},
};
use operator::{
    build::{
        certificates::{self, rotation::Acknowledgements},
        config_map, disruption_budget,
        network_policy::{self, OperatorPods},
        plan::actions::MemberInstructions,
        proxy, rbac, secrets, services, stateful_set,
    },
    config::Defaults,
    dereference::chosen_passwords::ClusterLogin,
    dereference::proxy::ProxySecrets,
    dereference::{
        facts::template_hash,
        objects::{CertificateSecrets, ObservedObjects},
        template_memory::TemplateMemory,
    },
    validate::{cluster::ValidatedCluster, validate},
};
use pki::Authority;
use samples::{assert_says, parse, read, samples};
use serde::Serialize;
use serde_json::Value;

/// The API server refuses changes to these fields of a StatefulSet.
const IMMUTABLE: [&str; 4] =
    ["/spec/serviceName", "/spec/podManagementPolicy", "/spec/selector", "/spec/volumeClaimTemplates"];

/// Validates the cluster in `folder` as an operator with a newer default version and agent image would. It
/// first forges `status.pinned`, as a compromised member could. The operator must ignore that field (K24).
fn found(folder: &Path) -> ValidatedCluster {
    let mut cluster: PostgresCluster = read(&folder.join("postgrescluster.json"));
    let defaults = Defaults { major: 18, agent_image: "newer".to_owned(), ..defaults() };

    let pinned = Pinned {
        version: 18,
        image: Some("evil".to_owned()),
        agent_image: "evil".to_owned(),
        ..Pinned::default()
    };
    cluster.status.as_mut().unwrap().operator.pinned = Some(pinned);
    let mut stateful_set: StatefulSet = read(&folder.join("statefulset.json"));
    stateful_set.spec.template = read(&folder.join("pod-template.json"));
    let observed = ObservedObjects {
        stateful_set: Some(stateful_set),
        settings: Some(read(&folder.join("configmap-settings.json"))),
        templates: Some(read(&folder.join("configmap-template.json"))),
        // The samples leave out the key that their release has generated for the backups.
        named_secrets: [(
            names::backup_key_secret(cluster.metadata.name.as_deref().unwrap()),
            Secret::default(),
        )]
        .into(),
        ..nothing()
    };
    validate(&observed_at(Timestamp::now(), &cluster, &observed), &defaults).cluster.unwrap()
}

fn clusters() -> impl Iterator<Item = (PathBuf, ValidatedCluster)> {
    samples("clusters").into_iter().map(|folder| {
        let cluster = found(&folder);
        (folder, cluster)
    })
}

/// Asserts that the object `today` keeps every value of the released object in the file `sample`. Only
/// `apiVersion`, `kind`, `metadata` and the JSON pointers in `fields` are compared.
fn assert_replaces(sample: &Path, today: &impl Serialize, fields: &[&str]) {
    let (released, today): (Value, _) = (read(sample), serde_json::to_value(today).unwrap());
    for field in ["/apiVersion", "/kind", "/metadata"].iter().chain(fields) {
        let value = |object: &Value| object.pointer(field).cloned().unwrap_or_default();
        assert_says(sample, &value(&released), &value(&today));
    }
}

#[test]
fn the_stateful_set_keeps_its_immutable_fields_and_template_hash() {
    for (folder, cluster) in clusters() {
        let sample = folder.join("statefulset.json");
        let released: StatefulSet = read(&sample);
        let set = stateful_set::build(&cluster, &cluster.default_pool(), 3, default_template(&cluster));
        assert_replaces(&sample, &set, &IMMUTABLE);
        // If the hash changed, upgrading the operator would replace every pod.
        let hash = |set: &StatefulSet| {
            let template = &set.spec.template;
            template_hash(template.metadata.as_ref()).unwrap().to_owned()
        };
        assert_eq!(hash(&set), hash(&released), "{}", sample.display());
    }
}

#[test]
fn services_stay_the_same() {
    for (folder, cluster) in clusters() {
        let (write, read) = (services::write(&cluster), services::read(&cluster));
        assert_replaces(&folder.join("service-write.json"), &write, &["/spec"]);
        assert_replaces(&folder.join("service-read.json"), &read, &["/spec"]);
        assert_replaces(&folder.join("service-pods.json"), &services::headless(&cluster), &["/spec"]);
    }
}

/// An object with another name would leave the released one behind. Selectors and `roleRef` cannot be changed.
#[test]
fn accounts_budgets_policies_and_proxies_are_taken_over() {
    let mut complete = clusters().filter(|(folder, _)| folder.join("role.json").exists()).peekable();
    assert!(complete.peek().is_some());
    for (folder, cluster) in complete {
        let file = |name: &str| folder.join(format!("{name}.json"));
        assert_replaces(&file("serviceaccount"), &rbac::service_account(&cluster), &[]);
        assert_replaces(&file("role"), &rbac::role(&cluster, &pod_names(3)), &[]);
        assert_replaces(&file("rolebinding"), &rbac::role_binding(&cluster), &["/roleRef", "/subjects"]);
        assert_replaces(&file("poddisruptionbudget"), &disruption_budget::build(&cluster), &["/spec"]);
        let policy = network_policy::build(&cluster, &OperatorPods::default());
        assert_replaces(&file("networkpolicy"), &policy, &["/spec/podSelector"]);
        let proxy = proxy::build(&cluster, &nothing()).unwrap();
        assert_replaces(&file("proxy-service-write"), &proxy.services[0].0, &["/spec"]);
        assert_replaces(&file("proxy-service-read"), &proxy.services[1].0, &["/spec"]);
        assert_replaces(&file("proxy-serviceaccount"), &proxy.service_account, &[]);
        assert_replaces(&file("proxy-poddisruptionbudget"), &proxy.disruption_budget, &["/spec"]);
        assert_replaces(&file("proxy-deployment"), &proxy.deployment, &["/spec/selector"]);
    }
}

#[test]
fn a_claim_identifies_the_clusters_data() {
    for (folder, cluster) in clusters() {
        let claim: PersistentVolumeClaim = read(&folder.join("claim.json"));
        assert_eq!(claim.metadata.name, Some(names::data_claim(&names::pod(&cluster.name, 0))));
        let observed = ObservedObjects { claims: vec![claim], ..nothing() };
        assert_eq!(observed.data_identity(), Some(cluster.identity));
    }
}

/// Agents of a released version must be able to read what the current operator writes.
#[test]
fn member_settings_stay_compatible() {
    for (folder, cluster) in clusters() {
        let sample = folder.join("configmap-settings.json");
        let text = |map: &ConfigMap| map.data.as_ref().unwrap()[names::SETTINGS_KEY].clone();
        let released = text(&read(&sample));
        let released_settings = MemberSettings::from_json(&released).unwrap();
        let zones = released_settings
            .members
            .iter()
            .filter_map(|(name, member)| Some((name.clone(), member.zone.clone()?)));
        let instructions = MemberInstructions {
            unelectable: [].into(),
            members: released_settings.members.keys().cloned().collect(),
            handover_away: released_settings.handover_away.clone(),
            restart: released_settings.restart.clone(),
            zones: zones.collect(),
            promote: Promote::of(&read(&folder.join("postgrescluster.json")))
                .map(|Promote { member, epoch }| ForcedPromotion { member, epoch }),
            switchover: None,
        };
        let settings =
            config_map::member_settings(&cluster, &instructions, &released_settings.services.families);
        let map = config_map::settings(&cluster, &settings).unwrap();
        assert_replaces(&sample, &map, &[]);
        assert_says(&sample, &parse(&sample, &released), &parse(&sample, &text(&map)));
    }
}

#[test]
fn the_last_good_template_is_remembered() {
    for (folder, cluster) in clusters() {
        let sample = folder.join("configmap-template.json");
        let released: ConfigMap = read(&sample);
        let memory = TemplateMemory::from_data(released.data.as_ref().unwrap());
        let good = memory.last_good.as_ref().unwrap().metadata.as_ref();
        assert_eq!(template_hash(good), Some(&*default_hash(&cluster)), "{}", sample.display());
        assert_replaces(&sample, &config_map::templates(&cluster, memory.to_data()), &["/data"]);
    }
}

#[test]
fn passwords_stay() {
    for (folder, cluster) in clusters() {
        let sample = folder.join("secret-app.json");
        let app: Secret = read(&sample);
        let authority = secrets::text(&app, "ca.crt").unwrap();
        let today =
            secrets::app(&cluster, Some(&app), &wanted_password(&app, ClusterLogin::App), &authority, None);
        let released = app.data.as_ref().unwrap().keys();
        let same: Vec<String> =
            released.filter(|key| !key.ends_with("uri")).map(|key| format!("/data/{key}")).collect();
        let same = same.iter().map(String::as_str).chain(["/type"]);
        assert_replaces(&sample, &today, &same.collect::<Vec<_>>());
        assert!(secrets::text(&today, "libpq-uri").is_some(), "a Secret that exists gets new keys");
        // The URIs must point to the same database. Only the timeouts may differ.
        for key in ["uri", "jdbc-uri"] {
            let place = |secret| {
                let uri = secrets::text(secret, key).unwrap();
                uri.split_inclusive("sslmode=require").next().unwrap().to_owned()
            };
            assert_eq!(place(&today), place(&app), "{key} of {}", sample.display());
        }
        let sample = folder.join("secret-superuser.json");
        let superuser: Secret = read(&sample);
        let password = wanted_password(&superuser, ClusterLogin::Superuser);
        assert_replaces(
            &sample,
            &secrets::superuser(&cluster, Some(&superuser), password),
            &["/type", "/data"],
        );
    }
}

/// The certificate Secrets of a released version. The samples contain no real keys, so this generates some.
fn certificates_in(folder: &Path, now: Timestamp) -> CertificateSecrets {
    let secret = |name: &str| read::<Secret>(&folder.join(format!("secret-{name}.json")));
    let (mut authority, mut bundle) = (secret("ca"), String::new());
    let data = authority.data.as_mut().unwrap();
    for (certificate, key) in [("ca.crt", "ca.key"), ("next.crt", "next.key")] {
        if data.contains_key(certificate) {
            let made = Authority::create("any", now).unwrap();
            bundle.push_str(made.certificate_pem());
            let pair = [(certificate, made.certificate_pem()), (key, made.key_pem())];
            data.extend(secrets::bytes(pair.map(|(name, value)| (name, value.to_owned()))));
        }
    }
    let leaf = |name: &str| {
        let mut leaf = secret(name);
        leaf.data.as_mut().unwrap().extend(secrets::bytes([("ca.crt", bundle.clone())]));
        Some(leaf)
    };
    CertificateSecrets {
        proxy: ProxySecrets::default(),
        server: leaf("server-tls"),
        peer: leaf("peer-tls"),
        client: leaf("client-tls"),
        authority: Some(authority),
    }
}

#[test]
fn a_rotation_of_the_certificate_authority_goes_on_where_it_was() {
    // A rotation pauses so that clients can read the new authority. In the sample `secret-ca.json`, the
    // annotation `published-at` says when that pause began. Use that time, so that the pause is not over yet.
    let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    for (folder, cluster) in clusters() {
        let existing = certificates_in(&folder, now);
        let made = certificates::build(&cluster, &existing, &Acknowledgements::new(), now).unwrap();
        assert_eq!(Some(&made.authority.data), existing.authority.as_ref().map(|secret| &secret.data));
        assert_replaces(&folder.join("secret-ca.json"), &made.authority, &["/type"]);
        for (today, released) in
            [(made.server, existing.server), (made.peer, existing.peer), (made.client, existing.client)]
        {
            let found_by = |secret: &Secret| {
                let keys: Vec<String> = secret.data.iter().flatten().map(|(key, _)| key.clone()).collect();
                (secret.metadata.name.clone(), secret.type_.clone(), keys)
            };
            assert_eq!(found_by(&today), found_by(&released.unwrap()));
        }
    }
}

#[test]
fn released_choices_and_notes_are_written_back_unchanged() {
    use operator::dereference::{choices::Choices, volume_note::VolumeNote};
    for sample in samples("choices") {
        assert_eq!(serde_json::to_value(read::<Choices>(&sample)).unwrap(), read::<Value>(&sample));
    }
    for sample in samples("volume-notes") {
        assert_eq!(serde_json::to_value(read::<VolumeNote>(&sample)).unwrap(), read::<Value>(&sample));
    }
}
