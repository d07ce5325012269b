//! Tests the Kubernetes objects that the operator builds: snapshots for the minimal manifest, and assertions
//! about important fields.

use crate::common::{accepted, default_hash, default_template, plain_settings, pod_names, wanted_password};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Secret,
        networking::v1::{NetworkPolicy, NetworkPolicyPort},
    },
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString},
};
use operator::{
    build::{
        certificates::{self, rotation::Acknowledgements},
        config_map, disruption_budget,
        network_policy::{self, OperatorPods},
        plan::actions::MemberInstructions,
        rbac, secrets, services, stateful_set,
    },
    dereference::{chosen_passwords::ClusterLogin, objects::CertificateSecrets, proxy::ProxySecrets},
    validate::cluster::ValidatedCluster,
};

fn minimal() -> ValidatedCluster {
    accepted("")
}

#[test]
fn stateful_set_of_the_minimal_manifest() {
    let cluster = minimal();
    insta::assert_yaml_snapshot!(stateful_set::build(
        &cluster,
        &cluster.default_pool(),
        3,
        default_template(&cluster)
    ));
}

#[test]
fn services_of_the_minimal_manifest() {
    let cluster = minimal();
    insta::assert_yaml_snapshot!([
        services::headless(&cluster),
        services::write(&cluster),
        services::read(&cluster)
    ]);
}

#[test]
fn rights_of_the_minimal_manifest() {
    let cluster = minimal();
    let role = rbac::role(&cluster, &pod_names(3));
    insta::assert_yaml_snapshot!((rbac::service_account(&cluster), &role, rbac::role_binding(&cluster)));
    for rule in role.rules.unwrap() {
        let unnamed = rule.resource_names.is_none();
        let harmless = ["endpointslices", "events"].contains(&rule.resources.unwrap()[0].as_str());
        assert!(!unnamed || harmless && rule.verbs.contains(&"create".to_owned()), "K17: names only");
    }
}

#[test]
fn budget_of_the_minimal_manifest() {
    insta::assert_yaml_snapshot!(disruption_budget::build(&minimal()));
}

fn policy() -> NetworkPolicy {
    let labels = [("app.kubernetes.io/name".to_owned(), "matriarch-operator".to_owned())];
    let operator = OperatorPods { namespace: "matriarch-system".to_owned(), labels: labels.into() };
    network_policy::build(&minimal(), &operator)
}

#[test]
fn policy_of_the_minimal_manifest() {
    insta::assert_yaml_snapshot!(policy());
}

/// Ports are open by default, because sidecars may use ports that the operator does not know.
#[test]
fn every_port_but_8007_and_8009_is_open_to_all_pods() {
    let rules = policy().spec.unwrap().ingress.unwrap();
    let open: Vec<NetworkPolicyPort> = rules
        .iter()
        .filter(|rule| rule.from.is_none())
        .flat_map(|rule| rule.ports.clone().unwrap())
        .collect();
    let is_open = |number: i32, ranges: bool| {
        open.iter().filter(|it| it.protocol.as_deref() == Some("TCP")).any(|it| {
            match (&it.port, it.end_port) {
                (Some(IntOrString::Int(first)), Some(last)) if ranges => (*first..=last).contains(&number),
                (Some(IntOrString::Int(port)), _) => *port == number,
                _ => false,
            }
        })
    };
    let closed: Vec<i32> = (1..=65535).filter(|number| !is_open(*number, true)).collect();
    assert_eq!(closed, [8007, 8009]);
    assert!(is_open(5432, false) && is_open(8008, false), "with a plugin that knows no ranges, too");
}

#[test]
fn k16_one_member_at_a_time_may_be_evicted_also_when_it_is_the_only_one() {
    for spec in ["", "  instances: 1"] {
        let budget = disruption_budget::build(&accepted(spec)).spec.unwrap();
        let most = budget.max_unavailable.and_then(|most| serde_json::to_value(most).ok());
        assert_eq!((most, budget.min_available), (Some(1.into()), None));
    }
}

#[test]
fn settings_of_the_minimal_manifest() {
    let instructions = MemberInstructions { members: pod_names(3), ..MemberInstructions::default() };
    insta::assert_json_snapshot!(config_map::member_settings(
        &minimal(),
        &instructions,
        &["IPv4".to_owned()]
    ));
}

