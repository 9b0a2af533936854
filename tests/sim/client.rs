//! The simulated applications. They send bursts of deliberately overlapping requests to the Primary, and check the
//! replies.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::state::{DiskState, Role};
use shimai_model::units::{Sector, SectorRange};
use shimai_replica::action::RequestError;
use shimai_replica::event::{Event, Request, RequestKind};

use crate::contents::SECTOR;
use crate::disk::Span;
use crate::nbd::Connection;
use crate::operator::GROWTH_MAX;
use crate::oracle::write_payload;
use crate::profile::name;
use crate::simulation::{ScheduledEvent, Simulation};

/// The requests per thousand with which a committing client alternates between a write and a flush.
pub(crate) const COMMIT_SHARE: u64 = 920;

/// True if the clients of this run mostly commit, so that the Primary predicts their flushes.
pub(crate) fn is_committing(seed: u64) -> bool {
    seed % 7 == 6
}

/// A request that has had no reply yet.
#[derive(Clone, Debug)]
pub(crate) struct Outstanding {
    pub(crate) node: usize,
    pub(crate) incarnation: u32,
    pub(crate) volume: usize,
    pub(crate) expectation: Expectation,
    /// The oracle's sequence number at submission.
    pub(crate) order: u64,
    /// The number of power losses on either host before submission.
    pub(crate) losses: u64,
    /// The number of disk attaches on the other node before submission.
    pub(crate) attaches: u64,
    /// The replication session at submission, if the node was connected and in sync.
    pub(crate) session: Option<u64>,
    /// True if the node's own disk was UpToDate at submission.
    pub(crate) own_disk_good: bool,
}

/// The kind of a request, with the data needed to check its reply.
#[derive(Clone, Debug)]
pub(crate) enum Expectation {
    /// A write, trim or write-zeroes with this id.
    Write {
        id: u64,
        fua: bool,
    },
    /// A read, with the write IDs that each sector could legally hold at submission, on this copy and on the other.
    Read {
        span: Span,
        legal: Vec<[Vec<u64>; 2]>,
    },
    Flush,
}

/// All applications of a simulation run.
pub(crate) struct Client {
    pub(crate) outstanding: BTreeMap<u64, Outstanding>,
    /// For each volume, the node and process incarnation on which it is open.
    pub(crate) open: Vec<Option<(usize, u32)>>,
    /// True while no new requests may start, because the operator wants to demote.
    pub(crate) paused: bool,
    /// For each node, the other node's abandoned writes that may still reach its disk, as volume and write ID.
    lingering: [Vec<(usize, u64)>; 2],
    /// The requests of the current burst, if they reach the replica together.
    pub(crate) batch: Option<Vec<Request>>,
    next: u64,
    pub(crate) replies: u64,
}

impl Client {
    pub(crate) fn new(volumes: usize) -> Self {
        Self {
            outstanding: BTreeMap::new(),
            open: vec![None; volumes],
            paused: false,
            lingering: Default::default(),
            batch: None,
            next: 1,
            replies: 0,
        }
    }

    pub(crate) fn next_request(&self) -> RequestId {
        RequestId(self.next)
    }
}

impl Simulation {
    pub(crate) fn begin_load(&mut self) {
        for volume in 0..self.volumes() {
            self.after(self.profile.load.gap, ScheduledEvent::Burst { volume });
        }
    }

    /// Returns a node that is up and Primary, if any.
    pub(crate) fn primary(&self) -> Option<usize> {
        (0..2).find(|&node| self.facts(node, 0).is_some_and(|facts| facts.role == Role::Primary))
    }

    pub(crate) fn on_burst(&mut self, volume: usize) {
        if self.is_recovering {
            return;
        }
        let gap = self.profile.load.gap;
        let next = self.rng.client.spread((gap / 4).max(1), gap * 3);
        self.after(next, ScheduledEvent::Burst { volume });
        self.send_burst(volume);
    }

