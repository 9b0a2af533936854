//! Arbitrary bytes as requests of a client that has opened an export; replies come at arbitrary times, in either order.
//!
//! The session's commands are carried out on a disk. The same bytes, in one piece, are read a second time by a model that knows
//! nothing of the session, and has a disk of its own. Both must have given the same answers, and end with the same contents.
#![no_main]

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use shimai::nbd::client::Client;
use shimai::nbd::session::{CommandKind, Limits, Output, Reply, Session};
use shimai::nbd::wire::NbdErrno;
use shimai_fuzz::script::steps;
use shimai_fuzz::shelf::{EXPORT_BYTES, Shelf};

/// Nothing can be read here.
const BAD_BYTE: u64 = 7 * 512;
/// A longer read is answered with an error: each costs as much as hundreds of other inputs.
const READ_BYTES_MAX: u64 = 64 << 10;

fuzz_target!(|input: &[u8]| {
    let mut server = Server::open();
    let mut stream = Vec::new();
    for step in steps(input) {
        if step.which & 1 == 1 {
            server.reply(step.which & 2 != 0);
        }
        stream.extend_from_slice(&step.bytes);
        server.session.push(step.bytes);
        server.serve();
    }
    while !server.waiting.is_empty() {
        server.reply(false);
        server.serve();
    }
    let (mut told, (mut due, disk)) = (answers(&server.sent), model(&stream));
    told.sort();
    due.sort();
    assert_eq!(told, due, "each request has its answer, and there is no other");
    assert!(server.disk == disk, "the disk holds what was written");
});

/// The sectors that do not read as zeroes, by their first byte.
#[derive(Default, PartialEq)]
struct Disk(BTreeMap<u64, Vec<u8>>);

impl Disk {
    fn read(&self, range: Range<u64>) -> Option<Vec<u8>> {
        if range.contains(&BAD_BYTE) || range.end - range.start > READ_BYTES_MAX {
            return None;
        }
        let sectors = range.step_by(512).map(|at| self.0.get(&at).map_or(&[0; 512][..], Vec::as_slice));
        Some(sectors.collect::<Vec<_>>().concat())
    }

    fn write(&mut self, offset: u64, payload: &[u8]) {
        self.0.extend((offset..).step_by(512).zip(payload.chunks(512).map(<[u8]>::to_vec)));
    }

    fn zero(&mut self, range: Range<u64>) {
        self.0.retain(|at, _| !range.contains(at));
    }
}

/// A reply, as its client understands it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Done,
    Data { offset: u64, data: Vec<u8> },
    Error(u32),
}

/// The session with a disk behind it.
struct Server {
    session: Session,
    disk: Disk,
    waiting: Vec<(u32, Reply)>,
    sent: BytesMut,
}

impl Server {
    fn open() -> Self {
        let mut session = Session::new(Limits::default());
        session.push(Client::connect_bytes("data").1);
        session.handle(&Shelf, &mut Vec::new());
        assert!(session.export().is_some());
        Self { session, disk: Disk::default(), waiting: Vec::new(), sent: BytesMut::new() }
    }

    fn serve(&mut self) {
        let mut outputs = Vec::new();
        self.session.handle(&Shelf, &mut outputs);
        self.session.check();
        for output in outputs {
            match output {
                Output::Send(bytes) => self.sent.extend_from_slice(&bytes),
                Output::Command(command) => {
                    let reply = self.perform(command.kind);
                    self.waiting.extend(reply.map(|reply| (command.slot, reply)));
                }
                Output::Opened(_) | Output::Close(_) => {}
            }
        }
    }