#[test]
fn k9_users_own_context_replaces_the_defaults_and_nothing_else() {
    let template = default_template(&accepted("  securityContext: {}"));
    let context = template.spec.unwrap().security_context.unwrap();
    assert_eq!((context.run_as_user, context.fs_group), (None, None));
    assert_eq!(context.run_as_non_root, Some(true));
}

#[test]
fn a_pod_with_limits_can_be_guaranteed_and_pass_a_quota() {
    let amounts = "{cpu: 2, memory: 4Gi}";
    let spec = format!("  resources: {{requests: {amounts}, limits: {amounts}}}");
    let pod = default_template(&accepted(&spec)).spec.unwrap();
    let containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    for container in containers {
        let resources = container.resources.clone().unwrap();
        let limits = resources.limits.unwrap_or_default();
        assert_eq!(limits.keys().collect::<Vec<_>>(), ["cpu", "memory"], "{}", container.name);
        assert_eq!(resources.requests, Some(limits), "{}", container.name);
    }
}

#[test]
fn members_pull_images_with_the_operators_secrets_without_a_change_of_their_pods() {
    let mut cluster = minimal();
    assert_eq!(rbac::service_account(&cluster).image_pull_secrets, None);
    cluster.platform.image_pull_secrets = vec!["registry".to_owned()];
    let secrets = rbac::service_account(&cluster).image_pull_secrets.unwrap();
    assert_eq!(secrets.into_iter().map(|secret| secret.name).collect::<Vec<_>>(), ["registry"]);
    assert_eq!(default_template(&cluster), default_template(&minimal()));
}

#[test]
fn k7_liveness_asks_pid_1_only() {
    let template = default_template(&minimal());
    let container = &template.spec.unwrap().containers[0];
    let liveness = container.liveness_probe.as_ref().unwrap();
    assert_eq!(
        (liveness.period_seconds, liveness.timeout_seconds, liveness.failure_threshold),
        (Some(1), Some(1), Some(3))
    );
    assert_eq!(liveness.termination_grace_period_seconds, Some(1));
    assert_eq!(liveness.initial_delay_seconds, Some(2), "failures of the killed container must not count");
    assert!(container.startup_probe.is_none());
}

#[test]
fn k22_the_users_template_adds_and_replaces() {
    let spec = "  podTemplate: {metadata: {annotations: {a: b}}, spec: {terminationGracePeriodSeconds: 60, containers: [{name: postgres, env: [{name: TZ, value: UTC}]}, {name: side, image: x}]}}";
    let template = default_template(&accepted(spec));
    let pod = template.spec.unwrap();
    assert_eq!(pod.termination_grace_period_seconds, Some(60));
    let of_supervisor = pod.containers[0].env.iter().flatten();
    let grace = of_supervisor.clone().find(|one| one.name == "MATRIARCH_TERMINATION_GRACE_SECONDS").unwrap();
    assert_eq!(grace.value.as_deref(), Some("60"), "its last kill must come before the kubelet's");
    assert_eq!(pod.containers.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(), ["postgres", "side"]);
    let env = pod.containers[0].env.as_ref().unwrap();
    assert!(env.iter().any(|one| one.name == "TZ") && env.iter().any(|one| one.name == "POD_NAME"));
}

#[test]
fn only_what_needs_a_new_pod_changes_the_hash() {
    let hash = |spec: &str| default_hash(&accepted(spec));
    let same = hash("");
    for spec in ["  instances: 5", "  postgres: {parameters: {work_mem: 1MB}}", "  durability: {mode: async}"]
    {
        assert_eq!(hash(spec), same, "{spec}");
    }
    for spec in
        ["  image: x", "  resources: {requests: {cpu: 1}}", "  podTemplate: {metadata: {labels: {a: b}}}"]
    {
        assert_ne!(hash(spec), same, "{spec}");
    }
}

