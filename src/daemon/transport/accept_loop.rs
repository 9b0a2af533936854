//! An accept loop for a public TCP port, with a limit on concurrent connections.
//!
//! At the limit, the host with the most connections loses its oldest one. So a host that holds many connections open
//! cannot lock out a load balancer.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use shimai_io::task::spawn;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The maximum number of concurrent connections. It is enough for load balancers, scrapers and many browsers, and small
/// compared with the file descriptors that NBD clients leave free.
const CONNECTIONS_MAX: usize = 128;
/// How long to wait before accepting again when there are no descriptors left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections and runs `handle` for each in its own task, until the daemon exits.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    handle: impl Fn(TcpStream) -> F,
) {
    let mut connections: Vec<(IpAddr, JoinHandle<()>)> = Vec::new();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            let hosts: Vec<IpAddr> = connections.iter().map(|(host, _)| *host).collect();
            connections.remove(eviction_index(&hosts)).1.abort();
        }
        let _ = stream.set_nodelay(true);
        connections.push((from.ip(), spawn(handle(stream))));
    }
}

/// Returns the index of the oldest connection of the host with the most connections.
fn eviction_index(hosts: &[IpAddr]) -> usize {
    let mut counts: BTreeMap<&IpAddr, usize> = BTreeMap::new();
    hosts.iter().for_each(|host| *counts.entry(host).or_default() += 1);
    (0..hosts.len()).rev().max_by_key(|index| counts[&hosts[*index]]).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_with_most_connections_loses_its_oldest() {
        assert_eq!(eviction_index(&[1, 2, 3, 2, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]))), 1);
    }
}
