//! A Primary ends the connection to its only good copy, and will be back in a moment.
//!
//! A disk has lost what was in its cache, and writes of the peer were among it. The peer marks what it had not heard to be
//! stable when the connection ends, so it has to end. It also has to when a node is promoted while it waits for the resync of what
//! a resize has added: only a handshake tells both who is the source. Until it is back this node may reach no copy of the data:
//! its applications wait for that, whatever `on-no-data-accessible` says, but not for long.
//!
//! A peer that is Primary too has begun a generation meanwhile, which has everything that this node's applications have seen; so
//! it is followed, however long it took.

use std::time::Duration;

use super::Resource;
use super::action::LogLevel;
use crate::model::generation_id::GenerationId;
use crate::model::state::{ConnectionState, Role};
use crate::model::time::Instant;
use crate::wire::packet::Uuids;

/// For a new connection and its handshake.
const PATIENCE: Duration = Duration::from_secs(10);

/// What is expected of a peer that we have left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rejoin {
    /// Applications wait until then; `None`: that is over.
    by: Option<Instant>,
    /// It was Primary beside us.
    may_have_gone_on: bool,
}

impl Resource {
    /// The connection has to begin anew: the disk has lost its cache and writes of the peer with it, say.
    pub(super) fn part_to_rejoin(&mut self, peer: usize, reason: &str) {
        if self.role == Role::Primary {
            // The first of several disks that fail at once has ended the connection.
            let may_have_gone_on =
                self.may_write_beside(peer) || self.rejoin.is_some_and(|rejoin| rejoin.may_have_gone_on);
            self.rejoin = Some(Rejoin { by: Some(self.now + PATIENCE), may_have_gone_on });
        }
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
    }

    /// Whether a peer that we find again has gone on from the data that our applications know.
    pub(super) fn has_gone_on_from(&self, exposed: GenerationId, theirs: &Uuids) -> bool {
        // The bitmap of a source counts from the name of its resync: the generation that it leaves goes into the history.
        let is_parent = exposed.same_as(theirs.bitmap) || exposed.same_as(theirs.history[0]);
        self.rejoin.is_some_and(|rejoin| rejoin.may_have_gone_on) && is_parent
    }

    /// When applications have waited long enough.
    pub(super) fn rejoin_deadline(&self) -> Option<Instant> {
        self.rejoin.and_then(|rejoin| rejoin.by)
    }

    /// The peer has not come back in time: what waits for data is treated as the configuration says.
    pub(super) fn settle_rejoin(&mut self) {
        if self.rejoin_deadline().is_none_or(|by| by > self.now) {
            return;
        }
        self.rejoin = self.rejoin.map(|rejoin| Rejoin { by: None, ..rejoin });
        if self.suspended_no_data && !self.settings.suspend_without_data {
            self.suspended_no_data = false;
            self.log(LogLevel::Error, "the disk has failed, and the peer has not come back: I/O fails");
            (0..self.volumes.len()).for_each(|volume| self.release_frozen(volume));
        }
    }
}
