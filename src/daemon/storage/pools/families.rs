//! Gives `snapshot_chain` the files of a volume's snapshots in a pool.
//!
//! The catalog has the path of a part's image, also while the part is a layer. So every reader of a part comes here.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use shimai_cluster::catalog::{Disk, DiskId, PoolUsage};
use shimai_io::block_file::{BlockFile, Mode};
use shimai_io::buffer::BufferPool;
use shimai_model::destruction::Permit;
use shimai_snapshot_chain::{self as chain, Access, Chain, Family, FamilyState, Form, Name, Need, PlainFile, Store};

use super::{Backend, MIB, PoolError, PoolStorage, check_room, failed, on_backend};

/// The most that a layer in a directory writes before it measures the pool again.
const DIRECTORY_STEP_MAX: u64 = 64 * MIB;

/// The least by which the logical volume of a layer grows. It also grows by a quarter, because each step holds up writes.
const VOLUME_STEP_MIN: u64 = 4 * MIB;

/// The state of each family, by the path that its image with the id 0 would have.
static STATES: Mutex<BTreeMap<PathBuf, Arc<FamilyState>>> = Mutex::new(BTreeMap::new());

/// Which space a new file may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It takes only the free space.
    Snapshot,
    /// It may also take half of a directory's reserve, because it frees more when it ends.
    Merge,
}

impl PoolStorage {
    /// Whether snapshots that cannot share the blocks of their volume are stored as layers. An LVM thin pool has none.
    pub(crate) fn may_have_layers(&self) -> bool {
        self.is_directory() || self.kinds.get(&self.name).is_some_and(|kind| !kind.is_thin())
    }

    /// The snapshots in the pool of `disk` that have the same volume's name in their own.
    pub(crate) fn family(&self, disk: &Disk) -> Result<Family, PoolError> {
        self.family_for(disk, Purpose::Snapshot)
    }

    pub(super) fn family_for(&self, disk: &Disk, purpose: Purpose) -> Result<Family, PoolError> {
        let files = self.files_of(disk, purpose)?;
        let mut states = STATES.lock();
        states.retain(|_, state| Arc::strong_count(state) > 1 || !state.is_blank());
        let state = Arc::clone(states.entry(files.path(Form::Image.of(0))).or_default());
        Ok(Family::new(Arc::new(files), state))
    }

    fn files_of(&self, disk: &Disk, purpose: Purpose) -> Result<PoolFiles, PoolError> {
        let pool = Self { name: disk.pool.clone().unwrap_or_default(), ..self.clone() };
        pool.backend()?;
        Ok(PoolFiles { pool: Arc::new(pool), disk: disk.clone(), purpose })
    }

    /// Opens a part with `bytes` of data, which may be in any pool or adopted.
    pub(crate) fn open_part(&self, disk: &Disk, bytes: u64) -> io::Result<Chain> {
        match disk.pool {
            Some(_) => self.family(disk).map_err(io::Error::other)?.open(disk.id.0, bytes),
            None => Chain::of_image(Path::new(&disk.path), bytes),
        }
    }

    /// Builds a part as a layer, and returns the path of its image. If the finished disk exists, it stays unchanged.
    ///
    /// `write` gets the partial file, and makes it durable. A failed build frees that file if it can.
    pub(crate) fn build_layer<E: From<PoolError>>(
        &self,
        disk: &Disk,
        write: &mut dyn FnMut(Box<dyn chain::Disk>) -> Result<(), E>,
    ) -> Result<String, E> {
        let backend = self.backend_owning(disk)?;
        if !self.exists(disk)? {
            let files = self.files_of(disk, Purpose::Snapshot)?;
            on_backend!(&backend, pool => {
                pool.remove_partial(disk)?;
                let built = files.new_layer(disk).map_err(E::from).and_then(|file| write(Box::new(file)));
                // If this removal fails too, the disk's tombstone repeats it.
                built.inspect_err(|_| drop(pool.remove_partial(disk)))?;
                pool.rename((disk, Form::Partial), (disk, Form::Layer))?;
            });
        }
        Ok(on_backend!(&backend, pool => pool.finished_path(disk))?)
    }

