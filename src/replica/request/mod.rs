//! The path of an application request, from admission to the reply.
//!
//! A write takes seven steps. Each has one file, whose functions are in the order in which they run.
//!
//! | Step | File | Starts at | The write waits for |
//! |---|---|---|---|
//! | 1. Admit | `admit` | `on_request` | A durable Primary role, and the end of a suspension or handshake |
//! | 2. Order | `order` | `lock_piece` | Earlier I/O to the same sectors |
//! | 3. Log | `activity` | `on_write_locked` | A durable activity log record, if an extent is not hot |
//! | 4. Write and send | `submit` | `submit_write` | |
//! | 5. Complete | `completion` | `on_local_write`, `on_peer_result` | The local disk and the peer |
//! | 6. Reply | `reply` | `may_send_replies` | The reply gate, a durable generation, and its other pieces |
//! | 7. Confirm | `confirm` | `close_epoch` | The peer's P_BARRIER_ACK |
//!
//! `write` defines the state that these steps change, and `state` holds it. Reads (`read`) and flushes (`flush`) share
//! steps 1 and 6. Before step 3, `partial_blocks` checks the blocks that a write changes only in part. In step 1,
//! `commits` adds FUA to a write after which it expects a flush.

mod acks;
pub(super) mod activity;
mod admit;
pub mod block_status;
mod commits;
mod completion;
mod confirm;
pub(super) mod conflicts;
mod congestion;
mod flush;
mod order;
mod overwritten;
pub(super) mod partial_blocks;
pub(super) mod read;
pub(super) mod reply;
mod retransmit;
mod send_write;
pub(super) mod state;
mod submit;
pub(super) mod transfer_log;
mod unordered_writes;
pub(super) mod write;

pub(super) use write::{Content, Local, Net, Write};
