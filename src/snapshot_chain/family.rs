//! All files of one volume in one pool: which depend on which, and what must happen before one is removed.
//!
//! Invariant: a file is released only when no snapshot that is still needed reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use shimai_model::destruction::{Proof, Reading, permit};
use shimai_model::mutants::Mutant;

use crate::chain::Chain;
use crate::chain::view::find;
use crate::error::ChainError;
use crate::file::KnownPaths;
use crate::format::Header;
use crate::layer::Layer;
use crate::merge::Merge;
use crate::store::{Form, Name, Store};

/// What all users of a family in one process share.
#[derive(Debug, Default)]
pub struct FamilyState {
    /// Readers share this lock. Each change of names or of an image's table takes it alone, and adds one.
    version: RwLock<u64>,
    /// Held during a whole release.
    merging: Mutex<()>,
    /// The layers whose index was found readable, each with the checksum of its directory.
    checked: Mutex<BTreeSet<(u64, u32)>>,
}

impl FamilyState {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, u64> {
        self.version.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, u64> {
        self.version.write()
    }

    fn checked(&self) -> MutexGuard<'_, BTreeSet<(u64, u32)>> {
        self.checked.lock()
    }

    /// Has [`Family::is_whole`] read each index again.
    pub(crate) fn doubt_indexes(&self) {
        self.checked().clear();
    }

    /// Whether a new state would serve as well.
    pub fn is_blank(&self) -> bool {
        self.checked().is_empty()
    }
}

/// Whether a snapshot must stay readable. Its ancestors have at least the same need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// It is deleted.
    Discarded,
    /// It will probably be deleted soon, so nothing is merged into it.
    Pending,
    Wanted,
}

/// The result of [`Family::release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The caller may remove the snapshot's files.
    Free,
    /// Another snapshot must be removed first.
    Waiting,
}

/// The snapshots of one volume in one pool.
#[derive(Clone)]
pub struct Family {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) state: Arc<FamilyState>,
}

/// The parents of the layers.
#[derive(Default)]
struct Survey {
    parents: BTreeMap<u64, u64>,
    /// The layers whose parents are unknown, each with the cause.
    unreadable: BTreeMap<u64, io::Error>,
}

impl Survey {
    fn children(&self, id: u64) -> impl Iterator<Item = u64> {
        self.parents.iter().filter(move |(_, parent)| **parent == id).map(|(child, _)| *child)
    }

    /// The greatest need of a snapshot and its descendants.
    fn need(&self, id: u64, need: &dyn Fn(u64) -> Need) -> Need {
        let mut found = BTreeSet::from([id]);
        let mut unvisited = vec![id];
        while let Some(parent) = unvisited.pop() {
            unvisited.extend(self.children(parent).filter(|child| found.insert(*child)));
        }
        found.into_iter().map(need).max().unwrap_or(Need::Discarded)
    }

    fn wanted_children(&self, id: u64, need: &dyn Fn(u64) -> Need) -> Vec<u64> {
        self.children(id).filter(|child| self.need(*child, need) == Need::Wanted).collect()
    }

    fn has_child(&self, id: u64, with: Need, need: &dyn Fn(u64) -> Need) -> bool {
        self.children(id).any(|child| self.need(child, need) == with)
    }
}

impl Family {
    /// Every `Family` of the same files must get the same `state`.
    pub fn new(store: Arc<dyn Store>, state: Arc<FamilyState>) -> Self {
        Self { store, state }
    }

    /// The files at the paths that `path_of` returns, for a reader beside which no merge runs.
    pub fn of_paths(path_of: impl Fn(Name) -> PathBuf + Send + Sync + 'static) -> Self {
        Self::new(Arc::new(KnownPaths(Box::new(path_of))), Arc::default())
    }

    /// Runs `work` while no merge renames a file.
    pub fn with_stable_names<T>(&self, work: impl FnOnce() -> T) -> T {
        let _version = self.state.read();
        work()
    }

    /// Opens the snapshot whose disk has this id, and which has `bytes`.
    pub fn open(&self, id: u64, bytes: u64) -> io::Result<Chain> {
        Chain::open(self.clone(), id, bytes)
    }

    /// The header of a snapshot's layer. `None` for an image.
    pub fn header(&self, id: u64) -> io::Result<Option<Header>> {
        self.with_stable_names(|| self.read_header(id))
    }

    fn read_header(&self, id: u64) -> io::Result<Option<Header>> {
        let (name, mut disk) = find(&*self.store, id, true)?;
        if !name.form.is_layer() {
            return Ok(None);
        }
        disk.avoid_readahead()?;
        Layer::open(&mut *disk, name, self.store.path(name)).map(|layer| Some(layer.header))
    }

