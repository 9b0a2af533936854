//! Fuzzes the NBD transmission phase. Requests complete at arbitrary times, oldest or newest first.
//!
//! The session's commands run on an in-memory disk. An independent model parses the same bytes in one piece and has its
//! own disk. Both must give the same replies and end with the same data. The first step selects extended (64-bit)
//! headers.
#![no_main]

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use shimai::nbd::session::{CommandKind, Limits, Output, Reply, Session};
use shimai::nbd::wire::NbdErrno;
use shimai_fuzz::script::steps;
use shimai_fuzz::shelf::{EXPORT_BYTES, Shelf};

/// The offset of a bad sector: reads that include it fail.
const BAD_BYTE: u64 = 7 * 512;
/// The longest read that succeeds. A longer one would cost as much time as hundreds of other inputs.
const READ_BYTES_MAX: u64 = 64 << 10;

const CHOOSE: &[u8] = b"IHAVEOPT\0\0\0\x0a\0\0\0\x2b\0\0\0\0\0\0\0\x02\0\0\0\x0fbase:allocation\0\0\0\x0cshimai:dirty";
const GO: &[u8] = b"IHAVEOPT\0\0\0\x07\0\0\0\x06\0\0\0\0\0\0";

fuzz_target!(|input: &[u8]| {
    let is_extended = input.first().is_some_and(|which| which & 4 != 0);
    let mut server = Server::open(is_extended);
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
    let mut told = answers(&server.sent, is_extended);
    let (mut due, disk) = model(&stream, is_extended);
    told.sort();
    due.sort();
    assert_eq!(told, due, "each request must have exactly one reply");
    assert!(server.disk == disk, "the disk holds what was written");
});

/// A sparse disk: the written sectors by byte offset. All others read as zeroes.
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

/// An NBD reply as decoded by the client.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Done,
    Data { offset: u64, data: Vec<u8> },
    Status { context: u32, bytes: u64, is_last: bool },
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
    fn open(is_extended: bool) -> Self {
        let mut session = Session::new(Limits::default());
        let headers = [if is_extended { 11 } else { 8 }, 0, 0, 0, 0];
        session.push([&b"\0\0\0\x03IHAVEOPT\0\0\0"[..], &headers, CHOOSE, GO].concat().into());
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
                Output::StartTls | Output::Opened(_) | Output::Close(_) => {}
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
            CommandKind::BlockStatus(query) => {
                return Some(Reply::Status(
                    query.contexts.iter().map(|it| query.answer(*it, std::iter::empty())).collect(),
                ));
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

/// Decodes the server's replies with their cookies. Constants here and in `model` come from the NBD specification, not
/// from shimai.
fn answers(mut sent: &[u8], is_extended: bool) -> Vec<(u64, Answer)> {
    let mut answers = Vec::new();
    while !sent.is_empty() {
        answers.push(match (sent.get_u32(), is_extended) {
            (0x6744_6698, false) => {
                let errno = sent.get_u32();
                (sent.get_u64(), if errno == 0 { Answer::Done } else { Answer::Error(errno) })
            }
            (0x668e_33ef, false) | (0x6e8a_278c, true) => {
                let flags = sent.get_u16();
                let kind = sent.get_u16();
                let cookie = sent.get_u64();
                sent.advance(if is_extended { 8 } else { 0 });
                let bytes = sent.get_uint(length_bytes(is_extended));
                let mut body = sent.split_off(..bytes as usize).expect("the chunk has its declared length");
                match (flags, kind) {
                    (1, 0) => (cookie, Answer::Done),
                    (0 | 1, _) if kind == 5 + u16::from(is_extended) => {
                        let context = body.get_u32();
                        assert!(!is_extended || body.get_u32() == 1, "there is one extent");
                        let bytes = body.get_uint(length_bytes(is_extended));
                        (cookie, Answer::Status { context, bytes, is_last: flags == 1 })
                    }
                    (1, 1) => (cookie, Answer::Data { offset: body.get_u64(), data: body.to_vec() }),
                    (1, 0x8001) => (cookie, Answer::Error(body.get_u32())),
                    _ => panic!("a chunk of kind {kind} with flags {flags}"),
                }
            }
            (magic, _) => panic!("a reply begins with {magic:#x}"),
        });
    }
    answers
}

fn length_bytes(is_extended: bool) -> usize {
    if is_extended { 8 } else { 4 }
}

/// Parses the length and contexts in a block status payload. The length is 0 if the payload is invalid.
fn filter(payload: &[u8]) -> (u64, Vec<u32>) {
    let Some((bytes, contexts)) = payload.split_first_chunk() else { return (0, Vec::new()) };
    let is_meant = |ids: &Vec<u32>| ids.iter().flat_map(|id| id.to_be_bytes()).eq(contexts.iter().copied());
    let meant = [vec![1], vec![2], vec![1, 2], vec![2, 1]].into_iter().find(is_meant);
    meant.map_or((0, Vec::new()), |ids| (u64::from_be_bytes(*bytes), ids))
}

/// The reference model: returns the replies expected for `stream`, and the resulting disk.
fn model(mut stream: &[u8], is_extended: bool) -> (Vec<(u64, Answer)>, Disk) {
    const READ: u16 = 0;
    const WRITE: u16 = 1;
    const DISC: u16 = 2;
    const FLUSH: u16 = 3;
    const TRIM: u16 = 4;
    const CACHE: u16 = 5;
    const ZEROES: u16 = 6;
    const STATUS: u16 = 7;
    let (magic, payload_flag) = if is_extended { (0x21e4_1c71, 0b10_0000) } else { (0x2560_9513, 0) };
    let eio = 5;
    let einval = 22;
    let enospc = 28;
    let mut due = Vec::new();
    let mut disk = Disk::default();
    while stream.len() >= 24 + length_bytes(is_extended) && stream.get_u32() == magic {
        let flags = stream.get_u16();
        let command = stream.get_u16();
        let cookie = stream.get_u64();
        let offset = stream.get_u64();
        let bytes = stream.get_uint(length_bytes(is_extended));
        let has_payload = command == WRITE || flags & payload_flag != 0;
        let Some(payload) = stream.split_off(..if has_payload { bytes as usize } else { 0 }) else { break };
        let (bytes, contexts) = if command == STATUS && has_payload { filter(payload) } else { (bytes, vec![1, 2]) };
        let range = offset..offset.saturating_add(bytes);
        let allowed = match command {
            READ => 0b101,
            WRITE => 1 | payload_flag,
            STATUS => 0b1001 | payload_flag,
            ZEROES => 0b10011,
            _ => 1,
        };
        let answer = match command {
            DISC => break,
            _ if command > STATUS || flags & !allowed != 0 => Answer::Error(einval),
            FLUSH if (offset, bytes) == (0, 0) => Answer::Done,
            _ if command == FLUSH || bytes == 0 => Answer::Error(einval),
            WRITE | ZEROES if range.end > EXPORT_BYTES => Answer::Error(enospc),
            _ if range.end > EXPORT_BYTES || !offset.is_multiple_of(512) || bytes % 512 != 0 => Answer::Error(einval),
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
            STATUS => {
                let status = |&context| Answer::Status { context, bytes, is_last: contexts.last() == Some(&context) };
                due.extend(contexts.iter().map(|context| (cookie, status(context))));
                continue;
            }
            _ => unreachable!("other commands were replied to above"),
        };
        due.push((cookie, answer));
    }
    (due, disk)
}
