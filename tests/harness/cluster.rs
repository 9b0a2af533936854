//! A test pair: setup, startup, disk comparison and cleanup.

use super::configuration::{Files, MetaDisk, NODES, Options, RESOURCE};
use super::disks::{first_difference, make_sparse};
use super::drbdmeta::MetadataLocation;
use super::network::Network;
use super::node::Node;
use super::tools::assert_root;
use super::wait::{LONG, SHORT, until};
use shimai::control::status::{PeerStatus, ResourceStatus};
use shimai::model::state::{ConnectionState, DiskState, Role};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A test pair: two nodes and the network between them.
pub(crate) struct Cluster {
    pub(crate) a: Node,
    pub(crate) b: Node,
    pub(crate) network: Network,
    pub(crate) options: Options,
    /// Declared last, so that the files are removed after the daemons have stopped.
    dir: TempDir,
}

impl Cluster {
    /// Creates the files, namespaces and configuration, without metadata or running daemons.
    pub(crate) fn new(options: Options) -> Self {
        assert_root();
        let network = Network::new();
        let dir = tempfile::Builder::new()
            .prefix("shimai-e2e-")
            .permissions(world_accessible())
            .tempdir()
            .expect("a temporary directory can be created");
        let files = [0, 1].map(|side: usize| files(&dir.path().join(NODES[side]), &options));
        let text = options.text(&files);
        let [a, b] = [0, 1].map(|side: usize| {
            let dir = dir.path().join(NODES[side]);
            let node =
                Node::new(NODES[side], network.namespaces[side].clone(), dir, disk_paths(&files[side], &options, side));
            fs::write(node.config(), &text).expect("the directory is writable");
            node
        });
        Self { a, b, network, options, dir }
    }

    /// Returns a running pair that is connected, Secondary and UpToDate. The initial resync is skipped.
    pub(crate) fn ready(options: Options) -> Self {
        Self::new(options).into_ready()
    }

    /// Brings a pair from `new` to the state of `ready`.
    pub(crate) fn into_ready(mut self) -> Self {
        self.create_md();
        self.start();
        self.up();
        self.wait_both("connected", is_connected);
        for volume in 0..self.options.volumes {
            self.a.ok(&["new-current-uuid", "--clear-bitmap", &format!("{RESOURCE}/{volume}")]);
        }
        self.wait_in_sync();
        self
    }

    /// Like `ready`, with alpha promoted.
    pub(crate) fn with_primary(options: Options) -> Self {
        let cluster = Self::ready(options);
        cluster.a.ok(&["primary", RESOURCE]);
        cluster
    }

    /// Returns a directory for the test's own files.
    pub(crate) fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Both nodes.
    pub(crate) fn nodes(&self) -> [&Node; 2] {
        [&self.a, &self.b]
    }

    /// Writes metadata on both nodes.
    pub(crate) fn create_md(&self) {
        for (node, format) in self.nodes().into_iter().zip(self.options.formats) {
            node.ok(&["create-md", "--force", "--format", format.name(), RESOURCE]);
        }
    }

    /// Returns the KiB that a dead node's bitmaps and activity logs mark as possibly different, as drbdmeta reads them.
    pub(crate) fn marked_kib(&self, dead: &Node) -> u64 {
        dead.wait_for_disk_release();
        let copy = self.scratch().join("copy.img");
        dead.metadata.iter().map(|location| location.bitmap_and_al_kib(&copy)).sum()
    }

    /// Starts both daemons.
    pub(crate) fn start(&mut self) {
        self.a.start();
        self.b.start();
    }

    /// Brings the resource up on both nodes.
    pub(crate) fn up(&self) {
        for node in self.nodes() {
            node.up();
        }
    }

    /// Waits until `holds` is true for the status of both nodes.
    pub(crate) fn wait_both(&self, what: &str, holds: impl Fn(&ResourceStatus) -> bool) {
        for node in self.nodes() {
            node.wait(what, LONG, &holds);
        }
    }

    /// Waits until both nodes are connected and UpToDate, with no I/O in flight. Stop every load first.
    pub(crate) fn wait_in_sync(&self) {
        self.wait_both("in sync and idle", |status| is_in_sync(status) && is_idle(status));
    }

    /// Compares the data areas of all volumes.
    ///
    /// # Panics
    /// At the first difference.
    pub(crate) fn assert_identical(&self) {
        let status = self.a.status();
        assert!(!status.volumes.is_empty(), "a resource has volumes");
        for (volume, disks) in status.volumes.iter().zip(self.a.disks.iter().zip(&self.b.disks)) {
            assert!(volume.size_sectors > 0, "the size is known");
            let difference = first_difference(disks.0, disks.1, volume.size_sectors * 512);
            assert!(difference.is_none(), "volume {}: {}", volume.number, difference.unwrap_or_default());
        }
    }

