//! The findings of the last run, and the suspect blocks that outlast them. A *recheck* compares the suspects again whenever
//! the votes may have changed.
//!
//! Invariant: a block stays suspect until all copies that were compared when it was found, and still exist, are equal there.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::NodeId;

use crate::node_set::NodeSet;
use crate::rules::multi_copy::findings::{Finding, Findings};
use crate::rules::multi_copy::members::Members;
use crate::rules::multi_copy::suspects::Suspects;

#[derive(Debug, Default)]
pub(super) struct Results {
    compared: NodeSet,
    findings: Findings,
    pub(super) suspects: Suspects,
    /// True if the findings may not cover all suspects.
    is_recheck_due: bool,
    /// The copies on which the findings cover all suspects.
    checked: NodeSet,
}

impl Results {
    /// The copies of the running or last run. Empty if there was none in this period.
    pub(super) fn compared(&self) -> NodeSet {
        self.compared
    }

    pub(super) fn findings(&self) -> &Findings {
        &self.findings
    }

    /// The copies with suspects that the findings may not cover.
    pub(super) fn unchecked(&self, members: &Members) -> NodeSet {
        let suspected = if self.suspects.is_lost() { members.counted } else { self.suspects.copies() };
        (suspected & members.copies) - self.checked
    }

    pub(super) fn request_recheck(&mut self) {
        self.is_recheck_due = true;
    }

    /// Returns true if the suspects must be compared on these copies. Lost suspects become all `blocks`.
    pub(super) fn prepare_recheck(&mut self, comparable: NodeSet, blocks: Range<u64>) -> bool {
        if self.suspects.is_lost() {
            // No copy has known the ranges either.
            self.suspects.add(comparable, vec![blocks]);
            self.is_recheck_due = true;
        }
        self.is_recheck_due || self.compared != comparable
    }

    pub(super) fn on_run_begun(&mut self, compared: NodeSet) {
        *self = Self { compared, suspects: std::mem::take(&mut self.suspects), ..Self::default() };
    }

    pub(super) fn add(&mut self, blocks: Range<u64>, digests: &[(NodeId, Bytes)]) {
        self.findings.add(blocks, digests);
    }

    pub(super) fn on_repaired(&mut self, finding: &Finding) {
        self.findings.remove(finding);
    }

    /// Takes the findings of a run that has reached its end. With `is_whole`, it has left out no suspect block.
    pub(super) fn on_run_done(&mut self, copies: NodeSet, is_whole: bool) {
        self.is_recheck_due |= !is_whole && self.suspects.exist();
        self.checked = if self.is_recheck_due { NodeSet::EMPTY } else { self.compared };
        if !self.is_recheck_due && ((self.suspects.copies() & copies) - self.checked).is_empty() {
            self.suspects.replace(self.compared, self.findings.ranges());
        } else {
            self.suspects.add(self.compared, self.findings.ranges());
        }
    }

    pub(super) fn on_run_stopped(&mut self) {
        self.suspects.add(self.compared, self.findings.ranges());
        self.checked = NodeSet::EMPTY;
    }

    /// Drops the findings of a stopped run, because their votes no longer hold.
    pub(super) fn drop_findings(&mut self) {
        (self.findings, self.is_recheck_due) = (Findings::default(), true);
    }

    /// Keeps only the suspects.
    pub(super) fn forget(&mut self) {
        self.on_run_stopped();
        (self.findings, self.compared) = (Findings::default(), NodeSet::EMPTY);
    }
}
