//! What a resource's thread does about its backing stores besides I/O: describe them to the machine, watch them, and
//! report on them.

use std::path::PathBuf;

use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_io::files::ReadError;
use shimai_io::random::random_u64;
use shimai_io::store_identity::StoreIdentity;
use shimai_metadata::label::{Label, Owner, StoreId};
use shimai_metadata::probe::HEAD_BYTES;
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding};
use shimai_model::state::DiskState;
use shimai_replica::store::{ExpectedOwner, OpenedStore, StoreEvent};

use super::ResourceLoop;
use crate::disk::backing::OpenStores;
use crate::disk::store_watch::{StoreFinding, StoreWatch};
use crate::disk::{node_id_record, owner_record};
use crate::handle::Control;

/// Something about a volume or its attached stores that `status` mentions.
#[derive(Clone, Debug)]
pub struct StoreNote {
    /// The number of the volume.
    pub volume: u16,
    /// Data is at risk, so `why` reports it too.
    pub is_warning: bool,
    /// The note says that a store uses the page cache.
    pub is_buffered: bool,
    pub finding: Finding,
}

impl ResourceLoop {
    fn owner_file(&self, volume: usize) -> Option<PathBuf> {
        Some(owner_record::file(self.spec.state_dir.as_ref()?, self.spec.settings.volumes[volume].minor))
    }

    /// Returns a function that inspects the volume's open stores. It blocks, so the attach's helper thread calls it.
    pub(super) fn store_inspector(
        &self,
        volume: usize,
        force: bool,
    ) -> impl FnOnce(&OpenStores) -> Result<OpenedStore, ReadError> + use<> {
        let settings = &self.spec.settings;
        let node = settings.node_name.clone();
        let file = self.owner_file(volume);
        let name = settings.name.clone();
        let number = settings.volumes[volume].number.0;
        move |opened| {
            let id_of = |file: &BlockFile| {
                StoreIdentity::of(file.path()).map_or_else(StoreId::default, |it| StoreId::new(it.kind, &it.text))
            };
            let (data_store, metadata_store) =
                opened.metadata.as_ref().map(|metadata| (id_of(&opened.data), id_of(metadata))).unwrap_or_default();
            // Starting the resource needed random bytes too, so this does not fail.
            let owner = Owner::new(random_u64().unwrap_or_default(), &name, number);
            let recorded = file.map_or(Ok(None), |file| owner_record::read(&file, &node))?;
            Ok(OpenedStore {
                expected: ExpectedOwner { label: Label { owner, data_store, metadata_store }, recorded, force },
                head: read_head(&opened.data),
                is_cached: !opened.data.is_direct(),
                data_needs_flushes: needs_flushes(&opened.data),
                metadata_needs_flushes: opened.metadata.as_ref().is_some_and(needs_flushes),
            })
        }
    }

    /// Starts the threads that the stores need while they are attached.
    pub(super) fn start_store_threads(&mut self, volume: usize, opened: &mut OpenStores) -> std::io::Result<()> {
        opened.files().try_for_each(|file| self.ring.start_disk_thread(file.descriptor()))?;
        let mailbox = self.mailbox.clone();
        let report = move |finding| mailbox.try_send(Control::StoreFinding { volume, finding }).is_ok();
        opened.watch = Some(StoreWatch::start(opened, report)?);
        Ok(())
    }

    /// Prepares the machine for stores that are about to be attached.
    pub(super) fn on_stores_opened(&mut self, volume: usize, opened: &mut OpenStores) {
        if let Some(inspected) = opened.inspected.take() {
            self.handle_store(volume, StoreEvent::Opened(inspected));
        }
    }

    pub(super) fn handle_store(&mut self, volume: usize, event: StoreEvent) {
        let mut actions = Vec::new();
        self.resource.handle_store(self.now, volume, event, &mut actions);
        self.store_resume_record();
        actions.into_iter().for_each(|action| self.perform(action));
    }

    /// Updates the watch before a metadata write, which follows every change of what the volume uses.
    pub(super) fn update_store_use(&mut self, volume: usize) {
        if let Some((watch, used)) = self.disks.watch_mut(volume).zip(self.resource.store_use(volume)) {
            watch.set_use(used);
        }
    }

    pub(super) fn on_store_finding(&mut self, volume: usize, finding: StoreFinding) {
        if let Some(warning) = self.disks.watch_mut(volume).and_then(|watch| watch.on_finding(finding)) {
            tracing::warn!(resource = self.spec.settings.name, "{warning}");
        }
        self.refresh_observer();
        self.fail_damaged_disks();
    }

