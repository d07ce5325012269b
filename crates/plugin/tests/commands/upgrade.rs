//! What `upgrade` writes, and when it writes nothing.

use serde_json::{Value, json};

use crate::mock::Mock;

fn at_step(step: &str) -> Value {
    json!({"from": 17, "to": 18, "step": step, "message": "why", "digest": "", "estimatedPauseMs": 8200,
        "pauseMs": 9100, "indexesToRebuild": ["app: names"]})
}

fn answering(steps: &[&str]) -> Mock {
    let mut mock = Mock { upgrades: steps.iter().copied().map(at_step).collect(), ..Mock::healthy() };
    mock.cluster["status"]["pinned"] = json!({"version": 17, "image": "pg:17", "agentImage": ""});
    mock
}

fn written(mock: &Mock, pointer: &str) -> Vec<Value> {
    mock.patches.lock().unwrap().iter().map(|it| it["spec"].pointer(pointer).unwrap().clone()).collect()
}

#[test]
fn an_upgrade_follows_its_check() {
    let mut mock = answering(&["Checked", "Done"]);
    mock.cluster["spec"]["proxy"] = json!({});
    let text = mock.expect(0, "upgrade --to 18 --max-pause 1m --yes", "pg runs PostgreSQL 18");
    for words in
        ["about 8.2 s", "holdTimeout to 70s", "cancel or finish", "paused for 9.1 s", "at once: app: names"]
    {
        assert!(text.contains(words), "{text}");
    }
    assert_eq!(written(&mock, "/update/major/checkOnly"), [true, false]);
    answering(&["Checked", "Failed"]).expect(1, "upgrade --to 18 --yes", "the upgrade: why");
}

#[test]
fn an_upgrade_that_is_blocked_or_unconfirmed_cannot_begin_later() {
    for (step, flags, code, words) in [
        ("Blocked", " --yes", 3, "Backup: make one"),
        ("Checked", " --check", 0, "can go to"),
        ("Checked", "", 1, "Only a restore undoes that"),
    ] {
        let mut mock = answering(&[step]);
        mock.cluster["spec"]["version"] = json!(18);
        mock.upgrades[0]["obstacles"] = json!([{"code": "Backup", "message": "make one"}]);
        mock.expect(code, &format!("upgrade --to 18{flags}"), words);
        assert_eq!(written(&mock, "/update/major/checkOnly"), [true]);
    }
}

#[test]
fn mistakes_and_repetitions_write_nothing() {
    let mut mock = answering(&[]);
    mock.expect(2, "upgrade", "--to");
    mock.expect(1, "upgrade --to 16 --yes", "name a higher version");
    mock.expect(0, "upgrade --to 17 --yes", "already");
    mock.expect(1, "upgrade --to 18 --check", "Even the check restarts");
    mock.expect(1, "upgrade --to 18 --no-wait", "pass --yes");
    mock.expect(1, "upgrade --cancel", "no upgrade");
    mock.cluster["spec"]["image"] = json!("own:17");
    mock.expect(1, "upgrade --to 18 --yes", "pass --image");
    mock.cluster["status"]["upgrade"] = at_step("Converting");
    mock.expect(0, "status", "Upgrade to 18: Converting: why");
    mock.expect(0, "upgrade --to 18 --no-wait", "requested");
    mock.expect(1, "upgrade --to 19 --yes", "being upgraded to 18");
    assert!(mock.patches.lock().unwrap().is_empty());
}

#[test]
fn a_cancellation_brings_the_former_image_back() {
    for (running, image) in [("own:17", json!("own:17")), ("pg:17", Value::Null)] {
        let mut mock = Mock { upgrades: vec![Value::Null], ..answering(&[]) };
        (mock.cluster["spec"]["version"], mock.cluster["spec"]["image"]) = (json!(18), json!("own:18"));
        mock.pods[0]["spec"] = json!({"containers": [{"name": "postgres", "image": running}]});
        mock.expect(0, "upgrade --cancel", "stays on PostgreSQL 17");
        assert_eq!(written(&mock, "/image"), [image]);
    }
}

#[test]
fn each_command_asks_for_another_attempt() {
    let mock = answering(&[]);
    let [first, second] = [0, 1].map(|index: usize| {
        mock.expect(0, "upgrade --to 18 --yes --no-wait", "requested");
        mock.patches.lock().unwrap()[index]["metadata"]["annotations"]["matriarch.dev/upgrade-attempt"]
            .clone()
    });
    assert_ne!(first, second);
}

#[test]
fn accepted_risks_are_tied_to_their_command() {
    let mock = answering(&[]);
    mock.expect(0, "upgrade --to 18 --yes --no-wait --trust-roles a,b", "requested");
    mock.expect(0, "upgrade --to 18 --yes --no-wait", "requested");
    assert_eq!(written(&mock, "/update/major/trustRoles"), [json!(["a", "b"]), json!([])]);
    assert_eq!(
        mock.patches.lock().unwrap()[0]["metadata"]["annotations"]["matriarch.dev/upgrade-generation"],
        "2"
    );
}

#[test]
fn emptied_and_unanalysed_tables_are_mentioned() {
    let mut mock = answering(&["Checked", "Done"]);
    mock.expect(1, "upgrade --to 18 --check", "empties unlogged tables");
    mock.upgrades[1]["failure"] = json!("app.public.people");
    mock.expect(0, "upgrade --to 18 --yes", "app.public.people");
}
