//! Decodes the packets that a link receives, and protects this node from a peer that sends faster than it can work.

use bytes::Bytes;
use shimai_model::ids::{SocketId, VolumeNumber};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use super::Failure;
use super::link::Link;
use crate::action::Action;
use crate::output::Output;

/// The lower bound, regardless of `max-buffers`, for received write bytes that may wait for the disk. Enough to keep a
/// disk busy.
const RECEIVED_BYTES_MIN: u64 = 4 << 20;
/// The number of queued peer reads at which the data stream is throttled. More than any peer requests at once.
const QUEUED_READS_MAX: u64 = 1 << 16;
/// The number of peer writes and barriers waiting for local disks at which the data stream is throttled. The byte limit
/// misses zeroes and barriers, which have no payload.
const QUEUED_WRITES_MAX: u64 = 1 << 16;
/// The hard limit on each of those two packet counts, above which the connection is dropped. It matters when the stream
/// cannot be throttled because it may carry the packet that ends the wait.
pub(crate) const FLOOD_PACKETS: u64 = 1 << 20;
/// The hard limit on received write bytes: twice the largest `max-buffers`, and twice what applications can have in
/// flight with protocol C.
pub(crate) const FLOOD_BYTES: u64 = 1 << 30;

/// The most bytes queued on the meta stream: 400,000 acknowledgements, far more than a peer has requests open.
pub(crate) const META_BACKLOG_MAX: u64 = 16 << 20;
/// Unsent replies above which a peer that keeps asking is disconnected. Far more than reads and a resync can queue.
const UNSENT_REPLY_BYTES_MAX: u64 = 256 << 20;

/// The work that was received from a peer and waits for the local disks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveLoad {
    /// The payload of the writes.
    pub(crate) bytes: u64,
    /// The number of writes and barriers.
    pub(crate) writes: u64,
    /// The number of read requests.
    pub(crate) reads: u64,
}

impl ReceiveLoad {
    /// Fails if the load exceeds a hard limit.
    #[inline]
    pub(crate) fn check(self) -> Result<(), Failure> {
        if self.bytes > FLOOD_BYTES || self.writes > FLOOD_PACKETS || self.reads > FLOOD_PACKETS {
            return Err(Failure::protocol_error("it sends on and on, and what it has sent cannot be done yet"));
        }
        Ok(())
    }
}

/// A write that overtook an earlier packet of the meta stream. The data stream behind it waits too.
#[derive(Debug)]
pub(crate) struct DeferredWrite {
    /// When the write arrived from the peer.
    pub(crate) since: Instant,
    pub(crate) number: VolumeNumber,
    pub(crate) packet: Packet,
}

impl Link {
    /// The stream whose bytes arrive on this socket, if it belongs to the link.
    #[inline]
    pub(crate) fn stream_of(&self, socket: SocketId) -> Option<Stream> {
        if self.data == socket || Mutant::AcceptOldConnectionBytes.active() && self.meta != socket {
            return Some(Stream::Data);
        }
        (self.meta == socket).then_some(Stream::Meta)
    }

    /// Buffers received bytes, which also show that the peer is alive.
    #[inline]
    pub(crate) fn on_received(&mut self, now: Instant, stream: Stream, bytes: Bytes) {
        self.keepalive.last_received = now;
        self.traffic.on_received(stream, bytes.len());
        if stream == Stream::Data { self.data_reader.push(bytes) } else { self.meta_reader.push(bytes) }
    }

    /// The next buffered packet of a stream, unless it is incomplete or behind a deferred write.
    #[inline]
    pub(crate) fn next_packet(&mut self, stream: Stream) -> Result<Option<(VolumeNumber, Packet)>, Failure> {
        if stream == Stream::Data && self.deferred.is_some() {
            return Ok(None);
        }
        if self.queue.meta_backlog() > META_BACKLOG_MAX {
            return Err(Failure::protocol_error("the peer sends requests but does not read the replies"));
        }
        let reader = if stream == Stream::Data { &mut self.data_reader } else { &mut self.meta_reader };
        reader.next().map_err(|error| {
            if error.is_final() { Failure::Refused(error.into()) } else { Failure::protocol_error(error) }
        })
    }

    /// Decodes the extension packet whose body the data stream's reader has just retained. It is dropped if it was not
    /// negotiated, or if its volume is not configured.
    pub(crate) fn take_extension(&mut self, is_volume_known: bool) -> Result<Option<Extension>, Failure> {
        let Some(body) = self.data_reader.take_extension().filter(|_| self.has_extension()) else {
            return Ok(None);
        };
        match Extension::decode(body) {
            message @ Some(Extension::Progress(_)) => Ok(message.filter(|_| self.has_progress())),
            _ if !is_volume_known => Ok(None),
            Some(Extension::Repair(..) | Extension::Healing(_)) if self.reply_bytes() > UNSENT_REPLY_BYTES_MAX => {
                Err(Failure::protocol_error("the peer sends repair requests and does not read the replies"))
            }
            None => Err(Failure::protocol_error("received a malformed disk record or repair packet")),
            message => Ok(message),
        }
    }

    /// Holds a write back, and with it the data stream.
    pub(crate) fn defer(&mut self, write: DeferredWrite) {
        self.deferred = Some(write);
    }

    /// Removes the deferred write, to try it again.
    #[inline]
    pub(crate) fn take_deferred(&mut self) -> Option<DeferredWrite> {
        self.deferred.take()
    }

    /// True if the data stream must not be read now: a write is deferred, or too much received work waits. Reading
    /// resumes at half the limit. The load drains through the local disks alone, so two throttled nodes cannot deadlock,
    /// unless `needs_more_packets` says otherwise.
    #[inline]
    pub(crate) fn must_throttle(
        &self,
        load: ReceiveLoad,
        buffers_max: u32,
        needs_more_packets: impl FnOnce() -> bool,
    ) -> bool {
        let bytes_max = (u64::from(buffers_max) * BLOCK_BYTES).max(RECEIVED_BYTES_MIN);
        let loads = [(load.bytes, bytes_max), (load.writes, QUEUED_WRITES_MAX), (load.reads, QUEUED_READS_MAX)];
        let divisor = if self.is_throttled { 2 } else { 1 };
        self.deferred.is_some()
            || loads.into_iter().any(|(load, limit)| load > limit / divisor) && !needs_more_packets()
    }

    /// Stops or resumes reading the data stream.
    pub(crate) fn set_throttled(&mut self, out: &mut Output, stop: bool) {
        if stop != self.is_throttled {
            self.is_throttled = stop;
            out.actions.push(Action::Throttle { socket: self.data, stop });
        }
    }
}
