//! Starts and stops this node's cluster manager.
//!
//! Not here: the commands (`cluster`), restarting the manager after its store has failed (`member_recovery`).

pub(super) mod accept_store;
mod calls;
mod first_primary;
pub(super) mod manager_bridge;
pub(super) mod member_address;
pub(super) mod member_backup;
pub(super) mod member_name;
pub(super) mod member_recovery;
pub(super) mod node;
pub(super) mod pod_restart;
pub(super) mod promote_alone;
pub(super) mod readdress;
mod readiness;
pub(super) mod rebuild;
pub(super) mod replacement;
pub(super) mod unfinished_join;
pub(super) mod volume_definitions;
pub(super) mod watchdog;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::commands::Hazard;
use shimai_cluster::grants::LeaseTiming;
use shimai_io::device_stack;
use shimai_io::retry::{Importance, Retry};
use shimai_io::task::{boxed, spawn};
use shimai_io::tcp::{self, SocketError, StreamOptions};
use shimai_io::watched::Watched;
use shimai_manager::agents::AgentHost;
use shimai_manager::consensus::{self, StartError};
use shimai_manager::joining::StoreError;
use shimai_manager::{Manager, Settings};
use shimai_model::Error;
use shimai_replica::event::Command;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;

use self::member_recovery::StartOutcome;
use self::node::Node;
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::{MemberFile, cluster_error, directory, is_member};
use crate::host::node::ShutdownPhase;
use crate::host::reply_sink::ReplySink;
use crate::resources::operate;

/// How long a Primary without a manager may take to step down cleanly.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The write lock of a node's manager. While it is held, requests wait instead of finding no manager.
type ManagerSlot<'a> = tokio::sync::RwLockWriteGuard<'a, Option<Arc<Manager>>>;

/// Writes the notes before `cluster init` or `join` creates the store, so that an interrupted member finds them.
pub(super) fn prepare(
    node: &Node,
    listen: &[SocketAddr],
    bind: &BindAddresses,
    is_tight: bool,
) -> Result<(), RequestError> {
    refuse_replicated_store(node)?;
    let dir = directory(node);
    if shimai_io::files::exists(&dir.join("log"))? {
        return Ok(());
    }
    if is_member(node)
        && ["member.key", "member.pem", "authority.pem"].iter().all(|name| shimai_io::files::may_exist(&dir.join(name)))
    {
        let message = "this node belongs to a cluster, and is waiting to get its log back from the other members";
        return Err(Error::new(message).next("status").into());
    }
    member_address::check_can_listen(&bind.all_local(listen), &[])?;
    // After `cluster destroy`, a cloned machine must not join under the name of its original.
    if member_name::stored(node.state_dir()).is_none() {
        member_name::require(node, node.unused_name.as_deref())?;
        member_name::check_valid(node)?;
    }
    node.recovery.next_supervisor_id(&node.store_error);
    for name in [member_backup::FILE, "log-end"] {
        // If the directory is not writable, writing the notes reports it.
        let _ = std::fs::remove_file(dir.join(name));
    }
    MemberFile { listen: listen.to_vec(), bind: bind.clone(), is_tight, ..MemberFile::default() }.write(node)
}

/// Starts the manager, if this node belongs to a cluster. If its store or its addresses cannot be used, or the node
/// lacks resources, it is started when that changes.
pub(super) async fn start_supervised(node: &Arc<Node>) -> Result<(), RequestError> {
    start_supervised_in(node, node.manager.write().await).await
}

/// Like [`start_supervised`], for a caller that has locked the slot before any request could arrive.
pub(super) async fn start_supervised_in(node: &Arc<Node>, manager_slot: ManagerSlot<'_>) -> Result<(), RequestError> {
    member_name::publish(node);
    if !is_member(node) {
        return Ok(());
    }
    let supervisor_id = node.recovery.next_supervisor_id(&node.store_error);
    // A failure here shows again when the manager starts.
    let _ = member_recovery::repair_files(node, supervisor_id, false);
    let stage = start_in(node, manager_slot).await?;
    let result = match &stage {
        StartOutcome::Unusable(why) | StartOutcome::NoAddress(why) | StartOutcome::Failed(why) => {
            Err(cluster_error(why.clone()))
        }
        _ => Ok(()),
    };
    spawn(member_recovery::supervise(Arc::clone(node), supervisor_id, stage));
    result
}

/// Tries once to start the manager. An error is a refusal that has nothing to do with the state of the store.
pub(super) async fn start(node: &Arc<Node>) -> Result<StartOutcome, RequestError> {
    start_in(node, node.manager.write().await).await
}

