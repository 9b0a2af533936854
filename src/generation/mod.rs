//! Data generations: which node has newer data after a disconnect, and how the UUIDs rotate.
//!
//! Each disk stores its current UUID, a bitmap UUID (the peer's generation when the bitmap started tracking changes),
//! and history UUIDs. Two functions use only data that the nodes exchanged, so both nodes get mirrored results:
//!
//! - [`compare`] applies the rules to two tuples and returns a [`Verdict`]: the strategy and the rule that matched.
//! - [`decide`] combines that with disk states, split-brain policies and `--discard-my-data` into a [`Decision`].
//!
//! `rotation` defines how each event changes the UUIDs.
//!
//! The caller decides when to compare, and writes and sends the UUIDs.

mod compare;
mod decide;
mod freshness;
mod policy;
mod rotation;
mod rules;
#[cfg(test)]
mod tests;
mod tuple;

pub use self::compare::compare;
pub use self::decide::{Decision, Outcome, RefuseReason, Side, decide};
pub use self::freshness::{Freshness, LastDisk, freshness, is_older};
pub use self::policy::{AfterSplitBrain0, AfterSplitBrain1, AfterSplitBrain2, Policies, RoleConflict};
pub use self::rotation::{
    HistoryRules, adopt_skip_initial_sync, become_primary, become_secondary, embed_resync_hash, follow_source_start,
    has_resync_hash, new_current, new_current_by_admin, push, rename_current, resync_finished_source,
    resync_finished_target, resync_may_have_ended, resync_started_source, resync_started_target, skip_initial_sync,
    tuple_of,
};
pub use self::rotation::{continuation_of, is_continuation_of};
pub use self::rules::{Repair, Rule, Strategy, Verdict};
pub use self::tuple::{Context, Tuple};
