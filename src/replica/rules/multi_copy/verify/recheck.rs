//! Shares the suspect blocks with the copies, and compares them again whenever the votes may have changed.
//!
//! Invariant: a block stays suspect until all copies that were compared when it was found, and still exist, are equal there.

use std::ops::Range;

use shimai_model::mutants::Mutant;
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::framing::Features;

use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::rules::multi_copy::context::Context;
use crate::rules::multi_copy::messages::{Unexpected, expect_that};
use crate::rules::multi_copy::state::MultiCopyState;

impl MultiCopyState {
    /// Starts a recheck if one is due, and sends changed suspects to the copies.
    pub(crate) fn settle_suspects(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let (comparable, blocks) = (self.comparable_copies(), 0..cx.volumes[volume].blocks());
        let may_compare = comparable.len() > 1 && self.source_node().is_some() && self.awaited_copies().is_empty();
        let verify = &mut self.volumes[volume].verify;
        if may_compare && verify.suspects.exist() && verify.run.is_none() && verify.repair.is_none() {
            if verify.suspects.is_lost() {
                // No copy has known the ranges either.
                verify.suspects.add(comparable, vec![blocks.clone()]);
                verify.is_recheck_due = true;
            }
            if verify.is_recheck_due || verify.compared != comparable {
                verify.start(cx.out.now, comparable, blocks, true);
            }
        }
        for peer in self.peers.indices() {
            if self.session(volume, peer).is_some_and(|session| session.first_write().is_some()) {
                self.send_suspects(cx, volume, peer);
            }
        }
    }

    /// Sends the suspects, unless the peer has them.
    pub(crate) fn send_suspects(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        let (suspects, sent) =
            (&self.volumes[volume].verify.suspects, &mut self.peers[peer].volumes[volume].sent_suspects);
        let may_send = cx.peers[peer].has_feature(Features::COPY_RECOVERY)
            && !suspects.is_lost()
            && !Mutant::FindingsStayOnPrimary.active();
        if may_send && sent.replace(suspects.version()) != Some(suspects.version()) {
            cx.send_copy_message(
                volume,
                peer,
                CopyMessage::Findings { copies: suspects.copies().0, ranges: suspects.ranges().to_vec() },
            );
        }
    }

    /// Handles `Findings`. A copy takes those of its Primary, and the Primary adds those of a copy to its own.
    pub(in crate::rules::multi_copy) fn on_findings(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        copies: NodeSet,
        ranges: Vec<Range<u64>>,
    ) -> Result<(), Unexpected> {
        if self.is_copy_of(volume, peer) {
            self.volumes[volume].verify.suspects.replace(copies, ranges);
            return Ok(());
        }
        expect_that(self.session(volume, peer).is_some())?;
        let verify = &mut self.volumes[volume].verify;
        verify.is_recheck_due |= !ranges.is_empty();
        verify.suspects.add(copies, ranges);
        Ok(())
    }

    /// Takes the findings of a run that has reached its end. With `is_whole`, it has left out no suspect block.
    pub(super) fn update_suspects(&mut self, out: &mut Output, volume: VolumeIndex, is_whole: bool) {
        let verify = &mut self.volumes[volume].verify;
        verify.is_recheck_due |= !is_whole && verify.suspects.exist();
        verify.checked = if verify.is_recheck_due { NodeSet::EMPTY } else { verify.compared };
        if !verify.is_recheck_due && ((verify.suspects.copies() & self.members.copies) - verify.checked).is_empty() {
            verify.suspects.replace(verify.compared, verify.findings.ranges());
        } else {
            verify.suspects.add(verify.compared, verify.findings.ranges());
        }
        self.note_change(out);
    }
}
