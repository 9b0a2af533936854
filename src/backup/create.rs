//! Takes one backup. It creates a checkpoint and copies from its exports the data that changed since the last
//! backup.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use shimai_client::admin::request_text;
use shimai_client::nbd::{Connection, ExportAddress};
use shimai_control::backup_record::{BackupSummary, Step};
use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::identity::{DataIdentity, Freshness};
use shimai_control::private_request::PrivateRequest;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};
use shimai_io::clock;
use shimai_model::ids::CheckpointId;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};
use shimai_nbd::client::ClientError;
use shimai_nbd::wire::OptionReplyKind;

use super::directory::BackupDirectory;
use super::encryption::check_recipients;
use super::former_names::FormerNames;
use super::next_backup::{Destination, NextBackup, Written};
use super::origin::Origin;
use super::owner::DaemonUser;
use super::pipeline::Pipeline;
use super::recipients::KeySources;
use super::requests::{DaemonRequest, Registrations};
use super::retention;
use super::room::SharedRoom;
use super::snapshot_changes::{ChangedSnapshot, Changes};
use super::store::LockError;
use super::watchdog::OpenCheckpoint;
use super::{CopyIsBehind, Daemon, Job, Location, Output, activity, flush, mount_check, own_volume};

/// How often a job that waits tries the lock of its directory.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A schedule with a shorter interval waits this long for the lock.
const LOCK_WAIT_SECONDS_MIN: u64 = 60;

/// Takes a backup from the node of `daemon`. It blocks for as long as the directory does.
pub(super) fn take(daemon: &Daemon, job: &Job, open: &OpenCheckpoint, report: &dyn Fn(Output)) -> Result<()> {
    // The claim of a scheduled run holds its snapshot.
    let snapshot = job.snapshot.as_ref().filter(|_| !job.is_scheduled);
    let _hold = snapshot.map(|snapshot| daemon.hold_snapshot(&job.resource, snapshot, report)).transpose()?;
    let mut waited = Duration::ZERO;
    loop {
        // Each attempt asks the daemon again, because the copy may fall behind while the job waits.
        let result = take_unless_locked(daemon, job, open, report);
        let is_held = result.as_ref().is_err_and(|it| it.downcast_ref::<LockError>() == Some(&LockError::Held));
        if !is_held || !may_wait_for_lock(job, waited) {
            return result;
        }
        activity::record();
        let pause = LOCK_RETRY_INTERVAL.min(Duration::from_secs(job.stall_seconds.unwrap_or(u64::MAX)) / 2);
        clock::pause(pause);
        waited += pause;
    }
}

/// A scheduled run waits only until the next one is due, so that its error names the lock and no run is skipped.
fn may_wait_for_lock(job: &Job, waited: Duration) -> bool {
    job.waits && job.interval_seconds.is_none_or(|it| waited.as_secs() < it.max(LOCK_WAIT_SECONDS_MIN))
}

