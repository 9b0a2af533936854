//! Connects the sub-machines to the resource: builds their contexts, calls them and routes their outcomes.
//!
//! A sub-machine, such as `verify`, never sees [`Resource`](super::Resource). It consists of three things:
//!
//! - **State**: the structs in its `state.rs`, one for each aggregate (resource, volume, peer, peer and volume) in which
//!   it keeps something. Their fields are private to the folder. Other code asks questions through methods.
//! - **A context**: the services that it borrows for one call, and a copy of the facts that it reads, such as the
//!   [`View`](super::state::View). With them it builds its own packets, disk operations, replies and log lines.
//! - **An outcome**: what it cannot do itself, because that changes the role, a disk state or the connection, or runs
//!   another sub-machine. Such a step may call back into the first sub-machine, and it outdates the copied facts. So it
//!   is the last step of a call, and any work that must follow it is a second call with a new context.
//!
//! | Service | Purpose |
//! |---|---|
//! | [`Output`](super::output::Output) | the time, actions, log lines, command replies, another pass of `settle` |
//! | [`Sender`](super::connection::sender::Sender) | packets of one volume to one peer |
//! | [`LocalDisk`](super::disk::io::LocalDisk) | disk operations, out-of-sync bits, the disk record |
//! | [`RangeLocks`](super::range_locks::RangeLocks) | range locks and the ready queue |
//!
//! `Volume::parts` and `Peer::parts` split the aggregates into these services and the sub-machines' state, so that all
//! can be borrowed at once. A function that `settle` calls on every pass first checks whether there is work, and builds
//! a context only then.
//!
//! Each file here serves the folder of the same name; `handshake` serves `connection` too, and `packet` routes each
//! received packet. `services` gives the coordinating folders (`state`, `request` and
//! `admin`) the services by index, and routes disk completions.

mod checked_reads;
mod checkpoints;
pub(super) mod checksums;
mod connection;
mod disk;
mod handshake;
pub(super) mod healing;
mod lease;
mod packet;
mod parked;
mod progress;
mod receiver;
mod resync;
mod resync_pacing;
mod services;
mod split_brain;
mod verify;
