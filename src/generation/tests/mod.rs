//! Unit tests of generation comparison, resync decisions, split-brain policies and UUID rotation.

mod compare;
mod decide;
mod policies;
mod rotation;
