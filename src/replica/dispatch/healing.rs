//! Calls healing, and routes its messages and outcomes. `checked_reads` has the reads that wait for it.

use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::Finding;
use shimai_control::checksums::ChecksumStatus;
use shimai_model::ids::CommandId;
use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, BLOCK_SECTORS};
use shimai_wire::framing::Features;
use shimai_wire::healing_message::HealingMessage;
use shimai_wire::packet::Packet;

use super::checked_reads;
use crate::Resource;
use crate::action::Action;
use crate::disk::error::Attempt;
use crate::event::DiskError;
use crate::healing::context::{Context, Facts, Partner, Route};
use crate::healing::{Healing, Outcome, PLAIN_READ, ScrubOptions};
use crate::index::{PeerIndex, VolumeIndex};
use crate::rules::copy_reads;

impl Resource {
    /// Makes new connections offer to heal blocks. A node needs that even without a disk or checksums of its own.
    pub fn offer_healing(&mut self) {
        self.volumes.iter_mut().for_each(|volume| volume.healing.is_offered = true);
    }

    /// Sets a volume's scrub options and the time since 1970, as [`Self::handle`] takes an event. No periodic scrub runs
    /// before the first call.
    pub fn set_scrub_options(
        &mut self,
        now: Instant,
        volume: usize,
        options: ScrubOptions,
        time_of_day: Duration,
        actions: &mut Vec<Action>,
    ) {
        self.volumes[VolumeIndex(volume)].healing.set_options(now, options, time_of_day);
        self.handle_requests(now, [], actions);
    }

    /// What the checksums have found on a volume's disk. `None` without a table.
    #[must_use]
    pub fn checksum_status(&self, volume: usize) -> Option<ChecksumStatus> {
        let local = &self.volumes[VolumeIndex(volume)];
        let blocks = local.device_sectors.div_ceil(BLOCK_SECTORS);
        let layer = local.checksums()?;
        let mut status = local.healing.status(local.settings.number.0, blocks, layer.bad_blocks());
        let anchor = layer.anchor();
        status.covered_bytes = anchor.is_on_own_disk().then_some(anchor.blocks * BLOCK_BYTES);
        Some(status)
    }
}

/// The incarnation of the local disk, if it takes part in healing.
#[inline]
fn own_disk(resource: &Resource, volume: VolumeIndex) -> Option<u64> {
    let local = &resource.volumes[volume];
    let takes_part = local.disk_state >= DiskState::Inconsistent && !resource.rules.is_own_copy_behind();
    local.disk.as_ref().filter(|_| takes_part).map(|disk| disk.incarnation)
}

fn route_to(resource: &Resource, peer: PeerIndex) -> Option<Route> {
    Some(Route { peer, socket: resource.peers.get(peer)?.link()?.data_socket() })
}

fn facts(resource: &Resource, volume: VolumeIndex) -> Facts {
    let local = &resource.volumes[volume];
    let partner = |peer: PeerIndex| {
        let route = route_to(resource, peer)?;
        let remote = &resource.peers[peer];
        let mut relation = resource.rules.relation((local, volume), (remote, peer), resource.view(volume, peer))?;
        // A continued promotion must also keep the writes that were not flushed.
        relation.is_crash_witness &= !resource.commands.resume.has_inherited_promotion();
        let has_healing = remote.has_feature(Features::HEALING) && remote.has_extension();
        Some(Partner { route, is_primary: remote.role == Role::Primary, has_healing, relation })
    };
    Facts {
        is_primary: resource.role == Role::Primary,
        disk: own_disk(resource, volume),
        other_copies: resource.rules.other_copies(&resource.peers),
        partners: std::array::from_fn(|peer| partner(PeerIndex(peer))),
        bad_blocks: local.checksums().map_or(0, |layer| layer.bad_blocks().len() as u64),
        requests: resource.resync.node_requests(),
    }
}