#[test]
fn passwords_and_uris_of_the_application() {
    let there = Secret {
        metadata: ObjectMeta { resource_version: Some("7".into()), ..ObjectMeta::default() },
        data: Some(secrets::bytes([("password", "p/w".to_owned())])),
        ..Secret::default()
    };
    let secret =
        secrets::app(&minimal(), Some(&there), &wanted_password(&there, ClusterLogin::App), "CA", None);
    assert_eq!(secret.metadata.resource_version.as_deref(), Some("7"), "the write has a precondition");
    assert_eq!(secrets::app(&minimal(), None, "password", "CA", None).metadata.resource_version, None);
    let text = |key: &str| secrets::text(&secret, key).unwrap();
    assert_eq!(text("host"), "pg-pgwrite.shop.svc");
    let uri = "postgresql://app:p%2Fw@pg-pgwrite.shop.svc:5432/app?sslmode=require";
    assert_eq!(text("uri"), uri, "the server refuses unknown parameters that drivers pass on");
    assert!(text("libpq-uri").starts_with(&format!("{uri}&")));
    for setting in ["connect_timeout=", "keepalives=1", "tcp_user_timeout="] {
        assert!(text("libpq-uri").contains(setting), "K6");
    }
    let jdbc = text("jdbc-uri");
    assert!(
        jdbc.starts_with("jdbc:postgresql://pg-pgwrite.shop.svc:5432/app?user=app&password=p%2Fw&"),
        "{jdbc}"
    );
    assert!(jdbc.contains("&tcpKeepAlive=true") && jdbc.contains("&connectTimeout="), "K6: {jdbc}");
    assert!(!jdbc.contains("socketTimeout") && !jdbc.contains("loginTimeout"), "{jdbc}");
    assert_eq!(secrets::password_of(&secret).as_deref(), Some("p/w"));
    assert!(secret.metadata.owner_references.is_none(), "K15: it outlives the cluster");
}

/// The Secret's keys are those of the Service Binding specification, Spring Cloud Bindings and libpq.
#[test]
fn the_application_finds_every_part_under_the_names_that_tools_expect() {
    let there = Secret { data: Some(secrets::bytes([("password", "p/w".to_owned())])), ..Secret::default() };
    let secret =
        secrets::app(&minimal(), Some(&there), &wanted_password(&there, ClusterLogin::App), "CA", None);
    let text =
        |key: &str| secrets::text(&secret, key).unwrap_or_else(|| panic!("the app Secret has no {key}"));
    for (keys, value) in [
        (&["type"][..], "postgresql"),
        (&["provider"], "matriarch"),
        (&["host", "PGHOST"], "pg-pgwrite.shop.svc"),
        (&["port", "PGPORT"], "5432"),
        (&["database", "dbname", "PGDATABASE"], "app"),
        (&["username", "user", "PGUSER"], "app"),
        (&["password", "PGPASSWORD"], "p/w"),
        (&["sslmode", "PGSSLMODE"], "require"),
        (&["DATABASE_URL"], &text("uri")),
        (&["jdbc-url"], &text("jdbc-uri")),
        (&["ca.crt"], "CA"),
    ] {
        for key in keys {
            assert_eq!(text(key), value, "{key}");
        }
    }
}

#[test]
fn certificates_are_kept_until_two_thirds_of_their_life() {
    let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    let cluster = minimal();
    let build = |cluster: &ValidatedCluster, existing: &CertificateSecrets, now| {
        certificates::build(cluster, existing, &Acknowledgements::new(), now).unwrap()
    };
    let made = build(&cluster, &CertificateSecrets::default(), now);
    let existing = CertificateSecrets {
        proxy: ProxySecrets::default(),
        authority: Some(made.authority.clone()),
        server: Some(made.server.clone()),
        peer: Some(made.peer.clone()),
        client: Some(made.client.clone()),
    };
    let same = build(&cluster, &existing, now);
    assert_eq!((&same.authority, &same.server, &same.peer), (&made.authority, &made.server, &made.peer));
    assert!(
        !made.server.data.as_ref().unwrap().contains_key("ca.key"),
        "members never see the authority's key"
    );

    let later = now + jiff::SignedDuration::from_hours(24 * 61);
    let renewed = build(&cluster, &existing, later);
    assert_ne!(renewed.server, made.server);
    assert_eq!(renewed.authority, made.authority);

    let renamed = accepted("  services: {write: {name: pgwrite}}");
    let other = build(&renamed, &existing, now);
    assert_ne!(other.server, made.server, "it must carry the new name");
    assert_eq!(other.peer, made.peer);

    let lost = CertificateSecrets { authority: None, ..existing };
    let replaced = build(&cluster, &lost, now);
    let trusted = secrets::text(&replaced.peer, "ca.crt").unwrap();
    assert_eq!(
        trusted.matches("BEGIN CERTIFICATE").count(),
        2,
        "members of both authorities know each other"
    );
}

#[test]
fn the_role_names_members_before_replicas_grow() {
    let role = rbac::role(&minimal(), &pod_names(5));
    let of_pods =
        role.rules.unwrap().into_iter().find(|rule| rule.resources == Some(vec!["pods".into()])).unwrap();
    assert_eq!(of_pods.resource_names.unwrap().len(), 5);
}

