//! The NBD protocol as state machines without I/O: bytes in, commands and bytes out.
//!
//! A [`Session`] is the server side of one connection. The caller pushes received bytes, [`Session::handle`] turns them
//! into [`Output`]s, and [`Session::reply`] encodes the reply once the replica has completed a command. Terms such as
//! option, command, cookie and chunk are from the NBD project's `doc/proto.md`.
//!
//! ```text
//!   chunks ─► rope ─► negotiation ─► Opened ─► transmission ─► validate ─► Command ─► (the replica)
//!                         │                        │   ▲                                   │
//!                         └──── Send, Close ◄──────┘   └────────── reply(slot, Reply) ◄────┘
//! ```
//!
//! Invariants: no input causes a panic; [`Limits`] bounds the memory per session; a command that reaches the caller is
//! within the export, block-aligned and allowed by the export's flags; each such command holds a slot until its reply,
//! so duplicate cookies are never confused.
//!
//! The caller handles sockets, timeouts (such as for slow negotiation) and TLS; a session only signals when TLS starts.

pub mod client;
pub mod export;
pub mod forwarder;
pub mod negotiation;
mod numbers;
mod reply_context;
mod rope;
pub mod session;
pub mod status;
pub mod terms;
#[cfg(test)]
mod tests;
pub mod transmission;
pub mod uri;
pub mod validate;
pub mod wire;

pub use client::{Client, ClientError, ClientEvent};
pub use export::{Export, ExportLookup};
pub use session::{CloseReason, Command, CommandKind, Limits, Output, Reply, Session, Tls, Wants};
pub use status::Context;
pub use wire::NbdErrno;
