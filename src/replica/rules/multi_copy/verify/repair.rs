//! Repairs the findings of a verify with the data of the majority, or of the copy that the operator has chosen.
//!
//! The majority can be wrong, so first each copy saves all blocks that may change there in its undo snapshot.
//!
//! For each finding the Primary locks the range as a write does, reads it from that source, and writes it to all
//! copies as an ordinary FUA write under the same lock. An application's write falls before the read or after the write.

use bytes::Bytes;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::framing::Features;

use super::{Verify, verify_is_busy};
use crate::action::Action;
use crate::admin::refusal::Refusal;
use crate::index::VolumeIndex;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::request::Content;
use crate::resync::progress::BLOCK_KIB;
use crate::rules::multi_copy::context::Context;
use crate::rules::multi_copy::findings::Finding;
use crate::rules::multi_copy::locked_reads::{LockedRead, Purpose};
use crate::rules::multi_copy::state::MultiCopyState;
use crate::rules::multi_copy::undo::SaveRequest;
use crate::{DifferenceRequest, Resource};

/// A repair command in progress.
#[derive(Debug)]
pub(super) struct Repair {
    id: CommandId,
    from: Option<NodeId>,
    /// While the old contents are being saved, the copies that have not saved the current finding.
    saving: Option<NodeSet>,
    /// The block from which findings remain to be saved, or else to be repaired.
    next: u64,
    /// The finding that is being repaired, with the id of its locked read.
    current: Option<(u64, Finding)>,
}

impl Repair {
    /// The copies that are known to have the contents that a finding gets.
    fn sources(&self, finding: &Finding) -> NodeSet {
        self.from.filter(|from| !finding.majority.contains(*from)).map_or(finding.majority, NodeSet::of)
    }
}

impl MultiCopyState {
    pub(crate) fn begin_repair(
        &mut self,
        out: &mut Output,
        id: CommandId,
        volume: VolumeIndex,
        from: Option<NodeId>,
        keeps_undo: bool,
    ) {
        if let Err(refusal) = self.check_repair(volume, from) {
            return out.reply_to_command(id, Err(refusal));
        }
        let verify = &mut self.volumes[volume].verify;
        verify.repair = Some(Repair { id, from, saving: keeps_undo.then_some(NodeSet::EMPTY), next: 0, current: None });
        verify.repairs += 1;
        self.note_change(out);
    }

    /// Starts on the next finding when the last one is saved or repaired. `is_blocked` is true while writes must wait.
    pub(crate) fn settle_repair(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, is_blocked: bool) {
        let current = self.current_copies();
        let verify = &mut self.volumes[volume].verify;
        let Some(repair) = verify.repair.as_mut().filter(|repair| repair.current.is_none()) else { return };
        repair.saving = repair.saving.map(|awaited| awaited & current);
        if repair.saving.is_some_and(|awaited| !awaited.is_empty()) {
            return;
        }
        let finding = if repair.from.is_some() {
            verify.findings.next(repair.next)
        } else {
            verify.findings.next_decided(repair.next)
        };
        repair.next = finding.map_or(0, |finding| finding.blocks.end);
        match (finding.cloned(), repair.saving) {
            (Some(finding), Some(_)) => {
                let sources = repair.sources(&finding);
                repair.saving =
                    Some(if Mutant::RepairBeforeBlocksSaved.active() { NodeSet::EMPTY } else { current - sources });
                self.request_saving(cx, volume, &finding, sources);
            }
            (None, Some(_)) => repair.saving = None,
            (Some(_), None) if is_blocked => self.interrupt_repair(cx.out, volume),
            (Some(finding), None) => {
                let id = self.locked_reads.begin(
                    cx.ready,
                    &mut cx.volumes[volume],
                    volume,
                    &finding.blocks,
                    Purpose::Repair,
                );
                repair.current = Some((id, finding));
            }
            (None, None) => {
                let result = self.refuse_undecided(volume);
                self.volumes[volume].verify.end_majority_repair(cx.out, result);
            }
        }
        self.note_change(cx.out);
    }

    /// Has every current copy but the sources save the blocks of a finding.
    fn request_saving(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, finding: &Finding, sources: NodeSet) {
        let (id, source) = (self.volumes[volume].verify.repairs, sources.iter().find_map(|node| self.peer_of(node)));
        for node in (self.current_copies() - sources).iter() {
            let blocks = finding.blocks.clone();
            match (self.peer_of(node), source) {
                (Some(peer), _) if cx.peers[peer].has_feature(Features::COPY_RECOVERY) => {
                    cx.send_copy_message(volume, peer, CopyMessage::SaveBlocks { id, blocks })
                }
                (None, Some(peer)) => self.volumes[volume].undo.save(SaveRequest { id, blocks, peer }),
                _ => {
                    let name = self.list_names(NodeSet::of(node));
                    let message = format!(
                        "{name} runs an older shimai, which cannot save the blocks that the repair would overwrite. Nothing \
                         was changed. Upgrade it, or repeat with --no-undo"
                    );
                    return self.refuse_repair(cx.out, volume, message);
                }
            }
        }
    }

