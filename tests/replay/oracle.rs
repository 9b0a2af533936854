//! Tracks the legal contents of each sector: the initial data, application writes, and data from the peer. After an
//! acknowledged write, only that write and later ones are legal.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use shimai::model::units::{SECTOR_BYTES, SectorRange};
use shimai::replica::event::{Request, RequestKind};
use shimai::wire::packet::Packet;

/// The origin of a sector's contents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The initial contents.
    Initial,
    /// Sent by the peer on the connection with this number.
    Peer(u32),
    /// Written by the request with this id.
    Application(u64),
}

/// The legal contents of each sector, as hashes with their sources.
#[derive(Default)]
pub(crate) struct Oracle {
    /// The legal hashes by volume and sector. An absent sector was never written.
    legal: BTreeMap<(usize, u64), Vec<(u64, Source)>>,
    link: u32,
}

impl Oracle {
    /// Records a new connection. Nothing from earlier connections is in flight any more.
    pub(crate) fn new_link(&mut self) {
        self.link += 1;
    }

    /// Records the data in a packet from the peer as legal.
    pub(crate) fn record_peer_packet(&mut self, volume: usize, packet: &Packet) {
        match packet {
            Packet::Data(data) => self.add_all(volume, data.sector.0, &data.payload, Source::Peer(self.link)),
            Packet::DataReply(reply) | Packet::ResyncDataReply(reply) => {
                self.add_all(volume, reply.sector.0, &reply.payload, Source::Peer(self.link));
            }
            Packet::Trim(trim) | Packet::Zeroes(trim) => self.record_zeroes(volume, trim.sector.0, trim.bytes),
            Packet::ResyncDeallocated { sector, bytes } => self.record_zeroes(volume, sector.0, *bytes),
            _ => {}
        }
    }

    /// Records zeroes from the peer as legal. Sectors beyond any test device are skipped.
    fn record_zeroes(&mut self, volume: usize, sector: u64, bytes: u32) {
        let zero = hash_of(&[0; SECTOR_BYTES as usize]);
        for sector in sector..sector.saturating_add(u64::from(bytes) / SECTOR_BYTES).min(1 << 18) {
            self.add(volume, sector, zero, Source::Peer(self.link));
        }
    }

    /// Records the data of a submitted request as legal.
    pub(crate) fn record_request(&mut self, request: &Request) {
        for (sector, hash) in sector_hashes(&request.kind) {
            self.add(request.volume, sector, hash, Source::Application(request.id.0));
        }
    }

    /// Records that `done` was acknowledged, which makes older contents illegal. `waiting` holds the requests still in
    /// flight.
    pub(crate) fn acknowledged(&mut self, done: &Request, waiting: &BTreeMap<u64, Request>) {
        for (sector, _) in sector_hashes(&done.kind) {
            self.legal.entry((done.volume, sector)).or_default().retain(|(_, source)| match source {
                Source::Initial => false,
                Source::Peer(link) => *link == self.link,
                Source::Application(id) => *id >= done.id.0 || waiting.contains_key(id),
            });
        }
    }

    /// Checks that `bytes` are legal contents for the sectors from `start`.
    ///
    /// # Errors
    /// Names the first sector with illegal contents.
    pub(crate) fn check(&self, volume: usize, start: u64, bytes: &[u8]) -> Result<(), String> {
        for (sector, bytes) in (start..).zip(bytes.chunks(SECTOR_BYTES as usize)) {
            let hash = hash_of(bytes);
            let is_known = match self.legal.get(&(volume, sector)) {
                Some(list) => list.iter().any(|(known, _)| *known == hash),
                None => bytes.iter().all(|byte| *byte == 0),
            };
            if !is_known {
                return Err(format!(
                    "volume {volume}, sector {sector} holds what nobody has put there: {:02x?} ...",
                    &bytes[..16]
                ));
            }
        }
        Ok(())
    }

    /// Returns the sectors of `volume` that were ever written.
    pub(crate) fn sectors(&self, volume: usize) -> impl Iterator<Item = u64> {
        self.legal.range((volume, 0)..(volume + 1, 0)).map(|((_, sector), _)| *sector)
    }

    fn add_all(&mut self, volume: usize, start: u64, payload: &Bytes, source: Source) {
        for (sector, bytes) in (start..).zip(payload.chunks(SECTOR_BYTES as usize)) {
            self.add(volume, sector, hash_of(bytes), source);
        }
    }

    fn add(&mut self, volume: usize, sector: u64, hash: u64, source: Source) {
        let begin = || vec![(hash_of(&[0; SECTOR_BYTES as usize]), Source::Initial)];
        let list = self.legal.entry((volume, sector)).or_insert_with(begin);
        if !list.contains(&(hash, source)) {
            list.push((hash, source));
        }
    }
}

/// Returns the sectors that a request writes, each with the hash of its new contents.
fn sector_hashes(kind: &RequestKind) -> Vec<(u64, u64)> {
    let zeroes = |range: &SectorRange| {
        let zero = hash_of(&[0; SECTOR_BYTES as usize]);
        (range.start.0..range.end().0).map(|sector| (sector, zero)).collect()
    };
    match kind {
        RequestKind::Read(_) | RequestKind::Flush => Vec::new(),
        RequestKind::Write { start, payload, .. } => {
            (start.0..).zip(payload.chunks(SECTOR_BYTES as usize).map(hash_of)).collect()
        }
        RequestKind::Trim { range, .. } | RequestKind::WriteZeroes { range, .. } => zeroes(range),
    }
}

fn hash_of(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}
