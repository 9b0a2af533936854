//! Prepares acknowledged writes that overlap each other for retransmission (`kept_writes`, `retransmit`).
//!
//! The peer has acknowledged all of them, so sending the older write again would briefly undo the newer one there. Each
//! write therefore gets the newest acknowledged data for its sectors. Without that, a short interruption of the link
//! would need a resync whenever a block was written twice in one of the long epochs of `unordered_writes`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Content, Net};
use crate::model::mutants::Mutant;
use crate::model::units::SECTOR_BYTES;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex, WriteKey};

impl Resource {
    /// The acknowledged writes in the list that overlap another acknowledged one, in the list's order.
    pub(super) fn overlapping_acknowledged(&self, writes: &[WriteKey]) -> Vec<WriteKey> {
        let place = |key: &WriteKey| {
            let write = &self.requests.writes[*key];
            write.is_completed().then(|| ((write.volume, write.range.start), (write.volume, write.range.end()), *key))
        };
        let mut places: Vec<_> = writes.iter().filter_map(place).collect();
        places.sort_unstable();
        // `furthest` is the end of the write that reaches furthest so far, with that write.
        let (mut overlapping, mut furthest) = (BTreeSet::new(), None);
        for (start, end, key) in places {
            if let Some((_, other)) = furthest.filter(|(reach, _)| start < *reach) {
                overlapping.extend([key, other]);
            }
            furthest = furthest.max(Some((end, key)));
        }
        writes.iter().copied().filter(|key| overlapping.contains(key)).collect()
    }

    /// Gives each of the `overlapping` writes, oldest first, the data of the newest one in every sector. Returns false
    /// and changes nothing if one of them has no payload, or the peer has not written it.
    pub(super) fn update_overwritten(&mut self, peer: PeerIndex, overlapping: &[WriteKey]) -> bool {
        let payload_of = |key: &WriteKey| {
            let write = &self.requests.writes[*key];
            match &write.content {
                Content::Data(payload) if write.net[peer] == Net::Written => Some(payload.clone()),
                _ => None,
            }
        };
        let Some(payloads) = overlapping.iter().map(payload_of).collect::<Option<Vec<Bytes>>>() else { return false };
        if Mutant::RetransmitOverwrittenData.active() {
            return true;
        }
        let mut newest: BTreeMap<(VolumeIndex, u64), &[u8]> = BTreeMap::new();
        for (key, payload) in overlapping.iter().zip(&payloads).rev() {
            let write = &mut self.requests.writes[*key];
            let mut updated = Vec::with_capacity(payload.len());
            for (sector, own) in (write.range.start.0..).zip(payload.chunks(SECTOR_BYTES as usize)) {
                updated.extend_from_slice(newest.entry((write.volume, sector)).or_insert(own));
            }
            write.content = Content::Data(updated.into());
        }
        true
    }
}
