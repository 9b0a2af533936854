//! End-to-end tests of one node without its peer.

use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::mpsc;

use nix::sys::socket::SockaddrStorage;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_io::tcp::{self, StreamOptions};
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::layout::{Format, Layout, Placement, Striping};
use shimai_metadata::superblock::{Superblock, UnverifiedSuperblock};
use shimai_model::ids::NodeId;
use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Command;
use shimai_replica::refusal::Code;

use super::client::TestClient;
use super::node::{NBD_CLIENTS_MAX, TestNode, addresses};
use crate::NbdListen;

fn primary() -> TestNode {
    let node = TestNode::new(0, addresses());
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    node
}

#[test]
fn a_forced_primary_serves_what_was_written() {
    let node = primary();
    let mut client = node.open("data").unwrap();
    assert!(client.bytes > 15 << 20, "{}", client.bytes);
    let payload: Vec<u8> = (0..70_000u32 / 512 * 512).map(|at| (at / 512) as u8 + 1).collect();
    client.write(4096 + 512, &payload, false).unwrap();
    client.write(1 << 20, &payload, true).unwrap();
    client.flush().unwrap();
    for offset in [4096 + 512, 1 << 20] {
        assert_eq!(client.read(offset, payload.len() as u32).unwrap(), payload);
    }
    assert_eq!(client.read(4096, 512).unwrap(), vec![0; 512]);
    client.trim(1 << 20, 65_536).unwrap();
    client.zeroes(4096 + 512, 512).unwrap();
    assert_eq!(client.read(1 << 20, 65_536).unwrap(), vec![0; 65_536]);
    assert_eq!(client.read(4096 + 512, 1024).unwrap()[..], [vec![0; 512], vec![2; 512]].concat()[..]);
    let large = vec![7; 5 << 20];
    client.write(2 << 20, &large, false).unwrap();
    assert_eq!(client.read(2 << 20, 5 << 20).unwrap(), large);
}

#[test]
fn many_writes_in_flight_are_all_answered() {
    let node = primary();
    let mut clients = [node.open("data").unwrap(), node.open("data/0").unwrap()];
    let offsets: Vec<u64> = (0..500).map(|index| index * 4096).collect();
    for client in &mut clients {
        assert_eq!(client.write_many(&offsets, &[9; 4096]), offsets.len());
    }
    assert!(clients[1].read(0, 500 * 4096).unwrap().iter().all(|byte| *byte == 9));
}

#[test]
fn clients_that_ask_for_more_than_a_ring_holds_wait_and_lose_nothing() {
    let node = primary();
    let offsets: Vec<u64> = (0..1000).map(|index| index * 4096).collect();
    std::thread::scope(|scope| {
        for _ in 0..20 {
            let mut client = node.open("data").unwrap();
            let offsets = &offsets;
            scope.spawn(move || assert_eq!(client.write_many(offsets, &[9; 512]), offsets.len()));
        }
    });
    assert_eq!(node.status().volumes[0].disk, DiskState::UpToDate);
    assert_eq!(node.open("data").unwrap().read(999 * 4096, 512).unwrap(), vec![9; 512]);
}

#[test]
fn secondary_refuses_clients_with_a_message() {
    let node = TestNode::new(0, addresses());
    assert_eq!(node.open("data").err().unwrap(), "data is Secondary here");
    assert!(node.open("other").is_err());
    node.attach().unwrap();
    assert!(node.open("data").is_err());
}

#[test]
fn an_open_export_keeps_the_node_primary() {
    let node = primary();
    let client = node.open("data").unwrap();
    let refusal = node.command(Command::Secondary).unwrap_err();
    assert_eq!(refusal.code, Code::State(StateRefusal::DeviceInUse), "{refusal}");
    drop(client);
    node.wait("closed", |status| !status.volumes[0].open);
    node.command(Command::Secondary).unwrap();
    assert_eq!(node.status().role, Role::Secondary);
}

