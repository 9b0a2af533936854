//! Buffers and descriptors: everything that asks the kernel for something, and all the unsafe code there is.
//!
//! The data path is one [`ring::Ring`] per thread, which owns every buffer and descriptor of an operation until the
//! kernel has given it back; aligned memory comes from a [`buffer::BufferPool`]. Offline and bulk work runs in
//! [`bulk`], which owns no sockets. Both use io_uring or threads, as [`backend`] selects. What moves between threads goes through a [`wake::Mailbox`].
//!
//! Invariants: memory given to the kernel is neither freed nor touched before its completion; no error of the kernel
//! panics; durability is always an explicit fsync, never a flag on a write (some file systems ignore the flag).
//!
//! Not here: any meaning. No packets, requests, extents or metadata; the one noun taken from `model` is
//! `model::time::Instant`, because [`clock`] is the only place that may produce it.

#![allow(unsafe_code, reason = "the one crate that passes buffers and descriptors to the kernel")]

pub mod alarm;
pub mod backend;
pub mod block_file;
pub mod buffer;
pub mod bulk;
pub mod cgroup;
pub mod clock;
pub mod connections;
pub mod date;
pub mod descriptor;
pub mod descriptor_limit;
mod exclusive;
pub mod files;
mod geometry;
pub mod holes;
mod in_use;
pub mod interfaces;
pub mod io_flusher;
pub mod listeners;
pub mod loop_device;
pub mod mapped;
pub mod namespace;
pub mod nbd_device;
pub mod netlink;
pub mod page_cache;
pub mod process;
pub mod random;
pub mod raw_socket;
pub mod ring;
pub mod stack;
pub mod store_identity;
pub mod tcp;
pub mod terminal;
pub mod unix;
pub mod urgent;
pub mod wake;
pub mod watchdog;
pub mod wires;
