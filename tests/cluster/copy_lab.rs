//! A test cluster whose `.res` resource has more than two hosts.

use crate::harness::Node;
use crate::harness::cluster::is_idle;
use crate::harness::configuration::{PORT, RESOURCE};
use crate::harness::disks::{first_difference, make_sparse, read_at};
use crate::harness::load::BLOCK;
use crate::harness::network::address;
use crate::harness::node::{CommandResult, summary};
use crate::harness::tools::assert_root;
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, has_exited, run_with_input};
use crate::network::Network;
use crate::writer::{Writer, local_connector};
use nix::sys::signal::Signal;
use shimai::control::copies::CopyStatus;
use shimai::metadata::layout::{Format, Layout, Placement, Striping};
use shimai::model::state::{ConnectionState, DiskState, Role};
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const NAMES: [&str; 5] = ["alpha", "bravo", "charlie", "delta", "echo"];
const DISK_BYTES: u64 = 32 << 20;

/// Short timeouts, and resyncs that clients do not throttle.
const FAST_OPTIONS: &str = "net { timeout 15; ping-int 2; connect-int 2; ping-timeout 10; ko-count 40; }
    disk { c-plan-ahead 0; resync-rate 400M; c-min-rate 0; }";

/// What a cluster member has of the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// A copy in the main site.
    Copy,
    /// The only copy of a second site.
    Remote,
    /// A host of the main site without a disk.
    Diskless,
}

pub(crate) const THREE_COPIES: &[Host] = &[Host::Copy; 3];

/// A cluster of real daemons, each of which is a host of the resource.
pub(crate) struct CopyLab {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    hosts: &'static [Host],
    disk_bytes: u64,
    is_running: Vec<bool>,
    /// Declared last, so that the files are removed after the daemons have stopped.
    dir: TempDir,
}

fn configuration(hosts: &[Host], sections: &str, disk_of: impl Fn(usize) -> PathBuf) -> String {
    let mut text = format!("resource {RESOURCE} {{\n{FAST_OPTIONS}\n{sections}\ndevice minor 0; meta-disk internal;\n");
    for (side, host) in hosts.iter().enumerate() {
        let disk = if *host == Host::Diskless { "none".into() } else { disk_of(side) };
        let name = NAMES[side];
        let address = address(side);
        text += &format!("on {name} {{ node-id {side}; address {address}:{PORT}; disk {}; }}\n", disk.display());
        for (other, other_host) in hosts[..side].iter().enumerate() {
            let protocol = if [host, other_host].contains(&&Host::Remote) { 'A' } else { 'C' };
            text += &format!("connection {{ host {}; host {name}; net {{ protocol {protocol}; }} }}\n", NAMES[other]);
        }
    }
    text + "}\n"
}

impl CopyLab {
    /// Creates the files and namespaces without starting any daemon. In `sections`, `DIR` stands for [`Self::scratch`].
    pub(crate) fn unstarted(hosts: &'static [Host], sections: &str) -> Self {
        Self::unstarted_with_disks(hosts, sections, DISK_BYTES, "")
    }

    /// Like [`Self::unstarted`], with disks of this size and further disk options.
    pub(crate) fn unstarted_with_disks(hosts: &'static [Host], sections: &str, disk_bytes: u64, options: &str) -> Self {
        assert_root();
        let network = Network::new(hosts.len());
        let dir = tempfile::Builder::new().prefix("shimai-cluster-").tempdir().expect("a directory can be created");
        let disk_of = |side: usize| dir.path().join(NAMES[side]).join("disk0.img");
        let text = configuration(hosts, &sections.replace("DIR", &dir.path().display().to_string()), disk_of);
        let text = text.replacen("disk {", &format!("disk {{{options}"), 1);
        let node = |(side, host): (usize, &Host)| {
            let disks = Vec::from_iter((*host != Host::Diskless).then(|| disk_of(side)));
            let name = NAMES[side];
            let namespace = network.namespaces[side].clone();
            let node = Node::new(name, namespace, dir.path().join(name), (disks, Vec::new()));
            fs::write(node.config(), &text).expect("the directory is writable");
            if let Some(disk) = node.disks.first() {
                make_sparse(disk, disk_bytes);
                node.ok(&["create-md", "--force", RESOURCE]);
            }
            node
        };
        let nodes = hosts.iter().enumerate().map(node).collect();
        Self { nodes, network, hosts, disk_bytes, is_running: vec![false; hosts.len()], dir }
    }

    /// Starts the daemons and forms the cluster, with the volume served on alpha and all copies synchronized.
    pub(crate) fn started(mut self) -> Self {
        self.sides().for_each(|side| self.start(side));
        self.form_cluster();
        self.run(0, "resource create data volume promotable");
        self.run(0, "primary --force data");
        self.wait_served_by(0);
        self.wait_in_sync();
        self
    }

