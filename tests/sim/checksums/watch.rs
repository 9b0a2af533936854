//! The oracle for the *watched* blocks of the first volume, which get damaged, and for the alarms of all copies.
//!
//! Only the driver uses these blocks, so a simulator's own invariants apply to all others without any excuse.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use shimai_checksums::Anchor;
use shimai_metadata::superblock::UnverifiedSuperblock;
use shimai_model::ids::RequestId;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, Sector, SectorRange};
use shimai_replica::Resource;
use shimai_replica::action::{Action, Area, DiskOperation, LogLevel, RequestError};
use shimai_replica::event::{Request, RequestKind};

use super::Checksums;
use super::driver::require;
use crate::contents::{BLOCK, SECTOR};
use crate::disk::{Disk, Span};
use crate::oracle::{SectorValue, decode_sector, write_payload};
use crate::simulation::Failure;

/// The watched blocks. They cross the border between two regions in most runs.
pub(crate) const WATCHED: Range<u64> = 29..35;
/// The IDs of the driver's requests. No other client reaches them.
const REQUEST_IDS: Range<u64> = 1 << 40..1 << 41;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write { fua: bool },
    Trim,
    Flush,
}

/// What the faults so far permit. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tolerance {
    #[default]
    Nothing,
    Alarms,
    /// Failed reads, and failed writes of a part of a block.
    ReadErrors,
    /// Rot that was counted as unverified, and not reported.
    UnverifiedRot,
    /// Failed writes and old data, because an operator may discard copies or restore images.
    OldData,
}

/// A value that a write has given to some sectors, or that a read has found there. Times are logical.
#[derive(Debug)]
struct Version {
    span: Span,
    value: SectorValue,
    began: u64,
    ended: Option<u64>,
    promise: Promise,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Promise {
    None,
    Acknowledged,
    Durable,
}

#[derive(Debug)]
struct Rot {
    host: usize,
    block: u64,
    bytes: Bytes,
    is_reported: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Watch {
    checksums: Option<Checksums>,
    volumes: usize,
    /// The invariant that the current round checks.
    invariant: &'static str,
    pub(super) tolerance: Tolerance,
    clock: u64,
    versions: Vec<Version>,
    /// The requests without a reply, by the time at which they began.
    pending: BTreeMap<u64, (Access, Span)>,
    rot: Vec<Rot>,
    /// The healed and the unverified blocks in the last status, by host and volume.
    counters: BTreeMap<(usize, usize), (u64, u64)>,
    /// True once a copy has counted an unverified block or has had an empty table in this round.
    has_unverified: bool,
    /// The hosts that run a release without checksums.
    pub(super) older_hosts: BTreeSet<usize>,
    /// The hosts that have written data with FUA since their start, as healing must.
    fua_writers: BTreeSet<usize>,
    /// Only for a mutant: the last anchor that each host has written.
    anchors: BTreeMap<usize, Anchor>,
    /// True if a scenario has damaged a bitmap.
    pub(crate) has_damaged_bitmap: bool,
    /// The hosts and volumes whose attach has begun to overwrite an unreadable bitmap. If it fails, that bitmap is damaged.
    overwritten_bitmaps: BTreeSet<(usize, String)>,
    pub(super) healed_blocks: u64,
    pub(super) read_errors: u64,
    /// The number of flushes that have succeeded.
    pub(super) flushes: u64,
}

impl Watch {
    pub(crate) fn new(checksums: Option<Checksums>, volumes: usize) -> Self {
        let zeroes = Version {
            span: (0, u64::MAX),
            value: SectorValue::Zeroes,
            began: 0,
            ended: Some(0),
            promise: Promise::Durable,
        };
        Self { checksums, volumes, invariant: "CS1", versions: vec![zeroes], ..Self::default() }
    }

    /// Configures a host's new replica.
    pub(crate) fn on_start(&mut self, host: usize, resource: &mut Resource, now: Instant) {
        self.clock += 1;
        self.counters.retain(|key, _| key.0 != host);
        self.older_hosts.remove(&host);
        self.fua_writers.remove(&host);
        if !self.checksums.is_some_and(|it| it.configure(resource, now, self.volumes, self.clock)) {
            self.older_hosts.insert(host);
        }
    }

    pub(super) fn begin_round(&mut self, invariant: &'static str, tolerance: Tolerance) {
        (self.invariant, self.tolerance, self.has_unverified) = (invariant, tolerance, false);
        self.rot.clear();
    }

    pub(super) fn on_rot(&mut self, host: usize, block: u64, bytes: Bytes) {
        self.rot.push(Rot { host, block, bytes, is_reported: false });
    }

    /// True if this write changes rotten sectors of a disk and no others, as healing by the expected checksum does.
    pub(crate) fn only_replaces_rot(&self, disk: &Disk, operation: &DiskOperation) -> bool {
        let DiskOperation::Write { offset, payload, fua: true, .. } = operation else { return false };
        let sectors = (*offset / SECTOR..).map(|sector| disk.view.read(sector, 1)).zip(payload.chunks(SECTOR as usize));
        let mut changed = sectors.filter(|(old, new)| old[..] != **new).peekable();
        changed.peek().is_some() && changed.all(|(old, _)| self.rot.iter().any(|rot| rot.bytes[..] == old[..]))
    }