    /// Sends a burst of random requests to a Primary.
    pub(crate) fn send_burst(&mut self, volume: usize) {
        let primaries: Vec<usize> =
            (0..2).filter(|&node| self.facts(node, 0).is_some_and(|facts| facts.role == Role::Primary)).collect();
        if primaries.is_empty() || self.client.paused || self.is_recovering {
            return;
        }
        let node = *self.rng.client.pick(&primaries);
        self.open(node, volume);
        self.client.batch = (self.profile.seed % 5 == 4 && !self.profile.promotes_both).then(Vec::new);
        for _ in 0..self.rng.client.within(1, self.profile.load.burst_max) {
            if self.client.outstanding.len() >= self.profile.load.in_flight_max {
                break;
            }
            let node = if self.profile.promotes_both { *self.rng.client.pick(&primaries) } else { node };
            self.open(node, volume);
            self.submit_random(node, volume);
        }
        if let Some(batch) = self.client.batch.take().filter(|batch| !batch.is_empty()) {
            let clock = self.nodes[node].clock.read(self.now);
            self.call_replica(node, true, |resource, actions| resource.handle_requests(clock, batch, actions));
        }
        if self.profile.acts_in_any_state && self.rng.nbd.chance(100) {
            self.disconnect_client(node, volume);
        }
    }

    /// Disconnects the client, so that its requests in flight race with the next connection or a demotion. Their
    /// replies are still checked.
    fn disconnect_client(&mut self, node: usize, volume: usize) {
        self.count("clients that hung up");
        self.nodes[node].process.iter_mut().for_each(|process| _ = process.connections.remove(&volume));
        self.close_volume(volume);
    }

    pub(crate) fn open(&mut self, node: usize, volume: usize) {
        let here = (node, self.nodes[node].incarnation);
        if self.client.open[volume] != Some(here) {
            self.close_volume(volume);
            self.client.open[volume] = Some(here);
            self.deliver(node, Event::Openers { volume, openers: 1 });
        }
    }

    pub(crate) fn close_volume(&mut self, volume: usize) {
        if let Some((node, incarnation)) = self.client.open[volume].take()
            && self.nodes[node].incarnation == incarnation
        {
            self.deliver(node, Event::Openers { volume, openers: 0 });
        }
    }

    fn submit_random(&mut self, node: usize, volume: usize) {
        let load = &self.profile.load;
        let read = load.read;
        let flush = load.flush;
        let trim = load.trim;
        let usable = self.layouts[volume].usable_sectors;
        let rng = &mut self.rng.client;
        let sectors = rng.within(1, load.sectors_max);
        let near = match rng.chance(load.sweep) {
            true => load.hot[self.client.next as usize % load.hot.len()],
            false => *rng.pick(&load.hot),
        };
        let start = (near + rng.below(10)).saturating_sub(rng.below(10)).min(usable.saturating_sub(sectors));
        let sectors = sectors.min(usable - start);
        let span = (start, start + sectors);
        let fua = rng.chance(load.fua);
        if is_committing(self.profile.seed) && rng.chance(COMMIT_SHARE) {
            match self.client.next.is_multiple_of(2) {
                true => self.flush(node, volume),
                false => _ = self.write(node, volume, span, false),
            }
        } else if rng.chance(read) {
            self.read(node, volume, span);
        } else if rng.chance(flush) {
            self.flush(node, volume);
        } else if rng.chance(trim) {
            let unmap = rng.coin();
            self.zero(node, volume, span, fua, unmap);
        } else {
            self.write(node, volume, span, fua);
        }
    }

    pub(crate) fn write(&mut self, node: usize, volume: usize, span: Span, fua: bool) -> u64 {
        let payload = write_payload(self.oracle.next_id(), span.0, span.1 - span.0);
        let id = self.oracle.submit(volume, span, false);
        self.submit(
            node,
            volume,
            Expectation::Write { id, fua },
            RequestKind::Write { start: Sector(span.0), payload, fua },
        );
        id
    }

