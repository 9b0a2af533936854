//! NBD clients that are held or parked for a restart. They use TCP, because the unix clients of the daemon's own process are not kept.

use std::net::SocketAddr;

use shimai_replica::event::Command;

use super::client::TestClient;
use super::node::{TestNode, addresses};
use crate::{NbdListen, ResumeRequest};

fn primary() -> (TestNode, SocketAddr) {
    let addresses = addresses();
    let port = SocketAddr::new(addresses[0].ip(), 10809);
    let node = TestNode::with_spec(0, addresses, |spec| spec.nbd.push(NbdListen::Tcp(port)));
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    (node, port)
}

#[test]
fn holds_at_any_point_of_a_stream_of_writes_lose_no_byte() {
    let (node, port) = primary();
    let mut client = TestClient::open_tcp(port, "data").unwrap();
    // Short and long payloads take different kinds of receives.
    let contents = |index: usize| vec![(index % 251) as u8; [4096, 65_536, 512][index % 3]];
    let offsets = Vec::from_iter((0..200).map(|index| index * 65_536));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| client.write_each(&offsets, contents));
        while !writer.is_finished() {
            node.request_resume(ResumeRequest::HoldClients);
            node.request_resume(ResumeRequest::ReleaseClients);
            // The reply shows that the loop has run since the release.
            node.status();
        }
        assert_eq!(writer.join().unwrap(), offsets.len());
    });
    for (index, offset) in offsets.iter().enumerate() {
        assert_eq!(client.read(*offset, contents(index).len() as u32).unwrap(), contents(index));
    }
}

#[test]
fn parked_client_is_disconnected_if_its_promotion_does_not_continue() {
    let (mut node, port) = primary();
    let mut client = TestClient::open_tcp(port, "data").unwrap();
    client.write(0, &[1; 4096], false).unwrap();
    node.request_resume(ResumeRequest::HoldClients);
    let parked = node.request_resume(ResumeRequest::ParkClients);
    node.stop().unwrap();
    client.send_reads_only(1, 4096);
    node.start_with(parked);
    node.attach().unwrap();
    node.command(Command::Primary { force: true }).unwrap();
    assert_eq!(client.write(0, &[2; 4096], false).unwrap_err().0, 0, "the connection has ended without a reply");
    assert_eq!(TestClient::open_tcp(port, "data").unwrap().read(0, 4096).unwrap(), vec![1; 4096]);
}