#[test]
fn a_volume_is_attached_once_and_only_one_daemon_has_it() {
    let addresses = addresses();
    let node = TestNode::new(0, addresses);
    node.attach().unwrap();
    let refusal = node.attach().unwrap_err();
    assert_eq!(refusal.code, Code::Configuration(ConfigurationRefusal::AlreadyAttached));
    let disk = shimai_io::block_file::BlockFile::open(node.disk(), Default::default()).unwrap();
    assert!(disk.lock().is_err());
    node.command(Command::Detach { volume: 0, force: false }).unwrap();
    disk.wait_for_lock(std::time::Duration::from_secs(100)).unwrap();
}

/// Holding the disk's lock simulates a hung disk.
#[test]
fn disk_still_being_opened_is_reported_and_can_be_detached() {
    let node = TestNode::new(0, addresses());
    let disk = shimai_io::block_file::BlockFile::open(node.disk(), Default::default()).unwrap();
    disk.lock().unwrap();
    let attach = || {
        let (sender, receiver) = mpsc::channel();
        let id = node.handle.attach(0, false, Box::new(move |result| drop(sender.send(result)))).unwrap();
        (id, receiver)
    };
    let message = || node.attach().unwrap_err().sentence;
    let (_, first) = attach();
    assert!(message().ends_with("is being opened for a pending attach"), "{}", message());
    assert!(node.status().volumes[0].reason.as_deref().unwrap().contains("being opened"));
    node.command(Command::Detach { volume: 0, force: false }).unwrap();
    assert_eq!(first.recv().unwrap().unwrap_err().sentence, "detached while it was being opened");
    assert!(message().ends_with("is still being opened for an attach that was cancelled"), "{}", message());
    drop(disk);
    node.wait("the helper is back", |status| {
        !status.volumes[0].reason.as_deref().unwrap().contains("still being opened")
    });
    assert_eq!(node.status().volumes[0].reason.as_deref(), Some("detached while it was being opened"));
    node.attach().unwrap();
    assert!(node.attach().unwrap_err().sentence.ends_with("already attached"));
}

#[test]
fn concurrent_stop_requests_all_get_the_same_result() {
    let node = primary();
    let (sender, receiver) = mpsc::channel();
    for _ in 0..3 {
        let sender = sender.clone();
        node.handle.stop_gracefully(Box::new(move |result| drop(sender.send(result)))).unwrap();
    }
    assert_eq!([(); 3].map(|()| receiver.recv().unwrap()), [Ok(()), Ok(()), Ok(())]);
}

#[test]
fn graceful_stop_closes_clients_and_removes_the_socket() {
    let node = primary();
    let mut client = node.open("data").unwrap();
    client.write(0, &[1; 4096], false).unwrap();
    node.stop().unwrap();
    assert!(client.read(0, 512).is_err());
    while !node.handle.is_finished() {
        std::thread::yield_now();
    }
    assert!(!node.socket().try_exists().unwrap());
    assert!(node.open("data").is_err());
}

#[test]
fn clients_that_close_during_a_stop_do_not_hold_it_up() {
    let node = primary();
    let [mut asking, mut half, writing] = [(); 3].map(|()| node.open("data").unwrap());
    let negotiating = UnixStream::connect(node.socket()).unwrap();
    for client in [&mut asking, &mut half] {
        client.send_reads_only(16, 256 << 10);
        assert_eq!(client.read_replies(1), 1);
    }
    writing.disconnect_mid_write();
    let (sender, stopped) = mpsc::channel();
    node.handle.stop_gracefully(Box::new(move |result| drop(sender.send(result)))).unwrap();
    assert!(node.status().volumes[0].open, "the stop has begun and waits for the clients");
    drop((asking, negotiating));
    half.shut_down_sending();
    assert_eq!(half.read_replies(15), 15);
    assert_eq!(stopped.recv().unwrap(), Ok(()));
}

