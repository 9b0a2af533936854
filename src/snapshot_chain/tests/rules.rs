//! One test for each rule that random steps do not reach, and for the bytes that each step costs.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use shimai_checksums::{Entry, block_crc};
use shimai_model::units::BLOCK_BYTES;

use super::node::{Node, ROT, compare};
use crate::format::BLOCK;
use crate::{ChainError, Form, LayerBuilder, Need, Release, Store};

/// The header, the pages and the directory, each twice.
const INDEX_BLOCKS: usize = 6;

/// The image 1, and two layers that each change one block.
fn three_snapshots(has_checksums: bool) -> Node {
    let mut node = Node::new(0, vec![1; 256], has_checksums);
    node.take().unwrap();
    for block in [3, 100] {
        node.write(block, 5);
        node.take().unwrap();
    }
    node
}

fn is_whole(node: &Node, id: u64) -> bool {
    node.family.is_whole(id, node.listed[&id].bytes(), &mut BTreeMap::new()).unwrap()
}

/// The blocks that `work` reads and writes.
fn cost(node: &mut Node, work: impl FnOnce(&mut Node)) -> [u64; 2] {
    let counters = |node: &Node| {
        let pool = node.store.pool();
        [pool.bytes_read, pool.bytes_written]
    };
    let before = counters(node);
    work(node);
    let after = counters(node);
    [0, 1].map(|index| (after[index] - before[index]).div_ceil(BLOCK_BYTES))
}

#[test]
fn layer_stores_only_the_changed_blocks_also_without_tracking() {
    for (has_checksums, is_tracked) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut node = three_snapshots(has_checksums);
        // The second of these has the checksum of the old data, and the third has the old data.
        [(7, 5), (8, 2), (9, 1)].into_iter().for_each(|(block, value)| node.write(block, value));
        if !is_tracked {
            node.tracker.lose();
        }
        let [read, written] = cost(&mut node, |node| _ = node.take().unwrap());
        assert_eq!(written, 2 + INDEX_BLOCKS as u64);
        assert_eq!(node.store.pool().file(Form::Layer.of(4)).bytes.len(), (2 + INDEX_BLOCKS) * BLOCK);
        assert!(if is_tracked { read < 32 } else { read >= 250 }, "{read}");
        assert_eq!(
            cost(&mut node, |node| _ = node.take().unwrap())[1],
            2,
            "an unchanged volume needs only the headers"
        );
        node.assert_intact();
    }
}

#[test]
fn deleting_the_oldest_writes_only_its_child_and_frees_its_blocks() {
    let mut node = three_snapshots(true);
    let before = node.store.pool().stored_bytes();
    let [_, written] = cost(&mut node, |node| _ = node.delete_and_remove(1).unwrap());
    assert_eq!(written, 4, "the block, its page of the table, and the map twice");
    assert_eq!(node.forms(), [(2, Form::Image), (3, Form::Layer)]);
    assert_eq!(before - node.store.pool().stored_bytes(), (1 + INDEX_BLOCKS) * BLOCK);
    node.assert_intact();
}

#[test]
fn full_pool_delays_only_the_merges_that_need_room() {
    let mut node = three_snapshots(true);
    node.store.pool().is_full = true;
    assert_eq!(node.delete_and_remove(2).unwrap_err().kind(), ErrorKind::StorageFull);
    node.assert_intact();
    // The image takes the blocks of both layers, although one of them is deleted.
    assert_eq!(node.delete_and_remove(1).unwrap(), Release::Free);
    assert_eq!(node.remove_with(2, &|_| {}).unwrap(), Release::Free);
    assert_eq!(node.forms(), [(3, Form::Image)]);
    node.assert_intact();
}

#[test]
fn parent_waits_for_a_pending_descendant_and_is_merged_for_an_unknown_one() {
    let node = three_snapshots(true);
    let pending = |id| if id == 3 { Need::Pending } else { Need::Discarded };
    assert!(node.family.must_wait(1, &pending).unwrap() && !node.family.must_wait(3, &pending).unwrap());
    assert_eq!(node.family.release(1, &pending).unwrap(), Release::Waiting);
    node.assert_intact();
}

