//! The public Rust items of each release.

mod v0_1;
mod v0_2;
mod v0_3;
mod v0_4;
