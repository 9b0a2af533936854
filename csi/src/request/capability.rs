//! How a caller wants to use a volume.

use shimai_api::view::VolumeView;
use tonic::Status;

use super::{missing, quoted};
use crate::names::MIGRATABLE_LABEL;
use crate::proto::csi::VolumeCapability;
use crate::proto::csi::volume_capability::AccessType;
use crate::proto::csi::volume_capability::access_mode::Mode;

/// A file system that the driver can create, mount and grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FileSystem {
    #[default]
    Ext4,
    Xfs,
}

impl FileSystem {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Ext4, Self::Xfs].into_iter().find(|it| it.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// What appears at the target path.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Access {
    /// The raw device.
    Block,
    /// A file system. Without a `kind`, it is the one that the volume has. The flags may contain secrets.
    Mount { kind: Option<FileSystem>, flags: Vec<String> },
}

/// A capability that the driver supports.
#[derive(Clone)]
pub(crate) struct Capability {
    pub(crate) access: Access,
    pub(crate) is_read_only: bool,
    /// Whether a second node may open the raw device, for a live migration.
    pub(crate) is_migratable: bool,
}

/// Why a capability is refused. The calls have different codes for an unsupported one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CapabilityError {
    #[error("the request has no complete volume capability")]
    Missing,
    #[error(
        "ReadWriteMany file systems, ReadOnlyMany and other multi-node modes are not supported, because only one node can use a volume at a time; use ReadWriteOnce or ReadWriteOncePod (single-node-writer)"
    )]
    ManyNodes,
    #[error(
        "ReadWriteMany is only for the live migration of a raw block volume; use a class with the parameter migratable=true and at least two copies, or use ReadWriteOnce"
    )]
    ClassNotMigratable,
    #[error(
        "{0} does not allow ReadWriteMany; if only one node writes at a time, as in a live migration, run `shimai volume set {0} --label {MIGRATABLE_LABEL}=true`"
    )]
    VolumeNotMigratable(String),
    #[error("the access mode {0} is not supported; use single-node-writer")]
    UnknownMode(i32),
    #[error("the file system {0} is not supported; use ext4 or xfs")]
    FileSystem(String),
    #[error(
        "read-only raw block volumes are not supported, because a read-only mount does not stop writes to a device; use a clone"
    )]
    ReadOnlyBlock,
}

impl Capability {
    /// Parses the capability of a Node call. `is_read_only` is the flag of the same name in the request.
    pub(crate) fn for_node(capability: Option<&VolumeCapability>, is_read_only: bool) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| missing("volume_capability"))?;
        Self::parse(capability, is_read_only).map_err(|error| match error {
            CapabilityError::Missing => error.into(),
            _ => Status::failed_precondition(error.to_string()),
        })
    }

    /// Parses the capabilities of a Controller call, which needs at least one.
    pub(crate) fn parse_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, CapabilityError> {
        if capabilities.is_empty() {
            return Err(CapabilityError::Missing);
        }
        capabilities.iter().map(|it| Self::parse(it, false)).collect()
    }

    fn parse(capability: &VolumeCapability, is_read_only: bool) -> Result<Self, CapabilityError> {
        let mode = capability.access_mode.unwrap_or_default().mode;
        let mode = Mode::try_from(mode).map_err(|_| CapabilityError::UnknownMode(mode))?;
        let is_migratable = mode == Mode::MultiNodeMultiWriter;
        let is_read_only = match mode {
            Mode::Unknown => return Err(CapabilityError::Missing),
            Mode::SingleNodeWriter | Mode::MultiNodeMultiWriter => is_read_only,
            Mode::SingleNodeReaderOnly => true,
            _ => return Err(CapabilityError::ManyNodes),
        };
        let access = match capability.access_type.as_ref().ok_or(CapabilityError::Missing)? {
            AccessType::Block(_) if is_read_only => return Err(CapabilityError::ReadOnlyBlock),
            AccessType::Block(_) => Access::Block,
            AccessType::Mount(_) if is_migratable => return Err(CapabilityError::ManyNodes),
            AccessType::Mount(mount) => match FileSystem::parse(&mount.fs_type) {
                None if !mount.fs_type.is_empty() => return Err(CapabilityError::FileSystem(quoted(&mount.fs_type))),
                kind => Access::Mount { kind, flags: mount.mount_flags.clone() },
            },
        };
        Ok(Self { access, is_read_only, is_migratable })
    }

    /// Checks that an existing volume allows this capability.
    pub(crate) fn check_volume(&self, volume: &VolumeView) -> Result<(), CapabilityError> {
        if self.is_migratable && !allows_migration(volume) {
            return Err(CapabilityError::VolumeNotMigratable(volume.name.clone()));
        }
        Ok(())
    }

    /// The smallest volume that the catalog accepts, or on which mkfs creates a file system with a journal.
    pub(crate) fn least_bytes(&self) -> u64 {
        match self.access {
            Access::Block => 1 << 20,
            Access::Mount { kind: Some(FileSystem::Xfs), .. } => 300 << 20,
            Access::Mount { .. } => 16 << 20,
        }
    }
}

pub(crate) fn allows_migration(volume: &VolumeView) -> bool {
    volume.labels.get(MIGRATABLE_LABEL).is_some_and(|it| it == "true")
}

impl From<CapabilityError> for Status {
    fn from(error: CapabilityError) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

impl super::Parameters {
    /// Checks that a new volume would allow the capabilities. A single copy ties its users to one node.
    pub(crate) fn check_allows(&self, capabilities: &[Capability]) -> Result<(), CapabilityError> {
        if capabilities.iter().any(|it| it.is_migratable) && !(self.is_migratable() && self.copies() > 1) {
            return Err(CapabilityError::ClassNotMigratable);
        }
        Ok(())
    }
}
