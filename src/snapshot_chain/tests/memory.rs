//! A pool in memory. A power cut keeps any subset of the sectors that were written since a file's last flush.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;
use shimai_model::destruction::Permit;
use shimai_model::zeroes::is_zero;

use crate::format::BLOCK;
use crate::{Access, Disk, Form, Name, Store};

const SECTOR: usize = 512;

/// What a new logical volume holds.
const STALE: u8 = 0xEE;

#[derive(Default)]
pub(super) struct File {
    pub(super) bytes: Vec<u8>,
    /// The durable contents of the blocks that were written since the last flush.
    unflushed: BTreeMap<usize, Vec<u8>>,
    /// The blocks that fail each read until they are written.
    pub(super) bad_blocks: BTreeSet<usize>,
}

#[derive(Default)]
pub(super) struct Pool {
    pub(super) names: BTreeMap<Name, usize>,
    /// By inode number.
    files: BTreeMap<usize, File>,
    inodes: usize,
    /// Whether the files are logical volumes: without holes, and with stale data behind what was written.
    pub(super) is_lvm: bool,
    /// The number of changes after which the power fails.
    pub(super) cut_after: Option<u32>,
    pub(super) is_off: bool,
    /// The number of calls after which one fails with `EIO`.
    pub(super) fail_after: Option<u32>,
    pub(super) is_full: bool,
    /// Whether writes are acknowledged and dropped.
    pub(super) loses_writes: bool,
    pub(super) hole_searches: u32,
    pub(super) bytes_read: u64,
    pub(super) bytes_written: u64,
}

fn counts_down(counter: &mut Option<u32>) -> bool {
    let is_due = *counter == Some(0);
    *counter = counter.and_then(|left| left.checked_sub(1));
    is_due
}

