//! A test node: a temporary directory with a disk file, and the resource `data` with one volume on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use shimai_control::status::ResourceStatus;
use shimai_io::tcp::StreamOptions;
use shimai_metadata::layout::{Format, Placement};
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_replica::event::Command;
use shimai_replica::refusal::Refusal;
use shimai_replica::settings::{PeerSettings, ResyncSettings, Settings, VolumeSettings};
use tokio::sync::broadcast;

use super::client::TestClient;
use crate::offline::{MetadataLocation, NewMetadata, create_md};
use crate::{
    BackingPaths, NbdLimits, NbdListen, ParkedClients, PeerAddresses, ReplyCallback, ResourceHandle, ResourceSpec,
    ResumeRequest, ResyncOrder,
};

/// The NBD connection limit of the test nodes.
pub(super) const NBD_CLIENTS_MAX: usize = 128;

const DISK_BYTES: u64 = 16 << 20;

/// The timeout for an expected event. A busy machine's disk may stall for half a minute.
const EVENT_TIMEOUT: Duration = Duration::from_secs(100);

pub(super) struct TestNode {
    directory: tempfile::TempDir,
    spec: ResourceSpec,
    pub(super) handle: ResourceHandle,
}

/// Returns loopback addresses for two nodes that no other running test or process uses.
pub(super) fn addresses() -> [SocketAddr; 2] {
    static NEXT_SCENARIO: AtomicU8 = AtomicU8::new(0);
    let scenario = NEXT_SCENARIO.fetch_add(1, Ordering::Relaxed);
    let process = (std::process::id() % 250) as u8 + 1;
    [1, 2].map(|host| SocketAddr::from(([127, process, scenario, host], 7789)))
}

impl TestNode {
    /// Starts node 0 or 1 of a pair, with fresh metadata and its disk not yet attached.
    pub(super) fn new(number: u8, addresses: [SocketAddr; 2]) -> Self {
        Self::with_spec(number, addresses, |_| ())
    }

    /// As `new`, with the specification modified by `tune`.
    pub(super) fn with_spec(number: u8, addresses: [SocketAddr; 2], tune: impl FnOnce(&mut ResourceSpec)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let disk = directory.path().join("disk");
        std::fs::File::create(&disk).unwrap().set_len(DISK_BYTES).unwrap();
        let location = MetadataLocation { path: disk, placement: Placement::Internal };
        let new = NewMetadata::plain(Format::V08, 1);
        create_md(&location, &new).unwrap();
        let mut spec = spec(&directory, number, addresses);
        tune(&mut spec);
        let handle = ResourceHandle::spawn(duplicate(&spec)).unwrap();
        Self { directory, spec, handle }
    }

    /// Simulates a crash: stops the thread immediately, and starts it again.
    pub(super) fn crash(&mut self) {
        self.stop_now();
        self.start();
    }

    pub(super) fn stop_now(&self) {
        self.handle.stop_now().unwrap();
        while !self.handle.is_finished() {
            std::thread::yield_now();
        }
    }

    pub(super) fn start(&mut self) {
        self.handle = ResourceHandle::spawn(duplicate(&self.spec)).unwrap();
    }

    /// Starts the stopped thread again, without a promotion to continue.
    pub(super) fn start_with(&mut self, parked: ParkedClients) {
        let spec = ResourceSpec { parked_clients: Some(parked), ..duplicate(&self.spec) };
        self.handle = ResourceHandle::spawn(spec).unwrap();
    }

    pub(super) fn request_resume<T: Send + 'static>(
        &self,
        request: fn(Box<dyn FnOnce(T) + Send>) -> ResumeRequest,
    ) -> T {
        let (sender, receiver) = mpsc::channel();
        self.handle.request_resume(request(Box::new(move |reply| drop(sender.send(reply))))).unwrap();
        receiver.recv_timeout(EVENT_TIMEOUT).unwrap()
    }

    pub(super) fn disk(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    pub(super) fn attach(&self) -> Result<(), Refusal> {
        self.request(|callback| self.handle.attach(0, false, callback).map(|_| ()).unwrap())
    }

    pub(super) fn command(&self, command: Command) -> Result<(), Refusal> {
        self.request(|callback| self.handle.command(command, callback).map(|_| ()).unwrap())
    }

    /// Exports the volume's undo snapshot.
    pub(super) fn export_undo(&self) -> Result<(), Refusal> {
        self.request(|callback| self.handle.undo(0, true, callback).unwrap())
    }

    pub(super) fn stop(&self) -> Result<(), Refusal> {
        self.request(|callback| self.handle.stop_gracefully(callback).unwrap())
    }

    fn request(&self, begin: impl FnOnce(ReplyCallback)) -> Result<(), Refusal> {
        let (sender, receiver) = mpsc::channel();
        begin(Box::new(move |result| drop(sender.send(result))));
        receiver.recv_timeout(EVENT_TIMEOUT).unwrap_or_else(|_| panic!("no reply; {:#?}", self.status()))
    }

    pub(super) fn status(&self) -> ResourceStatus {
        let (sender, receiver) = mpsc::channel();
        self.handle.status(Box::new(move |status| drop(sender.send(status)))).unwrap();
        receiver.recv_timeout(EVENT_TIMEOUT).unwrap()
    }

    /// Polls the status until `condition` holds. Panics after `EVENT_TIMEOUT`.
    pub(super) fn wait(&self, what: &str, condition: impl Fn(&ResourceStatus) -> bool) {
        let deadline = Instant::now() + EVENT_TIMEOUT;
        loop {
            let status = self.status();
            if condition(&status) {
                return;
            }
            assert!(Instant::now() < deadline, "timed out waiting for: {what}: {status:#?}");
            std::thread::yield_now();
        }
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.directory.path().join("nbd")
    }

    pub(super) fn open(&self, export: &str) -> Result<TestClient, String> {
        TestClient::open(&self.socket(), export)
    }
}