    fn perform(&mut self, kind: CommandKind) -> Option<Reply> {
        match kind {
            CommandKind::Disconnect => return None,
            CommandKind::Read { offset, bytes } => {
                let data = self.disk.read(offset..offset + u64::from(bytes));
                let failure = || Reply::Error(NbdErrno::EIO, "the disk failed".to_owned());
                return Some(data.map_or_else(failure, |data| Reply::Data(vec![Bytes::from(data)])));
            }
            CommandKind::Write { offset, payload, .. } => self.disk.write(offset, &payload),
            CommandKind::Trim { offset, bytes, .. } | CommandKind::WriteZeroes { offset, bytes, .. } => {
                self.disk.zero(offset..offset + bytes);
            }
            CommandKind::Flush | CommandKind::Cache { .. } => {}
        }
        Some(Reply::Done)
    }

    fn reply(&mut self, newest_first: bool) {
        if newest_first {
            self.waiting.reverse();
        }
        for (slot, reply) in self.waiting.drain(..) {
            let pieces = self.session.reply(slot, reply, &mut self.sent);
            pieces.iter().for_each(|piece| self.sent.extend_from_slice(piece));
        }
        self.session.check();
    }
}

/// What was sent, by cookie. Here and in the model the numbers are copied from the protocol's text, not taken from the product.
fn answers(mut sent: &[u8]) -> Vec<(u64, Answer)> {
    let mut answers = Vec::new();
    while !sent.is_empty() {
        answers.push(match sent.get_u32() {
            0x6744_6698 => {
                let errno = sent.get_u32();
                (sent.get_u64(), if errno == 0 { Answer::Done } else { Answer::Error(errno) })
            }
            0x668e_33ef => {
                let (flags, kind, cookie, bytes) = (sent.get_u16(), sent.get_u16(), sent.get_u64(), sent.get_u32());
                let mut body = sent.split_off(..bytes as usize).expect("a chunk is as long as it says");
                match (flags, kind) {
                    (1, 1) => (cookie, Answer::Data { offset: body.get_u64(), data: body.to_vec() }),
                    (1, 0x8001) => (cookie, Answer::Error(body.get_u32())),
                    _ => panic!("a chunk of kind {kind} with flags {flags}"),
                }
            }
            magic => panic!("a reply begins with {magic:#x}"),
        });
    }
    answers
}

/// What a server owes for a stream, and what its disk holds then.
fn model(mut stream: &[u8]) -> (Vec<(u64, Answer)>, Disk) {
    const READ: u16 = 0;
    const WRITE: u16 = 1;
    const DISC: u16 = 2;
    const FLUSH: u16 = 3;
    const TRIM: u16 = 4;
    const CACHE: u16 = 5;
    const ZEROES: u16 = 6;
    let (eio, einval, enospc) = (5, 22, 28);
    let (mut due, mut disk) = (Vec::new(), Disk::default());
    while stream.len() >= 28 && stream.get_u32() == 0x2560_9513 {
        let (flags, command, cookie) = (stream.get_u16(), stream.get_u16(), stream.get_u64());
        let (offset, bytes) = (stream.get_u64(), u64::from(stream.get_u32()));
        let Some(payload) = stream.split_off(..if command == WRITE { bytes as usize } else { 0 }) else { break };
        let range = offset..offset.saturating_add(bytes);
        let allowed = match command {
            READ => 0b101,
            ZEROES => 0b10011,
            _ => 1,
        };
        let answer = match command {
            DISC => break,
            _ if command > ZEROES || flags & !allowed != 0 => Answer::Error(einval),
            FLUSH if (offset, bytes) == (0, 0) => Answer::Done,
            _ if command == FLUSH || bytes == 0 => Answer::Error(einval),
            WRITE | ZEROES if range.end > EXPORT_BYTES => Answer::Error(enospc),
            _ if range.end > EXPORT_BYTES || offset % 512 != 0 || bytes % 512 != 0 => Answer::Error(einval),
            READ => disk.read(range).map_or(Answer::Error(eio), |data| Answer::Data { offset, data }),
            WRITE => {
                disk.write(offset, payload);
                Answer::Done
            }
            TRIM | ZEROES => {
                disk.zero(range);
                Answer::Done
            }
            CACHE => Answer::Done,
            _ => unreachable!("the others have been answered"),
        };
        due.push((cookie, answer));
    }
    (due, disk)
}
