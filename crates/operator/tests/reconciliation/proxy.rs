//! Tests what `spec.proxy` builds and reports. The tests against an API server cover its life cycle.

use api::{AgentRevision, PostgresCluster, health::Kind};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Secret};
use operator::{
    apply::ApplyOutcome,
    build::{
        self, config_map,
        network_policy::{self, OperatorPods},
        objects::DesiredObjects,
        secrets::{self, ClusterAddress, Login, bytes, text},
    },
    config::Defaults,
    dereference::{objects::ObservedObjects, proxy::ObservedProxy},
    status::{StatusInputs, compute_status},
    validate::validate,
};
use pki::{Authority, Leaf};
use serde_json::{Value, json};

use crate::common::{
    accepted, default_template, defaults, led_by_pg_0, nothing, observed_at, parse, record, rolled_out,
    validated, with_spec,
};

const PROXY: &str = "  proxy: {}\n";
const CREATED: &str = "2026-01-01T00:00:00Z";

fn desired(cluster: &PostgresCluster, objects: &ObservedObjects, defaults: &Defaults) -> DesiredObjects {
    let observed = observed_at(Timestamp::now(), cluster, objects);
    let desired = build::build(&observed, &validate(&observed, defaults), &OperatorPods::default());
    desired.unwrap().objects.unwrap()
}

fn deployment(spec: &str, objects: &ObservedObjects, defaults: &Defaults) -> Option<Deployment> {
    desired(&with_spec(spec), objects, defaults).proxy.map(|proxy| proxy.deployment)
}

fn with_data(objects: ObservedObjects) -> ObservedObjects {
    let record = record(&led_by_pg_0(3, &json!([])));
    ObservedObjects { record, proxy: Some(ObservedProxy::default()), ..objects }
}

/// The status and reason of `ProxyReady`, and its message, a minute after [`CREATED`].
fn condition(spec: &str, objects: &ObservedObjects) -> String {
    let now = CREATED.parse::<Timestamp>().unwrap() + SignedDuration::from_mins(1);
    let observed = observed_at(now, &with_spec(spec), objects);
    let validation = validate(&observed, &defaults());
    let desired = build::build(&observed, &validation, &OperatorPods::default());
    let inputs = StatusInputs::new(&observed, &validation, desired.as_ref(), &ApplyOutcome::default(), None);
    let found = compute_status(&inputs).conditions.into_iter().find(|it| it.type_ == Kind::ProxyReady);
    found.map_or_default(|it| format!("{} {}: {}", it.status, it.reason, it.message))
}