#[test]
fn acknowledged_write_survives_a_crash() {
    let mut node = primary();
    let mut client = node.open("data").unwrap();
    client.write(8192, &[5; 4096], false).unwrap();
    node.crash();
    assert!(client.read(0, 512).is_err());
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    assert_eq!(node.open("data").unwrap().read(8192, 4096).unwrap(), vec![5; 4096]);
}

#[test]
fn a_client_that_does_not_read_its_replies_is_not_read_from() {
    let node = primary();
    let mut client = node.open("data").unwrap();
    // This requests 8 GiB of replies, which the server must not buffer.
    client.send_reads_only(1024, 8 << 20);
    let mut other = node.open("data").unwrap();
    other.write(0, &[1; 4096], false).unwrap();
    assert_eq!(other.read(0, 4096).unwrap(), vec![1; 4096]);
    let resident = std::fs::read_to_string("/proc/self/status").unwrap();
    let resident =
        resident.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap().trim().trim_end_matches(" kB");
    assert!(resident.parse::<u64>().unwrap() < 2 << 20, "{resident} KiB");
    drop(client);
    other.flush().unwrap();
    drop(other);
    node.wait("closed", |status| !status.volumes[0].open);
}

#[test]
fn client_that_reads_late_gets_all_replies() {
    let node = primary();
    let mut client = node.open("data").unwrap();
    client.send_reads_only(4096, 4096);
    let mut other = node.open("data").unwrap();
    other.write(0, &[1; 4096], false).unwrap();
    assert_eq!(client.read_replies(4096), 4096);
    assert_eq!(client.read(0, 4096).unwrap(), vec![1; 4096]);
}

