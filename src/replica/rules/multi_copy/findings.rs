//! The blocks in which a verify has found the copies to differ, and the vote that decides which copies are right.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use shimai_model::ids::NodeId;
use shimai_model::units::BLOCK_BYTES;

use super::suspects::joined;
use crate::node_set::NodeSet;

/// The part of a block's SHA-256 that is compared.
pub(super) const DIGEST_BYTES: usize = 16;

/// Most blocks of a sparse volume have this digest.
const DIGEST_OF_ZEROES: [u8; DIGEST_BYTES] = 0xad7f_acb2_586f_c6e9_66c0_04d7_d1d1_6b02_u128.to_be_bytes();

/// The most runs that are kept, which take about 2 MiB. A copy with more differences needs a full resync.
const RUNS_MAX: usize = 65536;

/// The digests of the blocks of `data`, one after the other.
pub(super) fn digests_of(data: &[u8]) -> Bytes {
    static ZEROES: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];
    let digest = |block: &[u8]| if *block == ZEROES { DIGEST_OF_ZEROES } else { digest_of(block) };
    data.chunks(BLOCK_BYTES as usize).flat_map(digest).collect()
}

fn digest_of(block: &[u8]) -> [u8; DIGEST_BYTES] {
    let whole: [u8; 32] = Sha256::digest(block).into();
    std::array::from_fn(|index| whole[index])
}

/// Adjacent blocks with the same result of the vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) blocks: Range<u64>,
    /// The copies that agree and are more than half. Empty if there is no majority.
    pub(super) majority: NodeSet,
}

/// The findings of a verify, by first block. None is longer than the range that was compared at once.
#[derive(Debug, Default)]
pub(super) struct Findings(BTreeMap<u64, Finding>);

impl Findings {
    /// Compares each node's digests of these blocks, and adds the differences.
    pub(super) fn add(&mut self, blocks: Range<u64>, digests: &[(NodeId, Bytes)]) {
        let mut found: Vec<Finding> = Vec::new();
        for (index, block) in blocks.enumerate() {
            let digest_of = |all: &Bytes| all.slice(index * DIGEST_BYTES..(index + 1) * DIGEST_BYTES);
            let agreeing = |with: &Bytes| -> NodeSet {
                digests.iter().filter(|(_, all)| digest_of(all) == digest_of(with)).map(|(node, _)| *node).collect()
            };
            let majority = digests
                .iter()
                .map(|(_, all)| agreeing(all))
                .find(|nodes| 2 * nodes.len() > digests.len())
                .unwrap_or_default();
            match found.last_mut() {
                _ if majority.len() == digests.len() => {}
                Some(last) if (last.blocks.end, last.majority) == (block, majority) => last.blocks.end += 1,
                _ => found.push(Finding { blocks: block..block + 1, majority }),
            }
        }
        self.0.extend(found.into_iter().map(|finding| (finding.blocks.start, finding)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= RUNS_MAX
    }

    /// The first finding at or after block `from`.
    pub(super) fn next(&self, from: u64) -> Option<&Finding> {
        self.0.range(from..).map(|(_, finding)| finding).next()
    }

    /// The blocks of all findings.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        joined(self.0.values().map(|finding| finding.blocks.clone()).collect(), 0)
    }

    /// The first finding with a majority, at or after block `from`.
    pub(super) fn next_decided(&self, from: u64) -> Option<&Finding> {
        self.0.range(from..).map(|(_, finding)| finding).find(|finding| !finding.majority.is_empty())
    }

    pub(super) fn remove(&mut self, finding: &Finding) {
        self.0.remove(&finding.blocks.start);
    }

    /// The number of blocks in which a compared node differs from the majority.
    pub(super) fn outvoted_blocks(&self, node: NodeId) -> u64 {
        self.count_blocks(|majority| !majority.is_empty() && !majority.contains(node))
    }

    pub(super) fn undecided_blocks(&self) -> u64 {
        self.count_blocks(NodeSet::is_empty)
    }

    fn count_blocks(&self, is_counted: impl Fn(NodeSet) -> bool) -> u64 {
        self.0.values().filter(|it| is_counted(it.majority)).map(|it| it.blocks.end - it.blocks.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings if node `n` has the `n`th text, with one block per letter from block 10 on.
    fn compare(contents: &[&str]) -> Findings {
        let digests =
            |text: &str| digests_of(&text.bytes().flat_map(|byte| [byte; BLOCK_BYTES as usize]).collect::<Vec<_>>());
        let all: Vec<_> = NodeSet(u32::MAX).iter().zip(contents.iter().map(|text| digests(text))).collect();
        let mut findings = Findings::default();
        findings.add(10..10 + contents[0].len() as u64, &all);
        findings
    }

    #[test]
    fn block_of_zeroes_has_its_computed_digest() {
        let zeroes = [0; BLOCK_BYTES as usize];
        assert_eq!(digests_of(&zeroes)[..], digest_of(&zeroes));
    }

    #[test]
    fn more_than_half_of_the_copies_outvote_the_others() {
        let findings = compare(&["axxaaa", "aaaayb", "aaaaac"]);
        let finding = |blocks, majority| Finding { blocks, majority: NodeSet(majority) };
        let expected = [finding(11..13, 0b110), finding(14..15, 0b101), finding(15..16, 0)];
        assert_eq!(findings.0.values().cloned().collect::<Vec<_>>(), expected);
        assert_eq!(NodeSet(0b111).iter().map(|node| findings.outvoted_blocks(node)).collect::<Vec<_>>(), [2, 1, 0]);
        assert_eq!(findings.next_decided(15), None);
    }

    #[test]
    fn half_of_the_copies_decide_nothing() {
        assert_eq!(compare(&["ab", "aa"]).undecided_blocks(), 1);
        assert_eq!(compare(&["a", "a", "b", "b"]).undecided_blocks(), 1);
        assert!(compare(&["ab", "ab", "ab"]).is_empty());
    }
}
