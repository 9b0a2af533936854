//! Blocking clients of a daemon's admin socket and NBD exports, and connections to HTTP servers.

pub mod admin;
pub mod http;
pub mod nbd;
pub mod pem;
