//! The listening sockets of a resource's NBD server, and the socket options of its clients.

use std::time::Duration;

use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{OpKey, Ring};
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::{listeners, unix};

use crate::handle::EngineError;
use crate::specification::NbdListen;
use crate::stream;
use crate::tag::Tag;

/// The socket options for TCP clients. A host that vanished would otherwise keep the volume open, and so the node
/// Primary, forever. Keepalive probes start after 30 s of silence, and the connection is dropped after 60 s. This also
/// drops a live client that reads no replies for a minute.
pub(super) const CLIENT_OPTIONS: StreamOptions = StreamOptions {
    send_buffer: None,
    receive_buffer: None,
    keepalive: Some(Duration::from_secs(30)),
    user_timeout: Some(Duration::from_secs(60)),
};

/// The socket options on the export port. A connection that the client has given up keeps its next one out, until a probe finds that.
pub(crate) const EXPORT_CLIENT_OPTIONS: StreamOptions =
    StreamOptions { keepalive: Some(Duration::from_secs(5)), ..CLIENT_OPTIONS };

/// A listening socket for NBD clients.
#[derive(Debug)]
pub(super) struct NbdListener {
    pub(super) socket: Descriptor,
    pub(super) listen_address: NbdListen,
    /// Whether the socket was passed in by another process, which keeps it.
    pub(super) is_inherited: bool,
    /// Whether an accept, or the pause after a failed one, is in flight.
    pub(super) is_waiting: bool,
    /// That operation, until its cancellation has been requested.
    operation: Option<OpKey>,
}

impl NbdListener {
    /// Opens the addresses for which `passed` has no socket, and adds all sockets of `passed`.
    pub(super) fn open_all(listen_addresses: &[NbdListen], passed: &[Descriptor]) -> Result<Vec<Self>, EngineError> {
        let mut passed = passed.iter().map(Self::inherited).collect::<Result<Vec<_>, _>>()?;
        let open = |listen_address: &NbdListen| {
            passed
                .extract_if(.., |it| it.listen_address == *listen_address)
                .next()
                .map_or_else(|| Self::open(listen_address), Ok)
        };
        let mut listeners = listen_addresses.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        listeners.append(&mut passed);
        Ok(listeners)
    }

    fn open(listen_address: &NbdListen) -> Result<Self, EngineError> {
        let socket = match listen_address {
            NbdListen::Unix(path) => unix::listener(path)?,
            NbdListen::Tcp(address) => tcp::freebind_listener(*address, &CLIENT_OPTIONS)?,
            NbdListen::Vsock(port) => listeners::vsock(*port)
                .map_err(|source| EngineError::System { action: "listen on --nbd-vsock", source })?,
        };
        // Replace port 0 with the port that the kernel assigned.
        let listen_address = tcp::local_address(&socket).map_or_else(|_| listen_address.clone(), NbdListen::Tcp);
        Ok(Self { socket: socket.into(), listen_address, is_inherited: false, is_waiting: false, operation: None })
    }

    fn inherited(socket: &Descriptor) -> Result<Self, EngineError> {
        let listen_address = listeners::unix_path(socket)
            .map(NbdListen::Unix)
            .or_else(|| listeners::vsock_port(socket).map(NbdListen::Vsock));
        let listen_address = listen_address.map_or_else(|| tcp::local_address(socket).map(NbdListen::Tcp), Ok)?;
        Ok(Self { socket: socket.clone(), listen_address, is_inherited: true, is_waiting: false, operation: None })
    }

    /// Submits an accept, or with `after_pause` the pause before the next one.
    pub(super) fn accept(&mut self, number: u64, after_pause: bool, ring: &mut Ring) {
        self.operation = stream::accept(&self.socket, after_pause, Tag::NbdAccept(number), ring);
        self.is_waiting = self.operation.is_some();
    }

    pub(super) fn on_completed(&mut self) {
        self.operation = None;
        self.is_waiting = false;
    }

    /// Ends the accept in flight. New connections then wait in the backlog.
    pub(super) fn cancel_accept(&mut self, ring: &mut Ring) {
        self.operation.take_if(|key| stream::cancel(*key, ring));
    }
}

impl Drop for NbdListener {
    fn drop(&mut self) {
        if let (NbdListen::Unix(path), false) = (&self.listen_address, self.is_inherited) {
            let _ = std::fs::remove_file(path);
        }
    }
}
