//! Holds or fails an import in the middle of its rows, and waits for what `status.import` says.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use serde_json::Value;

use super::fixture::ImportingCluster;
use crate::member::LocalMember;
use crate::test_cluster::{TestCluster, until};

pub(super) const REFUSAL: &str = "the brake refuses the row";

/// The constraint obeys a file in the cluster's directory, but only in a server that loads an import.
const BRAKED_TABLE: &str = "
    CREATE FUNCTION brake() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('wal_level') <> 'minimal' THEN RETURN true; END IF;
        WHILE pg_read_file('FILE') = 'hold' LOOP
            COPY (SELECT) TO 'FILE.held';
            PERFORM pg_sleep(0.05);
        END LOOP;
        IF pg_read_file('FILE') = 'fail' THEN RAISE 'REFUSAL'; END IF;
        IF pg_read_file('FILE') = 'crash' THEN
            EXECUTE format('COPY (SELECT) TO PROGRAM ''kill -9 %s''', pg_backend_pid());
        END IF;
        RETURN true;
    END $$;
    CREATE TABLE braked (id int CHECK (brake()), filler text);
    INSERT INTO braked VALUES (1)";

pub(super) struct Brake(PathBuf);

impl Brake {
    /// Prepares the import of the shop, with a brake that holds.
    pub(super) async fn in_shop(importing: &ImportingCluster) -> Result<Self> {
        importing.prepare_shop().await?;
        let brake = Self(importing.cluster.root().join("brake"));
        let table = BRAKED_TABLE.replace("FILE", &brake.0.to_string_lossy()).replace("REFUSAL", REFUSAL);
        importing.source.admin().sql("shop", &format!("SET ROLE shop; {table}")).await?;
        brake.hold();
        Ok(brake)
    }

    pub(super) fn hold(&self) {
        self.set("hold");
    }

    /// Waits until a row is at the brake, which proves that `pg_dump` has logged in.
    pub(super) async fn wait_for_row(&self) -> Result<()> {
        let mark = self.0.with_extension("held");
        // An earlier copy may have left its mark.
        fs::remove_file(&mark).ok();
        until("a row at the brake", || mark.exists().then_some(()).ok_or_else(String::new)).await
    }

    pub(super) fn fail(&self) {
        self.set("fail");
    }

    pub(super) fn crash(&self) {
        self.set("crash");
    }

    pub(super) fn release(&self) {
        self.set("");
    }

    fn set(&self, order: &str) {
        let next = self.0.with_extension("next");
        fs::write(&next, order).unwrap();
        fs::rename(next, &self.0).unwrap();
    }
}

/// Waits until `status.import` has these fields.
pub(super) async fn wait_for_status(cluster: &TestCluster, wanted: Value) -> Result<()> {
    until(&wanted.to_string(), || {
        let status = &cluster.status()["import"];
        let agrees = wanted.as_object().unwrap().iter().all(|(key, value)| status[key] == *value);
        if agrees { Ok(()) } else { Err(status.to_string()) }
    })
    .await
}

pub(super) async fn wait_for_obstacle(cluster: &TestCluster, part: &str) -> Result<()> {
    until(part, || {
        let status = &cluster.status()["import"];
        if status["obstacles"].to_string().contains(part) { Ok(()) } else { Err(status.to_string()) }
    })
    .await
}

pub(super) fn times_in_phase(member: &LocalMember, phase: &str) -> usize {
    member.log(true).matches(&format!(r#""phase":"{phase}""#)).count()
}

pub(super) async fn wait_for_copies(member: &LocalMember, wanted: usize) -> Result<()> {
    until("another copy", || {
        let copies = times_in_phase(member, "Rows");
        if copies == wanted { Ok(()) } else { Err(format!("{copies} of {wanted}")) }
    })
    .await
}
