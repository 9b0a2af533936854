//! Seeded simulation of a resource under the multi-copy rules. Each host runs the production controller on the model
//! Raft log, and the production replica on simulated disks and connections.
//!
//! ```text
//! runner                seeds, tests and reports
//! mutants               deliberate bugs that must be found
//! profile               the parameters of a run, drawn from its seed
//! scripts               runs with a fixed sequence of faults
//! simulation            event queue and hosts
//! resources             a second resource on the same hosts
//! log                   the committed log, and the checks of its entries
//! daemon, replica       the two state machines of a host, and their I/O
//! fencing, two_node     fence devices; two voters and their quorum disk
//! disks, network        backing devices and replication connections
//! clients, ledger       applications, and what was promised to them
//! device                the block device of a Primary
//! restarts              replaced daemons, lost disks and converted pairs, which a promotion outlasts
//! invariants            R1 to R5 of `docs/dev/multi-copy.md`
//! activity_log          the invariants of the automatic activity log
//! undo, checkpoints     undo snapshots and checkpoints, with their invariants
//! checksums             block checksums and silent damage
//! faults, operator      injected faults and admin commands
//! lasting               disks and links that stay hung, slow or far away
//! changes               adding, removing and replacing copies
//! operations            runs in which the catalog creates, changes and deletes volumes
//! attachments           `volume attach` and `volume detach`
//! serial_steps          the round trips, writes and flushes that a request waits for
//! alone                 promotion without the cluster
//! ```
//!
//! `SHIMAI_COPIES_SEEDS=n` runs `n` seeds from `SHIMAI_SIM_BASE`. `SHIMAI_COPIES_SEED=n` runs one and prints its
//! timeline.

mod activity_log;
mod alone;
mod attachments;
mod changes;
mod checkpoints;
mod checksums;
mod clients;
mod daemon;
mod device;
mod disks;
mod faults;
mod fencing;
mod invariants;
mod lasting;
mod ledger;
mod log;
pub(crate) mod mutants;
mod network;
mod operations;
mod operator;
pub(crate) mod profile;
mod replica;
mod resources;
mod restarts;
pub(crate) mod runner;
mod scripts;
pub(crate) mod serial_steps;
mod simulation;
mod two_node;
mod undo;