fn take_unless_locked(daemon: &Daemon, job: &Job, open: &OpenCheckpoint, report: &dyn Fn(Output)) -> Result<()> {
    let location = Location::parse(&job.directory)?;
    check_recipients(&job.recipients)?;
    let status = daemon.status(&job.resource)?;
    match reason_to_use_peer(&status) {
        Some(why) if job.if_preferred => {
            report(Output::Summary(format!("{}: skipping the backup on this node: {why}", status.name)));
            return Ok(());
        }
        Some(why) if matches!(&status.peers[..], [peer] if !peer.is_connected()) => {
            report(Output::Note(format!("{}: {why}", status.name)))
        }
        _ => {}
    }
    let name = &status.name;
    let is_current = status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate);
    let mut identity = fetch_identity(daemon, name)?;
    ensure!(
        is_current || identity.is_multi_copy != Some(true) || job.snapshot.is_some(),
        "this node has no UpToDate copy of {name}; run the backup on a node that `shimai status` lists as up to date"
    );
    let freshness = if job.snapshot.is_none() { identity.freshness } else { Freshness::Current };
    ensure!(freshness != Freshness::Behind, CopyIsBehind { name: name.clone() });
    ensure!(
        freshness != Freshness::Unconfirmed || job.accepts_old_data,
        "the copy of {name} on this node may lack the latest writes, because the node has no quorum or no connection to its peer; run the backup on the Primary, or add --force"
    );
    identity.description.is_unconfirmed = freshness == Freshness::Unconfirmed;
    identity.description.name.clone_from(name);
    identity.description.snapshot.clone_from(&job.snapshot);
    identity.description.awaits_format =
        job.snapshot.as_ref().is_some_and(|it| identity.unformatted_snapshots.contains(it));
    let mounted = mount_check::check(daemon, &location.join(name))?;
    if let Some(target) = &mounted
        && own_volume::holds(&target.directory, &identity)?
    {
        bail!(
            "{location} is on {name} itself, so the backup would be lost with the volume; choose a directory on another disk"
        );
    }
    let _user = DaemonUser::switch_for(location.join(name), &daemon.socket);
    let mut backup_dir = BackupDirectory::open(location.join(name))?;
    backup_dir.store.lock().context(location.join(name))?;
    backup_dir.store.warnings().into_iter().map(Output::Summary).for_each(report);
    let former_names = FormerNames::of(daemon, &job.resource);
    let key_sources = KeySources {
        location: &location,
        directory: &backup_dir,
        identity: &identity,
        checkpoints: &tracked_checkpoints(daemon, name)?,
        former_names: &former_names.names,
    };
    let recipients = key_sources.choose(job, report)?;
    let volumes = status.volumes.iter().map(|it| it.number).collect();
    let may_delete = &|| confirm_keep(daemon, job, report);
    let registrations = daemon.require::<Option<Registrations>>(name, &DaemonRequest::Registrations)?;
    let has_series = registrations.is_some();
    let register = &|series: u64, CheckpointId(checkpoint): CheckpointId| match identity.registered_backup {
        None => false,
        Some(_) if has_series => {
            daemon.require::<()>(&job.resource, &DaemonRequest::RegisterInSeries { series, checkpoint }).is_ok()
        }
        Some(_) => daemon.step(&job.resource, Step::Register { checkpoint }).is_ok(),
    };
    let to = Destination {
        directory: &backup_dir,
        identity: &identity,
        volumes,
        recipients,
        keep: job.keep,
        may_delete,
        registrations,
        restored_from: daemon.require(&job.resource, &DaemonRequest::Source)?,
        register,
        shared_room: SharedRoom::find(daemon, &job.resource, &location.join(name), report)?,
        report,
    };
    let run = Run { daemon, report, job, open, status, to };
    let write = || run.take_backup(job.is_full);
    let written =
        if freshness == Freshness::Unconfirmed { write()? } else { retention::take_with_room(&run.to, &write)? };
    report(Output::Complete);
    if freshness == Freshness::Unconfirmed {
        report(Output::Summary(format!(
            "{}: the backup may lack the latest writes, so no old backup is deleted, and a restore needs its path",
            job.resource
        )));
        return Ok(());
    }
    retention::apply(&run.to, &written, &|| run.take_backup(true))?;
    former_names.expire(&run.to, &location)
}

/// Whether the job may still delete old backups. If not, reports why.
fn confirm_keep(daemon: &Daemon, job: &Job, report: &dyn Fn(Output)) -> bool {
    let Some(keep) = job.keep.filter(|_| job.is_scheduled) else { return true };
    let name = &job.resource;
    let location = job.directory.display().to_string();
    let Err(why) = daemon.step(name, Step::ConfirmKeep { location, keep }) else { return true };
    report(Output::Summary(format!("{name}: --keep deletes nothing this time: {why:#}")));
    false
}

/// One run of `backup`.
struct Run<'a> {
    daemon: &'a Daemon,
    report: &'a dyn Fn(Output),
    job: &'a Job,
    open: &'a OpenCheckpoint,
    status: ResourceStatus,
    to: Destination<'a>,
}