#[test]
fn nothing_is_removed_while_a_layer_that_may_be_a_child_is_unreadable() {
    let mut node = three_snapshots(true);
    node.store.pool().file(Form::Layer.of(3)).bad_blocks.extend(0..99);
    assert!(node.delete_and_remove(2).is_err());
    assert!(
        node.family.is_whole(3, node.listed[&3].bytes(), &mut BTreeMap::new()).is_err(),
        "a failed disk is no loss"
    );
    node.store.pool().file(Form::Layer.of(3)).bad_blocks.clear();
    node.assert_intact();
}

#[test]
fn unreadable_block_fails_a_merge_until_it_is_healed() {
    for deleted in [1, 2] {
        let mut node = three_snapshots(true);
        node.store.pool().file(Form::Layer.of(2)).bad_blocks.insert(1);
        let error = node.delete_and_remove(deleted).unwrap_err();
        assert!(matches!(ChainError::inside(&error), Some(ChainError::Unreadable { offset: 12_288, .. })), "{error}");
        let right = node.volume.block(3);
        assert_eq!(node.open(3).unwrap().overwrite(&[(3, right.to_vec(), block_crc(right))]).unwrap(), []);
        assert_eq!(node.remove_with(deleted, &|_| {}).unwrap(), Release::Free);
        node.assert_intact();
    }
}

#[test]
fn merge_keeps_its_source_if_the_disk_loses_the_writes() {
    for deleted in [1, 2] {
        let mut node = three_snapshots(false);
        node.store.pool().loses_writes = true;
        let error = node.delete_and_remove(deleted).unwrap_err();
        assert!(matches!(ChainError::inside(&error), Some(ChainError::NotStored { .. })), "{error}");
        node.assert_intact();
    }
}

#[test]
fn either_copy_of_the_index_is_enough_and_mends_the_other() {
    // The blocks of the first and of the second copies.
    for copy in [[0, 2, 4], [3, 5, 6]] {
        let node = three_snapshots(true);
        let intact = node.store.pool().file(Form::Layer.of(2)).bytes.clone();
        node.store.pool().file(Form::Layer.of(2)).bad_blocks.extend(copy);
        node.assert_intact();
        assert_eq!([(); 2].map(|()| node.open(2).unwrap().mend_index().unwrap()), [true, false]);
        let mut pool = node.store.pool();
        let file = pool.file(Form::Layer.of(2));
        assert!(file.bytes == intact && file.bad_blocks.is_empty());
    }
}

#[test]
fn lost_index_or_file_costs_the_snapshot_and_its_descendants() {
    let damages: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes[2 * BLOCK..4 * BLOCK].fill(0),
        |bytes| bytes[4 * BLOCK..6 * BLOCK].fill(0),
        |bytes| bytes.fill(0),
        |bytes| bytes.truncate(6 * BLOCK),
    ];
    for damage in damages {
        let node = three_snapshots(true);
        assert!(is_whole(&node, 3));
        damage(&mut node.store.pool().file(Form::Layer.of(2)).bytes);
        // A reader finds the loss of an index that was checked before.
        assert!(node.open(3).and_then(|chain| chain.read(0..chain.bytes())).is_err());
        assert_eq!([1, 2, 3].map(|id| is_whole(&node, id)), [true, false, false]);
    }
    let node = three_snapshots(true);
    node.store.pool().delete(Form::Image.of(1));
    assert_eq!([1, 2, 3].map(|id| is_whole(&node, id)), [false; 3]);
}

#[test]
fn interrupted_fold_hides_the_image_and_is_finished_by_any_later_removal() {
    let mut node = three_snapshots(false);
    node.store.pool().cut_after = Some(2);
    assert!(node.delete_and_remove(1).is_err());
    node.restart();
    assert_eq!(node.forms()[0], (1, Form::Folding));
    assert!(node.family.open(1, node.volume.bytes()).is_err());
    // An import knows nothing of the tombstone.
    node.tombstones.clear();
    node.delete_and_remove(3).unwrap();
    assert_eq!(node.forms(), [(2, Form::Image)]);
    node.assert_intact();
}

