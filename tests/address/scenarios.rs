//! Virtual IP scenarios. Each covers IPv4 and IPv6.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::network::{Network, mac_address};
use super::node::Node;
use super::wait::{self, SHORT};

/// A scenario's name and function.
type Scenario = (&'static str, fn());

/// All scenarios.
pub(crate) const SCENARIOS: &[Scenario] = &[
    ("an_address_moves_and_its_clients_follow_within_a_second", address_moves),
    ("clients_hear_that_an_address_goes", stop_resets_connections),
    ("an_address_leaves_the_host_of_a_stopped_process", expires_when_process_stops),
    ("an_address_that_another_host_has_is_refused", duplicate_address),
    ("what_another_program_has_set_up_stays", foreign_address),
    ("a_link_that_comes_back_and_a_healed_network_are_told", link),
    ("an_address_on_loan_takes_no_route_with_it", route),
    ("a_killed_process_leaves_what_is_permanent_and_its_successor_takes_it_over", restart),
];

/// The virtual IPv4 address, initially unassigned. `IPV6` is the IPv6 one.
const IPV4: &str = "10.78.0.100";
const IPV6: &str = "2001:db8:78::100";

/// The time limit for neighbours to learn of a move. The announcement is immediate; the time is for polling their
/// tables.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

fn address_moves() {
    let network = Network::new();
    let [mut a, mut b, mut client] = ["a", "b", "c"].map(|host| Node::start(&network, host));
    let service = format!("web ip={IPV4},{IPV6}");
    let start = service.replacen(' ', " lease ", 1);
    a.request_ok(&format!("start {start}"));
    for address in [IPV4, IPV6] {
        assert_eq!(client.request(&format!("visit {address}")), "a");
        assert!(network.neighbour_entry("c", address).contains(&mac_address("a")));
    }
    a.request_ok(&format!("monitor {service}"));
    a.request_ok(&format!("stop {service}"));
    assert!(a.request(&format!("monitor {service}")).starts_with('7'));
    b.request_ok(&format!("start {start}"));
    let begin = Instant::now();
    for address in [IPV4, IPV6] {
        network.wait_for_mac("c", address, "b", MOVE_TIMEOUT.saturating_sub(begin.elapsed()));
        assert_eq!(client.request(&format!("visit {address}")), "b");
    }
}

fn stop_resets_connections() {
    let network = Network::new();
    let [mut a, mut client] = ["a", "c"].map(|host| Node::start(&network, host));
    let service = format!("web ip={IPV4},{IPV6}");
    for address in [IPV4, IPV6] {
        a.request_ok(&format!("start {}", service.replacen(' ', " lease ", 1)));
        client.request_ok(&format!("cling {address}"));
        a.request_ok(&format!("stop {service}"));
        assert_eq!(client.request("part"), "connection reset", "{address}");
    }
}

fn expires_when_process_stops() {
    let network = Network::new();
    let [mut a, mut b, mut client] = ["a", "b", "c"].map(|host| Node::start(&network, host));
    let service = format!("web ip={IPV4},{IPV6}");
    let start = service.replacen(' ', " lease ", 1);
    a.request_ok(&format!("start {start}"));
    // Wait longer than the kernel lifetime of the addresses, to show that they are renewed.
    wait::until("five seconds have passed", SHORT, {
        let begin = Instant::now();
        move || if begin.elapsed() > Duration::from_secs(5) { Ok(()) } else { Err("not yet") }
    });
    assert!([IPV4, IPV6].iter().all(|address| network.has("a", address)));
    a.signal(Signal::SIGSTOP);
    let begin = Instant::now();
    for address in [IPV4, IPV6] {
        // The kernel takes 1.0 to 1.3 seconds. The rest is margin for a busy machine.
        wait::until("the address is removed", Duration::from_secs(3).saturating_sub(begin.elapsed()), || {
            if network.has("a", address) { Err("the address is still present") } else { Ok(()) }
        });
    }
    b.request_ok(&format!("start {start}"));
    for address in [IPV4, IPV6] {
        assert_eq!(client.request(&format!("visit {address}")), "b");
    }
    // Let the lease expire. A new lease after SIGCONT must not restore an address that another node now has.
    wait::until("the lease has expired", SHORT, || {
        if begin.elapsed() > Duration::from_secs(4) { Ok(()) } else { Err("not yet") }
    });
    a.signal(Signal::SIGCONT);
    let status = a.request(&format!("monitor {service}"));
    assert!(status.starts_with('7'), "{status}");
    for address in [IPV4, IPV6] {
        assert!(!network.has("a", address));
        assert_eq!(client.request(&format!("visit {address}")), "b");
    }
    b.request_ok(&format!("monitor {service}"));
}

fn duplicate_address() {
    let network = Network::new();
    let mut a = Node::start(&network, "a");
    network.add_address("c", &format!("{IPV4}/24"));
    network.add_address("c", &format!("{IPV6}/64"));
    for (address, free) in [(IPV4, "10.78.0.101"), (IPV6, "2001:db8:78::101")] {
        let reply = a.request(&format!("start web permanent ip={free},{address}"));
        assert!(reply.starts_with("1 ") && reply.contains(address) && reply.contains(&mac_address("c")), "{reply}");
        assert!(!network.has("a", address) && !network.has("a", free), "either all addresses are added or none");
        a.request_ok(&format!("start web permanent ip={address} duplicate-check=no"));
        a.request_ok(&format!("stop web ip={address}"));
    }
}

fn foreign_address() {
    let network = Network::new();
    let mut a = Node::start(&network, "a");
    for (address, length) in [(IPV4, 24), (IPV6, 64)] {
        network.add_address("a", &format!("{address}/{length}"));
        let reply = a.request(&format!("start web permanent ip={address}"));
        assert!(reply.starts_with("1 ") && reply.contains("another program"), "{reply}");
        let reply = a.request(&format!("monitor web ip={address}"));
        assert!(reply.starts_with("7 ") && reply.contains("another program"), "{reply}");
        a.request_ok(&format!("stop web ip={address}"));
        assert!(network.has("a", address));
    }
    // The virtual IP is the primary address of its subnet, so the kernel would remove the secondary ones with it.
    a.request_ok("start web permanent ip=10.79.0.100/24 nic=eth0 iflabel=web");
    assert!(network.ip("a", &["address", "show", "label", "eth0:web"]).contains("10.79.0.100/24 brd 10.79.0.255"));
    network.add_address("a", "10.79.0.5/24");
    a.request_ok("stop web ip=10.79.0.100");
    assert!(network.has("a", "10.79.0.5") && !network.has("a", "10.79.0.100"));
}

fn link() {
    let network = Network::new();
    let mut a = Node::start(&network, "a");
    let set_wrong_neighbour = |address| {
        let wrong = ["neighbour", "replace", address, "lladdr", "02:00:00:78:00:99", "dev", "eth0", "nud", "stale"];
        network.ip("c", &wrong);
    };
    let service = format!("web ip={IPV4},{IPV6}");
    a.request_ok(&format!("start {}", service.replacen(' ', " permanent ", 1)));
    let begin = Instant::now();
    // Ten seconds without scheduled announcements lie between the fifth and the sixth.
    wait::until("the first announcements are over", SHORT, || {
        if begin.elapsed() > Duration::from_secs(5) { Ok(()) } else { Err("not yet") }
    });
    [IPV4, IPV6].into_iter().for_each(set_wrong_neighbour);
    a.request_ok("announce");
    [IPV4, IPV6].into_iter().for_each(|address| network.wait_for_mac("c", address, "a", SHORT));
    wait::until("the announcements are over again", SHORT, || {
        if begin.elapsed() > Duration::from_secs(11) { Ok(()) } else { Err("not yet") }
    });
    network.ip("a", &["link", "set", "eth0", "down"]);
    let reply = a.request(&format!("monitor {service}"));
    assert!(reply.starts_with("1 ") && reply.contains("eth0 is down"), "{reply}");
    [IPV4, IPV6].into_iter().for_each(set_wrong_neighbour);
    network.ip("a", &["link", "set", "eth0", "up"]);
    [IPV4, IPV6].into_iter().for_each(|address| network.wait_for_mac("c", address, "a", SHORT));
    a.request_ok(&format!("monitor {service}"));
}

/// Checks that a leased address does not take the subnet's route with it. The host has its own address in the subnet,
/// and the kernel gives the route the lifetime of the address that changed last.
fn route() {
    let network = Network::new();
    let mut a = Node::start(&network, "a");
    let ipv4 = "10.78.0.0/24";
    let ipv6 = "2001:db8:78::/64";
    a.request_ok(&format!("start web permanent ip={IPV4},{IPV6}"));
    a.request_ok(&format!("start web lease ip={IPV4},{IPV6}"));
    a.signal(Signal::SIGSTOP);
    wait::until("the addresses are removed", SHORT, || {
        if network.has("a", IPV4) || network.has("a", IPV6) { Err("the addresses are still present") } else { Ok(()) }
    });
    for (family, route) in [("-4", ipv4), ("-6", ipv6)] {
        let status = network.ip("a", &[family, "route", "show", route]);
        assert!(status.contains(route) && !status.contains("expires"), "{status:?}");
    }
    a.signal(Signal::SIGCONT);
    let other = "2001:db8:78::101";
    a.request_ok(&format!("start quiet permanent ip={other} source=no route=no"));
    let status = network.ip("a", &["address", "show", "to", other]);
    assert!(status.contains("deprecated") && status.contains("noprefixroute"), "{status}");
}

fn restart() {
    let network = Network::new();
    let mut a = Node::start(&network, "a");
    let permanent = "10.78.0.110,2001:db8:78::110";
    let leased = "10.78.0.120,2001:db8:78::120";
    a.request_ok(&format!("start lasting permanent ip={permanent}"));
    a.request_ok(&format!("start lent lease ip={leased}"));
    drop(a);
    let mut a = Node::start(&network, "a");
    a.request_ok(&format!("monitor lasting ip={permanent}"));
    let reply = a.request(&format!("monitor lent ip={leased}"));
    assert!(reply.starts_with("7 "), "the lease belonged to the previous process: {reply}");
    a.request_ok(&format!("start lasting permanent ip={permanent}"));
    a.request_ok(&format!("stop lasting ip={permanent}"));
    assert!(permanent.split(',').chain(leased.split(',')).all(|address| !network.has("a", address)));
}
