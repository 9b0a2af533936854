//! The name that the device of a forwarded attachment has in place of a resource's: `VOLUME@ID`.
//!
//! No resource has such a name, so a stop or a demotion of the volume on this node leaves the device alone.

use std::fmt;
use std::path::{Path, PathBuf};

/// A volume, and the id of one of its forwarded attachments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForwardedName {
    pub volume: String,
    pub id: u64,
}

impl ForwardedName {
    /// Returns `None` for the name of a resource.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (volume, id) = name.split_once('@').filter(|(_, id)| id.len() == 16)?;
        Some(Self { volume: volume.into(), id: u64::from_str_radix(id, 16).ok()? })
    }

    /// The NBD socket of the forwarder. It lacks the volume's name, because the path of a socket must be short.
    #[must_use]
    pub fn socket(&self, run_dir: &Path) -> PathBuf {
        run_dir.join(format!("{:016x}.forward", self.id))
    }
}

impl fmt::Display for ForwardedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:016x}", self.volume, self.id)
    }
}
