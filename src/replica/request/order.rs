//! Step 2 of a write, order: a piece takes a range lock, and waits for overlapping I/O that arrived earlier.
//!
//! `conflicts` holds the locks. `concurrent_writes` orders the writes of two Primaries.

use shimai_model::ids::RequestId;
use shimai_model::units::SectorRange;

use super::conflicts::{Held, Kind};
use super::write::{Content, Stage, Write, WriteRequest};
use crate::Resource;
use crate::index::{VolumeIndex, WriteKey, WriteRequestKey};
use crate::volume::{Owner, Volumes};

impl Resource {
    /// Creates a piece and requests its range lock. If the piece must wait, `Resource::run_owner` continues it.
    pub(super) fn lock_piece(
        &mut self,
        parent: WriteRequestKey,
        volume: VolumeIndex,
        range: SectorRange,
        content: Content,
        fua: bool,
    ) {
        let write = self.requests.writes.insert(Write::new(parent, volume, range, content, fua));
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::LocalWrite, Owner::Write(write));
        self.requests.writes[write].held = Some(held);
        if now {
            self.on_write_locked(write);
        } else {
            self.volumes[volume].conflicts.note_wait(held, self.out.now);
        }
    }

    /// Starts the FUA write of a multi-copy repair under the lock that it took before it read the data. It ends in
    /// `on_repair_written`.
    pub(crate) fn begin_repair_write(
        &mut self,
        id: u64,
        volume: VolumeIndex,
        range: SectorRange,
        content: Content,
        held: Held,
    ) {
        let request = WriteRequest { id: RequestId(id), pieces: 1, error: None, is_repair: true };
        let mut state = Write::new(self.requests.write_requests.insert(request), volume, range, content, true);
        state.held = Some(held);
        let write = self.requests.writes.insert(state);
        self.volumes[volume].conflicts.set_owner(held, Owner::Write(write));
        self.on_write_locked(write);
    }

    /// Moves writes that are not submitted yet behind all other range locks, in the order given.
    pub(crate) fn requeue_local_writes(&mut self, volume: VolumeIndex, writes: &[WriteKey]) {
        let list: Vec<_> = writes
            .iter()
            .map(|&write| {
                let state = &self.requests.writes[write];
                let held = state.held.expect("a write that is not completed holds its interval");
                (held, state.range, Kind::LocalWrite, Owner::Write(write))
            })
            .collect();
        if list.is_empty() {
            return;
        }
        let mut ready = Vec::new();
        let held = self.volumes[volume].conflicts.defer(&list, &mut ready);
        for (write, held) in writes.iter().zip(held) {
            self.requests.writes[*write].held = Some(held);
            self.volumes[volume].conflicts.note_wait(held, self.out.now);
        }
        self.ready.extend(ready.into_iter().map(|owner| (volume, owner)));
    }

    /// Restarts a write that no replica could take, now that one is reachable. It keeps its position in the range
    /// queue. The first attempt is retired when its epoch is confirmed.
    pub(crate) fn restart_write(&mut self, old: WriteKey) {
        let state = &mut self.requests.writes[old];
        let mut again = Write::new(state.parent, state.volume, state.range, state.content.clone(), state.fua);
        let volume = state.volume;
        let held = state.held.take().expect("a running write holds its interval");
        again.held = Some(held);
        if !state.lacked_replica {
            again.skip_partial_check();
        }
        state.stage = Stage::Completed;
        self.volumes[volume].requests.writes_running -= 1;
        self.drop_conflicting_writes(old);
        let write = self.requests.writes.insert(again);
        self.requests.transfer_deferred_reads(old, write);
        self.volumes[volume].conflicts.set_owner(held, Owner::Write(write));
        self.on_write_locked(write);
    }
}

impl Write {
    pub(super) fn has_range_lock(&self, volumes: &Volumes) -> bool {
        self.held.is_some_and(|held| volumes[self.volume].conflicts.is_running(held))
    }
}
