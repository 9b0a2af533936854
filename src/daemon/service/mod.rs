//! Handles management requests, whichever transport has delivered them.

mod alert_test;
mod call;
pub(super) mod cluster;
mod cluster_json;
mod cluster_recovery;
mod cluster_watch;
mod dry_runs;
pub(super) mod force;
mod membership;
pub(super) mod private_requests;
pub(super) mod query;
pub(super) mod storage_commands;
mod views;
pub(super) mod why;

pub(super) use self::call::{Caller, FailedRequest, call};