    pub(crate) fn zero(&mut self, node: usize, volume: usize, span: Span, fua: bool, trim: bool) {
        let id = self.oracle.submit(volume, span, true);
        let range = SectorRange { start: Sector(span.0), sectors: span.1 - span.0 };
        let kind = match trim {
            true => RequestKind::Trim { range, fua },
            false => RequestKind::WriteZeroes { range, may_unmap: self.rng.client.coin(), fua },
        };
        self.submit(node, volume, Expectation::Write { id, fua }, kind);
    }

    pub(crate) fn read(&mut self, node: usize, volume: usize, span: Span) {
        let legal = (span.0..span.1)
            .map(|sector| {
                [self.oracle.legal(volume, node, sector), self.oracle.legal_for(node, volume, 1 - node, sector)]
            })
            .collect();
        let range = SectorRange { start: Sector(span.0), sectors: span.1 - span.0 };
        self.oracle.order += 1;
        self.submit(node, volume, Expectation::Read { span, legal }, RequestKind::Read(range));
    }

    /// Lets reads in flight return the values that are legal on `node` now, even if those are replaced before the
    /// reply. Called when a copy has lost writes, or will not get those in transit.
    pub(crate) fn allow_in_pending_reads(&mut self, node: usize, volume: usize, sectors: impl RangeBounds<u64>) {
        for request in self.client.outstanding.values_mut().filter(|request| request.volume == volume) {
            if let Expectation::Read { span, legal } = &mut request.expectation {
                for (sector, copies) in (span.0..).zip(legal).filter(|(sector, _)| sectors.contains(sector)) {
                    copies[usize::from(node != request.node)].extend(self.oracle.legal(volume, node, sector));
                }
            }
        }
    }

    pub(crate) fn flush(&mut self, node: usize, volume: usize) {
        self.submit(node, volume, Expectation::Flush, RequestKind::Flush);
    }

    fn submit(&mut self, node: usize, volume: usize, expectation: Expectation, kind: RequestKind) {
        let id = self.client.next;
        self.client.next += 1;
        let order = self.oracle.order;
        self.note(|| {
            format!(
                "{}: request {id} (order {order}) volume {volume}: {}",
                name(node),
                describe_request(&expectation, &kind)
            )
        });
        self.on_device_request(node, id, volume, &expectation);
        let facts = self.facts(node, volume);
        let good = facts.is_some_and(|facts| facts.is_in_sync());
        let outstanding = Outstanding {
            node,
            incarnation: self.nodes[node].incarnation,
            volume,
            expectation,
            order,
            losses: self.invariants.losses,
            attaches: self.invariants.attaches[1 - node],
            session: good.then_some(self.invariants.sessions),
            own_disk_good: facts.is_some_and(|facts| facts.disk == DiskState::UpToDate),
        };
        self.client.outstanding.insert(id, outstanding);
        let kind = self.send_request(node, volume, id, kind);
        self.deliver(node, Event::Request(Request { id: RequestId(id), volume, kind }));
    }

    /// Passes a request through the NBD layer if the profile uses it, and returns what reaches the replica.
    /// Occasionally reconnects first.
    fn send_request(&mut self, node: usize, volume: usize, id: u64, kind: RequestKind) -> RequestKind {
        let Some(process) = self.nodes[node].process.as_mut().filter(|_| self.profile.uses_nbd) else { return kind };
        let rng = &mut self.rng.nbd;
        if process.connections.get(&volume).is_some_and(Connection::is_idle) && rng.chance(50) {
            process.connections.remove(&volume);
        }
        // As large as the volume can become.
        let open = || Connection::open(self.layouts[volume].usable_sectors + GROWTH_MAX / SECTOR, rng);
        process.connections.entry(volume).or_insert_with(open).send_request(id, &kind, &mut self.rng.nbd)
    }

