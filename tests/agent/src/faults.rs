//! Tests of members whose files, volume or processes fail.

pub(crate) mod damaged_files;
pub(crate) mod disks;
pub(crate) mod full_volumes;
pub(crate) mod late_watches;
pub(crate) mod load;
pub(crate) mod locked_catalog;
pub(crate) mod rejoin;
pub(crate) mod separate_duties;
pub(crate) mod stuck_receiver;
pub(crate) mod waiting_commits;
