//! Tests that the sidecar reports bad input clearly, and then either exits with an error or retries.

use std::net::TcpListener;

use crate::api::{ListenerMode, MockLeaseApi};
use crate::process::{Sidecar, until};

fn error_output(arguments: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let output =
        MockLeaseApi::default().listen().sidecar_command(directory.path(), arguments).output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn defect_14_invalid_options_exit_with_a_clear_error() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let text = error_output(&[&format!("--http={address}")]);
    assert!(text.contains(&format!("cannot listen on {address}")), "{text}");
    for ttl in ["0", "0s", "100ms"] {
        let text = error_output(&["--http=", &format!("--ttl={ttl}")]);
        assert!(text.contains("too short: one second is the least"), "{text}");
    }
    let long_id = format!("--id={}", "x".repeat(300));
    assert!(error_output(&["--http=", &long_id]).contains("300 bytes; 253 are the most"));
    assert!(error_output(&["--http=", "--label-pods=role=a,b"]).contains("POD_NAME"));
    assert!(error_output(&["--http=", "--ttl=soon"]).contains("no duration"));
}

#[test]
fn missing_credentials_are_reported_with_their_source() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_matriarch-elector"));
    command
        .args(["--election=web", "--http=", "--use-cluster-credentials"])
        .env_remove("KUBERNETES_SERVICE_HOST");
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && text.contains("no cluster"), "{text}");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_matriarch-elector"));
    command.args(["--election=web", "--http=", "--kubeconfig=/nowhere/kubeconfig"]);
    let text = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(text.contains("read the kubeconfig /nowhere/kubeconfig"), "{text}");
}

#[test]
fn a_missing_namespace_is_reported_and_retried() {
    let api = MockLeaseApi::default();
    let listener = api.listen();
    listener.set(ListenerMode::NoNamespace);
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=1s"]);
    until("the problem is reported", || {
        one.status()["problem"].to_string().contains("namespaces \\\"shop\\\" not found")
    });
    listener.set(ListenerMode::Up);
    one.until_leads();
    assert!(one.status()["problem"].is_null());
}
