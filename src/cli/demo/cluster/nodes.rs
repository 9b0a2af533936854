//! Three cluster members on one machine, with fault injection.
//!
//! With permission to create network namespaces, each gets its own link, and the service gets a virtual IP. Otherwise
//! the three share the loopback interface, and network faults are unavailable.

use std::ffi::OsString;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shimai_control::{Request, Response, Verb};
use shimai_io::lock_file::Lock;
use shimai_io::random::random_u64;

use super::network::{Network, address, address_of};
use super::{Flaw, page, scripts};
use crate::demo::cleanup::Cleanup;
use crate::demo::node::{DemoNode, RESOURCE, configuration_path};
use crate::demo::pair::check_free_space;
use crate::drill::{ClientSpec, Fault, FaultInjector, MemberSocket};

/// The members' names by index.
pub(super) const NODES: [&str; 3] = ["alice", "bob", "carol"];
/// The last octet of the service's virtual IP.
const SERVICE_HOST: u8 = 100;
const NBD_PORT: u16 = 10809;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The network that the nodes use.
enum NetworkMode {
    Network(Network),
    /// Loopback addresses: their first three octets, random to avoid collisions, and the reason why namespaces are
    /// unavailable.
    Loopback([u8; 3], String),
}

/// The demo cluster: three nodes, or two nodes and an arbiter.
pub(super) struct DemoCluster {
    /// The members that have a copy and run services. They are the first of [`NODES`].
    pub(super) data_nodes: &'static [&'static str],
    directory: PathBuf,
    network_mode: NetworkMode,
    cleanup: Cleanup,
    /// The node whose daemon is paused with SIGSTOP.
    paused: Option<usize>,
    /// The node whose disk was detached.
    without_disk: Option<usize>,
    /// The locks that the web servers wait on, so that they exit when the demo does.
    web_server_locks: Vec<Lock>,
}

impl DemoCluster {
    /// Creates the directories, agents and network.
    pub(super) fn new(flaw: Option<Flaw>, has_arbiter: bool) -> anyhow::Result<Self> {
        let random = random_u64().context("cannot get random bytes")?;
        let dir = std::env::temp_dir().join(format!("shimai-demo-{:08x}", random as u32));
        check_free_space(&std::env::temp_dir())?;
        let cleanup = Cleanup::new(dir.clone());
        cleanup.clean_up_on_interrupt();
        let network_mode = match Network::new() {
            Ok(network) => NetworkMode::Network(network),
            Err(error) => {
                let [a, b, ..] = random.to_be_bytes();
                NetworkMode::Loopback([127, a.clamp(1, 254), b], format!("{error:#}"))
            }
        };
        let paused = None;
        let without_disk = None;
        let web_server_locks = Vec::new();
        let data_nodes = &NODES[..NODES.len() - usize::from(has_arbiter)];
        let mut cluster =
            Self { data_nodes, directory: dir, network_mode, cleanup, paused, without_disk, web_server_locks };
        cluster.create_files(flaw)?;
        Ok(cluster)
    }

    fn create_files(&mut self, flaw: Option<Flaw>) -> anyhow::Result<()> {
        for (index, name) in NODES.into_iter().enumerate() {
            let node = DemoNode { directory: &self.directory, name };
            node.create_run_dir()?;
            if index < self.data_nodes.len() {
                self.cleanup.lock().run_dirs.push(node.run_dir());
                let listen = node.run_dir().join(page::LISTEN_FILE);
                let lock_file = node.run_dir().join(page::LOCK_FILE);
                fs::write(listen, self.page_address(index))?;
                self.web_server_locks.push(Lock::on_file(&lock_file, Duration::ZERO)?);
            }
        }
        scripts::write(&self.directory, flaw)?;
        // The cluster's log defines the volume, so the configuration is empty.
        fs::write(configuration_path(&self.directory), "").context("cannot write the configuration")
    }

