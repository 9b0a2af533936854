//! Known failures: seeds that violate an invariant and still need a fix.
//!
//! A run reports them and continues. It fails if an unlisted violation occurs or a listed one disappears, so the list
//! stays accurate. Seeds depend on the exact code: after changing the state machine or the simulator, regenerate the
//! list and review it.

/// Each known failure's seed and invariant.
pub(crate) const KNOWN_FAILURES: &[(u64, &str)] = &[];

/// Whether this failure is on the list.
pub(crate) fn is_known_failure(seed: u64, invariant: &str) -> bool {
    KNOWN_FAILURES.contains(&(seed, invariant))
}
