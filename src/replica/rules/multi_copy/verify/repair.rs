//! Repairs the findings of a verify with the data of the majority.
//!
//! For each finding the Primary locks the range as a write does, reads it from a copy of the majority, and writes it to all
//! copies as an ordinary FUA write under the same lock. An application's write falls before the read or after the write.

use bytes::Bytes;

use super::{Verify, verify_is_busy};
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::model::ids::CommandId;
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::VolumeIndex;
use crate::replica::output::Output;
use crate::replica::request::Content;
use crate::replica::resync::progress::BLOCK_KIB;
use crate::replica::rules::Rules;
use crate::replica::rules::multi_copy::commands::needs_serving_primary;
use crate::replica::rules::multi_copy::findings::Finding;
use crate::replica::rules::multi_copy::locked_reads::{LockedRead, Purpose};
use crate::replica::rules::multi_copy::remote_reads::Reader;
use crate::replica::rules::multi_copy::state::MultiCopyState;

/// A repair command in progress.
#[derive(Debug)]
pub(super) struct Repair {
    id: CommandId,
    /// The block from which findings remain to be repaired.
    next: u64,
    /// The finding that is being repaired, with the id of its locked read.
    current: Option<(u64, Finding)>,
}

impl MultiCopyState {
    fn begin_majority_repair(&mut self, out: &mut Output, id: CommandId, volume: VolumeIndex) {
        match self.check_majority_repair(volume) {
            Ok(()) => self.volumes[volume].verify.repair = Some(Repair { id, next: 0, current: None }),
            Err(refusal) => out.reply_to_command(id, Err(refusal)),
        }
    }

    fn check_majority_repair(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        self.require_serving_primary()?;
        let verify = &self.volumes[volume].verify;
        if verify.is_running() || verify.repair.is_some() {
            return Err(verify_is_busy());
        }
        if verify.findings.is_empty() && (verify.compared.is_empty() || verify.error.is_some()) {
            let refusal = Refusal::configuration(
                ConfigurationRefusal::InvalidRequest,
                "this Primary has no findings of a verify to repair",
            );
            return Err(refusal.next(format!("verify {}", self.name)));
        }
        Ok(())
    }

    fn refuse_undecided(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let kib = self.volumes[volume].verify.findings.undecided_blocks() * BLOCK_KIB;
        if kib == 0 {
            return Ok(());
        }
        let message =
            format!("{kib} KiB differ without a majority, and were not repaired; invalidate each copy that is wrong");
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("invalidate {}", self.name)))
    }

    /// Handles the end of the write that followed the locked read with this id.
    pub(in crate::replica) fn on_repair_written(&mut self, out: &mut Output, id: u64, is_ok: bool) {
        let Some(volume) =
            self.volumes.indices().find(|volume| self.volumes[*volume].verify.repaired_finding(id).is_some())
        else {
            return;
        };
        if !is_ok {
            return self.interrupt_repair(out, volume);
        }
        let verify = &mut self.volumes[volume].verify;
        if let Some((_, finding)) = verify.repair.as_mut().and_then(|repair| repair.current.take()) {
            verify.findings.remove(&finding);
        }
        self.note_change(out);
    }

    fn interrupt_repair(&mut self, out: &mut Output, volume: VolumeIndex) {
        let refusal = Refusal::state(
            StateRefusal::InTransientState,
            "the repair was interrupted, because I/O is suspended or has failed",
        );
        let result = Err(refusal.next(format!("why {}", self.name)));
        self.volumes[volume].verify.end_majority_repair(out, result);
    }
}

impl Verify {
    /// The finding that the locked read with this id repairs. `None` if its repair has ended.
    fn repaired_finding(&self, id: u64) -> Option<&Finding> {
        let (current, finding) = self.repair.as_ref()?.current.as_ref()?;
        (*current == id).then_some(finding)
    }

    pub(in crate::replica) fn end_majority_repair(&mut self, out: &mut Output, result: Result<(), Refusal>) {
        if let Some(repair) = self.repair.take() {
            out.reply_to_command(repair.id, result);
        }
    }
}

impl Resource {
    /// Repairs the blocks in which the last verify of a multi-copy volume found a majority, as [`Self::handle`] takes a
    /// command. It gets exactly one `Action::Answer`, which is a refusal if blocks without a majority remain.
    pub fn handle_repair(&mut self, now: Instant, id: CommandId, volume: usize, actions: &mut Vec<Action>) {
        let volume = VolumeIndex(volume);
        self.handle_call(now, actions, |resource| match resource.rules {
            Rules::Pair(_) => {
                resource.out.reply_to_command(id, Err(needs_serving_primary(&resource.settings.name, None)))
            }
            Rules::MultiCopy(ref mut copies) => copies.begin_majority_repair(&mut resource.out, id, volume),
        });
    }

    /// Starts on the next finding when the last one is repaired.
    pub(in crate::replica) fn settle_majority_repair(&mut self, volume: VolumeIndex) {
        let verify = &self.rules.copies().volumes[volume].verify;
        let Some(repair) = verify.repair.as_ref().filter(|repair| repair.current.is_none()) else { return };
        let Some(finding) = verify.findings.next_decided(repair.next).cloned() else {
            let result = self.rules.copies().refuse_undecided(volume);
            return self.rules.copies_mut().volumes[volume].verify.end_majority_repair(&mut self.out, result);
        };
        if self.is_blocked(volume) {
            return self.rules.copies_mut().interrupt_repair(&mut self.out, volume);
        }
        let id = self.rules.copies_mut().locked_reads.begin(
            &mut self.ready,
            &mut self.volumes[volume],
            volume,
            &finding.blocks,
            Purpose::Repair,
        );
        if let Some(repair) = &mut self.rules.copies_mut().volumes[volume].verify.repair {
            (repair.next, repair.current) = (finding.blocks.end, Some((id, finding)));
        }
    }

    pub(in crate::replica::rules::multi_copy) fn read_for_repair(&mut self, id: u64, read: LockedRead) {
        let majority = self.rules.copies().volumes[read.volume]
            .verify
            .repaired_finding(id)
            .map(|finding| finding.majority)
            .unwrap_or_default();
        if majority.contains(self.settings.node_id) {
            return self.read_locked_range(id, read);
        }
        match majority.iter().find_map(|node| self.rules.copies().peer_of(node)) {
            Some(peer) => self.read_from_copy(read.volume, peer, read.range, Reader::Repair(id)),
            None => self.end_locked_read(id, None),
        }
    }

    pub(in crate::replica::rules::multi_copy) fn on_repair_data(
        &mut self,
        id: u64,
        LockedRead { volume, range, held, .. }: LockedRead,
        data: Option<Bytes>,
    ) {
        match data.filter(|_| self.rules.copies().volumes[volume].verify.repaired_finding(id).is_some()) {
            Some(data) => self.begin_repair_write(id, volume, range, Content::Data(data), held),
            None => {
                self.release_range_lock(volume, held);
                self.rules.copies_mut().on_repair_written(&mut self.out, id, false);
            }
        }
    }
}
