//! Drops a disk that does not respond (`disk-timeout`), or that an operator detaches with I/O in flight (`detach
//! --force`).
//!
//! An operation that times out fails, and so does the disk, regardless of `on-io-error`. Applications continue on the
//! peer's replica. The operation cannot be cancelled and may still reach the disk. The disk therefore stays Failed and
//! the buffers stay allocated until it completes, and its result is ignored.
//!
//! `state::detach` handles the consequences of losing a disk.

use std::time::Duration;

use super::context::Context;
use super::io::{Pending, Ticketed};
use super::state::Backing;
use crate::model::time::Instant;
use crate::replica::action::LogLevel;
use crate::replica::event::DiskError;
use crate::replica::index::VolumeIndex;

impl Ticketed {
    /// The time at which the operation exceeds `disk_timeout`, if that applies to it. A zero timeout is none.
    pub(in crate::replica) fn deadline(&self, disk_timeout: impl FnOnce(&Pending) -> Duration) -> Option<Instant> {
        let (since, limit) = (self.since?, disk_timeout(&self.pending));
        (!limit.is_zero() && !self.is_abandoned()).then(|| since + limit)
    }

    pub(in crate::replica) fn is_abandoned(&self) -> bool {
        matches!(self.pending, Pending::Abandoned(_))
    }

    /// Has the operation's completion ignored, and returns its former purpose, which the caller must fail.
    pub(in crate::replica) fn abandon(&mut self, volume: VolumeIndex) -> Pending {
        std::mem::replace(&mut self.pending, Pending::Abandoned(volume))
    }
}

/// The error with which an abandoned operation fails.
pub(in crate::replica) fn abandoned(reason: &str) -> DiskError {
    DiskError { operation: "operation", offset: 0, bytes: 0, reason: reason.to_owned() }
}

impl Backing {
    /// Logs that the disk has exceeded `disk-timeout`, and records that as the reason for the detach.
    pub(in crate::replica) fn report_timeout(&mut self, cx: &mut Context<'_>) {
        let (number, limit) = (cx.facts.number, cx.disk.settings.disk_timeout);
        let message =
            format!("volume {number}: the disk has not responded for {} s (disk-timeout)", limit.as_secs_f32());
        self.detach_reason = Some(message.clone());
        cx.out.log(LogLevel::Error, message);
    }
}
