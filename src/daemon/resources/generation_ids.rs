//! Reads a disk's generation identifiers from its on-disk metadata, which are the values that would apply after a
//! crash.
//!
//! The resource's thread owns the metadata of an attached disk. Reading it concurrently is safe, because the superblock
//! is written as a single block. The read runs on a blocking thread, so that a hung disk does not delay other requests.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use shimai_config::Volume;
use shimai_control::{Request, Response, Verb};
use shimai_engine::offline::peer_entry;
use shimai_io::buffer::{AlignedBuffer, BufferPool};
use shimai_io::task::spawn_blocking;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::dump::{get_gi, show_gi};
use shimai_metadata::layout::{Format, Placement, superblock_offset};
use shimai_metadata::superblock::{Superblock, UnverifiedSuperblock};

use super::node::Node;
use super::running::volumes;
use crate::host::error::{ReadError, RequestError};
use crate::host::reply_sink::ReplySink;
use crate::settings::{backing_paths, placement};

/// Handles `show-gi` and `get-gi`.
pub(crate) async fn show(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.all()?,
    };
    for name in names {
        let resource = match node.find(&name) {
            Some(running) => running.resource(),
            None => node.resolve(&node.config_for(&name)?, &name)?,
        };
        let peer = resource.peers.first().map_or(0, |peer| peer.node_id.index());
        for volume in volumes(&resource, request.volume)?.into_iter().filter_map(|index| resource.volumes.get(index)) {
            out.set_waiting_for(format!("the metadata of {name}/{} to be read", volume.number));
            let superblock = read(volume).await?;
            let peer = if superblock.format == Format::V08 { 0 } else { peer_entry(&superblock, peer) };
            let text = match request.verb {
                Verb::GetGi => get_gi(&superblock, peer),
                _ => show_gi(&superblock, peer).trim_end().to_owned(),
            };
            out.send(Response::Text(text)).await;
        }
    }
    Ok(())
}

/// Reads and validates a volume's superblock. If the caller stops waiting, the reading thread remains until the disk
/// responds.
pub(crate) async fn read(volume: &Volume) -> Result<Superblock, ReadError> {
    let paths = backing_paths(volume).ok_or(ReadError::NoDisk)?;
    let path = paths.metadata.unwrap_or(paths.data);
    let placement = placement(&volume.meta);
    let joined = spawn_blocking(move || read_superblock(path, placement)).await;
    joined.unwrap_or(Err(ReadError::Interrupted))
}

fn read_superblock(path: PathBuf, placement: Placement) -> Result<Superblock, ReadError> {
    let (block, bytes) = match read_block(&path, placement) {
        Ok(Some(read)) => read,
        Ok(None) => return Err(ReadError::TooSmall { path }),
        Err(source) => return Err(ReadError::Unreadable { path, source }),
    };
    let validated = UnverifiedSuperblock::decode(&block).and_then(|unverified| unverified.judge(placement, bytes));
    validated.map(|(superblock, _)| superblock).map_err(|reason| ReadError::Unusable { path, reason })
}

/// Reads the block at the superblock's offset, and returns it with the size of the disk. Returns `None` if the disk is
/// too small.
fn read_block(path: &Path, placement: Placement) -> io::Result<Option<(AlignedBuffer, u64)>> {
    let mut file = open(path)?;
    let bytes = file.seek(SeekFrom::End(0))?;
    let Some(at) = superblock_offset(placement, bytes) else { return Ok(None) };
    let mut block = BufferPool::with_limit(0).take(METADATA_BLOCK_BYTES);
    file.read_exact_at(&mut block, at)?;
    Ok(Some((block, bytes)))
}

/// Opens the device non-exclusively. Uses `O_DIRECT` where possible, to match how the resource's thread writes.
fn open(path: &Path) -> io::Result<File> {
    let direct = File::options().read(true).custom_flags(OFlag::O_DIRECT.bits()).open(path);
    direct.or_else(|_| File::open(path))
}
