//! Classes each warning by the harm that it announces. The daemon refuses a change with a harm unless the request has `force`.

use crate::Warning;

/// What a change does to data or to its users, beyond what it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Harm {
    /// Data is lost or hidden.
    Loss,
    /// Data is put on storage that can lose all its copies at once.
    UnsafeStorage,
    /// A program is ended or loses its volume, and the cluster does not start it again.
    EndedProgram,
}

impl Warning {
    /// The harm that needs the caller's consent. `None` for a warning that only asks for attention.
    // The match has no wildcard, so that a new warning does not compile without its class.
    #[must_use]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub const fn harm(&self) -> Option<Harm> {
        match self {
            Self::FilesHidden { .. }
            | Self::ImportForced { .. }
            | Self::SnapshotLost { .. }
            | Self::BrokenPromise { .. } => Some(Harm::Loss),
            Self::PoolUnsafe { .. } | Self::PoolShared { .. } => Some(Harm::UnsafeStorage),
            Self::ProgramEnded { .. } | Self::UserCutOff { .. } | Self::UserOverridden { .. } => {
                Some(Harm::EndedProgram)
            }
            // The damage exists already. The change keeps its source, and the data that it replaces.
            Self::SourceDamaged { .. } | Self::ImportedInSync { .. } | Self::AdoptedDiskLeft { .. } => None,
            // The export has become narrower. A refusal would leave the same connections open.
            Self::SeveralWriters { .. } => None,
            // The volume has the copies that the request names or the cluster can give it.
            Self::SingleCopy { .. }
            | Self::FewerCopies { .. }
            | Self::CopyAbsent { .. }
            | Self::CopyOnArbiter { .. }
            | Self::CopyNotInSync { .. }
            | Self::CopyStays { .. }
            | Self::ZoneShared { .. }
            | Self::SnapshotStays { .. }
            | Self::ResourceNotEvacuated { .. } => None,
            // These cost availability, space or time. A step that then fails returns an error, or is a finding of the health.
            Self::Votes { .. }
            | Self::ExportDoesNotFailOver { .. }
            | Self::ExportPortClosed { .. }
            | Self::PoolHazard { .. }
            | Self::FileSystemCannotGrow { .. }
            | Self::FileSystemNeedsResize { .. }
            | Self::ChecksumsPending { .. }
            | Self::BackupLocationUntried { .. }
            | Self::BackupTrial { .. }
            | Self::BackupTrialSkipped { .. }
            | Self::SnapshotsAreCopies { .. }
            | Self::SnapshotsAreAvoidableCopies { .. }
            | Self::SnapshotMayNotFit { .. }
            | Self::SnapshotKeepsSpace { .. } => None,
            // The request has had no effect on this.
            Self::VolumeDiffers { .. } | Self::RebuildHasNoEffect { .. } | Self::OptionHasNoEffect { .. } => None,
            // Only a client gets this, from a later daemon that has classed the warning itself.
            Self::Unknown => None,
        }
    }
}
