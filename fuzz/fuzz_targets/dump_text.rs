//! Fuzzes the metadata dump parser. A parsed dump must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::metadata::dump::{get_gi, parse, set_gi, show_gi, write};
use shimai::metadata::layout::{Layout, Placement};
use shimai::metadata::superblock::Superblock;

/// A device size that fits the metadata of any dump and keeps the bitmap small.
const DEVICE_BYTES: u64 = 64 << 20;

fuzz_target!(|input: &[u8]| {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let Ok(dump) = parse(text) else { return };
    let fields = &dump.superblock;
    let _ = (get_gi(fields, 0), show_gi(fields, 0));
    let mut other = fields.clone();
    let _ = set_gi(&mut other, 0, text.lines().next().unwrap_or_default());
    let layout = Layout::compute(fields.format, Placement::Internal, DEVICE_BYTES, fields.max_peers, fields.striping);
    let Ok(layout) = layout else { return };
    let superblock = dump.superblock_for(&layout);
    let is_clean = superblock.is_clean();
    let words = dump.bitmap_for(&layout);
    let slots: Vec<&[u64]> = words.iter().map(Vec::as_slice).collect();
    let mut printed = String::new();
    write(&superblock, &layout, &slots, &mut printed).expect("writing to a String cannot fail");
    match parse(&printed) {
        Ok(again) => {
            // drbdmeta 9.22 cannot parse `members`, so shimai reads that field but does not print it.
            let expected = Superblock { members: 0, ..superblock.clone() };
            assert_eq!(again.superblock_for(&layout), expected, "fields must round-trip");
            // Padding follows the volume's blocks, and drbdmeta does not print its last half word.
            let used = superblock.effective_size_sectors.div_ceil(8 * 64) as usize;
            let bits = |slots: &[Vec<u64>]| slots.iter().map(|slot| slot[..used].to_vec()).collect::<Vec<_>>();
            assert_eq!(bits(&again.bitmap_for(&layout)), bits(&words), "bits must round-trip");
        }
        Err(error) => assert!(!is_clean, "our own dump is refused: {error}\n{printed}"),
    }
});
