//! Checks recovery after a replay: a real peer replaces the scripted one, and both state machines run on one clock
//! until they are in sync.
//!
//! The real peer starts with an UpToDate copy of the tested node's disk, so it adds no third version of the data.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shimai::metadata::flags::DeviceFlags;
use shimai::model::generation_id::GenerationId;
use shimai::model::ids::SocketId;
use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::model::units::SECTOR_BYTES;
use shimai::replica::event::Command;

use crate::disk::Disk;
use crate::host::{Host, settings};
use crate::scripted_peer::Fixture;

/// The limit in simulated time for each recovery step.
const TIMEOUT: Duration = Duration::from_secs(240);

/// The reasons for which a node may stay StandAlone until an operator acts. After any other disconnect it must
/// reconnect by itself.
const STANDALONE_REASONS: &[&str] = &[
    // The operator's request.
    "disconnected by the operator",
    // Conflicts over which data is valid.
    "Split-Brain detected but unresolved",
    "Unrelated data",
    "I shall become SyncTarget, but I am primary",
    "I shall become SyncSource, but I am inconsistent",
    "Can only connect to data with current UUID",
    "the peer is Primary too",
    "the states of the two nodes conflict",
    "dry-run connect",
    "so its data cannot be discarded",
    // Mismatched options, disks and versions, which a retry would not fix.
    "the same on both nodes",
    "Different verify-alg settings",
    "Different csums-alg settings",
    "which this node does not support",
    "the peer requires authentication",
    "The peer's disk size is too small",
    "both sides have to support at least protocol",
    "incompatible DRBD dialects",
    "expected ConnectionFeatures length",
    "supports one volume",
    "Unexpected meta packet",
];

/// Asserts that, whatever packets the node has received, it gets in sync with a real peer and has lost no data.
pub(crate) fn check_recovery(mut fixture: Fixture) {
    fixture.disconnect();
    reconnect_standalone(&mut fixture.host);
    let mut pair = Pair::connect(&mut fixture);
    pair.until(&mut fixture, "in sync", Pair::is_in_sync);
    pair.assert_identical(&fixture);
    pair.promote(&mut fixture, false);
    for block in 0..8 {
        fixture.request(block * 7, 4);
    }
    pair.until(&mut fixture, "all requests are answered", |_, fixture| fixture.host.waiting.is_empty());
    let end = fixture.host.now + Duration::from_secs(1);
    pair.until(&mut fixture, "all has arrived", |_, fixture| fixture.host.now >= end);
    pair.assert_identical(&fixture);
}

/// Reconnects a StandAlone node as an operator would, and asserts that its reason is in `STANDALONE_REASONS`.
fn reconnect_standalone(host: &mut Host) {
    let peer = host.resource.status(host.now).peers.remove(0);
    if peer.connection != ConnectionState::StandAlone {
        return;
    }
    let reason = peer.reason.unwrap_or_default();
    assert!(STANDALONE_REASONS.iter().any(|text| reason.contains(text)), "StandAlone without need: {reason:?}");
    host.command(Command::Connect { discard_my_data: false, without_undo: false });
}

/// The real peer, and its connections to the tested node.
struct Pair {
    peer: Host,
    /// Maps each socket of the tested node to the peer's end.
    socket_pairs: BTreeMap<SocketId, SocketId>,
    volumes: usize,
}

impl Pair {
    fn connect(fixture: &mut Fixture) -> Self {
        let host = &mut fixture.host;
        let volumes = host.disks.len();
        host.adjust();
        for volume in 0..volumes {
            host.command(Command::ResumeSync { volume });
            if host.resource.superblock(volume).is_none() {
                host.attach(volume);
            }
        }
        fixture.advance_clock(Duration::from_secs(3));
        if (0..volumes).any(|volume| fixture.host.resource.superblock(volume).is_none()) {
            // While diskless, the node served a generation that the scripted peer invented. It refuses its disk until
            // it restarts.
            fixture.restart();
        }
        let host = &mut fixture.host;
        let mut disks = Vec::new();
        let mut is_blank = false;
        for volume in 0..volumes {
            let superblock = host.resource.superblock(volume);
            let superblock =
                superblock.unwrap_or_else(|| panic!("no disk: {:?}", host.command_results.iter().next_back()));
            is_blank |= superblock.generations.current.is_just_created();
            let current = superblock.generations.current;
            let size = superblock.effective_size_sectors;
            let metadata = Disk::formatted(host.disks[volume].bytes(), |superblock, _| {
                superblock.generations.current = current;
                superblock.generations.bitmap[0] = GenerationId::NONE;
                superblock.effective_size_sectors = size;
                superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
            });
            disks.push(host.disks[volume].clone().with_metadata_of(&metadata));
        }
        let mut peer_settings = settings(1, volumes as u16);
        let ours = &host.settings().peers[0];
        let theirs = &mut peer_settings.peers[0];
        theirs.protocol = ours.protocol;
        theirs.after_split_brain = ours.after_split_brain;
        theirs.allow_two_primaries = ours.allow_two_primaries;
        theirs.digests.integrity.clone_from(&ours.digests.integrity);
        let mut peer = Host::new(peer_settings, disks);
        peer.now = host.now;
        peer.is_reachable = true;
        host.is_reachable = true;
        let mut pair = Self { peer, socket_pairs: BTreeMap::new(), volumes };
        if is_blank {
            pair.until(fixture, "connected", |pair, _| {
                pair.peer.resource.volume_facts(0).connection >= ConnectionState::Connected
            });
            pair.promote(fixture, true);
        }
        pair
    }

