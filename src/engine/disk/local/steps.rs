//! Translates a disk operation of the replica into the steps of a job.

use std::ops::Range;

use bytes::Bytes;
use shimai_checksums::OWN_DISK_OFFSET;
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_io::ring::Operation;
use shimai_replica::action::{Area, DiskOperation};

use super::partial_blocks::{self, Patch};
use crate::disk::backing::OpenStores;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Device {
    Data,
    /// The external metadata device, if the volume has one.
    Metadata,
    /// The `checksum-disk`, which the replica addresses from [`OWN_DISK_OFFSET`] on.
    Checksums,
}

impl Device {
    fn of(disk: &OpenStores, area: Area) -> Self {
        if area == Area::Metadata && disk.metadata.is_some() { Self::Metadata } else { Self::Data }
    }

    pub(super) fn file(self, disk: &OpenStores) -> &BlockFile {
        let own = match self {
            Self::Data => None,
            Self::Metadata => disk.metadata.as_ref(),
            Self::Checksums => disk.checksums.as_ref(),
        };
        own.unwrap_or(&disk.data)
    }
}

/// The steps of a job that have not started, in execution order.
#[derive(Debug, Default)]
pub(super) struct JobSteps {
    pub(super) syncs_before: [Option<Device>; 2],
    /// The last one comes first.
    pub(super) patches: Vec<Patch>,
    pub(super) transfer: Option<Operation>,
    /// Of a read that was widened to whole blocks, the part that was asked for.
    pub(super) wanted: Option<Range<usize>>,
    /// Whether a write has or had patches, which a durable `transfer` would not make durable.
    pub(super) is_patched: bool,
    pub(super) sync_after: Option<Device>,
}

/// Returns an operation's name, offset and length, for error messages.
pub(super) fn describe(operation: &DiskOperation) -> (&'static str, u64, u64) {
    match operation {
        DiskOperation::Read { offset, bytes, .. } => ("read", *offset, *bytes),
        DiskOperation::Write { offset, payload, .. } => ("write", *offset, payload.len() as u64),
        DiskOperation::Zero { offset, bytes, .. } => ("discard", *offset, *bytes),
        DiskOperation::Flush { .. } => ("flush", 0, 0),
    }
}

pub(super) fn area_of(operation: &DiskOperation) -> Area {
    use DiskOperation::{Flush, Read, Write, Zero};
    let (Read { area, .. } | Write { area, .. } | Zero { area, .. } | Flush { area }) = operation;
    *area
}

pub(super) fn plan_steps(disk: &OpenStores, mut operation: DiskOperation, pool: &BufferPool) -> JobSteps {
    use DiskOperation::{Flush, Read, Write, Zero};
    let device = match &mut operation {
        Read { offset, .. } | Write { offset, .. } if *offset >= OWN_DISK_OFFSET && disk.checksums.is_some() => {
            *offset -= OWN_DISK_OFFSET;
            Device::Checksums
        }
        other => Device::of(disk, area_of(other)),
    };
    let file = device.file(disk).descriptor().clone();
    let block_bytes = u64::from(device.file(disk).offset_alignment());
    let (_, offset, length) = describe(&operation);
    let bytes = offset..offset + length;
    let (whole, parts) = partial_blocks::split(&bytes, block_bytes);
    let within = |part: &Range<u64>| (part.start - offset) as usize..(part.end - offset) as usize;
    let patch = |part: Range<u64>, new: Bytes| Patch::new(file.clone(), block_bytes, part.start, new);
    match operation {
        Read { .. } => {
            let blocks = partial_blocks::widen(&bytes, block_bytes);
            let skipped = (offset - blocks.start) as usize;
            let wanted = (blocks != bytes).then(|| skipped..skipped + length as usize);
            let buffer = pool.take(usize::try_from(blocks.end - blocks.start).unwrap_or(usize::MAX));
            JobSteps {
                transfer: Some(Operation::ReadAt { file, offset: blocks.start, buffer }),
                wanted,
                ..JobSteps::default()
            }
        }
        Write { payload, preflush, fua, .. } => {
            let patches: Vec<_> = parts.map(|part| patch(part.clone(), payload.slice(within(&part)))).collect();
            let payload = if patches.is_empty() { payload } else { payload.slice(within(&whole)) };
            let transfer = (patches.is_empty() || !whole.is_empty()).then(|| {
                let pieces = aligned(payload, device.file(disk), pool).into();
                Operation::WriteAt { file, offset: whole.start, pieces, durable: false }
            });
            let syncs_before =
                [(preflush && device != Device::Data).then_some(Device::Data), preflush.then_some(device)];
            let is_patched = !patches.is_empty();
            JobSteps { syncs_before, patches, transfer, wanted: None, is_patched, sync_after: fua.then_some(device) }
        }
        Zero { unmap, fua, .. } => {
            let patches: Vec<_> = parts.map(|part| patch(part.clone(), vec![0; within(&part).len()].into())).collect();
            let offset = whole.start;
            let len = whole.end - whole.start;
            let zero = Operation::WriteZeroes { file, offset, len, may_unmap: unmap };
            let transfer = (patches.is_empty() || len > 0).then_some(zero);
            JobSteps { patches, transfer, sync_after: fua.then_some(device), ..JobSteps::default() }
        }
        Flush { .. } => JobSteps { sync_after: Some(device), ..JobSteps::default() },
    }
}

/// Returns the payload if its address meets the file's alignment, and otherwise an aligned copy.
fn aligned(payload: Bytes, file: &BlockFile, pool: &BufferPool) -> Bytes {
    if (payload.as_ptr() as usize).is_multiple_of(file.memory_alignment() as usize) {
        return payload;
    }
    pool.copy_of(&payload).freeze()
}
