//! Blocking clients of a daemon's admin socket and NBD exports, for `cli` and `backup`.

pub mod admin;
pub(crate) mod nbd;
