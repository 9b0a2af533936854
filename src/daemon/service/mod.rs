//! Handles management requests, whichever transport has delivered them.

pub(super) mod cluster;
mod cluster_json;
pub(super) mod force;
pub(super) mod query;
pub(super) mod storage_commands;
mod why_output;
