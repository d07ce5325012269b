//! Tests that no password of the original logs in to a restored cluster, also in its first moments.

use std::time::Duration;

use anyhow::{Result, bail};
use api::databases::WantedPassword;
use postgres::catalog::scram::Verifier;
use serde_json::json;

use super::chain::Recreated;
use super::fixture::BackedUpCluster;
use crate::databases::logins::{list_of, login};
use crate::databases::{mark, reports, request_objects};
use crate::objects::put_app_secret;
use crate::test_cluster::until;

pub(super) async fn original_passwords_are_refused(cluster: &BackedUpCluster) -> Result<()> {
    let recreated = Recreated::prepare(cluster).await?;
    let access = json!({"hba": ["hostnossl all all 127.0.0.0/8 scram-sha-256"]});
    cluster.change_settings(&json!({"postgres": access}));
    request_objects(cluster, &list_of(&["a", "b"]), "original");
    recreated.live("0").await?;
    let made = json!(["a", "b"].map(|uid| json!({"uid": uid, "digest": "1"})));
    until("the roles", || reports(cluster, "pg-0", &made)).await?;
    let originals = ["a", "b", "app"].map(|role| (role, "secret"));
    for original in originals {
        login(cluster, "pg-0", original, "postgres").await?;
    }
    cluster.archive_all("pg-0").await?;

    recreated.lose("copy")?;
    put_app_secret(&cluster.api, "of the copy");
    let mut wanted = list_of(&["a"]);
    wanted.namespaces.get_or_insert_default().of_resources = [("new".to_owned(), "a".to_owned())].into();
    (wanted.roles[0].mark, wanted.roles[0].password) = (mark("new"), None);
    request_objects(cluster, &wanted, "without a password");
    let restore = async {
        cluster.member("pg-0").start();
        until("the new resource", || reports(cluster, "pg-0", &json!([{"uid": "new", "digest": "1"}])))
            .await?;
        let verifier = Verifier::new("of the copy").as_str().to_owned();
        wanted.roles[0].password = Some(WantedPassword { verifier, generated: true });
        "2".clone_into(&mut wanted.roles[0].mark.digest);
        request_objects(cluster, &wanted, "with a password");
        until("its password", || reports(cluster, "pg-0", &json!([{"uid": "new", "digest": "2"}]))).await?;
        for role in ["a", "app"] {
            login(cluster, "pg-0", (role, "of the copy"), "postgres").await?;
        }
        anyhow::Ok(())
    };
    let admitted = async {
        loop {
            for original in originals {
                if login(cluster, "pg-0", original, "postgres").await.is_ok() {
                    return original.0;
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        restored = restore => restored,
        role = admitted => bail!("{role} logs in with the original's password"),
    }
}
