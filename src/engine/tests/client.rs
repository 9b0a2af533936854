//! A blocking NBD client for tests.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use shimai_nbd::client::{Client, ClientError, ClientEvent};

pub(super) struct TestClient {
    socket: UnixStream,
    client: Client,
    cookie: u64,
    /// Replies that have been received but not yet returned.
    received: Vec<ClientEvent>,
    pub(super) bytes: u64,
}

impl TestClient {
    /// Opens an export over a Unix socket. Returns the server's message if it refuses.
    pub(super) fn open(path: &Path, export: &str) -> Result<Self, String> {
        Self::negotiate(UnixStream::connect(path).map_err(|error| error.to_string())?, export)
    }

    /// As `open`, over TCP.
    pub(super) fn open_tcp(address: SocketAddr, export: &str) -> Result<Self, String> {
        let socket = TcpStream::connect(address).map_err(|error| error.to_string())?;
        // Wrapping a TCP socket as a `UnixStream` works, because only reads and writes are used.
        Self::negotiate(OwnedFd::from(socket).into(), export)
    }

    fn negotiate(mut socket: UnixStream, export: &str) -> Result<Self, String> {
        socket.set_read_timeout(Some(Duration::from_secs(100))).unwrap();
        let (client, hello) = Client::connect_bytes(export);
        // A server that turns the client away may already have closed the socket.
        socket.write_all(&hello).map_err(|error| error.to_string())?;
        let mut this = Self { socket, client, cookie: 0, received: Vec::new(), bytes: 0 };
        match this.next_event() {
            Ok(ClientEvent::Ready { bytes, .. }) => {
                this.bytes = bytes;
                Ok(this)
            }
            Ok(event) => panic!("{event:?}"),
            Err(error) => Err(error),
        }
    }

    pub(super) fn write(&mut self, offset: u64, payload: &[u8], fua: bool) -> Result<Bytes, (u32, String)> {
        self.request(|client, cookie, out| client.write(cookie, offset, payload, fua, out))
    }

    pub(super) fn read(&mut self, offset: u64, bytes: u32) -> Result<Bytes, (u32, String)> {
        self.request(|client, cookie, out| client.read(cookie, offset, bytes, out))
    }

    pub(super) fn flush(&mut self) -> Result<Bytes, (u32, String)> {
        self.request(|client, cookie, out| client.flush(cookie, out))
    }

    pub(super) fn trim(&mut self, offset: u64, bytes: u32) -> Result<Bytes, (u32, String)> {
        self.request(|client, cookie, out| client.trim(cookie, offset, bytes, true, out))
    }

    pub(super) fn zeroes(&mut self, offset: u64, bytes: u32) -> Result<Bytes, (u32, String)> {
        self.request(|client, cookie, out| client.zeroes(cookie, offset, bytes, false, false, out))
    }

    /// Sends many concurrent writes, each with its own contents. Returns the number that succeeded.
    pub(super) fn write_each(&mut self, offsets: &[u64], contents: impl Fn(usize) -> Vec<u8>) -> usize {
        let mut out = BytesMut::new();
        for (index, offset) in offsets.iter().enumerate() {
            self.cookie += 1;
            self.client.write(self.cookie, *offset, &contents(index), false, &mut out);
        }
        let mut socket = self.socket.try_clone().unwrap();
        let sender = std::thread::spawn(move || socket.write_all(&out));
        let replies = offsets.iter().map(|_| self.next_event().unwrap());
        let done = replies.filter(|event| matches!(event, ClientEvent::Reply { result: Ok(_), .. })).count();
        sender.join().unwrap().unwrap();
        done
    }

    /// As `write_each`, with the same payload for every write.
    pub(super) fn write_many(&mut self, offsets: &[u64], payload: &[u8]) -> usize {
        self.write_each(offsets, |_| payload.to_vec())
    }

    /// Sends `reads` read requests without reading their replies.
    pub(super) fn send_reads_only(&mut self, reads: u64, bytes: u32) {
        let mut out = BytesMut::new();
        for _ in 0..reads {
            self.cookie += 1;
            self.client.read(self.cookie, 0, bytes, &mut out);
        }
        self.socket.write_all(&out).unwrap();
    }

    /// Shuts down the sending side, and keeps the receiving side open.
    pub(super) fn shut_down_sending(&self) {
        self.socket.shutdown(std::net::Shutdown::Write).unwrap();
    }

    /// Reads `replies` replies, and returns the number of successful ones.
    pub(super) fn read_replies(&mut self, replies: u64) -> u64 {
        let replies = (0..replies).map(|_| self.next_event().unwrap());
        replies.filter(|event| matches!(event, ClientEvent::Reply { result: Ok(_), .. })).count() as u64
    }

    /// Sends only part of a write, and then closes the connection.
    pub(super) fn disconnect_mid_write(mut self) {
        self.cookie += 1;
        let mut out = BytesMut::new();
        self.client.write(self.cookie, 0, &[1; 8192], false, &mut out);
        self.socket.write_all(&out[..5000]).unwrap();
    }

    fn request(&mut self, encode: impl FnOnce(&mut Client, u64, &mut BytesMut)) -> Result<Bytes, (u32, String)> {
        self.cookie += 1;
        let mut out = BytesMut::new();
        encode(&mut self.client, self.cookie, &mut out);
        self.socket.write_all(&out).map_err(|error| (0, error.to_string()))?;
        match self.next_event() {
            Ok(ClientEvent::Reply { cookie, result }) => {
                assert_eq!(cookie, self.cookie);
                result
            }
            Ok(event) => panic!("{event:?}"),
            Err(error) => Err((0, error)),
        }
    }

    fn next_event(&mut self) -> Result<ClientEvent, String> {
        let mut buffer = vec![0; 1 << 16];
        let mut events = Vec::new();
        loop {
            match self.client.handle(&mut events) {
                Err(ClientError::Refused { message, .. }) => return Err(message),
                result => result.unwrap(),
            }
            self.received.append(&mut events);
            if !self.received.is_empty() {
                return Ok(self.received.remove(0));
            }
            let count = match self.socket.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result.map_err(|error| error.to_string())?,
            };
            if count == 0 {
                return Err("the server closed".to_owned());
            }
            self.client.push(Bytes::copy_from_slice(&buffer[..count]));
        }
    }
}