impl Run<'_> {
    /// Writes the next backup.
    fn take_backup(&self, is_full: bool) -> Result<Written> {
        let Self { daemon, status, to: Destination { identity, directory, .. }, .. } = self;
        let known = tracked_checkpoints(daemon, &status.name)?;
        let next = NextBackup::plan(&self.to, &known, is_full)?;
        let last = next.last_checkpoint();
        let parent = next.since();
        let mut abandoned = directory.store.abandoned_checkpoints(&*directory.contents()?);
        // The next attempt to upload a snapshot needs its checkpoint.
        abandoned.retain(|id| !identity.snapshots.values().any(|it| *it == id.0));
        for killed in abandoned.iter().filter(|id| known.contains(id) && last.is_some_and(|last| last != **id)) {
            // The checkpoint may already have been deleted.
            let _ = daemon.send(self.request(Verb::CheckpointForget, Some(killed.to_string())));
        }
        if let Some(snapshot) = &identity.description.snapshot {
            return self.copy_snapshot(snapshot, &next, &known).map_err(|error| {
                explain_deleted_snapshot(error, identity, fetch_identity(daemon, &status.name).ok().as_ref())
            });
        }
        let since = parent.map(|id| id.to_string());

        let created = flush::create_checkpoint(daemon, self.job, since, self.report)?;
        self.open.replace(Some(created.name.clone()));
        let checkpoint = CheckpointId::parse(&created.name).context("the checkpoint has an invalid name")?;
        let written = fetch_identity(daemon, &status.name).and_then(|current| {
            ensure!(current.freshness != Freshness::Behind, CopyIsBehind { name: status.name.clone() });
            ensure!(
                !Origin::new(0, identity).contradicts(&Origin::new(0, &current)),
                "the volume {} was deleted in the meantime",
                status.name
            );
            ensure!(
                current.description.history == identity.description.history,
                "{} was promoted by force in the meantime; run the backup again",
                status.name
            );
            ensure!(
                !identity.is_being_restored && !current.is_being_restored,
                "cannot back up {0}, because a restore of it has not finished; see `shimai why {0}`",
                shell::quote(&status.name)
            );
            ensure!(
                created.images.len() == status.volumes.len(),
                "the checkpoint's exports have already closed; see shimaid's log"
            );
            let exports = created.images.iter().map(|uri| uri.parse()).collect::<Result<Vec<_>>>()?;
            self.write(&next, checkpoint, &exports)
        });
        let written = written.map_err(|error| explain_failure(error, why_images_ended(status, &created)));
        self.open.replace(None);
        let obsolete = if written.is_ok() { last } else { Some(checkpoint) };
        let forget = obsolete.map(|id| (Verb::CheckpointForget, id.to_string()));
        for (verb, name) in [(Verb::CheckpointRelease, created.name)].into_iter().chain(forget) {
            // Ignore errors: the exports time out, and the oldest checkpoints are dropped to make room.
            let _ = daemon.send(self.request(verb, Some(name)));
        }
        let kind = if parent.is_some() { "incremental" } else { "full" };
        written.inspect(|written| self.announce(written, kind))
    }

    /// Writes a snapshot. Only one with a checkpoint can be part of a longer chain.
    fn copy_snapshot(&self, snapshot: &str, next: &NextBackup<'_>, known: &[CheckpointId]) -> Result<Written> {
        let name = &self.status.name;
        let checkpoint = CheckpointId(*self.to.identity.snapshots.get(snapshot).with_context(|| {
            format!("this node does not have the snapshot {name}@{snapshot}; see `shimai snapshot list {name}`")
        })?);
        let uri = self.status.volumes.first().and_then(|volume| volume.nbd.first()).context("it is not exported")?;
        let export = ExportAddress { export: format!("{name}@{snapshot}"), ..uri.parse()? };
        let (written, kind) = match next.since().map(|since| self.changes_between(since, checkpoint)) {
            None => (self.write(next, checkpoint, &[export])?, "full"),
            Some(Ok(ref changes)) => {
                let open =
                    |_| Ok(ChangedSnapshot { export: Pipeline::new(Connection::open(&export)?, self.report), changes });
                (next.write(checkpoint, &open)?, "incremental")
            }
            Some(Err(why)) => {
                (self.report)(Output::Note(format!("{}: taking a full backup: {why:#}", *name)));
                return self.take_backup(true);
            }
        };
        if let Some(last) = next.last_checkpoint().filter(|it| *it != checkpoint && known.contains(&checkpoint)) {
            // The oldest checkpoints are dropped to make room anyway.
            let _ = self.daemon.send(self.request(Verb::CheckpointForget, Some(last.to_string())));
        }
        self.announce(&written, kind);
        Ok(written)
    }

    /// The daemon exports the marks of checkpoints only with the images of a later one, so this creates one for a moment.
    fn changes_between(&self, since: CheckpointId, snapshot: CheckpointId) -> Result<Changes> {
        let created = self.create_checkpoint(Some(snapshot.to_string()))?;
        let export = created.images.first().context("it is not exported");
        let changes = export.and_then(|uri| Changes::read(&uri.parse()?, [since, snapshot]));
        for verb in [Verb::CheckpointRelease, Verb::CheckpointForget] {
            // The exports time out.
            let _ = self.daemon.send(self.request(verb, Some(created.name.clone())));
        }
        changes
    }

    fn write(&self, next: &NextBackup<'_>, checkpoint: CheckpointId, exports: &[ExportAddress]) -> Result<Written> {
        let context = next.since().map_or("base:allocation".into(), |id| format!("qemu:dirty-bitmap:{id}"));
        next.write(checkpoint, &|index| {
            let export = exports.get(index).context("it is not exported")?;
            Ok(Pipeline::new(Connection::open_with_context(export, &context)?, self.report))
        })
    }

    /// Reports a new backup to the operator and to the cluster.
    fn announce(&self, &Written { id, checkpoint: CheckpointId(checkpoint), bytes_read }: &Written, kind: &str) {
        let place = self.to.directory.backup_dir(id);
        let volume_id = self.to.identity.volume_id;
        (self.report)(Output::Summary(format!("{}: {kind}, {} KiB read", place, bytes_read >> 10)));
        let taken =
            BackupSummary { location: place.absolute().to_string(), checkpoint, volume_id, ..BackupSummary::default() };
        if volume_id.is_some()
            && let Err(error) = self.daemon.step(&self.status.name, Step::Taken(taken))
        {
            (self.report)(Output::Note(format!(
                "the backup is complete, but the cluster has not recorded it: {error}"
            )));
        }
    }

    fn request(&self, verb: Verb, checkpoint: Option<String>) -> Request {
        let mut request = Request::new(verb, Some(&self.status.name));
        request.options.checkpoint = checkpoint;
        request
    }

    fn create_checkpoint(&self, since: Option<String>) -> Result<CheckpointStatus> {
        let mut created = checkpoints(self.daemon, self.request(Verb::CheckpointCreate, since))?;
        created.pop().context("the checkpoint no longer exists")
    }
}

