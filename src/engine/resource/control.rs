//! Handles the messages in a resource's mailbox: commands, queries, and the results of helper threads.

use bytes::Bytes;
use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::status::{PathStatus, ResourceStatus};
use shimai_io::ring::Operation;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};
use shimai_replica::TenureFacts;
use shimai_replica::event::{Command, Event};
use shimai_replica::refusal::Refusal;
use shimai_replica::settings::{Fencing, Settings};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use super::shutdown::stopping_refusal;
use super::{ResourceLoop, differences, observer, require_certificates, sizes};
use crate::ResyncHook;
use crate::disk::diskless_reasons::DiskCommand;
use crate::handle::{Control, ReplyCallback};
use crate::nbd::exports::export_names;
use crate::specification::{LinkTls, PeerAddresses};
use crate::tag::Tag;

impl ResourceLoop {
    /// Submits a poll of the mailbox. If the ring is full, the next pass tries again.
    pub(super) fn poll_mailbox(&mut self) {
        if self.is_polling {
            return;
        }
        let descriptor = self.mailbox.mailbox.waker().descriptor().clone();
        let operation = Operation::PollAdd { descriptor, events: u32::from(libc::POLLIN.cast_unsigned()) };
        self.is_polling = self.ring.push_tagged(operation, Tag::Mailbox.encode()).is_ok();
    }

    pub(super) fn on_mailbox_ready(&mut self) {
        self.is_polling = false;
        let mut messages = Vec::new();
        self.mailbox.liveness.on_mailbox_read();
        self.mailbox.mailbox.drain(&mut messages);
        for message in messages {
            self.on_control(message);
        }
        self.resync_turns.apply(&self.spec, &mut self.events);
        self.apply_access_change();
        self.continue_promotions();
    }

    /// True if only the records in the state directory would keep the peer from being promoted with stale data, after this node
    /// has been Primary and has restarted without its disk.
    fn promotion_needs_record(&self) -> bool {
        let settings = &self.spec.settings;
        let lacks_fencing = settings.peers.iter().any(|peer| peer.fencing == Fencing::DontCare);
        lacks_fencing && !settings.is_managed && self.spec.state_dir.is_some() && self.resource.role() != Role::Primary
    }

