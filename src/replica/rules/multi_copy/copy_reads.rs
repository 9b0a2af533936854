//! Passes the locked and the remote reads to healing, and continues them with its result.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::units::{Sector, SectorRange};

use super::locked_reads::Purpose;
use super::remote_reads::Reader;
use crate::Resource;
use crate::healing::Usage;
use crate::index::{PeerIndex, VolumeIndex};
use crate::rules::Rules;

/// The start of a locked read, and its usage. A read for digests has none: a verify heals only what differs.
pub(crate) fn local_usage(resource: &Resource, id: u64) -> (Sector, Option<Usage>) {
    let read = resource.rules.copies().locked_reads.get(id);
    let usage = match read.purpose {
        Purpose::Compare | Purpose::HealAndCompare | Purpose::Serve { .. } => None,
        Purpose::Repair | Purpose::Sample(_) => Some(Usage::Comparison),
        Purpose::OwnResync => Some(Usage::Resync),
    };
    (read.range.start, usage)
}

/// Hands a remote read over to healing, which must end it. `None` if it is not outstanding at the peer.
pub(crate) fn begin_resolving(
    resource: &mut Resource,
    volume: VolumeIndex,
    peer: PeerIndex,
    id: u64,
) -> Option<(Usage, SectorRange)> {
    let Rules::MultiCopy(copies) = &mut resource.rules else { return None };
    let (reader, range) = copies.remote_reads.begin_resolving(&mut resource.peers, volume, peer, id)?;
    match reader {
        Reader::Resync(_) => Some((Usage::Resync, range)),
        Reader::Repair(id) => Some((local_usage(resource, id).1.unwrap_or(Usage::Comparison), range)),
    }
}

/// Ends a remote read that healing has taken. `bad` has the blocks that stay damaged, with their expected checksums.
pub(crate) fn end_remote(resource: &mut Resource, id: u64, data: Option<Bytes>, bad: Vec<(u64, u32)>) {
    match resource.rules.copies_mut().remote_reads.end_resolving(id) {
        (Reader::Repair(id), _) => end_locked(resource, id, data, bad),
        (Reader::Resync(key), range) => {
            resource.resync.set_bad_blocks(key, bad);
            resource.on_source_read(key, data.ok_or_else(|| super::remote_reads::source_is_lost(range)));
        }
    }
}

pub(crate) fn end_locked(resource: &mut Resource, id: u64, data: Option<Bytes>, bad: Vec<(u64, u32)>) {
    let copies = resource.rules.copies_mut();
    let read = copies.locked_reads.get(id);
    let is_usable = match read.purpose {
        _ if bad.is_empty() => true,
        Purpose::Repair => copies.volumes[read.volume].verify.has_named_source(),
        Purpose::OwnResync => {
            copies.own_copy.set_bad_blocks(bad);
            resource.volumes[read.volume].checksums().is_some()
        }
        Purpose::Sample(_) => true,
        Purpose::Compare | Purpose::HealAndCompare | Purpose::Serve { .. } => false,
    };
    resource.end_locked_read(id, data.filter(|_| is_usable));
}

/// Compares a range that has differed, after healing has resolved it on all copies.
pub(crate) fn compare_again(resource: &mut Resource, id: u64) {
    let read = resource.rules.copies().locked_reads.get(id);
    resource.request_digests(id, read);
}

/// Has these blocks compared on all copies that writes wait for, as soon as each is synchronized.
pub(crate) fn add_suspects(resource: &mut Resource, volume: VolumeIndex, blocks: Vec<Range<u64>>) {
    let Rules::MultiCopy(copies) = &mut resource.rules else { return };
    let awaited = copies.members.copies.iter().filter(|node| copies.members.is_awaited(*node)).collect();
    copies.volumes[volume].verify.add_suspects(awaited, blocks);
    copies.note_change(&mut resource.out);
}
