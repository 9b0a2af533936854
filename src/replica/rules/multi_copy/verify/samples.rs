//! Lists the findings, with the contents that each copy has at the start of the first ones.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES};

use super::context::Context;
use super::results::Results;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::rules::multi_copy::locked_reads::Purpose;
use crate::volume::Volume;
use crate::{DifferenceSample, Differences};

/// The number of ranges whose first block is read.
const SAMPLES_MAX: usize = 16;

/// The running or last inspection of one volume.
#[derive(Debug, Default)]
pub(super) struct Samples {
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

    pub(super) fn begin(&mut self, cx: &mut Context<'_>, id: CommandId, results: &Results) {
        if self.reads_left == 0 {
            self.contents.clear();
            for range in results.findings().ranges().iter().take(SAMPLES_MAX) {
                for node in results.compared().iter() {
                    cx.read(&(range.start..range.start + 1), Purpose::Sample(node));
                    self.reads_left += 1;
                }
            }
        }
        self.commands.push(id);
        self.reply_if_done(cx.out);
    }

    pub(super) fn on_read(&mut self, cx: &mut Context<'_>, offset: u64, node: NodeId, data: Option<Bytes>) {
        if let Some(data) = data {
            self.contents.entry(offset).or_default().insert(cx.names(NodeSet::of(node)), data);
        }
        self.reads_left -= 1;
        self.reply_if_done(cx.out);
    }

    pub(super) fn differences(&self, local: &Volume, results: &Results, ranges_max: usize) -> Differences {
        let ranges = results.findings().ranges();
        let in_bytes = |blocks: &Range<u64>| {
            blocks.start * BLOCK_BYTES..(blocks.end * BLOCK_BYTES).min(local.device_sectors * SECTOR_BYTES)
        };
        Differences {
            bytes: ranges.iter().map(|blocks| (blocks.end - blocks.start) * BLOCK_BYTES).sum(),
            ranges: ranges.iter().take(ranges_max).map(in_bytes).collect(),
            samples: self.contents.iter().map(|(start, copies)| DifferenceSample::of_copies(*start, copies)).collect(),
            peer_was_primary: false,
        }
    }
}
