//! A TCP proxy on the loopback interface that delays all data, like a link to a remote site.

#![allow(clippy::disallowed_methods, reason = "the proxy exists to delay data")]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// How often the proxy of a long link reads. Reading in batches keeps its own CPU time out of the measurement.
const READ_INTERVAL: Duration = Duration::from_millis(2);

/// The state that the proxies of one link share.
#[derive(Default)]
pub(super) struct Link {
    /// While this is set, the proxies read nothing.
    pub(super) is_cut: AtomicBool,
    /// The number of connections that have been forwarded.
    pub(super) connections: AtomicUsize,
}

/// Forwards the connections of `listener` to `target` until the process ends.
pub(super) fn start(listener: TcpListener, target: SocketAddr, delay: Duration, link: &Arc<Link>) {
    let link = Arc::clone(link);
    thread::spawn(move || {
        for near in listener.incoming().flatten().map(Arc::new) {
            // The daemon dials again if its peer is not listening yet.
            let Ok(far) = TcpStream::connect(target).map(Arc::new) else { continue };
            link.connections.fetch_add(1, Relaxed);
            forward(Arc::clone(&near), Arc::clone(&far), delay, Arc::clone(&link));
            forward(far, near, delay, Arc::clone(&link));
        }
    });
}

fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration, link: Arc<Link>) {
    let (sender, receiver) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 4 << 20];
        loop {
            if delay >= 10 * READ_INTERVAL || link.is_cut.load(Relaxed) {
                thread::sleep(READ_INTERVAL);
            }
            if link.is_cut.load(Relaxed) {
                continue;
            }
            let Ok(count @ 1..) = (&*from).read(&mut buffer) else { return };
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = receiver.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
