//! The two sets of replication rules.

pub(super) mod multi_copy;
pub(super) mod pair;
