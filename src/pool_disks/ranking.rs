//! Compares the disks of a volume. A node that was cut off does not know that its copy has fallen behind, so the latest
//! description of any copy decides for all.

use shimai_cluster::catalog::DiskRole;

use super::FoundDisk;

/// What is known about the data on a disk, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// A blank copy, or one whose resync or restore was interrupted.
    Inconsistent,
    /// A disk without a description, which may be a copy or a snapshot.
    Undescribed,
    Snapshot,
    /// A copy that may lack acknowledged writes.
    Behind,
    /// A copy that had every acknowledged write, as far as the descriptions know.
    InSync,
}

impl Condition {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inconsistent => "inconsistent",
            Self::Undescribed => "undescribed",
            Self::Snapshot => "snapshot",
            Self::Behind => "behind",
            Self::InSync => "in-sync",
        }
    }
}

/// The condition of `disk`, which is one of `all`.
pub fn condition(disk: &FoundDisk, all: &[FoundDisk]) -> Condition {
    let related = all.iter().filter(|other| other.is_related_to(disk)).filter_map(|other| other.description.as_ref());
    let verdicts = related.filter_map(|description| match &description.role {
        DiskRole::Copy { in_sync, .. } => Some((description.grant_version, in_sync.contains(&disk.id))),
        DiskRole::Snapshot { .. } => None,
    });
    match disk.role() {
        Some(DiskRole::Snapshot { .. }) => Condition::Snapshot,
        _ if disk.metadata.is_some_and(|it| !it.is_consistent) => Condition::Inconsistent,
        Some(DiskRole::Copy { settings, .. }) if settings.restore.is_some() => Condition::Inconsistent,
        None => Condition::Undescribed,
        _ if disk.metadata.is_some_and(|it| !it.is_up_to_date) => Condition::Behind,
        _ if verdicts.max().is_some_and(|(_, is_in_sync)| is_in_sync) => Condition::InSync,
        _ => Condition::Behind,
    }
}

/// Whether no other disk of its volume has newer consistent data. The times decide unless a copy is in sync.
pub fn is_newest(disk: &FoundDisk, all: &[FoundDisk]) -> bool {
    let rank = |disk: &FoundDisk| match condition(disk, all) {
        Condition::InSync => Some((u64::MAX, Condition::InSync)),
        known @ (Condition::Behind | Condition::Snapshot) => Some((disk.time().unwrap_or(u64::MAX), known)),
        Condition::Inconsistent | Condition::Undescribed => None,
    };
    let own = rank(disk);
    own.is_some() && all.iter().filter(|other| other.is_related_to(disk)).all(|other| rank(other) <= own)
}