    /// Returns the directory that holds all files of the demo.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    fn node(&self, index: usize) -> DemoNode<'_> {
        DemoNode { directory: &self.directory, name: NODES.get(index).copied().unwrap_or_default() }
    }

    /// A node's own address.
    pub(super) fn address(&self, index: usize) -> Ipv4Addr {
        match self.network_mode {
            NetworkMode::Network(_) => address_of(index),
            NetworkMode::Loopback([a, b, c], _) => Ipv4Addr::new(a, b, c, u8::try_from(index + 1).unwrap_or(u8::MAX)),
        }
    }

    /// Returns the reason why network namespaces are unavailable, if they are.
    pub(super) fn no_network_reason(&self) -> Option<&str> {
        match &self.network_mode {
            NetworkMode::Network(_) => None,
            NetworkMode::Loopback(_, why) => Some(why),
        }
    }

    /// Returns the service's virtual IP, or `None` without network namespaces.
    pub(super) fn service_address(&self) -> Option<Ipv4Addr> {
        matches!(self.network_mode, NetworkMode::Network(_)).then(|| address(SERVICE_HOST))
    }

    fn page_address(&self, index: usize) -> String {
        match self.network_mode {
            NetworkMode::Network(_) => "0.0.0.0:80".into(),
            NetworkMode::Loopback(..) => format!("{}:8080", self.address(index)),
        }
    }

    /// Returns the drill's two clients: one for the NBD export and one for the web page.
    pub(super) fn clients(&self) -> anyhow::Result<[ClientSpec; 2]> {
        let texts = match self.service_address() {
            Some(address) => [format!("nbd://{address}/{RESOURCE}"), format!("http://{address}/")],
            None => {
                let addresses = || (0..self.data_nodes.len()).map(|index| self.address(index));
                [
                    addresses().map(|address| format!("nbd://{address}/{RESOURCE}")).collect::<Vec<_>>().join(","),
                    addresses().map(|address| format!("http://{address}:8080/")).collect::<Vec<_>>().join(","),
                ]
            }
        };
        let [volume, page] = texts.map(|text| text.parse::<ClientSpec>());
        Ok([volume?, page?])
    }

    /// Returns the name and admin socket of each daemon.
    pub(super) fn members(&self) -> Vec<MemberSocket> {
        let member = |index: usize| {
            let node = self.node(index);
            MemberSocket { name: node.name.into(), socket: node.socket() }
        };
        (0..NODES.len()).map(member).collect()
    }

    /// Starts a node's daemon and waits until it answers.
    pub(super) fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let nbd_listen = match self.network_mode {
            NetworkMode::Network(_) => format!("0.0.0.0:{NBD_PORT}"),
            NetworkMode::Loopback(..) => format!("{}:{NBD_PORT}", self.address(index)),
        };
        let environment: [(&str, OsString); 2] = [
            ("OCF_ROOT", self.directory.join("agents").into()),
            ("SHIMAI_FENCE_AGENTS", self.directory.join("power").into()),
        ];
        let spawn = || self.node(index).spawn(&nbd_listen, &environment, true);
        let mut state = self.cleanup.lock();
        let child = match &self.network_mode {
            NetworkMode::Network(network) => network.on_node(index, spawn)??,
            NetworkMode::Loopback(..) => spawn()?,
        };
        if let Some(process) = state.processes.get_mut(index) {
            *process = Some(child);
        }
        drop(state);
        self.node(index).wait_until_ready()
    }

    /// Runs an admin command for the demo resource on a node.
    fn run_command(&self, index: usize, verb: Verb, force: bool) -> anyhow::Result<()> {
        let mut request = Request::new(verb, Some(RESOURCE));
        request.options.force = force;
        self.node(index).request(request, COMMAND_TIMEOUT).map(drop)
    }

    /// Whether a node is the Primary of the demo resource.
    pub(super) fn is_primary(&self, index: usize) -> anyhow::Result<bool> {
        let reply = self.node(index).request(Request::new(Verb::Role, Some(RESOURCE)), COMMAND_TIMEOUT)?;
        Ok(matches!(reply.first(), Some(Response::Text(roles)) if roles.starts_with("Primary/")))
    }

    /// Assigns the virtual IP permanently to a node, bypassing the agents.
    pub(super) fn assign_service_address(&mut self, index: usize) -> anyhow::Result<()> {
        match &mut self.network_mode {
            NetworkMode::Network(network) => Ok(network.add_address(index, address(SERVICE_HOST))?),
            NetworkMode::Loopback(_, why) => bail!("there is no virtual IP to test: {why}"),
        }
    }

    /// Kills the daemons but keeps the files.
    pub(super) fn stop_and_keep_files(&self) {
        let mut state = self.cleanup.lock();
        state.kill();
        state.cancel();
    }

    fn signal(&self, index: usize, signal: Signal) -> anyhow::Result<()> {
        let mut state = self.cleanup.lock();
        let process = state.processes.get_mut(index).and_then(Option::as_mut).context("its daemon is not running")?;
        kill(Pid::from_raw(i32::try_from(process.id())?), signal)?;
        if signal == Signal::SIGKILL {
            process.wait()?;
        }
        Ok(())
    }

    fn kill_web_server(&self, index: usize, signal: Signal) -> anyhow::Result<()> {
        let number = fs::read_to_string(self.node(index).run_dir().join(page::PID_FILE))?;
        Ok(kill(Pid::from_raw(number.trim().parse()?), signal)?)
    }

    /// Whether the node's daemon has ended.
    fn is_off(&self, index: usize) -> anyhow::Result<bool> {
        let mut state = self.cleanup.lock();
        match state.processes.get_mut(index).and_then(Option::as_mut) {
            Some(process) => Ok(process.try_wait()?.is_some()),
            None => Ok(true),
        }
    }

    fn network(&mut self) -> anyhow::Result<&mut Network> {
        match &mut self.network_mode {
            NetworkMode::Network(network) => Ok(network),
            NetworkMode::Loopback(_, why) => bail!("{why}"),
        }
    }
}

