//! The ways in which a promise can be broken, and whether a change may introduce each.
//!
//! A breach has only what identifies it, so that it compares equal before and after an unrelated change.

use core::net::IpAddr;

use super::Consent;
use super::planned_state::PlannedState;
use crate::catalog::Volume;
use crate::catalog::writers::WriterId;
use crate::commands::safety::Separation;
use crate::state::ClusterState;
use shimai_model::advice::Advice;

/// One broken promise. A refusal names the first in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Breach {
    /// The configuration is unsafe in any state of the cluster, for the reason in the sentence. The advice avoids that.
    UnsafeConfiguration(String, Option<Advice>),
    /// A volume has no cluster resource.
    ResourceMissing {
        volume: String,
    },
    /// A volume's cluster resource is no promotable clone.
    NotPromotable {
        volume: String,
    },
    /// A volume's cluster resource asks for several Primaries. Only one gets the grant, so the others fail again and again.
    SeveralPrimaries {
        volume: String,
        clone: String,
    },
    /// A location or a colocation names a volume's primitive instead of its clone. It applies to one instance, whose node changes with every
    /// plan, so the copies stop and start again and again.
    ConstraintOnInstance {
        volume: String,
        clone: String,
        constraint: String,
    },
    /// A virtual IP is the address of a member. The probe for duplicates misses a member that is off, which then cannot return.
    AddressOfMember {
        address: IpAddr,
        member: String,
    },
    /// Two users may write to a volume, and each has a cache that the other's writes would bypass.
    TwoWriters {
        volume: String,
        writers: [WriterId; 2],
    },
    /// Volumes start and move independently. Mounting the outer one would hide the inner one, and stopping it would unmount both.
    MountPointsOverlap {
        mounts: [(String, String); 2],
    },
    /// Another cluster resource has the virtual IP of a volume too.
    AddressTwice {
        volume: String,
        address: IpAddr,
        service: String,
    },
    /// The client of an export of `volume` needs the virtual IP of `owner`.
    AddressLost {
        owner: String,
        volume: String,
        client: String,
        cause: AddressLoss,
    },
    /// The device of an attachment cannot work.
    DeviceStalled {
        volume: String,
        attachment: u64,
        cause: Stall,
    },
    DataLost {
        volume: String,
        cause: DataLoss,
    },
    SnapshotLost {
        volume: String,
        snapshot: String,
        cause: SnapshotLoss,
    },
    /// A volume's record has a mount or a virtual IP, and the configuration lacks that resource.
    DerivedResourceMissing {
        volume: String,
        service: String,
    },
    /// No constraint keeps a volume's virtual IP on its Primary.
    AddressLeavesVolume {
        volume: String,
    },
    /// A change removes the dependency of a service on its mount or disk.
    DependencyLost(Separation),
    /// A service would run without its mount or disk, as the sentence says.
    ServiceWithoutStorage(String),
    /// A manual start or promotion gives a service one instance too many. `node` has another one.
    RunsTwice {
        service: String,
        node: String,
    },
    /// A manual action leaves a service running on a node without its mount, disk or volume.
    StorageMissing {
        service: String,
        storage: String,
        node: String,
    },
    /// The copies of a volume must keep apart from another resource, so one stops whenever that resource comes to its node.
    /// `remedy` is the command that ends this.
    CopiesYield {
        volume: String,
        remedy: Advice,
    },
    /// The plan does not carry out a move, for the reason in the sentence.
    CannotFinish {
        service: String,
        reason: String,
        /// What removes the obstacle, if one command does.
        remedy: Option<Advice>,
    },
    /// The plan moves a service, or its promoted role, to `node`, and the next plan moves it on to `preferred`.
    MoveUndone {
        service: String,
        is_role: bool,
        node: String,
        preferred: String,
    },
    /// The plan promotes another copy while a verify has found that the copies differ.
    DifferingCopyPromoted(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AddressLoss {
    Removed,
    Stopped,
    /// The owner of the address cannot be served, so the address will stop with its Primary.
    OwnerUnserved,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stall {
    /// The device's node leaves the cluster.
    NodeLeaves,
    /// The configuration asks to demote or stop the Primary that the attachment keeps on its node.
    Demoted,
    /// The temporary constraint of a move prefers this other node.
    MovedTo(String),
    /// No node that has the data runs the volume.
    NoSource(Onset),
    BelowMinimum(Onset),
}

/// When a device lacks its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Onset {
    /// When the plan is carried out.
    WithPlan,
    /// At the latest when every maintenance has ended, and the copies on nodes in standby have stopped.
    WithStandby,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataLoss {
    /// No member has every acknowledged write.
    Lost,
    /// Only nodes that are gone have them, if any.
    NotOnStayingNode,
    /// No node that stays has a copy, not even one that is behind.
    NoCopy,
    /// The plan stops this node's copy, whose file was removed and has the only current data.
    OpenFileCloses(String),
    /// An operation stops all copies whose removed files have the only current data. The string is the node of one.
    OperationClosesFiles(String),
    /// The same for the stop of the cluster, which ends the daemons after the plan.
    ShutdownClosesFiles(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SnapshotLoss {
    Lost,
    NotOnStayingNode,
    /// Every part belongs to a copy that is being removed.
    CopyRemoved,
}

/// What a review does with a change that introduces a breach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    /// The volume's settings allow it.
    Allow,
    RefuseUnlessForced,
    Refuse,
}

impl Policy {
    pub(super) fn is_met_by(self, consent: Consent) -> bool {
        match self {
            Self::Allow => true,
            Self::RefuseUnlessForced => consent >= Consent::Forced,
            Self::Refuse => consent == Consent::Unconditional,
        }
    }
}

impl Breach {
    /// `--force` overrides a breach that an operator can mean. Scripts for `pcs` pass that option by habit, so it overrides none
    /// that would damage data or leave a device waiting.
    pub(super) fn policy(&self, planned: &PlannedState<'_>) -> Policy {
        match self {
            Self::TwoWriters { volume, writers } => {
                let is_shared = planned.state.catalog.volumes.get(volume).is_some_and(|it| it.allows_network_writes);
                match writers {
                    [WriterId::Service(_), WriterId::Service(_)] => Policy::RefuseUnlessForced,
                    [_, WriterId::Export(_)] if is_shared => Policy::Allow,
                    _ => Policy::Refuse,
                }
            }
            Self::AddressLost { cause: AddressLoss::Removed, .. }
            | Self::AddressTwice { .. }
            | Self::AddressLeavesVolume { .. }
            | Self::CopiesYield { .. }
            | Self::DependencyLost(_)
            | Self::ServiceWithoutStorage(_)
            | Self::RunsTwice { .. }
            | Self::StorageMissing { .. }
            | Self::CannotFinish { .. }
            | Self::MoveUndone { .. }
            | Self::DifferingCopyPromoted(_) => Policy::RefuseUnlessForced,
            _ => Policy::Refuse,
        }
    }

    /// The volume that the breach concerns, if any.
    pub(super) fn volume(&self) -> Option<&str> {
        match self {
            Self::ResourceMissing { volume }
            | Self::NotPromotable { volume }
            | Self::SeveralPrimaries { volume, .. }
            | Self::ConstraintOnInstance { volume, .. }
            | Self::CopiesYield { volume, .. }
            | Self::TwoWriters { volume, .. }
            | Self::MountPointsOverlap { mounts: [(volume, _), _] }
            | Self::AddressTwice { volume, .. }
            | Self::AddressLost { volume, .. }
            | Self::DeviceStalled { volume, .. }
            | Self::DataLost { volume, .. }
            | Self::SnapshotLost { volume, .. }
            | Self::DerivedResourceMissing { volume, .. }
            | Self::AddressLeavesVolume { volume } => Some(volume),
            Self::UnsafeConfiguration(..)
            | Self::AddressOfMember { .. }
            | Self::DependencyLost(_)
            | Self::ServiceWithoutStorage(_)
            | Self::RunsTwice { .. }
            | Self::StorageMissing { .. }
            | Self::CannotFinish { .. }
            | Self::MoveUndone { .. }
            | Self::DifferingCopyPromoted(_) => None,
        }
    }

    /// The volume whose stop is the cause of the breach, if that is a stop.
    fn stopped_volume(&self) -> Option<&str> {
        match self {
            Self::DeviceStalled { cause: Stall::NodeLeaves, .. } => None,
            Self::DeviceStalled { volume, .. } | Self::DataLost { volume, cause: DataLoss::OpenFileCloses(_) } => {
                Some(volume)
            }
            Self::AddressLost { owner, cause: AddressLoss::Stopped | AddressLoss::OwnerUnserved, .. } => Some(owner),
            _ => None,
        }
    }

    /// Whether the cause is the stop for an operation that the change begins. The operation starts the copies again, and its
    /// command has decided whether their users can wait for that.
    pub(super) fn is_part_of_operation(&self, before: &ClusterState, after: &ClusterState) -> bool {
        let operation =
            |state: &ClusterState, name: &str| Some(state.catalog.volumes.get(name)?.operation.as_ref()?.id);
        self.stopped_volume()
            .is_some_and(|name| operation(after, name).is_some_and(|id| operation(before, name) != Some(id)))
    }

    /// Whether the cluster is already at work to end the breach, so that it needs no operator.
    pub(super) fn is_passing(&self, state: &ClusterState) -> bool {
        let has_operation = |volume: &Volume| volume.operation.is_some();
        // The leader removes a replaced copy by itself, and the snapshots follow to the other copies.
        matches!(self, Self::SnapshotLost { cause: SnapshotLoss::CopyRemoved, .. })
            || self.stopped_volume().and_then(|name| state.catalog.volumes.get(name)).is_some_and(has_operation)
    }
}
