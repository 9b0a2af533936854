//! The deterministic simulator: two real machines in a seeded world of disks, a network, applications and operators.
//!
//! ```text
//! runner ─ seeds, reports, shrinking       mutants ─ planted bugs must be found      stories ─ told worlds      script ─ faults by bytes
//! world, host, links ─ the queue and the engine's part: client (by nbd), operator, faults, decay act; disk, network, contents are what they act on; tap changes packets
//! oracle ─ what was promised     laws, states, checkpoints, history (by zones) ─ what must hold     fork ─ what a disk would say after a power loss
//! operator/advised ─ follows `why`     laws/stale ─ invariants about old copies     laws/excuses ─ all that the invariants waive
//! cluster ─ the same pair under the manager
//! protocol ─ apart from all that: every order of steps in a small model of the generations
//! ```
//!
//! Not here: processes, sockets and files (`tests/e2e`).

mod checkpoints;
mod client;
mod clock;
mod cluster;
mod contents;
mod decay;
mod disk;
mod faults;
mod fork;
mod history;
mod host;
mod laws;
mod links;
mod machine;
#[cfg(feature = "mutants")]
mod mutants;
mod nbd;
mod network;
mod open;
mod operator;
mod oracle;
mod profile;
mod protocol;
mod rng;
mod runner;
mod script;
mod states;
mod stores;
mod stories;
mod tap;
mod world;
mod zones;

/// Worlds are made of small things that live for a moment, and of megabytes that the system's allocator would map anew each time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
