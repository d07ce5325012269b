//! The WAL archive: what is pushed to it, and what is missing from it.

mod backlog;
pub(crate) mod completeness;
pub(crate) mod final_push;
pub(crate) mod gaps;
pub(crate) mod history_files;
pub(crate) mod lag;
pub(crate) mod own_wal;
pub(crate) mod requests;
pub(crate) mod transfers;
pub(crate) mod wal_push;
pub(crate) mod wal_switch;
pub(crate) mod window_end;
