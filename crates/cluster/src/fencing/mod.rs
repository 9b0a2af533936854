//! Fencing: devices, the order in which they are used, and the machine that uses them until a node is known to do nothing.
//!
//! Not here: running agents and watching the own slot and watchdog (`manager::fencing`).

pub mod built_in;
pub mod call;
mod case;
pub mod delay;
pub mod device;
pub mod hosts;
mod level;
pub mod machine;
pub mod metadata;
pub mod parameters;
pub mod pattern;
mod power;
pub mod report;
pub mod slot;
mod status;
pub mod steps;
pub mod topology;
pub mod unfencing;

#[cfg(test)]
mod tests;