    pub(super) fn fail_damaged_disks(&mut self) {
        for volume in 0..self.spec.settings.volumes.len() {
            if let Some(damage) = self.disks.watch_mut(volume).and_then(StoreWatch::take_damage) {
                self.recoveries[volume].is_damaged = true;
                self.reasons.record_error(volume, true, &damage.reason);
                self.handle_store(volume, StoreEvent::Damaged(damage));
            }
        }
    }

    /// Records the owner and the node id of each disk that has been attached.
    pub(super) fn record_attaches(&mut self) {
        let settings = &self.spec.settings;
        let Some(state_dir) = &self.spec.state_dir else { return };
        for (volume, minor) in settings.volumes.iter().map(|it| it.minor).enumerate() {
            if let Some(owner) = self.resource.take_owner_to_record(volume) {
                let file = owner_record::file(state_dir, minor);
                let write = owner_record::write(&file, &settings.node_name, &owner);
                self.record_writes.insert(file, write);
            }
            // A resource keeps its id while it is up.
            if self.resource.volume_facts(volume).disk >= DiskState::Negotiating {
                let entry = self.record_writes.entry(node_id_record::file(state_dir, minor));
                entry.or_insert_with_key(|file| node_id_record::write(file, settings.node_id));
            }
        }
    }

    pub(super) fn store_notes(&self) -> Vec<StoreNote> {
        let mut notes = Vec::new();
        for (index, settings) in self.spec.settings.volumes.iter().enumerate() {
            let volume = settings.number.0;
            let warning = |finding| StoreNote { volume, is_warning: true, is_buffered: false, finding };
            notes.extend(self.resource.warnings(self.now, index).into_iter().map(warning));
            notes.extend(self.faulty_disk_note(index).map(warning));
            let Some(opened) = self.disks.opened(index) else { continue };
            let explain = |fact: String, rule: &str| {
                Code::Replica.finding(&self.spec.settings.name, fact, rule, Advice::default())
            };
            if let Some(fact) = opened.watch.as_ref().and_then(StoreWatch::path_warning) {
                let rule = "writes go to the file that was opened, and the next attach will not find them; move that file \
                            back, or replace the disk while another copy is up to date";
                notes.push(warning(explain(fact.to_owned(), rule)));
            }
            if let Some(fact) = self.resource.contents_past_end(index) {
                let rule = "a volume is as large as the smaller disk and the `size` option allow; enlarge these and run \
                            resize before you use the contents";
                notes.push(warning(explain(fact, rule)));
            }
            let is_attached = self.resource.volume_facts(index).disk > DiskState::Negotiating;
            if is_attached && self.checksums.is_enabled(index) && self.resource.checksum_status(index).is_none() {
                let rule = "the table needs room that the option size leaves behind the data, or a checksum-disk, which \
                            applies from the next attach; the daemon's log has the size";
                notes.push(warning(explain(
                    "checksums are on, but the disk has no table, so no read is checked".into(),
                    rule,
                )));
            }
            let skips_flushes = !settings.disk_flushes || !settings.md_flushes;
            for file in std::iter::once(&opened.data).chain(&opened.metadata) {
                let path = file.path().display();
                let is_buffered = !file.is_direct();
                let fact = if is_buffered {
                    format!("{path} is buffered (it uses the page cache)")
                } else if skips_flushes && needs_flushes(file) {
                    format!("{path} is a file on a file system")
                } else {
                    continue;
                };
                notes.push(StoreNote {
                    volume,
                    is_warning: false,
                    is_buffered,
                    finding: explain(fact, ALWAYS_FLUSHED),
                });
            }
        }
        notes
    }
}

const ALWAYS_FLUSHED: &str = "it is flushed regardless of disk-flushes and md-flushes";

/// Whether a completed write may exist only in memory. That is so in the page cache, and also after a direct write into a
/// hole of a file, until the file system commits the allocation.
fn needs_flushes(file: &BlockFile) -> bool {
    !file.is_direct() || !file.is_block_device()
}

fn read_head(data: &BlockFile) -> Option<Vec<u8>> {
    let whole_blocks = data.size() - data.size() % u64::from(data.offset_alignment());
    let mut head = BufferPool::with_limit(0).take(whole_blocks.min(HEAD_BYTES as u64) as usize);
    let read = data.read_at(&mut head, 0);
    read.inspect_err(|error| tracing::warn!(%error, "the volume's contents are not checked before a shrink")).ok()?;
    Some(head.to_vec())
}
