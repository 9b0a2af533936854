//! Turns a UUID comparison into a resync decision. Disk states override the UUIDs, policies or the operator resolve a
//! split brain, and some outcomes are refused.
//!
//! The direction depends only on exchanged data, so the two nodes choose opposite directions. One node alone may refuse
//! because of its own disk or role; the other then sees the connection close.

use std::fmt;

use shimai_model::state::{DiskState, Role};

use super::policy::{Policies, RoleConflict};
use super::rules::{Rule, Strategy, Verdict};
use super::tuple::{Context, Tuple};

/// One of the two nodes, as seen from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This node.
    Own,
    /// The peer node.
    Peer,
}

impl Side {
    /// The opposite side: the peer for this node, and this node for the peer.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Own => Self::Peer,
            Self::Peer => Self::Own,
        }
    }
}

/// The result of the handshake for a volume: no resync, a resync direction, or a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Replicate at once. Bits that are set stay.
    NoSync,
    /// Resync from here; `full`: set all bits first.
    Source {
        /// Whether the resync copies the whole volume.
        full: bool,
    },
    /// Resync from the peer; `full`: set all bits first.
    Target {
        /// Whether the resync copies the whole volume.
        full: bool,
    },
    /// Disconnect and stay StandAlone.
    Refuse(RefuseReason),
}

/// Why a connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefuseReason {
    /// The two disks have nothing in common.
    UnrelatedData,
    /// Both sides changed data and nothing decides whose changes are lost.
    SplitBrain,
    /// Both sides changed data, and a policy decides against this Primary, which cannot be demoted.
    LoserInUse,
    /// Both sides must speak at least this protocol version.
    NeedsProtocol(u32),
    /// Both sides must speak this version and have these features.
    NeedsFeature {
        /// The protocol version that the decision requires.
        version: u32,
        /// The feature bits that the decision requires.
        features: u32,
    },
    /// We would be the source, but our disk has no consistent data.
    SourceInconsistent,
    /// We would be the target, but are Primary with usable data.
    PrimaryWouldBecomeTarget,
    /// One side requested a dry run.
    DryRun,
}

impl fmt::Display for RefuseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnrelatedData => f.write_str("Unrelated data, aborting!"),
            Self::DryRun => f.write_str("dry-run connect, dropping connection"),
            Self::SplitBrain => f.write_str("Split-Brain detected but unresolved, dropping connection!"),
            Self::LoserInUse => {
                write!(f, "{} A policy decides against this Primary, which is in use", Self::SplitBrain)
            }
            Self::NeedsProtocol(version) => {
                write!(f, "To resolve this both sides have to support at least protocol {version}")
            }
            Self::NeedsFeature { version, features } => {
                write!(f, "To resolve this both sides have to support at least protocol {version}")?;
                write!(f, " and feature flags 0x{features:x}")
            }
            Self::SourceInconsistent => f.write_str("I shall become SyncSource, but I am inconsistent!"),
            Self::PrimaryWouldBecomeTarget => f.write_str("I shall become SyncTarget, but I am primary!"),
        }
    }
}

/// The input that determined the resync direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The rule that compared the generations decided alone.
    Rule,
    /// One disk is Inconsistent, the other is not.
    DiskStates,
    /// An after-split-brain policy; holds the number of Primaries.
    Policy(usize),
    /// The operator used `--discard-my-data` on one side.
    DiscardMyData,
}

/// The resync decision for a volume, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The resync direction, or the refusal.
    pub outcome: Outcome,
    /// The result of the UUID comparison. Apply its repair unless the outcome is a refusal.
    pub verdict: Verdict,
    /// A split brain was found, solved or not: run the handler `initial-split-brain`.
    pub split_brain: bool,
    /// Become Secondary before becoming target; if that fails, run `pri-lost-after-sb` and refuse as a split brain.
    pub demote_first: bool,
    reason: Reason,
}

impl Decision {
    /// The rule that fired.
    #[must_use]
    pub fn rule(&self) -> Rule {
        self.verdict.rule
    }

    /// The log message for this decision, in the wording that DRBD users search for.
    #[must_use]
    pub fn sentence(&self) -> String {
        let (from, role) = match self.outcome {
            Outcome::Refuse(reason) => return reason.to_string(),
            Outcome::NoSync => return format!("No resync ({})", self.verdict.rule),
            Outcome::Source { .. } => ("this", "source"),
            Outcome::Target { .. } => ("peer", "target"),
        };
        match self.reason {
            Reason::Rule => format!("Becoming sync {role} ({})", self.verdict.rule),
            Reason::DiskStates => format!("Becoming sync {role} due to disk states."),
            Reason::Policy(primaries) => {
                format!("Split-Brain detected, {primaries} primaries, automatically solved. Sync from {from} node")
            }
            Reason::DiscardMyData => format!("Split-Brain detected, manually solved. Sync from {from} node"),
        }
    }

    /// Whether `other` is a consistent decision for the peer: the opposite direction with the same `full` flag, the
    /// same refusal, or a one-sided refusal.
    #[must_use]
    pub fn agrees_with(&self, other: &Self) -> bool {
        use Outcome::{NoSync, Refuse, Source, Target};
        use RefuseReason::{PrimaryWouldBecomeTarget, SourceInconsistent};
        match (self.outcome, other.outcome) {
            (NoSync, NoSync) => true,
            (Source { full }, Target { full: other }) | (Target { full }, Source { full: other }) => full == other,
            (Refuse(SourceInconsistent), Target { .. } | Refuse(PrimaryWouldBecomeTarget))
            | (Target { .. } | Refuse(PrimaryWouldBecomeTarget), Refuse(SourceInconsistent))
            | (Refuse(PrimaryWouldBecomeTarget), Source { .. })
            | (Source { .. }, Refuse(PrimaryWouldBecomeTarget)) => true,
            (Refuse(SourceInconsistent | PrimaryWouldBecomeTarget), _) => false,
            (Refuse(own), Refuse(peer)) => own == peer,
            _ => false,
        }
    }
}

