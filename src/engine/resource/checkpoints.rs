//! The event loop's handling of checkpoints: the images of the latest one, and the file that stores checkpoints while a
//! disk is detached.
//!
//! Invariant: the images of all volumes start at the same instant and end together.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_model::ids::{CheckpointId, CommandId};
use shimai_model::shell;
use shimai_model::time::Instant;
use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::{NbdErrno, Reply};
use shimai_replica::checkpoints::{CHECKPOINTS_MAX, Changes};
use shimai_replica::event::{Command, Event};
use shimai_replica::refusal::Refusal;

use super::ResourceLoop;
use crate::disk::checkpoint_image::{self, ImageSource};
use crate::disk::copy_before_write::{Image, ImageResult, hold_limit};
use crate::handle::{Control, ReplyCallback};
use crate::nbd::exports::image_name;

/// How long images are kept while no client has them open. They slow down writes, and the backup that requested them
/// may have died.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

/// The images of all volumes for one checkpoint.
pub(crate) struct Images {
    pub(crate) id: CheckpointId,
    pub(crate) volumes: Vec<Image>,
    /// For each volume, the checkpoints that it had before this one.
    pub(crate) earlier: Vec<Vec<CheckpointId>>,
    unused_until: Instant,
    hold_limit: Duration,
}

impl Images {
    pub(super) fn deadline(&self) -> Instant {
        self.volumes.iter().filter_map(|image| image.deadline(self.hold_limit)).fold(self.unused_until, Instant::min)
    }
}

fn refusal(message: impl Into<String>) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
}

impl ResourceLoop {
    /// Creates a checkpoint and its images. With `since`, the images preserve and serve only the blocks changed since
    /// that checkpoint.
    pub(super) fn create_checkpoint(
        &mut self,
        command: CommandId,
        id: CheckpointId,
        since: Option<CheckpointId>,
        callback: ReplyCallback,
    ) {
        self.handle_events();
        let name = &self.spec.settings.name;
        if let Some(images) = self.images.as_ref().filter(|_| self.nbd.has_image_readers()) {
            let next =
                format!("checkpoint release {name} {}    (ends that backup)", images.id, name = shell::quote(name));
            return callback(Err(refusal(format!("checkpoint {} is being read", images.id)).next(next)));
        }
        if let Some(since) = since.filter(|since| !self.has_checkpoint(*since)) {
            return callback(Err(refusal(format!("there is no checkpoint {since} here"))
                .next(format!("checkpoint list {name}", name = shell::quote(name)))));
        }
        let all = self.resource.checkpoints(0);
        // The oldest checkpoint would be evicted, but this request needs it.
        if all.len() >= CHECKPOINTS_MAX && all.range(..id.min(since.unwrap_or(id))).next().is_none() {
            let next = format!("checkpoint forget {name} NAME", name = shell::quote(name));
            return callback(Err(refusal(format!("there are already {CHECKPOINTS_MAX} checkpoints")).next(next)));
        }
        self.end_images("another checkpoint was made");
        let (sender, created) = std::sync::mpsc::channel();
        self.callbacks.insert(command, Box::new(move |result| drop(sender.send(result))));
        // Writes that the replica starts right after its reply are both in the images and marked as changed, which is
        // harmless.
        self.handle(Event::Command { id: command, command: Command::Checkpoint(id) });
        callback(created.try_recv().expect("the reply is sent synchronously").and_then(|()| {
            let volumes = (0..self.spec.settings.volumes.len()).map(|volume| self.begin_image(volume, id, since));
            let volumes = volumes.collect::<Result<_, _>>()?;
            let earlier = |volume| self.resource.checkpoints(volume).keys().copied().filter(|it| *it != id).collect();
            self.images = Some(Images {
                id,
                earlier: (0..self.spec.settings.volumes.len()).map(earlier).collect(),
                volumes,
                unused_until: self.now + UNUSED_TIMEOUT,
                hold_limit: hold_limit(&self.spec.settings),
            });
            Ok(())
        }));
    }

    fn begin_image(&self, volume: usize, id: CheckpointId, since: Option<CheckpointId>) -> Result<Image, Refusal> {
        let mut changes = self.resource.checkpoints(volume).clone();
        changes.remove(&id);
        let source = ImageSource {
            disk: self.checked_disk(volume).expect("an UpToDate volume has a data device"),
            bytes: self.resource.device_sectors(volume) * SECTOR_BYTES,
            needed: since.and_then(|since| changes.get(&since).cloned()).unwrap_or_else(|| Changes::new(0)),
            changes,
            scratch_spec: self.spec.undo.clone().ok_or_else(|| refusal("there is no state directory"))?,
        };
        let mailbox = self.mailbox.clone();
        let mut in_flight = self.disks.tickets_in_flight(volume);
        in_flight.extend(self.volume_snapshots.held_tickets());
        checkpoint_image::begin(source, in_flight, move |done| {
            mailbox.send_blocking(Control::Image { id, volume, done })
        })
        .map_err(|error| refusal(format!("cannot start a thread for an image: {error}")))
    }

