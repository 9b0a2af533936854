//! Fuzzes bitmap page decoding with any number and length of slots. The part of the page that fits must round-trip, and
//! the rest of the bitmap must not change.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::metadata::bitmap_page::{decode_page, encode_page, page_count};

/// The size of a bitmap page in bytes.
const PAGE: usize = 4096;
/// DRBD's maximum number of bitmap slots.
const SLOTS_MAX: usize = 32;
/// A fill pattern that reveals changes outside the decoded page.
const FILL: u64 = 0xA5A5_5A5A_A5A5_5A5A;

fuzz_target!(|input: &[u8]| {
    let Some((&[count, page, low, high], bytes)) = input.split_first_chunk::<4>() else { return };
    let count = usize::from(count) % (SLOTS_MAX + 1);
    let page = usize::from(page) % 8;
    let words = usize::from(u16::from_le_bytes([low, high])) % 4096;
    arbitrary_length(count, page, words, bytes);
    if let Some(whole) = bytes.first_chunk::<PAGE>() {
        whole_page(count.max(1), page, whole);
    }
});

/// Checks slots of differing lengths: re-encoding and decoding the page changes nothing, and other pages are untouched.
fn arbitrary_length(count: usize, page: usize, words: usize, bytes: &[u8]) {
    let mut slots: Vec<Vec<u64>> = (0..count).map(|slot| vec![FILL; words.saturating_sub(slot * 3)]).collect();
    decode_page(page, bytes, &mut slots);
    let first = encoded(&slots, page);
    let before = slots.clone();
    decode_page(page, &first, &mut slots);
    assert_eq!(slots, before, "writing and reading a page must change nothing");
    for other in (0..8).filter(|&other| other != page) {
        let untouched: Vec<Vec<u64>> = slots.iter().map(|slot| vec![FILL; slot.len()]).collect();
        assert_eq!(
            encoded(&slots, other),
            encoded(&untouched, other),
            "page {other} must not be affected by page {page}"
        );
    }
}

/// Checks that the whole page round-trips when the slots cover all of it.
fn whole_page(count: usize, page: usize, bytes: &[u8; PAGE]) {
    let mut slots = vec![vec![0; (page + 1) * PAGE / 8]; count];
    decode_page(page, bytes, &mut slots);
    assert_eq!(&encoded(&slots, page), bytes, "a page must round-trip");
    assert!(page_count(slots[0].len() as u64 * 64, count as u32) > page, "the page is part of the area");
}

fn encoded(slots: &[Vec<u64>], page: usize) -> [u8; PAGE] {
    let views: Vec<&[u64]> = slots.iter().map(Vec::as_slice).collect();
    let mut bytes = [0; PAGE];
    encode_page(&views, page, &mut bytes);
    bytes
}
