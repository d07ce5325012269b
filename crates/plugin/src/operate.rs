//! The commands that change something. Each makes one write, and then follows the operation to its end.

pub(crate) mod backup;
mod follow;
pub(crate) mod requests;
pub(crate) mod restore;
pub(crate) mod shadow;
pub(crate) mod stop;