    /// Passes on or refuses the promotions that have waited for the state directory.
    fn continue_promotions(&mut self) {
        while let Some((id, result)) = self.generations.take_prepared() {
            let name = &self.spec.settings.name;
            let refusal = match result {
                Ok(()) if self.callbacks.contains_key(&id) && self.shutdown.accepts_commands() => {
                    self.events.push_back(Event::Command { id, command: Command::Primary { force: false } });
                    continue;
                }
                // A caller that has given up gets no reply.
                Ok(()) => stopping_refusal(),
                Err(error) => {
                    let message = format!(
                        "this node cannot record its promotion, so the peer could later be promoted with old data: {error}"
                    );
                    let advice = Advice::verb(ReplicaVerb::Primary, name)
                        .condition("after making the state directory writable")
                        .note(format!("to accept that risk: shimai primary --force {name}", name = shell::quote(name)));
                    Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, message).advise(advice)
                }
            };
            self.on_command_result(id, Err(refusal));
        }
    }

    pub(super) fn set_peer_addresses(&mut self, peers: Vec<PeerAddresses>) -> Result<(), Refusal> {
        let result = require_certificates(&self.spec, &peers).and_then(|()| Ok(self.links.set_addresses(&peers)?));
        result.map_err(|error| Refusal::configuration(ConfigurationRefusal::InvalidRequest, error.to_string()))?;
        self.spec.peers = peers;
        Ok(())
    }

    /// Gives a running resource what a managed one gets at its start.
    fn hand_over(
        &mut self,
        manager: UnboundedSender<ReplicaEvent<TenureFacts>>,
        checks_members: bool,
    ) -> Result<(), Refusal> {
        self.handle_events();
        self.call_replica(|replica, now, actions| replica.hand_over(now, actions))?;
        self.resource.offer_healing();
        self.spec.settings.is_managed = true;
        self.spec.manager = Some(manager);
        self.links.awaits_addresses = true;
        self.links.is_managed = true;
        self.links.members = checks_members.then(|| self.nbd.registry.clone());
        Ok(())
    }

    fn on_tls_changed(&mut self, tls: Option<watch::Receiver<LinkTls>>, checks_members: bool) {
        self.links.tls = tls;
        self.links.members = checks_members.then(|| self.nbd.registry.clone());
        self.links.close_with_former_setting(self.now, &mut self.ring, &mut self.events);
    }

    fn on_control(&mut self, message: Control) {
        match message {
            Control::Command { id, command, callback } => self.on_command(id, command, callback),
            Control::Scrub(options) => self.set_scrub_options(options),
            Control::TimeoutExtension(extension) => self.resource.set_timeout_extension(extension),
            Control::Automatic(automatic) => self.resource.set_automatic_options(automatic),
            Control::HandOver { manager, checks_members, callback } => {
                callback(self.hand_over(manager, checks_members))
            }
            Control::TlsChanged { tls, checks_members } => self.on_tls_changed(tls, checks_members),
            Control::Paths(paths) => self.links.set_paths(paths, self.now),
            Control::Checksums(specs) => self.set_checksums(specs),
            Control::ChecksumFile { volume, file } => self.on_checksum_file_opened(volume, file),
            Control::Table { volume, call } => self.on_table_call(volume, call),
            Control::DiskReason { volume, refusal } => self.reasons.record_refusal(volume, &refusal),
            Control::SharedPort(message) => self.on_shared_port(message),
            Control::Ublk(message) => {
                self.with_exports(|nbd, all, events, ring| nbd.on_ublk(message, all, events, ring))
            }
            Control::Manager(event) => self.events.push_back(event),
            Control::Attach { id, volume, force, callback } => self.begin_attach(id, volume, force, callback),
            Control::StoreFinding { volume, finding } => self.on_store_finding(volume, finding),
            Control::StoreNotes(callback) => callback(self.store_notes()),
            Control::Opened { id, volume, opened } => self.on_opened(id, volume, opened),
            // `on_mailbox_ready` checks the resync order after every batch of messages.
            Control::ResyncOrder => {}
            Control::SizesRecorded { ticket, result } => {
                self.events.push_back(Event::Disk { ticket, result: result.map(|()| Bytes::new()) });
            }
            Control::PoolImageKept(id) => self.resource.note_pool_image(id),
            Control::HandlerExited { id, exit } => self.events.push_back(Event::HandlerEnded { id, exit }),
            Control::SnapshotResults(stored) => {
                self.events.extend(stored.into_iter().map(|(ticket, result)| Event::Stored {
                    ticket,
                    result: result.map_err(|error| error.to_string()),
                }));
            }
            Control::SplitBrain { ranges_max, callback } => {
                self.handle_events();
                callback(self.split_brain_report(ranges_max));
            }
            Control::Difference { id, volume, request, callback } => {
                self.on_difference_request(id, volume, request, callback)
            }
            Control::Differences { ranges_max, callback } => callback(self.differences(ranges_max)),
            Control::WatchSizes(notify) => self.size_watcher = Some(sizes::SizeReporter::new(notify)),
            Control::WatchDifferences(notify) => {
                self.difference_watcher = Some(differences::DifferenceReporter::new(notify))
            }
            Control::Observe(notify) => self.observer = Some(observer::Observer::new(notify)),
            Control::ExportUndo { volume, show, callback } => {
                self.handle_events();
                self.set_undo_exported(volume, show, callback);
            }
            Control::Checkpoint { command, id, since, callback } => {
                self.create_checkpoint(command, id, since, callback)
            }
            Control::Checkpoints(callback) => callback(self.checkpoints()),
            Control::ReleaseImages(id) if self.images.as_ref().is_some_and(|it| it.id == id) => {
                self.end_images("it was released")
            }
            Control::ReleaseImages(_) => {}
            Control::Image { id, volume, done } => self.on_image_result(id, volume, done),
            Control::Snapshot(message) => self.on_snapshot_message(message),
            Control::SetAddresses { peers, callback } => callback(self.set_peer_addresses(peers)),
            Control::Cancel(id) => {
                self.callbacks.remove(&id);
                self.reasons.cancel(id);
                self.events.push_back(Event::CommandGivenUp(id));
            }
            Control::Status(callback) => {
                // Handle queued events first, so that the status reflects all earlier messages.
                self.handle_events();
                callback(self.status());
            }
            Control::DetailedStatus(callback) => {
                self.handle_events();
                let mut status = self.status();
                self.resource.add_details(&mut status, self.now);
                [status.writes, status.reads] = self.meters.each_mut().map(|meter| meter.read(self.now));
                callback(status);
            }
            Control::StopGracefully(callback) => self.begin_stop(callback),
            Control::Resume(request) => self.on_resume_request(request),
            Control::Copies(request) => self.on_copy_request(request),
            Control::StopNow => self.shutdown.end_now(),
        }
    }

    pub(super) fn on_command(&mut self, id: CommandId, mut command: Command, callback: ReplyCallback) {
        // The replica tracks only one `Down` command, which the loop itself has issued or will issue.
        if !self.shutdown.is_running() && matches!(command, Command::Down) {
            return self.begin_stop(callback);
        }
        if !self.shutdown.accepts_commands() {
            return callback(Err(stopping_refusal()));
        }
        if let Command::Detach { volume, .. } = &command
            && (self.cancel_reattach(*volume) || self.cancel_opening(*volume))
        {
            return callback(Ok(()));
        }
        self.callbacks.insert(id, callback);
        if matches!(command, Command::Primary { force: false }) && self.promotion_needs_record() {
            return self.generations.prepare_promotion(id, &self.resource, self.mailbox.mailbox.waker().clone());
        }
        if let Command::Adjust { peers, volumes, handlers, suspend_without_data } = command.clone() {
            let settings = Settings { peers, volumes, handlers, suspend_without_data, ..self.spec.settings.clone() };
            self.adjusting.insert(id, settings);
        }
        if let Command::Adjust { handlers, .. } = &mut command
            && self.multi_copy.as_ref().is_some_and(|spec| spec.resync_hook.is_some())
        {
            ResyncHook::subscribe(handlers);
        }
        if matches!(command, Command::Connect { .. }) {
            // A pair may have got another peer, whose name reaches the manager with the facts.
            self.reported_facts = None;
        }
        if let Command::Detach { volume, .. } = &command {
            self.reasons.begin(id, *volume, DiskCommand::Detach);
        }
        if matches!(command, Command::Down) {
            self.reasons.begin_down(id);
        }
        self.events.push_back(Event::Command { id, command });
    }

    pub(super) fn on_command_result(&mut self, id: CommandId, result: Result<(), Refusal>) {
        self.report_delayed_loss();
        self.generations.end_promotion(id);
        let result = result.map_err(|refusal| self.reasons.with_cause(id, refusal, &self.spec.backing));
        self.reasons.complete(id, &result);
        self.record_attaches();
        if let Some(settings) = self.adjusting.remove(&id).filter(|_| result.is_ok()) {
            self.spec.resync_order.register(&settings.name, &settings.volumes, &self.mailbox);
            // The peers of a multi-copy resource are set separately.
            let peers = std::mem::replace(&mut self.spec.settings, settings).peers;
            if self.multi_copy.is_some() {
                self.spec.settings.peers = peers;
            }
        }
        if id == CommandId::OF_THE_LOOP {
            self.on_down(result);
        } else if let Some(callback) = self.callbacks.remove(&id) {
            callback(result);
        }
    }

    pub(super) fn status(&self) -> ResourceStatus {
        let mut status = self.resource.status(self.now);
        for (index, peer) in status.peers.iter_mut().enumerate().take(self.spec.peers.len()) {
            let (this_host, remote_host) = self.links.addresses_in_use(index, self.now);
            peer.path = Some(PathStatus { this_host, remote_host, has_tls: self.links.are_encrypted(index) });
            self.links.add_listen_failure(peer);
        }
        self.hide_unused_peers(&mut status);
        let names = export_names(&self.spec.settings);
        let own = self.spec.peers.first().map(|peer| peer.mine.ip());
        let volumes = self.spec.settings.volumes.iter().enumerate();
        for (index, settings) in volumes {
            let Some(volume) = status.volumes.iter_mut().find(|volume| volume.number == settings.number.0) else {
                continue;
            };
            // Use the first export name, which for the first volume is the resource's name.
            let Some((name, _)) = names.iter().find(|(_, volume)| *volume == index) else { continue };
            if matches!(volume.disk, DiskState::Diskless | DiskState::Failed) {
                let own_reason = match self.opening[index] {
                    Some(_) => Some((DetachCause::Other, "the disk is still being opened")),
                    None => self.reasons.cause(index).zip(self.reasons.of(index)),
                };
                if let Some((cause, reason)) = own_reason {
                    volume.cause = cause;
                    volume.reason = Some(reason.to_owned());
                }
            }
            volume.nbd = self.nbd.uris(name, own).collect();
        }
        status
    }
}
