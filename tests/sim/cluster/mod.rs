//! Seeded simulation of whole clusters. The production controllers (membership, scheduler, transitions, grants, leases)
//! run on a model Raft log and drive production replicas. The replicas run in the parent directory's pair simulation,
//! with all its invariants.
//!
//! ```text
//! runner                     seeds and reports
//! simulation                 event queue, hosts, control network
//! faults, operator           injected faults, admin commands
//! faulty_disks               disks that stay hung or slow
//! invariants, history        the checks
//! process, two_node          the timers and the I/O of a `crate::member`
//! replica, address, fencing  what a daemon manages
//! replacement                planned replacements of a daemon
//! attachments                `volume attach` and `volume detach`
//! outage                     outages without other faults
//! timeouts                   changes of the timeouts, and pauses under the long ones
//! lost_disks                 a disk that is lost together with the Primary or the link
//! reverted_disks             a disk that returns as an older image while the other node is down
//! learners                   large clusters, in which few members vote
//! clients                    applications
//! ```
//!
//! `SHIMAI_GRANTS_SEEDS=n` runs `n` seeds. `SHIMAI_GRANTS_SEED=n` runs one seed and prints its timeline.

#![expect(clippy::large_enum_variant, reason = "simulation runs are small, and their messages are moved")]

mod address;
mod advice;
pub(crate) mod attachments;
mod clients;
mod distance;
pub(crate) mod faults;
pub(crate) mod faulty_disks;
mod history;

mod fencing;
mod invariants;
mod learners;
mod lost_disks;
mod operator;
mod outage;
mod process;
mod replacement;
mod replica;
pub(crate) mod reverted_disks;
pub(crate) mod runner;
mod simulation;
mod timeouts;
mod two_node;
