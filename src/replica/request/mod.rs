//! The path of an application request, from admission to the reply.
//!
//! A write takes seven steps. Each has one file, whose functions are in the order in which they run.
//!
//! | Step | File | Starts at | The write waits for |
//! |---|---|---|---|
//! | 1. Admit | `admit` | `on_request` | A durable Primary role, and the end of a suspension or handshake |
//! | 2. Order | `order` | `begin_piece` | Earlier I/O to the same sectors |
//! | 3. Log | `activity` | `admit_write` | A durable activity log record, if an extent is not hot |
//! | 4. Write and send | `submit` | `submit_write` | |
//! | 5. Complete | `completion` | `on_local_write`, `on_net` | The local disk and the peer |
//! | 6. Reply | `reply` | `gate_is_open` | The reply gate, a durable generation, and its other pieces |
//! | 7. Confirm | `confirm` | `close_epoch` | The peer's P_BARRIER_ACK |
//!
//! `write` defines the state that these steps change, and `state` holds it. Reads (`read`) and flushes (`flush`) share
//! steps 1 and 6.

// The steps of a write, in order, each followed by its helpers.
mod admit;

mod order;

pub(super) mod concurrent_writes;
pub(super) mod conflicts;

pub(super) mod activity;

mod submit;

pub(super) mod congestion;
mod send_write;

mod completion;

mod acks;

pub(super) mod reply;

mod confirm;

pub(super) mod resend;
mod retransmit;
pub(super) mod transfer;

// The other requests.
pub mod block_status;
mod flush;
mod read;

// The state.
pub(super) mod state;
mod write;

pub(super) use write::{Content, Local, Net, Write};
