//! The order in which writes reach a Secondary that is in sync.
//!
//! - D10: in protocols A and B, and with `barrier-delay 0`, a write starts there only when every write that was
//!   acknowledged before its submission is stable there. In protocol C, D1 and D2 cover what a client can rely on.
//! - D11: under the cluster manager, no write replaces an acknowledged one there with older data.

use shimai_model::state::Role;
use shimai_replica::action::DiskOperation;

use crate::contents::SECTOR;
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::name;
use crate::simulation::Simulation;

/// The acknowledged writes that may not be stable on the Secondary yet.
#[derive(Default)]
pub(crate) struct WriteOrder {
    /// The oracle's order when a volume was last seen out of sync, or a role changed.
    since: u64,
    unstable: Vec<u64>,
}

impl Simulation {
    /// Forgets all writes so far, because a resync or a new Primary keeps no order with them.
    pub(crate) fn restart_write_order(&mut self) {
        self.invariants.write_order = WriteOrder { since: self.oracle.order, unstable: Vec::new() };
    }

    /// Records an acknowledged write that later writes must not pass.
    pub(crate) fn note_ordered_write(&mut self, id: u64) {
        let is_ordered = self.profile.is_asynchronous() || self.profile.peer.barrier_delay.is_zero();
        let is_recent = self.oracle.record(id).is_some_and(|it| it.submitted > self.invariants.write_order.since);
        if is_ordered && is_recent && self.is_every_volume_in_sync() && !self.excuse_no_flushes() {
            self.invariants.write_order.unstable.push(id);
        }
    }

    /// Checks a data operation that a node starts.
    pub(crate) fn check_write_order(&mut self, node: usize, volume: usize, operation: &DiskOperation) {
        let DiskOperation::Write { offset, payload, .. } = operation else { return };
        let is_secondary = self.facts(node, volume).is_some_and(|it| it.role == Role::Secondary && it.is_in_sync());
        if !is_secondary || self.profile.promotes_both || self.excuse_forced_inconsistent() {
            return;
        }
        let start = offset / SECTOR;
        if self.nodes[node].disks[volume].is_flushing() {
            self.count("peer writes during a flush");
        }
        if self.profile.is_managed {
            self.check_nothing_undone(node, volume, start, payload);
        }
        if let SectorValue::Write(id) = decode_sector(start, payload.get(..SECTOR as usize))
            && self.is_every_volume_in_sync()
        {
            self.check_earlier_writes_stable(node, id);
        }
    }

    /// D10: checks the writes that were acknowledged before write `id` was submitted.
    fn check_earlier_writes_stable(&mut self, node: usize, id: u64) {
        let Some(submitted) = self.oracle.record(id).map(|record| record.submitted) else { return };
        let is_earlier = |other: &mut u64| {
            self.oracle.record(*other).and_then(|record| record.ended).is_some_and(|ended| ended < submitted)
        };
        let earlier: Vec<u64> = self.invariants.write_order.unstable.extract_if(.., is_earlier).collect();
        for other in earlier {
            let Some((volume, span)) = self.oracle.record(other).map(|it| (it.volume, it.span)) else { continue };
            let stable = &self.nodes[node].disks[volume].stable;
            let is_stable = (span.0..span.1).all(|sector| {
                self.oracle.was_at_least((volume, node), sector, decode_sector(sector, stable.sector(sector)), other)
            });
            self.count("checks: write order");
            if !is_stable && !self.is_marked(node, volume, span) {
                self.fail("D10", format!("{} starts w{id} before the earlier w{other} is stable there", name(node)));
            }
        }
    }

    /// D11: checks each sector that a write replaces.
    fn check_nothing_undone(&mut self, node: usize, volume: usize, start: u64, payload: &[u8]) {
        let view = &self.nodes[node].disks[volume].view;
        let undone = (start..).zip(payload.chunks(SECTOR as usize)).find_map(|(sector, bytes)| {
            let new = decode_sector(sector, Some(bytes));
            let (SectorValue::Write(_), SectorValue::Write(held)) = (new, decode_sector(sector, view.sector(sector)))
            else {
                return None;
            };
            let is_acknowledged = self.oracle.record(held).is_some_and(|record| record.acked);
            (is_acknowledged && !self.oracle.is_at_least((volume, node), sector, new, held)).then_some((sector, held))
        });
        if let Some((sector, held)) = undone {
            self.fail("D11", format!("{} replaces w{held} in sector {sector} with older data", name(node)));
        }
    }

    fn is_every_volume_in_sync(&self) -> bool {
        let is_in_sync = |volume| (0..2).all(|node| self.facts(node, volume).is_some_and(|it| it.is_in_sync()));
        (0..self.volumes()).all(is_in_sync)
    }
}
