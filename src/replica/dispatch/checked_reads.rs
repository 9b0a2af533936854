//! What each kind of read does about blocks that are not good.
//!
//! | Read | Resolved first | A block that stays damaged |
//! |---|---|---|
//! | Application | yes | fails the request |
//! | Before a partial write | yes | fails the write |
//! | For a peer | by that peer | fails its request |
//! | Resync source | yes | is sent as bad |
//! | Verify | yes | differs from every other copy |
//! | Repair | yes | is copied if the operator has named this copy |
//! | Digest of a resync target | no: an equal digest makes it sure | differs, and is requested |
//! | Undo snapshot | no: a held write has the lock | is unreadable in the snapshot |

use bytes::Bytes;
use shimai_checksums::Finding;
use shimai_model::mutants::Mutant;
use shimai_model::units::{BlockIndex, Sector, SectorRange};
use shimai_wire::framing::Features;

use super::healing::with_healing;
use crate::Resource;
use crate::action::RequestError;
use crate::disk::io::Pending;
use crate::healing::context::Route;
use crate::healing::placeholder::replace_damaged;
use crate::healing::{Origin, Place, Reader, Usage, bad_blocks, is_damaged};
use crate::index::VolumeIndex;
use crate::receiver::PeerReadKey;
use crate::request::partial_blocks;
use crate::request::read::split_key;
use crate::rules::copy_reads;

/// Handles a local read that has findings.
#[cold]
pub(super) fn on_findings(resource: &mut Resource, pending: Pending, data: Bytes, findings: Vec<Finding>) {
    let volume = resource.volume_of_pending(&pending);
    let (start, usage) = match pending {
        Pending::PeerRead(key) => return reply_to_peer(resource, key, data, &findings),

        Pending::SourceRead(key) if !Mutant::ResyncUnchecked.active() => {
            (resource.resync.source_read_range(key).start, Some(Usage::Resync))
        }
        Pending::LocalRead(key) => (resource.requests.piece_range(key).start, Some(Usage::Client)),
        Pending::Comparison(key) => (resource.rules.pair().verify.comparison_start(key), Some(Usage::Comparison)),
        Pending::Repair(key) => (resource.rules.pair().verify.run_start(key), Some(Usage::Comparison)),
        Pending::LockedRead(_, id) => copy_reads::local_usage(resource, id),
        Pending::TargetChecksum(_, _, first) => (Sector(first), None),
        Pending::SnapshotRead { first, .. } => (BlockIndex(first).sector(), None),
        Pending::UndoRead(_, range) => (range.start, None),
        _ => return resource.complete_disk_operation(pending, Ok(data), Vec::new()),
    };
    let Some(usage) = usage else {
        let data = replace_damaged(data, start, &findings, resource.settings.node_id);
        return resource.complete_disk_operation(pending, Ok(data), Vec::new());
    };
    if usage == Usage::Client && resource.volumes[volume].healing.awaits_first_scrub(&findings) {
        with_healing(resource, volume, |healing, cx| healing.on_served(cx, &findings));
        return resource.complete_disk_operation(pending, Ok(data), Vec::new());
    }
    let origin = if let Pending::LocalRead(key) = pending { Origin::Client(key) } else { Origin::Disk(pending) };
    let range = SectorRange::from_bytes(start, data.len() as u64);
    let reader = Reader { origin, usage, place: Place::Local, range, data, findings };
    resolve(resource, volume, reader);
}

fn resolve(resource: &mut Resource, volume: VolumeIndex, reader: Reader) {
    let read = if let Origin::Client(key) = reader.origin { Some(key) } else { None };
    with_healing(resource, volume, |healing, cx| healing.resolve_read(cx, reader));
    if let Some(key) = read {
        partial_blocks::on_healing_begun(resource, key);
    }
}

fn reply_to_peer(resource: &mut Resource, key: PeerReadKey, data: Bytes, findings: &[Finding]) {
    let (volume, peer) = resource.receiver.read_owner(key);
    let can_resolve = resource.peers[peer].has_feature(Features::HEALING) && resource.peers[peer].has_extension();
    if can_resolve && !resource.volumes[volume].healing.awaits_first_scrub(findings) {
        return resource.with_receiver(volume, peer, |receiver, cx| receiver.report_not_good(cx, key));
    }
    let data = Some(data).filter(|_| !findings.iter().any(is_damaged));
    if data.is_some() {
        with_healing(resource, volume, |healing, cx| healing.on_served(cx, findings));
    }
    resource.with_receiver(volume, peer, |receiver, cx| receiver.finish_read(cx, key, data));
}

/// Resolves the read with this block id, in which the peer has found blocks that are not good. `None` if there is none.
pub(super) fn resolve_remote(resource: &mut Resource, volume: VolumeIndex, route: Route, id: u64) -> Option<()> {
    let (origin, usage, range) = match resource.requests.take_remote_piece(&mut resource.peers, volume, route.peer, id)
    {
        Some(key) => (Origin::Client(key), Usage::Client, resource.requests.piece_range(key)),
        None => {
            let (usage, range) = copy_reads::begin_resolving(resource, volume, route.peer, id)?;
            (Origin::Rules(id), usage, range)
        }
    };
    let reader = Reader { origin, usage, place: Place::Peer(route), range, data: Bytes::new(), findings: Vec::new() };
    resolve(resource, volume, reader);
    Some(())
}

/// Continues a read after its job.
pub(super) fn resume(resource: &mut Resource, volume: VolumeIndex, reader: Reader, is_resolved: bool) {
    let Reader { origin, place, range, data, findings, .. } = reader;
    let bad = bad_blocks(&findings);
    match origin {
        Origin::Client(key) => {
            let (read, piece) = split_key(key);
            let is_current = match place {
                Place::Local => resource.may_read_locally(volume, range),
                Place::Peer(route) => resource.up_to_date_peer(volume) == Some(route.peer),
            };
            if is_resolved && is_current {
                resource.end_piece(read, piece, if bad.is_empty() { Ok(data) } else { Err(RequestError::Disk) });
            } else {
                resource.start_piece(read, piece);
            }
        }
        Origin::Disk(Pending::SourceRead(key)) => {
            resource.resync.set_bad_blocks(key, bad);
            resource.on_source_read(key, Ok(data));
        }
        Origin::Disk(Pending::Comparison(key)) => {
            let data = replace_damaged(data, range.start, &findings, resource.settings.node_id);
            resource.on_comparison_read(key, Ok(data));
        }
        Origin::Disk(Pending::LockedRead(_, id)) => copy_reads::end_locked(resource, id, Some(data), bad),
        Origin::Disk(pending) => resource.complete_disk_operation(pending, Ok(data), Vec::new()),
        // The write waits for the lock of the job, and then checks its block again.
        Origin::PartialWrite => {}
        Origin::Rules(id) => copy_reads::end_remote(resource, id, is_resolved.then_some(data), bad),
    }
}
