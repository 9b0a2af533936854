//! Mutants: deliberate bugs that test whether the simulators' checks find them. Compiled out without the feature
//! `mutants`.
//!
//! Numbers up to 100 belong to `replica`, those from 101 on to `cluster::grants`.

/// Whether mutant `n` is enabled by the environment variable `MUTANT`, which is read once.
#[cfg(feature = "mutants")]
#[must_use]
pub fn mutant(n: u32) -> bool {
    static PLANTED: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *PLANTED.get_or_init(|| std::env::var("MUTANT").ok().and_then(|text| text.parse().ok()).unwrap_or(0)) == n
}

/// Always false: the feature `mutants` is off.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline(always)]
pub const fn mutant(_n: u32) -> bool {
    false
}
