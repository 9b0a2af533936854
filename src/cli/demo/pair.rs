//! Two nodes on one machine: their files, their daemons and the admin commands that the demo sends.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::statvfs::statvfs;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};
use shimai_io::random::random_u64;
use shimai_model::shell;

use super::cleanup::Cleanup;
use super::load::WRITTEN_BYTES;
use super::node::{DemoNode, RESOURCE, configuration_path, write_configuration};
use super::pause;
use crate::client::ClientError;
use crate::nbd::{ExportAddress, ServerAddress};

/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a daemon may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The name of one of the two demo nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeName(pub(super) &'static str);

pub(super) const ALICE: NodeName = NodeName("alice");
pub(super) const BOB: NodeName = NodeName("bob");

/// The most disk space that a demo uses: the load's blocks on both disks, metadata and logs.
const SPACE_NEEDED_BYTES: u64 = 2 * WRITTEN_BYTES + (16 << 20);

/// The two nodes of the demo, with their files and daemons.
pub(super) struct DemoPair {
    directory: PathBuf,
    nbd_ports: [u16; 2],
    is_kept: bool,
    cleanup: Cleanup,
}

impl DemoPair {
    /// Size of each disk.
    pub(super) const DISK_MIB: u64 = 256;

    /// Creates the directory, the disks and the configuration.
    pub(super) fn new(is_kept: bool) -> anyhow::Result<Self> {
        let name = format!("shimai-demo-{:08x}", random_u64().context("cannot get random bytes")? as u32);
        let dir = std::env::temp_dir().join(name);
        let [link_alice, link_bob, nbd_alice, nbd_bob] = free_ports()?;
        check_free_space(&std::env::temp_dir())?;
        let cleanup = Cleanup::new(dir.clone());
        cleanup.clean_up_on_interrupt();
        let pair = Self { directory: dir, nbd_ports: [nbd_alice, nbd_bob], is_kept, cleanup };
        let nodes = [ALICE, BOB].map(|name| pair.node(name));
        for demo_node in nodes {
            demo_node.create_run_dir()?;
            demo_node.create_disk(Self::DISK_MIB << 20)?;
        }
        let [alice, bob] = nodes;
        let at = |port: u16| format!("127.0.0.1:{port}");
        write_configuration(&pair.directory, [(alice, at(link_alice)), (bob, at(link_bob))])?;
        Ok(pair)
    }

    /// Returns the directory that holds all files of the demo.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    fn node(&self, node: NodeName) -> DemoNode<'_> {
        DemoNode { directory: &self.directory, name: node.0 }
    }

    fn nbd_port(&self, node: NodeName) -> u16 {
        self.nbd_ports[index(node)]
    }

    /// Writes metadata on both disks.
    pub(super) fn create_metadata(&self) -> anyhow::Result<()> {
        for node in [ALICE, BOB] {
            self.node(node).create_metadata()?;
        }
        Ok(())
    }

    /// Starts a node's daemon and waits until it answers.
    pub(super) fn start(&mut self, node: NodeName) -> anyhow::Result<()> {
        let listen = format!("127.0.0.1:{}", self.nbd_port(node));
        // Spawn under the lock, so that the interrupt handler sees the new process.
        let mut state = self.cleanup.lock();
        state.processes[index(node)] = Some(self.node(node).spawn(&listen, &[], !self.is_kept)?);
        drop(state);
        self.node(node).wait_until_ready()
    }

    /// Lists the daemons' process IDs, as in `alice (process 12), bob (process 13)`.
    pub(super) fn processes(&self) -> String {
        let shown = |node: NodeName| {
            let process = self.cleanup.lock().processes[index(node)].as_ref().map_or(0, Child::id);
            format!("{} (process {process})", node.0)
        };
        format!("{}, {}", shown(ALICE), shown(BOB))
    }

    /// Kills a node's daemon with SIGKILL. Does not wait for it, because the kernel may take a while to finish its
    /// pending I/O.
    pub(super) fn kill(&mut self, node: NodeName) -> anyhow::Result<()> {
        let mut state = self.cleanup.lock();
        let process = state.processes[index(node)].as_mut().context("the daemon is not running")?;
        process.kill().context("cannot kill the daemon")
    }

    /// Waits until a killed daemon has exited, and reaps it.
    pub(super) fn reap(&mut self, node: NodeName) -> anyhow::Result<()> {
        let process = self.cleanup.lock().processes[index(node)].take();
        process.map_or(Ok(()), |mut process| Ok(process.wait().map(|_| ())?))
    }

    /// Runs an admin command for the demo resource on a node.
    pub(super) fn run_command(&self, node: NodeName, verb: Verb) -> anyhow::Result<()> {
        self.request(node, Request::new(verb, Some(RESOURCE)), COMMAND_TIMEOUT).map(|_| ())
    }

    /// Declares the two blank disks identical, which skips the initial resync.
    pub(super) fn skip_initial_sync(&self, node: NodeName) -> anyhow::Result<()> {
        let mut request = Request::new(Verb::NewCurrentUuid, Some(RESOURCE));
        request.options.clear_bitmap = true;
        self.request(node, request, COMMAND_TIMEOUT).map(|_| ())
    }

    /// Demotes a node. Retries for up to 5 s, until the daemon has noticed that its last client disconnected.
    pub(super) fn demote(&self, node: NodeName) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            match self.run_command(node, Verb::Secondary) {
                Err(_) if started.elapsed() < Duration::from_secs(5) => pause(Duration::from_millis(10)),
                result => return result,
            }
        }
    }

    /// KiB that the node got from its peer.
    pub(super) fn received_kib(&self, node: NodeName) -> anyhow::Result<u64> {
        let status = self.status(node)?;
        let volumes = status.peers.iter().flat_map(|peer| &peer.volumes);
        Ok(volumes.map(|volume| volume.received_kib).sum())
    }

    fn status(&self, node: NodeName) -> anyhow::Result<ResourceStatus> {
        let responses = self.request(node, Request::new(Verb::Status, Some(RESOURCE)), COMMAND_TIMEOUT)?;
        let found = responses.into_iter().find_map(|response| match response {
            Response::Status(mut statuses) => statuses.pop(),
            _ => None,
        });
        found.context("the daemon returned no status")
    }

    /// Sends a request to a node's daemon and returns the responses. A refusal is an error.
    fn request(&self, node: NodeName, request: Request, timeout: Duration) -> anyhow::Result<Vec<Response>> {
        self.node(node).request(request, timeout)
    }

    /// Returns the address of the node's NBD export.
    pub(super) fn nbd(&self, node: NodeName) -> ExportAddress {
        ExportAddress { server: ServerAddress::Tcp("127.0.0.1".into(), self.nbd_port(node)), export: RESOURCE.into() }
    }

    /// Returns the node's NBD export as a URI, for display.
    pub(super) fn uri(&self, node: NodeName) -> String {
        format!("nbd://127.0.0.1:{}/{RESOURCE}", self.nbd_port(node))
    }

    /// Shuts both daemons down. The files are removed on drop.
    pub(super) fn shut_down(&mut self) -> anyhow::Result<()> {
        for node in [BOB, ALICE] {
            match self.request(node, Request::new(Verb::Shutdown, None), EXIT_TIMEOUT) {
                Ok(_) => {}
                // The daemon may exit before its reply arrives.
                Err(error) if matches!(error.downcast_ref(), Some(ClientError::Broken { .. })) => {}
                Err(error) => return Err(error.context(format!("{}'s daemon does not exit", node.0))),
            }
            self.wait_for_exit(node)?;
        }
        Ok(())
    }

    fn wait_for_exit(&mut self, node: NodeName) -> anyhow::Result<()> {
        let started = Instant::now();
        while started.elapsed() < EXIT_TIMEOUT {
            let mut state = self.cleanup.lock();
            let Some(process) = state.processes[index(node)].as_mut() else { return Ok(()) };
            if let Some(status) = process.try_wait()? {
                state.processes[index(node)] = None;
                if !status.success() {
                    bail!("{}'s daemon exited with {status}", node.0);
                }
                return Ok(());
            }
            drop(state);
            pause(Duration::from_millis(5));
        }
        bail!("{}'s daemon did not exit within {} s", node.0, EXIT_TIMEOUT.as_secs())
    }

    /// Kills the daemons but keeps the files and logs.
    pub(super) fn stop_and_keep_files(&mut self) {
        let mut state = self.cleanup.lock();
        state.kill();
        state.cancel();
    }

    /// Leaves the daemons running and the files in place, and prints commands for using and stopping them.
    pub(super) fn leave_running(&mut self) {
        self.cleanup.lock().cancel();
        let shimai = std::env::current_exe().unwrap_or_else(|_| "shimai".into());
        let command = |node: NodeName, arguments: &str| {
            format!(
                "{} --config {} --node {} --run-dir {} {arguments}",
                shell::quote(&shimai.to_string_lossy()),
                shell::quote(&configuration_path(&self.directory).to_string_lossy()),
                node.0,
                shell::quote(&self.node(node).run_dir().to_string_lossy())
            )
        };
        tell!("Both nodes keep running; alice is Primary and serves {}", self.uri(ALICE));
        tell!("  {}", command(ALICE, "status --verbose"));
        tell!("  {}", command(BOB, "why data"));
        tell!("  qemu-io -f raw {} -c 'read 0 4k'      # or nbdfuse, nbd-client, qemu-system …", self.uri(ALICE));
        tell!("To stop them:");
        tell!("  {}", command(ALICE, "shutdown"));
        tell!("  {}", command(BOB, "shutdown"));
        tell!("  rm -r {}", shell::quote(&self.directory.to_string_lossy()));
    }
}

