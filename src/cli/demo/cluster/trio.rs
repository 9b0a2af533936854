//! Two nodes and an arbiter on one machine, with fault injection.
//!
//! With permission to create network namespaces, each gets its own link, and the service gets a virtual IP. Otherwise
//! the three share the loopback interface, and network faults are unavailable.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::network::{Network, address, address_of};
use super::{Flaw, page, scripts};
use crate::cli::demo::node::{Node, RESOURCE, write_configuration};
use crate::cli::demo::pair::check_room;
use crate::cli::demo::remains::Remains;
use crate::cli::drill::{Client, Fault, Hands, Member};
use crate::control::{Request, Verb};
use crate::io::random::random_u64;

/// The node names by index. The last one is the arbiter.
pub(super) const NODES: [&str; 3] = ["alice", "bob", "carol"];
pub(super) const ARBITER: usize = 2;
/// The last octet of the service's virtual IP.
const SERVICE_HOST: u8 = 100;
/// The size of each disk. It is small so that a full resync is quick.
const DISK_BYTES: u64 = 32 << 20;
const REPLICATION_PORT: u16 = 7789;
const NBD_PORT: u16 = 10809;
const COMMAND_PATIENCE: Duration = Duration::from_secs(60);

/// The network that the nodes use.
enum Ground {
    Network(Network),
    /// Loopback addresses: their first three octets, random to avoid collisions, and the reason why namespaces are
    /// unavailable.
    Loopback([u8; 3], String),
}

/// The demo cluster: two nodes and an arbiter.
pub(super) struct Trio {
    folder: PathBuf,
    ground: Ground,
    remains: Remains,
    /// The node whose daemon is paused with SIGSTOP.
    halted: Option<usize>,
    /// The node whose disk was detached.
    without_disk: Option<usize>,
    /// The locks that the web servers wait on, so that they exit when the demo does.
    lives: Vec<Flock<File>>,
}

impl Trio {
    /// Creates the directories, disks, agents and network.
    pub(super) fn new(flaw: Option<Flaw>) -> anyhow::Result<Self> {
        let random = random_u64().context("cannot get random bytes")?;
        let folder = std::env::temp_dir().join(format!("shimai-demo-{:08x}", random as u32));
        check_room(&std::env::temp_dir())?;
        let remains = Remains::new(folder.clone());
        remains.clear_when_interrupted();
        let ground = match Network::new() {
            Ok(network) => Ground::Network(network),
            Err(error) => {
                let [a, b, ..] = random.to_be_bytes();
                Ground::Loopback([127, a.clamp(1, 254), b], format!("{error:#}"))
            }
        };
        let (halted, without_disk, lives) = (None, None, Vec::new());
        let mut trio = Self { folder, ground, remains, halted, without_disk, lives };
        trio.make_files(flaw)?;
        Ok(trio)
    }

    fn make_files(&mut self, flaw: Option<Flaw>) -> anyhow::Result<()> {
        for (place, name) in NODES.into_iter().enumerate() {
            let node = Node { folder: &self.folder, name };
            node.make_folder()?;
            if place != ARBITER {
                node.make_disk(DISK_BYTES)?;
                node.create_metadata()?;
                self.remains.lock().run_dirs.push(node.run_dir());
                let (listen, life) = (node.run_dir().join(page::LISTEN), node.run_dir().join(page::LIFE));
                fs::write(listen, self.page_address(place))?;
                let life = Flock::lock(File::create(life)?, FlockArg::LockExclusive);
                self.lives.push(life.map_err(|(_, error)| error)?);
            }
        }
        scripts::write(&self.folder, flaw)?;
        let host = |place: usize| (self.node(place), format!("{}:{REPLICATION_PORT}", self.address(place)));
        write_configuration(&self.folder, [host(0), host(1)])
    }

