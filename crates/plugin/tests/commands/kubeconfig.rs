//! Runs the plugin with various kubeconfigs against a mock of the API server on the loopback.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};

const SECRET: &str = "s3cr3t";
const LOGGED_IN: &str = "there is no PostgresCluster in the namespace shop";

/// Lists no clusters to a client with the token, and refuses all else, including a request to act as a proxy.
fn start_mock() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|it| !it.is_empty()).collect();
            let code = if head.contains(&format!("authorization: Bearer {SECRET}")) { 200 } else { 401 };
            write!(stream, "HTTP/1.0 {code} X\r\n\r\n{}", json!({"metadata": {}, "items": []})).ok();
        }
    });
    address
}

fn kubeconfig(user: &Value) -> Value {
    json!({"current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a", "namespace": "shop"}}],
        "clusters": [{"name": "a", "cluster": {"server": start_mock()}}],
        "users": [{"name": "a", "user": user}]})
}

fn with_program(script: &str) -> Value {
    kubeconfig(&json!({"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "/bin/sh",
        "args": ["-c", script, SECRET], "env": [{"name": "KEY", "value": SECRET}]}}))
}

fn print_token(token: &str, year: u32) -> String {
    format!(
        r#"printf '{{"status": {{"token": "%s", "expirationTimestamp": "{year}-01-01T00:00:00Z"}}}}' {token}"#
    )
}

/// Returns all that the plugin has printed, which must contain `expected` and not the secret.
fn expect_output(kubeconfig: &Value, variables: &[(&str, &str)], expected: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("config"), serde_yaml::to_string(kubeconfig).unwrap()).unwrap();
    fs::write(directory.path().join("blank"), "current-context: ''").unwrap();
    let mut plugin = Command::new(env!("CARGO_BIN_EXE_kubectl-matriarch"));
    plugin.current_dir(&directory).env_clear().env("HOME", directory.path()).env("KUBECONFIG", "config");
    let output = plugin.envs(variables.iter().copied()).arg("status").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains(expected) && !text.contains(SECRET), "{text}");
    text
}

#[test]
fn a_failing_program_is_named_without_its_arguments_variables_and_output() {
    let at_renewal = format!("[ -e ran ] && exit 3; : > ran; {}", print_token("$KEY", 2000));
    for script in ["echo $KEY; exit 3", &at_renewal] {
        expect_output(&with_program(script), &[], "/bin/sh has failed (exit status: 3)");
    }
    expect_output(&with_program("echo $KEY"), &[], "no valid ExecCredential");
}

#[test]
fn a_program_runs_once_and_again_when_its_token_has_expired() {
    let (expired, valid) = (print_token("old", 2000), print_token("$KEY", 2999));
    let renewing = format!("if [ -e ran ]; then {valid}; else : > ran; {expired}; fi");
    for (script, runs) in [(valid, 1), (renewing, 2)] {
        let text = expect_output(&with_program(&format!("echo started >&2; {script}")), &[], LOGGED_IN);
        assert_eq!(text.matches("started").count(), runs);
    }
}

#[test]
fn a_mistake_in_the_kubeconfig_is_not_quoted() {
    let gcp = json!({"name": "gcp", "config": {"cmd-path": "/bin/false", "cmd-args": SECRET}});
    for (user, expected) in [
        (json!({"token": [SECRET]}), "malformed near line"),
        (json!({"tokenFile": SECRET}), "tokenFile"),
        (json!({"client-key": SECRET}), "client key"),
        (json!({"auth-provider": gcp}), "auth-provider gcp"),
    ] {
        expect_output(&kubeconfig(&user), &[], expected);
    }
    let mut config = kubeconfig(&json!({}));
    config["clusters"][0]["cluster"]["proxy-url"] =
        json!(start_mock().replace("http://", &format!("ftp://me:{SECRET}@")));
    expect_output(&config, &[], "proxy-url");
}

#[test]
fn missing_and_blank_files_in_the_list_are_skipped() {
    let config = kubeconfig(&json!({"token": SECRET}));
    expect_output(&config, &[("KUBECONFIG", "missing::blank:config")], LOGGED_IN);
    expect_output(&config, &[("KUBECONFIG", "missing")], "there is no kubeconfig");
}

#[test]
fn a_server_on_the_loopback_is_reached_without_the_proxy() {
    let (config, proxy) = (kubeconfig(&json!({"token": SECRET})), start_mock());
    for exempt in ["", "example.test,"] {
        expect_output(
            &config,
            &[("HTTP_PROXY", &proxy), ("HTTPS_PROXY", &proxy), ("NO_PROXY", exempt)],
            LOGGED_IN,
        );
    }
}
