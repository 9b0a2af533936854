//! ARP and neighbour discovery for one virtual IP.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use shimai_cluster::address::Hardware;
use shimai_cluster::address::frames::{self, Claim};
use shimai_io::alarm::awaited;
use shimai_io::raw_socket::RawSocket;

/// The size of the receive buffer for one frame, with room for options.
const FRAME_MAX: usize = 256;

/// A raw socket that probes and announces one address, and listens for other hosts' claims until it is dropped.
pub(super) struct Neighbours {
    address: IpAddr,
    interface: u32,
    own: Hardware,
    socket: Arc<AsyncFd<RawSocket>>,
    listening: JoinHandle<()>,
}

impl Neighbours {
    /// Opens the socket, and sends other hosts' claims on the address to `heard`.
    pub(super) fn meet(
        address: IpAddr,
        interface: u32,
        own: Hardware,
        heard: mpsc::Sender<(IpAddr, Claim)>,
    ) -> io::Result<Self> {
        let socket = RawSocket::open(interface, frames::ethertype(address), &frames::interesting(address))?;
        let socket = Arc::new(awaited(socket)?);
        let listening = tokio::spawn(listen(Arc::clone(&socket), address, own, heard));
        Ok(Self { address, interface, own, socket, listening })
    }

    /// Whether the socket uses this interface and hardware address.
    pub(super) fn is_over(&self, interface: u32, own: Hardware) -> bool {
        (self.interface, self.own) == (interface, own)
    }

    pub(super) fn ask(&self) -> io::Result<()> {
        self.socket.get_ref().send(&frames::question(self.address, self.own))
    }

    pub(super) fn announce(&self, is_router: bool) -> io::Result<()> {
        let announcements = frames::announcements(self.address, self.own, is_router);
        announcements.iter().try_for_each(|frame| self.socket.get_ref().send(frame))
    }
}

impl Drop for Neighbours {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn listen(socket: Arc<AsyncFd<RawSocket>>, address: IpAddr, own: Hardware, heard: mpsc::Sender<(IpAddr, Claim)>) {
    let mut frame = [0; FRAME_MAX];
    while let Ok(mut ready) = socket.readable().await {
        // An error means that the interface is down. That is handled elsewhere, and it may come back.
        let Ok(Ok(length)) = ready.try_io(|socket| socket.get_ref().receive(&mut frame)) else { continue };
        if let Some(claim) = frames::claim(address, own, &frame[..length])
            && heard.send((address, claim)).await.is_err()
        {
            return;
        }
    }
}
