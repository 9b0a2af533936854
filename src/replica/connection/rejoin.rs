//! Lets a Primary briefly disconnect from its only good replica and reconnect, without failing I/O.
//!
//! This is needed when a disk loses its cache with peer writes in it, because the peer marks its unconfirmed writes out
//! of sync only on disconnect. It is also needed when a node is promoted while it waits for the resync after a resize,
//! because only a handshake settles the source. Meanwhile this node may reach no replica. Its applications wait for a
//! limited time, regardless of `on-no-data-accessible`.
//!
//! A peer that is also Primary starts a generation meanwhile, which contains everything that this node's applications
//! have seen. That generation is accepted however long the reconnect takes.

use std::time::Duration;

use crate::model::generation_id::GenerationId;
use crate::model::state::{ConnectionState, Role};
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::index::PeerIndex;
use crate::wire::packet::Uuids;

/// The timeout for the new connection and its handshake.
const PATIENCE: Duration = Duration::from_secs(10);

/// The state of a Primary that has disconnected deliberately and expects to reconnect.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Rejoin {
    /// The time until which applications wait. `None` once it has passed.
    by: Option<Instant>,
    /// True if the peer was Primary too, and so may have started a new generation.
    may_have_gone_on: bool,
}

impl Resource {
    /// Forces a reconnect, for example because the disk lost cached peer writes. On a Primary, I/O waits for it.
    pub(in crate::replica) fn part_to_rejoin(&mut self, peer: PeerIndex, reason: &str) {
        if self.role == Role::Primary {
            // If several disks fail at once, the first has already ended the connection.
            let may_have_gone_on =
                self.may_write_beside(peer) || self.connection.rejoin.is_some_and(|rejoin| rejoin.may_have_gone_on);
            self.connection.rejoin = Some(Rejoin { by: Some(self.out.now + PATIENCE), may_have_gone_on });
        }
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
    }

    /// True if the reconnecting peer was Primary too, and its generation directly succeeds the `exposed` one.
    pub(in crate::replica) fn has_gone_on_from(&self, exposed: GenerationId, theirs: &Uuids) -> bool {
        // A source's bitmap UUID is the resync UUID, so its previous generation is in the history.
        let is_parent = exposed.same_as(theirs.bitmap) || exposed.same_as(theirs.history[0]);
        self.connection.rejoin.is_some_and(|rejoin| rejoin.may_have_gone_on) && is_parent
    }

    /// The time at which applications stop waiting for the reconnect.
    pub(in crate::replica) fn rejoin_deadline(&self) -> Option<Instant> {
        self.connection.rejoin.and_then(|rejoin| rejoin.by)
    }

    /// Applies `on-no-data-accessible` to waiting I/O if the peer has not reconnected in time.
    pub(in crate::replica) fn settle_rejoin(&mut self) {
        if self.rejoin_deadline().is_none_or(|by| by > self.out.now) {
            return;
        }
        self.connection.rejoin = self.connection.rejoin.map(|rejoin| Rejoin { by: None, ..rejoin });
        if self.suspended_no_data && !self.settings.suspend_without_data {
            self.suspended_no_data = false;
            self.log(LogLevel::Error, "the disk has failed, and the peer has not come back: I/O fails");
            self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        }
    }
}
