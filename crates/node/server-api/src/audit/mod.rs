//! The services that report what happened: the audit log, proofs of mints, activity and findings.

pub(crate) mod activity;
pub(crate) mod findings;
pub(crate) mod history;
mod history_filter;
pub(crate) mod proofs;
