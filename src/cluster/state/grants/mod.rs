//! The grant records in the cluster log, and the preconditions of each entry. [`crate::grants`] decides what to propose.

pub(crate) mod copies;
pub(crate) mod reach;
pub(crate) mod record;
pub(crate) mod removed;

pub use copies::{CopyEntry, CopyRecord};
pub use record::{ForcedGrant, GenerationChain, GrantEntry, GrantLedger, GrantRefusal, Grantee, HolderClaim, Record};
