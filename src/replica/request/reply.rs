//! Step 6 of a write, reply: the client gets its reply when all pieces are completed.
//!
//! While a new generation is not durable or the reply gate is closed, pieces whose I/O is done wait in `frozen`, in
//! order. They are not completed yet, so they keep their range locks.

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::mutants::Mutant;

use crate::Resource;
use crate::action::RequestError;
use crate::index::{FlushKey, ReadPieceKey, VolumeIndex, WriteKey, WriteRequestKey};
use crate::volume::Volume;

/// A request whose reply is held back until the reply gate opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Frozen {
    Write(WriteKey),
    Flush(FlushKey),
    /// A piece of a read that no replica could serve.
    Read(ReadPieceKey),
}

impl Resource {
    /// True if replies may be sent: the generation they need is durable, nothing is suspended, and the reply gate is
    /// open.
    pub(super) fn may_send_replies(&self, volume: VolumeIndex) -> bool {
        let has_uuid = self.volumes[volume].generations.peer_uuid_deadline.is_none()
            && !self.is_generation_due_before_resync(volume);
        (!self.volumes[volume].replies_await_superblock() && has_uuid || Mutant::ReplyBeforeGenerationDurable.active())
            && self.lease.gate().is_open(self.out.now)
    }

    /// Resumes the replies and peer writes that waited for a superblock to become durable.
    pub(crate) fn open_gates(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].requests.awaited_superblock.is_some() && self.may_send_replies(volume) {
            self.volumes[volume].requests.awaited_superblock = None;
            self.release_frozen(volume);
        }
        self.open_peer_write_gate(volume);
    }

    /// Sends writes awaiting retransmission, then retries every request whose reply was held back.
    pub(crate) fn release_frozen(&mut self, volume: VolumeIndex) {
        self.retransmit_writes(volume);
        for frozen in std::mem::take(&mut self.volumes[volume].requests.frozen) {
            match frozen {
                Frozen::Write(write) => {
                    self.requests.writes[write].thaw();
                    self.try_complete(write);
                    self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
                }
                Frozen::Flush(flush) => self.try_complete_flush(volume, flush),
                Frozen::Read(key) => self.restart_read(key),
            }
        }
    }

    /// Counts a completed piece, and replies if it was the last one of its request.
    pub(super) fn finish_piece(&mut self, parent: WriteRequestKey, failure: Option<RequestError>) {
        let request = &mut self.requests.write_requests[parent];
        request.pieces -= 1;
        request.error = request.error.or(failure);
        if request.pieces == 0 {
            let request = self.requests.write_requests.remove(parent);
            if request.is_repair {
                return self.rules.on_repair_written(&mut self.out, request.id.0, request.error.is_none());
            }
            self.reply(request.id, request.error.map_or(Ok(Vec::new()), Err));
        }
    }

    /// Replies to an application. A successful reply is held while the lease is expired, and becomes an error after the
    /// tenure.
    pub(crate) fn reply(&mut self, id: RequestId, result: Result<Vec<Bytes>, RequestError>) {
        if matches!(result, Err(RequestError::Disk | RequestError::NoData))
            && self.rules.awaits_end_of_tenure(&self.lease)
        {
            return self.lease.hold_until_tenure_ends(id);
        }
        self.lease.reply(&mut self.out, self.role, id, result);
    }
}

impl Volume {
    /// True if replies wait for a superblock write that is not durable yet.
    pub(crate) fn replies_await_superblock(&self) -> bool {
        self.requests
            .awaited_superblock
            .zip(self.disk.as_ref())
            .is_some_and(|(version, disk)| !disk.writer.is_durable(version))
    }
}
