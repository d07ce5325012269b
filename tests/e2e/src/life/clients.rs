//! The clients that write all the time, and the rows that were acknowledged to them.

#[derive(Default)]
pub(crate) struct Clients {}
