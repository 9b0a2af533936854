//! Routes the messages of a paced resync, and gives the engine what it needs to share the node between resyncs.

use shimai_model::ids::Ticket;
use shimai_model::state::DiskState;
use shimai_model::units::SectorRange;
use shimai_wire::extension::EXTENSION;
use shimai_wire::framing::Features;
use shimai_wire::packet::Packet;
use shimai_wire::resync_message::ResyncMessage;

use crate::Resource;
use crate::disk::io::Pending;
use crate::index::{PeerIndex, VolumeIndex};
use crate::receiver::read_queue::QueuedRead;
use crate::resync::sharing::ResyncClaim;
use crate::resync::{EmptyReply, Wanted, block_request};

impl Resource {
    pub(crate) fn on_resync_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: ResyncMessage) {
        let read = |range: SectorRange, wanted: Wanted| QueuedRead::Resync { request: block_request(range), wanted };
        match message {
            _ if !self.peers[peer].has_feature(Features::PACED_RESYNC) => {
                self.refuse_packet(peer, &Packet::Ignored(EXTENSION));
            }
            ResyncMessage::Poll { size_class } => {
                let disks = self.peers.indices().map(|peer| self.view(volume, peer).pdsk);
                let disks = disks.chain([self.volumes[volume].disk_state]);
                let good_copies = disks.filter(|disk| *disk == DiskState::UpToDate).count() as u8;
                self.run_syncer(volume, peer, |syncer, context| syncer.on_poll(context, good_copies, size_class));
            }
            ResyncMessage::Load(load) => {
                self.with_syncer(volume, peer, |syncer, context| syncer.on_load(context, load))
            }
            ResyncMessage::Compare(range, digest) => {
                self.queue_peer_read(volume, peer, read(range, Wanted::UnlessDigest(digest)));
            }
            ResyncMessage::HoleQuery(range) => self.queue_peer_read(volume, peer, read(range, Wanted::Hole)),
            ResyncMessage::Equal(range) => {
                self.on_resync_reply(volume, peer, EmptyReply::Equal, range.start, range.bytes() as u32);
            }
            ResyncMessage::Allocated(range) => {
                self.on_resync_reply(volume, peer, EmptyReply::Allocated, range.start, range.bytes() as u32);
            }
        }
    }

    /// True if the read with this ticket only serves to find out whether its range is all zeroes. The engine may then
    /// complete it without reading: with no bytes if the range is a hole, and otherwise with one byte that is not zero.
    pub fn is_hole_query(&self, ticket: Ticket) -> bool {
        let pending = self.pending.get(ticket).map(|it| &it.pending);
        matches!(pending, Some(Pending::SourceRead(key)) if self.resync.is_hole_query(*key))
    }

    /// The number of requests from applications so far, including the writes that peers have mirrored.
    #[inline]
    pub fn application_requests(&self) -> u64 {
        self.resync.own_requests()
    }

    /// Sets the sum of `application_requests` over the node's other resources.
    pub fn set_other_application_requests(&mut self, requests: u64) {
        self.resync.set_other_requests(requests);
    }

    /// The claim of each paced resync, and the place for the number of resyncs that yield if it is one of them.
    pub fn paced_resyncs(&mut self) -> impl Iterator<Item = (Option<ResyncClaim>, &mut u32)> {
        let all = self.peers.iter_mut().flat_map(|peer| peer.volumes.iter_mut());
        all.filter_map(|at| at.resync.share_mut()).map(|share| (share.claim, &mut share.yielding))
    }
}
