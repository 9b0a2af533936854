//! Handles the verbs that change a resource's state, for one resource or for each in turn.

use std::sync::Arc;
use std::time::Duration;

use shimai_config::{Config, Resource};
use shimai_control::refusal::StateRefusal;
use shimai_control::split_brain::size;
use shimai_control::status::{PeerVolumeStatus, ResourceStatus};
use shimai_control::{Options, Request, Response, Verb};
use shimai_io::retry::{Importance, Retry};
use shimai_io::shortage::ShortageWatch;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::units::SECTOR_BYTES;
use shimai_replica::event::Command;
use shimai_replica::refusal::{Code, Refusal};
use tokio::task::JoinHandle;

use super::attach::is_disk_error;
use super::node::Node;
use super::running::{RunningResource, volumes};
use super::{automatic_devices, differences};
use crate::host::error::RequestError;
use crate::host::node::ShutdownPhase;
use crate::host::reply_sink::ReplySink;
use crate::resources::managed;

/// The interval between progress updates while a command waits.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The number of retries during a planned reconnect, which add up to ten seconds. The reconnect normally takes less
/// than one.
const RECONNECT_RETRIES: u32 = 20;
/// The timeout for stopping a resource gracefully, after which it is stopped immediately.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the verb on the named resource, or on all of them. A failure on one resource does not stop the others.
pub(crate) async fn run_on_all(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    if let Some(name) = &request.resource {
        return run_on_one(node, request, name, out).await;
    }
    let mut errors = Vec::new();
    for name in node.all()? {
        let result = run_on_one(node, request, &name, out).await;
        errors.extend(result.err().map(|error| (name, error)));
    }
    RequestError::of_several(errors)
}

/// Handles `up`, using the configuration as it is at the time of the request.
pub(crate) async fn up(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let config = Arc::new(node.config_of_request(request, request.resource.as_deref())?);
    let volume = request.volume;
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.configured(&config)?,
    };
    for_each_locked(node, request, names, out, move |node, name, out| {
        let config = Arc::clone(&config);
        async move { bring_up(&node, &config, &name, volume, &out).await }
    })
    .await
}

/// Handles `down` for one resource or for all.
pub(crate) async fn down(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.all()?,
    };
    let volume = request.volume;
    for_each_locked(node, request, names, out, move |node, name, out| async move {
        refuse_partial_down(&node, &name, volume)?;
        node.settle(&name);
        bring_down(&node, &name, &out).await
    })
    .await
}

/// Brings up all resources that the daemon's own configuration defines for this node. After a shortage it repeats those that have
/// failed, unless an operator has brought them up or down since.
pub(crate) async fn up_all(node: &Arc<Node>) -> Result<(), RequestError> {
    let out = Arc::new(ReplySink::discarding());
    let mut watch = ShortageWatch::begin();
    let mut retry = Retry::new(Importance::Required);
    let mut result = up(node, &Request::new(Verb::Up, None), &out).await;
    while let Err(error) = &result
        && watch.has_seen_shortage()
    {
        retry.report(format!("not everything is up: {error}"));
        retry.pause().await;
        watch.wait_for_end().await;
        if node.shutdown_phase.current() != ShutdownPhase::NotRequested {
            break;
        }
        result = up_unsettled(node, &out).await;
    }
    result
}

/// Brings up the configured resources that have neither been up nor been brought down.
async fn up_unsettled(node: &Arc<Node>, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let request = Request::new(Verb::Up, None);
    let config = Arc::new(node.config_of_request(&request, None)?);
    let names = node.configured(&config)?;
    for_each_locked(node, &request, names, out, move |node, name, out| {
        let config = Arc::clone(&config);
        async move { if node.is_settled(&name) { Ok(()) } else { bring_up(&node, &config, &name, None, &out).await } }
    })
    .await
}