    pub(crate) fn on_reply(&mut self, node: usize, id: RequestId, result: Result<Vec<Bytes>, RequestError>) {
        self.note(|| format!("{}: reply {} {:?}", name(node), id.0, result.as_ref().map(|parts| parts.len())));
        let Some(outstanding) = self.client.outstanding.remove(&id.0) else {
            self.fail("R1", format!("{} replies to request {}, which is not outstanding", name(node), id.0));
            return;
        };
        if outstanding.node != node || outstanding.incarnation != self.nodes[node].incarnation {
            self.fail("R1", format!("{} replies to request {} of another process", name(node), id.0));
            return;
        }
        self.client.replies += 1;
        self.on_device_reply(node, id.0, &outstanding.expectation, result.is_ok());
        let process = self.nodes[node].process.as_mut();
        let result = match process.and_then(|process| process.connections.get_mut(&outstanding.volume)) {
            Some(connection) if connection.awaits(id.0) => connection.send_reply(id.0, result, &mut self.rng.nbd),
            _ => result,
        };
        match result {
            Ok(parts) => self.check_reply(id.0, &outstanding, &parts),
            Err(error) => {
                self.count(&format!("error replies: {error:?}"));
                if let Expectation::Write { id, .. } = outstanding.expectation {
                    self.end_in_doubt(node, outstanding.volume, id);
                }
                self.check_error_reply(&outstanding, error);
            }
        }
    }

    /// Abandons the requests of a node whose process has died. The outcome of its writes is uncertain.
    pub(crate) fn abandon_requests(&mut self, node: usize) {
        let lost: Vec<u64> =
            self.client.outstanding.iter().filter(|(_, request)| request.node == node).map(|(&id, _)| id).collect();
        for id in lost {
            if let Some(Outstanding { expectation: Expectation::Write { id, .. }, volume, .. }) =
                self.client.outstanding.remove(&id)
            {
                self.end_in_doubt(node, volume, id);
            }
        }
        self.end_lingering(node);
        for open in &mut self.client.open {
            *open = open.filter(|(on, _)| *on != node);
        }
    }

    /// Marks a failed or abandoned write as uncertain. With two Primaries this is deferred, because the other node does
    /// not know of the failure and keeps writing.
    fn end_in_doubt(&mut self, node: usize, volume: usize, id: u64) {
        if self.profile.promotes_both && !self.facts(node, volume).is_some_and(|facts| facts.is_connected()) {
            self.client.lingering[1 - node].push((volume, id));
            self.end_lingering(1 - node);
        } else {
            self.oracle.end_in_doubt(id);
        }
    }

    /// Finalizes the lingering writes for `node`, once it has seen the disconnect and has written everything that it
    /// received.
    pub(crate) fn end_lingering(&mut self, node: usize) {
        for (volume, id) in std::mem::take(&mut self.client.lingering[node]) {
            if self.facts(node, volume).is_some_and(|facts| facts.is_connected() || facts.peer_writes > 0) {
                self.client.lingering[node].push((volume, id));
            } else {
                self.oracle.end_in_doubt(id);
            }
        }
    }

    /// True if a write without a reply overlaps `block`.
    pub(crate) fn is_being_written(&self, volume: usize, block: u64) -> bool {
        let from = block * 8;
        let to = block * 8 + 8;
        self.client.outstanding.values().any(|request| match request.expectation {
            Expectation::Write { id, .. } if request.volume == volume => {
                self.oracle.record(id).is_some_and(|record| record.span.0 < to && from < record.span.1)
            }
            _ => false,
        })
    }
}

fn describe_request(expectation: &Expectation, kind: &RequestKind) -> String {
    match (expectation, kind) {
        (Expectation::Read { span, .. }, _) => format!("read {} +{}", span.0, span.1 - span.0),
        (Expectation::Flush, _) => "flush".into(),
        (Expectation::Write { id, fua }, RequestKind::Write { start, payload, .. }) => {
            format!("write w{id} {} +{} fua {fua}", start.0, payload.len() / 512)
        }
        (Expectation::Write { id, fua }, RequestKind::Trim { range, .. } | RequestKind::WriteZeroes { range, .. }) => {
            format!("zero w{id} {range} fua {fua}")
        }
        (Expectation::Write { id, .. }, _) => format!("w{id}"),
    }
}
