//! Tests the roles and databases that PostgresRoles and PostgresDatabases request. The leader must create
//! them and report them in the status, and they must survive a failover.
//!
//! The operator lists the requested objects in a Secret. The test fails if a leader never reads that Secret,
//! if a leader does not report the objects, or if the next leader creates a role again.

pub(crate) mod drops;
pub(crate) mod logins;
pub(crate) mod logs;
pub(crate) mod neighbours;

use api::databases::{
    Extension, FIRST_FORMAT, FORMAT, Mark, Namespaces, WantedDatabase, WantedObjects, WantedPassword,
    WantedRole,
};
use api::names;
use postgres::Session;
use postgres::catalog::scram::Verifier;
use serde_json::{Value, json};

use crate::objects::{self, CLUSTER};
use crate::test_cluster::{TestCluster, until};

const OPTIONS: &str = "SELECT concat_ws(' ', getdatabaseencoding(), rolcreatedb, rolconnlimit, rolconfig, setconfig, extversion)
                         FROM pg_roles, pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, pg_extension
                        WHERE rolname = 'shop' AND datname = 'shop' AND extname = 'hstore'";

pub(crate) async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.start_both().await?;

    let database = WantedDatabase {
        mark: mark("d"),
        name: "shop".to_owned(),
        owner: "shop".to_owned(),
        owner_uid: Some("r".to_owned()),
        encoding: Some("LATIN1".to_owned()),
        locale: Some("C".to_owned()),
        parameters: [("TimeZone".to_owned(), "Asia/Tokyo".into())].into(),
        extensions: vec![Extension {
            name: "hstore".to_owned(),
            schema: None,
            version: Some("1.7".to_owned()),
        }],
        ..WantedDatabase::default()
    };
    let mut wanted = WantedObjects {
        report_extensions: true,
        format: FIRST_FORMAT,
        roles: vec![role("r", "shop")],
        databases: vec![database],
        ..WantedObjects::default()
    };
    request_objects(cluster, &wanted, "first");
    let made = json!([{"uid": "d", "digest": "1"}, {"uid": "r", "digest": "1"}]);
    until("the report", || reports(cluster, "pg-0", &made)).await?;
    let session =
        Session::open_database(&cluster.member("pg-0").layout, "shop", objects::LONG_TIMEOUT).await?;
    let options: String = session.value("read the options", OPTIONS, &[]).await?;
    anyhow::ensure!(
        options == "LATIN1 t 5 {work_mem=1MB} {TimeZone=Asia/Tokyo} 1.7",
        "the options are {options}"
    );
    // Once this synchronous commit returns, the standby also has all earlier commits of the leader.
    session.batch("as a user", "SET synchronous_commit = on; ALTER ROLE shop PASSWORD NULL").await?;
    drop(session);

    cluster.member("pg-0").kill();
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    let kept = json!([{"uid": "d", "digest": "1"}, {"uid": "r", "digest": "1", "otherPassword": true}]);
    until("the new leader's report", || reports(cluster, "pg-1", &kept)).await?;

    // A second PostgresRole requests the role `app`, which exists already. The leader must refuse that
    // request and still apply the other objects.
    wanted.roles.push(role("other", "app"));
    request_objects(cluster, &wanted, "second");
    until("the refusal", || match reported(cluster, "pg-1")? {
        Value::Array(all) if all.len() == 3 && all[1]["error"].to_string().contains("exists already") => {
            Ok(())
        }
        other => Err(other.to_string()),
    })
    .await?;

    // Once the list has namespaces, the role `shop` goes to a new resource of its namespace. That works even if
    // the old resource was only named in `of_resources`, as it is while the operator refuses it.
    let of_resources = [("r", "team"), ("r2", "team"), ("d", "team"), ("other", "rival")];
    wanted.format = FORMAT;
    wanted.namespaces = Some(Namespaces {
        allowances: [].into(),
        cluster: "databases".to_owned(),
        allowed: ["team", "rival"].map(str::to_owned).into(),
        of_resources: of_resources.map(|(uid, place)| (uid.to_owned(), place.to_owned())).into(),
        incomplete: false,
        incomplete_in: [].into(),
    });
    wanted.roles = vec![role("other", "shop"), role("r2", "shop")];
    wanted.databases.clear();
    request_objects(cluster, &wanted, "third");
    until("the takeover", || match reported(cluster, "pg-1")? {
        Value::Array(all)
            if all.len() == 2
                && all[0]["error"].to_string().contains("the namespace team")
                && all[1] == json!({"uid": "r2", "digest": "1"}) =>
        {
            Ok(())
        }
        other => Err(other.to_string()),
    })
    .await?;
    refuse_and_remove_role(cluster, wanted).await?;
    let log = cluster.member("pg-1").log(true);
    anyhow::ensure!(!log.contains("SCRAM"), "a verifier is in the log");
    Ok(())
}