/// Runs `work` on each named resource while holding that resource's lock. If the client disconnects, waiting for a lock
/// is cancelled, but work that has started runs to completion.
///
/// All resources start concurrently, so one that hangs does not block the others. Output is sent in the order of
/// `names`.
pub(crate) async fn for_each_locked<F>(
    node: &Arc<Node>,
    request: &Request,
    names: Vec<String>,
    out: &Arc<ReplySink>,
    work: impl Fn(Arc<Node>, String, Arc<ReplySink>) -> F + Clone + Send + 'static,
) -> Result<(), RequestError>
where
    F: Future<Output = Result<(), RequestError>> + Send + 'static,
{
    let verb = request.verb;
    let shared_request = Arc::new(request.clone());
    let run_locked = move |node: Arc<Node>, name: String, out: Arc<ReplySink>| {
        let work = work.clone();
        let shared_request = Arc::clone(&shared_request);
        async move {
            managed::refuse_manual_command(&node, &shared_request, &name).await?;
            let guard = node.resource_locks.acquire(&name, verb, &out).await;
            run_uncancellable(async move {
                let _guard = guard;
                work(node, name, out).await
            })
            .await
        }
    };
    if let Some(name) = &request.resource {
        return run_locked(Arc::clone(node), name.clone(), Arc::clone(out)).await;
    }
    let mut parts = Vec::new();
    for name in names {
        let (part, lines) = out.part(format!("{verb} {name}"));
        let task = AbortOnDrop(spawn(run_locked(Arc::clone(node), name.clone(), part)));
        parts.push((name, lines, task));
    }
    let mut errors = Vec::new();
    for (name, mut lines, mut task) in parts {
        while let Some(line) = lines.recv().await {
            out.send(line).await;
        }
        let result = (&mut task.0).await.unwrap_or(Err(RequestError::Interrupted));
        errors.extend(result.err().map(|error| (name, error)));
    }
    RequestError::of_several(errors)
}