/// Sends a request whose reply lists checkpoints.
fn checkpoints(daemon: &Daemon, mut request: Request) -> Result<Vec<CheckpointStatus>> {
    request.options.json = true;
    let text = |line| if let Response::Text(text) = line { Some(text) } else { None };
    Ok(serde_json::from_str(&daemon.send(request)?.into_iter().filter_map(text).collect::<String>())?)
}

/// The checkpoints since which the node tracks the changes of a resource.
fn tracked_checkpoints(daemon: &Daemon, resource: &str) -> Result<Vec<CheckpointId>> {
    let listed = checkpoints(daemon, Request::new(Verb::CheckpointList, Some(resource)))?;
    Ok(listed.iter().filter_map(|it| CheckpointId::parse(&it.name)).collect())
}

fn fetch_identity(daemon: &Daemon, resource: &str) -> Result<DataIdentity> {
    let request = PrivateRequest::DataIdentity { resource: resource.into() };
    match request_text(&daemon.socket, request.encode(), Some(daemon.timeout))? {
        Ok(json) => serde_json::from_str(&json).context("cannot decode shimaid's reply"),
        Err(refusal) => anyhow::bail!("{}", refusal.complaint().unwrap_or_default()),
    }
}

/// Why the daemon has ended the images of a checkpoint, if it has. It then refuses to open them, with the reason.
fn why_images_ended(status: &ResourceStatus, created: &CheckpointStatus) -> Option<ClientError> {
    let volume = status.volumes.first()?;
    let export = format!("{}/{}/{}", status.name, volume.number, created.name);
    let address = ExportAddress { export, ..volume.nbd.first()?.parse().ok()? };
    Connection::open(&address).map(Connection::close).err()?.downcast().ok()
}

/// The error of a failed backup, given the daemon's `refusal` to open its images again.
fn explain_failure(error: anyhow::Error, refusal: Option<ClientError>) -> anyhow::Error {
    match refusal {
        // The daemon no longer knows a reason, so the original error stays.
        Some(ClientError::Refused { reply: OptionReplyKind::ERR_UNKNOWN, .. }) => error
            .context("the checkpoint was closed by a stop of the volume, a rollback or a timeout; repeat the backup"),
        Some(ClientError::Refused { message: cause, .. }) => anyhow!("no backup was made: {cause}"),
        _ => error,
    }
}