fn spec(directory: &tempfile::TempDir, number: u8, addresses: [SocketAddr; 2]) -> ResourceSpec {
    let mine = addresses[usize::from(number)];
    let peer = addresses[usize::from(1 - number)];
    let name = |number: u8| if number == 0 { "alice" } else { "bob" }.to_owned();
    let node_id = |number| NodeId::new(number).unwrap();
    let data = directory.path().join("disk");
    ResourceSpec {
        settings: Settings {
            name: "data".to_owned(),
            node_name: name(number),
            node_id: node_id(number),
            volumes: vec![volume(&data)],
            peers: vec![peer_settings(&name(1 - number), node_id(1 - number), mine < peer)],
            suspend_without_data: false,
            is_managed: false,
            handlers: BTreeMap::new(),
            seed: [number; 32],
        },
        peers: vec![PeerAddresses { mine, peer, stream: StreamOptions::default(), tls_name: None, member_name: None }],
        backing: vec![Some(BackingPaths { data, metadata: None, slot: None })],
        nbd: vec![NbdListen::Unix(directory.path().join("nbd"))],
        nbd_tls: None,
        nbd_passed: Vec::new(),
        nbd_limits: NbdLimits { clients: NBD_CLIENTS_MAX, ..NbdLimits::DEFAULT },
        link_tls: None,
        busy_poll: Duration::ZERO,
        configuration: PathBuf::new(),
        tool_environment: Vec::new(),
        state_dir: None,
        direct: true,
        resync_order: ResyncOrder::default(),
        manager: None,
        handler_calls: broadcast::Sender::new(1),
        lock_patience: EVENT_TIMEOUT,
        undo: None,
        swapped_node_ids: Vec::new(),
        shared_port: None,
        nbd_port_offset: None,
        resume: None,
        parked_clients: None,
        multi_copy: None,
        clients: Default::default(),
        checks_members: false,
        member_links: None,
        checksums: Vec::new(),
    }
}

/// Copies a specification for one run of the thread. Parked clients cannot be copied, and each run has its own registry.
fn duplicate(spec: &ResourceSpec) -> ResourceSpec {
    ResourceSpec {
        settings: spec.settings.clone(),
        peers: spec.peers.clone(),
        backing: spec.backing.clone(),
        state_dir: spec.state_dir.clone(),
        nbd: spec.nbd.clone(),
        nbd_passed: spec.nbd_passed.clone(),
        nbd_tls: spec.nbd_tls.clone(),
        link_tls: spec.link_tls.clone(),
        configuration: spec.configuration.clone(),
        tool_environment: spec.tool_environment.clone(),
        resync_order: spec.resync_order.clone(),
        manager: spec.manager.clone(),
        handler_calls: spec.handler_calls.clone(),
        undo: spec.undo.clone(),
        swapped_node_ids: spec.swapped_node_ids.clone(),
        resume: spec.resume.clone(),
        multi_copy: spec.multi_copy.clone(),
        member_links: spec.member_links.clone(),
        checksums: spec.checksums.clone(),
        parked_clients: None,
        clients: Default::default(),
        ..*spec
    }
}

fn volume(data: &std::path::Path) -> VolumeSettings {
    VolumeSettings {
        backing_device: Some(data.display().to_string()),
        resync: ResyncSettings {
            rate_kib: 250_000,
            max_rate_kib: 1_000_000,
            min_rate_kib: 250_000,
            ..ResyncSettings::DEFAULT
        },
        ..VolumeSettings::with_defaults(VolumeNumber(0))
    }
}

fn peer_settings(name: &str, node_id: NodeId, address_is_lower: bool) -> PeerSettings {
    PeerSettings {
        address_is_lower,
        connect_interval: Duration::from_millis(200),
        ..PeerSettings::with_defaults(name, node_id)
    }
}
