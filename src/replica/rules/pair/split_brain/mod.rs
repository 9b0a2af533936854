//! Split-brain resolution. `undo` saves the data that it discards.
//!
//! Invariants: a Primary never has discard-my-data set. A resolution connection
//! exists only while this node is StandAlone and listening.
//!
//! `state` holds the state. `divergence` reports both sides of a split brain, `resolution` carries an operator's
//! decision to the peer, and `listener` receives one while StandAlone.

pub mod divergence;
pub(crate) mod listener;
pub(crate) mod resolution;
pub(crate) mod state;
