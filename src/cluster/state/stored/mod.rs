//! The forms in which members store and send the cluster log and its state.
//!
//! These forms are fixed, because members of the previous release receive the same bytes, and old logs are replayed. Only this
//! module knows how they differ from the types that the rest of the program uses.

mod entry;
pub(super) mod event;
pub(crate) mod snapshot;

pub use entry::{StoredEntry, UndecodableEntry, is_command_attribute};
