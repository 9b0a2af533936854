//! Reads the header and the index of one layer, each from whichever copy is intact.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use crate::error::ChainError;
use crate::file::is_medium_error;
use crate::format::{BLOCK, Directory, Header, Run, Twin, decode_directory, decode_page};
use crate::store::{Disk, Name};

pub(crate) struct Layer {
    pub(crate) name: Name,
    path: PathBuf,
    pub(crate) header: Header,
    directory: Option<Directory>,
}

impl Layer {
    pub(crate) fn open(disk: &mut dyn Disk, name: Name, path: PathBuf) -> io::Result<Self> {
        let size = disk.size()?;
        if size < 2 * BLOCK_BYTES {
            return Err(ChainError::Truncated(path).into());
        }
        let header = match read_header(disk, 0) {
            Ok(Some(header)) => header,
            first => match read_header(disk, size - BLOCK_BYTES)? {
                Some(header) => header,
                // A disk that fails a read may return, so that is no loss.
                None => return first.and(Err(ChainError::IndexLost(path).into())),
            },
        };
        if header.id != name.id {
            return Err(ChainError::Foreign(path).into());
        }
        if size < header.file_bytes {
            return Err(ChainError::Truncated(path).into());
        }
        Ok(Self { name, path, header, directory: None })
    }

    /// The directory, if [`Self::load_directory`] has read it.
    pub(crate) const fn directory(&self) -> Option<&Directory> {
        self.directory.as_ref()
    }

    pub(crate) fn load_directory(&mut self, disk: &mut dyn Disk) -> io::Result<&Directory> {
        let bytes = self.read_either(disk, self.header.directory)?;
        let directory = decode_directory(&self.header, &bytes).ok_or_else(|| self.lost())?;
        Ok(self.directory.insert(directory))
    }

    /// The pages that cover some of `blocks`, which must not be empty. The directory must be loaded.
    pub(crate) fn pages_within(&self, blocks: &Range<u64>) -> &[(u64, Twin)] {
        let directory = self.directory.as_deref().unwrap_or_default();
        let start = directory.partition_point(|(page, _)| *page < self.header.page_of(blocks.start));
        &directory[start..directory.partition_point(|(page, _)| *page <= self.header.page_of(blocks.end - 1))]
    }

    pub(crate) fn read_page(&self, disk: &mut dyn Disk, (page, twin): (u64, Twin)) -> io::Result<Vec<Run>> {
        decode_page(&self.header, page, &self.read_either(disk, twin)?).ok_or_else(|| self.lost())
    }

    /// Fails unless each page can be read.
    pub(crate) fn check_index(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        self.load_directory(disk)?.clone().into_iter().try_for_each(|page| self.read_page(disk, page).map(drop))
    }

    /// Rewrites each damaged copy of the header or the index from the other one. Returns whether there was any.
    pub(crate) fn mend(&mut self, disk: &mut dyn Disk) -> io::Result<bool> {
        let size = disk.size()?;
        disk.drop_cache(0..size)?;
        let mut writes = Vec::new();
        for offset in [0, size - BLOCK_BYTES] {
            if !read_header(disk, offset).is_ok_and(|found| found == Some(self.header)) {
                writes.push((offset, self.header.encode()));
            }
        }
        let mut twins = Vec::from_iter(self.load_directory(disk)?.iter().map(|(_, twin)| *twin));
        twins.push(self.header.directory);
        // Pages share blocks, and only a write of a whole block replaces a bad sector.
        for shared in twins.chunk_by(|_, next| !next.offsets[0].is_multiple_of(BLOCK_BYTES)) {
            for copy in 0..2 {
                let copies = shared.iter().map(|twin| read_copy(disk, *twin, copy)).collect::<io::Result<Vec<_>>>()?;
                if copies.contains(&None) {
                    let intact = shared.iter().map(|twin| self.read_either(disk, *twin));
                    let mut bytes = intact.collect::<io::Result<Vec<_>>>()?.concat();
                    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
                    writes.push((shared[0].offsets[copy], bytes));
                }
            }
        }
        writes.iter().try_for_each(|(offset, bytes)| disk.write(*offset, bytes))?;
        if writes.is_empty() { Ok(false) } else { disk.flush().map(|()| true) }
    }

    fn read_either(&self, disk: &mut dyn Disk, twin: Twin) -> io::Result<Vec<u8>> {
        for copy in 0..if Mutant::SecondIndexIsIgnored.active() { 1 } else { 2 } {
            if let Some(bytes) = read_copy(disk, twin, copy)? {
                return Ok(bytes);
            }
        }
        // A disk that fails every read may return, so that is no loss.
        let size = disk.size()?;
        read_header(disk, 0).or_else(|_| read_header(disk, size.saturating_sub(BLOCK_BYTES)))?;
        Err(self.lost())
    }

    fn lost(&self) -> io::Error {
        ChainError::IndexLost(self.path.clone()).into()
    }
}

fn read_header(disk: &mut dyn Disk, offset: u64) -> io::Result<Option<Header>> {
    let mut block = vec![0; BLOCK];
    read_around_bad_sectors(disk, offset, &mut block).map(|()| Header::decode(&block))
}

/// Returns `None` if this copy is damaged or has a bad sector.
fn read_copy(disk: &mut dyn Disk, twin: Twin, copy: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; twin.bytes as usize];
    match read_around_bad_sectors(disk, twin.offsets[copy], &mut bytes) {
        Ok(()) => Ok((crc32c::crc32c(&bytes) == twin.crc).then_some(bytes)),
        Err(error) if is_medium_error(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a range, and repeats that for each block after an error of the medium.
pub(crate) fn read_around_bad_sectors(disk: &mut dyn Disk, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
    match disk.read(offset, bytes) {
        Err(error) if is_medium_error(&error) => {}
        result => return result,
    }
    while !bytes.is_empty() {
        let (first, rest) = bytes.split_at_mut(bytes.len().min((BLOCK_BYTES - offset % BLOCK_BYTES) as usize));
        disk.read_alone(offset, first)?;
        offset += first.len() as u64;
        bytes = rest;
    }
    Ok(())
}
