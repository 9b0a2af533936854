//! Drops a disk that does not respond (`disk-timeout`), or that an operator detaches with I/O in flight (`detach
//! --force`).
//!
//! An operation that times out fails, and so does the disk, regardless of `on-io-error`. Applications continue on the
//! peer's replica. The operation cannot be cancelled and may still reach the disk. The disk therefore stays Failed and
//! the buffers stay allocated until it completes, and its result is ignored.
//!
//! `disk_error` handles the consequences of losing a disk.

use std::time::Duration;

use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::VolumeIndex;

impl Resource {
    /// The earliest time at which a disk operation in flight exceeds `disk-timeout`. Skips the search if no volume sets
    /// one.
    pub(in crate::replica) fn disk_deadline(&self) -> Option<Instant> {
        if self.volumes.iter().all(|volume| volume.settings.disk_timeout.is_zero()) {
            return None;
        }
        self.pending.iter().filter_map(|(_, it)| Some(it.since? + self.disk_patience(&it.pending)?)).min()
    }

    fn disk_patience(&self, pending: &Pending) -> Option<Duration> {
        let limit = self.volumes[self.volume_of_pending(pending)].settings.disk_timeout;
        (!limit.is_zero() && !matches!(pending, Pending::Abandoned(_))).then_some(limit)
    }

    pub(in crate::replica) fn give_up_silent_disks(&mut self) {
        if self.disk_deadline().is_none_or(|at| at > self.out.now) {
            return;
        }
        for volume in self.volumes.indices() {
            let limit = self.volumes[volume].settings.disk_timeout;
            let is_late = |it: &super::io::Ticketed| {
                self.volume_of_pending(&it.pending) == volume
                    && self
                        .disk_patience(&it.pending)
                        .zip(it.since)
                        .is_some_and(|(limit, since)| since + limit <= self.out.now)
            };
            if self.pending.iter().any(|(_, it)| is_late(it)) {
                let number = self.volumes[volume].settings.number;
                let sentence =
                    format!("volume {number}: the disk has not responded for {} s (disk-timeout)", limit.as_secs_f32());
                self.volumes[volume].backing.detach_reason = Some(sentence.clone());
                self.log(LogLevel::Error, sentence);
                self.abandon_operations(volume, "the disk timed out");
            }
        }
    }

    /// Fails the disk and every operation in flight on it, without waiting for their completions.
    pub(in crate::replica) fn abandon_operations(&mut self, volume: VolumeIndex, reason: &str) {
        self.fail_disk(volume);
        let error = || DiskError { operation: "operation", offset: 0, bytes: 0, reason: reason.to_owned() };
        for ticket in self.volumes[volume].snapshots.take_held() {
            // These operations were never issued to the disk.
            self.on_disk(ticket, Err(error()));
        }
        let open = self.pending.iter().filter(|(_, it)| {
            self.volume_of_pending(&it.pending) == volume && !matches!(it.pending, Pending::Abandoned(_))
        });
        let tickets: Vec<usize> = open.map(|(ticket, _)| ticket).collect();
        for ticket in tickets {
            let pending = std::mem::replace(&mut self.pending[ticket].pending, Pending::Abandoned(volume));
            self.conclude(pending, Err(error()));
        }
    }
}
