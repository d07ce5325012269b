//! A pod template must not give access to the node, unless the Helm chart sets `podTemplate.allowHostAccess`.

use crate::common::{defaults, rolled_out, validated, with_spec};
use operator::{
    config::Defaults,
    dereference::objects::ObservedObjects,
    validate::{choices::EarlierChoices, validate_spec},
};

const ADVICE: &str =
    "remove it, or allow it to every cluster with the chart's value podTemplate.allowHostAccess: true";

/// Forbidden pod specs, each with the fields that the error message must name.
const POD: [(&str, &str); 8] = [
    ("hostNetwork: true", "spec.hostNetwork: true"),
    ("hostPID: true", "spec.hostPID: true"),
    ("hostIPC: true", "spec.hostIPC: true"),
    (
        "volumes: [{name: a, emptyDir: {}}, {name: b, hostPath: {path: /etc}}]",
        "spec.volumes[1].hostPath.path: /etc",
    ),
    (
        "securityContext: {sysctls: [{name: kernel.msgmax, value: '1'}]}",
        "spec.securityContext.sysctls[0].name: kernel.msgmax",
    ),
    ("hostNetwork: true, hostPID: true", "spec.hostNetwork: true, spec.hostPID: true"),
    (
        "hostIPC: true, initContainers: [{name: i, image: x, securityContext: {privileged: true}}]",
        "spec.hostIPC: true, spec.initContainers[0].securityContext.privileged: true",
    ),
    (
        "hostPID: true, containers: [{name: postgres, securityContext: {privileged: true, capabilities: {add: [BPF]}}}]",
        "spec.hostPID: true, spec.containers[0].securityContext.privileged: true, spec.containers[0].securityContext.capabilities.add[0]: BPF",
    ),
];

/// Forbidden fields that both a pod and a container have.
const BOTH: [(&str, &str); 6] = [
    (
        "securityContext: {seccompProfile: {type: Unconfined}}",
        "securityContext.seccompProfile.type: Unconfined",
    ),
    (
        "securityContext: {appArmorProfile: {type: Unconfined}}",
        "securityContext.appArmorProfile.type: Unconfined",
    ),
    ("securityContext: {seLinuxOptions: {type: spc_t}}", "securityContext.seLinuxOptions.type: spc_t"),
    ("securityContext: {seLinuxOptions: {user: u}}", "securityContext.seLinuxOptions.user: u"),
    ("securityContext: {seLinuxOptions: {role: r}}", "securityContext.seLinuxOptions.role: r"),
    (
        "securityContext: {windowsOptions: {hostProcess: true}}",
        "securityContext.windowsOptions.hostProcess: true",
    ),
];

const CONTAINER: [(&str, &str); 8] = [
    ("securityContext: {privileged: true}", "securityContext.privileged: true"),
    (
        "securityContext: {capabilities: {add: [CHOWN, SYS_ADMIN]}}",
        "securityContext.capabilities.add[1]: SYS_ADMIN",
    ),
    ("securityContext: {capabilities: {add: [ALL]}}", "securityContext.capabilities.add[0]: ALL"),
    ("securityContext: {procMount: Unmasked}", "securityContext.procMount: Unmasked"),
    ("ports: [{containerPort: 1}, {containerPort: 80, hostPort: 80}]", "ports[1].hostPort: 80"),
    (
        "livenessProbe: {httpGet: {port: 80, host: node.test}}, readinessProbe: {tcpSocket: {port: 80, host: node.test}}",
        "livenessProbe.httpGet.host: node.test",
    ),
    ("startupProbe: {tcpSocket: {port: 80, host: node.test}}", "startupProbe.tcpSocket.host: node.test"),
    (
        "lifecycle: {preStop: {httpGet: {port: 80, host: node.test}}}",
        "lifecycle.preStop.httpGet.host: node.test",
    ),
];

