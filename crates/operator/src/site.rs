//! The operator's part of standby sites. The members decide which site is active; the spec never does.

pub(crate) mod conditions;
pub(crate) mod departure;
pub(crate) mod requests;
pub(crate) mod validation;