    /// Takes a copy's reply to `SaveBlocks`. One for an earlier repair is dropped.
    pub(crate) fn on_blocks_saved(
        &mut self,
        out: &mut Output,
        volume: VolumeIndex,
        node: NodeId,
        id: u64,
        is_ok: bool,
    ) {
        let verify = &mut self.volumes[volume].verify;
        let Some(awaited) = verify.repair.as_mut().and_then(|it| it.saving.as_mut()).filter(|_| verify.repairs == id)
        else {
            return;
        };
        awaited.remove(node);
        if !is_ok {
            let name = self.list_names(NodeSet::of(node));
            let message = format!(
                "{name} cannot save the blocks that the repair would overwrite; its log says why. Nothing was changed. \
                 Make room in its state directory, or repeat with --no-undo"
            );
            self.refuse_repair(out, volume, message);
        }
        self.note_change(out);
    }

    fn refuse_repair(&mut self, out: &mut Output, volume: VolumeIndex, message: String) {
        let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("differences {}", self.name));
        self.volumes[volume].verify.end_majority_repair(out, Err(refusal));
    }

    /// The copy from which the locked read with this id takes its data. `None` if its repair has ended.
    pub(crate) fn repair_source(&self, volume: VolumeIndex, id: u64) -> Option<NodeId> {
        let verify = &self.volumes[volume].verify;
        let majority = verify.repaired_finding(id)?.majority;
        verify.repair.as_ref()?.from.or(majority.iter().min_by_key(|node| *node != self.node_id))
    }

    fn check_repair(&self, volume: VolumeIndex, from: Option<NodeId>) -> Result<(), Refusal> {
        self.require_serving_primary()?;
        let verify = &self.volumes[volume].verify;
        if verify.run.is_some() || verify.repair.is_some() {
            return Err(verify_is_busy());
        }
        if let Some(from) = from.filter(|from| !verify.findings.is_empty() && !verify.compared.contains(*from)) {
            let (name, compared) = (self.list_names(NodeSet::of(from)), self.list_names(verify.compared));
            let message =
                format!("the verify has compared no copy on {name}; --from takes one of these nodes: {compared}");
            return Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
                .next(format!("differences {}", self.name)));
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
            format!("{kib} KiB differ without a majority, and were not repaired; name the right copy with --from");
        Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
            .next(format!("differences {}", self.name)))
    }

    /// Handles the end of the write that followed the locked read with this id.
    pub(crate) fn on_repair_written(&mut self, out: &mut Output, id: u64, is_ok: bool) {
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
    /// True if the operator has named the copy from which the running repair takes the data.
    pub(crate) fn has_named_source(&self) -> bool {
        self.repair.as_ref().is_some_and(|repair| repair.from.is_some())
    }

    /// The finding that the locked read with this id repairs. `None` if its repair has ended.
    fn repaired_finding(&self, id: u64) -> Option<&Finding> {
        let (current, finding) = self.repair.as_ref()?.current.as_ref()?;
        (*current == id).then_some(finding)
    }

    pub(crate) fn end_majority_repair(&mut self, out: &mut Output, result: Result<(), Refusal>) {
        if let Some(repair) = self.repair.take() {
            self.is_recheck_due = true;
            out.reply_to_command(repair.id, result);
        }
    }

    /// Drops a repair whose caller has gone, unless it has begun to write. It may be waiting for a store that hangs.
    pub(crate) fn cancel_repair(&mut self, id: CommandId) {
        self.repair.take_if(|repair| repair.id == id && repair.saving.is_some());
    }
}

impl Resource {
    /// Repairs the blocks in which the last verify of a multi-copy volume found a majority, as [`Self::handle`] takes a
    /// command. It gets exactly one `Action::Answer`, which is a refusal if blocks without a majority remain.
    pub fn handle_repair(&mut self, now: Instant, id: CommandId, volume: usize, actions: &mut Vec<Action>) {
        let request = DifferenceRequest::RepairCopies { from: None, keeps_undo: true };
        self.handle_difference_request(now, id, volume, request, actions);
    }

    pub(in crate::rules::multi_copy) fn on_repair_data(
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
