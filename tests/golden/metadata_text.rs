//! Turns metadata into the dump text and the bitmap pages that the tests compare.

use shimai::metadata::bitmap_page::encode_page;
use shimai::metadata::dump;
use shimai::metadata::layout::Layout;
use shimai::metadata::superblock::Superblock;

pub(crate) const BLOCK: usize = 4096;

pub(crate) fn print(superblock: &Superblock, layout: &Layout, words: &[Vec<u64>]) -> String {
    let mut text = String::new();
    dump::write(superblock, layout, &views(words), &mut text).expect("writing to a String cannot fail");
    text
}

fn views(words: &[Vec<u64>]) -> Vec<&[u64]> {
    words.iter().map(Vec::as_slice).collect()
}

pub(crate) fn bitmap_pages(words: &[Vec<u64>], bytes: usize) -> Vec<u8> {
    let mut pages = vec![0; bytes];
    for (number, page) in pages.as_chunks_mut::<BLOCK>().0.iter_mut().enumerate() {
        encode_page(&views(words), number, page);
    }
    pages
}

pub(crate) fn without_comments(text: &str) -> String {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#') && !line.is_empty())
        .map(|line| format!("{line}\n"))
        .collect()
}
