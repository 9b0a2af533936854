//! Encodes replies in the negotiated format: simple, structured or extended.

use bytes::{BufMut, BytesMut};

use super::status::Status;
use super::terms::Headers;
use super::wire::{ChunkFlags, ChunkHeader, ChunkKind, NbdErrno, RequestHeader, SimpleReply, clip};

/// The request's fields that a reply repeats, and the negotiated reply format.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyContext {
    headers: Headers,
    cookie: u64,
    offset: u64,
}

impl ReplyContext {
    pub(super) fn of(request: &RequestHeader, headers: Headers) -> Self {
        Self { headers, cookie: request.cookie, offset: request.offset }
    }

    pub(super) fn put_done(self, out: &mut BytesMut) {
        match self.headers {
            Headers::Simple | Headers::Structured => self.put_simple(0, out),
            Headers::Extended => self.put_chunk(ChunkFlags::DONE, ChunkKind::NONE, 0, out),
        }
    }

    /// Encodes the header that precedes `bytes` bytes of read data.
    pub(super) fn put_data_header(self, bytes: usize, out: &mut BytesMut) {
        if self.headers == Headers::Simple {
            return self.put_simple(0, out);
        }
        self.put_chunk(ChunkFlags::DONE, ChunkKind::OFFSET_DATA, size_of::<u64>() + bytes, out);
        out.put_u64(self.offset);
    }

    pub(super) fn put_error(self, errno: NbdErrno, message: &str, out: &mut BytesMut) {
        if self.headers == Headers::Simple {
            return self.put_simple(errno.0, out);
        }
        let message = clip(message).as_bytes();
        let length = u16::try_from(message.len()).expect("a clipped message is short");
        let body = [&errno.0.to_be_bytes()[..], &length.to_be_bytes(), message].concat();
        self.put_chunk(ChunkFlags::DONE, ChunkKind::ERROR, body.len(), out);
        out.put_slice(&body);
    }

    /// Encodes a block status reply, with one chunk per context.
    pub(super) fn put_statuses(self, statuses: &[Status], out: &mut BytesMut) {
        for (index, Status { context, extents }) in statuses.iter().enumerate() {
            let mut body = context.id().to_be_bytes().to_vec();
            let kind = if self.headers == Headers::Extended {
                body.put_u32(u32::try_from(extents.len()).expect("extents are limited"));
                for extent in extents {
                    body.put_u64(extent.bytes);
                    body.put_u64(extent.flags.into());
                }
                ChunkKind::BLOCK_STATUS_EXT
            } else {
                for extent in extents {
                    body.put_u32(u32::try_from(extent.bytes).expect("an extent is no longer than its request"));
                    body.put_u32(extent.flags);
                }
                ChunkKind::BLOCK_STATUS
            };
            self.put_chunk(ChunkFlags::DONE.when(index + 1 == statuses.len()), kind, body.len(), out);
            out.put_slice(&body);
        }
    }

    fn put_simple(self, errno: u32, out: &mut BytesMut) {
        SimpleReply { errno, cookie: self.cookie }.encode(out);
    }

    fn put_chunk(self, flags: ChunkFlags, kind: ChunkKind, bytes: usize, out: &mut BytesMut) {
        let bytes = u32::try_from(bytes).expect("payloads are limited");
        let header = ChunkHeader { flags, kind, cookie: self.cookie, bytes };
        match self.headers {
            Headers::Simple => unreachable!("chunks are sent only to clients that negotiated them"),
            Headers::Structured => header.encode(out),
            Headers::Extended => header.encode_extended(self.offset, out),
        }
    }
}