impl Drop for DemoPair {
    fn drop(&mut self) {
        self.cleanup.lock().clean_up();
    }
}

fn index(node: NodeName) -> usize {
    usize::from(node == BOB)
}

/// Fails if `dir` has too little free space for the demo.
pub(super) fn check_free_space(dir: &Path) -> anyhow::Result<()> {
    let found = statvfs(dir).with_context(|| format!("cannot check the free space in {}", dir.display()))?;
    let free = found.blocks_available().saturating_mul(found.fragment_size());
    require_free_space(dir, free)
}

fn require_free_space(dir: &Path, free: u64) -> anyhow::Result<()> {
    if free < SPACE_NEEDED_BYTES {
        bail!(
            "the demo needs {} MiB in {}, but only {} MiB are free; set TMPDIR to another directory",
            SPACE_NEEDED_BYTES >> 20,
            dir.display(),
            free >> 20
        );
    }
    Ok(())
}

/// Returns four unused ports. Each stays bound until all are chosen, so they differ.
fn free_ports() -> anyhow::Result<[u16; 4]> {
    let mut ports = [0; 4];
    let mut held = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0").context("no free port on loopback")?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_space_error_states_the_required_size() {
        let error = require_free_space(Path::new("/small"), 12 << 20).unwrap_err().to_string();
        assert_eq!(
            error,
            "the demo needs 144 MiB in /small, but only 12 MiB are free; set TMPDIR to another directory"
        );
        assert!(require_free_space(Path::new("/large"), 1 << 40).is_ok());
    }
}
