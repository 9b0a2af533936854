//! Serves a ublk device from an NBD server on a unix socket, for a device that belongs to no resource.
//!
//! Invariant: the end of the connection fails no request by itself, because the device may have to wait for the next daemon.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use bytes::{Bytes, BytesMut};
use shimai_io::buffer::BufferPool;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Operation, Ring};
use shimai_io::ublk::QUEUE_DEPTH;
use shimai_model::ids::RequestId;
use shimai_model::units::SectorRange;
use shimai_nbd::{Client, ClientEvent};
use shimai_replica::event::{Request, RequestKind};

use crate::ublk::{UblkAttachment, UblkQueues, UblkRefusal};

const RECEIVE_BYTES: usize = 256 << 10;

/// Serves the device on the calling thread until the connection ends. If `must_fail` then returns true, it fails all requests until
/// the device is removed. Otherwise the kernel keeps them for another server.
pub fn serve_ublk_from_socket(
    attachment: UblkAttachment,
    socket: UnixStream,
    must_fail: impl FnOnce(io::Error) -> bool,
) {
    let mut server = match Server::connect(socket, &attachment.export) {
        Ok(server) => server,
        Err(error) => return (attachment.on_ready)(Err(UblkRefusal::Connect { error })),
    };
    if server.queues.insert(1, 0, attachment, &mut server.ring) {
        let Err(error) = server.serve();
        if must_fail(error) {
            server.fail_requests();
        }
    }
}

struct Server {
    ring: Ring,
    queues: UblkQueues,
    pool: BufferPool,
    connection: Connection,
}

impl Server {
    fn connect(socket: UnixStream, export: &str) -> io::Result<Self> {
        let ring = Ring::new(2 * u32::from(QUEUE_DEPTH)).map_err(io::Error::other)?;
        Ok(Self {
            ring,
            queues: UblkQueues::default(),
            pool: BufferPool::new(),
            connection: Connection::open(socket, export)?,
        })
    }

    fn serve(&mut self) -> io::Result<std::convert::Infallible> {
        let Self { ring, queues, pool, connection } = self;
        let descriptor = Descriptor::from(OwnedFd::from(connection.socket.try_clone()?));
        let mut polls = Vec::new();
        loop {
            if ring.is_empty() {
                let poll = Operation::PollAdd { descriptor: descriptor.clone(), events: libc::POLLIN as u32 };
                ring.push(poll).map_err(|refused| io::Error::other(refused.reason))?;
            }
            ring.submit_and_wait(None).map_err(io::Error::other)?;
            ring.completions(&mut polls);
            queues.receive(ring, pool, |request| connection.queue(request));
            connection.send()?;
            if let Some(poll) = polls.pop() {
                poll.result.map_err(io::Error::other)?;
                for event in connection.receive()? {
                    if let ClientEvent::Reply { cookie, result } = event {
                        queues.complete(RequestId(cookie), result.ok().map(|data| vec![data]));
                    }
                }
            }
            queues.pump(ring, drop);
        }
    }

    fn fail_requests(&mut self) {
        let Self { ring, queues, pool, .. } = self;
        queues.close(None, "it was detached");
        queues.pump(ring, drop);
        while queues.is_fetching() && ring.submit_and_wait(None).is_ok() {
            ring.completions(&mut Vec::new());
            queues.receive(ring, pool, drop);
            queues.pump(ring, drop);
        }
    }
}

/// A blocking connection. The server must take requests without waiting for its replies to be read.
struct Connection {
    socket: UnixStream,
    client: Client,
    input: Vec<u8>,
    output: BytesMut,
}

impl Connection {
    fn open(socket: UnixStream, export: &str) -> io::Result<Self> {
        let (client, negotiation) = Client::connect_bytes(export);
        let mut connection = Self { socket, client, input: vec![0; RECEIVE_BYTES], output: negotiation.into() };
        connection.send()?;
        // The first event says that the export is open.
        while connection.receive()?.is_empty() {}
        Ok(connection)
    }

    fn queue(&mut self, Request { id: RequestId(cookie), kind, .. }: Request) {
        let client = &mut self.client;
        let out = &mut self.output;
        let length = |range: SectorRange| u32::try_from(range.bytes()).expect("a ublk request has at most 1 GiB");
        match kind {
            RequestKind::Read(range) => client.read(cookie, range.start.byte(), length(range), out),
            RequestKind::Write { start, payload, fua } => client.write(cookie, start.byte(), &payload, fua, out),
            RequestKind::Flush => client.flush(cookie, out),
            RequestKind::Trim { range, fua } => client.trim(cookie, range.start.byte(), length(range), fua, out),
            RequestKind::WriteZeroes { range, may_unmap, fua } => {
                client.zeroes(cookie, range.start.byte(), length(range), may_unmap, fua, out)
            }
        }
    }

    fn send(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.output.split())
    }

    fn receive(&mut self) -> io::Result<Vec<ClientEvent>> {
        match self.socket.read(&mut self.input) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => self.client.push(Bytes::copy_from_slice(&self.input[..bytes])),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        let mut events = Vec::new();
        self.client.handle(&mut events).map_err(io::Error::other)?;
        Ok(events)
    }
}
