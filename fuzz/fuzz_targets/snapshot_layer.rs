//! Fuzzes the decoders of a layer's header and index. The runs of a page must be sorted, and inside the snapshot.
//!
//! The input is the fields of a header, whose CRC is repaired, and the bytes of a directory or a page.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai_snapshot_chain::{Header, decode_index};

fuzz_target!(|input: &[u8]| {
    let Some((fields, index)) = input.split_first_chunk::<88>() else { return };
    let mut block = fields.to_vec();
    block.resize(4092, 0);
    block.extend(crc32c::crc32c(&block).to_be_bytes());
    let Some(header) = Header::decode(&block) else { return };
    let (_, runs) = decode_index(&header, index);
    assert!(runs.iter().all(|run| !run.is_empty() && run.end <= header.bytes.div_ceil(4096)));
    assert!(runs.windows(2).all(|pair| pair[0].end <= pair[1].start));
});