#[test]
fn silent_connections_do_not_lock_out_a_new_client() {
    let node = primary();
    let silent: Vec<UnixStream> = (0..NBD_CLIENTS_MAX).map(|_| UnixStream::connect(node.socket()).unwrap()).collect();
    let greeted = |mut stream: &UnixStream| stream.read_exact(&mut [0; 18]);
    silent.iter().for_each(|stream| greeted(stream).unwrap());
    let mut client = node.open("data").unwrap();
    let mut oldest = &silent[0];
    assert_eq!(oldest.read(&mut [0]).unwrap(), 0, "the oldest connection is closed");
    let mut second = &silent[1];
    second.set_nonblocking(true).unwrap();
    assert_eq!(second.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    client.write(0, &[1; 512], false).unwrap();
}

#[test]
fn client_is_rejected_at_the_limit_and_accepted_once_a_slot_frees() {
    let node = primary();
    let mut clients: Vec<TestClient> = (0..NBD_CLIENTS_MAX).map(|_| node.open("data").unwrap()).collect();
    assert!(node.open("data").is_err());
    assert_eq!(clients[0].read(0, 512).unwrap(), vec![0; 512], "the other connections stay open");
    drop(clients.pop());
    node.wait("a connection slot is free", |_| node.open("data").is_ok());
}

#[test]
fn one_host_cannot_take_all_connection_slots() {
    let node =
        TestNode::with_spec(0, addresses(), |spec| spec.nbd.push(NbdListen::Tcp("127.0.0.1:0".parse().unwrap())));
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    let server = tcp_address(&node);
    let open = || TestClient::open_tcp(server, "data");
    let mut clients: Vec<TestClient> = (0..NBD_CLIENTS_MAX / 2).map(|_| open().unwrap()).collect();
    assert!(open().is_err());
    let other = tcp::connecting(server, Some([127, 0, 0, 2].into()), &StreamOptions::default()).unwrap();
    tcp::set_nonblocking(&other, false).unwrap();
    nix::sys::socket::connect(other.as_raw_fd(), &SockaddrStorage::from(server)).unwrap();
    TcpStream::from(other).read_exact(&mut [0; 18]).expect("another host receives the greeting");
    drop(clients.pop());
    node.wait("a connection slot is free", |_| open().is_ok());
}

#[test]
fn half_closed_client_gets_its_replies_and_is_then_closed() {
    let node = primary();
    let mut client = node.open("data").unwrap();
    // The replies exceed the socket's buffer.
    client.send_reads_only(64, 64 << 10);
    client.shut_down_sending();
    assert_eq!(client.read_replies(64), 64);
    node.wait("the volume is closed", |_| node.command(Command::Secondary).is_ok());
}

/// Returns the timer field from `/proc/self/net/tcp` for each established server-side socket. `02` means keepalive.
fn timers(server: SocketAddr) -> Vec<String> {
    let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
    let location = format!("0100007F:{:04X}", server.port());
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    // The columns are: slot, local address, remote address, state (01 is established), queues, timer.
    rows.filter(|row| row[1] == location && row[3] == "01").map(|row| row[5][..2].to_owned()).collect()
}

#[test]
fn idle_tcp_client_has_a_keepalive_timer() {
    let node =
        TestNode::with_spec(0, addresses(), |spec| spec.nbd.push(NbdListen::Tcp("127.0.0.1:0".parse().unwrap())));
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    let server = tcp_address(&node);
    let mut client = TestClient::open_tcp(server, "data").unwrap();
    client.write(0, &[1; 512], false).unwrap();
    node.wait("asking", |_| timers(server) == ["02"]);
}

#[test]
fn a_client_that_vanishes_leaves_nothing_behind() {
    let node = primary();
    for _ in 0..5 {
        node.open("data").unwrap().disconnect_mid_write();
        let mut client = node.open("data").unwrap();
        client.send_reads_only(20, 1 << 20);
    }
    node.wait("closed", |status| !status.volumes[0].open);
    let mut client = node.open("data").unwrap();
    assert_eq!(client.read(0, 8192).unwrap(), vec![0; 8192], "a partly received write is not applied");
    drop(client);
    node.wait("closed", |status| !status.volumes[0].open);
    node.stop().unwrap();
}

/// Returns the NBD TCP address of a node that listens on TCP as well.
fn tcp_address(node: &TestNode) -> SocketAddr {
    let addresses = node.status().volumes.remove(0).nbd;
    addresses[1].strip_prefix("nbd://").and_then(|uri| uri.strip_suffix("/data")).unwrap().parse().unwrap()
}

#[test]
fn clients_come_over_tcp_too_and_the_page_cache_may_be_used() {
    let node = TestNode::with_spec(0, addresses(), |spec| {
        spec.nbd.push(NbdListen::Tcp("127.0.0.1:0".parse().unwrap()));
        spec.direct = false;
    });
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    let mut client = TestClient::open_tcp(tcp_address(&node), "").unwrap();
    client.write(512, &[1; 70_144], true).unwrap();
    client.flush().unwrap();
    assert_eq!(node.open("data").unwrap().read(512, 70_144).unwrap(), vec![1; 70_144]);
}

#[test]
fn standalone_node_refuses_peer_connections() {
    let addresses = addresses();
    let node = TestNode::new(0, addresses);
    let is_refused = || {
        let result = TcpStream::connect(addresses[0]);
        result.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    for _ in 0..2 {
        assert!(is_refused(), "the node does not try to connect");
        node.command(Command::Connect { discard_my_data: false, without_undo: false }).unwrap();
        node.wait("listening", |_| !is_refused());
        // The replica replies before the loop's next pass closes the listener, so wait for that.
        node.command(Command::Disconnect { force: false }).unwrap();
        node.wait("refusing", |_| is_refused());
    }
}

/// Writes a superblock and an empty activity log to the node's disk, as another program might have left them.
fn write_metadata(node: &TestNode, bytes_per_bit: u32, max_peers: u32, change: impl FnOnce(&mut Superblock)) -> Layout {
    let location = Placement::Internal;
    let bytes = std::fs::metadata(node.disk()).unwrap().len();
    let layout =
        Layout::compute_coarse(Format::V09, location, bytes, max_peers, Striping::default(), bytes_per_bit).unwrap();
    let mut superblock = Superblock::fresh(&layout);
    change(&mut superblock);
    write_at(node, layout.superblock, &superblock.encode());
    (0..8).for_each(|block| write_at(node, layout.activity_log_block_offset(block), &initialised_block()));
    layout
}

fn write_at(node: &TestNode, offset: u64, bytes: &[u8]) {
    std::fs::File::options().write(true).open(node.disk()).unwrap().write_all_at(bytes, offset).unwrap();
}

fn superblock_of(node: &TestNode, layout: &Layout) -> Superblock {
    let mut block = [0; 4096];
    std::fs::File::open(node.disk()).unwrap().read_exact_at(&mut block, layout.superblock).unwrap();
    let bytes = std::fs::metadata(node.disk()).unwrap().len();
    UnverifiedSuperblock::decode(&block).unwrap().judge(layout.placement, bytes).unwrap().0
}

#[test]
fn a_coarse_bitmap_is_not_attached() {
    let node = TestNode::new(0, addresses());
    write_metadata(&node, 65536, 1, |_| ());
    let before = std::fs::read(node.disk()).unwrap();
    let refusal = node.attach().unwrap_err();
    assert_eq!(refusal.code, Code::Configuration(ConfigurationRefusal::NoMetadata));
    let expected = "the bitmap has 65536 bytes per bit; only 4096 bytes per bit are supported";
    assert_eq!(
        (refusal.sentence.clone(), refusal.next_line()),
        (format!("{expected}: {}", node.disk().display()), None)
    );
    assert!(std::fs::read(node.disk()).unwrap() == before, "nothing was changed");
}

#[test]
fn peer_is_assigned_a_free_bitmap_slot() {
    let node = TestNode::new(0, addresses());
    let layout = write_metadata(&node, 4096, 3, |superblock| {
        superblock.node_id = NodeId::new(0);
        superblock.peers[5].bitmap_index = Some(0);
        superblock.peers[7].bitmap_index = Some(2);
    });
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    let mut client = node.open("data").unwrap();
    client.write(1 << 20, &[1; 4096], false).unwrap();
    drop(client);
    node.stop().unwrap();
    let peers = superblock_of(&node, &layout).peers;
    assert_eq!([1, 5, 7].map(|peer: usize| peers[peer].bitmap_index), [Some(1), Some(0), Some(2)]);
}

#[test]
fn a_disk_whose_slots_all_belong_to_others_is_refused() {
    let node = TestNode::new(0, addresses());
    write_metadata(&node, 4096, 1, |superblock| superblock.peers[5].bitmap_index = Some(0));
    let refusal = node.attach().unwrap_err();
    let expected = "bitmap slots: 1 needed for the configured peers, 0 free of 1";
    assert_eq!(refusal.sentence, format!("{expected}: {}", node.disk().display()));
    assert_eq!(refusal.next_line(), None, "new metadata would lose what the slot says");
}

#[test]
fn metadata_that_cannot_be_read_is_not_to_be_replaced() {
    let node = TestNode::new(0, addresses());
    let layout = write_metadata(&node, 4096, 1, |_| ());
    for (at, bytes, words, next) in [
        (0x44, &[1][..], "al_offset", None),
        (0x3C, &0x8374_026E_u32.to_be_bytes(), "metadata of a newer version (magic 0x8374026e)", None),
        (0x3C, &[0; 4], "no metadata found", Some("create-md data")),
    ] {
        write_at(&node, layout.superblock + at, bytes);
        let refusal = node.attach().unwrap_err();
        assert!(refusal.sentence.contains(words), "{refusal}");
        assert_eq!(refusal.next_line().as_deref(), next, "{refusal}");
    }
}