    fn has_checkpoint(&self, id: CheckpointId) -> bool {
        (0..self.spec.settings.volumes.len()).all(|volume| self.resource.checkpoints(volume).contains_key(&id))
    }

    pub(super) fn on_image_result(&mut self, id: CheckpointId, volume: usize, done: ImageResult) {
        let Some(images) = self.images.as_mut().filter(|images| images.id == id) else { return };
        match done {
            ImageResult::Saved(length) => {
                let (ticket, operation) = images.volumes[volume].on_saved(length);
                self.submit_to_disk(volume, ticket, operation);
            }
            ImageResult::Complete => unreachable!("a checkpoint's image saves only what is overwritten"),
            ImageResult::Replied(request, reply) => {
                images.volumes[volume].pending_requests.remove(&request);
                self.nbd.send_reply(request, reply);
            }
            ImageResult::Failed(error) => self.end_images(&error.to_string()),
        }
    }

    /// Forwards clients' commands to the images, and ends images that are invalid, unused or too slow. Runs once per
    /// pass, after all events.
    pub(super) fn service_images(&mut self) {
        let Some(images) = &mut self.images else { return };
        for (volume, id, command) in self.nbd.image_commands.drain(..) {
            images.volumes[volume].submit_command(id, command);
        }
        if self.nbd.has_image_readers() {
            images.unused_until = self.now + UNUSED_TIMEOUT;
        }
        let is_whole = |(volume, image): (usize, &Image)| {
            self.resource.checkpoints(volume).get(&images.id).is_some_and(|since| since.known_bytes() == image.bytes)
        };
        if !images.volumes.iter().enumerate().all(is_whole) {
            self.end_images("the checkpoint was deleted, or a disk was detached or shrunk");
        } else if images.unused_until <= self.now {
            self.end_images("no client has read it for a minute");
        } else if images.deadline() <= self.now {
            self.end_images("a write waited too long for its block to be copied");
        }
    }

    /// Ends the images. Held writes proceed, and pending reads fail with `reason`.
    pub(super) fn end_images(&mut self, reason: &str) {
        let Some(Images { id, volumes, .. }) = self.images.take() else { return };
        let reason = format!("the image of checkpoint {id} was closed: {reason}");
        tracing::info!("{reason}");
        let mut commands: Vec<_> = self.nbd.image_commands.drain(..).map(|(_, id, _)| id).collect();
        for (volume, mut image) in volumes.into_iter().enumerate() {
            for (ticket, operation) in image.take_held() {
                self.submit_to_disk(volume, ticket, operation);
            }
            commands.extend(image.pending_requests);
        }
        commands.into_iter().for_each(|id| self.nbd.send_reply(id, Reply::Error(NbdErrno::EIO, reason.clone())));
        self.nbd.close_images(&reason);
        self.ended_images = Some((id, reason));
    }

    /// Returns the status of the checkpoints that all volumes have.
    pub(super) fn checkpoints(&self) -> Vec<CheckpointStatus> {
        let settings = &self.spec.settings;
        let own = self.spec.peers.first().map(|peer| peer.mine.ip());
        let volumes = || 0..settings.volumes.len();
        let status = |&id: &CheckpointId| {
            let changed = volumes().flat_map(|volume| {
                self.resource.checkpoints(volume)[&id].within(0..self.resource.device_sectors(volume) * SECTOR_BYTES)
            });
            let shown = volumes().filter(|_| self.images.as_ref().is_some_and(|images| images.id == id));
            CheckpointStatus {
                name: id.to_string(),
                made: id.made(),
                changed_bytes: changed.map(|run| run.end - run.start).sum(),
                is_on_peer: volumes().all(|volume| self.resource.peer_has_checkpoint(volume, id)),
                images: shown
                    .filter_map(|volume| self.nbd.uris(&image_name(settings, volume, id), own).next())
                    .collect(),
            }
        };
        let all = volumes().take(1).flat_map(|volume| self.resource.checkpoints(volume).keys());
        all.filter(|id| self.has_checkpoint(**id)).map(status).collect()
    }

    pub(super) fn checkpoints_file(&self, volume: usize) -> Option<PathBuf> {
        let minor = self.spec.settings.volumes.get(volume)?.minor;
        Some(self.spec.state_dir.as_ref()?.join(format!("drbd-minor-{minor}.checkpoints")))
    }

    /// Saves a volume's checkpoints to their file. Call this while the disk is still locked. The file is not synced;
    /// its checksum detects damage from a power failure.
    pub(super) fn save_checkpoints(&self, volume: usize) {
        if let Some((kept, file)) = self.resource.kept_checkpoints(volume).zip(self.checkpoints_file(volume))
            && let Err(error) = fs::write(&file, kept)
        {
            tracing::warn!(%error, "cannot write {}, so checkpoints must be fetched from the peer", file.display());
        }
    }
}

/// Reads and deletes a saved checkpoints file. This blocks.
pub(super) fn take_saved(file: &Path) -> Option<Bytes> {
    let kept = fs::read(file).ok()?;
    // A file that cannot be removed is harmless, because it will not match the disk a second time.
    let _ = fs::remove_file(file);
    Some(kept.into())
}
