//! Writes a layer in sequence. The order of the writes does not matter, because a partial file is discarded after a crash.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use shimai_checksums::Entry;
use shimai_model::units::BLOCK_BYTES;

use crate::format::{BLOCK, Directory, Header, Run, Twin, encode_directory, encode_page};
use crate::store::Disk;

/// The size from which collected blocks or pages are written.
const BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct LayerWriter {
    disk: Box<dyn Disk>,
    header: Header,
    /// The bytes that follow the first `written` of the file.
    buffer: Vec<u8>,
    written: u64,
    /// The runs of the pages that may get more, by page.
    open_pages: BTreeMap<u64, Vec<Run>>,
    /// The complete pages that are not stored yet, each after its number.
    encoded_pages: Vec<(u64, Vec<u8>)>,
    encoded_bytes: usize,
    directory: Directory,
}

impl LayerWriter {
    /// The writer fills in the header's `file_bytes` and `directory`.
    pub(crate) fn new(disk: Box<dyn Disk>, header: Header) -> Self {
        Self {
            disk,
            header,
            buffer: Vec::new(),
            written: BLOCK_BYTES,
            open_pages: BTreeMap::new(),
            encoded_pages: Vec::new(),
            encoded_bytes: 0,
            directory: Directory::new(),
        }
    }

    pub(crate) const fn header(&self) -> &Header {
        &self.header
    }

    /// Stores a block. Blocks may come in any order, but each only once.
    pub(crate) fn add(&mut self, block: u64, data: &[u8], entry: Entry) -> io::Result<()> {
        let offset = self.append(data)?;
        let runs = self.open_pages.entry(self.header.page_of(block)).or_default();
        let continues = |run: &&mut Run| {
            run.blocks.end == block && run.offset.is_some_and(|first| first + run.count() * BLOCK_BYTES == offset)
        };
        match runs.last_mut().filter(continues) {
            Some(run) => {
                run.blocks.end += 1;
                run.entries.push(entry);
            }
            None => runs.push(Run { blocks: block..block + 1, offset: Some(offset), entries: vec![entry] }),
        }
        Ok(())
    }

    /// Lists blocks of zeroes that all have the same entry.
    pub(crate) fn add_zeroes(&mut self, mut blocks: Range<u64>, entry: Entry) {
        while !blocks.is_empty() {
            let page = self.header.page_of(blocks.start);
            let end = blocks.end.min(self.header.blocks_of_page(page).end);
            let runs = self.open_pages.entry(page).or_default();
            let continues =
                |run: &&mut Run| run.blocks.end == blocks.start && run.offset.is_none() && run.entries == [entry];
            match runs.last_mut().filter(continues) {
                Some(run) => run.blocks.end = end,
                None => runs.push(Run { blocks: blocks.start..end, offset: None, entries: vec![entry] }),
            }
            blocks.start = end;
        }
    }

    /// Declares that no block below this one follows, which frees the memory of its pages.
    pub(crate) fn complete_below(&mut self, block: u64) -> io::Result<()> {
        while let Some(first) = self.open_pages.first_entry()
            && self.header.blocks_of_page(*first.key()).end <= block
        {
            let (page, mut runs) = first.remove_entry();
            runs.sort_by_key(|run| run.blocks.start);
            let encoded = encode_page(self.header.blocks_of_page(page).start, &runs);
            self.encoded_bytes += encoded.len();
            self.encoded_pages.push((page, encoded));
            if self.encoded_bytes >= BUFFER_BYTES {
                self.store_pages()?;
            }
        }
        Ok(())
    }

    /// Writes the index and the headers, and returns the disk. The caller flushes it.
    pub(crate) fn finish(mut self) -> io::Result<Box<dyn Disk>> {
        self.complete_below(u64::MAX)?;
        self.store_pages()?;
        self.header.directory = self.append_twice(&encode_directory(&self.directory))?;
        self.header.file_bytes = self.written + self.buffer.len() as u64 + BLOCK_BYTES;
        let header = self.header.encode();
        self.append(&header)?;
        self.write_buffer()?;
        let size = self.disk.size()?;
        if size > self.written {
            self.disk.write(size - BLOCK_BYTES, &header)?;
        }
        self.disk.write(0, &header)?;
        Ok(self.disk)
    }

    fn store_pages(&mut self) -> io::Result<()> {
        let pages = std::mem::take(&mut self.encoded_pages);
        self.encoded_bytes = 0;
        let mut offsets =
            self.append_twice(&Vec::from_iter(pages.iter().flat_map(|(_, bytes)| bytes).copied()))?.offsets;
        for (page, bytes) in pages {
            self.directory.push((page, Twin { offsets, bytes: bytes.len() as u32, crc: crc32c::crc32c(&bytes) }));
            offsets = offsets.map(|offset| offset + bytes.len() as u64);
        }
        Ok(())
    }

    fn append_twice(&mut self, bytes: &[u8]) -> io::Result<Twin> {
        let offsets = [self.append(bytes)?, self.append(bytes)?];
        Ok(Twin { offsets, bytes: u32::try_from(bytes.len()).map_err(io::Error::other)?, crc: crc32c::crc32c(bytes) })
    }

    /// Appends bytes with zeroes up to the next block, and returns their offset.
    fn append(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let offset = self.written + self.buffer.len() as u64;
        self.buffer.extend_from_slice(bytes);
        self.buffer.extend_from_slice(&[0; BLOCK][..bytes.len().next_multiple_of(BLOCK) - bytes.len()]);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(offset)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.disk.write(self.written, &self.buffer)?;
            self.written += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }
}
