//! Attaches a disk: a helper thread opens and locks its stores, and then the replica gets the command.

use std::path::Path;

use shimai_control::refusal::ConfigurationRefusal;
use shimai_io::block_file::{BlockFile, Punted};
use shimai_io::files::ReadError;
use shimai_io::sync_witness::SyncWitness;
use shimai_model::ids::CommandId;
use shimai_model::state::DiskState;
use shimai_model::units::SECTOR_BYTES;
use shimai_replica::event::{Command, Event};
use shimai_replica::refusal::Refusal;

use super::shutdown::stopping_refusal;
use super::{ResourceLoop, checkpoints};
use crate::disk::backing::OpenStores;
use crate::disk::diskless_reasons::DiskCommand;
use crate::disk::size_record;
use crate::handle::{Control, ReplyCallback};
use crate::memory;
use crate::offline::deleted_files::wait_until_saved;

/// The refusal of an attach that cannot compare the disk with its records in the state directory.
fn unreadable_record(error: ReadError) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, error.to_string())
}

impl ResourceLoop {
    pub(super) fn begin_attach(&mut self, id: CommandId, volume: usize, force: bool, callback: ReplyCallback) {
        let Some(paths) = self.spec.backing.get(volume).cloned().flatten() else {
            return callback(Err(Refusal::configuration(
                ConfigurationRefusal::NoDisk,
                format!("volume {volume} has no disk configured"),
            )));
        };
        if !self.shutdown.is_running() {
            return callback(Err(stopping_refusal()));
        }
        if let Some(how) = self.attach_conflict(volume) {
            let code = ConfigurationRefusal::AlreadyAttached;
            return callback(Err(Refusal::configuration(code, format!("{}: {how}", paths.data.display()))));
        }
        let test = match self.admit_opening(id, volume) {
            Ok(test) => test,
            Err(refusal) => return callback(Err(refusal)),
        };
        let direct = self.spec.direct;
        let timeout = self.spec.lock_patience;
        let mailbox = self.mailbox.clone();
        let minor = self.spec.settings.volumes.get(volume).map_or(0, |volume| volume.minor);
        let kept = self.spec.state_dir.as_ref().map(|directory| size_record::file(directory, minor));
        let checkpoints = self.checkpoints_file(volume);
        let checksum_file = self.checksum_file(volume);
        let inspect = self.store_inspector(volume, force);
        let check_memory = self.memory_check(volume);
        let resume_file = self.resume.as_ref().map(|resume| resume.path.clone());
        let helper = std::thread::Builder::new().name("attach".to_owned()).spawn(move || {
            std::iter::once(&paths.data).chain(&paths.metadata).for_each(|path| wait_until_saved(path));
            let opened = OpenStores::open(&paths, direct, timeout).and_then(|opened| {
                check_memory(&opened)?;
                if let Some(test) = test {
                    test.run(&opened)?;
                }
                let remembered = kept.map_or(Ok(None), |kept| size_record::read(&kept, &paths.data));
                Ok(Box::new(OpenStores {
                    checksums: checksum_file.map_or(Ok(None), |it| it.open(opened.data.size(), direct, timeout))?,
                    recorded_sizes: remembered.map_err(unreadable_record)?,
                    inspected: Some(Box::new(inspect(&opened).map_err(unreadable_record)?)),
                    checkpoints: checkpoints.as_deref().and_then(checkpoints::take_saved),
                    witness: resume_file.and_then(|file| start_witness(&opened.data, &file)),
                    ..opened
                }))
            });
            // If the resource has stopped in the meantime, the message is dropped, which closes the stores.
            mailbox.send_blocking(Control::Opened { id, volume, opened });
        });
        match helper {
            Ok(_) => {
                self.opening[volume] = Some(id);
                self.reasons.begin(id, volume, DiskCommand::Open);
                self.callbacks.insert(id, callback);
            }
            Err(error) => callback(Err(no_thread(&error))),
        }
    }

