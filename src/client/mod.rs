//! Blocking clients of a daemon's admin socket and NBD exports, and connections to HTTP servers.

#![allow(missing_docs, reason = "only the other packages of shimai use these items")]

#[warn(missing_docs)]
pub mod admin;
pub mod http;
pub mod nbd;
