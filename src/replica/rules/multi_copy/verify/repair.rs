//! Repairs the findings of a verify with the data of the majority, or of the copy that the operator has chosen.
//!
//! The majority can be wrong, so first each copy saves all blocks that may change there in its undo snapshot.
//!
//! For each finding the Primary locks the range as a write does, reads it from that source, and writes it to all
//! copies as an ordinary FUA write under the same lock. An application's write falls before the read or after the write.

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Features;

use super::context::Context;
use crate::admin::refusal::Refusal;
use crate::node_set::NodeSet;
use crate::resync::progress::BLOCK_KIB;
use crate::rules::multi_copy::findings::{Finding, Findings};
use crate::rules::multi_copy::locked_reads::Purpose;
use crate::rules::multi_copy::undo::SaveRequest;

/// A repair command in progress.
#[derive(Debug)]
pub(super) struct Repair {
    command: CommandId,
    /// The id in its `SaveBlocks` requests.
    number: u64,
    from: Option<NodeId>,
    /// While the old contents are being saved, the copies that have not saved the current finding.
    saving: Option<NodeSet>,
    /// The block from which findings remain to be saved, or else to be repaired.
    next: u64,
    /// The finding that is being repaired, with the id of its locked read.
    current: Option<(u64, Finding)>,
}

impl Repair {
    pub(super) fn new(command: CommandId, number: u64, from: Option<NodeId>, keeps_undo: bool) -> Self {
        Self { command, number, from, saving: keeps_undo.then_some(NodeSet::EMPTY), next: 0, current: None }
    }

    pub(super) fn command(&self) -> CommandId {
        self.command
    }

    pub(super) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    pub(super) fn has_named_source(&self) -> bool {
        self.from.is_some()
    }

    /// The finding that the locked read with this id repairs.
    pub(super) fn finding(&self, id: u64) -> Option<&Finding> {
        self.current.as_ref().filter(|(current, _)| *current == id).map(|(_, finding)| finding)
    }

    pub(super) fn take_finding(&mut self) -> Option<Finding> {
        self.current.take().map(|(_, finding)| finding)
    }

    /// The copy from which the locked read with this id takes its data. The `own` one is preferred.
    pub(super) fn source(&self, id: u64, own: NodeId) -> Option<NodeId> {
        self.from.or(self.finding(id)?.majority.iter().min_by_key(|node| *node != own))
    }

    /// Starts on the next finding when the last one is saved or repaired. Returns the command's result at the end.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        findings: &Findings,
        is_blocked: bool,
    ) -> Option<Result<(), Refusal>> {
        self.saving = self.saving.map(|awaited| awaited & cx.current);
        if self.current.is_some() || self.saving.is_some_and(|awaited| !awaited.is_empty()) {
            return None;
        }
        let finding = if self.from.is_some() { findings.next(self.next) } else { findings.next_decided(self.next) };
        self.next = finding.map_or(0, |finding| finding.blocks.end);
        cx.note_change();
        match (finding, self.saving) {
            (Some(finding), Some(_)) => return self.request_saving(cx, finding).err().map(Err),
            (None, Some(_)) => self.saving = None,
            (Some(_), None) if is_blocked => return Some(Err(interrupted(cx.resource_name))),
            (Some(finding), None) => self.current = Some((cx.read(&finding.blocks, Purpose::Repair), finding.clone())),
            (None, None) => return Some(refuse_undecided(cx, findings)),
        }
        None
    }

    /// Has the blocks of a finding saved by every current copy that is not known to have their new contents.
    fn request_saving(&mut self, cx: &mut Context<'_>, finding: &Finding) -> Result<(), Refusal> {
        let sources = self.from.filter(|from| !finding.majority.contains(*from)).map_or(finding.majority, NodeSet::of);
        let targets = cx.current - sources;
        let source = sources.iter().find_map(|node| cx.peer_of(node));
        self.saving = Some(if Mutant::RepairBeforeBlocksSaved.active() { NodeSet::EMPTY } else { targets });
        for node in targets.iter() {
            let id = self.number;
            let blocks = finding.blocks.clone();
            match (cx.peer_of(node), source) {
                (Some(peer), _) if cx.peers[peer].has_feature(Features::COPY_RECOVERY) => {
                    let message = Extension::Copy(CopyMessage::SaveBlocks { id, blocks });
                    cx.peers[peer].send_extension(cx.out, cx.local, &message);
                }
                (None, Some(peer)) => cx.undo.save(SaveRequest { id, blocks, peer }),
                _ => {
                    let name = cx.names(NodeSet::of(node));
                    let message = format!(
                        "{name} runs an older shimai, which cannot save the blocks that the repair would overwrite. Nothing \
                         was changed. Upgrade it, or repeat with --no-undo"
                    );
                    return Err(refusal(cx, message));
                }
            }
        }
        Ok(())
    }

    /// Takes a copy's reply to `SaveBlocks`. One for an earlier repair is dropped.
    pub(super) fn on_saved(&mut self, cx: &mut Context<'_>, node: NodeId, id: u64, is_ok: bool) -> Result<(), Refusal> {
        let Some(awaited) = self.saving.as_mut().filter(|_| self.number == id) else { return Ok(()) };
        awaited.remove(node);
        cx.note_change();
        if is_ok {
            return Ok(());
        }
        let name = cx.names(NodeSet::of(node));
        let message = format!(
            "{name} cannot save the blocks that the repair would overwrite; its log says why. Nothing was changed. \
             Make room in its state directory, or repeat with --no-undo"
        );
        Err(refusal(cx, message))
    }
}

fn refuse_undecided(cx: &Context<'_>, findings: &Findings) -> Result<(), Refusal> {
    let kib = findings.undecided_blocks() * BLOCK_KIB;
    if kib == 0 {
        return Ok(());
    }
    let message =
        format!("{kib} KiB differ without a majority, and were not repaired; name the right copy with --from");
    Err(refusal(cx, message))
}

pub(super) fn refusal(cx: &Context<'_>, message: String) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
        .next(format!("differences {}", shell::quote(cx.resource_name)))
}

pub(super) fn interrupted(name: &str) -> Refusal {
    let message = "the repair was interrupted, because I/O is suspended or has failed";
    Refusal::state(StateRefusal::InTransientState, message).next(format!("why {name}", name = shell::quote(name)))
}