    fn promote(&mut self, fixture: &mut Fixture, force: bool) {
        let command = fixture.host.command(Command::Primary { force });
        self.until(fixture, "an answer", |_, fixture| fixture.host.command_results.contains_key(&command));
        assert_eq!(fixture.host.command_results[&command], Ok(()), "the promotion must succeed");
    }

    fn is_in_sync(&self, fixture: &Fixture) -> bool {
        (0..self.volumes).all(|volume| {
            [&fixture.host, &self.peer].into_iter().all(|host| {
                let facts = host.resource.volume_facts(volume);
                facts.connection == ConnectionState::Connected
                    && facts.disk == DiskState::UpToDate
                    && facts.peer_disk == DiskState::UpToDate
            })
        })
    }

    /// Runs both nodes until `condition` returns true, and panics after `TIMEOUT`.
    fn until(&mut self, fixture: &mut Fixture, what: &str, condition: impl Fn(&Self, &Fixture) -> bool) {
        let end = fixture.host.now + TIMEOUT;
        let mut log = Vec::new();
        while !condition(self, fixture) {
            self.deliver_all(fixture);
            log.append(&mut fixture.log);
            if condition(self, fixture) {
                break;
            }
            let now = fixture.host.now;
            if now >= end {
                let facts = [&fixture.host, &self.peer].map(|host| {
                    let facts = host.resource.volume_facts(0);
                    format!("{} {} {}", facts.role, facts.connection, facts.disk)
                });
                let ours = &log[log.len().saturating_sub(12)..];
                panic!(
                    "timed out waiting for: {what}; {facts:?}; {ours:#?}; waiting {:?}; {:?}",
                    fixture.host.waiting, self.peer.log
                );
            }
            let deadlines = [&fixture.host, &self.peer].map(|host| host.resource.next_deadline());
            let next =
                deadlines.into_iter().flatten().min().unwrap_or(end).min(now + Duration::from_secs(1)).clamp(now, end);
            fixture.host.wait(next.since(now));
            self.peer.wait(next.since(now));
        }
    }

    /// Delivers all pending connections, data and closes in both directions.
    fn deliver_all(&mut self, fixture: &mut Fixture) {
        loop {
            while !fixture.host.pending_connects.is_empty() {
                let ours = fixture.host.complete_connect();
                self.socket_pairs.insert(ours, self.peer.accept());
            }
            while !self.peer.pending_connects.is_empty() {
                let theirs = self.peer.complete_connect();
                self.socket_pairs.insert(fixture.host.accept(), theirs);
            }
            let sent: Vec<(SocketId, Bytes)> = fixture.host.sent.drain(..).collect();
            let received: Vec<(SocketId, Bytes)> = self.peer.sent.drain(..).collect();
            let ours: Vec<SocketId> = fixture.host.closed.drain(..).map(|(socket, _)| socket).collect();
            let theirs: Vec<SocketId> = self.peer.closed.drain(..).map(|(socket, _)| socket).collect();
            if sent.is_empty() && received.is_empty() && ours.is_empty() && theirs.is_empty() {
                break;
            }
            for (socket, bytes) in sent {
                if let Some(&other) = self.socket_pairs.get(&socket) {
                    self.peer.receive(other, bytes);
                }
            }
            for (socket, bytes) in received {
                if let Some(other) = self.tested_socket(socket) {
                    fixture.host.receive(other, bytes);
                }
            }
            for socket in ours {
                if let Some(other) = self.socket_pairs.remove(&socket) {
                    self.peer.close(other);
                }
            }
            for socket in theirs {
                if let Some(other) = self.tested_socket(socket) {
                    self.socket_pairs.remove(&other);
                    fixture.host.close(other);
                }
            }
        }
        fixture.process_output();
    }

    fn tested_socket(&self, theirs: SocketId) -> Option<SocketId> {
        self.socket_pairs.iter().find(|(_, other)| **other == theirs).map(|(ours, _)| *ours)
    }

    /// Asserts that both disks are identical and hold only data that was legitimately written.
    fn assert_identical(&self, fixture: &Fixture) {
        assert_eq!(self.peer.resource.role(), Role::Secondary);
        for volume in 0..self.volumes {
            let sectors = fixture.host.resource.device_sectors(volume);
            let ours = &fixture.host.disks[volume];
            let theirs = &self.peer.disks[volume];
            let difference = ours.first_difference(theirs, sectors * SECTOR_BYTES);
            assert_eq!(difference, None, "volume {volume} differs");
            for sector in fixture.oracle.sectors(volume).filter(|sector| *sector < sectors) {
                let bytes = ours.get(sector * SECTOR_BYTES, SECTOR_BYTES);
                fixture.oracle.check(volume, sector, &bytes).unwrap_or_else(|fault| panic!("{fault}"));
            }
        }
    }
}
