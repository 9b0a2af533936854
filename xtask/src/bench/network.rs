//! A private network for benchmarks whose servers use fixed ports. It needs root.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};

use super::delay_proxy::{self, Link};
use crate::steps::output;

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
    /// Delays new connections between two hosts on a port. Each host still sees the other's address. A proxy adds the
    /// delay, because not every kernel has `netem`.
    pub(super) fn delay(&self, [a, b]: [IpAddr; 2], port: u16, each_way: Duration) -> Result<Arc<Link>> {
        let (link, mut to_proxy, mut from_proxy) = (Arc::default(), String::new(), String::new());
        for (from, to) in [(a, b), (b, a)] {
            let proxy = TcpListener::bind("127.0.0.1:0")?;
            to_proxy += &format!("ip saddr {from} ip daddr {to} tcp dport {port} dnat to {};", proxy.local_addr()?);
            from_proxy += &format!("ip daddr {to} tcp dport {port} snat to {from};");
            delay_proxy::start(proxy, SocketAddr::new(to, port), each_way, &link);
        }
        output(Command::new("nft").arg(format!(
            "table ip bench {{ chain to_proxy {{ type nat hook output priority 0; {to_proxy} }}; \
             chain from_proxy {{ type nat hook postrouting priority 0; {from_proxy} }}; }}"
        )))?;
        Ok(link)
    }
}