#[test]
fn block_of_an_ancestor_is_healed_only_to_the_checksum_that_it_has_there() {
    let node = three_snapshots(true);
    node.store.pool().file(Form::Image.of(1)).bytes[..ROT.len()].copy_from_slice(ROT);
    let chain = node.open(3).unwrap();
    let [right, other] =
        [0, 3].map(|block| (0, node.volume.block(block).to_vec(), block_crc(node.volume.block(block))));
    assert_eq!(chain.overwrite(&[other]).unwrap(), [0]);
    assert_eq!(compare(&node.open(1).unwrap(), &node.listed[&1]).unwrap().blocks, [0]);
    assert_eq!(chain.overwrite(&[right]).unwrap(), []);
    node.assert_intact();
}

#[test]
fn entries_are_carried_over_and_a_matching_hint_costs_no_block() {
    let node = three_snapshots(true);
    let data = node.volume.block(0).repeat(4);
    let crc = block_crc(node.volume.block(0));
    let mut builder =
        LayerBuilder::new(node.open(1).unwrap(), node.store.create_layer(9).unwrap(), 9, node.volume.bytes());
    builder.add(0, &data, &[Entry::Hint(crc), Entry::Hint(!crc), Entry::Unknown, Entry::Bad(7)]).unwrap();
    builder.add(4 * BLOCK_BYTES, &[0; BLOCK], &[Entry::Bad(crc)]).unwrap();
    builder.finish().unwrap();
    node.store.rename(Form::Partial.of(9), Form::Layer.of(9)).unwrap();
    let chain = node.family.open(9, node.volume.bytes()).unwrap();
    let expected = [Entry::Sure(crc), Entry::Hint(!crc), Entry::Unknown, Entry::Bad(7), Entry::Bad(crc)];
    assert_eq!(chain.entries(0..5).unwrap().0, expected);
    let (own, end) = chain.blocks_since(1, 0, 99).unwrap();
    assert_eq!((own.len(), own[0].clone(), end), (1, 1..5, 256));
    assert_eq!(chain.overwrite(&[(4, node.volume.block(0).to_vec(), crc)]).unwrap(), [], "bad zeroes have a place");
}

#[test]
fn scrub_can_skip_the_blocks_of_an_ancestor() {
    let chain = three_snapshots(true).open(3).unwrap();
    assert_eq!(chain.ancestors(), [2, 1]);
    assert_eq!(chain.blocks_since(1, 0, 9).unwrap(), (vec![3..4, 100..101], 256));
    assert_eq!([0, 4].map(|first| chain.blocks_since(1, first, 1).unwrap().1), [4, 101]);
    assert_eq!(chain.blocks_since(2, 0, 9).unwrap().0.len(), 1);
    assert_eq!(chain.blocks_since(77, 0, 9).unwrap().1, 9, "an ancestor that is gone excuses nothing");
}

#[test]
fn blocks_that_a_smaller_snapshot_has_cut_off_stay_zeroes_in_a_union() {
    let mut node = three_snapshots(true);
    for blocks in [16, 256] {
        node.volume.values.resize(blocks, 0);
        node.take().unwrap();
    }
    for id in [4, 3, 1, 2] {
        assert_eq!(node.delete_and_remove(id).unwrap(), Release::Free);
        node.assert_intact();
    }
    assert_eq!(node.forms(), [(5, Form::Image)]);
}

#[test]
fn image_without_holes_is_searched_once_however_many_pieces_a_layer_leaves() {
    let mut node = three_snapshots(true);
    (0..256).step_by(2).for_each(|block| node.write(block, 7));
    let id = node.take().unwrap();
    let chain = node.open(id).unwrap();
    let before = node.store.pool().hole_searches;
    assert_eq!(chain.holes(0..chain.bytes(), usize::MAX).unwrap(), []);
    assert_eq!(node.store.pool().hole_searches - before, 1);
}

#[test]
fn image_without_children_is_released_beside_a_running_merge() {
    let mut node = three_snapshots(true);
    let other = node.take_on(None).unwrap();
    node.delete(1);
    let results = std::cell::RefCell::new(Vec::new());
    let meanwhile = |node: &Node| {
        results.borrow_mut().push([other, 3].map(|id| node.family.release(id, &|_| Need::Discarded).unwrap()));
    };
    node.remove_with(1, &meanwhile).unwrap();
    assert_eq!(results.borrow()[0], [Release::Free, Release::Waiting]);
}