    /// The parent of each layer whose header can be read.
    pub fn parents(&self) -> io::Result<BTreeMap<u64, u64>> {
        Ok(self.survey(&self.store.names()?).parents)
    }

    /// Whether all files of a snapshot exist, and their indexes can be read. It reads each index only until that has succeeded.
    ///
    /// `known` keeps the results for the next call.
    pub fn is_whole(&self, id: u64, bytes: u64, known: &mut BTreeMap<u64, bool>) -> io::Result<bool> {
        let _version = self.state.read();
        let mut visited = Vec::new();
        let is_whole = match self.check_files(id, bytes, known, &mut visited) {
            Err(error) if ChainError::is_loss(&error) => false,
            result => result?,
        };
        known.extend(visited.into_iter().map(|id| (id, is_whole)));
        Ok(is_whole)
    }

    fn check_files(
        &self,
        mut id: u64,
        mut bytes: u64,
        known: &BTreeMap<u64, bool>,
        visited: &mut Vec<u64>,
    ) -> io::Result<bool> {
        while !visited.contains(&id) {
            if let Some(is_whole) = known.get(&id) {
                return Ok(*is_whole);
            }
            let (name, mut disk) = find(&*self.store, id, !visited.is_empty())?;
            if !name.form.is_layer() {
                return Ok(disk.size()? >= bytes);
            }
            visited.push(id);
            disk.avoid_readahead()?;
            let mut layer = Layer::open(&mut *disk, name, self.store.path(name))?;
            let key = (id, layer.header.directory.crc);
            if layer.header.bytes != bytes {
                return Ok(false);
            }
            if !self.state.checked().contains(&key) {
                layer.check_index(&mut *disk)?;
                self.state.checked().insert(key);
            }
            (id, bytes) = (layer.header.parent, layer.header.parent_bytes);
        }
        Ok(false)
    }

    fn survey(&self, names: &[Name]) -> Survey {
        let _version = self.state.read();
        let mut survey = Survey::default();
        for name in names.iter().filter(|name| name.form.is_layer()) {
            match self.read_header(name.id) {
                Ok(header) => survey.parents.extend(header.map(|header| (name.id, header.parent))),
                Err(error) if matches!(ChainError::inside(&error), Some(ChainError::Missing(_))) => {}
                Err(error) => _ = survey.unreadable.insert(name.id, error),
            }
        }
        survey
    }

    /// Whether [`Self::release`] would wait for a descendant. It changes nothing.
    pub fn must_wait(&self, id: u64, need: &dyn Fn(u64) -> Need) -> io::Result<bool> {
        Ok(self.survey(&self.store.names()?).has_child(id, Need::Pending, need))
    }

    /// Gives the children of a deleted snapshot the blocks that they read from it. It can be repeated after any failure.
    ///
    /// No layer may be built on the snapshot meanwhile. `need` is asked again during a merge, which ends once it is useless.
    pub fn release(&self, id: u64, need: &dyn Fn(u64) -> Need) -> io::Result<Release> {
        if self.is_unrelated(id)? {
            return Ok(Release::Free);
        }
        let Some(_turn) = self.state.merging.try_lock() else { return Ok(Release::Waiting) };
        self.settle()?;
        let result = self.merge_into_children(id, need).and_then(|release| {
            self.state.checked().retain(|(layer, _)| *layer != id);
            self.finish_abandoned_folds(id, need)?;
            Ok(release)
        });
        match result {
            Err(error) if matches!(ChainError::inside(&error), Some(ChainError::Cancelled)) => Ok(Release::Waiting),
            result => result,
        }
    }

    /// Whether no merge can concern a disk, so that its removal need not wait for one.
    fn is_unrelated(&self, id: u64) -> io::Result<bool> {
        let names = self.store.names()?;
        let is_plain = |name: &Name| matches!(name.form, Form::Image | Form::Partial);
        if names.iter().all(is_plain) {
            return Ok(true);
        }
        // After a crash at the end of a merge, the former child is an image, and only `settle` removes its layer.
        let is_replaced = |name: &Name| name.form.is_layer() && names.contains(&Form::Image.of(name.id));
        if !names.contains(&Form::Image.of(id))
            || names.iter().any(is_replaced)
            || names.iter().any(|it| it.form == Form::Folding || it.id == id && !is_plain(it))
        {
            return Ok(false);
        }
        let survey = self.survey(&names);
        Ok(survey.unreadable.is_empty() && survey.children(id).next().is_none())
    }