/// If the pod template in this snapshot changes, an upgrade of the operator ends every session (K12).
#[test]
fn deployment_of_the_minimal_manifest() {
    let member = json!({"metadata": {"name": "pg-0", "uid": "u"}, "status": {"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}});
    let objects = ObservedObjects { pods: vec![serde_json::from_value(member).unwrap()], ..nothing() };
    insta::assert_yaml_snapshot!(deployment(PROXY, &objects, &defaults()));
}

#[test]
fn proxies_wait_for_the_first_members_address_but_outlive_all_members() {
    let mut first = deployment(PROXY, &nothing(), &defaults()).unwrap();
    assert_eq!(first.spec.replicas.replace(2), Some(0));
    let proxy = Some(ObservedProxy { deployment: Some(first), ..ObservedProxy::default() });
    let later = deployment(PROXY, &ObservedObjects { proxy, ..nothing() }, &defaults()).unwrap();
    assert_eq!(later.spec.replicas, Some(2));
}

#[test]
fn k12_only_a_proved_agent_image_or_the_proxy_s_own_fields_replace_proxies() {
    let running = with_data(rolled_out(&accepted("")));
    let template = |spec: &str, objects, defaults| deployment(spec, objects, defaults).unwrap().spec.template;
    let (now, next) =
        (defaults(), Defaults { agent_image: "registry.test/matriarch:2".to_owned(), ..defaults() });
    let before = template(PROXY, &running, &now);
    assert_eq!(template(PROXY, &running, &next), before, "a new operator");
    let edits = "  proxy: {replicas: 5, default: true}\n  image: registry.test/postgres:17.9\n  imagePullPolicy: Always\n  \
        podTemplate: {spec: {imagePullSecrets: [{name: mine}]}}";
    assert_eq!(template(edits, &running, &now), before);
    assert_ne!(template("  proxy: {holdTimeout: 5s}", &running, &now), before);
    let pooled = template("  proxy: {mode: transaction, poolSize: 7, resolveCommits: false}", &running, &now);
    let command = pooled.spec.unwrap().containers.remove(0).command.unwrap();
    assert_eq!(command[command.len() - 2..], ["--pool-size=7", "--resolve-commits=false"]);

    let mut updated = accepted("");
    updated.choices.agent_image.clone_from(&next.agent_image);
    let memory = running.template_memory().to_data();
    let mut rolling = ObservedObjects { templates: None, ..running.clone() };
    updated.choices.former_agent_revision = Some(AgentRevision::CURRENT);
    rolling.templates = Some(config_map::templates(&updated, memory));
    assert_eq!(template(PROXY, &rolling, &next), before, "members still try the new image");
    let done = with_data(rolled_out(&updated));
    assert_eq!(
        template(PROXY, &done, &next).spec.unwrap().containers[0].image,
        Some(next.agent_image.clone())
    );
}

#[test]
fn disposable_tables_add_only_a_variable_that_the_kubelet_leaves_alone() {
    let running = with_data(rolled_out(&accepted("")));
    let template = |spec: &str| deployment(spec, &running, &defaults()).unwrap().spec.template;
    assert_eq!(template("  proxy: {disposableTables: []}"), template(PROXY));

    let tables = json!([{"database": "a.b", "schema": "$(MATRIARCH_POD)", "table": "Größe, \"$$\""}]);
    let spec = format!("  proxy: {{disposableTables: {tables}}}");
    let mut named = template(&spec);
    let variable = named.spec.as_mut().unwrap().containers[0].env.as_mut().unwrap().pop().unwrap();
    assert_eq!(named, template(PROXY));
    assert_eq!(variable.name, "MATRIARCH_DISPOSABLE_TABLES");
    let value = variable.value.unwrap();
    assert!(!value.contains('$'), "{value}");
    assert_eq!(value.parse::<Value>().unwrap(), tables);
    assert_eq!(default_template(&accepted(&spec)), default_template(&accepted("")));
}

#[test]
fn k12_pools_come_and_go_without_replacing_proxies() {
    const WITH_POOL: &str = "  proxy: {}\n  pools: [{name: rep, role: reporting, instances: 0}]";
    for (from, to) in [(PROXY, WITH_POOL), (WITH_POOL, PROXY), (WITH_POOL, WITH_POOL)] {
        let mut running = with_data(rolled_out(&accepted("")));
        let before = deployment(from, &running, &defaults()).unwrap();
        running.proxy.as_mut().unwrap().deployment = Some(before.clone());
        assert_eq!(deployment(to, &running, &defaults()).unwrap().spec.template, before.spec.template);
    }
}

#[test]
fn the_proxy_changes_no_member() {
    assert_eq!(default_template(&accepted(PROXY)), default_template(&accepted("")));
}

#[test]
fn a_name_or_port_that_is_in_use_is_refused_only_with_a_proxy() {
    for (spec, words) in [
        ("  services: {write: {name: pg-pgproxy}}", "pg-pgproxy would be two Services"),
        ("  services: {read: {name: pg-pgproxy-read}}", "pg-pgproxy-read would be two Services"),
        (
            "  podTemplate: {spec: {containers: [{name: web, ports: [{containerPort: 8011}]}]}}",
            "the container web",
        ),
    ] {
        validated(&with_spec(spec)).unwrap();
        let refusal = validated(&with_spec(&format!("{PROXY}{spec}"))).unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn a_draining_proxy_gives_up_a_name_that_the_write_service_takes() {
    let draining =
        ObservedProxy { deployment: deployment(PROXY, &nothing(), &defaults()), ..ObservedProxy::default() };
    let objects = ObservedObjects { proxy: Some(draining), ..nothing() };
    for (spec, has_proxy) in [("", true), ("  services: {write: {name: pg-pgproxy}}", false)] {
        let observed = observed_at(Timestamp::now(), &with_spec(spec), &objects);
        assert_eq!(validate(&observed, &defaults()).cluster.unwrap().has_proxy, has_proxy);
    }
}

#[test]
fn only_proxies_reach_their_port() {
    let policy = network_policy::build(&accepted(PROXY), &OperatorPods::default());
    let rules = serde_json::to_value(policy.spec.unwrap().ingress).unwrap();
    let sources = |number: u64| -> Vec<Value> {
        let covers = |port: &Value| {
            let first = port["port"].as_u64().unwrap_or_default();
            (first..=port["endPort"].as_u64().unwrap_or(first)).contains(&number)
        };
        let rules = rules.as_array().unwrap().iter();
        rules
            .filter(|rule| rule["ports"].as_array().unwrap().iter().any(covers))
            .map(|it| it["from"].clone())
            .collect()
    };
    assert_eq!(
        sources(8011),
        [json!(
            ["matriarch.dev/proxy", "matriarch.dev/proxy-sidecar"]
                .map(|key| json!({"podSelector": {"matchLabels": {key: "pg"}}}))
        )]
    );
    for open in [5432, 8010, 8012] {
        assert!(sources(open).contains(&Value::Null), "{open}");
    }
    assert!(!sources(8009).iter().any(|from| from.is_null() || from.to_string().contains("proxy")));
}

#[test]
fn the_ordinary_keys_move_to_a_default_proxy_once_it_serves() {
    let (plain, beside) = (accepted(""), accepted(PROXY));
    let default = accepted("  proxy: {default: true, holdTimeout: 9500ms}");
    let key = |secret: &Secret, key| text(secret, key).unwrap_or_default();
    let routed = ObservedProxy { routed: ["u".to_owned()].into(), ..ObservedProxy::default() };
    let direct = secrets::app(&plain, None, "password", "CA", None);
    let both = secrets::app(&beside, Some(&direct), "password", "CA", Some(&routed));
    assert_eq!(key(&both, "libpq-uri"), key(&direct, "libpq-uri"));
    assert!(key(&both, "proxy-libpq-uri").contains(
        "@pg-pgproxy.shop.svc:5432/app?sslmode=require&channel_binding=require&connect_timeout=32&"
    ));
    assert!(key(&both, "proxy-read-uri").contains("@pg-pgproxy-read.shop.svc:5432/app"));
    let alone = secrets::app(&accepted("  proxy: {}\n  instances: 1"), None, "password", "CA", None);
    assert_eq!(key(&alone, "proxy-read-host"), "pg-pgproxy.shop.svc", "there is no standby");

    assert!(!secrets::names_proxy(&secrets::app(&default, Some(&direct), "password", "CA", None)));
    assert!(
        secrets::names_proxy(&secrets::app(&default, None, "password", "CA", None)),
        "nobody uses a new Secret yet"
    );
    let moved = secrets::app(&default, Some(&direct), "password", "CA", Some(&routed));
    for (ordinary, of_proxy) in
        [("PGHOST", "proxy-host"), ("DATABASE_URL", "proxy-uri"), ("jdbc-url", "proxy-jdbc-uri")]
    {
        assert!(
            key(&moved, ordinary) == key(&moved, of_proxy) && key(&moved, of_proxy).contains("pg-pgproxy")
        );
    }
    assert_eq!(key(&moved, "PGCONNECT_TIMEOUT"), "15");
    assert_eq!(
        secrets::app(&default, Some(&moved), "password", "CA", None).data,
        moved.data,
        "an outage moves nothing"
    );
    assert_eq!(secrets::app(&plain, Some(&moved), "password", "CA", Some(&routed)).data, direct.data);

    // The Secret of a PostgresRole is made from this one.
    let address = ClusterAddress::from_app_secret(&moved, &default.spec).unwrap();
    let login = Login { user: "app", password: &key(&moved, "password"), database: "app" };
    assert_eq!(Some(login.entries(&address)), moved.data);
}

#[test]
fn the_proxy_shows_its_own_name_or_the_user_s_certificate() {
    let now = Timestamp::now();
    let own = desired(&with_spec(PROXY), &nothing(), &defaults()).certificates.proxy.unwrap().server;
    let [certificate, key, roots] = ["tls.crt", "tls.key", "ca.crt"].map(|key| text(&own, key).unwrap());
    assert_eq!(pki::verify_foreign_certificate(&certificate, &key, &roots, now).unwrap(), "pg-pgproxy");

    let authority = Authority::create("a", now).unwrap();
    let issued = authority.issue(&Leaf::server(vec!["db.example.test".to_owned()]), now).unwrap();
    let data = [
        ("tls.crt", issued.certificate_pem()),
        ("tls.key", issued.key_pem()),
        ("ca.crt", authority.certificate_pem()),
    ];
    let mine =
        Secret { data: Some(bytes(data.map(|(name, pem)| (name, pem.to_owned())))), ..Secret::default() };
    let objects = ObservedObjects { named_secrets: [("mine".to_owned(), mine)].into(), ..nothing() };
    let cluster = with_spec(&format!("{PROXY}  tls: {{secret: {{name: mine}}}}"));
    let made = desired(&cluster, &objects, &defaults()).certificates.proxy.unwrap();
    assert_eq!(text(&made.server, "tls.crt").unwrap(), issued.certificate_pem());
    let trusts = |key| text(&made.client, key).unwrap().contains(authority.certificate_pem());
    assert!(trusts("postgres-ca.crt") && !trusts("ca.crt"), "that authority vouches for no agent");
    assert_eq!(text(&made.sidecar, "postgres-ca.crt"), text(&made.client, "postgres-ca.crt"));
}

#[test]
fn the_condition_says_what_is_missing() {
    let with = |spec: &str, pod: Value, status: Value| {
        let metadata = json!({"name": "p", "uid": "u", "creationTimestamp": CREATED});
        let pods = vec![parse(json!({"metadata": metadata, "status": pod}))];
        let deployment =
            deployment(PROXY, &nothing(), &defaults()).map(|it| Deployment { status: parse(status), ..it });
        let proxy =
            Some(ObservedProxy { deployment, pods, routed: ["u".to_owned()].into(), is_name_taken: false });
        condition(spec, &ObservedObjects { proxy, ..with_data(rolled_out(&accepted(""))) })
    };
    let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    let unplaced = json!({"phase": "Pending",
        "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}]});
    let quota =
        json!({"conditions": [{"type": "ReplicaFailure", "status": "True", "message": "exceeded quota"}]});
    for (spec, pod, status, begins, words) in [
        ("  proxy: {replicas: 1}", &ready, &Value::Null, "True Serving", "1 of 1"),
        (PROXY, &ready, &Value::Null, "False NoMaster", "1 of 2"),
        (PROXY, &ready, &quota, "False ProxiesMissing", "exceeded quota"),
        (PROXY, &unplaced, &Value::Null, "False ProxiesMissing", "waits for a node: 0/3 nodes"),
        ("  proxy: {}\n  paused: true", &ready, &Value::Null, "False Paused", "1 of 2"),
        ("  proxy: {}\n  instances: 0", &ready, &Value::Null, "False Stopped", "no proxy"),
        ("", &ready, &Value::Null, "False Draining", "five minutes"),
    ] {
        let found = with(spec, pod.clone(), status.clone());
        assert!(found.starts_with(begins) && found.contains(words), "{spec}: {found}");
    }
    assert_eq!(condition("", &with_data(rolled_out(&accepted("")))), "");
}
