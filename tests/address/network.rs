//! Three hosts at a switch.
//!
//! ```text
//! a 10.78.0.1 ─┐
//! b 10.78.0.2 ─┼─ switch        each also with 2001:db8:78::1, ::2, ::3
//! c 10.78.0.3 ─┘
//! ```

use std::fmt::Write as _;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::tools::{output, run, tool};
use super::wait;
use super::wire::sweep;

/// The prefix of namespace names. The process id follows it.
const PREFIX: &str = "shimai-address-";

/// The names of the hosts in the test network.
const HOSTS: [&str; 3] = ["a", "b", "c"];

/// A counter that makes namespace names unique within the process.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The network namespaces of one test. Dropping it deletes them.
pub(crate) struct Network {
    name: String,
}

impl Network {
    pub(crate) fn new() -> Self {
        static CLEANUP: Once = Once::new();
        CLEANUP.call_once(|| sweep(PREFIX));
        let network = Self { name: format!("{PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed)) };
        let switch = network.namespace("switch");
        ip(&["netns", "add", &switch]);
        ip(&["-n", &switch, "link", "add", "switch0", "type", "bridge", "forward_delay", "0"]);
        ip(&["-n", &switch, "link", "set", "switch0", "up"]);
        for (index, host) in HOSTS.into_iter().enumerate() {
            let namespace = network.namespace(host);
            let port = format!("port-{host}");
            ip(&["netns", "add", &namespace]);
            ip(&["link", "add", "eth0", "netns", &namespace, "type", "veth", "peer", "name", &port, "netns", &switch]);
            ip(&["-n", &switch, "link", "set", &port, "master", "switch0", "up"]);
            ip(&["-n", &namespace, "link", "set", "eth0", "address", &mac_address(host)]);
            ip(&["-n", &namespace, "link", "set", "lo", "up"]);
            ip(&["-n", &namespace, "link", "set", "eth0", "up"]);
            ip(&["-n", &namespace, "address", "add", &format!("10.78.0.{}/24", index + 1), "dev", "eth0"]);
            network.add_address(host, &format!("2001:db8:78::{}/64", index + 1));
        }
        network
    }

    pub(crate) fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.name)
    }

    /// Adds an address to `host` directly, as another program would.
    pub(crate) fn add_address(&self, host: &str, address: &str) {
        let how: &[&str] = if address.contains(':') { &["nodad"] } else { &[] };
        self.ip(host, &[&["address", "add", address, "dev", "eth0"], how].concat());
    }

    pub(crate) fn ip(&self, host: &str, arguments: &[&str]) -> String {
        ip(&[&["-n", &self.namespace(host)], arguments].concat())
    }

    /// Whether the host has the address.
    pub(crate) fn has(&self, host: &str, address: &str) -> bool {
        !self.ip(host, &["-o", "address", "show", "to", address]).is_empty()
    }

    /// Returns the neighbour table entry of `host` for `address`.
    pub(crate) fn neighbour_entry(&self, host: &str, address: &str) -> String {
        self.ip(host, &["neighbour", "show", "to", address, "dev", "eth0"])
    }

    /// Waits until `host` resolves `address` to the MAC address of host `of`.
    pub(crate) fn wait_for_mac(&self, host: &str, address: &str, of: &str, limit: Duration) {
        wait::until(&format!("{host} sends what is meant for {address} to {of}"), limit, || {
            let entry = self.neighbour_entry(host, address);
            if entry.contains(&mac_address(of)) { Ok(()) } else { Err(format!("{entry:?}")) }
        });
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let mut error_output = String::new();
        for host in HOSTS.into_iter().chain(["switch"]) {
            // Setup may have failed before creating this namespace.
            let deleted = output(tool("ip").args(["netns", "del", &self.namespace(host)]));
            if !deleted.status.success() {
                let _ = write!(error_output, "{host}: {}", String::from_utf8_lossy(&deleted.stderr));
            }
        }
        if !error_output.is_empty() {
            println!("not all of {} could be removed: {error_output}", self.name);
        }
    }
}

/// The hardware address of a host.
pub(crate) fn mac_address(host: &str) -> String {
    format!("02:00:00:78:00:0{host}")
}

fn ip(arguments: &[&str]) -> String {
    run(tool("ip").args(arguments))
}
