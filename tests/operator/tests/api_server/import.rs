//! The life of `bootstrap.import`, with a member whose reports the test writes.
//!
//! Fails if the API server admits a typing mistake, if members may read the source's Secrets once there is
//! data, if a retry waits for a leader, or if an edit after the import replaces a pod.

use api::requests::{Request as _, RequestState, Restart};
use serde_json::{Value, json};

use crate::adoption::wait_for_warning;
use crate::corrections::member_settings;
use crate::fake_agents::FakeAgents;
use crate::fixtures::{assert_refused, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

fn import(fields: &Value) -> Value {
    json!({"bootstrap": {"import": fields}})
}

async fn check_refusals(world: &OperatorWorld) {
    for host in
        ["postgres://old/shop", "old:5432", "10.0.0.1:5432", "[fd00::1]", "a,b", "/run", "me@old", "old "]
    {
        assert_refused(world, import(&json!({"host": host})), "one host name").await;
    }
    for (databases, words) in [
        (json!([{"name": "app"}, {"name": "postgres"}]), "another name, for example"),
        (json!([{"name": "app"}, {"name": "b", "as": "template1"}]), "another name, for example"),
        (json!([{"name": "app"}, {"name": "app"}]), "listed twice"),
        (json!([{"name": "app"}, {"name": "b", "as": "app"}]), "the same name"),
        (json!([{"name": "app", "as": "b"}]), "none becomes bootstrap.init.database"),
    ] {
        assert_refused(world, import(&json!({"databases": databases})), words).await;
    }
    for (bootstrap, words) in [
        (json!({"import": {"sslMode": "disable"}}), "has no effect"),
        (json!({"import": {"sslMode": "verify-ca", "tlsSecret": null}}), "verify-ca needs"),
        (json!({"init": {"database": "postgres"}}), "cannot fill"),
        (json!({"restore": {"cluster": "other"}}), "optional: true"),
    ] {
        assert_refused(world, json!({"bootstrap": bootstrap}), words).await;
    }
}

async fn wait_for_right_to_secrets(world: &OperatorWorld, is_wanted: bool) {
    let member = world.as_account(&api::names::member_role("pg")).await;
    for name in ["old-login", "old-tls"] {
        wait::until(&format!("the right to read {name} is {is_wanted}"), async || {
            let read = member.dynamic(&world::SECRET).get_opt(name).await;
            if read.is_ok() == is_wanted { Ok(()) } else { Err(read.err()) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn long_an_import_is_corrected_retried_and_removed() {
    let world = OperatorWorld::new("import").await;
    let _operator = TestOperator::start(&world).await;
    let mut spec = spec_with_instances(1);
    spec["bootstrap"] = json!({"import": {"host": "fd00::1", "user": "shop", "tlsSecret": "old-tls",
        "passwordSecret": {"name": "old-login", "key": "password"}}});
    world.create("pg", spec).await;
    check_refusals(&world).await;
    world
        .edit("pg", import(&json!({"host": "old.test", "databases": [{"name": "postgres", "as": "app"}]})))
        .await;
    wait_for_right_to_secrets(&world, true).await;
    world.wait_for_object(&world::POD, "pg-0").await;

    let report = async |import: Value| {
        world.merge_status(&world::CLUSTER, "pg", &json!({"import": import})).await.unwrap();
    };
    let obstacles: api::ShortList<2048> = (0..99).map(|_| "ä\n".repeat(2000)).collect();
    report(json!({"phase": "GivenUp", "member": "pg-0", "observedGeneration": 2, "obstacles": obstacles}))
        .await;
    world.wait_for_condition("pg", "Stalled", "True", &["kubectl matriarch restart pg"]).await;
    world.merge(&world::CLUSTER, "pg", &Restart("now".to_owned()).patch()).await;
    wait::until("the end of the restart", async || {
        let state = Restart::status(&world.cluster("pg").await).map(|it| it.state);
        if state == Some(RequestState::Done) { Ok(()) } else { Err(state) }
    })
    .await;
    let settings = member_settings(&world).await.unwrap();
    assert_eq!([settings.import.unwrap().host, settings.restarted_at.unwrap()], ["old.test", "now"]);

    let source = json!({"host": "old.test", "port": 5432, "databases": {"app": "postgres"}});
    let summary = json!({"source": source, "changedTables": ["app.public.orders"]});
    report(json!({"phase": "Done", "obstacles": null, "report": summary})).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.wait_until_healthy("pg").await;
    world.wait_for_condition("pg", "ImportSourceChanged", "True", &["app.public.orders"]).await;
    assert_eq!(world.condition("pg", "ImportSkipped").await.0, "");
    wait_for_warning(&world, "SourceWritten").await;
    wait_for_right_to_secrets(&world, false).await;

    let pod = world.object_uid(&world::POD, "pg-0").await;
    world.edit("pg", import(&json!({"host": "other.test"}))).await;
    world.wait_for_condition("pg", "ImportSkipped", "True", &["ChangedLater"]).await;
    world.edit("pg", import(&Value::Null)).await;
    let status = world.wait_until_healthy("pg").await.status.unwrap();
    assert!(
        status.import.is_some()
            && !status.operator.conditions.iter().any(|it| it.type_.starts_with("Import"))
    );
    assert_eq!(world.object_uid(&world::POD, "pg-0").await, pod);
}
