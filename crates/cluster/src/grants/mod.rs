//! Who may write to a resource: a record in the replicated log, and a lease on a clock.
//!
//! The *record* says which replicas count. A write is answered when all of them have it, and only one of them is ever promoted; that
//! alone keeps every answered write, without any clock. The *lease* guards what nobody else can refuse: reads from the own disk,
//! writes answered alone, the address, services. What the record can carry never rests on the lease.
//!
//! ```text
//! record ─ what the log says, and when an entry still holds      lease ─ times, renewals, what the data path asks before it replies
//! leader ─ answers renewals, proposes grants                     holder ─ a node: renews, promotes step by step, drops and counts replicas
//! pair ─ two voters and no third                                 register ─ their vote on a shared disk
//! ```
//!
//! Not here: the log itself, data, carrying out what is asked for, and what two nodes tell each other before any data
//! (`replica::introduction`). `docs/dev/grants.md` describes the protocol.

mod holder;
mod leader;
mod lease;
mod pair;
mod record;
mod register;
mod seat;

pub use holder::{Action as HolderAction, Event as HolderEvent, Holder, SELF_STOP, Settings as HolderSettings};
pub use leader::{Action as LeaderAction, Event as LeaderEvent, Leader};
pub use lease::{Answer, Permit, Renewal, Timing, TimingError};
pub use pair::{Action as PairAction, Event as PairEvent, Means, Pair, View as PairView, forgotten_start, goes_first};
pub use record::{Claim, Entry, Forced, Fork, Grantee, Ledger, Record, Refusal};
pub use register::{Mark, Vote};
pub use seat::Step;
pub use shimai_model::mutants::mutant;

/// The next of a row of numbers that look random and never repeat: names for new generations.
///
/// Bit 0 is DRBD's Primary flag and stays clear; 0 and 4 mean "none" and "just created" there.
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