impl Pool {
    fn begin_call(&mut self) -> io::Result<()> {
        if self.is_off {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if counts_down(&mut self.fail_after) { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }

    fn begin_change(&mut self) -> io::Result<()> {
        self.is_off |= counts_down(&mut self.cut_after);
        self.begin_call()
    }

    pub(super) fn file(&mut self, name: Name) -> &mut File {
        self.files.get_mut(&self.names[&name]).unwrap()
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.files.values().flat_map(|file| file.bytes.chunks(BLOCK)).filter(|it| !is_zero(it)).count() * BLOCK
    }

    pub(super) fn delete(&mut self, name: Name) {
        self.names.remove(&name).into_iter().for_each(|inode| _ = self.files.remove(&inode));
    }

    pub(super) fn restart(&mut self, random: &mut Rng) {
        (self.is_off, self.cut_after, self.fail_after) = (false, None, None);
        for file in self.files.values_mut() {
            for (block, durable) in std::mem::take(&mut file.unflushed) {
                let sectors = file.bytes[block * BLOCK..].chunks_mut(SECTOR).zip(durable.chunks(SECTOR));
                sectors.filter(|_| random.bool()).for_each(|(sector, old)| sector[..old.len()].copy_from_slice(old));
            }
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct MemoryStore(Arc<Mutex<Pool>>);

impl MemoryStore {
    pub(super) fn pool(&self) -> MutexGuard<'_, Pool> {
        self.0.lock().unwrap()
    }

    fn create(&self, id: u64, bytes: usize) -> io::Result<Box<dyn Disk>> {
        let mut pool = self.pool();
        pool.begin_change()?;
        let bytes = if pool.is_lvm { vec![STALE; bytes + 2 * BLOCK] } else { vec![0; bytes] };
        pool.inodes += 1;
        let inode = pool.inodes;
        pool.files.insert(inode, File { bytes, ..File::default() });
        assert!(pool.names.insert(Form::Partial.of(id), inode).is_none(), "a partial file of {id} is left");
        Ok(Box::new(MemoryDisk { store: self.clone(), inode, access: Access::Write }))
    }
}

impl Store for MemoryStore {
    fn path(&self, name: Name) -> PathBuf {
        format!("{}.{:?}", name.id, name.form).into()
    }

    fn names(&self) -> io::Result<Vec<Name>> {
        let mut pool = self.pool();
        pool.begin_call().map(|()| pool.names.keys().copied().collect())
    }

    fn open(&self, name: Name, access: Access) -> io::Result<Option<Box<dyn Disk>>> {
        let mut pool = self.pool();
        pool.begin_call()?;
        Ok(pool.names.get(&name).map(|inode| Box::new(MemoryDisk { store: self.clone(), inode: *inode, access }) as _))
    }

    fn activate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn create_image(&self, id: u64, bytes: u64) -> io::Result<Box<dyn Disk>> {
        self.create(id, (bytes as usize).next_multiple_of(BLOCK))
    }

    fn create_layer(&self, id: u64) -> io::Result<Box<dyn Disk>> {
        self.create(id, 0)
    }

    fn check_room(&self, new_bytes: u64, _: u64) -> io::Result<()> {
        if self.pool().is_full && new_bytes > 0 { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn rename(&self, from: Name, to: Name) -> io::Result<()> {
        let mut pool = self.pool();
        pool.begin_change()?;
        let inode = pool.names.remove(&from).unwrap();
        assert!(pool.names.insert(to, inode).is_none(), "{to:?} was replaced");
        Ok(())
    }

    fn remove(&self, permit: &Permit<Name>) -> io::Result<()> {
        let mut pool = self.pool();
        pool.begin_change().map(|()| pool.delete(*permit.target()))
    }
}

struct MemoryDisk {
    store: MemoryStore,
    inode: usize,
    access: Access,
}

impl MemoryDisk {
    fn with_file<T>(&self, work: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
        let mut pool = self.store.pool();
        pool.begin_call()?;
        work(pool.files.get_mut(&self.inode).ok_or(ErrorKind::NotFound)?)
    }
}

impl Disk for MemoryDisk {
    fn size(&mut self) -> io::Result<u64> {
        self.with_file(|file| Ok(file.bytes.len() as u64))
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.store.pool().bytes_read += bytes.len() as u64;
        let range = offset as usize..offset as usize + bytes.len();
        self.with_file(|file| {
            if !range.is_empty()
                && file.bad_blocks.range(range.start / BLOCK..range.end.div_ceil(BLOCK)).next().is_some()
            {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            bytes.copy_from_slice(file.bytes.get(range).ok_or(ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        assert_eq!(self.access, Access::Write);
        let range = offset as usize..offset as usize + bytes.len();
        let mut pool = self.store.pool();
        pool.begin_change()?;
        pool.bytes_written += bytes.len() as u64;
        let Pool { is_lvm, is_full, loses_writes, .. } = *pool;
        let file = pool.files.get_mut(&self.inode).unwrap();
        if range.end > file.bytes.len() {
            if is_full {
                return Err(ErrorKind::StorageFull.into());
            }
            let (length, filler) = if is_lvm { (range.end.next_multiple_of(8 * BLOCK), STALE) } else { (range.end, 0) };
            file.bytes.resize(length, filler);
        }
        for block in (range.start / BLOCK..range.end.div_ceil(BLOCK)).filter(|_| !loses_writes) {
            file.unflushed.entry(block).or_insert_with(|| file.bytes[block * BLOCK..][..BLOCK].to_vec());
            file.bad_blocks.remove(&block);
        }
        if !loses_writes {
            file.bytes[range].copy_from_slice(bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.store.pool().begin_change()?;
        self.with_file(|file| {
            file.unflushed.clear();
            Ok(())
        })
    }

    fn next_hole(&mut self, offset: u64) -> Option<Range<u64>> {
        let mut pool = self.store.pool();
        pool.hole_searches += 1;
        let file = pool.files.get(&self.inode).filter(|_| !pool.is_lvm)?;
        let is_hole = |block: &usize| is_zero(&file.bytes[block * BLOCK..][..BLOCK]);
        let blocks = file.bytes.len() / BLOCK;
        let first = (offset as usize / BLOCK..blocks).find(is_hole)?;
        let end = (first..blocks).find(|block| !is_hole(block)).unwrap_or(blocks);
        Some(offset.max((first * BLOCK) as u64)..(end * BLOCK) as u64)
    }

    fn next_data(&mut self, offset: u64) -> u64 {
        self.next_hole(offset).filter(|hole| hole.start == offset).map_or(offset, |hole| hole.end)
    }
}
