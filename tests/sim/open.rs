//! Seeds that break a law and are not resolved yet: each is work, not peace.
//!
//! A run reports them and goes on; it fails when a seed breaks a law that is not listed, and when a listed one holds again, so
//! that the list can only tell the truth. Each line: seed, law. The list belongs to this state of the code: whoever changes
//! the machine or the world draws it anew and looks at what came.

/// Seed and law.
pub(crate) const OPEN: &[(u64, &str)] = &[
    // Disks grow while a handshake is under way: each side settles on another size, and both wait for a bitmap for ever.
    (10269, "L1"),
    // The Primary's disk fails under `pass_on` just as the peer's is invalidated, and cannot note it. It comes back as the good copy,
    // without a write that only the peer took, and a flush does not say so.
    (22352, "D2"),
];

/// Whether this failure is on the list.
pub(crate) fn is_open(seed: u64, law: &str) -> bool {
    OPEN.contains(&(seed, law))
}
