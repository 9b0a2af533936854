//! Policies that automatically resolve a split brain, or a Primary that would become sync target. All default to
//! `disconnect`.

use shimai_model::state::Role;

use super::decide::Side;
use super::tuple::{Context, Tuple};

/// `after-sb-0pri`: the split-brain policy when neither node is Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterSplitBrain0 {
    /// Do not resolve; disconnect.
    #[default]
    Disconnect,
    /// The side that was Primary when the link broke keeps its data.
    DiscardYoungerPrimary,
    /// The side that became Primary later keeps its data.
    DiscardOlderPrimary,
    /// A side without changes becomes target.
    DiscardZeroChanges,
    /// The side with fewer changed blocks becomes target.
    DiscardLeastChanges,
    /// Discard this node's changes: it becomes the resync target.
    DiscardLocal,
    /// The peer becomes target.
    DiscardRemote,
}

/// `after-sb-1pri`: one side is Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterSplitBrain1 {
    /// Do not resolve; disconnect.
    #[default]
    Disconnect,
    /// Apply `after-sb-0pri` only if it discards the Secondary's changes.
    Consensus,
    /// The Primary keeps its data.
    DiscardSecondary,
    /// Apply `after-sb-0pri`; a Primary that loses is demoted first.
    CallPriLost,
    /// Apply `after-sb-0pri`, even if the Primary's data changes while in use.
    Violently,
}

/// `after-sb-2pri`: both are Primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterSplitBrain2 {
    /// Do not resolve; disconnect.
    #[default]
    Disconnect,
    /// Apply `after-sb-0pri`; the Primary that loses is demoted first.
    CallPriLost,
    /// Apply `after-sb-0pri`, even if a Primary's data changes while in use.
    Violently,
}

/// `rr-conflict`: a Primary with usable data would become target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoleConflict {
    /// Refuse the connection.
    #[default]
    Disconnect,
    /// Run the handler `pri-lost`, and refuse.
    CallPriLost,
    /// Become sync target, although the data changes while in use.
    Violently,
    /// Refuse, then reconnect, because the roles may have changed by then.
    RetryConnect,
}

/// The configured split-brain and role-conflict policies. Both nodes have the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policies {
    /// Split brain, no Primary.
    pub none: AfterSplitBrain0,
    /// Split brain, one Primary.
    pub one: AfterSplitBrain1,
    /// Split brain, two Primaries.
    pub two: AfterSplitBrain2,
    /// `always-asbp`: apply the policies even if the bitmaps do not cover all differences.
    pub always: bool,
    /// `rr-conflict`: the policy for a Primary that would become sync target.
    pub role_conflict: RoleConflict,
}

/// A split-brain resolution chosen by a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Resolution {
    /// The node whose data survives.
    pub(super) source: Side,
    /// This node is the losing Primary and must be demoted first. If that fails, the split brain stays unresolved.
    pub(super) demote_first: bool,
}

impl Policies {
    /// Applies the policy for the current number of Primaries. `None` if it does not resolve the split brain.
    pub(super) fn solve(&self, own: &Tuple, peer: &Tuple, context: &Context) -> Option<Resolution> {
        let plain = |source| Resolution { source, demote_first: false };
        let with_demotion =
            |source| Resolution { source, demote_first: source == Side::Peer && context.role == Role::Primary };
        let as_none = || self.none.source(own, peer, context.resolve);
        let primary = if context.role == Role::Primary { Side::Own } else { Side::Peer };
        match context.primaries() {
            0 => as_none().map(plain),
            1 => match self.one {
                AfterSplitBrain1::Disconnect => None,
                AfterSplitBrain1::Consensus => as_none().filter(|&source| source == primary).map(plain),
                AfterSplitBrain1::DiscardSecondary => Some(plain(primary)),
                AfterSplitBrain1::CallPriLost => as_none().map(with_demotion),
                AfterSplitBrain1::Violently => as_none().map(plain),
            },
            _ => match self.two {
                AfterSplitBrain2::Disconnect => None,
                AfterSplitBrain2::CallPriLost => as_none().map(with_demotion),
                AfterSplitBrain2::Violently => as_none().map(plain),
            },
        }
    }
}

impl AfterSplitBrain0 {
    fn source(self, own: &Tuple, peer: &Tuple, resolve: bool) -> Option<Side> {
        // Bit 0 of the bitmap id shows which node was Primary when the split happened.
        let earlier = match (own.bitmap.primary_flag(), peer.bitmap.primary_flag()) {
            (true, false) => Some(Side::Own),
            (false, true) => Some(Side::Peer),
            _ => None,
        };
        let own_changes = own.changed_blocks;
        let peer_changes = peer.changed_blocks;
        match self {
            Self::Disconnect => None,
            Self::DiscardLocal => Some(Side::Peer),
            Self::DiscardRemote => Some(Side::Own),
            Self::DiscardYoungerPrimary => earlier.or(Some(most_changes(own_changes, peer_changes, resolve))),
            Self::DiscardOlderPrimary => {
                earlier.map(Side::other).or(Some(most_changes(own_changes, peer_changes, resolve)))
            }
            Self::DiscardZeroChanges if own_changes != 0 && peer_changes != 0 => None,
            Self::DiscardZeroChanges | Self::DiscardLeastChanges => {
                Some(most_changes(own_changes, peer_changes, resolve))
            }
        }
    }
}

/// The side with more changed blocks. In a tie, the side with the `resolve` flag loses.
fn most_changes(own: u64, peer: u64, resolve: bool) -> Side {
    if own > peer || own == peer && !resolve { Side::Own } else { Side::Peer }
}