    /// Returns the directory that holds all files of the demo.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    fn node(&self, place: usize) -> Node<'_> {
        Node { folder: &self.folder, name: NODES.get(place).copied().unwrap_or_default() }
    }

    /// A node's own address.
    pub(super) fn address(&self, place: usize) -> Ipv4Addr {
        match self.ground {
            Ground::Network(_) => address_of(place),
            Ground::Loopback([a, b, c], _) => Ipv4Addr::new(a, b, c, u8::try_from(place + 1).unwrap_or(u8::MAX)),
        }
    }

    /// Returns the reason why network namespaces are unavailable, if they are.
    pub(super) fn lacks_network(&self) -> Option<&str> {
        match &self.ground {
            Ground::Network(_) => None,
            Ground::Loopback(_, why) => Some(why),
        }
    }

    /// Returns the service's virtual IP, or `None` without network namespaces.
    pub(super) fn service_address(&self) -> Option<Ipv4Addr> {
        matches!(self.ground, Ground::Network(_)).then(|| address(SERVICE_HOST))
    }

    fn page_address(&self, place: usize) -> String {
        match self.ground {
            Ground::Network(_) => "0.0.0.0:80".into(),
            Ground::Loopback(..) => format!("{}:8080", self.address(place)),
        }
    }

    /// Returns the drill's two clients: one for the NBD export and one for the web page.
    pub(super) fn clients(&self) -> anyhow::Result<[Client; 2]> {
        let texts = match self.service_address() {
            Some(address) => [format!("nbd://{address}/{RESOURCE}"), format!("http://{address}/")],
            None => {
                let [alice, bob] = [self.address(0), self.address(1)];
                [
                    format!("nbd://{alice}/{RESOURCE},nbd://{bob}/{RESOURCE}"),
                    format!("http://{alice}:8080/,http://{bob}:8080/"),
                ]
            }
        };
        let [volume, page] = texts.map(|text| text.parse::<Client>());
        Ok([volume?, page?])
    }

    /// Returns the name and admin socket of each daemon.
    pub(super) fn members(&self) -> Vec<Member> {
        let member = |place: usize| {
            let node = self.node(place);
            Member { name: node.name.into(), socket: node.socket() }
        };
        (0..NODES.len()).map(member).collect()
    }

    /// Starts a node's daemon and waits until it answers.
    pub(super) fn start(&mut self, place: usize) -> anyhow::Result<()> {
        let nbd_listen = match self.ground {
            Ground::Network(_) => format!("0.0.0.0:{NBD_PORT}"),
            Ground::Loopback(..) => format!("{}:{NBD_PORT}", self.address(place)),
        };
        let environment: [(&str, OsString); 2] = [
            ("OCF_ROOT", self.folder.join("agents").into()),
            ("SHIMAI_FENCE_AGENTS", self.folder.join("power").into()),
        ];
        let spawn = || self.node(place).spawn(&nbd_listen, &environment, true);
        let mut things = self.remains.lock();
        let child = match &self.ground {
            Ground::Network(network) => network.on_node(place, spawn)??,
            Ground::Loopback(..) => spawn()?,
        };
        if let Some(process) = things.processes.get_mut(place) {
            *process = Some(child);
        }
        drop(things);
        self.node(place).wait()
    }

    /// Runs an admin command for the demo resource on a node.
    pub(super) fn ask(&self, place: usize, verb: Verb, force: bool) -> anyhow::Result<()> {
        let mut request = Request::new(verb, Some(RESOURCE));
        request.options.force = force;
        self.node(place).request(request, COMMAND_PATIENCE).map(drop)
    }

    /// Assigns the virtual IP permanently to a node, bypassing the agents.
    pub(super) fn nail_address(&mut self, place: usize) -> anyhow::Result<()> {
        match &mut self.ground {
            Ground::Network(network) => Ok(network.give(place, address(SERVICE_HOST))?),
            Ground::Loopback(_, why) => bail!("there is no virtual IP to test: {why}"),
        }
    }

    /// Kills the daemons but keeps the files.
    pub(super) fn preserve(&self) {
        let mut things = self.remains.lock();
        things.kill();
        things.leave();
    }

    fn signal(&self, place: usize, signal: Signal) -> anyhow::Result<()> {
        let mut things = self.remains.lock();
        let process = things.processes.get_mut(place).and_then(Option::as_mut).context("its daemon is not running")?;
        kill(Pid::from_raw(i32::try_from(process.id())?), signal)?;
        if signal == Signal::SIGKILL {
            process.wait()?;
        }
        Ok(())
    }

    fn kill_page(&self, place: usize, signal: Signal) -> anyhow::Result<()> {
        let number = fs::read_to_string(self.node(place).run_dir().join(page::PROCESS))?;
        Ok(kill(Pid::from_raw(number.trim().parse()?), signal)?)
    }

    /// Whether the node's daemon has ended.
    fn is_off(&self, place: usize) -> anyhow::Result<bool> {
        let mut things = self.remains.lock();
        match things.processes.get_mut(place).and_then(Option::as_mut) {
            Some(process) => Ok(process.try_wait()?.is_some()),
            None => Ok(true),
        }
    }

    fn network(&mut self) -> anyhow::Result<&mut Network> {
        match &mut self.ground {
            Ground::Network(network) => Ok(network),
            Ground::Loopback(_, why) => bail!("{why}"),
        }
    }
}