    /// Returns a function that refuses a disk whose bitmaps would not fit into memory. It blocks.
    fn memory_check(&self, volume: usize) -> impl FnOnce(&OpenStores) -> Result<(), Refusal> + use<> {
        let settings = &self.spec.settings;
        let name = settings.name.clone();
        let node = settings.node_name.clone();
        let limit = settings.volumes[volume].size_sectors;
        let slots = if self.multi_copy.is_some() { memory::MULTI_COPY_SLOTS.into() } else { 1 };
        move |opened| {
            let size = opened.data.size().min(if limit == 0 { u64::MAX } else { limit.saturating_mul(SECTOR_BYTES) });
            memory::check(&name, &node, memory::bitmap_bytes(size, slots), 0)
                .map_err(|lack| Refusal::configuration(ConfigurationRefusal::OutOfMemory, lack.to_string()))
        }
    }

    /// Returns the reason why another attach of this volume is not possible now, if there is one.
    fn attach_conflict(&self, volume: usize) -> Option<&'static str> {
        match self.opening[volume] {
            Some(id) if self.callbacks.contains_key(&id) => Some("is being opened for a pending attach"),
            Some(_) => Some("is still being opened for an attach that was cancelled"),
            None if !self.disks.has(volume) => None,
            None if self.resource.has_abandoned_requests(volume) => Some("the disk does not complete its requests"),
            None => match self.resource.volume_facts(volume).disk {
                DiskState::Failed => Some("is being detached"),
                DiskState::Diskless | DiskState::Attaching => Some("is being attached"),
                _ => Some("already attached"),
            },
        }
    }

    /// Cancels the volume's attach if its stores are still being opened. Returns false if there is no such attach.
    pub(super) fn cancel_opening(&mut self, volume: usize) -> bool {
        let Some(id) = self.opening.get(volume).copied().flatten().filter(|id| self.callbacks.contains_key(id)) else {
            return false;
        };
        let code = ConfigurationRefusal::Interrupted;
        let message = "detached while it was being opened".to_owned();
        self.on_command_result(id, Err(Refusal::configuration(code, message)));
        true
    }

    pub(super) fn on_opened(&mut self, id: CommandId, volume: usize, opened: Result<Box<OpenStores>, Refusal>) {
        self.opening[volume] = None;
        let is_wanted = self.callbacks.contains_key(&id) && self.shutdown.is_running();
        match opened {
            Err(refusal) => {
                if is_wanted {
                    self.recoveries[volume].on_error(self.now);
                }
                self.on_command_result(id, Err(refusal));
            }
            // The attach was cancelled in the meantime, so close the stores again.
            Ok(_) if !is_wanted => drop(self.callbacks.remove(&id)),
            Ok(mut opened) => {
                if let Err(error) = self.start_store_threads(volume, &mut opened) {
                    return self.on_opened(id, volume, Err(no_thread(&error)));
                }
                self.events.push_back(Event::CheckpointsFound { volume, kept: opened.checkpoints.take() });
                // `Punted::All` is a file in memory, which cannot hang.
                let is_watched = self.resource.detects_faulty_disks() && opened.inline != Punted::All;
                if is_watched || !self.spec.settings.volumes[volume].disk_timeout.is_zero() {
                    // The loop cannot detect a hung disk while it is blocked on the disk itself.
                    opened.inline = Punted::None;
                    opened.files().for_each(BlockFile::avoid_blocking_submissions);
                }
                self.on_stores_opened(volume, &mut opened);
                let facts = opened.facts();
                self.disks.install(volume, *opened, &mut self.ring);
                self.apply_checksum_options(volume);
                self.reasons.on_opened(id);
                self.recoveries[volume].on_opened();
                self.events.push_back(Event::Command { id, command: Command::Attach { volume, facts } });
            }
        }
    }
}

/// Starts the witness of a buffered disk. A run directory in which its marker cannot be created takes no resume record either.
fn start_witness(disk: &BlockFile, resume_file: &Path) -> Option<SyncWitness> {
    SyncWitness::start(disk, resume_file).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot write {}", shimai_io::sync_witness::markers(resume_file).display());
        None
    })
}

/// Records the shortage, and returns the refusal for it.
fn no_thread(error: &std::io::Error) -> Refusal {
    shimai_io::shortage::record_error(error);
    Refusal::configuration(ConfigurationRefusal::OutOfMemory, format!("cannot start a helper thread: {error}"))
}