    fn merge_into_children(&self, id: u64, need: &dyn Fn(u64) -> Need) -> io::Result<Release> {
        let names = self.store.names()?;
        let mut survey = self.survey(&names);
        // Such a layer may be a child.
        let unknown = survey.unreadable.keys().copied().find(|it| *it != id && survey.need(*it, need) == Need::Wanted);
        if let Some(error) = unknown.and_then(|it| survey.unreadable.remove(&it))
            && !Mutant::UnreadableLayerHasNoParent.active()
        {
            return Err(error);
        }
        let wanted = survey.wanted_children(id, need);
        let is_layer = names.iter().any(|name| name.id == id && name.form.is_layer());
        // A fold would change what a discarded sibling reads, which an import could bring back.
        let has_sibling = !is_layer && !wanted.is_empty() && survey.has_child(id, Need::Discarded, need);
        if survey.has_child(id, Need::Pending, need) || has_sibling {
            return Ok(Release::Waiting);
        }
        for (index, child) in wanted.iter().enumerate() {
            let is_wanted = || survey.need(*child, need) == Need::Wanted;
            let merge = self.open_merge(*child, &is_wanted)?;
            let merged = merge.run(&merge.way(index + 1 == wanted.len())?);
            drop(merge);
            // After a failure, this frees the partial file.
            merged.and(self.settle())?;
        }
        Ok(Release::Free)
    }

    fn open_merge<'a>(&'a self, child: u64, is_wanted: &'a dyn Fn() -> bool) -> io::Result<Merge<'a>> {
        let header = self.header(child)?.ok_or(ChainError::Cancelled)?;
        Ok(Merge { family: self, child: self.open(child, header.bytes)?, header, is_wanted })
    }

    /// Fails if the pool has no room for one of the merges that [`Self::release`] would make. It changes nothing.
    pub fn check_room_to_release(&self, id: u64, need: &dyn Fn(u64) -> Need) -> io::Result<()> {
        let survey = self.survey(&self.store.names()?);
        let wanted = survey.wanted_children(id, need);
        let version = *self.state.read();
        let checked = wanted.iter().enumerate().try_for_each(|(index, child)| {
            let merge = self.open_merge(*child, &|| true)?;
            merge.check_room(&merge.way(index + 1 == wanted.len())?)
        });
        // A merge that has begun has taken a part of its room.
        let is_new_file = |name: &Name| matches!(name.form, Form::Partial | Form::Merged) && wanted.contains(&name.id);
        let has_begun = self.store.names()?.iter().any(is_new_file) || version != *self.state.read();
        if has_begun { Ok(()) } else { checked }
    }

    /// Ends the folds that no deletion would repeat, because the catalog has changed since: after an import or a rebuild.
    fn finish_abandoned_folds(&self, released: u64, need: &dyn Fn(u64) -> Need) -> io::Result<()> {
        let names = self.store.names()?;
        for name in
            names.iter().filter(|it| it.form == Form::Folding && it.id != released && need(it.id) == Need::Wanted)
        {
            let others = |id| if id == released { Need::Discarded } else { need(id) };
            if self.merge_into_children(name.id, &others).is_ok_and(|release| release == Release::Free) {
                self.remove_replaced(*name)?;
            }
        }
        Ok(())
    }

    /// Leaves each snapshot one file. A merge ends with that, and may have been interrupted.
    fn settle(&self) -> io::Result<()> {
        let mut forms = BTreeMap::<u64, BTreeSet<Form>>::new();
        self.store.names()?.into_iter().for_each(|name| _ = forms.entry(name.id).or_default().insert(name.form));
        for (id, mut forms) in forms {
            let first = forms.pop_first().expect("each id has a file");
            forms.into_iter().try_for_each(|form| self.remove_replaced(form.of(id)))?;
            if first == Form::Merged {
                self.rename(first.of(id), Form::Layer.of(id))?;
            }
        }
        Ok(())
    }

    /// Removes a file that is unfinished, or whose blocks a merge has stored elsewhere and read back.
    fn remove_replaced(&self, name: Name) -> io::Result<()> {
        let proof = Proof::Successor { reading: Reading::Intact, is_as_new: true };
        self.store.remove(&permit(name, proof).expect("an intact successor permits it"))
    }

    /// Renames a file, and has all readers look their files up again.
    pub(crate) fn rename(&self, from: Name, to: Name) -> io::Result<()> {
        self.change(|| self.store.rename(from, to))
    }

    /// Runs `work` while no reader does, and has all readers look their files up again.
    pub(crate) fn change<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut version = self.state.write();
        *version += 1;
        work()
    }
}
