//! Blocking clients of a daemon's admin socket and NBD exports, for `cli` and `backup`.

#![allow(missing_docs, reason = "only the other packages of shimai use these items")]

#[warn(missing_docs)]
pub mod admin;
pub mod nbd;
