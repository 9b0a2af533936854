//! Lists the findings, with the contents that each copy has at the start of the first ones.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES};

use crate::index::VolumeIndex;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::rules::multi_copy::context::Context;
use crate::rules::multi_copy::locked_reads::{LockedRead, Purpose};
use crate::rules::multi_copy::state::MultiCopyState;
use crate::volume::Volume;
use crate::{DifferenceSample, Differences};

/// The number of ranges whose first block is read.
const SAMPLES_MAX: usize = 16;

/// The running or last inspection of one volume.
#[derive(Debug, Default)]
pub(in crate::rules::multi_copy) struct Samples {
    commands: Vec<CommandId>,
    reads_left: usize,
    /// By byte offset and node name.
    contents: BTreeMap<u64, BTreeMap<String, Bytes>>,
}

impl Samples {
    fn reply_if_done(&mut self, out: &mut Output) {
        if self.reads_left == 0 {
            self.commands.drain(..).for_each(|id| out.reply_to_command(id, Ok(())));
        }
    }
}

impl MultiCopyState {
    pub(crate) fn begin_inspection(&mut self, cx: &mut Context<'_>, id: CommandId, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        if state.samples.reads_left == 0 {
            state.samples.contents.clear();
            for range in state.verify.findings.ranges().iter().take(SAMPLES_MAX) {
                for node in state.verify.compared.iter() {
                    let block = range.start..range.start + 1;
                    self.locked_reads.begin(cx.ready, &mut cx.volumes[volume], volume, &block, Purpose::Sample(node));
                    state.samples.reads_left += 1;
                }
            }
        }
        state.samples.commands.push(id);
        state.samples.reply_if_done(cx.out);
    }

    pub(in crate::rules::multi_copy) fn on_sample_read(
        &mut self,
        out: &mut Output,
        read: LockedRead,
        node: NodeId,
        data: Option<Bytes>,
    ) {
        let name = self.list_names(NodeSet::of(node));
        let samples = &mut self.volumes[read.volume].samples;
        if let Some(data) = data {
            samples.contents.entry(read.range.start.byte()).or_default().insert(name, data);
        }
        samples.reads_left -= 1;
        samples.reply_if_done(out);
    }

    /// The findings, with at most `ranges_max` ranges. Only the Primary has them.
    pub(crate) fn differences(&self, local: &Volume, volume: VolumeIndex, ranges_max: usize) -> Option<Differences> {
        let state = self.period.as_ref().map(|_| &self.volumes[volume])?;
        let ranges = state.verify.findings.ranges();
        let in_bytes = |blocks: &Range<u64>| {
            blocks.start * BLOCK_BYTES..(blocks.end * BLOCK_BYTES).min(local.device_sectors * SECTOR_BYTES)
        };
        Some(Differences {
            bytes: ranges.iter().map(|blocks| (blocks.end - blocks.start) * BLOCK_BYTES).sum(),
            ranges: ranges.iter().take(ranges_max).map(in_bytes).collect(),
            samples: state
                .samples
                .contents
                .iter()
                .map(|(start, copies)| DifferenceSample::of_copies(*start, copies))
                .collect(),
            peer_was_primary: false,
        })
    }
}