/// A tentative resync direction, before the checks for refusal. `source` is `None` for no resync.
struct Direction {
    source: Option<Side>,
    full: bool,
    reason: Reason,
    demote_first: bool,
}

/// Decides the resync from `verdict`, the policies, and both nodes' tuples and announced disk states (which may be
/// Negotiating).
#[must_use]
pub fn decide(
    verdict: Verdict,
    own: (&Tuple, DiskState),
    peer: (&Tuple, DiskState),
    context: &Context,
    policies: &Policies,
) -> Decision {
    let settled = (own.0.settled(own.1), peer.0.settled(peer.1));
    let overridden = by_disk_states(verdict, settled);
    let is_split_brain = matches!(verdict.strategy, Strategy::SplitBrain | Strategy::SplitBrainRecoverable);
    let direction = match immediate_refusal(verdict) {
        Some(reason) => Err(reason),
        None => overridden
            .or_else(|| by_identifiers(verdict))
            .or_else(|| by_policies(verdict, own.0, peer.0, context, policies))
            .or_else(|| by_discarding(verdict, own.0, peer.0))
            .ok_or(RefuseReason::SplitBrain),
    };
    let split_brain = is_split_brain && !matches!(&direction, Ok(direction) if direction.reason == Reason::DiskStates);
    let (outcome, reason, demote_first) = match direction {
        Err(reason) => (Outcome::Refuse(reason), Reason::Rule, false),
        Ok(direction) => {
            let outcome = outcome_of(&direction, own.1, settled.0, context, policies);
            (outcome, direction.reason, direction.demote_first)
        }
    };
    Decision { outcome, verdict, split_brain, demote_first, reason }
}

fn immediate_refusal(verdict: Verdict) -> Option<RefuseReason> {
    match verdict.strategy {
        Strategy::Unrelated => Some(RefuseReason::UnrelatedData),
        Strategy::NeedsProtocol(version) => Some(RefuseReason::NeedsProtocol(version)),
        Strategy::NeedsFeature { version, features } => Some(RefuseReason::NeedsFeature { version, features }),
        _ => None,
    }
}

/// An Inconsistent disk cannot be source while the other can, whatever the identifiers say.
fn by_disk_states(verdict: Verdict, (own, peer): (DiskState, DiskState)) -> Option<Direction> {
    let source = match (own, peer) {
        (DiskState::Inconsistent, peer) if peer > DiskState::Inconsistent => Side::Peer,
        (own, DiskState::Inconsistent) if own > DiskState::Inconsistent => Side::Own,
        _ => return None,
    };
    let full = matches!(verdict.strategy, Strategy::SplitBrain | Strategy::SourceFull | Strategy::TargetFull);
    Some(Direction { source: Some(source), full, reason: Reason::DiskStates, demote_first: false })
}

fn by_identifiers(verdict: Verdict) -> Option<Direction> {
    let (source, full) = match verdict.strategy {
        Strategy::NoSync => (None, false),
        Strategy::SourceBitmap => (Some(Side::Own), false),
        Strategy::SourceFull => (Some(Side::Own), true),
        Strategy::TargetBitmap => (Some(Side::Peer), false),
        Strategy::TargetFull => (Some(Side::Peer), true),
        _ => return None,
    };
    Some(Direction { source, full, reason: Reason::Rule, demote_first: false })
}

fn by_policies(
    verdict: Verdict,
    own: &Tuple,
    peer: &Tuple,
    context: &Context,
    policies: &Policies,
) -> Option<Direction> {
    let full = verdict.strategy == Strategy::SplitBrain;
    if full && !policies.always {
        return None;
    }
    let solved = policies.solve(own, peer, context)?;
    let reason = Reason::Policy(context.primaries());
    Some(Direction { source: Some(solved.source), full, reason, demote_first: solved.demote_first })
}

/// Resolves a split brain if exactly one side has `discard-my-data`. The resync uses the bitmaps if both start from the
/// same generation. Otherwise it is full, as in DRBD 9 (8.4 trusts the bitmaps).
fn by_discarding(verdict: Verdict, own: &Tuple, peer: &Tuple) -> Option<Direction> {
    let source = match (own.discard_my_data, peer.discard_my_data) {
        (true, false) => Side::Peer,
        (false, true) => Side::Own,
        _ => return None,
    };
    let full = verdict.strategy == Strategy::SplitBrain;
    Some(Direction { source: Some(source), full, reason: Reason::DiscardMyData, demote_first: false })
}

/// Turns a direction into an outcome, or refuses it because of the local disk or role. `announced` is the current disk
/// state, `settled` the state after attaching.
fn outcome_of(
    direction: &Direction,
    announced: DiskState,
    settled: DiskState,
    context: &Context,
    policies: &Policies,
) -> Outcome {
    let full = direction.full;
    let has_users = context.role == Role::Primary && announced >= DiskState::Consistent && !direction.demote_first;
    match direction.source {
        None => Outcome::NoSync,
        Some(Side::Own) if settled <= DiskState::Inconsistent => Outcome::Refuse(RefuseReason::SourceInconsistent),
        Some(Side::Own) => Outcome::Source { full },
        Some(Side::Peer) if has_users && policies.role_conflict != RoleConflict::Violently => {
            Outcome::Refuse(RefuseReason::PrimaryWouldBecomeTarget)
        }
        Some(Side::Peer) => Outcome::Target { full },
    }
}
