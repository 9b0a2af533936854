//! End-to-end benchmark of one resource, kernel included: an NBD client on a unix socket keeps 32 requests of 4 KiB in
//! flight to a file-backed volume.
//!
//! Client and server share the machine, so a remote client would see other figures. For the server's own cost see
//! `cargo xtask bench peers`.

mod support;

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use shimai::engine::offline::{MetadataLocation, NewMetadata, create_md};
use shimai::engine::{
    BackingPaths, NbdLimits, NbdListen, PeerAddresses, ReplyCallback, ResourceHandle, ResourceSpec, ResyncOrder,
};
use shimai::io::tcp::StreamOptions;
use shimai::metadata::layout::{Format, Placement};
use shimai::nbd::client::{Client, ClientEvent};
use shimai::replica::event::Command;
use tokio::sync::broadcast;

/// Size of the file.
const DISK_BYTES: usize = 64 << 20;
/// The number of 4 KiB blocks that requests are spread over.
const BLOCKS: u64 = 8192;
/// Requests in flight.
const DEPTH: u64 = 32;

/// A Primary without a connected peer.
struct Server {
    directory: tempfile::TempDir,
    handle: ResourceHandle,
}

impl Server {
    fn new(direct: bool) -> Self {
        // Use the build directory, which is on a disk. The temporary directory may be a tmpfs.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable");
        let data = dir.path().join("disk");
        std::fs::write(&data, vec![0x5a; DISK_BYTES]).expect("there is room");
        let place = MetadataLocation { path: data.clone(), placement: Placement::Internal };
        let new = NewMetadata { force: true, ..NewMetadata::plain(Format::V08, 1) };
        create_md(&place, &new).expect("metadata can be created on a regular file");
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let spec = ResourceSpec {
            settings: support::settings(0),
            peers: vec![PeerAddresses {
                mine: any_port,
                peer: any_port,
                stream: StreamOptions::default(),
                tls_name: None,
                member_name: None,
            }],
            backing: vec![Some(BackingPaths { data, metadata: None, slot: None })],
            nbd: vec![NbdListen::Unix(dir.path().join("nbd"))],
            nbd_tls: None,
            nbd_passed: Vec::new(),
            nbd_limits: NbdLimits::DEFAULT,
            link_tls: None,
            busy_poll: Duration::ZERO,
            configuration: PathBuf::new(),
            tool_environment: Vec::new(),
            state_dir: None,
            direct,
            resync_order: ResyncOrder::default(),
            handler_calls: broadcast::Sender::new(1),
            lock_patience: Duration::from_secs(10),
            undo: None,
            manager: None,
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
        };
        let server = Self { directory: dir, handle: ResourceHandle::spawn(spec).expect("a resource can run") };
        server.request(|reply| drop(server.handle.attach(0, false, reply)));
        server.request(|reply| drop(server.handle.command(Command::Primary { force: true }, reply)));
        server
    }

    fn request(&self, begin: impl FnOnce(ReplyCallback)) {
        let (sender, receiver) = mpsc::channel();
        begin(Box::new(move |result| drop(sender.send(result))));
        receiver.recv_timeout(Duration::from_secs(60)).expect("an answer").expect("the command succeeds");
    }
}

/// An NBD client that keeps `DEPTH` requests in flight.
struct LoadClient {
    socket: UnixStream,
    client: Client,
    events: Vec<ClientEvent>,
    buffer: Vec<u8>,
    out: BytesMut,
    payload: Vec<u8>,
    next: u64,
}

impl LoadClient {
    fn open(dir: &Path) -> Self {
        let mut socket = UnixStream::connect(dir.join("nbd")).expect("the resource listens");
        let (client, hello) = Client::connect_bytes("data");
        socket.write_all(&hello).expect("the resource listens");
        let events = Vec::new();
        let buffer = vec![0; 1 << 18];
        let payload = vec![7; 4096];
        let mut load = Self { socket, client, events, buffer, out: BytesMut::new(), payload, next: 0 };
        while load.events.is_empty() {
            load.receive();
        }
        load
    }

    fn receive(&mut self) {
        let count = self.socket.read(&mut self.buffer).expect("the resource serves");
        assert!(count > 0, "the resource closed");
        self.client.push(Bytes::copy_from_slice(&self.buffer[..count]));
        self.client.handle(&mut self.events).expect("the server's replies are valid");
    }

    /// Completes `requests` reads or writes, with up to `DEPTH` in flight.
    fn run(&mut self, requests: u64, is_write: bool) {
        let mut begun = 0;
        let mut ended = 0;
        while ended < requests {
            while begun < requests && begun - ended < DEPTH {
                begun += 1;
                self.next += 1;
                let offset = self.next * 7919 % BLOCKS * 4096;
                match is_write {
                    true => self.client.write(self.next, offset, &self.payload, false, &mut self.out),
                    false => self.client.read(self.next, offset, 4096, &mut self.out),
                }
            }
            self.socket.write_all(&self.out).expect("the resource serves");
            self.out.clear();
            self.events.clear();
            self.receive();
            let replies = self.events.iter().map(|event| match event {
                ClientEvent::Reply { result: Ok(_), .. } => 1,
                event => panic!("{event:?}"),
            });
            ended += replies.sum::<u64>();
        }
    }
}

fn loopback(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("loopback");
    group.sample_size(10).throughput(Throughput::Elements(1000));
    for (mode, direct) in [("direct", true), ("page cache", false)] {
        let server = Server::new(direct);
        let mut load = LoadClient::open(server.directory.path());
        for (kind, is_write) in [("writes", true), ("reads", false)] {
            group.bench_function(format!("1000 {kind}, {mode}"), |bencher| bencher.iter(|| load.run(1000, is_write)));
        }
        drop(load);
        server.handle.stop_now().expect("it runs");
        server.handle.join();
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().measurement_time(Duration::from_secs(2)).warm_up_time(Duration::from_millis(500));
    targets = loopback
}
criterion_main!(benches);
