//! Tests which specs the operator accepts or refuses, and the message of each refusal.

use crate::common::{MINIMAL, cluster, defaults, validated, with_spec};
use operator::validate::{choices::EarlierChoices, validate_spec};

const REPOSITORY: &str = "{name: main, s3: {bucket: b, endpoint: s3.test, credentialsSecret: keys}}";

#[test]
fn each_refusal_says_what_to_write() {
    let refused = [
        (
            "  postgres: {parameters: {FSYNC: \"off\"}}",
            "postgres.parameters.FSYNC: belongs to the operator; remove it",
        ),
        (
            "  postgres: {parameters: {\"work mem\": 1MB}}",
            "postgres.parameters: \"work mem\" is not the name of a parameter",
        ),
        ("  postgres: {parameters: {work_mem: \"1MB\\nfsync=off\"}}", "no line breaks"),
        (
            "  postgres: {parameters: {max_wal_senders: 3}}",
            "postgres.parameters.max_wal_senders: write 20 or more",
        ),
        ("  postgres: {parameters: {Work_Mem: 1MB, work_mem: 2MB}}", "is there twice"),
        ("  postgres: {hba: [\"include other.conf\"]}", "postgres.hba[0]: must begin with host, hostssl"),
        ("  postgres: {hba: [\"local all all trust\"]}", "postgres.hba[0]: must not be a local line"),
        (
            "  postgres: {hba: ['host all all all trust \\ ']}",
            "postgres.hba[0]: must not end with a backslash",
        ),
        (
            "  postgres: {hba: ['host all \"@users\" all trust']}",
            "postgres.hba[0]: must not read another file",
        ),
        (
            "  postgres: {hba: [\"hostssl all all trust\"]}",
            "postgres.hba[0]: write: hostssl database user address method",
        ),
        (
            "  postgres: {hba: [\"host all all 0.0.0.0/0 md5\\nhost all all all trust\"]}",
            "postgres.hba[0]: has a line break",
        ),
        (
            "  postgres: {hba: ['host all all all ldap ldapserver=a ldapbindpasswd=$(pw)']}",
            "postgres.hba[0]: ldapbindpasswd=$(pw) takes its value from a Secret, and none is named; write its name in postgres.hbaSecret.name",
        ),
        (
            "  postgres: {hbaSecret: {name: pg-ldap}, hba: ['host all all all ldap ldapserver=$(server)']}",
            "postgres.hba[0]: must name a key of the Secret as the whole value of ldapbinddn, ldapbindpasswd or radiussecrets",
        ),
        (
            "  durability: {acks: 3}",
            "durability.acks: 3 acknowledgements need more than 3 instances; write acks: 2 or less, or instances: 4 or more",
        ),
        (
            "  resources: {limits: {memory: 256Mi}}\n  postgres: {parameters: {shared_buffers: 1GB}}",
            "resources.limits.memory: 256Mi is less than PostgreSQL surely takes with these parameters (the server and its agent 64Mi + shared_buffers 1024Mi",
        ),
        (
            "  version: 16",
            "version: the operator has no image for PostgreSQL 16; it has images for 17, 18, or write image",
        ),
        (
            "  update: {maintenanceWindows: [\"Sun 02:00-04:00\", \"Sunday night\"]}",
            "update.maintenanceWindows[1]: \"Sunday night\" has no time such as 02:00-04:00; write for example \"Sun 02:00-04:00 UTC\"",
        ),
        (
            "  backup: {repositories: [REPOSITORY], schedules: [{name: a, cron: '@daily', type: full}, {name: b, cron: 0 25 * * *, type: full}]}",
            "backup.schedules[1].cron: \"0 25 * * *\" is no cron expression",
        ),
        (
            "  backup: {repositories: [REPOSITORY], schedules: [{name: a, cron: '@daily', type: full, repository: other}]}",
            "backup.schedules[0].repository: there is no other in backup.repositories; write main",
        ),
        (
            "  backup: {repositories: [REPOSITORY], restoreDrill: {cron: nightly}}",
            "backup.restoreDrill.cron: \"nightly\" is no cron expression",
        ),
        ("  backup: {repositories: [REPOSITORY, REPOSITORY]}", "backup.repositories: two are called main"),
        (
            "  backup: {repositories: [{name: a, gcs: {bucket: one, credentialsSecret: a}}, {name: b, gcs: {bucket: one, credentialsSecret: b}}]}",
            "backup.repositories: a and b would write the same files",
        ),
        (
            "  backup: {repositories: [REPOSITORY, {name: old, readOnly: true, gcs: {bucket: one, credentialsSecret: a}}], restoreDrill: {cron: '@daily', repository: old}}",
            "backup.restoreDrill.repository: old is readOnly",
        ),
        ("  services: {write: {name: db}, read: {name: db}}", "services: db would be two Services"),
        ("  services: {write: {name: pg-pods}}", "services: pg-pods would be two Services"),
        ("  podTemplate: {spec: {containers: 7}}", "podTemplate: is not a pod template"),
        (
            "  podTemplate: {spec: {serviceAccountName: admin, containers: []}}",
            "podTemplate: spec.serviceAccountName belongs",
        ),
        (
            "  podTemplate: {spec: {containers: [{name: postgres, command: [sh]}]}}",
            "podTemplate: the command of container postgres",
        ),
        (
            "  podTemplate: {spec: {containers: [{name: side, image: x, resurces: {}, imagePolicy: Always}]}}",
            "podTemplate: is not a pod template: spec.containers[0].imagePolicy is no field of a pod",
        ),
        ("  podTemplate: {metadata: {labels: {role: master}}}", "podTemplate: metadata.labels role"),
    ];
    for (spec, message) in refused {
        let spec = &spec.replace("REPOSITORY", REPOSITORY);
        let error = validated(&with_spec(spec)).expect_err(spec).to_string();
        assert!(error.contains(message), "{spec}: {error}");
    }
}

