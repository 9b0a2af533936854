//! Binds the addresses on which a member listens, each independently of the others.
//!
//! A member does not start without any of its addresses. No other member could reach it, and it may be a clone of a running one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;

use super::{Transport, TransportShared, listener};
use shimai_io::task::boxed;
use shimai_io::tcp::{self, SocketError, StreamOptions};

/// The pause before an address that could not be bound is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Transport {
    /// Listens on these addresses too.
    pub(crate) fn listen_on(&self, addresses: &[SocketAddr]) -> Result<(), SocketError> {
        let mut listening = self.listening.lock();
        for address in addresses {
            if !listening.contains_key(address) {
                let task = listener::listen(Arc::clone(&self.shared), bind(*address)?);
                listening.entry(*address).or_default().spawn(boxed(task));
            }
        }
        Ok(())
    }

    /// Listens on the addresses that can be bound now, and keeps trying the others. Fails if none can be bound.
    pub(super) fn listen_on_any(&self, addresses: &[SocketAddr]) -> Result<(), SocketError> {
        let failures = Vec::from_iter(addresses.iter().filter_map(|it| Some((*it, self.listen_on(&[*it]).err()?))));
        let mut listening = self.listening.lock();
        for (address, error) in failures {
            if listening.is_empty() {
                return Err(error);
            }
            tracing::warn!("{error}; this member uses its other addresses, and keeps trying this one");
            listening.entry(address).or_default().spawn(boxed(listen_later(Arc::clone(&self.shared), address)));
        }
        Ok(())
    }

    /// The addresses that are bound or being retried.
    pub(crate) fn listening_addresses(&self) -> Vec<SocketAddr> {
        self.listening.lock().keys().copied().collect()
    }
}

async fn listen_later(shared: Arc<TransportShared>, address: SocketAddr) {
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        if let Ok(socket) = bind(address) {
            tracing::info!("listening for members on {address}");
            return listener::listen(shared, socket).await;
        }
    }
}

fn bind(address: SocketAddr) -> Result<TcpListener, SocketError> {
    let socket = tcp::listener(address, &StreamOptions::default())?;
    tcp::set_nonblocking(&socket, true)?;
    TcpListener::from_std(socket.into()).map_err(|source| SocketError::System { action: "listen for members", source })
}