#[test]
fn members_read_the_passwords_of_pg_hba_conf_without_a_change_of_their_pods() {
    let named = accepted("  postgres: {hbaSecret: {name: pg-ldap}}");
    let secrets = |cluster: &ValidatedCluster| {
        let rules = rbac::role(cluster, &pod_names(3)).rules.unwrap();
        let mut of_secrets = rules.into_iter().filter(|rule| rule.resources == Some(vec!["secrets".into()]));
        of_secrets.next().unwrap().resource_names.unwrap()
    };
    let more: Vec<String> =
        secrets(&named).into_iter().filter(|name| !secrets(&minimal()).contains(name)).collect();
    assert_eq!(more, ["pg-ldap"]);
    assert_eq!(plain_settings(&named).postgres.hba_secret.as_deref(), Some("pg-ldap"));
    assert_eq!(default_template(&named), default_template(&minimal()));
}

#[test]
fn members_may_read_the_sql_of_a_new_cluster_by_name_and_nothing_else() {
    let files = "  bootstrap: {init: {sql: [{configMap: {name: first, key: a}}, {configMap: {name: first, key: b}}]}}";
    let cluster = accepted(files);
    let before = rbac::role(&cluster, &pod_names(3));
    let mut role = before.clone();
    rbac::allow_init_sql(&mut role, &cluster);
    let added = role.rules.unwrap().split_off(before.rules.as_ref().unwrap().len());
    let [reads] = added.as_slice() else { panic!("one rule, since no Secret is named: {added:?}") };
    assert_eq!(reads.resources, Some(vec!["configmaps".to_owned()]));
    assert_eq!(reads.resource_names, Some(vec!["first".to_owned()]));
    assert_eq!(reads.verbs, ["get"]);
}

#[test]
fn a_pause_changes_only_the_paused_flag_in_the_settings() {
    let mut cluster = minimal();
    let instructions =
        MemberInstructions { handover_away: ["pg-0".to_owned()].into(), ..MemberInstructions::default() };
    let before = config_map::member_settings(&cluster, &instructions, &["IPv4".to_owned()]);
    let there = config_map::settings(&cluster, &before).unwrap();
    cluster.spec.paused = true;
    cluster.spec.instances = 5;
    let paused = config_map::paused(&cluster, &there).unwrap().expect("the settings lack the pause");
    let text = &paused.data.as_ref().unwrap()[api::names::SETTINGS_KEY];
    assert_eq!(api::MemberSettings::from_json(text).unwrap(), before.paused());
    assert_eq!(config_map::paused(&cluster, &paused).unwrap(), None, "the pause is written once");
}

#[test]
fn a_pause_takes_a_forced_promotion_back() {
    let cluster = minimal();
    let settings = config_map::member_settings(&cluster, &MemberInstructions::default(), &[]);
    let promote = Some(api::settings::ForcedPromotion { member: "pg-1".to_owned(), epoch: 3 });
    // An earlier operator has left the promotion in paused settings.
    for paused in [false, true] {
        let there = api::MemberSettings { promote: promote.clone(), paused, ..settings.clone() };
        let written = config_map::paused(&cluster, &config_map::settings(&cluster, &there).unwrap()).unwrap();
        let text = &written.unwrap().data.unwrap()[api::names::SETTINGS_KEY];
        assert_eq!(api::MemberSettings::from_json(text).unwrap().promote, None);
    }
}

#[test]
fn services_are_published_as_the_spec_says_each_on_its_own() {
    let cluster = accepted(
        "  services: {write: {type: LoadBalancer, annotations: {lb.example/internal: 'true'}}, read: {type: NodePort}}",
    );
    let (write, read) = (services::write(&cluster), services::read(&cluster));
    let type_of = |service: &k8s_openapi::api::core::v1::Service| service.spec.clone().unwrap().type_;
    assert_eq!(type_of(&write).as_deref(), Some("LoadBalancer"));
    assert_eq!(type_of(&read).as_deref(), Some("NodePort"));
    let annotations = [("lb.example/internal".to_owned(), "true".to_owned())].into();
    assert_eq!(write.metadata.annotations, Some(annotations));
    assert_eq!(read.metadata.annotations, None, "each Service has its own annotations");
    for service in [&write, &read] {
        assert!(service.spec.as_ref().unwrap().selector.is_none(), "K1, whatever the type");
    }
    assert_eq!(services::headless(&cluster).metadata.annotations, None);
}
