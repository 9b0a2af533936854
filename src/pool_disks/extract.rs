//! Writes the data of a disk in a pool to a raw image. For a layer, that needs the files of its ancestors beside it.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shimai_engine::offline::DiskImage;
use shimai_model::units::BLOCK_BYTES;
use shimai_model::zeroes::is_zero;
use shimai_snapshot_chain::Family;

use super::{ScanError, directory, lvm, scan};

/// The number of blocks that are checked at once, and read at once.
const STEP_BLOCKS: u64 = 8192;
const PIECE_BLOCKS: u64 = 256;

/// Why an image is missing, incomplete or damaged.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error("{path} is not a disk of a pool; `shimai pool scan DIRECTORY` lists their paths")]
    NoDisk { path: PathBuf },
    #[error(
        "{path} has no description and no metadata, so the size of its data is unknown; the disk itself begins with a raw image"
    )]
    NoSize { path: PathBuf },
    #[error(
        "cannot read {path}: {source}; a layer needs the older files of its volume beside it, and logical volumes must be active"
    )]
    Open { path: PathBuf, source: io::Error },
    #[error("cannot create {output}: {source}")]
    Create { output: PathBuf, source: io::Error },
    #[error("cannot copy {path} to {output}, which is incomplete: {source}")]
    Copy { path: PathBuf, output: PathBuf, source: io::Error },
    #[error(
        "{output} has zeroes in place of damaged blocks: {blocks}, the first at byte {offset}; try the disk of another node"
    )]
    Damaged { output: PathBuf, blocks: u64, offset: u64 },
    #[error(
        "{output} has zeroes in place of blocks that are damaged or have lost their checksums: {blocks}, the first at byte {offset}; try the disk of another node, or add --force to copy the latter unchecked"
    )]
    LostChecksums { output: PathBuf, blocks: u64, offset: u64 },
}

/// Writes the disk at `path` to the new file `output`, checked against its checksums. Returns its size, and whether it has
/// any. A block whose checksum is lost counts as damaged, unless `is_forced`.
pub fn extract(path: &Path, output: &Path, is_forced: bool) -> Result<(u64, bool), ExtractError> {
    let mut image = open(path)?;
    let created = File::options().write(true).create_new(true).mode(0o600).open(output);
    let file = created.map_err(|source| ExtractError::Create { output: output.to_owned(), source })?;
    let output = output.to_owned();
    let count = image.blocks();
    match copy(&mut image, &file, is_forced) {
        Ok(None) => Ok((image.chain().bytes(), image.has_table())),
        Ok(Some((blocks, offset))) if !is_forced && image.has_lost_entries(0..count).unwrap_or(false) => {
            Err(ExtractError::LostChecksums { output, blocks, offset })
        }
        Ok(Some((blocks, offset))) => Err(ExtractError::Damaged { output, blocks, offset }),
        Err(source) => Err(ExtractError::Copy { path: path.to_owned(), output, source }),
    }
}

fn open(path: &Path) -> Result<DiskImage, ExtractError> {
    let no_disk = || ExtractError::NoDisk { path: path.to_owned() };
    let unreadable = |source| ExtractError::Open { path: path.to_owned(), source };
    let pool = std::path::absolute(path).map_err(unreadable)?.parent().ok_or_else(no_disk)?.to_owned();
    let disk = scan(&pool)?.into_iter().find(|disk| disk.path.file_name() == path.file_name()).ok_or_else(no_disk)?;
    let name = path.file_name().and_then(|name| name.to_str()).ok_or_else(no_disk)?;
    let (prefix, name_of): (_, fn(&str, _) -> _) = match directory::parse_file_name(name) {
        Some((prefix, _)) => (prefix.to_owned(), directory::file_name),
        None => (lvm::parse_volume_name(name).ok_or_else(no_disk)?.0.to_owned(), lvm::volume_name),
    };
    let family = Family::of_paths(move |name| pool.join(name_of(&prefix, name)));
    let size = family.header(disk.id.0).map_err(unreadable)?.map(|header| header.bytes).or(disk.size());
    let size = size.ok_or_else(|| ExtractError::NoSize { path: path.to_owned() })?;
    family.open(disk.id.0, size).map(DiskImage::new).map_err(unreadable)
}

/// Returns the number of damaged blocks and the offset of the first, if there are any.
fn copy(image: &mut DiskImage, file: &File, is_forced: bool) -> io::Result<Option<(u64, u64)>> {
    let bytes = image.chain().bytes();
    let blocks = image.blocks();
    let mut damage = None;
    for first in (0..blocks).step_by(STEP_BLOCKS as usize) {
        let step = first..blocks.min(first + STEP_BLOCKS);
        let found = if is_forced { image.check(step.clone()) } else { image.unreadable(step.clone()) };
        let damaged = Vec::from_iter(found?.iter().map(|it| it.block));
        if let Some(block) = damaged.first() {
            damage.get_or_insert((0, block * BLOCK_BYTES)).0 += damaged.len() as u64;
        }
        let mut at = step.start;
        while at < step.end {
            let next_damaged = damaged.get(damaged.partition_point(|block| *block < at)).copied();
            let end = next_damaged.unwrap_or(step.end).min(at + PIECE_BLOCKS);
            let range = image.chain().byte_range(&(at..end));
            if image.chain().holes(range.clone(), 1)?.first() != Some(&range) {
                let data = image.chain().read(range.clone())?;
                if !is_zero(&data) {
                    file.write_all_at(&data, range.start)?;
                }
            }
            at = end + u64::from(next_damaged == Some(end));
        }
    }
    if file.metadata()?.len() < bytes {
        file.write_all_at(&[0], bytes - 1)?;
    }
    file.sync_all().map(|()| damage)
}
