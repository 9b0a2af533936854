//! The cluster manager's decisions, built around the scheduler: a pure function from configuration and status to a
//! plan.
//!
//! `schedule` places every service, and returns the actions that lead there with their order. It runs again on every
//! change and keeps no state between runs. Its rules are Pacemaker's, including the tie-breaks between equal nodes, so
//! that Pacemaker's scheduler can check its plans.
//!
//! This crate does no I/O: it runs no agents, sends no messages, and learns only plain facts about replicated data.
//!
//! Each top-level folder is a layer that imports only from those below it. `ARCHITECTURE.md` gives their order.

pub mod address;
pub mod agents;
pub mod catalog;
pub mod cib;
pub mod commands;
pub mod configuration;
pub mod controller;
pub mod execution;
pub mod fencing;
pub mod grants;
pub mod reconciler;
pub mod report;
pub mod scheduler;
pub mod state;
pub mod status;
pub mod xml;

#[cfg(test)]
mod sample;
#[cfg(test)]
mod tests;