impl Hands for Trio {
    fn lacks(&self, fault: Fault) -> Option<String> {
        let needs_cables = matches!(fault, Fault::Unplug | Fault::Deafen | Fault::Mute | Fault::Part);
        self.lacks_network().filter(|_| needs_cables).map(str::to_owned)
    }

    fn cause(&mut self, fault: Fault, node: &str, _: &str) -> anyhow::Result<()> {
        let place = NODES.iter().position(|name| *name == node).with_context(|| format!("there is no {node}"))?;
        let others = (0..NODES.len()).filter(|other| *other != place);
        match fault {
            Fault::KillDaemon => self.signal(place, Signal::SIGKILL)?,
            Fault::HaltDaemon => {
                self.halted = Some(place);
                self.signal(place, Signal::SIGSTOP)?;
            }
            Fault::LoseNode => {
                // Unplug first, so that the peers do not see the connections close.
                if let Ground::Network(network) = &mut self.ground {
                    network.unplug(place)?;
                }
                self.signal(place, Signal::SIGKILL)?;
                // The web server runs only on the node that serves the volume.
                let _ = self.kill_page(place, Signal::SIGKILL);
            }
            Fault::Unplug => self.network()?.unplug(place)?,
            Fault::Deafen => {
                for other in others {
                    self.network()?.lose(other, place)?;
                }
            }
            Fault::Mute => {
                for other in others {
                    self.network()?.lose(place, other)?;
                }
            }
            Fault::Part => {
                self.network()?.lose(0, 1)?;
                self.network()?.lose(1, 0)?;
            }
            Fault::LoseDisk => {
                self.without_disk = Some(place);
                self.ask(place, Verb::Detach, true)?;
            }
            Fault::KillService => self.kill_page(place, Signal::SIGKILL)?,
            Fault::StopService => self.kill_page(place, Signal::SIGTERM)?,
            Fault::Move | Fault::Standby | Fault::Fence => bail!("this fault is caused by a shimai command"),
        }
        Ok(())
    }

    fn mend(&mut self) -> anyhow::Result<()> {
        if let Ground::Network(network) = &mut self.ground {
            network.heal()?;
        }
        if let Some(place) = self.halted.take() {
            self.signal(place, Signal::SIGCONT)?;
        }
        // Restart the node to get its disk back, as after a real repair.
        if let Some(place) = self.without_disk.take()
            && !self.is_off(place)?
        {
            self.signal(place, Signal::SIGKILL)?;
        }
        for place in 0..NODES.len() {
            if self.is_off(place)? {
                self.start(place)?;
            }
        }
        Ok(())
    }
}

impl Drop for Trio {
    fn drop(&mut self) {
        self.remains.lock().clear();
    }
}