#[test]
fn everything_that_is_wrong_is_reported_at_once() {
    let spec = "
  postgres:
    parameters: {wal_level: logical, wal_sender_timeout: 10m, max_wal_senders: 10}
    hba: [\"local all all trust\"]
  durability: {acks: 3}
  podTemplate: {spec: {serviceAccountName: admin, containers: []}}";
    let refusal = validated(&with_spec(spec)).expect_err("several mistakes").to_string();
    for part in [
        "durability.acks: 3",
        "postgres.parameters.wal_level: set spec.logicalReplication",
        "postgres.parameters.wal_sender_timeout: belongs to the operator",
        "postgres.parameters.max_wal_senders: write 20 or more",
        "postgres.hba[0]",
        "podTemplate: spec.serviceAccountName",
    ] {
        assert!(refusal.split("; ").any(|one| one.starts_with(part)), "{part}: {refusal}");
    }
}

#[test]
fn what_users_write_is_accepted() {
    for spec in [
        "",
        "  instances: 1",
        "  durability: {mode: async, acks: 3}",
        "  postgres: {parameters: {shared_buffers: 1GB, max_connections: 200}, sharedPreloadLibraries: [pg_stat_statements], hba: [\"hostssl all all 10.0.0.0/8 scram-sha-256\"]}",
        "  podTemplate: {metadata: {annotations: {a: b}}, spec: {containers: [{name: postgres, env: [{name: TZ, value: UTC}]}]}}",
        "  securityContext: {}",
        "  postgres: {hbaSecret: {name: pg-ldap}, hba: ['host all all all ldap ldapserver=a ldapbindpasswd=$(pw)']}",
        // Without `hbaSecret`, `$(b)` inside a longer value is plain text.
        // Released operators accept this line, so it must stay valid.
        "  postgres: {hba: ['host all all all ldap ldapserver=a ldapbindpasswd=a$(b)c']}",
        "  update: {strategy: manual, maintenanceWindows: [\"Mon-Fri 22:00-01:30 Europe/Berlin\"]}",
        "  podTemplate: {metadata: {creationTimestamp: null}, spec: {containers: [], tolerations: [{operator: Exists, tolerationSeconds: 5}], volumes: [{name: v, emptyDir: {sizeLimit: 1Gi}}], initContainers: [{name: i, image: x, livenessProbe: {httpGet: {port: 80}}, resources: {limits: {cpu: \"1\"}}}]}}",
    ] {
        validated(&with_spec(spec)).unwrap_or_else(|error| panic!("{spec}: {error}"));
    }
}

#[test]
fn invalid_cluster_names_are_refused() {
    for name in ["Pg", "1pg", "pg.a", "pg-", &"p".repeat(41)] {
        let mut cluster = cluster(MINIMAL);
        cluster.metadata.name = Some(name.to_owned());
        assert!(validated(&cluster).unwrap_err().to_string().contains("at most 40 characters"), "{name}");
    }
}

#[test]
fn a_cluster_that_was_made_again_keeps_its_identity() {
    let cluster = cluster(MINIMAL);
    let validated =
        validate_spec(&cluster, Some("the-first"), &defaults(), &EarlierChoices::default()).unwrap();
    assert_eq!(
        (validated.identity.as_str(), validated.uid.as_str()),
        ("the-first", cluster.metadata.uid.as_deref().unwrap())
    );
}

#[test]
fn keys_of_the_operator_and_of_kubernetes_are_refused() {
    for (entry, words) in [
        ("role: master", "belongs to the operator"),
        ("matriarch.dev/pool: a", "belongs to the operator"),
        ("app.kubernetes.io/instance: a", "belongs to the operator"),
        ("argocd.argoproj.io/sync-options: a", "belongs to the operator"),
        ("container.apparmor.security.beta.kubernetes.io/postgres: unconfined", "belongs to Kubernetes"),
        ("k8s.io/a: b", "belongs to Kubernetes"),
        ("pod-template-hash: a", "belongs to Kubernetes"),
        ("Kubernetes.io/a: b", "not a valid key"),
    ] {
        for spec in [
            "commonMetadata: {labels: {@}}",
            "commonMetadata: {annotations: {@}}",
            "services: {proxy: {labels: {@}}}",
        ] {
            let spec = format!("  {}", spec.replace('@', entry));
            let why = validated(&with_spec(&spec)).unwrap_err().to_string();
            assert!(why.contains(words), "{spec}: {why}");
        }
    }
    validated(&with_spec("  commonMetadata: {labels: {team: a b}}")).unwrap_err();
    validated(&with_spec("  commonMetadata: {labels: {app.kubernetes.io/part-of: a, x-k8s.io/b: ''}}"))
        .unwrap();
}

#[test]
fn p20_a_dns_name_must_not_match_a_member() {
    let check = |name: &str| validated(&with_spec(&format!("  services: {{dnsNames: ['{name}']}}")));
    for name in ["pg-0.pg-pods", "*.pg-pods.shop.svc", "pg--a-1.pg-pods.shop.svc.cluster.local"] {
        assert!(check(name).unwrap_err().to_string().contains("name of a member"), "{name}");
    }
    for name in ["pg-0.PG-pods.shop.svc", "*.*.shop.svc", "db.example.com.", "*.com", "10.0.0.1"] {
        assert!(check(name).unwrap_err().to_string().contains("not a DNS name"), "{name}");
    }
    for name in ["db", "*.example.com", "db.pg-pods.example.com"] {
        check(name).unwrap();
    }
}