pub(crate) fn with_healing<T>(
    resource: &mut Resource,
    volume: VolumeIndex,
    call: impl FnOnce(&mut Healing, &mut Context<'_>) -> T,
) -> T {
    resource.out.may_have_changed = true;
    let facts = facts(resource, volume);
    let local = resource.volumes[volume].parts(volume, &mut resource.pending, &mut resource.ready);
    let mut context = Context {
        out: &mut resource.out,
        disk: local.disk,
        locks: local.locks,
        peers: &mut resource.peers,
        resource_name: &resource.settings.name,
        facts,
    };
    call(local.healing, &mut context)
}

/// Called in each pass.
#[inline]
pub(crate) fn settle_healing(resource: &mut Resource, volume: VolumeIndex) {
    let disk = resource.volumes[volume].checksums().and_then(|_| own_disk(resource, volume));
    let local = &mut resource.volumes[volume];
    let notices: Vec<_> = std::iter::from_fn(|| disk.and_then(|_| local.take_checksum_notice())).collect();
    if notices.is_empty() && !local.healing.is_due(resource.out.now, disk) {
        return;
    }
    for outcome in with_healing(resource, volume, |healing, cx| healing.poll(cx, notices)) {
        match outcome {
            Outcome::Read { reader, is_resolved } => checked_reads::resume(resource, volume, *reader, is_resolved),
            Outcome::Verify(id) => copy_reads::compare_again(resource, id),
            Outcome::Adopted(blocks) => copy_reads::add_suspects(resource, volume, blocks),
        }
    }
}

pub(crate) fn accept_bad_blocks(resource: &mut Resource, volume: VolumeIndex, id: CommandId) {
    let bad = resource.volumes[volume].checksums().map(|layer| layer.bad_blocks().clone()).unwrap_or_default();
    with_healing(resource, volume, |healing, cx| healing.accept(cx, id, &bad));
}

pub(super) fn on_disk(
    resource: &mut Resource,
    (volume, id, attempt): (VolumeIndex, u64, Attempt),
    result: Result<Bytes, DiskError>,
    findings: &[Finding],
) {
    let local = &mut resource.volumes[volume];
    let findings = local.checksums().map(|_| findings);
    local.healing.on_disk(id, result.as_ref().ok().cloned(), findings);
    if let Err(error) = result {
        resource.on_data_error(volume, &error, attempt);
    }
}

pub(crate) fn on_message(resource: &mut Resource, volume: VolumeIndex, peer: PeerIndex, message: HealingMessage) {
    let route = route_to(resource, peer).filter(|_| resource.peers[peer].has_feature(Features::HEALING));
    let accepted = route.and_then(|route| {
        match message {
            HealingMessage::NotGood { id } => checked_reads::resolve_remote(resource, volume, route, id)?,
            HealingMessage::BadBlocks(bad) => resource.peers[peer].volumes[volume].resync.expect_bad_blocks(bad),
            message => with_healing(resource, volume, |healing, cx| healing.on_message(cx, route, message)),
        }
        Some(())
    });
    if accepted.is_none() {
        resource.refuse_named_packet(peer, "healing");
    }
}

/// Handles the packet, and returns true, if it is the reply to a plain read that healing has sent.
#[inline]
pub(super) fn take_plain_reply(resource: &mut Resource, volume: VolumeIndex, peer: PeerIndex, packet: &Packet) -> bool {
    let healing = &mut resource.volumes[volume].healing;
    let remote = &mut resource.peers[peer];
    let (block_id, data) = match packet {
        Packet::DataReply(reply) if healing.has_issued(reply.block_id.to_u64() ^ PLAIN_READ) => {
            (reply.block_id, remote.is_digest_valid(&reply.digest, &reply.payload).then(|| reply.payload.clone()))
        }
        Packet::NegDataReply(ack) if healing.has_issued(ack.block_id.to_u64() ^ PLAIN_READ) => {
            remote.volumes[volume].note_sequence(ack.sequence);
            (ack.block_id, None)
        }
        _ => return false,
    };
    if let Some(link) = remote.link() {
        healing.on_plain_reply(Route { peer, socket: link.data_socket() }, block_id.to_u64() ^ PLAIN_READ, data);
    }
    true
}
