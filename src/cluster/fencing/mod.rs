//! Fencing: devices, their topology, and the state machine that uses them until a node is confirmed as fenced.
//!
//! `manager::fencing` runs the agents, polls the local slot of the shared disk, and feeds the watchdog.

pub mod built_in;
pub mod call;
pub(crate) mod coverage;
pub mod delay;
pub mod device;
pub mod hosts;
mod level;
pub mod machine;
pub mod metadata;
mod operation;
pub mod parameters;
mod power;
pub mod report;
pub mod slot;
mod status;
pub mod steps;
pub mod unfencing;

#[cfg(test)]
mod tests;
