//! Repairs the findings of a verify with the data of the majority.
//!
//! For each finding the Primary locks the range as a write does, reads it from a copy of the majority, and writes it to all
//! copies as an ordinary FUA write under the same lock. An application's write falls before the read or after the write.

use bytes::Bytes;

use super::findings::Finding;
use super::locked_reads::{LockedRead, Purpose};
use super::remote_reads::Reader;
use super::verify::verify_is_busy;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::model::ids::CommandId;
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::VolumeIndex;
use crate::replica::request::Content;
use crate::replica::resync::progress::BLOCK_KIB;

/// A repair command in progress.
#[derive(Debug)]
pub(super) struct Repair {
    id: CommandId,
    /// The block from which findings remain to be repaired.
    next: u64,
    /// The finding that is being repaired, with the id of its locked read.
    current: Option<(u64, Finding)>,
}

impl Resource {
    /// Repairs the blocks in which the last verify of a multi-copy volume found a majority, as [`Self::handle`] takes a
    /// command. It gets exactly one `Action::Answer`, which is a refusal if blocks without a majority remain.
    pub fn handle_repair(&mut self, now: Instant, id: CommandId, volume: usize, actions: &mut Vec<Action>) {
        let volume = VolumeIndex(volume);
        self.handle_call(now, actions, |resource| match resource.check_majority_repair(volume) {
            Ok(()) => resource.copies.volumes[volume].verify.repair = Some(Repair { id, next: 0, current: None }),
            Err(refusal) => resource.reply_to_command(id, Err(refusal)),
        });
    }

    fn check_majority_repair(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        self.require_serving_primary()?;
        let verify = &self.copies.volumes[volume].verify;
        if verify.is_running() || verify.repair.is_some() {
            return Err(verify_is_busy());
        }
        if verify.findings.is_empty() && (verify.compared.is_empty() || verify.error.is_some()) {
            let refusal = Refusal::configuration(
                ConfigurationRefusal::InvalidRequest,
                "this Primary has no findings of a verify to repair",
            );
            return Err(refusal.next(format!("verify {}", self.settings.name)));
        }
        Ok(())
    }

    /// Starts on the next finding when the last one is repaired.
    pub(super) fn settle_majority_repair(&mut self, volume: VolumeIndex) {
        let verify = &self.copies.volumes[volume].verify;
        let Some(repair) = verify.repair.as_ref().filter(|repair| repair.current.is_none()) else { return };
        let Some(finding) = verify.findings.next_decided(repair.next).cloned() else {
            return self.end_majority_repair(volume, self.refuse_undecided(volume));
        };
        if self.is_blocked(volume) {
            return self.interrupt_repair(volume);
        }
        let id = self.begin_locked_read(volume, &finding.blocks, Purpose::Repair);
        if let Some(repair) = &mut self.copies.volumes[volume].verify.repair {
            (repair.next, repair.current) = (finding.blocks.end, Some((id, finding)));
        }
    }

    fn refuse_undecided(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let kib = self.copies.volumes[volume].verify.findings.undecided_blocks() * BLOCK_KIB;
        if kib == 0 {
            return Ok(());
        }
        let message =
            format!("{kib} KiB differ without a majority, and were not repaired; invalidate each copy that is wrong");
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("invalidate {}", self.settings.name)))
    }

    /// The finding that the locked read with this id repairs. `None` if its repair has ended.
    fn repaired_finding(&self, volume: VolumeIndex, id: u64) -> Option<&Finding> {
        let (current, finding) = self.copies.volumes[volume].verify.repair.as_ref()?.current.as_ref()?;
        (*current == id).then_some(finding)
    }

    pub(super) fn read_for_repair(&mut self, id: u64, read: LockedRead) {
        let majority = self.repaired_finding(read.volume, id).map(|finding| finding.majority).unwrap_or_default();
        if majority.contains(self.settings.node_id) {
            return self.read_locked_range(id, read);
        }
        match majority.iter().find_map(|node| self.peer_of(node)) {
            Some(peer) => self.read_from_copy(read.volume, peer, read.range, Reader::Repair(id)),
            None => self.end_locked_read(id, None),
        }
    }

    pub(super) fn on_repair_data(
        &mut self,
        id: u64,
        LockedRead { volume, range, held, .. }: LockedRead,
        data: Option<Bytes>,
    ) {
        match data.filter(|_| self.repaired_finding(volume, id).is_some()) {
            Some(data) => self.begin_repair_write(id, volume, range, Content::Data(data), held),
            None => {
                self.release_range_lock(volume, held);
                self.on_repair_written(id, false);
            }
        }
    }

    /// Handles the end of the write that followed the locked read with this id.
    pub(in crate::replica) fn on_repair_written(&mut self, id: u64, is_ok: bool) {
        let Some(volume) = self.volumes.indices().find(|volume| self.repaired_finding(*volume, id).is_some()) else {
            return;
        };
        if !is_ok {
            return self.interrupt_repair(volume);
        }
        let verify = &mut self.copies.volumes[volume].verify;
        if let Some((_, finding)) = verify.repair.as_mut().and_then(|repair| repair.current.take()) {
            verify.findings.remove(&finding);
        }
        self.note_copy_change();
    }

    fn interrupt_repair(&mut self, volume: VolumeIndex) {
        let refusal = Refusal::state(
            StateRefusal::InTransientState,
            "the repair was interrupted, because I/O is suspended or has failed",
        );
        self.end_majority_repair(volume, Err(refusal.next(format!("why {}", self.settings.name))));
    }

    pub(super) fn end_majority_repair(&mut self, volume: VolumeIndex, result: Result<(), Refusal>) {
        if let Some(repair) = self.copies.volumes[volume].verify.repair.take() {
            self.reply_to_command(repair.id, result);
        }
    }
}
