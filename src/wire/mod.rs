//! The wire formats of DRBD 8.4's replication protocol, versions 86 to 101, without I/O.
//!
//! A connection is two byte streams, *data* and *meta*. [`framing`] splits a stream into packets and encodes headers;
//! [`packet`] defines the packets; [`command`] is the table of numbers, names and sizes. Payloads are [`bytes::Bytes`],
//! and are not copied if they arrived in one piece. [`bitmap_rle`] is the bitmap's run-length code, and
//! [`bitmap_transfer`] sends a whole bitmap as packets. [`auth`] computes the authentication HMACs and data digests.
//!
//! Invariants: no input makes a decoder panic; a length is validated before memory is allocated for it; re-encoding a
//! decoded packet gives the same bytes, except that padding is zero.
//!
//! Sockets and timeouts are handled elsewhere, and `replica` interprets the packets.

pub mod auth;
pub mod bitmap_rle;
pub mod bitmap_transfer;
mod checkpoint;
pub mod command;
pub mod copy_message;
mod data;
mod error;
pub mod extension;
mod fields;
pub mod framing;
mod handshake;
mod hash;
pub mod healing_message;
mod introduction;
pub mod packet;
pub mod progress;
mod reader;
pub mod resync_message;
mod volume_facts;

pub use error::WireError;
