//! Real daemons on the disks of [`crate::rack`], which lose what was not flushed (`cargo xtask torture`).
//!
//! `random`: a cluster, one fault after the other. `exhaustive`: a pair, three requests, power lost at each flush.

mod exhaustive;
mod random;