    /// Gives up the requests in flight and the unflushed writes of a Primary that has ended.
    pub(super) fn on_primary_lost(&mut self) {
        self.pending.clear();
        for version in self.versions.iter_mut().filter(|it| it.promise != Promise::Durable) {
            (version.promise, version.ended) = (Promise::None, version.ended.or(Some(self.clock)));
        }
    }

    /// Makes the sectors of `data` durable. A flush has succeeded while the serving disk had them.
    pub(super) fn on_flushed(&mut self, start: u64, data: &[u8]) {
        self.clock += 1;
        for (sector, bytes) in (start..).zip(data.chunks(SECTOR as usize)) {
            let span = (sector, sector + 1);
            let value = decode_sector(sector, Some(bytes));
            let began = self.clock;
            self.versions.push(Version { span, value, began, ended: Some(began), promise: Promise::Durable });
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records and returns a new request.
    pub(super) fn request(&mut self, access: Access, span: Span) -> Request {
        self.clock += 1;
        self.pending.insert(self.clock, (access, span));
        let id = REQUEST_IDS.start + self.clock;
        let start = Sector(span.0);
        let sectors = span.1 - span.0;
        let range = SectorRange { start, sectors };
        let (kind, value) = match access {
            Access::Read => (RequestKind::Read(range), None),
            Access::Flush => (RequestKind::Flush, None),
            Access::Trim => (RequestKind::Trim { range, fua: false }, Some(SectorValue::Zeroes)),
            Access::Write { fua } => (
                RequestKind::Write { start, payload: write_payload(id, span.0, sectors), fua },
                Some(SectorValue::Write(id)),
            ),
        };
        self.versions.extend(value.map(|value| Version {
            span,
            value,
            began: self.clock,
            ended: None,
            promise: Promise::None,
        }));
        Request { id: RequestId(id), volume: 0, kind }
    }

    /// Checks a replica after each call, and takes the replies to the driver out of its actions.
    pub(crate) fn observe(
        &mut self,
        host: usize,
        resource: &Resource,
        actions: &mut Vec<Action>,
    ) -> Result<(), Failure> {
        for action in actions.iter() {
            let Action::Log { level: LogLevel::Warn, sentence } = action else { continue };
            let disk = || (host, sentence.split(':').next().unwrap_or_default().to_owned());
            if sentence.contains("bitmap is unreadable") {
                self.overwritten_bitmaps.insert(disk());
            } else if sentence.contains("bitmap does not match")
                && !self.has_damaged_bitmap
                && !self.overwritten_bitmaps.contains(&disk())
            {
                return Err(Failure { invariant: "CS1", what: format!("host {host}: {sentence}") });
            }
        }
        if self.checksums.is_none() {
            return Ok(());
        }
        if Mutant::OlderSoftwareKeepsAnchor.active() {
            actions.iter_mut().for_each(|action| self.keep_anchor(host, action));
        }
        let has_fua = |it: &Action| {
            matches!(it, Action::Disk { operation: DiskOperation::Write { area: Area::Data, fua: true, .. }, .. })
        };
        self.fua_writers.extend(actions.iter().any(has_fua).then_some(host));
        let mut outcome = (0..self.volumes).try_for_each(|volume| self.check_status(host, resource, volume));
        actions.retain(|action| match action {
            Action::Reply { id, result } if REQUEST_IDS.contains(&id.0) => {
                outcome = outcome.clone().and(self.on_reply(id.0 - REQUEST_IDS.start, result));
                false
            }
            _ => true,
        });
        outcome
    }

    fn keep_anchor(&mut self, host: usize, action: &mut Action) {
        let Action::Disk { volume: 0, operation: DiskOperation::Write { payload, .. }, .. } = action else { return };
        self.anchors.extend(Anchor::decode(payload).map(|anchor| (host, anchor)));
        let is_of_older = self.older_hosts.contains(&host) && UnverifiedSuperblock::is_metadata(payload);
        if let Some(anchor) = self.anchors.get(&host).filter(|_| is_of_older) {
            let mut block = payload.to_vec();
            anchor.encode_into(&mut block);
            *payload = block.into();
        }
    }

    fn check_status(&mut self, host: usize, resource: &Resource, volume: usize) -> Result<(), Failure> {
        let Some(status) = resource.checksum_status(volume) else { return Ok(()) };
        let counters = (status.healed_blocks, status.unverified_blocks);
        let (healed, unverified) = self.counters.insert((host, volume), counters).unwrap_or_default();
        self.healed_blocks += status.healed_blocks.saturating_sub(healed);
        self.has_unverified |= status.unverified_blocks > unverified || status.is_table_new;
        for rot in self.rot.iter_mut().filter(|rot| rot.host == host && !self.has_unverified) {
            rot.is_reported |= status.bad_offsets.contains(&(rot.block * BLOCK_BYTES));
        }
        let is_durable = status.corrected_blocks == 0 || self.fua_writers.contains(&host);
        self.require(is_durable, || format!("host {host} has healed a block without FUA"))?;
        let has_alarm = status.healed_blocks > healed || status.bad_blocks + status.undecided_blocks > 0;
        let is_elsewhere = volume > 0 || status.bad_offsets.iter().any(|at| !WATCHED.contains(&(at / BLOCK_BYTES)));
        if has_alarm && (self.tolerance == Tolerance::Nothing || is_elsewhere) {
            return Err(Failure { invariant: "CS1", what: format!("false alarm on host {host}: {status:?}") });
        }
        Ok(())
    }

    fn on_reply(&mut self, began: u64, result: &Result<Vec<Bytes>, RequestError>) -> Result<(), Failure> {
        let Some((access, span)) = self.pending.remove(&began) else { return Ok(()) };
        self.clock += 1;
        for version in &mut self.versions {
            if version.began == began {
                version.ended = Some(self.clock);
                version.promise = match (result, access) {
                    (Err(_), _) => Promise::None,
                    (Ok(_), Access::Write { fua: true }) => Promise::Durable,
                    (Ok(_), _) => Promise::Acknowledged,
                };
            } else if (access, version.promise) == (Access::Flush, Promise::Acknowledged)
                && result.is_ok()
                && version.ended < Some(began)
            {
                version.promise = Promise::Durable;
            }
        }
        self.flushes += u64::from(access == Access::Flush && result.is_ok());
        match result {
            Ok(parts) if access == Access::Read => self.on_read(began, span, &parts.concat()),
            Err(RequestError::Disk) => {
                self.read_errors += u64::from(access == Access::Read);
                let reads_block =
                    access == Access::Read || access != Access::Flush && !(span.0 | span.1).is_multiple_of(BLOCK);
                let needed = if reads_block { Tolerance::ReadErrors } else { Tolerance::OldData };
                self.require(self.tolerance >= needed, || format!("{access:?} of {span:?} fails"))
            }
            _ => Ok(()),
        }
    }

    fn on_read(&mut self, began: u64, span: Span, data: &[u8]) -> Result<(), Failure> {
        assert_eq!(data.len() as u64, (span.1 - span.0) * SECTOR, "a read returns its whole range");
        for (sector, bytes) in (span.0..).zip(data.chunks(SECTOR as usize)) {
            let value = self.check_sector("a read", began, sector, bytes)?;
            // What a client has seen of an interrupted write must stay.
            let is_settled =
                |it: &Version| it.promise != Promise::Acknowledged && it.ended.is_some_and(|at| at < began);
            let is_in_doubt = self.versions_of(sector).next_back().is_some_and(|it| it.promise == Promise::None);
            if is_in_doubt && self.tolerance == Tolerance::Nothing && self.versions_of(sector).all(is_settled) {
                let span = (sector, sector + 1);
                let ended = Some(self.clock);
                self.versions.push(Version { span, value, began, ended, promise: Promise::Durable });
            }
        }
        Ok(())
    }

    /// Checks a watched block that a copy would serve.
    pub(super) fn check_block(&self, host: usize, block: u64, data: &[u8]) -> Result<(), Failure> {
        let mut sectors = (block * BLOCK..).zip(data.chunks(SECTOR as usize));
        let reader = format!("host {host}");
        sectors.try_for_each(|(sector, bytes)| self.check_sector(&reader, u64::MAX, sector, bytes).map(|_| ()))
    }

    fn versions_of(&self, sector: u64) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter().filter(move |it| (it.span.0..it.span.1).contains(&sector))
    }

    fn check_sector(&self, reader: &str, began: u64, sector: u64, bytes: &[u8]) -> Result<SectorValue, Failure> {
        let value = decode_sector(sector, Some(bytes));
        let promised = self.versions_of(sector).filter(|it| it.promise != Promise::None && it.ended < Some(began));
        let latest = promised.map(|it| it.began).max().unwrap_or(0);
        let is_legal = match (value, self.tolerance) {
            (SectorValue::Garbage, Tolerance::UnverifiedRot) => {
                self.has_unverified && !self.rot.iter().any(|rot| rot.is_reported && rot.bytes == bytes)
            }
            (_, Tolerance::OldData) => value != SectorValue::Garbage || self.has_unverified,
            _ => self.versions_of(sector).any(|it| it.value == value && it.ended.is_none_or(|ended| ended >= latest)),
        };
        let id = REQUEST_IDS.start + latest;
        let counted = self.has_unverified;
        self.require(is_legal, || {
            format!("{reader} has {value:?} in sector {sector} after request {id}; unverified: {counted}")
        })?;
        Ok(value)
    }

    fn require(&self, condition: bool, what: impl FnOnce() -> String) -> Result<(), Failure> {
        require(condition, self.invariant, what)
    }
}
