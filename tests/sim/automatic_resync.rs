//! The resync options of a created volume in all simulators: pacing, hole queries, digests and zeroed growth.

use shimai_replica::AutomaticOptions;

use crate::rng::mix;

/// True for the half of the runs that have these options.
pub(crate) fn is_drawn(seed: u64) -> bool {
    mix(seed ^ 0x9ace_d000).is_multiple_of(2)
}

/// Turns these options on or off.
pub(crate) fn options(mut others: AutomaticOptions, is_on: bool) -> AutomaticOptions {
    [others.resync_rate, others.resync_max_rate, others.resync_digests, others.size] = [is_on; 4];
    others
}
