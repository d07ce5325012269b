//! Prints this member's stored record as a manifest, from which an administrator can recreate the Lease.
//!
//! An administrator needs this command if the cluster's Lease was deleted and a member is permanently gone.
//! The operator rebuilds a lost record only after *all* members have sent it their stored record, so it would
//! wait forever. Without a record, the cluster neither elects a leader nor initializes a database (§2).
//!
//! The command only reads the volume. It must never talk to the API server: a person decides whether to
//! create the Lease. The scenario `record-restored-by-hand` of `cargo xtask test e2e --all` tests it.

use std::io::Write;

use anyhow::Context as _;
use ha::{Promise, Record};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use postgres::Layout;
use postgres::files::durable_file::DurableFile;

use crate::configuration::agent_config::AgentConfig;

/// Prints the Lease as JSON to standard output. Prints the record's epoch and generation (its number of
/// writes) to standard error.
///
/// # Errors
/// The volume holds no record, or the promise file cannot be read.
pub(crate) fn print_lease(config: &AgentConfig) -> anyhow::Result<()> {
    let file = DurableFile::<Promise>::new(Layout::new(&config.places.volume).promise());
    let promise = file.load()?.context("no member has run on this volume yet")?;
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
    fn the_printed_lease_holds_the_same_record_under_a_new_uid() {
        let mut record = crate::fixtures::record(1, 7);
        record.lease_uid = Some("of the deleted one".to_owned());
        // Tools that parse JSON numbers as doubles would round this number.
        record.system_identifier = Some(7_710_892_149_182_922_774);
        let mut lease = lease("pg", "shop", &record).unwrap();
        lease.metadata.uid = Some("of the new one".to_owned());
        lease.metadata.resource_version = Some("1".to_owned());
        let RecordRead::Known(read) = RecordRead::of(lease) else { panic!("not usable") };
        assert!(read.record().supersedes(&record) && !read.record().contradicts(&record));
    }
}