impl FaultInjector for DemoCluster {
    fn unsupported_reason(&self, fault: Fault) -> Option<String> {
        let needs_namespaces =
            matches!(fault, Fault::Unplug | Fault::DropIncoming | Fault::DropOutgoing | Fault::Partition);
        self.no_network_reason().filter(|_| needs_namespaces).map(str::to_owned)
    }

    fn inject(&mut self, fault: Fault, node: &str, _: &str) -> anyhow::Result<()> {
        let index = NODES.iter().position(|name| *name == node).with_context(|| format!("there is no {node}"))?;
        let others = (0..NODES.len()).filter(|other| *other != index);
        match fault {
            Fault::KillDaemon => self.signal(index, Signal::SIGKILL)?,
            Fault::PauseDaemon => {
                self.paused = Some(index);
                self.signal(index, Signal::SIGSTOP)?;
            }
            Fault::LoseNode => {
                // Unplug first, so that the peers do not see the connections close.
                if let NetworkMode::Network(network) = &mut self.network_mode {
                    network.unplug(index)?;
                }
                self.signal(index, Signal::SIGKILL)?;
                // The web server runs only on the node that serves the volume.
                let _ = self.kill_web_server(index, Signal::SIGKILL);
            }
            Fault::Unplug => self.network()?.unplug(index)?,
            Fault::DropIncoming => {
                for other in others {
                    self.network()?.drop_packets(other, index)?;
                }
            }
            Fault::DropOutgoing => {
                for other in others {
                    self.network()?.drop_packets(index, other)?;
                }
            }
            Fault::Partition => {
                let other = usize::from(index == 0);
                self.network()?.drop_packets(index, other)?;
                self.network()?.drop_packets(other, index)?;
            }
            Fault::LoseDisk => {
                self.without_disk = Some(index);
                self.run_command(index, Verb::Detach, true)?;
            }
            Fault::KillService => self.kill_web_server(index, Signal::SIGKILL)?,
            Fault::StopService => self.kill_web_server(index, Signal::SIGTERM)?,
            Fault::Move | Fault::Standby | Fault::Fence => bail!("this fault is caused by a shimai command"),
        }
        Ok(())
    }

    fn revert_all(&mut self) -> anyhow::Result<()> {
        if let NetworkMode::Network(network) = &mut self.network_mode {
            network.restore_links()?;
        }
        if let Some(index) = self.paused.take() {
            self.signal(index, Signal::SIGCONT)?;
        }
        // Restart the node to get its disk back, as after a real repair.
        if let Some(index) = self.without_disk.take()
            && !self.is_off(index)?
        {
            self.signal(index, Signal::SIGKILL)?;
        }
        for index in 0..NODES.len() {
            if self.is_off(index)? {
                self.start(index)?;
            }
        }
        Ok(())
    }
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        self.cleanup.lock().clean_up();
    }
}
