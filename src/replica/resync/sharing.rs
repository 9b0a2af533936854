//! What a paced resync knows about the rest of its node, and what it claims there.
//!
//! The engine compares the claims of all resources. Both nodes of a resync give it the same urgency, so the most urgent
//! resync of a cluster never yields.

use std::time::Duration;

use shimai_model::time::Instant;
use shimai_wire::resync_message::{ResyncMessage, SourceLoad};

use super::Syncer;
use super::context::{Context, Outcome};
use super::state::{PeerVolumeResync, ResyncState};

/// How long a claim holds unless it is renewed. A resync that is paused or cut off thus makes no other yield.
const CLAIM_DURATION: Duration = Duration::from_secs(2);

/// The unsent bytes beyond which a poll is a protocol error. A target sends one only after it has read the last reply.
const BACKLOG_MAX: u64 = 4 << 30;

/// A resync's claim to run at full speed on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncClaim {
    /// The volume's UpToDate copies, and the binary logarithm of the blocks left. The lowest goes first.
    pub urgency: (u8, u8),
    pub until: Instant,
}

/// One paced resync's part in its node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Share {
    pub(crate) claim: Option<ResyncClaim>,
    /// The number of this node's resyncs that yield, if this is one of them, and otherwise 0.
    pub(crate) yielding: u32,
}

impl PeerVolumeResync {
    /// The share of the running resync, if its target paces it.
    #[inline]
    pub(crate) fn share_mut(&mut self) -> Option<&mut Share> {
        self.running.as_mut()?.share.as_mut()
    }

    /// True if the target paces the running resync by this node's load, so that the source need not throttle it.
    pub(crate) fn is_paced(&self) -> bool {
        self.running.as_ref().is_some_and(|resync| resync.share.is_some())
    }

    /// Renews the claim, or withdraws it if `size_class` is 0. Returns `Share::yielding`.
    pub(super) fn claim(&mut self, now: Instant, good_copies: u8, size_class: u8) -> u32 {
        let Some(resync) = &mut self.running else { return 0 };
        let share = resync.share.get_or_insert_default();
        let claim = ResyncClaim { urgency: (good_copies, size_class), until: now + CLAIM_DURATION };
        share.claim = (size_class > 0).then_some(claim);
        share.yielding
    }
}

impl ResyncState {
    /// Counts a request of an application, or a write that a peer has mirrored.
    #[inline]
    pub(crate) fn count_request(&mut self, is_read: bool) {
        self.requests[usize::from(!is_read)] += 1;
    }

    pub(crate) fn own_requests(&self) -> u64 {
        self.requests[0] + self.requests[1]
    }

    pub(crate) fn set_other_requests(&mut self, requests: u64) {
        self.requests[2] = requests;
    }
}

impl Syncer<'_> {
    /// Replies to the target's poll.
    pub(crate) fn on_poll(&mut self, context: &mut Context<'_>, good_copies: u8, size_class: u8) -> Outcome {
        if context.sender.backlog() > BACKLOG_MAX {
            return Outcome::ProtocolError("the peer sends resync requests and does not read the replies".into());
        }
        let yielding = self.state.claim(context.out.now, good_copies, size_class);
        context.send_message(ResyncMessage::Load(SourceLoad { requests: self.shared.requests, good_copies, yielding }));
        Outcome::Continue
    }
}
