//! Writes the group's files as a further cluster would, which saves running one.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use ring::hmac;
use serde_json::{Value, json};

use crate::backups::sites::shared_store::SharedStore;
use crate::backups::store::KEY;

const GROUP: &str = "shop.pg";

/// The folder of one cluster in one store.
pub(super) struct PlantedFolder {
    uid: String,
    name: String,
    root: PathBuf,
    /// The directory with the notices and the report.
    pub(super) files: PathBuf,
    report: Value,
}

impl PlantedFolder {
    /// The folder of the cluster `uid`, whose reports are like the last one of the real site `model`.
    pub(super) fn new(store: &SharedStore, uid: &str, model: &str) -> Result<Self> {
        let files = store.files(&format!("_sites/{GROUP}/{model}-"));
        let status = files.iter().find(|it| it.ends_with("status.json")).context("no report is stored")?;
        let signed: Value = serde_json::from_slice(&fs::read(status)?)?;
        let mut report: Value = serde_json::from_str(signed["content"].as_str().context("no content")?)?;
        report["standing"]["clusterUid"] = uid.into();
        let major = &report["standing"]["tenure"]["major"];
        let name = format!("{uid}-{major}");
        let root = store.root().join(format!("_sites/{GROUP}/{name}"));
        let files = root.join(format!("archive/postgres/{major}-1"));
        Ok(Self { uid: uid.to_owned(), name, root, files, report })
    }

    /// Leaves what a cluster leaves that was deleted a day ago.
    pub(super) fn abandon(&self) -> Result<()> {
        let day = Duration::from_hours(24);
        fs::create_dir_all(self.root.join("backup/postgres"))?;
        fs::write(self.root.join("backup/postgres/backup.info"), "unused")?;
        self.write("status", &self.report_of_age(day), SystemTime::now() - day)
    }

    /// Writes a report by a clock that is `slow_by` behind.
    pub(super) fn report(&self, slow_by: Duration) -> Result<()> {
        self.write("status", &self.report_of_age(slow_by), SystemTime::now())
    }

    /// Reports every few seconds while `work` runs.
    pub(super) async fn report_during(
        &self,
        slow_by: Duration,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let mut work = Box::pin(work);
        for _ in 0..100 {
            self.report(slow_by)?;
            if let Ok(outcome) = tokio::time::timeout(Duration::from_secs(3), &mut work).await {
                return outcome;
            }
        }
        bail!("the work has not ended within five minutes")
    }

    /// Writes what this cluster writes when it is promoted over the tenure of `replaced`.
    pub(super) fn promote_over(&self, replaced: &ha::Record) -> Result<()> {
        let mut start = replaced.start_notice().context("no tenure")?.clone();
        start.tenure.number += 2;
        start.tenure.cluster_uid.clone_from(&self.uid);
        self.write(
            &format!("{:05}-begun", start.tenure.number),
            &json!({"start": start}),
            SystemTime::now(),
        )?;
        self.report(Duration::ZERO)
    }

    fn report_of_age(&self, age: Duration) -> Value {
        let mut report = self.report.clone();
        report["time"] = json!(Timestamp::now() - age);
        report
    }

    fn write(&self, name: &str, content: &Value, modified: SystemTime) -> Result<()> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, KEY.as_bytes());
        let tag = hmac::sign(&key, format!("{GROUP}/{}/{name}\n{content}", self.name).as_bytes());
        let signed = json!({"content": content.to_string(), "hmac": ByteString(tag.as_ref().to_vec())});
        let unfinished = self.root.join("unfinished");
        fs::create_dir_all(&self.files)?;
        fs::write(&unfinished, signed.to_string())?;
        fs::File::options().write(true).open(&unfinished)?.set_modified(modified)?;
        Ok(fs::rename(unfinished, self.files.join(format!("{name}.json")))?)
    }
}
