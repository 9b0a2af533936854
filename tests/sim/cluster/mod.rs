//! Whole clusters in a seeded world: the product's controllers (membership, scheduler, rounds, grants, leases) over a model log, and
//! at the other end of their orders the product's replicas, in the world of the folder above and under all of its laws.
//!
//! ```text
//! runner ─ seeds and reports        
//! world ─ queue, hosts, the members' network     faults, operator ─ what goes wrong, what people do     laws, history ─ what must hold
//! process, duel ─ one daemon: machines and shell     replica, address, power ─ what it runs     raft ─ the model log     clients ─ programs
//! ```
//!
//! `SHIMAI_GRANTS_SEEDS=n` runs more worlds, `SHIMAI_GRANTS_SEED=n` one of them, with its timeline.

#![expect(clippy::large_enum_variant, reason = "worlds are small, and their letters are moved")]

mod address;
mod advice;
mod clients;
mod duel;
pub(crate) mod faults;
mod history;
mod laws;

mod operator;
mod power;
mod process;
mod raft;
mod replica;
pub(crate) mod runner;
mod world;
