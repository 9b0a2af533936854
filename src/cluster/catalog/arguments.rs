//! The arguments from which a new volume or a new copy is planned.

use core::net::SocketAddr;

/// The arguments that `volume create` and `volume clone` share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewVolume {
    /// The volume's name.
    pub name: String,
    /// The pool. `None` means the default pool, or for a clone the pool of its source.
    pub pool: Option<String>,
    /// The nodes for the copies. Empty lets the cluster choose.
    pub nodes: Vec<String>,
    /// The node that restores a backup into the volume. It gets a copy if it can take one.
    pub restoring_node: Option<String>,
    /// A node that gets a copy if it can take one.
    pub preferred_node: Option<String>,
    /// Whether the caller formats the volume later, and records that.
    pub awaits_format: bool,
    /// The number of copies. `None` means one on each of `nodes`, or two.
    pub copies: Option<usize>,
    /// Whether a volume with two copies follows the multi-copy rules. Any other number of copies always does.
    pub is_multi_copy: bool,
    /// The size of a clone in bytes. `None` means that of its snapshot.
    pub clone_size: Option<u64>,
    /// The directory at which the volume's file system is mounted.
    pub mount: Option<String>,
    /// The file system type.
    pub fs: Option<String>,
    /// The virtual IP.
    pub vip: Option<String>,
    /// The `OPTION=VALUE` pairs.
    pub options: Vec<(String, String)>,
}

/// The arguments of `volume add-copy` and `volume replace-copy`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewCopy {
    /// The node that becomes a host.
    pub node: String,
    /// The pool. `None` means that of the replaced copy, or else that of the volume.
    pub pool: Option<String>,
    /// Whether the copy begins a new site.
    pub is_asynchronous: bool,
    /// Whether the host gets no disk.
    pub is_diskless: bool,
    /// A host of the site to join. `None` means the site of the replaced copy, or else the serving site.
    pub site_of: Option<String>,
    /// The replication address. `None` means the member's first address with the volume's port.
    pub address: Option<SocketAddr>,
    /// The node whose copy is removed when the new one has been filled.
    pub replaces: Option<String>,
}
