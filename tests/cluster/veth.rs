//! Tests the veth links between namespaces that `shimai demo` uses.

use shimai::io::namespace::Namespace;
use shimai::io::netlink::{Address, Netlink};
use shimai::io::veth::NewInterface;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

/// The interface index and address of the near end. `FAR` is the other end.
const NEAR: (u32, Ipv4Addr) = (107, Ipv4Addr::new(192, 0, 2, 1));
const FAR: (u32, Ipv4Addr) = (109, Ipv4Addr::new(192, 0, 2, 2));

fn address((index, address): (u32, Ipv4Addr)) -> Address {
    Address::lasting(IpAddr::V4(address), 24, index)
}

fn socket((_, address): (u32, Ipv4Addr)) -> UdpSocket {
    let socket = UdpSocket::bind((address, 9)).expect("the address is here");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("the timeout is not zero");
    socket
}

/// True if at least one of `tries` datagrams arrives.
fn passes(from: &UdpSocket, to: &UdpSocket, tries: u32) -> bool {
    (0..tries).any(|_| {
        let _ = from.send_to(b"?", to.local_addr().expect("it is bound"));
        to.recv(&mut [0]).is_ok()
    })
}

/// Runs in its own thread, so that its namespaces disappear with it.
#[test]
fn a_cable_carries_in_both_directions_until_one_is_misdirected() {
    let scenario = || {
        let far = Namespace::begin().expect("we are root");
        let mut there = Netlink::open().expect("a netlink socket can be opened");
        let near = Namespace::begin().expect("we are root");
        let mut here = Netlink::open().expect("a netlink socket can be opened");
        let ends = [NewInterface { index: NEAR.0, name: "near0" }, NewInterface { index: FAR.0, name: "far0" }];
        here.add_cable(ends[0], ends[1], &far).expect("a veth pair can be created");
        for (link, end) in [(&mut here, NEAR), (&mut there, FAR)] {
            link.put(&address(end), true).expect("the address is unused");
            link.turn(end.0, true).expect("the link exists");
        }
        let one = socket(NEAR);
        far.enter().expect("the namespace exists");
        let other = socket(FAR);
        near.enter().expect("the namespace exists");
        assert!(passes(&one, &other, 100) && passes(&other, &one, 100));
        here.misdirect(NEAR.0, FAR.1).expect("the traffic can be misdirected");
        // Drain the datagrams that were already in flight.
        while other.recv(&mut [0]).is_ok() {}
        assert!(!passes(&one, &other, 3) && passes(&other, &one, 100), "one direction is lost, and no other");
        for _ in 0..2 {
            here.redirect(NEAR.0, FAR.1).expect("doing it twice does no harm");
        }
        assert!(passes(&one, &other, 100));
    };
    std::thread::spawn(scenario).join().expect("the scenario does not panic");
}
