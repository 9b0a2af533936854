//! Torture tests: real daemons on the volatile disks of [`crate::crash_rig`], which lose unflushed data (`cargo xtask
//! torture`).
//!
//! `random` injects a sequence of faults into a cluster, and `three_copies` into one with a third copy.
//! `exhaustive` cuts a pair's power at each flush of three
//! requests. `hosts` cuts network paths and stops nodes gracefully, on ordinary disks.

mod alarms;
mod exhaustive;
mod hosts;
mod random;
mod three_copies;