    /// Waits until the pair is in sync and idle, then asserts that the disks are identical.
    pub(crate) fn assert_in_sync_and_identical(&self) {
        self.wait_in_sync();
        self.assert_identical();
    }

    /// Waits until the on-disk bitmaps are clear too. Cleared bits are written back within seconds, and an earlier
    /// crash would resync those blocks again.
    pub(crate) fn wait_written_back(&self) {
        for node in self.nodes() {
            until(&format!("{}: the bitmap is written back", node.name), SHORT, || {
                match node.metadata.iter().map(MetadataLocation::bitmap_kib).sum() {
                    0_u64 => Ok(()),
                    marked => Err(format!("{marked} KiB are marked")),
                }
            });
        }
    }

    /// Drops all packets until `heal`, and waits until `survivor` has disconnected.
    pub(crate) fn cut(&self, survivor: &Node) {
        self.network.cut();
        survivor.wait("the loss of the peer is noticed", LONG, |status| !is_connected(status));
    }

    /// Returns the peer of `node`.
    pub(crate) fn other(&self, node: &Node) -> &Node {
        if node.name == self.a.name { &self.b } else { &self.a }
    }
}

fn files(dir: &Path, options: &Options) -> Vec<Files> {
    fs::create_dir_all(dir).expect("the directory is writable");
    let files = (0..options.volumes).map(|volume| {
        let disk = dir.join(format!("disk{volume}.img"));
        make_sparse(&disk, options.disk_mib << 20);
        let metadata = match options.meta_disk {
            MetaDisk::Internal => disk.clone(),
            MetaDisk::Flexible | MetaDisk::Indexed => {
                let metadata = dir.join(format!("metadata{volume}.img"));
                make_sparse(&metadata, options.meta_disk.file_bytes());
                metadata
            }
        };
        Files { disk, metadata }
    });
    files.collect()
}

fn disk_paths(files: &[Files], options: &Options, side: usize) -> (Vec<PathBuf>, Vec<MetadataLocation>) {
    let location = |files: &Files| MetadataLocation {
        format: options.formats[side],
        meta_disk: options.meta_disk,
        file: files.metadata.clone(),
    };
    (files.iter().map(|files| files.disk.clone()).collect(), files.iter().map(location).collect())
}

/// Returns the status of the only peer.
pub(crate) fn peer(status: &ResourceStatus) -> &PeerStatus {
    status.peers.first().expect("a pair has a peer")
}

/// Returns the KiB that `node` has marked out of sync, over all volumes.
pub(crate) fn out_of_sync_kib(node: &Node) -> u64 {
    peer(&node.status()).volumes.iter().map(|volume| volume.out_of_sync_kib).sum()
}

/// Returns the KiB that `node` has sent and received since it started, for both resync and replication.
pub(crate) fn transferred_kib(node: &Node) -> u64 {
    peer(&node.status()).volumes.iter().map(|volume| volume.received_kib + volume.sent_kib).sum()
}

/// True if the peer is connected, including during a resync.
pub(crate) fn is_connected(status: &ResourceStatus) -> bool {
    status.peers.iter().all(|peer| peer.connection >= ConnectionState::Connected && peer.role != Role::Unknown)
}

/// True if the connection state is StandAlone.
pub(crate) fn is_stand_alone(status: &ResourceStatus) -> bool {
    status.peers.iter().all(|peer| peer.connection == ConnectionState::StandAlone)
}

/// True if all local and peer disks are UpToDate and no resync is running.
pub(crate) fn is_in_sync(status: &ResourceStatus) -> bool {
    let disks = status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate);
    let mut peer_volumes = status.peers.iter().flat_map(|peer| &peer.volumes);
    disks
        && status.peers.iter().all(|peer| peer.connection == ConnectionState::Connected)
        && peer_volumes.all(|volume| volume.peer_disk == DiskState::UpToDate && volume.out_of_sync_kib == 0)
}

/// True if no request is in flight.
pub(crate) fn is_idle(status: &ResourceStatus) -> bool {
    status.volumes.iter().all(|volume| volume.upper_pending == 0 && volume.lower_pending == 0)
        && status.peers.iter().all(|peer| peer.ap_in_flight == 0)
        && status.peers.iter().flat_map(|peer| &peer.volumes).all(|volume| volume.pending == 0 && volume.unacked == 0)
}

/// Waits until the local disk of `node` is in `state`.
pub(crate) fn wait_disk(node: &Node, state: DiskState) -> ResourceStatus {
    node.wait(&format!("disk {state}"), SHORT, |status| status.volumes.iter().all(|volume| volume.disk == state))
}

/// Returns directory permissions that admit other users, which PostgreSQL needs.
fn world_accessible() -> fs::Permissions {
    fs::Permissions::from_mode(0o755)
}
