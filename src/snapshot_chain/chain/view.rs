//! The files of one snapshot as they were at one time, and which of them has each block.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use shimai_checksums::Entry;
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use crate::error::ChainError;
use crate::format::Run;
use crate::image::{Image, RegionEntries};
use crate::layer::Layer;
use crate::store::{Access, Disk, Form, Name, Store};

/// The most spans that stay in memory. They take about 25 MiB.
const CACHED_SPANS_MAX: usize = 1 << 18;

/// A run, and the file that lists it.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// The index of the layer, from the newest. For the image it is the number of layers, and the run has no entries.
    pub(crate) depth: usize,
    pub(crate) run: Run,
}

/// The files that are open.
pub(crate) struct Files {
    store: Arc<dyn Store>,
    open: BTreeMap<Name, Box<dyn Disk>>,
    pub(super) avoids_readahead: bool,
}

impl Files {
    pub(crate) fn get(&mut self, name: Name) -> io::Result<&mut dyn Disk> {
        Ok(match self.open.entry(name) {
            MapEntry::Occupied(entry) => entry.into_mut().as_mut(),
            MapEntry::Vacant(entry) => {
                let mut disk = open_existing(&*self.store, name, Access::Read)?;
                if self.avoids_readahead {
                    disk.avoid_readahead()?;
                }
                entry.insert(disk).as_mut()
            }
        })
    }

    pub(super) fn close(&mut self) {
        self.open.clear();
    }
}

pub(crate) fn open_existing(store: &dyn Store, name: Name, access: Access) -> io::Result<Box<dyn Disk>> {
    Ok(store.open(name, access)?.ok_or_else(|| ChainError::Missing(store.path(name)))?)
}

/// Opens the file that counts for a snapshot. Only a parent may be an image that is being folded.
pub(crate) fn find(store: &dyn Store, id: u64, is_parent: bool) -> io::Result<(Name, Box<dyn Disk>)> {
    let count = if is_parent || Mutant::FoldingImageIsServed.active() { 4 } else { 3 };
    for is_repeated in [false, true] {
        if is_repeated {
            store.activate(id)?;
        }
        for name in Form::ALL[..count].iter().map(|form| form.of(id)) {
            if let Some(disk) = store.open(name, Access::Read)? {
                return Ok((name, disk));
            }
        }
    }
    Err(ChainError::Missing(store.path(Form::Image.of(id))).into())
}

pub(crate) struct View {
    /// The newest first.
    pub(crate) layers: Vec<Layer>,
    pub(crate) image: Image,
    pub(crate) files: Files,
    /// The spans within a page of the newest layer, by that page.
    windows: BTreeMap<u64, Vec<Span>>,
    cached_spans: usize,
    pub(super) cached_regions_max: usize,
}

impl View {
    pub(super) fn load(store: &Arc<dyn Store>, mut id: u64, mut bytes: u64) -> io::Result<Self> {
        let mut layers = Vec::<Layer>::new();
        loop {
            let (name, mut disk) = find(&**store, id, !layers.is_empty())?;
            let path = store.path(name);
            if !name.form.is_layer() {
                let image = Image::open(&mut *disk, name, path, bytes)?;
                let open = if layers.is_empty() { [(name, disk)].into() } else { BTreeMap::new() };
                let files = Files { store: Arc::clone(store), open, avoids_readahead: !layers.is_empty() };
                return Ok(Self {
                    layers,
                    image,
                    files,
                    windows: BTreeMap::new(),
                    cached_spans: 0,
                    cached_regions_max: 1,
                });
            }
            disk.avoid_readahead()?;
            let layer = Layer::open(&mut *disk, name, path.clone())?;
            if layer.header.bytes != bytes || layers.iter().any(|newer| newer.name.id == id) {
                return Err(ChainError::Foreign(path).into());
            }
            (id, bytes) = (layer.header.parent, layer.header.parent_bytes);
            layers.push(layer);
        }
    }

    pub(crate) fn name_at(&self, depth: usize) -> Name {
        self.layers.get(depth).map_or(self.image.name, |layer| layer.name)
    }

    pub(crate) fn is_in_image(&self, span: &Span) -> bool {
        span.depth == self.layers.len()
    }

    pub(crate) fn has_checksums(&self) -> bool {
        self.layers.first().map_or(self.image.table.is_some(), |layer| layer.header.has_checksums)
    }

    /// The spans of `blocks`, in order.
    pub(crate) fn spans(&mut self, mut blocks: Range<u64>) -> io::Result<Vec<Span>> {
        let mut spans = Vec::new();
        while !blocks.is_empty() {
            spans.extend(self.take_spans(&mut blocks)?);
        }
        Ok(spans)
    }