#[test]
fn each_field_that_reaches_the_node_is_refused_unless_the_chart_allows_it() {
    let allowed = Defaults { allow_host_access: true, ..defaults() };
    let pod = POD.map(|(written, expected)| (written.to_owned(), expected.to_owned()));
    let shared = BOTH.map(|(written, field)| (written.to_owned(), format!("spec.{field}")));
    let containers = ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|kind| {
        CONTAINER.into_iter().chain(BOTH).map(move |(written, expected)| {
            (format!("{kind}: [{{name: side, image: x, {written}}}]"), format!("spec.{kind}[0].{expected}"))
        })
    });
    for (written, expected) in pod.into_iter().chain(shared).chain(containers) {
        let cluster = with_spec(&format!("  podTemplate: {{spec: {{{written}}}}}"));
        let refusal = validated(&cluster).expect_err(&written).to_string();
        assert!(refusal.starts_with("podTemplate: a pod could reach its node with spec."), "{refusal}");
        assert!(refusal.contains(&expected) && refusal.ends_with(ADVICE), "{written}: {refusal}");
        validate_spec(&cluster, None, &allowed, &EarlierChoices::default())
            .unwrap_or_else(|error| panic!("{written}: {error}"));
    }
    let annotation = "container.apparmor.security.beta.kubernetes.io/side";
    let annotated = |profile: &str| {
        validated(&with_spec(&format!(
            "  podTemplate: {{metadata: {{annotations: {{{annotation}: {profile}}}}}}}"
        )))
    };
    let refusal = annotated("unconfined").unwrap_err().to_string();
    assert!(refusal.contains(&format!("metadata.annotations[{annotation}]: unconfined")), "{refusal}");
    annotated("runtime/default").unwrap();
    annotated("localhost/mine").unwrap();
}

#[test]
fn ordinary_side_cars_are_accepted() {
    let spec = "
  podTemplate:
    metadata: {annotations: {prometheus.io/scrape: 'true'}}
    spec:
      hostNetwork: false
      securityContext:
        sysctls: [{name: net.ipv4.tcp_keepalive_time, value: '60'}]
        seccompProfile: {type: Localhost, localhostProfile: mine.json}
        seLinuxOptions: {type: container_t, level: 's0:c1,c2'}
      volumes:
        - {name: scripts, configMap: {name: scripts}}
        - {name: cache, emptyDir: {}}
        - {name: kerberos, secret: {secretName: keytab}}
      initContainers:
        - {name: prepare, image: x, restartPolicy: Always, volumeMounts: [{name: cache, mountPath: /cache}]}
      containers:
        - name: postgres
          env: [{name: TZ, value: UTC}]
          volumeMounts: [{name: kerberos, mountPath: /kerberos}]
        - name: exporter
          image: exporter:1
          ports: [{name: exporter, containerPort: 9187}]
          readinessProbe: {httpGet: {path: /, port: exporter}}
          lifecycle: {preStop: {exec: {command: [sleep, '1']}}}
          securityContext:
            privileged: false
            procMount: Default
            appArmorProfile: {type: RuntimeDefault}
            capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
";
    validated(&with_spec(spec)).unwrap();
}

/// Whether the operator keeps the pod template that it has stored for rollbacks. `remembered` is that
/// template, and `running` is the one that the members use.
fn is_trusted(running: &str, remembered: &str) -> bool {
    let allowed = Defaults { allow_host_access: true, ..defaults() };
    let accepted =
        |spec| validate_spec(&with_spec(spec), None, &allowed, &EarlierChoices::default()).unwrap();
    let (running, remembered) = (accepted(running), accepted(remembered));
    let stateful_set = rolled_out(&running).stateful_set;
    let mut observed = ObservedObjects { stateful_set, ..rolled_out(&remembered) };
    observed.forget_untrusted_templates();
    observed.template_memory().last_good.is_some()
}

#[test]
fn a_remembered_template_reaches_the_node_no_further_than_the_members_do() {
    let network = "  podTemplate: {spec: {hostNetwork: true}}";
    let path = "  podTemplate: {spec: {volumes: [{name: v, hostPath: {path: /}}]}}";
    assert!(is_trusted("", ""));
    assert!(is_trusted(network, network), "running members go on");
    assert!(is_trusted(network, ""));
    assert!(!is_trusted("", path), "another user wrote it");
    assert!(!is_trusted(network, path));
}
