//! Drops a disk that does not respond (`disk-timeout`), or that an operator detaches with I/O in flight (`detach
//! --force`).
//!
//! An operation that times out fails, and so does the disk, regardless of `on-io-error`. Applications continue on the
//! peer's replica. The operation cannot be cancelled and may still reach the disk. Until it completes, its buffer stays
//! allocated and the disk stays open and locked, so that it cannot overwrite newer data. Its data is ignored. An
//! unmanaged volume is Failed meanwhile. A managed one is Diskless at once, so that no command waits for the disk.
//!
//! `state::detach` handles the consequences of losing a disk.

use std::time::Duration;

use shimai_control::causes::DetachCause;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::{ExtentIndex, SECTOR_BYTES, Sector};

use super::context::Context;
use super::io::{Pending, Ticketed};
use super::state::Backing;
use crate::action::{Action, LogLevel};
use crate::event::DiskError;
use crate::index::VolumeIndex;

impl Ticketed {
    /// The time at which the operation exceeds `disk_timeout`, if that applies to it. A zero timeout is none.
    pub(crate) fn deadline(&self, disk_timeout: impl FnOnce(&Pending) -> Duration) -> Option<Instant> {
        let since = self.since?;
        let limit = disk_timeout(&self.pending);
        (!limit.is_zero() && !self.is_abandoned()).then(|| since + limit)
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self.pending, Pending::Abandoned(_))
    }

    /// Has the operation's completion ignored, and returns its former purpose, which the caller must fail.
    pub(crate) fn abandon(&mut self, volume: VolumeIndex) -> Pending {
        std::mem::replace(&mut self.pending, Pending::Abandoned(volume))
    }
}

/// The error with which an abandoned operation fails.
pub(crate) fn abandoned(reason: &str) -> DiskError {
    DiskError { operation: "operation", offset: 0, bytes: 0, reason: reason.to_owned() }
}

/// Why a disk is detached although it has reported no error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    Hung,
    Slow,
}

impl Backing {
    /// Logs the fault, and records it as the reason for the detach.
    pub(crate) fn report_fault(&mut self, cx: &mut Context<'_>, fault: DiskFault, may_return: bool) {
        let number = cx.facts.number;
        let reason = match fault {
            DiskFault::Hung => "the disk does not complete its requests",
            DiskFault::Slow => "the disk is much slower than those of the other copies",
        };
        cx.out.log(LogLevel::Error, format!("volume {number} gives up its disk: {reason}"));
        (self.detach_reason, self.may_return) = (Some((DetachCause::Faulty, reason.to_owned())), may_return);
    }

    pub(crate) fn may_return(&self) -> bool {
        self.may_return
    }

    pub(crate) fn take_may_return(&mut self) -> bool {
        std::mem::take(&mut self.may_return)
    }

    /// Takes over the volume's operations in flight, which must all be abandoned, so that it can become Diskless.
    pub(crate) fn keep_abandoned_requests(&mut self, cx: &mut Context<'_>) {
        self.abandoned += std::mem::take(cx.disk.in_flight);
    }

    #[inline]
    pub(crate) fn has_abandoned_requests(&self) -> bool {
        self.abandoned > 0
    }

    /// Accounts for the end of an abandoned operation. A drive that retries a bad sector looks hung until that read fails.
    /// Unless the sector is rewritten, each later read of it would detach the disk again.
    pub(crate) fn on_abandoned_request_ended(&mut self, cx: &mut Context<'_>, error: Option<&DiskError>) {
        if let Some(error) = error.filter(|error| error.operation == "read" && error.bytes > 0)
            && matches!(self.detach_reason, Some((DetachCause::Faulty, _)))
        {
            let number = cx.facts.number;
            cx.out.log(LogLevel::Warn, format!("volume {number}: a resync will rewrite an unreadable range: {error}"));
            let [first, last] =
                [0, error.bytes - 1].map(|byte| Sector((error.offset + byte) / SECTOR_BYTES).extent().0);
            self.unreadable_extents.extend((first..=last).map(ExtentIndex));
        }
        self.abandoned -= 1;
        self.close_if_unused(cx);
    }

    /// Has the engine close and unlock the disk, unless an abandoned operation can still change it.
    pub(super) fn close_if_unused(&self, cx: &mut Context<'_>) {
        if self.abandoned == 0 || Mutant::UnlockDiskWithAbandonedWrites.active() {
            cx.out.actions.push(Action::ReleaseDisk { volume: cx.disk.volume.0 });
        }
    }

    /// Logs that the disk has exceeded `disk-timeout`, and records that as the reason for the detach.
    pub(crate) fn report_timeout(&mut self, cx: &mut Context<'_>) {
        let number = cx.facts.number;
        let limit = cx.disk.settings.disk_timeout;
        let message =
            format!("volume {number}: the disk has not responded for {} s (disk-timeout)", limit.as_secs_f32());
        self.detach_reason = Some((DetachCause::Other, message.clone()));
        cx.out.log(LogLevel::Error, message);
    }
}
