//! Reads the type and the size of the file system on a disk whose data replaces that of its volume.
//!
//! Not here: what follows for the mounts (`cluster::catalog`).

use std::fs::File;
use std::os::unix::fs::FileExt;

use shimai_cluster::catalog::{self, Edit, FoundFileSystem};
use shimai_cluster::state::ClusterState;
use shimai_metadata::probe::{self, Extent};
use shimai_model::units::BLOCK_BYTES;

use super::reconciler::VolumeTask;
use super::{VolumeError, blocking};
use crate::storage::node::Node;

const XFS_MAGIC: &[u8] = b"XFSB";
const EXT_MAGIC: &[u8] = &[0x53, 0xEF];
const EXT_MAGIC_OFFSET: usize = 0x438;

/// Returns `None` if the first block of a disk has the superblock of neither ext4 nor XFS.
fn identify(block: &[u8]) -> Option<FoundFileSystem> {
    let Extent::Bytes(bytes) = probe::owner(block)?.extent else { return None };
    if block.starts_with(XFS_MAGIC) {
        return Some(FoundFileSystem::xfs(bytes));
    }
    block.get(EXT_MAGIC_OFFSET..)?.starts_with(EXT_MAGIC).then_some(FoundFileSystem::ext4(bytes))
}

pub(super) async fn read(path: String) -> Result<Option<FoundFileSystem>, VolumeError> {
    blocking(move || {
        let mut block = vec![0; BLOCK_BYTES as usize];
        match File::open(&path).and_then(|file| file.read_exact_at(&mut block, 0)) {
            Ok(()) => Ok(identify(&block)),
            Err(error) => Err(VolumeError::Find { path, error }),
        }
    })
    .await
}

/// Records the file system on a disk that this node has built for an operation.
pub(super) async fn record_built(task: &VolumeTask, operation: u64, found: FoundFileSystem) -> Result<(), VolumeError> {
    let record = |edit: &mut Edit<'_>| {
        catalog::record_built_file_system(edit, &task.name, operation, found);
        Ok(())
    };
    Ok(task.manager()?.update_catalog(record).await?)
}

/// Records the file system that this node serves after a forced grant or a rebuild. Its copy may have missed a grow or a reformat.
pub(super) async fn examine_kept_copy(task: &VolumeTask, state: &ClusterState) -> Result<(), VolumeError> {
    let node = task.node.name();
    let Some(copy) = catalog::unexamined_copy(state, node, &task.name) else { return Ok(()) };
    let found = read(copy.disk.path.clone()).await?;
    let record = |edit: &mut Edit<'_>| catalog::record_kept_file_system(edit, node, &task.name, &copy, found);
    Ok(task.manager()?.update_catalog(record).await?)
}

/// The type of the file system that a restore has written, if this node has a disk that shows it.
pub(crate) async fn restored_type(node: &Node, state: &ClusterState, name: &str) -> Option<&'static str> {
    let copy = state.catalog.volumes.get(name)?.copies.get(node.name())?;
    if !catalog::is_in_sync(state, name, node.name()) || !catalog::has_typed_mount(state, name) {
        return None;
    }
    match read(copy.disk.path.clone()).await {
        Ok(found) => found.map(|found| found.fs),
        // The other copies have the restored data, so the restore must not fail for this disk.
        Err(error) => {
            tracing::warn!(resource = name, "{error}");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(fields: &[(usize, &[u8])]) -> Vec<u8> {
        let mut block = vec![0; BLOCK_BYTES as usize];
        fields.iter().for_each(|(at, bytes)| block[*at..at + bytes.len()].copy_from_slice(bytes));
        block
    }

    #[test]
    fn only_the_superblocks_of_ext4_and_xfs_are_identified() {
        let xfs = block(&[(0, XFS_MAGIC), (4, &4096_u32.to_be_bytes()), (8, &256_u64.to_be_bytes())]);
        assert_eq!(identify(&xfs), Some(FoundFileSystem::xfs(1 << 20)));
        let mut ext4 = block(&[(0x404, &512_u32.to_le_bytes()), (0x418, &[2]), (EXT_MAGIC_OFFSET, EXT_MAGIC)]);
        assert_eq!(identify(&ext4), Some(FoundFileSystem::ext4(2 << 20)));
        ext4[..6].copy_from_slice(b"LUKS\xBA\xBE");
        assert_eq!(identify(&ext4), None);
        assert_eq!(identify(&block(&[])), None);
    }
}