    /// Whether a finished disk exists. A layer also needs its index and its ancestors, unless it is an inactive logical volume.
    ///
    /// `layers` keeps the results for the next call.
    pub(crate) fn is_whole(
        &self,
        disk: &Disk,
        bytes: u64,
        layers: &mut BTreeMap<u64, bool>,
    ) -> Result<bool, PoolError> {
        let path = self.files_of(disk, Purpose::Snapshot)?.path(Form::Layer.of(disk.id.0));
        let family = self.family(disk)?;
        if !shimai_io::files::exists(&path)? {
            return family.with_stable_names(|| self.exists(disk));
        }
        let is_whole = family.is_whole(disk.id.0, bytes, layers).map_err(from_chain("read", &path))?;
        // A pool that is no longer mounted has lost nothing.
        Ok(is_whole || self.exists(disk).map(|_| false)?)
    }

    /// Fails with [`PoolError::NoRoomToMerge`] if the removal of a part would have to wait for room.
    pub(crate) fn check_room_to_remove(&self, disk: &Disk, need: &dyn Fn(DiskId) -> Need) -> Result<(), PoolError> {
        if !self.may_have_layers() {
            return Ok(());
        }
        let checked = self.family_for(disk, Purpose::Merge)?.check_room_to_release(disk.id.0, &|id| need(DiskId(id)));
        checked.map_err(|error| PoolError::of_merge(disk, error))
    }

    /// The space that the own file of a finished part takes.
    pub(crate) fn stored_bytes(&self, disk: &Disk) -> Result<Option<u64>, PoolError> {
        Ok(on_backend!(self.backend_owning(disk)?, pool => pool.stored_bytes(disk)?))
    }
}

/// Returns the pool's own error inside one of `snapshot_chain`, or else adds the action and the path.
pub(crate) fn from_chain(action: &'static str, path: &Path) -> impl Fn(io::Error) -> PoolError {
    move |error| error.downcast().unwrap_or_else(failed(action, path))
}

#[derive(Clone)]
struct PoolFiles {
    pool: Arc<PoolStorage>,
    /// Any disk of the family.
    disk: Disk,
    purpose: Purpose,
}

impl PoolFiles {
    fn backend(&self) -> Backend<'_> {
        self.pool.backend().expect("`files_of` has found the pool")
    }

    fn disk(&self, id: u64) -> Disk {
        let mut disk = self.disk.clone();
        disk.id = DiskId(id);
        disk
    }

    fn room(&self) -> Result<(PoolUsage, u64), PoolError> {
        let usage = self.pool.usage()?;
        let free = usage.bulk_room().unwrap_or(usage.free);
        Ok(match self.backend() {
            Backend::Directory(pool) if self.purpose == Purpose::Merge => {
                (usage, free.max(pool.unpromised_bytes()? / 2))
            }
            _ => (usage, free),
        })
    }

    fn new_layer(&self, disk: &Disk) -> Result<GrowingLayer, PoolError> {
        let (path, room) = match self.backend() {
            Backend::Directory(pool) => (pool.create_sparse(disk, 0)?, 0),
            Backend::Lvm(pool) => (pool.create_unzeroed(disk, VOLUME_STEP_MIN)?, VOLUME_STEP_MIN),
        };
        // Direct I/O, because a held write must not wait for the kernel to throttle dirty pages.
        let file = BlockFile::open(&path, Mode { direct: true, ..Mode::default() });
        let file = file.map_err(|error| failed("open", &path)(io::Error::other(error)))?;
        let mut layer =
            GrowingLayer { files: self.clone(), disk: disk.clone(), file, buffers: BufferPool::new(), room };
        layer.make_room(MIB)?;
        Ok(layer)
    }
}

impl Store for PoolFiles {
    fn path(&self, name: Name) -> PathBuf {
        on_backend!(self.backend(), pool => pool.path_of(&self.disk(name.id), name.form))
    }

    fn names(&self) -> io::Result<Vec<Name>> {
        on_backend!(self.backend(), pool => pool.names_beside(&self.disk)).map_err(io::Error::other)
    }