/// Adds the cause to the error of a backup whose snapshot this node had `before`, and no longer has `now`.
fn explain_deleted_snapshot(error: anyhow::Error, before: &DataIdentity, now: Option<&DataIdentity>) -> anyhow::Error {
    let name = &before.description.name;
    match before.description.snapshot.as_ref().zip(now.filter(|it| it.volume_id.is_some())) {
        Some((snapshot, now)) if before.snapshots.contains_key(snapshot) && !now.snapshots.contains_key(snapshot) => {
            error.context(format!("the snapshot {name}@{snapshot} was deleted during the backup; back up another one"))
        }
        _ => error,
    }
}

/// With more than two hosts, the Primary takes the backup, or the first current copy if the Primary has none.
fn reason_to_use_other_copy(status: &ResourceStatus) -> Option<String> {
    let is_current = status.volumes.iter().all(|it| it.disk == DiskState::UpToDate);
    let connected = || status.peers.iter().filter(|peer| peer.is_connected());
    let current = || connected().filter(|peer| peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate));
    if status.role == Role::Primary && is_current {
        return None;
    }
    let has_primary = status.role == Role::Primary || connected().any(|peer| peer.role == Role::Primary);
    if !has_primary || current().any(|peer| peer.role == Role::Primary) {
        return Some("with more than two hosts, the Primary takes the backup".to_owned());
    }
    let first =
        current().filter(|peer| !is_current || peer.node_id < status.node_id).min_by_key(|peer| peer.node_id)?;
    Some(format!("{} is {} and UpToDate, so it takes the backup", first.name, first.role))
}

/// Returns the reason why the peer should take the backup instead, if there is one. If two nodes are connected and at
/// least one is UpToDate, exactly one of them gets `None`.
fn reason_to_use_peer(status: &ResourceStatus) -> Option<String> {
    if status.peers.len() > 1 {
        return reason_to_use_other_copy(status);
    }
    let peer = status.peers.first()?;
    let is_peer_usable = peer.is_connected() && peer.volumes.iter().all(|it| it.peer_disk == DiskState::UpToDate);
    let is_local_usable = status.volumes.iter().all(|it| it.disk == DiskState::UpToDate);
    let comes_first = (peer.role == Role::Primary, peer.node_id) < (status.role == Role::Primary, status.node_id);
    if !peer.is_connected() && status.role != Role::Primary {
        return Some(format!("{} is not connected, and may have newer data", peer.name));
    }
    (is_peer_usable && (comes_first || !is_local_usable))
        .then(|| format!("{} is {} and UpToDate, so it takes the backup", peer.name, peer.role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_export_keeps_the_original_error_and_a_refusal_with_a_reason_replaces_it() {
        for (reply, ending) in [
            (OptionReplyKind::ERR_UNKNOWN, "repeat the backup: original"),
            (OptionReplyKind::ERR_POLICY, "no backup was made: reason"),
        ] {
            let refusal = ClientError::Refused { reply, message: "reason".into() };
            let text = format!("{:#}", explain_failure(anyhow!("original"), Some(refusal)));
            assert!(text.ends_with(ending), "{text}");
        }
    }

    #[test]
    fn failure_names_a_snapshot_only_if_it_was_deleted_during_the_backup() {
        let without = DataIdentity { volume_id: Some(1), ..DataIdentity::default() };
        let mut with = DataIdentity { snapshots: [("auto".to_owned(), 1)].into(), ..without.clone() };
        with.description.snapshot = Some("auto".into());
        for (now, is_named) in [(Some(&without), true), (Some(&with), false), (None, false)] {
            let text = format!("{:#}", explain_deleted_snapshot(anyhow!("original"), &with, now));
            assert_eq!(text.contains("@auto was deleted"), is_named, "{text}");
        }
    }

    #[test]
    fn scheduled_run_waits_for_the_lock_for_its_interval_and_at_least_a_minute() {
        for (waits, interval_seconds, waited, expected) in [
            (false, None, 0, false),
            (true, None, 9999, true),
            (true, Some(2), 59, true),
            (true, Some(2), 60, false),
            (true, Some(3600), 3599, true),
            (true, Some(3600), 3600, false),
        ] {
            let job = Job { waits, interval_seconds, ..Job::default() };
            assert_eq!(may_wait_for_lock(&job, Duration::from_secs(waited)), expected, "{interval_seconds:?} {waited}");
        }
    }
}