    /// Removes the first of `blocks`, which must not be empty, and returns their spans. At most one page of each layer is read.
    pub(crate) fn take_spans(&mut self, blocks: &mut Range<u64>) -> io::Result<Vec<Span>> {
        let start = blocks.start;
        let mut listed = blocks.end;
        for layer in &mut self.layers {
            if layer.directory().is_none() {
                let name = layer.name;
                layer.load_directory(self.files.get(name)?)?;
            }
            let next = layer.pages_within(blocks).first().map(|(page, _)| layer.header.blocks_of_page(*page));
            listed = listed.min(next.filter(|page| page.end > start).map_or(u64::MAX, |page| page.start));
        }
        if listed > start {
            blocks.start = listed;
            return self.resolve(start..listed);
        }
        let page = self.layers[0].header.page_of(start);
        let window = self.layers[0].header.blocks_of_page(page);
        if !self.windows.contains_key(&page) {
            let spans = self.resolve(window.clone())?;
            if self.cached_spans >= CACHED_SPANS_MAX {
                self.windows.clear();
                self.cached_spans = 0;
            }
            // An entry takes an eighth of the memory of a span.
            self.cached_spans += spans.iter().map(|span| 1 + span.run.entries.len() / 8).sum::<usize>();
            self.windows.insert(page, spans);
        }
        blocks.start = window.end.min(blocks.end);
        let spans = &self.windows[&page];
        let spans = spans[spans.partition_point(|span| span.run.blocks.end <= start)..].iter();
        Ok(spans
            .map_while(|span| Some(Span { depth: span.depth, run: span.run.cut(&(start..blocks.start))? }))
            .collect())
    }

    /// Merges the indexes for a range that is not empty.
    fn resolve(&mut self, blocks: Range<u64>) -> io::Result<Vec<Span>> {
        let mut spans = Vec::new();
        let mut open = vec![blocks.clone()];
        for (depth, layer) in self.layers.iter().enumerate() {
            if open.is_empty() {
                break;
            }
            let mut runs = Vec::new();
            for page in layer.pages_within(&blocks) {
                runs.extend(layer.read_page(self.files.get(layer.name)?, *page)?);
            }
            let mut unlisted = Vec::new();
            for range in std::mem::take(&mut open) {
                let mut at = range.start;
                let later = &runs[runs.partition_point(|run| run.blocks.end <= range.start)..];
                for run in later.iter().map_while(|run| run.cut(&range)) {
                    unlisted.push(std::mem::replace(&mut at, run.blocks.end)..run.blocks.start);
                    spans.push(Span { depth, run });
                }
                unlisted.push(at..range.end);
            }
            let inherited = layer.header.inherited_blocks;
            for range in unlisted {
                open.extend(Some(range.start..range.end.min(inherited)).filter(|it| !it.is_empty()));
                let blocks = range.start.max(inherited)..range.end;
                if !blocks.is_empty() {
                    spans.push(Span {
                        depth,
                        run: Run { blocks, offset: None, entries: vec![layer.header.zero_entry()] },
                    });
                }
            }
        }
        for blocks in open {
            let run = Run { offset: Some(blocks.start * BLOCK_BYTES), blocks, entries: Vec::new() };
            spans.push(Span { depth: self.layers.len(), run });
        }
        spans.sort_by_key(|span| span.run.blocks.start);
        Ok(spans)
    }

    /// Calls `visit` for each piece of a byte range that is in a file, with its offset there and its place in the range.
    pub(super) fn for_each_piece(
        &mut self,
        range: &Range<u64>,
        mut visit: impl FnMut(&mut dyn Disk, u64, Range<usize>) -> io::Result<()>,
    ) -> io::Result<()> {
        for Span { depth, run } in self.spans(range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES))? {
            let Some(offset) = run.offset else { continue };
            let first = run.blocks.start * BLOCK_BYTES;
            let bytes = first.max(range.start)..range.end.min(run.blocks.end * BLOCK_BYTES);
            let place = (bytes.start - range.start) as usize..(bytes.end - range.start) as usize;
            let name = self.name_at(depth);
            visit(self.files.get(name)?, offset + bytes.start - first, place)?;
        }
        Ok(())
    }

    /// One entry for each of `blocks`, and whether some are lost.
    pub(crate) fn entries(&mut self, blocks: Range<u64>) -> io::Result<(Vec<Entry>, bool)> {
        let mut entries = Vec::with_capacity((blocks.end - blocks.start) as usize);
        let mut are_lost = false;
        let length = self.image.geometry().region_blocks();
        for span in self.spans(blocks)? {
            let Range { mut start, end } = span.run.blocks;
            if !self.is_in_image(&span) {
                entries.extend((start..end).map(|block| span.run.entry(block)));
                continue;
            }
            while start < end {
                let (region, has_lost) = self.image_region(start / length)?;
                let count = (end - start).min(length - start % length);
                entries.extend_from_slice(&region[(start % length) as usize..][..count as usize]);
                are_lost |= has_lost;
                start += count;
            }
        }
        Ok((entries, are_lost))
    }

    pub(crate) fn image_region(&mut self, region: u64) -> io::Result<RegionEntries> {
        match self.image.cached_region(region) {
            Some(found) => Ok(found),
            None => self.image.load_region(self.files.get(self.image.name)?, region, self.cached_regions_max),
        }
    }
}