    fn open(&self, name: Name, access: Access) -> io::Result<Option<Box<dyn chain::Disk>>> {
        PlainFile::find(&self.path(name), access)
    }

    fn activate(&self, id: u64) -> io::Result<()> {
        match self.backend() {
            Backend::Lvm(pool) => pool.activate_all_forms(&self.disk(id)).map(drop).map_err(io::Error::other),
            Backend::Directory(_) => Ok(()),
        }
    }

    fn create_image(&self, id: u64, bytes: u64) -> io::Result<Box<dyn chain::Disk>> {
        let disk = self.disk(id);
        let bytes = bytes.next_multiple_of(MIB);
        let path = match self.backend() {
            Backend::Directory(pool) => pool.create_sparse(&disk, bytes),
            Backend::Lvm(pool) => pool.create_unzeroed(&disk, bytes),
        };
        Ok(Box::new(PlainFile::open(&path.map_err(io::Error::other)?, Access::Write)?))
    }

    fn create_layer(&self, id: u64) -> io::Result<Box<dyn chain::Disk>> {
        Ok(Box::new(self.new_layer(&self.disk(id)).map_err(io::Error::other)?))
    }

    fn check_room(&self, new_bytes: u64, overwritten_bytes: u64) -> io::Result<()> {
        let (usage, free) = self.room().map_err(io::Error::other)?;
        // With reflinks, a clone may share what is overwritten.
        let needed = new_bytes + if usage.has_fast_snapshots { overwritten_bytes } else { 0 };
        check_room(&self.pool.name, free, needed).map_err(io::Error::other)
    }

    fn rename(&self, from: Name, to: Name) -> io::Result<()> {
        let [old, new] = [from, to].map(|name| self.disk(name.id));
        on_backend!(self.backend(), pool => pool.rename((&old, from.form), (&new, to.form))).map_err(io::Error::other)
    }

    fn remove(&self, permit: &Permit<Name>) -> io::Result<()> {
        on_backend!(self.backend(), pool => pool.remove_form(&self.disk(permit.target().id), permit))
            .map_err(io::Error::other)
    }
}

/// The partial file of a layer, which takes its space as it is written.
struct GrowingLayer {
    files: PoolFiles,
    disk: Disk,
    file: BlockFile,
    buffers: BufferPool,
    /// The size up to which the pool is known to have room.
    room: u64,
}

impl GrowingLayer {
    fn make_room(&mut self, end: u64) -> Result<(), PoolError> {
        if end <= self.room {
            return Ok(());
        }
        let needed = end - self.room;
        let (_, free) = self.files.room()?;
        check_room(&self.files.pool.name, free, needed).map_err(|error| match self.files.purpose {
            // Nobody knows how much the rest needs, and the failure frees what was written.
            Purpose::Snapshot => {
                PoolError::NoRoomForLayer { pool: self.files.pool.name.clone(), room: self.room + free }
            }
            Purpose::Merge => error,
        })?;
        match self.files.backend() {
            // Other writers share the free space.
            Backend::Directory(_) => self.room += needed.max(DIRECTORY_STEP_MAX.min(free / 4)),
            Backend::Lvm(pool) => {
                let step = needed.max(VOLUME_STEP_MIN.max(self.room / 4).min(free));
                pool.extend_partial(&self.disk, self.room + step)?;
                self.room = self
                    .file
                    .measure_size()
                    .map_err(|error| failed("read", self.file.path())(io::Error::other(error)))?;
            }
        }
        Ok(())
    }
}

impl chain::Disk for GrowingLayer {
    fn size(&mut self) -> io::Result<u64> {
        self.file.measure_size().map_err(io::Error::other)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let mut buffer = self.buffers.take(bytes.len());
        self.file.read_at(&mut buffer, offset).map(|()| bytes.copy_from_slice(&buffer)).map_err(io::Error::other)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.make_room(offset + bytes.len() as u64).map_err(io::Error::other)?;
        self.file.write_at(&self.buffers.copy_of(bytes), offset).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.sync().map_err(io::Error::other)
    }
}
