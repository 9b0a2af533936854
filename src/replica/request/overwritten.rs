//! Prepares acknowledged writes that overlap each other for retransmission (`kept_writes`, `retransmit`).
//!
//! The peer has acknowledged all of them, so sending the older write again would briefly undo the newer one there. Each
//! write therefore gets the newest acknowledged data for its sectors. Without that, a short interruption of the link
//! would need a resync whenever a block was written twice in one of the long epochs of `unordered_writes`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shimai_model::mutants::Mutant;
use shimai_model::units::SECTOR_BYTES;
use shimai_wire::packet::REQUEST_BYTES_MAX;

use super::state::RequestState;
use super::{Content, Net};
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};

static ZERO_SECTOR: [u8; SECTOR_BYTES as usize] = [0; SECTOR_BYTES as usize];

impl Resource {
    /// Prepares a lost peer's unconfirmed `writes` for `retransmit`, if the local disk has failed since they were sent.
    /// One that would undo a newer write is reported as lost instead.
    pub(super) fn update_overwritten_on_only_replica(&mut self, peer: PeerIndex, writes: &[WriteKey]) {
        if writes.iter().any(|write| self.requests.writes[*write].is_only_on_peer(&self.volumes, peer)) {
            let overlapping = self.requests.overlapping_acknowledged(writes);
            for write in self.requests.update_overwritten(peer, &overlapping).unwrap_or_default() {
                self.on_peer_result(write, peer, Net::Lost);
            }
        }
    }
}

impl RequestState {
    /// The acknowledged writes in the list that overlap another acknowledged one, in the list's order.
    pub(crate) fn overlapping_acknowledged(&self, writes: &[WriteKey]) -> Vec<WriteKey> {
        let place = |key: &WriteKey| {
            let write = &self.writes[*key];
            write.is_completed().then(|| ((write.volume, write.range.start), (write.volume, write.range.end()), *key))
        };
        let mut places: Vec<_> = writes.iter().filter_map(place).collect();
        places.sort_unstable();
        // `furthest` is the end of the write that reaches furthest so far, with that write.
        let mut overlapping = BTreeSet::new();
        let mut furthest = None;
        for (start, end, key) in places {
            if let Some((_, other)) = furthest.filter(|(reach, _)| start < *reach) {
                overlapping.extend([key, other]);
            }
            furthest = furthest.max(Some((end, key)));
        }
        writes.iter().copied().filter(|key| overlapping.contains(key)).collect()
    }

    /// Gives each of the `overlapping` writes, oldest first, the data of the newest one in every sector. Returns the
    /// writes of zeroes that are too long for that, and so must not be sent again. Returns `None` and changes nothing
    /// if the peer has not written them all, as in protocols A and B, where it needs them in their order.
    pub(crate) fn update_overwritten(&mut self, peer: PeerIndex, overlapping: &[WriteKey]) -> Option<Vec<WriteKey>> {
        if overlapping.iter().any(|key| self.writes[*key].net[peer] != Net::Written) {
            return None;
        }
        let contents: Vec<Content> = overlapping.iter().map(|key| self.writes[*key].content.clone()).collect();
        // What the newer writes have stored: data by sector, and ranges of zeroes, over which that data takes priority.
        let mut newer_data: BTreeMap<(VolumeIndex, u64), &[u8]> = BTreeMap::new();
        let mut newer_zeroes: Vec<(VolumeIndex, Range<u64>)> = Vec::new();
        let mut too_long = Vec::new();
        for (key, content) in overlapping.iter().zip(&contents).rev() {
            let write = &mut self.writes[*key];
            let volume = write.volume;
            let sectors = write.range.start.0..write.range.end().0;
            if let Content::Zeroes { .. } = content {
                newer_zeroes.push((volume, sectors.clone()));
                if newer_data.range((volume, sectors.start)..(volume, sectors.end)).next().is_none() {
                    continue;
                }
                if write.range.bytes() > u64::from(REQUEST_BYTES_MAX) {
                    too_long.push(*key);
                    continue;
                }
            }
            let touches = |(of, zeroes): &&(VolumeIndex, Range<u64>)| {
                *of == volume && zeroes.start < sectors.end && sectors.start < zeroes.end
            };
            let zeroes: Vec<_> = newer_zeroes.iter().filter(touches).collect();
            let mut updated = Vec::with_capacity(write.range.bytes() as usize);
            for (index, sector) in sectors.clone().enumerate() {
                let own = match content {
                    Content::Data(payload) if !zeroes.iter().any(|(_, zeroes)| zeroes.contains(&sector)) => {
                        &payload[index * ZERO_SECTOR.len()..][..ZERO_SECTOR.len()]
                    }
                    _ => &ZERO_SECTOR[..],
                };
                updated.extend_from_slice(newer_data.entry((volume, sector)).or_insert(own));
            }
            if !Mutant::RetransmitOverwrittenData.active() {
                write.content = Content::Data(updated.into());
            }
        }
        Some(too_long)
    }
}
