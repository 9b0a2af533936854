//! A private network for benchmarks whose servers use fixed ports. It needs root.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};

use super::cluster::member_address;
use super::delay_proxy::{self, Link};
use crate::steps::output;

/// The replication port of the first volume. That of each further subnet takes the next free one.
const PORT: u16 = 17000;

/// Proof that the thread is in its own network namespace.
pub(super) struct PrivateNetwork(());

/// Runs `work`, and the programs that it starts, in a new network namespace that has only the loopback interface.
pub(super) fn isolated(work: impl FnOnce(&PrivateNetwork) -> Result<()> + Send) -> Result<()> {
    let inside = || {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace; run this benchmark as root")?;
        output(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        work(&PrivateNetwork(()))
    };
    std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl PrivateNetwork {
    /// Delays new replication connections between the first `hosts` members of a subnet. Each host still sees the other's
    /// address. A proxy adds the delay, because not every kernel has `netem`.
    pub(super) fn delay(&self, subnet: u8, hosts: u8, each_way: Duration) -> Result<Arc<Link>> {
        let link = Arc::default();
        let mut to_proxy = String::new();
        let mut from_proxy = String::new();
        let port = PORT + u16::from(subnet);
        for (source, target) in (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b))).filter(|(a, b)| a != b) {
            let [from, to] = [source, target].map(|it| member_address(subnet, it));
            let proxy = TcpListener::bind("127.0.0.1:0")?;
            // The proxy dials a port that stands for the source, and a mark carries that to the second chain.
            let alias = PORT - 1 - u16::from(source);
            to_proxy += &format!("ip saddr {from} ip daddr {to} tcp dport {port} dnat to {};", proxy.local_addr()?);
            to_proxy += &format!("ip daddr {to} tcp dport {alias} meta mark set {alias} dnat to {to}:{port};");
            from_proxy += &format!("ip daddr {to} meta mark {alias} snat to {from};");
            delay_proxy::start(proxy, SocketAddr::new(to, alias), each_way, &link);
        }
        output(Command::new("nft").arg(format!(
            "table ip bench {{ chain to_proxy {{ type nat hook output priority 0; {to_proxy} }}; \
             chain from_proxy {{ type nat hook postrouting priority 0; {from_proxy} }}; }}"
        )))?;
        Ok(link)
    }
}