async fn start_in(node: &Arc<Node>, mut manager_slot: ManagerSlot<'_>) -> Result<StartOutcome, RequestError> {
    let dir = directory(node);
    refuse_replicated_store(node)?;
    let MemberFile { listen, bind, is_tight, alone, .. } = match MemberFile::read(node) {
        Ok(member_file) => member_file,
        Err(problem) => return Ok(StartOutcome::Unusable(problem.to_string())),
    };
    let listen = bind.all_local(&listen);
    if !alone.is_empty() || node.shutdown_phase.current() != ShutdownPhase::NotRequested {
        return Err(cluster_error(
            "a volume is served outside the cluster on this node, or the daemon is shutting down".into(),
        ));
    }
    // The state directory may have been unreadable when the daemon started.
    member_name::require(node, member_name::stored(node.state_dir()).as_deref())?;
    crate::host::crash_point::init(node.run_dir());
    let (volume_requests, orders) = unbounded_channel();
    let (event_sender, replica_events) = unbounded_channel();
    let (rollouts, rollout_calls) = unbounded_channel();
    // The path must be absolute, because agents have a different working directory.
    let run_dir = std::path::absolute(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let host = AgentHost {
        run: run_dir.join("agents"),
        tools: run_dir.join("tools"),
        daemon: run_dir,
        watchdog: node.arguments().watchdog.clone(),
        self_fence: node.arguments().self_fence.clone(),
        ocf_root: std::env::var_os("OCF_ROOT").map_or_else(|| AgentHost::default().ocf_root, PathBuf::from),
        ..AgentHost::default()
    };
    if let ended @ 1.. = host.end_leftovers() {
        tracing::warn!("killed {ended} agents that a previous daemon left running");
    }
    crate::storage::snapshots::thaw_leftovers(node.run_dir());
    let missing_tools = provide_tools(&host).err().map(|error| (host.clone(), error));
    let resumption = node.resumptions.take_for_manager();
    // Opening the store counts as a start of this member, so the retries must not get that far.
    if let Err(error) = check_any_address(listen.iter().copied()) {
        return Ok(no_address(node, &error));
    }
    let (raft_timing, timing) = match is_tight {
        true => (consensus::RaftTiming::TIGHT, LeaseTiming::TIGHT),
        false => (consensus::RaftTiming::default(), LeaseTiming::ORDINARY),
    };
    let settings = Settings { folder: dir, listen, raft_timing, timing, host };
    let manager = match Manager::start(settings, resumption, volume_requests, replica_events, rollouts).await {
        Ok(manager) => Arc::new(manager),
        Err(StartError::Store(StoreError::Missing { path })) => {
            return Ok(StartOutcome::Damaged(format!("{path} is missing")));
        }
        Err(StartError::Store(error @ (StoreError::Damaged { .. } | StoreError::Copied { .. }))) => {
            return Ok(StartOutcome::Damaged(error.to_string()));
        }
        Err(error @ (StartError::Store(_) | StartError::Identity(_) | StartError::Log(_))) => {
            return Ok(StartOutcome::Unusable(error.to_string()));
        }
        Err(StartError::Socket(error)) => return Ok(no_address(node, &error)),
        Err(error @ StartError::Thread(_)) => return Ok(failed(node, &error)),
        Err(error) => return Err(cluster_error(error.to_string())),
    };
    node.resync_hook.get_or_init(|| crate::storage::snapshots::resync_hook(node));
    node.copy_manager.set(&manager);
    // Lease renewals reach the volumes through this task, so it must not wait for a worker that computes a status report.
    let runtime = tokio::runtime::Handle::current();
    let orders = manager_bridge::run(Arc::clone(node), orders, event_sender);
    let thread = std::thread::Builder::new().name("volume-orders".to_owned()).spawn(move || runtime.block_on(orders));
    if let Err(source) = thread {
        manager.stop().await;
        let action = "start a thread for the cluster manager".into();
        return Ok(failed(node, &RequestError::System { action, source }));
    }
    if let Some((host, error)) = missing_tools {
        spawn(retry_tools(Arc::downgrade(&manager), host, error));
    }
    spawn(calls::serve(Arc::downgrade(node), rollout_calls));
    spawn(crate::storage::reconciler::run(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(readdress::move_replication_addresses(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::resources::clients::keep_records(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(shimai_manager::address::retry_when_links_return(Arc::downgrade(&manager)));
    spawn(crate::resources::network_paths::keep_current(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::resources::timeouts::keep_current(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::export_port::run(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::mount_points::maintain(Arc::downgrade(&manager)));
    spawn(crate::storage::attachments::end_abandoned(Arc::downgrade(&manager)));
    spawn(crate::storage::forwarded_attachments::run(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::restores::remote::accept_streams(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::pools::limit_resyncs(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::snapshots::run(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::monitoring::alerts::run(Arc::downgrade(&manager)));
    spawn(crate::storage::schedules::run(Arc::downgrade(node), Arc::downgrade(&manager)));
    spawn(crate::storage::operations::advance_operations(Arc::downgrade(&manager), node.blocked_rebuilds.clone()));
    spawn(crate::resources::nbd_ports::share(Arc::downgrade(node), Arc::downgrade(&manager)));
    Ok(StartOutcome::Running(Arc::downgrade(manager_slot.insert(manager))))
}

fn failed(node: &Node, error: &dyn std::error::Error) -> StartOutcome {
    let message = format!("this node cannot start its cluster manager, and keeps trying: {error}");
    node.store_error.report(message.clone());
    StartOutcome::Failed(message)
}

fn provide_tools(host: &AgentHost) -> io::Result<()> {
    host.provide_tools(&std::env::current_exe()?)
}

/// Creates the tools for agents after a failed attempt, for as long as the manager runs.
async fn retry_tools(manager: Weak<Manager>, host: AgentHost, mut error: io::Error) {
    let mut retry = Retry::new(Importance::Required);
    while manager.strong_count() > 0 {
        retry.report(format!("cannot create the Pacemaker tools for agents in {}: {error}", host.tools.display()));
        retry.pause().await;
        let Err(next) = provide_tools(&host) else { return };
        error = next;
    }
}

/// Fails if there are addresses, and this node can listen on none of them.
fn check_any_address(addresses: impl Iterator<Item = SocketAddr>) -> Result<(), SocketError> {
    let results = addresses.map(|address| tcp::listener(address, &StreamOptions::default()).map(drop));
    results.reduce(Result::or).unwrap_or(Ok(()))
}

fn no_address_message(node: &Node, error: &SocketError) -> String {
    let name = node.name();
    format!(
        "this node cannot listen for the other members, and keeps trying: {error}; if its address has changed, run `shimai cluster readdress {name}=IP`"
    )
}

fn no_address(node: &Node, error: &SocketError) -> StartOutcome {
    let message = no_address_message(node, error);
    node.store_error.report(message.clone());
    StartOutcome::NoAddress(message)
}

/// Stops the manager for good, and brings down its volumes.
pub(super) async fn stop_permanently(node: &Arc<Node>) -> Result<(), RequestError> {
    node.recovery.next_supervisor_id(&node.store_error);
    stop(node).await
}

/// Stops the manager, and brings down its volumes, which would otherwise wait for it.
pub(super) async fn stop(node: &Arc<Node>) -> Result<(), RequestError> {
    let manager = node.manager.write().await.take();
    if let Some(manager) = manager {
        manager.stop().await;
    }
    let names = node.managed_names().into_iter();
    let stops: JoinSet<_> = names.map(|name| boxed(bring_down(Arc::clone(node), name))).collect();
    stops.join_all().await.into_iter().collect()
}

/// Brings down a resource whose manager has stopped. It stays listed until then, so that another attempt finds it.
async fn bring_down(node: Arc<Node>, name: String) -> Result<(), RequestError> {
    if let Some(running) = node.find(&name) {
        let out = ReplySink::discarding();
        let mut down = std::pin::pin!(operate::bring_down(&node, &name, &out));
        if let Ok(result) = tokio::time::timeout(DEMOTION_TIMEOUT, &mut down).await {
            result?;
        } else {
            // A Primary that has lost a peer or its lease waits for the manager's decision, which will not come.
            tokio::join!(down, running.command(Command::RevokeTenure)).0?;
        }
    }
    node.unmanage_one(&name);
    Ok(())
}

/// Moves this node's services to other nodes before the daemon exits.
pub(super) async fn hand_over(node: &Node) {
    let manager = node.manager.read().await.clone();
    if let Some(manager) = manager {
        crate::storage::attachments::flush_all(node).await;
        manager.hand_over().await;
    }
}

/// Fails if the state directory is on a replicated volume. A Raft log there would depend on the grant that it must
/// decide, and a resync could roll it back.
fn refuse_replicated_store(node: &Node) -> Result<(), RequestError> {
    let run_dir = std::fs::canonicalize(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let is_volume = |layer: &device_stack::Layer| {
        ["nbd", "drbd"].iter().any(|kind| layer.name.starts_with(kind))
            || layer.file.as_ref().is_some_and(|file| file.starts_with(&run_dir))
    };
    let Some(layer) = device_stack::below(node.state_dir()).into_iter().find(is_volume) else { return Ok(()) };
    Err(cluster_error(format!(
        "{} is on {}, which is a replicated volume; the cluster log needs a local disk (--state-dir)",
        node.state_dir().display(),
        layer.name
    )))
}

/// Returns a warning if running resources share a disk with the Raft log.
pub(super) fn store_hazards(node: &Node) -> Vec<Hazard> {
    let store = device_stack::below(node.state_dir());
    let hazard = |name: String| {
        let disks = node.find(&name)?.resource().volumes.into_iter().filter_map(|volume| volume.disk);
        let shared =
            disks.flat_map(|disk| device_stack::below(Path::new(&disk))).find(|layer| store.contains(layer))?;
        let message = format!(
            "the cluster log in {} shares {} with volume data, such as {name}, so heavy I/O can delay lease renewals; \
             keep volumes on another disk",
            node.state_dir().display(),
            shared.name
        );
        let cure = "pool create --help    (then, for each volume: shimai volume move-pool VOLUME POOL)";
        Some(Hazard { id: "LOG-BESIDE-DATA", sentence: message, cure: cure.into(), property: None })
    };
    Vec::from_iter(node.names().into_iter().find_map(hazard))
}
