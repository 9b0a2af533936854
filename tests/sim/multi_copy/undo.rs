//! The undo stores of a host, and their invariants.
//!
//! U1 is that of `crate::snapshot_stores`. U3: a copy that a forced grant has discarded, or an asynchronous one, has a
//! complete snapshot when its resync makes it Inconsistent. U4: a repair saves each block that it changes.

use std::collections::BTreeSet;

use shimai_model::ids::Ticket;
use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Event;
use shimai_replica::snapshot::StoreOperation;

use super::ledger::{Stamp, stamp_in};
use super::simulation::{HostId, NAMES, Simulation};
use crate::snapshot_stores::Stores;

/// The time that a store operation takes, in nanoseconds. Its effect is immediate.
const STORE_LATENCY: u64 = 4_000_000;

#[derive(Debug, Default)]
pub(super) struct Undo {
    stores: Stores,
    /// True from a forced grant that discards this copy until its first volume is resynced.
    is_discarded: bool,
    /// True once the host has been in the in-sync set.
    was_member: bool,
}

impl Undo {
    pub(super) fn on_attached_inconsistent(&mut self) {
        self.is_discarded = false;
    }

    pub(super) fn on_disks_replaced(&mut self) {
        *self = Self { was_member: self.was_member, ..Self::default() };
    }
}

impl Simulation {
    pub(super) fn perform_store(
        &mut self,
        (host, run): (HostId, u32),
        ticket: Ticket,
        key: (usize, u64),
        operation: &StoreOperation,
    ) {
        let state = &mut self.hosts[host];
        let result = state.undo.stores.apply(key.0, key.1, operation);
        if let (Some(store), StoreOperation::Save { .. } | StoreOperation::Seal(_)) =
            (state.undo.stores.stores.get_mut(&key), operation)
        {
            store.expected.get_or_insert_with(|| state.storage.devices[key.0].view.clone());
        }
        if let Err(reason) = &result {
            self.fail("U2", format_args!("{}: snapshot {key:?}: {reason}", NAMES[host]));
        }
        self.send_event(host, run, STORE_LATENCY, Event::Stored { ticket, result });
    }

    /// Gives a new replica the last complete snapshot of each volume.
    pub(super) fn find_undo_snapshots(&mut self, host: HostId) {
        for volume in 0..self.profile.volumes {
            let stores = &mut self.hosts[host].undo.stores.stores;
            let last = stores.iter().rfind(|(key, store)| key.0 == volume && store.is_sealed);
            let found = last.map(|(key, store)| store.found(key.1));
            stores.retain(|key, _| key.0 != volume || found.as_ref().is_some_and(|it| it.number == key.1));
            if let Some(found) = found {
                self.handle(host, Event::SnapshotFound { volume, found });
            }
        }
    }

    pub(super) fn note_discarded(&mut self, lost: &BTreeSet<String>) {
        for (state, name) in self.hosts.iter_mut().zip(NAMES) {
            state.undo.is_discarded = lost.contains(name) && state.excuses.has_data();
        }
    }

    pub(super) fn note_members(&mut self) {
        for host in &self.log.members {
            (self.hosts[*host].undo.was_member, self.hosts[*host].undo.is_discarded) = (true, false);
        }
    }

    /// Checks U3 when the first volume's consistent disk becomes Inconsistent.
    pub(super) fn check_image_is_kept(&mut self, host: HostId) {
        let state = &mut self.hosts[host];
        let is_discarded = std::mem::take(&mut state.undo.is_discarded);
        let Some(replica) =
            state.replica.as_ref().filter(|it| it.resource.role() == Role::Secondary && !state.excuses.has_lost_disk)
        else {
            return;
        };
        let is_remote = replica.view.as_ref().is_some_and(|view| {
            view.holder.as_ref().is_some_and(|holder| view.set.site_of(holder) != view.set.site_of(NAMES[host]))
        });
        if is_discarded || is_remote && !state.undo.was_member {
            if replica.resource.snapshot(0).is_none_or(|it| !it.is_whole) {
                self.fail("U3", format_args!("{} is resynced without an undo snapshot", NAMES[host]));
            }
            self.count(if is_discarded { "discarded copies saved" } else { "images kept during a resync" });
        }
    }

    /// Checks U1 for the blocks that clients use.
    pub(super) fn check_undo_image(&mut self, host: HostId) {
        let Some(replica) =
            self.running(host).filter(|it| it.disk(0) >= DiskState::Inconsistent && !self.ledger.is_corrupted)
        else {
            return;
        };
        let Some(snapshot) = replica.resource.snapshot(0).filter(|it| it.is_whole) else { return };
        let store = &self.hosts[host].undo.stores.stores[&(0, snapshot.number)];
        let image = store.image(&self.hosts[host].storage.devices[0].view);
        let expected = store.expected.as_ref().expect("a complete snapshot was sealed");
        let mut sectors = (0..2 * self.profile.blocks.len())
            .map(|cell| self.profile.sector_of(cell))
            .filter(|sector| sector * 512 < self.profile.data_bytes);
        if let Some(sector) =
            sectors.find(|sector| stamp_in(image.sector(*sector)) != stamp_in(expected.sector(*sector)))
        {
            self.fail("U1", format_args!("sector {sector} of the undo snapshot of {} has changed", NAMES[host]));
        }
    }

    /// Checks U4 for a block of the first volume that began with `stamp`.
    pub(super) fn check_block_is_saved(&mut self, host: HostId, block: u64, stamp: Stamp) {
        let mut stores = self.hosts[host].undo.stores.stores.iter();
        if !stores.any(|(key, store)| {
            key.0 == 0 && store.is_sealed && stamp_in(store.saved.get(&block).map(|it| &it[..])) == stamp
        }) {
            self.fail("U4", format_args!("{} has not saved block {block} before its repair", NAMES[host]));
        }
    }
}
