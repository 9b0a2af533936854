//! Notifies the engine when the state that it reports may have changed, so that it need not compare it for each request.
//!
//! The steps of a successful application request are *routine*. Every other input sets `Output::may_have_changed`, and so
//! do log lines, metadata writes, healing and the steps of sessions.
//!
//! Invariants: routine steps alone do not change [`ReportedState`], which debug builds assert. Reports are skipped only
//! while a progress tick is pending, so no value is reported more than one tick late.

use shimai_checksums::IoId;
use shimai_wire::packet::Packet;

use crate::disk::checksums::ChecksumTask;
use crate::disk::io::Pending;
use crate::event::Event;
use crate::{KnownGenerations, Resource, TenureFacts, VolumeCondition};

/// What the engine must report without delay. Counts of bad or differing blocks, which a write can lower, wait for the tick.
#[derive(Debug, PartialEq, Eq)]
struct ReportedState {
    facts: TenureFacts,
    volumes: Vec<(VolumeCondition, KnownGenerations, bool)>,
}

impl Resource {
    /// True if the reported state may have changed since the last call.
    #[inline]
    pub fn take_possible_change(&mut self) -> bool {
        std::mem::take(&mut self.out.may_have_changed) || self.connection.progress.next_tick.is_none()
    }

    /// Runs `step`. A debug build asserts that it has either noted a change or made none.
    #[inline]
    pub(crate) fn check_changes_are_noted(&mut self, step: impl FnOnce(&mut Self)) {
        if !cfg!(debug_assertions) || self.connection.progress.next_tick.is_none() {
            return step(self);
        }
        let before = self.reported_state();
        let had_changed = std::mem::take(&mut self.out.may_have_changed);
        step(self);
        if !self.out.may_have_changed {
            assert_eq!(before, self.reported_state(), "a routine step has changed the reported state");
        }
        self.out.may_have_changed |= had_changed;
    }

    fn reported_state(&self) -> ReportedState {
        let of_volume = |(index, condition)| {
            (VolumeCondition::without_checksums(condition), self.known_generations(index), self.holds_up_resyncs(index))
        };
        ReportedState { facts: self.tenure_facts(), volumes: self.conditions().enumerate().map(of_volume).collect() }
    }
}

/// True if the event is routine, provided that its packets or its disk operation are.
#[inline]
pub(crate) fn is_routine_event(event: &Event) -> bool {
    use Event::{ConfirmReads, Disk, Received, Request, Sent};
    matches!(event, Request(_) | ConfirmReads(_) | Disk { result: Ok(_), .. } | Received { .. } | Sent { .. })
}

#[inline]
pub(crate) fn is_routine_packet(packet: &Packet) -> bool {
    matches!(packet, Packet::Data(_) | Packet::WriteAck(_) | Packet::Barrier(_) | Packet::BarrierAck { .. })
}

#[inline]
pub(crate) fn is_routine_operation(pending: &Pending) -> bool {
    use Pending::{Checksums, EpochFlush, LocalFlush, LocalRead, LocalWrite, PeerWrite};
    matches!(pending, LocalRead(_) | LocalWrite(_) | LocalFlush(..) | PeerWrite(_) | EpochFlush(..))
        || matches!(pending, Checksums(_, ChecksumTask::Io(IoId::Data(_))))
}
