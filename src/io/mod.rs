//! The kernel interface layer: buffers, descriptors and system calls. It contains all of the project's unsafe code.
//!
//! The data path uses one [`ring::Ring`] per thread, which owns an operation's buffers and descriptors until the kernel
//! completes it. Aligned memory comes from a [`buffer::BufferPool`]. Offline bulk file I/O runs in [`bulk`]. Both use
//! io_uring or threads, as [`backend`] selects. Threads exchange messages through a [`wake::Mailbox`].
//!
//! Invariants: memory given to the kernel is neither freed nor touched before its completion; no kernel error causes a
//! panic; durability uses an explicit fsync, except on stores that are known to honour `RWF_DSYNC`.
//!
//! This crate knows nothing of packets, requests, extents or metadata. It takes only two types from `model`:
//! `Backoff`, and `model::time::Instant`, which only [`clock`] may produce.

#![allow(unsafe_code, reason = "the one crate that passes buffers and descriptors to the kernel")]

pub mod alarm;
pub mod backend;
pub mod block_file;
pub mod buffer;
pub mod bulk;
pub mod cached_pages;
pub mod capabilities;
pub mod cgroup;
pub mod clock;
pub mod configured_programs;
pub mod connections;
pub mod date;
pub mod descriptor;
pub mod descriptor_limit;
pub mod device_stack;
mod exclusive;
pub mod exit_helper;
mod extents;
pub mod file_system;
pub mod file_system_kind;
pub mod files;
mod geometry;
pub mod holes;
mod in_use;
pub mod interfaces;
pub mod io_flusher;
pub mod listeners;
pub mod lock_file;
pub mod lock_table;
pub mod loop_device;
pub mod mapped;
pub mod mount_table;
pub mod namespace;
pub mod nbd_device;
pub mod netlink;
pub mod on_demand;
pub mod page_cache;
pub mod priority_thread;
pub mod private_mount;
pub mod process;
pub mod process_handle;
pub mod random;
pub mod raw_socket;
pub mod reflink;
pub mod retry;
pub mod ring;
pub mod shortage;
pub mod store_identity;
pub mod sync_witness;
pub mod task;
pub mod tcp;
pub mod terminal;
mod thin;
pub mod thread_state;
pub mod ublk;
pub mod unix;
pub mod veth;
pub mod wake;
pub mod watchdog;
pub mod watched;
pub mod xattr;
mod zeroing;

pub use self::in_use::{other_user, writer_below};