/// An edit that the operator refuses takes `CREATEDB` away. Then the list is gone, which closes no role.
async fn refuse_and_remove_role(cluster: &TestCluster, mut wanted: WantedObjects) -> anyhow::Result<()> {
    const ATTRIBUTES: &str =
        "SELECT concat_ws(' ', rolcreatedb, rolconnlimit) FROM pg_roles WHERE rolname = 'shop'";
    wanted.roles =
        vec![WantedRole { mark: Mark { digest: "2".to_owned(), ..mark("r2") }, ..role("r2", "shop") }];
    wanted.generations = [("r2".to_owned(), 1)].into();
    request_objects(cluster, &wanted, "fourth");
    until("the first generation", || reports(cluster, "pg-1", &json!([{"uid": "r2", "digest": "2"}])))
        .await?;
    wanted.roles.clear();
    wanted.refused_roles = vec![WantedRole { createdb: false, connection_limit: None, ..role("r2", "shop") }];
    wanted.generations = [("r2".to_owned(), 2)].into();
    request_objects(cluster, &wanted, "fifth");
    until("the refused edit", || reports(cluster, "pg-1", &json!([{"uid": "r2", "digest": "1"}]))).await?;
    let session = Session::open(&cluster.member("pg-1").layout, objects::LONG_TIMEOUT).await?;
    let attributes: String = session.value("read the attributes", ATTRIBUTES, &[]).await?;
    anyhow::ensure!(attributes == "f 5", "the attributes are {attributes}");
    let listed = || cluster.status_from("pg-1").map(|status| status["rolesWithoutResource"].clone());
    anyhow::ensure!(listed() == Ok(Value::Null), "a refused resource still declares its role");

    let mut map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
    map["data"].as_object_mut().unwrap().remove(names::DATABASES_KEY);
    cluster.api.put("configmaps", map);
    until("the role is listed", || match listed()? {
        roles if roles == json!(["shop"]) => Ok(()),
        other => Err(other.to_string()),
    })
    .await
}

pub(crate) fn mark(uid: &str) -> Mark {
    Mark { uid: uid.to_owned(), digest: "1".to_owned(), ..Mark::default() }
}

pub(crate) fn role(uid: &str, name: &str) -> WantedRole {
    let verifier = Verifier::new("secret").as_str().to_owned();
    WantedRole {
        mark: mark(uid),
        name: name.to_owned(),
        login: true,
        password: Some(WantedPassword { verifier, generated: true }),
        createdb: true,
        connection_limit: Some(5),
        parameters: [("work_mem".to_owned(), "1MB".into())].into(),
        ..WantedRole::default()
    }
}

/// Writes `wanted` to the Secret, and then `version` to the settings ConfigMap, as the operator does.
pub(crate) fn request_objects(cluster: &TestCluster, wanted: &WantedObjects, version: &str) {
    objects::put_databases_secret(&cluster.api, &serde_json::to_string(wanted).unwrap());
    let mut map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
    map["data"][names::DATABASES_KEY] = version.into();
    cluster.api.put("configmaps", map);
}

pub(crate) fn reports(cluster: &TestCluster, leader: &str, wanted: &Value) -> Result<(), String> {
    let reported = reported(cluster, leader)?;
    if reported == *wanted { Ok(()) } else { Err(reported.to_string()) }
}

fn reported(cluster: &TestCluster, leader: &str) -> Result<Value, String> {
    Ok(cluster.status_from(leader)?["databases"].clone())
}
