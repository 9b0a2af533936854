//! Passes application requests through NBD: each is encoded, split at random points and parsed by the server's state
//! machine. Replies return the same way.
//!
//! A connection lasts until its process dies or its application reconnects.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use shimai_engine::{errno, request_kind};
use shimai_nbd::{Client, ClientEvent, Export, ExportLookup, Limits, Output, Reply, Session};
use shimai_replica::action::RequestError;
use shimai_replica::event::RequestKind;

use crate::contents::SECTOR;
use crate::rng::Rng;

/// Both ends of a connection.
pub(crate) struct Connection {
    volume: Volume,
    client: Client,
    session: Session,
    /// For each cookie, the command's slot and whether it is a read.
    slots: BTreeMap<u64, (u32, bool)>,
}

/// The only export, with its size in bytes.
struct Volume(u64);

impl ExportLookup for Volume {
    fn exports(&self) -> Vec<Export> {
        vec![Export {
            name: "data".into(),
            description: String::new(),
            bytes: self.0,
            read_only: false,
            block_bytes_min: 512,
            rotational: false,
            may_trim: true,
            may_write_zeroes: true,
            multi_conn: true,
            contexts: Vec::new(),
            refusal: None,
        }]
    }

    fn find(&self, name: &str) -> Option<Export> {
        self.exports().into_iter().find(|export| export.name == name)
    }
}

/// Splits `bytes` into up to four random pieces.
fn pieces(mut bytes: Bytes, rng: &mut Rng) -> Vec<Bytes> {
    let mut pieces: Vec<_> =
        (0..rng.below(4)).map(|_| bytes.split_to(rng.below(bytes.len() as u64) as usize)).collect();
    pieces.push(bytes);
    pieces
}

impl Connection {
    pub(crate) fn open(sectors: u64, rng: &mut Rng) -> Self {
        let (client, hello) = Client::connect_bytes("data");
        let mut session = Session::new(Limits::default());
        let mut outputs = Vec::new();
        session.greeting(&mut outputs);
        let mut this = Self { volume: Volume(sectors * SECTOR), client, session, slots: BTreeMap::new() };
        outputs.extend(this.send(hello, rng));
        let sent = outputs.into_iter().filter_map(|it| if let Output::Send(bytes) = it { Some(bytes) } else { None });
        let received = this.receive(sent.collect(), rng);
        assert!(matches!(received[..], [ClientEvent::Ready { .. }]), "the export is not opened: {received:?}");
        this
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn awaits(&self, cookie: u64) -> bool {
        self.slots.contains_key(&cookie)
    }

    fn send(&mut self, bytes: Bytes, rng: &mut Rng) -> Vec<Output> {
        let mut outputs = Vec::new();
        for piece in pieces(bytes, rng) {
            self.session.push(piece);
            self.session.handle(&self.volume, &mut outputs);
        }
        self.session.check();
        outputs
    }

    fn receive(&mut self, parts: Vec<Bytes>, rng: &mut Rng) -> Vec<ClientEvent> {
        let mut events = Vec::new();
        for piece in parts.into_iter().flat_map(|part| pieces(part, rng)) {
            self.client.push(piece);
            self.client.handle(&mut events).expect("the server speaks NBD");
        }
        events
    }

    /// Sends a request through the client and the server, and returns the request that reaches the replica.
    pub(crate) fn send_request(&mut self, cookie: u64, kind: &RequestKind, rng: &mut Rng) -> RequestKind {
        let client = &mut self.client;
        let mut out = BytesMut::new();
        let (offset, bytes) = kind.range().map_or((0, 0), |range| (range.start.byte(), range.bytes() as u32));
        match kind {
            RequestKind::Read(_) => client.read(cookie, offset, bytes, &mut out),
            RequestKind::Write { payload, fua, .. } => client.write(cookie, offset, payload, *fua, &mut out),
            RequestKind::Flush => client.flush(cookie, &mut out),
            RequestKind::Trim { fua, .. } => client.trim(cookie, offset, bytes, *fua, &mut out),
            RequestKind::WriteZeroes { may_unmap, fua, .. } => {
                client.zeroes(cookie, offset, bytes, *may_unmap, *fua, &mut out);
            }
        }
        let Ok([Output::Command(command)]) = <[Output; 1]>::try_from(self.send(out.freeze(), rng)) else {
            panic!("request {cookie} is not accepted");
        };
        self.slots.insert(command.cookie, (command.slot, matches!(kind, RequestKind::Read(_))));
        request_kind(command.kind).expect("the command is one that the replica handles")
    }

    /// Sends the replica's result through the server and the client, and returns what the application receives.
    pub(crate) fn send_reply(
        &mut self,
        cookie: u64,
        result: Result<Vec<Bytes>, RequestError>,
        rng: &mut Rng,
    ) -> Result<Vec<Bytes>, RequestError> {
        let (slot, is_read) = self.slots.remove(&cookie).expect("the request was sent by this client");
        let error = result.as_ref().err().copied();
        let reply = match result {
            Ok(parts) if is_read => Reply::Data(parts),
            Ok(_) => Reply::Done,
            Err(error) => Reply::Error(errno(error), error.to_string()),
        };
        let mut head = BytesMut::new();
        let parts = self.session.reply(slot, reply, &mut head);
        let received = self.receive([head.freeze()].into_iter().chain(parts).collect(), rng);
        match (&received[..], error) {
            ([ClientEvent::Reply { cookie: to, result: Ok(bytes) }], None) if *to == cookie => Ok(vec![bytes.clone()]),
            ([ClientEvent::Reply { cookie: to, result: Err(_) }], Some(error)) if *to == cookie => Err(error),
            _ => panic!("the reply to {cookie} ({error:?}) arrives as {received:?}"),
        }
    }
}
