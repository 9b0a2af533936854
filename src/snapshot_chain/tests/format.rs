//! The stored bytes of a layer, and the decoders on arbitrary ones.

use std::sync::Arc;

use fastrand::Rng;
use shimai_checksums::Entry;

use super::memory::MemoryStore;
use super::node::Node;
use crate::format::{BLOCK, Run, decode_page, encode_page};
use crate::{Family, Form, Header, LayerBuilder, Store, decode_index};

/// A layer on an image of three blocks of ones. It changes one block, zeroes another, and grows by two blocks, one with data.
const STORED: &[u8] = include_bytes!("../../../tests/compat/fixtures/snapshot.layer");

fn image() -> Node {
    let mut node = Node::new(0, vec![1; 3], true);
    node.take().unwrap();
    node
}

fn new_data() -> Vec<u8> {
    [1, 7, 0, 0, 9].map(|byte| [byte; BLOCK]).concat()
}

#[test]
fn layer_is_written_as_in_the_fixture() {
    let node = image();
    let data = new_data();
    let store = &node.store;
    let entries = Vec::from_iter(data.chunks(BLOCK).map(|block| Entry::Sure(shimai_checksums::block_crc(block))));
    let mut builder = LayerBuilder::new(node.open(1).unwrap(), store.create_layer(2).unwrap(), 2, data.len() as u64);
    builder.add(0, &data, &entries).unwrap();
    builder.finish().unwrap();
    assert!(store.pool().file(Form::Partial.of(2)).bytes == STORED);
}

#[test]
fn stored_layer_is_read() {
    let store: MemoryStore = image().store;
    store.create_layer(2).unwrap().write(0, STORED).unwrap();
    store.rename(Form::Partial.of(2), Form::Layer.of(2)).unwrap();
    let chain = Family::new(Arc::new(store), Arc::default()).open(2, 5 * BLOCK as u64).unwrap();
    assert!(chain.read(0..chain.bytes()).unwrap() == new_data());
    let crcs = new_data().chunks(BLOCK).map(|block| Entry::Sure(shimai_checksums::block_crc(block))).collect();
    assert_eq!(chain.entries(0..5).unwrap(), (crcs, false));
}

#[test]
fn any_changed_bit_of_a_header_is_refused() {
    let mut block = STORED[..BLOCK].to_vec();
    assert_eq!(Header::decode(&block).unwrap().encode(), block);
    for index in (0..100).chain(BLOCK - 8..BLOCK) {
        block[index] ^= 1;
        assert_eq!(Header::decode(&block), None, "{index}");
        block[index] ^= 1;
    }
}

#[test]
fn pages_round_trip_and_changed_ones_stay_inside_the_file_and_the_page() {
    let header = Header { bytes: 1 << 30, file_bytes: 1 << 20, ..Header::decode(&STORED[..BLOCK]).unwrap() };
    for seed in 0..500 {
        let mut random = Rng::with_seed(seed);
        let mut runs = Vec::<Run>::new();
        for _ in 0..random.usize(0..6) {
            let start = runs.last().map_or(0, |last| last.blocks.end) + random.u64(0..600);
            let count = random.u64(1..9);
            let listed = if random.bool() { count as u32 } else { 1 };
            let entries =
                (0..listed).map(|crc| [Entry::Hint, Entry::Sure, Entry::Bad][random.usize(0..3)](crc)).collect();
            let offset = random.bool().then(|| random.u64(1..200) * BLOCK as u64);
            runs.push(Run { blocks: start..start + count, offset, entries });
        }
        let mut bytes = encode_page(0, &runs);
        assert_eq!(decode_page(&header, 0, &bytes), Some(runs));
        for _ in 0..bytes.len() {
            let index = random.usize(0..bytes.len());
            let old = std::mem::replace(&mut bytes[index], random.u8(..));
            decode_index(&header, &bytes[..index]);
            for run in decode_page(&header, 0, &bytes).unwrap_or_default() {
                let end = run.offset.map_or(0, |offset| offset + run.count() * BLOCK as u64);
                assert!(run.blocks.end <= 4096 && end <= header.file_bytes, "seed {seed}");
            }
            bytes[index] = old;
        }
    }
}
