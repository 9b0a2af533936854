//! Write grants, which decide the node that may write to a resource: a record in the cluster log, and a time-based
//! lease.
//!
//! The *record* has the in-sync set. A write is acknowledged when all replicas in the set have it, and only one of them
//! can be promoted. That preserves every acknowledged write without relying on clocks. The *lease* covers what no other
//! node can refuse: local reads, writes acknowledged by one replica, virtual IPs and services. Nothing that the record
//! can guarantee depends on the lease.
//!
//! ```text
//! lease        timing, renewals, and the data path's permit
//! leader       answers renewals, proposes grants
//! holder       a node: renews, promotes in steps (`lease_state`), drops and adds replicas
//! copy_tracker drops and adds the replicas of a multi-copy resource
//! two_node     failover with only two voters
//! quorum_disk  their third vote on a shared disk
//! ```
//!
//! Handled elsewhere: the records (`state::grants`), the log, the data path, performing actions, and the cluster handshake (`replica::lease`).
//! `docs/dev/grants.md` describes the protocol.

mod copy_tracker;
mod hand_over;
mod holder;
mod leader;
mod lease;
mod lease_state;
pub mod quorum;
mod quorum_disk;
pub mod self_stop;
mod two_node;

pub use crate::state::grants::{CopyEntry, CopyRecord};
pub use crate::state::grants::{
    ForcedGrant, GenerationChain, GrantEntry, GrantLedger, GrantRefusal, Grantee, HolderClaim, Record,
};
pub(crate) use copy_tracker::{CopyTracker, TrackerAction, TrackerInput};
pub(crate) use hand_over::HandOver;
pub use holder::{Action as HolderAction, Event as HolderEvent, Holder, SELF_STOP_TIMEOUT, Settings as HolderSettings};
pub use leader::{Action as LeaderAction, Event as LeaderEvent, Leader};
pub use lease::{LeaseBounds, LeaseTiming, Permit, Renewal, RenewalReply, TimingError};
pub use lease_state::RoleStep;
pub(crate) use lease_state::{OUTAGE_TIMEOUT, OutageWait};
pub use quorum_disk::Vote;
pub use shimai_model::mutants::mutant;
pub use two_node::{
    Action as TwoNodeAction, Event as TwoNodeEvent, FailoverMethod, TwoNodeFailover, View as TwoNodeView, goes_first,
    missing_incarnation,
};

/// Returns the next UUID for a new generation, from a pseudo-random sequence that does not repeat.
///
/// Bit 0 is DRBD's Primary flag and stays clear. 0 and 4 are skipped, because DRBD uses them for "none" and "just
/// created".
fn next_generation(state: &mut u64) -> u64 {
    loop {
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let name = (mixed ^ (mixed >> 31)) & !1;
        if name > 4 {
            return name;
        }
    }
}