/// A task that is aborted when this handle is dropped.
struct AbortOnDrop(JoinHandle<Result<(), RequestError>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn run_on_one(node: &Arc<Node>, request: &Request, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let running = node.require(name)?;
    managed::refuse_manual_command(node, request, name).await?;
    let volumes = running.volumes(request.volume)?;
    let is_managed = node.has_grants(name) == Some(true);
    if request.verb == Verb::Primary && !request.options.force {
        differences::refuse_promotion(&running).await?;
    }
    let standalone_refusal =
        |status: &ResourceStatus| standalone_refusal(status).filter(|_| !request.options.wait_after_sb);
    match request.verb {
        Verb::Attach => {
            for volume in volumes {
                attach(&running, volume, request.options.force, out).await?;
            }
            Ok(())
        }
        Verb::Resize => {
            for (position, volume) in volumes.into_iter().enumerate() {
                retry_across_reconnect(position > 0 && is_managed, || resize(node, &running, volume, request, out))
                    .await?;
            }
            Ok(())
        }
        Verb::Secondary => automatic_devices::demote(node, name, out).await,
        Verb::WaitConnect => wait(&running, Command::WaitConnect, "the connection", standalone_refusal, out).await,
        Verb::WaitSync => {
            for volume in volumes {
                let number = number(&running, volume);
                // The Primary of a multi-copy resource starts each resync by itself, if the copy has a disk.
                let is_final = |refusal: &Refusal| {
                    !running.is_multi_copy() || refusal.code == Code::State(StateRefusal::NoLocalDisk)
                };
                let is_unsynced = |status: &ResourceStatus| unsynced_refusal(status, number).filter(is_final);
                let check_blocked =
                    |status: &ResourceStatus| standalone_refusal(status).or_else(|| is_unsynced(status));
                wait(&running, Command::WaitSync { volume }, "the resync", check_blocked, out).await?;
            }
            Ok(())
        }
        _ => {
            let parts = matches!(request.verb, Verb::Invalidate | Verb::InvalidateRemote) && is_managed;
            for (position, command) in commands(request, &volumes).into_iter().enumerate() {
                retry_across_reconnect(position > 0 && parts, || running.command(command.clone())).await?;
            }
            Ok(())
        }
    }
}

/// Runs `attempt`, and retries it on failure if `may_reconnect` is set. Under the cluster manager, the resync of an earlier
/// volume starts with a reconnect, during which commands are refused.
async fn retry_across_reconnect<F: Future<Output = Result<(), RequestError>>>(
    may_reconnect: bool,
    attempt: impl Fn() -> F,
) -> Result<(), RequestError> {
    for _ in 0..if may_reconnect { RECONNECT_RETRIES } else { 0 } {
        if attempt().await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
    attempt().await
}

/// Resizes one volume. If the request gives no size, the size from the current configuration file applies.
async fn resize(
    node: &Node,
    running: &RunningResource,
    volume: usize,
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let name = running.name();
    let number = number(running, volume);
    if crate::host::volume_files::definition_path(node, name).is_some() {
        // The next start would apply the size in the cluster's log again, and could cut off data.
        let message = format!("{name} is a volume, so the cluster sets its size");
        return Err(Error::new(message).next(format!("volume grow {name} --size SIZE")).into());
    }
    let written = node.config_for(name).and_then(|config| node.resolve(&config, name)).ok();
    let of_volume = |resource: &Resource| {
        let found = resource.volumes.iter().find(|volume| volume.number.0 == number);
        found.map_or(0, |volume| volume.options.size_sectors)
    };
    let configured = of_volume(&written.unwrap_or_else(|| running.resource()));
    let sectors = request.options.size_sectors.or(Some(configured).filter(|sectors| *sectors > 0));
    let Options { assume_peer_has_space, assume_clean, force, .. } = request.options;
    out.set_waiting_for(format!("both nodes to accept the new size of {name}/{number}"));
    let bytes = async || {
        let status = running.status().await.ok()?;
        status.volumes.iter().find(|volume| volume.number == number).map(|volume| volume.size_sectors * SECTOR_BYTES)
    };
    let before = bytes().await;
    running.command(Command::Resize { volume, sectors, assume_peer_has_space, assume_clean, force }).await?;
    if let Some((old, new)) = before.zip(bytes().await).filter(|(old, new)| new < old) {
        out.send(Response::Text(format!("{name}/{number} has shrunk from {} to {}", size(old), size(new)))).await;
    }
    if request.options.size_sectors.is_none() {
        running.on_resized(volume, configured);
    }
    // The next command is usually `resize2fs`, so the device must have grown by then.
    if let Some(warning) = super::local_devices::grow(node.run_dir(), running, number).await {
        out.send(Response::Text(warning)).await;
    }
    Ok(())
}

/// Refuses `down RESOURCE/VOLUME` unless that is the resource's only volume, because `down` applies to the whole
/// resource.
fn refuse_partial_down(node: &Node, name: &str, number: Option<u16>) -> Result<(), RequestError> {
    let Some(number) = number else { return Ok(()) };
    let resource = match node.find(name) {
        Some(running) => running.resource(),
        None => node.resolve(&node.config_for(name)?, name)?,
    };
    volumes(&resource, Some(number))?;
    if resource.volumes.len() == 1 {
        return Ok(());
    }
    let others = resource.volumes.len() - 1;
    Err(RequestError::Unknown {
        message: format!(
            "down applies to all of {name}, which has {others} more volumes; to detach one disk, use detach \
             {name}/{number}"
        ),
    })
}

/// Translates a verb into replica commands: one for the resource, or one per volume.
fn commands(request: &Request, volumes: &[usize]) -> Vec<Command> {
    let options = &request.options;
    let force = options.force;
    let each = |command: &dyn Fn(usize) -> Command| volumes.iter().map(|&volume| command(volume)).collect();
    match request.verb {
        Verb::Detach => each(&|volume| Command::Detach { volume, force }),
        Verb::Connect => {
            vec![Command::Connect { discard_my_data: options.discard_my_data, without_undo: options.no_undo }]
        }
        Verb::Disconnect => vec![Command::Disconnect { force }],
        Verb::Primary => vec![Command::Primary { force }],
        Verb::Invalidate => each(&|volume| Command::Invalidate { volume }),
        Verb::InvalidateRemote => each(&|volume| Command::InvalidateRemote { volume }),
        Verb::Verify => {
            let start = options.start_sector;
            let stop = options.stop_sector;
            each(&|volume| Command::Verify { volume, start, stop })
        }
        Verb::Outdate => each(&|volume| Command::Outdate { volume }),
        Verb::PauseSync => each(&|volume| Command::PauseSync { volume }),
        Verb::ResumeSync => each(&|volume| Command::ResumeSync { volume }),
        Verb::SuspendIo => vec![Command::SuspendIo],
        Verb::ResumeIo => vec![Command::ResumeIo],
        Verb::NewCurrentUuid => each(&|volume| Command::NewCurrentUuid { volume, clear_bitmap: options.clear_bitmap }),
        _ => Vec::new(),
    }
}

/// Brings a resource up, and records the error if that fails. With `volume`, only that volume's disk is attached.
pub(crate) async fn bring_up(
    node: &Node,
    config: &Config,
    name: &str,
    volume: Option<u16>,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let result = async { run(node, config, &node.resolve(config, name)?, volume, OnDiskError::Fail, out).await }.await;
    node.record_up_result(name, &result);
    result
}

/// Like `bring_up`, for the cluster manager: a volume whose disk has an I/O error comes up Diskless, as if the error had come
/// just after the start. A failed start would ban the resource from this node, and `attach` could not bring the disk back.
pub(crate) async fn bring_up_managed(
    node: &Node,
    config: &Config,
    name: &str,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let on_error = OnDiskError::StayDiskless;
    let result = async { run(node, config, &node.resolve(config, name)?, None, on_error, out).await }.await;
    node.record_up_result(name, &result);
    result
}

/// Like `bring_up`, but with a given resource definition, which may differ from the configuration.
pub(crate) async fn bring_up_as(
    node: &Node,
    config: &Config,
    wanted: &Resource,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let result = run(node, config, wanted, None, OnDiskError::Fail, out).await;
    node.record_up_result(&wanted.name, &result);
    result
}

/// What a start does when a disk has an I/O error while it is being attached.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDiskError {
    Fail,
    StayDiskless,
}

/// Starts the resource, attaches its disks and connects to its peer. Skips the steps that are already done.
async fn run(
    node: &Node,
    config: &Config,
    wanted: &Resource,
    volume: Option<u16>,
    on_error: OnDiskError,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let running = match node.find(&wanted.name) {
        Some(running) if !running.is_finished() => running,
        _ => {
            volumes(wanted, volume)?;
            node.start(config, wanted.clone()).await?
        }
    };
    let selected = running.volumes(volume)?;
    let status = running.status().await?;
    for volume in to_attach(&running, &status).into_iter().filter(|volume| selected.contains(volume)) {
        let watch = ShortageWatch::begin();
        let Err(error) = attach(&running, volume, false, out).await else { continue };
        if on_error == OnDiskError::Fail
            || watch.has_seen_shortage()
            || !is_disk_error(&error, &running.resource().volumes[volume]).await
        {
            return Err(error);
        }
        tracing::error!(resource = running.name(), "starting without the disk: {error}");
    }
    if status.peers.iter().any(|peer| peer.connection == ConnectionState::StandAlone) {
        running.command(Command::Connect { discard_my_data: false, without_undo: false }).await?;
    }
    Ok(())
}

/// Returns the indexes of the volumes that have a configured disk but are diskless.
pub(crate) fn to_attach(running: &RunningResource, status: &ResourceStatus) -> Vec<usize> {
    let resource = running.resource();
    let is_diskless =
        |number: u16| status.volumes.iter().any(|volume| volume.number == number && volume.disk == DiskState::Diskless);
    let volumes = resource.volumes.iter().enumerate();
    volumes
        .filter(|(_, volume)| volume.disk.is_some() && is_diskless(volume.number.0))
        .map(|(index, _)| index)
        .collect()
}

fn number(running: &RunningResource, volume: usize) -> u16 {
    running.resource().volumes.get(volume).map_or(0, |volume| volume.number.0)
}

async fn attach(running: &RunningResource, volume: usize, force: bool, out: &ReplySink) -> Result<(), RequestError> {
    let name = running.name();
    out.set_waiting_for(format!("the disk of {name}/{} to be attached", number(running, volume)));
    running.attach(volume, force).await
}

/// Disconnects, detaches the disks and stops the resource's thread. Refused while an application has the resource open.
pub(crate) async fn bring_down(node: &Node, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let Some(running) = node.find(name) else {
        automatic_devices::remove(node, name).await;
        return require_configured(node, name);
    };
    out.set_waiting_for(format!("{name} to disconnect and detach its disks"));
    if !running.is_finished() {
        match automatic_devices::run_without(node, &running, Command::Down).await {
            // `NotUp`: another request stopped the resource before it could reply.
            Ok(()) | Err(RequestError::NotUp { .. }) => running.stop_gracefully().await?,
            Err(RequestError::ThreadExited { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    node.forget(&running);
    tracing::info!(resource = name, "down");
    Ok(())
}

/// Runs `work` in its own task, so that it completes even if the caller is cancelled.
pub(crate) async fn run_uncancellable(
    work: impl Future<Output = Result<(), RequestError>> + Send + 'static,
) -> Result<(), RequestError> {
    spawn(work).await.unwrap_or(Err(RequestError::Interrupted))
}

/// Checks that the configuration defines the resource for this node. If so, `down` succeeds although it is not up.
fn require_configured(node: &Node, name: &str) -> Result<(), RequestError> {
    let config = node.config_for(name)?;
    node.resolve(&config, name).map(|_| ())
}

/// Waits for a command to complete, and reports progress. Gives up if `check_blocked` returns a refusal on two consecutive
/// polls; the second poll gives a pending transition time to start.
async fn wait(
    running: &RunningResource,
    command: Command,
    what: &str,
    check_blocked: impl Fn(&ResourceStatus) -> Option<Refusal>,
    out: &ReplySink,
) -> Result<(), RequestError> {
    out.set_waiting_for(format!("waiting for {what} of {}", running.name()));
    let work = running.command(command);
    tokio::pin!(work);
    let mut was_blocked = false;
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_) => {
                let status = running.status().await?;
                let refusal = check_blocked(&status);
                was_blocked = match refusal {
                    Some(refusal) if was_blocked => return Err(RequestError::Refused(refusal)),
                    seen => seen.is_some(),
                };
                let progress = progress(&status, what);
                if let Response::Progress { sentence: message, .. } = &progress {
                    out.set_waiting_for(message.clone());
                }
                out.send(progress).await;
            }
        }
    }
}

fn with_cause(message: String, cause: Option<&str>) -> String {
    match cause {
        Some(cause) => format!("{message}: {cause}"),
        None => message,
    }
}

/// Returns a refusal if the connection is StandAlone, because a wait for the peer could never end.
fn standalone_refusal(status: &ResourceStatus) -> Option<Refusal> {
    let is_alone = status.peers.iter().all(|peer| peer.connection == ConnectionState::StandAlone);
    let cause = status.peers.iter().find_map(|peer| peer.fault());
    // Connecting again would end the same way.
    let verb = if cause.is_some() { "why" } else { "connect" };
    is_alone.then(|| {
        let fact =
            format!("{} is StandAlone and is not trying to connect, so there is nothing to wait for", status.name);
        Refusal::state(StateRefusal::NeedConnection, with_cause(fact, cause))
            .next(format!("{verb} {}", shell::quote(&status.name)))
    })
}

/// Returns a refusal if the volume needs a resync but none is running, because none will start by itself. A paused
/// resync counts as running.
fn unsynced_refusal(status: &ResourceStatus, number: u16) -> Option<Refusal> {
    let volume = status.volumes.iter().find(|volume| volume.number == number)?;
    let connected = |peer: &PeerVolumeStatus| peer.number == number && peer.replication == ConnectionState::Connected;
    let (peer, theirs) =
        status.peers.iter().find_map(|peer| Some((peer, peer.volumes.iter().find(|volume| connected(volume))?)))?;
    let code = match (volume.disk, theirs.peer_disk) {
        (DiskState::Diskless, _) if !volume.client => StateRefusal::NoLocalDisk,
        (_, DiskState::Diskless) => StateRefusal::NoRemoteDisk,
        (DiskState::Inconsistent, DiskState::Inconsistent) => StateRefusal::NoUpToDateDisk,
        (disk, peer_disk) => {
            let needs_sync =
                |disk| matches!(disk, DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent);
            (needs_sync(disk) || needs_sync(peer_disk)).then_some(StateRefusal::LowerThanOutdated)?
        }
    };
    let message = format!(
        "{}: volume {number} is {} here and {} on {}, and no resync is running, so there is nothing to wait for",
        code.text(),
        volume.disk,
        theirs.peer_disk,
        peer.name
    );
    Some(Refusal::state(code, message).next(format!("why {}", shell::quote(&status.name))))
}

/// Builds a progress update for a resource that is connecting or resyncing.
fn progress(status: &ResourceStatus, what: &str) -> Response {
    let syncing = |volume: &PeerVolumeStatus| volume.sync.is_some();
    let found = status.peers.iter().find_map(|peer| peer.volumes.iter().find(|v| syncing(v)).map(|v| (peer, v)));
    if let Some((peer, volume)) = found
        && let Some(sync) = &volume.sync
    {
        let direction = match volume.replication {
            ConnectionState::SyncTarget | ConnectionState::PausedSyncT => "from",
            _ => "to",
        };
        // A paused resync has no rate and no time estimate.
        let is_held = volume.resync_suspended.any();
        let paused = if is_held { ", paused" } else { "" };
        return Response::Progress {
            sentence: format!("resync of {}/{} {direction} {}{paused}", status.name, volume.number, peer.name),
            percent: Some(sync.done_percent),
            rate_bytes_per_s: (!is_held).then_some(sync.rate_kib_per_s.saturating_mul(1024)),
            seconds_left: sync.seconds_left.filter(|_| !is_held),
        };
    }
    let peers: Vec<String> = status
        .peers
        .iter()
        .map(|peer| with_cause(format!("{} is {}", peer.name, peer.connection.name()), peer.reason.as_deref()))
        .collect();
    let message = format!("waiting for {what} of {} ({})", status.name, peers.join(", "));
    Response::Progress { sentence: message, percent: None, rate_bytes_per_s: None, seconds_left: None }
}

/// Stops every resource: gracefully if that takes less than [`STOP_TIMEOUT`], otherwise immediately. A resource stays
/// registered until it has stopped, so an operator can inspect it and unblock it.
pub(crate) async fn stop_all(node: &Node) {
    let _ = tokio::time::timeout(STOP_TIMEOUT, node.wait_for_starts()).await;
    let mut stopping = tokio::task::JoinSet::new();
    for name in node.names() {
        let Some(running) = node.find(&name) else { continue };
        stopping.spawn(async move {
            match tokio::time::timeout(STOP_TIMEOUT, running.stop_gracefully()).await {
                Ok(Ok(())) => tracing::info!(resource = name, "down"),
                Ok(Err(error)) => tracing::warn!(resource = name, "cannot shut down cleanly: {error}"),
                Err(_) => tracing::warn!(resource = name, "did not stop within {} s", STOP_TIMEOUT.as_secs()),
            }
            if !running.is_finished() {
                running.stop_now().await;
            }
            running
        });
    }
    while let Some(stopped) = stopping.join_next().await {
        if let Ok(running) = stopped {
            node.forget(&running);
        }
    }
}

/// Requests the daemon's shutdown and waits until all resources are down. The shutdown continues if the client stops
/// waiting.
pub(crate) async fn shut_down(node: &Node, out: &ReplySink) {
    out.set_waiting_for("all resources to go down");
    let mut ending = node.shutdown_phase.subscribe();
    node.shutdown_phase.send_if_modified(|ending| {
        std::mem::replace(ending, (*ending).max(ShutdownPhase::Started)) == ShutdownPhase::NotRequested
    });
    // This cannot fail, because the daemon holds the sender until it exits.
    let _ = ending.wait_for(|ending| *ending == ShutdownPhase::Done).await;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn resyncing(is_held: bool) -> ResourceStatus {
        serde_json::from_value(json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Primary", "write_ordering": "flush",
            "peers": [{"name": "bravo", "node_id": 1, "connection": "Connected", "role": "Secondary", "volumes": [
                {"number": 0, "replication": if is_held { "PausedSyncS" } else { "SyncSource" },
                 "peer_disk": "Inconsistent", "resync_suspended": {"peer": is_held},
                 "sync": {"done_percent": 40.0, "rate_kib_per_s": 100, "seconds_left": 7}}]}]
        }))
        .unwrap()
    }

    #[test]
    fn paused_resync_reports_no_rate() {
        let shown = |is_held| match progress(&resyncing(is_held), "") {
            Response::Progress { percent, rate_bytes_per_s, seconds_left, .. } => {
                (percent, rate_bytes_per_s, seconds_left)
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(shown(false), (Some(40.0), Some(102_400), Some(7)));
        assert_eq!(shown(true), (Some(40.0), None, None));
    }
}
