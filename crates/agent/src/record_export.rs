//! Prints the record, as this member last saw it, as a Lease that a human can create. That is needed when the
//! cluster's own Lease was deleted and the operator cannot put it back, because a member is gone for good (§2: a lost
//! record is rebuilt from what *all* members say, and before that nobody is elected and nothing is initialised).
//!
//! It only prints what the volume keeps. Must never talk to the API server, nor be run by the agent itself. Proved by
//! the test below and by the scenario `record-restored-by-hand` of `cargo xtask test e2e --all`.

use std::io::Write;

use anyhow::Context as _;
use ha::{Promise, Record};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use postgres::Layout;
use postgres::durable_file::DurableFile;

use crate::config::Config;

/// Prints the Lease as JSON to standard output, and to standard error which write of the record it holds.
///
/// # Errors
/// When this volume keeps no record, or it cannot be read.
pub(crate) fn print_lease(config: &Config) -> anyhow::Result<()> {
    let file = DurableFile::<Promise>::new(Layout::new(&config.places.volume).promise());
    let promise = file.load()?.context("this volume holds no promise yet")?;
    let record = promise.last_record.context("this member has never seen a record")?;
    let lease = lease(&config.cluster, &config.namespace, &record)?;
    let (epoch, write) = (record.epoch, record.generation);
    writeln!(std::io::stderr(), "{} has seen write {write} of epoch {epoch}", config.pod_name)?;
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&lease)?)?;
    Ok(())
}

fn lease(cluster: &str, namespace: &str, record: &Record) -> anyhow::Result<Lease> {
    let metadata = ObjectMeta {
        name: Some(api::names::lease(cluster)),
        namespace: Some(namespace.to_owned()),
        labels: Some(api::names::labels::of_cluster(cluster)),
        ..ObjectMeta::default()
    };
    kubernetes::record::build_lease(metadata, record).context("render the record")
}

#[cfg(test)]
mod tests {
    use kubernetes::record::RecordRead;

    use super::*;

    #[test]
    fn what_is_printed_is_read_as_the_same_record_under_any_uid() {
        let mut record = crate::driver::fixtures::record(1, 7);
        record.lease_uid = Some("of the deleted one".to_owned());
        // A double cannot hold this number, so tools that parse JSON numbers as doubles would change it.
        record.system_identifier = Some(7_710_892_149_182_922_774);
        let mut lease = lease("pg", "shop", &record).unwrap();
        lease.metadata.uid = Some("of the new one".to_owned());
        lease.metadata.resource_version = Some("1".to_owned());
        let RecordRead::Known(read) = RecordRead::of(lease) else { panic!("not usable") };
        assert!(read.record().supersedes(&record) && !read.record().contradicts(&record));
    }
}