    /// Makes all running daemons members of one cluster.
    pub(crate) fn form_cluster(&self) {
        self.run(0, "cluster init lab");
        for node in &self.nodes[1..] {
            run_with_input(node, &["cluster", "join"], &self.run(0, "cluster token"));
        }
        self.wait_for_output(0, "quorum status", &format!("{0} of {0}", self.nodes.len()));
    }

    pub(crate) fn sides(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    /// Returns a directory for the test's own files.
    pub(crate) fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Runs `shimai` with the arguments in `line` on a node.
    pub(crate) fn try_run(&self, side: usize, line: &str) -> CommandResult {
        self.nodes[side].shimai(&line.split(' ').collect::<Vec<_>>())
    }

    /// Like `try_run`, but asserts success and returns the output.
    pub(crate) fn run(&self, side: usize, line: &str) -> String {
        self.nodes[side].ok(&line.split(' ').collect::<Vec<_>>())
    }

    /// Asserts that a command fails with a message that contains `expected`.
    #[track_caller]
    pub(crate) fn assert_refused(&self, side: usize, line: &str, expected: &str) {
        let result = self.try_run(side, line);
        assert!(result.exit != Some(0) && result.err.contains(expected), "{line}: {result:?}");
    }

    /// Repeats a command until its output or error message contains `expected`.
    pub(crate) fn wait_for_output(&self, side: usize, line: &str, expected: &str) {
        until(&format!("`{line}` on {} says {expected:?}", NAMES[side]), WAIT_TIMEOUT, || {
            let CommandResult { out, err, .. } = self.try_run(side, line);
            if out.contains(expected) || err.contains(expected) { Ok(()) } else { Err(out + &err) }
        });
    }

    /// Starts a writer that tries the nodes' NBD sockets in turn, and waits for its first writes.
    pub(crate) fn writer(&self, seed: u64) -> Writer {
        let writer = Writer::start(self.nodes.iter().map(|node| local_connector(node.nbd_socket())).collect(), seed);
        writer.wait_for(50, WAIT_TIMEOUT);
        writer
    }

    pub(crate) fn start(&mut self, side: usize) {
        self.nodes[side].start();
        self.is_running[side] = true;
    }

    pub(crate) fn kill(&mut self, side: usize) {
        self.nodes[side].kill9();
        self.is_running[side] = false;
    }

    /// Freezes (SIGSTOP) or resumes a node's daemon. The lab does not query it while it is frozen.
    pub(crate) fn set_frozen(&mut self, side: usize, is_frozen: bool) {
        self.nodes[side].signal(if is_frozen { Signal::SIGSTOP } else { Signal::SIGCONT });
        self.is_running[side] = !is_frozen;
    }

    fn primary(&self) -> Option<usize> {
        let is_primary = |side: &usize| self.nodes[*side].try_status().is_ok_and(|status| status.role == Role::Primary);
        self.sides().filter(|side| self.is_running[*side]).find(is_primary)
    }

    /// The node that serves the volume; waits until there is one.
    pub(crate) fn serving(&self) -> usize {
        until("a node serves the volume", WAIT_TIMEOUT, || self.primary().ok_or_else(|| self.summary()))
    }

    pub(crate) fn wait_served_by(&self, side: usize) {
        until(&format!("{} serves the volume", NAMES[side]), WAIT_TIMEOUT, || {
            if self.primary() == Some(side) { Ok(()) } else { Err(self.summary()) }
        });
    }

    /// A node's view of the copies, from `status --json`.
    pub(crate) fn copy_status(&self, side: usize) -> Result<CopyStatus, String> {
        let CommandResult { out, err, .. } = self.try_run(side, "status --json data");
        let mut json: serde_json::Value = serde_json::from_str(&out).map_err(|_| err)?;
        serde_json::from_value(json[0]["copies"].take()).map_err(|_| out)
    }

    /// Waits until all copies are synchronized, and those in the Primary's site are in the in-sync set.
    pub(crate) fn wait_in_sync(&self) {
        until("all copies are synchronized", WAIT_TIMEOUT, || self.check_in_sync());
    }

    fn check_in_sync(&self) -> Result<(), String> {
        let primary = self.primary().ok_or_else(|| self.summary())?;
        for (node, host) in self.nodes.iter().zip(self.hosts) {
            let status = node.try_status()?;
            let is_marked = status.peers.iter().any(|peer| peer.volumes[0].out_of_sync_kib > 0);
            let is_connected = status.peers.iter().all(|peer| peer.connection == ConnectionState::Connected);
            if is_marked || !is_connected || (*host != Host::Diskless && status.volumes[0].disk < DiskState::Outdated) {
                return Err(self.summary());
            }
        }
        let status = self.copy_status(primary)?;
        let mut copies = status.copies.iter().filter(|copy| !copy.is_diskless);
        let is_done =
            copies.all(|copy| copy.is_synchronized == Some(true) && copy.is_in_sync_set != copy.is_asynchronous);
        if is_done && status.copies.len() == self.hosts.len() { Ok(()) } else { Err(format!("{status:?}")) }
    }

    /// Waits until no disk has a bit in its bitmap, so that a crash adds only the activity log to the next resync.
    pub(crate) fn wait_for_clear_bitmaps(&self) {
        let disks = || self.nodes.iter().flat_map(|node| &node.disks);
        let slots = disks().count() as u32 - 1;
        let layout =
            Layout::compute(Format::V09, Placement::Internal, self.disk_bytes, slots, Striping::default()).unwrap();
        let offset = layout.bitmap;
        let bytes = layout.bitmap_words_bytes_for(layout.usable_sectors);
        until("the cleared bits are on the disks", WAIT_TIMEOUT, || {
            let marked = disks().find(|disk| read_at(disk, offset, bytes as usize).iter().any(|byte| *byte != 0));
            marked.map_or(Ok(()), |disk| Err(format!("{} has bits", disk.display())))
        });
    }

    /// Returns a status summary of the running nodes, for failure messages.
    pub(crate) fn summary(&self) -> String {
        let line =
            |node: &Node| format!("{}: {}\n", node.name, node.try_status().map_or_else(|why| why, |it| summary(&it)));
        self.sides().filter(|side| self.is_running[*side]).map(|side| line(&self.nodes[side])).collect()
    }

    /// Starts the daemons that have stopped, and attaches the disks that are detached.
    fn restart_stopped(&mut self) {
        for side in self.sides() {
            if self.is_running[side] && has_exited(self.nodes[side].process()) {
                self.kill(side);
            }
            if !self.is_running[side] {
                self.start(side);
            }
            let is_detached = self.nodes[side].try_status().is_ok_and(|it| it.volumes[0].disk == DiskState::Diskless);
            if is_detached && self.hosts[side] != Host::Diskless {
                // This is refused while the disk still fails.
                self.try_run(side, "attach data");
            }
        }
    }

    /// Repairs all faults, then waits until writes succeed and all copies are synchronized. `acknowledged` returns the
    /// client's count of acknowledged writes.
    pub(crate) fn recover(&mut self, acknowledged: impl Fn() -> u64) {
        self.network.heal();
        self.restart_stopped();
        let goal = acknowledged() + 100;
        until("writes are acknowledged and all copies are synchronized", WAIT_TIMEOUT, || {
            self.restart_stopped();
            if acknowledged() >= goal { self.check_in_sync() } else { Err(self.summary()) }
        });
    }

    /// Asserts that all disks are identical and all daemons are alive. Clients must have stopped writing.
    pub(crate) fn check_copies(&mut self) {
        until("no operation is in progress", WAIT_TIMEOUT, || {
            self.check_in_sync()?;
            let is_done = self.nodes.iter().all(|node| node.try_status().is_ok_and(|status| is_idle(&status)));
            if is_done { Ok(()) } else { Err(self.summary()) }
        });
        let bytes = self.nodes[0].status().volumes[0].size_sectors * 512;
        assert!(bytes > 0, "the size is known");
        for disk in self.nodes[1..].iter().flat_map(|node| &node.disks) {
            let difference = first_difference(&self.nodes[0].disks[0], disk, bytes);
            assert!(difference.is_none(), "{}", difference.unwrap_or_default());
        }
        self.nodes.iter_mut().for_each(Node::assert_alive);
    }

    /// Repairs all faults, stops the writer, and checks that every disk has every acknowledged write.
    pub(crate) fn finish(&mut self, writer: Writer) {
        self.recover(|| writer.acknowledged());
        let ledger = writer.stop();
        self.check_copies();
        ledger.check("every copy", |block| read_at(&self.nodes[0].disks[0], block * BLOCK, BLOCK as usize));
    }
}

impl Drop for CopyLab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for side in self.sides().filter(|side| self.is_running[*side]) {
                let [status, why] =
                    ["status", "why data"].map(|line| self.try_run(side, &format!("--timeout 5 {line}")).out);
                eprintln!("--- {}\n{status}{why}", NAMES[side]);
            }
        }
        let Some(keep) = std::env::var_os("SHIMAI_CLUSTER_LOGS").map(PathBuf::from) else { return };
        let test_name = std::thread::current().name().unwrap_or("test").replace(':', "-");
        for node in &self.nodes {
            // Ignore errors: a missing log is obvious to its reader.
            let _ = fs::copy(node.log(), keep.join(format!("{test_name}-{}.log", node.name)));
        }
    }
}
