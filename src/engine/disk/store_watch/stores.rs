//! The single checks of a volume's stores.

use std::fs;
use std::os::unix::fs::MetadataExt;

use shimai_control::split_brain::size;
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::UnverifiedSuperblock;
use shimai_replica::store::{Damage, StoreUse};

#[derive(Debug)]
pub(super) struct Stores {
    pub(super) data: BlockFile,
    pub(super) metadata: Option<BlockFile>,
}

impl Stores {
    pub(super) fn with_superblock(&self) -> &BlockFile {
        self.metadata.as_ref().unwrap_or(&self.data)
    }

    pub(super) fn truncation(&self, used: StoreUse, size_of: impl Fn(&BlockFile) -> Option<u64>) -> Option<Damage> {
        let check = |file: &BlockFile, needed: u64, metadata_is_intact| {
            let bytes = size_of(file).filter(|bytes| *bytes < needed)?;
            let path = file.path().display();
            let reason =
                format!("{path} was truncated while in use: it has {}, and needs {}", size(bytes), size(needed));
            Some(Damage { reason, metadata_is_intact })
        };
        let of_metadata = self.metadata.as_ref().and_then(|file| check(file, used.metadata_bytes, false));
        of_metadata.or_else(|| check(&self.data, used.data_bytes, self.metadata.is_some()))
    }

    /// Finds a file that was truncated and has its old size again, or lies below a loop device. Such a device keeps its
    /// size, and fails reads past the end of its file. Read errors of a regular file are left to the data path.
    pub(super) fn lost_superblock(&self, used: StoreUse) -> Option<Damage> {
        let file = self.with_superblock();
        let mut block = BufferPool::with_limit(0).take(METADATA_BLOCK_BYTES);
        let gone =
            format!("{} was truncated or overwritten while in use: its superblock is gone", file.path().display());
        let reason = match file.read_at(&mut block, used.superblock) {
            Ok(()) if !UnverifiedSuperblock::is_metadata(&block) => gone,
            Err(error) if file.is_block_device() => format!("{gone}: {error}"),
            _ => return None,
        };
        Some(Damage { reason, metadata_is_intact: false })
    }

    pub(super) fn path_warning(&self) -> Option<String> {
        std::iter::once(&self.data).chain(&self.metadata).filter(|file| !file.is_block_device()).find_map(|file| {
            let open = nix::sys::stat::fstat(file.descriptor()).ok()?;
            let path = file.path().display();
            match fs::metadata(file.path()) {
                Ok(named) if (named.dev(), named.ino()) == (open.st_dev, open.st_ino) => None,
                Ok(_) => Some(format!("{path} was replaced by another file while in use")),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    Some(format!("{path} was removed or renamed while in use"))
                }
                Err(_) => None,
            }
        })
    }
}
