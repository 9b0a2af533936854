//! Virtual IP scenarios. Each covers IPv4 and IPv6.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::network::{Network, card};
use super::node::Node;
use super::wait::{self, SHORT};

/// A scenario's name and function.
type Story = (&'static str, fn());

/// All scenarios.
pub(crate) const TABLE: &[Story] = &[
    ("an_address_moves_and_its_clients_follow_within_a_second", moves),
    ("clients_hear_that_an_address_goes", goodbye),
    ("an_address_leaves_the_host_of_a_stopped_process", leaves_a_stopped_process),
    ("an_address_that_another_host_has_is_refused", duplicate),
    ("what_another_program_has_set_up_stays", foreign),
    ("a_link_that_comes_back_and_a_healed_network_are_told", link),
    ("an_address_on_loan_takes_no_route_with_it", route),
    ("a_killed_process_leaves_what_is_permanent_and_its_successor_takes_it_over", restart),
];

/// The virtual IPv4 address, initially unassigned. `SIX` is the IPv6 one.
const FOUR: &str = "10.78.0.100";
const SIX: &str = "2001:db8:78::100";

/// The time limit for neighbours to learn of a move. The announcement is immediate; the time is for polling their
/// tables.
const SOON: Duration = Duration::from_secs(1);

fn moves() {
    let network = Network::new();
    let [mut a, mut b, mut client] = ["a", "b", "c"].map(|host| Node::begin(&network, host));
    let service = format!("web ip={FOUR},{SIX}");
    let start = service.replacen(' ', " lease ", 1);
    a.order(&format!("start {start}"));
    for address in [FOUR, SIX] {
        assert_eq!(client.ask(&format!("visit {address}")), "a");
        assert!(network.sends_to("c", address).contains(&card("a")));
    }
    a.order(&format!("monitor {service}"));
    a.order(&format!("stop {service}"));
    assert!(a.ask(&format!("monitor {service}")).starts_with('7'));
    b.order(&format!("start {start}"));
    let begin = Instant::now();
    for address in [FOUR, SIX] {
        network.wait_for_card("c", address, "b", SOON.saturating_sub(begin.elapsed()));
        assert_eq!(client.ask(&format!("visit {address}")), "b");
    }
}

fn goodbye() {
    let network = Network::new();
    let [mut a, mut client] = ["a", "c"].map(|host| Node::begin(&network, host));
    let service = format!("web ip={FOUR},{SIX}");
    for address in [FOUR, SIX] {
        a.order(&format!("start {}", service.replacen(' ', " lease ", 1)));
        client.order(&format!("cling {address}"));
        a.order(&format!("stop {service}"));
        assert_eq!(client.ask("part"), "connection reset", "{address}");
    }
}

fn leaves_a_stopped_process() {
    let network = Network::new();
    let [mut a, mut b, mut client] = ["a", "b", "c"].map(|host| Node::begin(&network, host));
    let service = format!("web ip={FOUR},{SIX}");
    let start = service.replacen(' ', " lease ", 1);
    a.order(&format!("start {start}"));
    // Wait longer than the kernel lifetime of the addresses, to show that they are renewed.
    wait::until("five seconds have passed", SHORT, {
        let begin = Instant::now();
        move || if begin.elapsed() > Duration::from_secs(5) { Ok(()) } else { Err("not yet") }
    });
    assert!([FOUR, SIX].iter().all(|address| network.has("a", address)));
    a.signal(Signal::SIGSTOP);
    let begin = Instant::now();
    for address in [FOUR, SIX] {
        // The kernel takes 1.0 to 1.3 seconds. The rest is margin for a busy machine.
        wait::until("it has left", Duration::from_secs(3).saturating_sub(begin.elapsed()), || {
            if network.has("a", address) { Err("it is there") } else { Ok(()) }
        });
    }
    b.order(&format!("start {start}"));
    for address in [FOUR, SIX] {
        assert_eq!(client.ask(&format!("visit {address}")), "b");
    }
    // Let the lease expire. A new lease after SIGCONT must not restore an address that another node now has.
    wait::until("the lease is over", SHORT, || {
        if begin.elapsed() > Duration::from_secs(4) { Ok(()) } else { Err("not yet") }
    });
    a.signal(Signal::SIGCONT);
    let seen = a.ask(&format!("monitor {service}"));
    assert!(seen.starts_with('7'), "{seen}");
    for address in [FOUR, SIX] {
        assert!(!network.has("a", address));
        assert_eq!(client.ask(&format!("visit {address}")), "b");
    }
    b.order(&format!("monitor {service}"));
}

fn duplicate() {
    let network = Network::new();
    let mut a = Node::begin(&network, "a");
    network.give("c", &format!("{FOUR}/24"));
    network.give("c", &format!("{SIX}/64"));
    for (address, free) in [(FOUR, "10.78.0.101"), (SIX, "2001:db8:78::101")] {
        let answer = a.ask(&format!("start web permanent ip={free},{address}"));
        assert!(answer.starts_with("1 ") && answer.contains(address) && answer.contains(&card("c")), "{answer}");
        assert!(!network.has("a", address) && !network.has("a", free), "all or none");
        a.order(&format!("start web permanent ip={address} duplicate-check=no"));
        a.order(&format!("stop web ip={address}"));
    }
}

fn foreign() {
    let network = Network::new();
    let mut a = Node::begin(&network, "a");
    for (address, length) in [(FOUR, 24), (SIX, 64)] {
        network.give("a", &format!("{address}/{length}"));
        let answer = a.ask(&format!("start web permanent ip={address}"));
        assert!(answer.starts_with("1 ") && answer.contains("another program"), "{answer}");
        let answer = a.ask(&format!("monitor web ip={address}"));
        assert!(answer.starts_with("7 ") && answer.contains("another program"), "{answer}");
        a.order(&format!("stop web ip={address}"));
        assert!(network.has("a", address));
    }
    // The virtual IP is the primary address of its subnet, so the kernel would remove the secondary ones with it.
    a.order("start web permanent ip=10.79.0.100/24 nic=eth0 iflabel=web");
    assert!(network.ip("a", &["address", "show", "label", "eth0:web"]).contains("10.79.0.100/24 brd 10.79.0.255"));
    network.give("a", "10.79.0.5/24");
    a.order("stop web ip=10.79.0.100");
    assert!(network.has("a", "10.79.0.5") && !network.has("a", "10.79.0.100"));
}

fn link() {
    let network = Network::new();
    let mut a = Node::begin(&network, "a");
    let mislead = |address| {
        let wrong = ["neighbour", "replace", address, "lladdr", "02:00:00:78:00:99", "dev", "eth0", "nud", "stale"];
        network.ip("c", &wrong);
    };
    let service = format!("web ip={FOUR},{SIX}");
    a.order(&format!("start {}", service.replacen(' ', " permanent ", 1)));
    let begin = Instant::now();
    // Ten seconds without scheduled announcements lie between the fifth and the sixth.
    wait::until("the first announcements are over", SHORT, || {
        if begin.elapsed() > Duration::from_secs(5) { Ok(()) } else { Err("not yet") }
    });
    [FOUR, SIX].into_iter().for_each(mislead);
    a.order("announce");
    [FOUR, SIX].into_iter().for_each(|address| network.wait_for_card("c", address, "a", SHORT));
    wait::until("the announcements are over again", SHORT, || {
        if begin.elapsed() > Duration::from_secs(11) { Ok(()) } else { Err("not yet") }
    });
    network.ip("a", &["link", "set", "eth0", "down"]);
    let answer = a.ask(&format!("monitor {service}"));
    assert!(answer.starts_with("1 ") && answer.contains("eth0 is down"), "{answer}");
    [FOUR, SIX].into_iter().for_each(mislead);
    network.ip("a", &["link", "set", "eth0", "up"]);
    [FOUR, SIX].into_iter().for_each(|address| network.wait_for_card("c", address, "a", SHORT));
    a.order(&format!("monitor {service}"));
}

/// Checks that a leased address does not take the subnet's route with it. The host has its own address in the subnet,
/// and the kernel gives the route the lifetime of the address that changed last.
fn route() {
    let network = Network::new();
    let mut a = Node::begin(&network, "a");
    let (four, six) = ("10.78.0.0/24", "2001:db8:78::/64");
    a.order(&format!("start web permanent ip={FOUR},{SIX}"));
    a.order(&format!("start web lease ip={FOUR},{SIX}"));
    a.signal(Signal::SIGSTOP);
    wait::until("they have left", SHORT, || {
        if network.has("a", FOUR) || network.has("a", SIX) { Err("they are there") } else { Ok(()) }
    });
    for (family, route) in [("-4", four), ("-6", six)] {
        let seen = network.ip("a", &[family, "route", "show", route]);
        assert!(seen.contains(route) && !seen.contains("expires"), "{seen:?}");
    }
    a.signal(Signal::SIGCONT);
    let other = "2001:db8:78::101";
    a.order(&format!("start quiet permanent ip={other} source=no route=no"));
    let seen = network.ip("a", &["address", "show", "to", other]);
    assert!(seen.contains("deprecated") && seen.contains("noprefixroute"), "{seen}");
}

fn restart() {
    let network = Network::new();
    let mut a = Node::begin(&network, "a");
    let (lasting, lent) = ("10.78.0.110,2001:db8:78::110", "10.78.0.120,2001:db8:78::120");
    a.order(&format!("start lasting permanent ip={lasting}"));
    a.order(&format!("start lent lease ip={lent}"));
    drop(a);
    let mut a = Node::begin(&network, "a");
    a.order(&format!("monitor lasting ip={lasting}"));
    let answer = a.ask(&format!("monitor lent ip={lent}"));
    assert!(answer.starts_with("7 "), "its lease was the former process's: {answer}");
    a.order(&format!("start lasting permanent ip={lasting}"));
    a.order(&format!("stop lasting ip={lasting}"));
    assert!(lasting.split(',').chain(lent.split(',')).all(|address| !network.has("a", address)));
}
