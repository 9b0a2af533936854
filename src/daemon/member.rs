//! This node's life as a member: its manager begins with the daemon, and begins anew when its store does not count any more.
//!
//! ```text
//! start ─▶ takes part ─▶ left behind, or found forgetful ─▶ all stops here ─┐
//!   │  ▲                                                                    │
//!   │  └─ a majority takes it in, with an empty log and no vote yet ◀───────┤
//!   └─▶ the store is damaged, or a copy ────────────────────────────────────┘
//! ```
//!
//! Not here: what people type (`cluster`).

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::unbounded_channel;

use super::node::{Ending, Node};
use super::problem::Problem;
use super::server::Out;
use super::{operate, rollout, tenure};
use crate::cluster::grants::Timing;
use crate::cluster::timeline::words;
use crate::cluster::words::Hazard;
use crate::io::{date::date, files, stack};
use crate::manager::agents::Host;
use crate::manager::consensus::{self, StartError};
use crate::manager::joining::{self, StoreError};
use crate::manager::{Manager, Settings};

/// How long to wait before others are asked again to let this node come back.
const AGAIN: Duration = Duration::from_secs(2);

/// What the member has to know without its log.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// Where it listens.
    pub(super) listen: Vec<SocketAddr>,
    /// Whether it loses patience early, as all members do.
    pub(super) is_tight: bool,
    /// Where the others are: whom to ask when the log is lost.
    pub(super) others: Vec<SocketAddr>,
    /// Resources that an operator has promoted past the log. As long as there is one, the manager does not run.
    pub(super) alone: Vec<String>,
}

impl Notes {
    const FILE: &str = "listen.json";

    pub(super) fn read(node: &Node) -> Result<Self, Problem> {
        let path = folder(node).join(Self::FILE);
        let text = std::fs::read(&path).map_err(|error| failed(format!("{}: {error}", path.display())))?;
        serde_json::from_slice(&text).map_err(|error| failed(format!("{}: {error}", path.display())))
    }

    pub(super) fn write(&self, node: &Node) -> Result<(), Problem> {
        let text = serde_json::to_vec(self).expect("addresses are text");
        let path = folder(node).join(Self::FILE);
        let is_made = DirBuilder::new().recursive(true).mode(0o700).create(folder(node));
        is_made
            .and_then(|()| files::replace(&path, &text))
            .map_err(|source| Problem::System { action: format!("write {}", path.display()), source })
    }
}

/// Where the member keeps who it is, and its log.
pub(super) fn folder(node: &Node) -> PathBuf {
    node.state_dir().join("cluster")
}

/// Whether this node belongs to a cluster.
pub(super) fn is_one(node: &Node) -> bool {
    folder(node).join("log").exists()
}

/// Comes before the member's store, which makes a member: whatever interrupts us, a member finds its notes. Who is one already keeps them.
pub(super) fn prepare(node: &Node, listen: &[SocketAddr], is_tight: bool) -> Result<(), Problem> {
    refuse_replicated_store(node)?;
    if is_one(node) { Ok(()) } else { Notes { listen: listen.to_vec(), is_tight, ..Notes::default() }.write(node) }
}

/// Begins the manager, if this node belongs to a cluster.
pub(super) async fn begin(node: &Arc<Node>) -> Result<(), Problem> {
    if is_one(node) {
        let (node, manager) = (Arc::clone(node), start(node).await?.as_ref().map(Arc::downgrade));
        tokio::spawn(async move {
            if let Err(problem) = take_part(&node, manager).await {
                tracing::error!("this node takes no part in its cluster: {problem}");
            }
        });
    }
    Ok(())
}

/// `None`: its store must not be used.
async fn start(node: &Arc<Node>) -> Result<Option<Arc<Manager>>, Problem> {
    // Who asks meanwhile waits, and is not told that there is no manager.
    let mut place = node.manager.write().await;
    let folder = folder(node);
    refuse_replicated_store(node)?;
    let Notes { listen, is_tight, alone, .. } = Notes::read(node)?;
    if !alone.is_empty() || *node.ending.borrow() != Ending::No {
        return Err(failed("a volume is served here past the cluster, or the daemon ends".into()));
    }
    let (errands, orders) = unbounded_channel();
    let (heard, words) = unbounded_channel();
    let (rollouts, asked) = unbounded_channel();
    // Agents run in other folders than we do.
    let run_dir = std::path::absolute(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let host = Host {
        run: run_dir.join("agents"),
        tools: run_dir.join("tools"),
        daemon: run_dir,
        watchdog: node.arguments().watchdog.clone(),
        self_fence: node.arguments().self_fence.clone(),
        ocf_root: std::env::var_os("OCF_ROOT").map_or_else(|| Host::default().ocf_root, PathBuf::from),
        ..Host::default()
    };
    if let ended @ 1.. = host.end_leftovers() {
        tracing::warn!("{ended} agents were still at work for a former daemon, and are ended");
    }
    let installed = std::env::current_exe().and_then(|program| host.provide_tools(&program));
    if let Err(error) = installed {
        tracing::warn!("agents will not find the tools that they call, in {}: {error}", host.tools.display());
    }
    let (patience, timing) = match is_tight {
        true => (consensus::Timing::TIGHT, Timing::TIGHT),
        false => (consensus::Timing::default(), Timing::ORDINARY),
    };
    let settings = Settings { folder, listen, patience, timing, host };
    let manager = match Manager::start(settings, errands, words, rollouts).await {
        Err(StartError::Store(error @ (StoreError::Damaged { .. } | StoreError::Copied { .. }))) => {
            tracing::error!("{error}");
            return Ok(None);
        }
        started => started.map_err(|error| failed(error.to_string()))?,
    };
    tokio::spawn(tenure::follow(Arc::clone(node), orders, heard));
    tokio::spawn(rollout::follow(Arc::downgrade(node), asked));
    let manager = Arc::new(manager);
    *place = Some(Arc::clone(&manager));
    Ok(Some(manager))
}

/// Ends when somebody ends the manager.
async fn take_part(node: &Arc<Node>, mut manager: Option<Weak<Manager>>) -> Result<(), Problem> {
    loop {
        if let Some(manager) = manager {
            let Some(manager) = until_superseded(node, &manager).await else { return Ok(()) };
            tracing::warn!("the cluster has gone on without this node's log, so it begins anew");
            if manager.retire().await {
                manager.stand_down().await;
            }
            drop(manager);
            end(node).await?;
        }
        while let Err(error) = joining::rejoin(&folder(node), &Notes::read(node)?.others, None).await {
            tracing::warn!("this node cannot take part in its cluster yet: {error}");
            tokio::time::sleep(AGAIN).await;
        }
        manager = start(node).await?.as_ref().map(Arc::downgrade);
    }
}

/// Notes meanwhile where the others are, and logs what happens. `None`: the manager has ended.
async fn until_superseded(node: &Node, manager: &Weak<Manager>) -> Option<Arc<Manager>> {
    let ways = |manager: Arc<Manager>| (manager.consensus().is_superseded(), manager.consensus().state());
    let (mut superseded, mut state) = manager.upgrade().map(ways)?;
    let mut noted = Vec::new();
    let mut told = state.borrow().timeline.last();
    loop {
        let latest = Arc::clone(&state.borrow_and_update());
        for it in latest.timeline.after(std::mem::replace(&mut told, latest.timeline.last())) {
            tracing::info!(event = ?it.kind, at = date(it.at.0), "{}", words(it));
        }
        let others = latest.members.iter().filter(|(name, _)| *name != node.name());
        let others: Vec<SocketAddr> = others.flat_map(|(_, member)| member.addresses.clone()).collect();
        if others != noted {
            noted.clone_from(&others);
            if let Err(problem) = Notes::read(node).and_then(|notes| Notes { others, ..notes }.write(node)) {
                tracing::warn!("it is not noted where the other members are: {problem}");
            }
        }
        tokio::select! {
            is_over = superseded.wait_for(|is_superseded| *is_superseded) => return is_over.ok().and(manager.upgrade()),
            changed = state.changed() => changed.ok()?,
        }
    }
}

/// Ends the manager, and brings down the volumes that it has looked after: they would wait for it.
pub(super) async fn end(node: &Arc<Node>) -> Result<(), Problem> {
    let manager = node.manager.write().await.take();
    if let Some(manager) = manager {
        manager.stop().await;
    }
    let names = node.unmanage();
    for name in names {
        operate::bring_down(node, &name, &Out::unread()).await?;
    }
    Ok(())
}

/// What runs here goes to others before the daemon ends.
pub(super) async fn hand_over(node: &Node) {
    let manager = node.manager.read().await.clone();
    if let Some(manager) = manager {
        manager.hand_over().await;
    }
}

/// A log on a replicated volume waits for the grant that it is to decide about, and goes back in time with a resync.
fn refuse_replicated_store(node: &Node) -> Result<(), Problem> {
    let run_dir = std::fs::canonicalize(node.run_dir()).unwrap_or_else(|_| node.run_dir().to_owned());
    let is_volume = |layer: &stack::Layer| {
        ["nbd", "drbd"].iter().any(|kind| layer.name.starts_with(kind))
            || layer.file.as_ref().is_some_and(|file| file.starts_with(&run_dir))
    };
    let Some(layer) = stack::below(node.state_dir()).into_iter().find(is_volume) else { return Ok(()) };
    Err(failed(format!(
        "{} lies on {}, a volume that is served to this machine; the cluster's log needs a disk of the node's own (--state-dir)",
        node.state_dir().display(),
        layer.name
    )))
}

/// Volumes whose writes go to the same disk as the log's.
pub(super) fn store_hazards(node: &Node) -> Vec<Hazard> {
    let store = stack::below(node.state_dir());
    let hazard = |name: String| {
        let disks = node.find(&name)?.resource().volumes.into_iter().filter_map(|volume| volume.disk);
        let shared = disks.flat_map(|disk| stack::below(Path::new(&disk))).find(|layer| store.contains(layer))?;
        let sentence = format!(
            "the cluster's log in {} shares {} with {name}: a disk that is busy with data delays leases; --state-dir names another place",
            node.state_dir().display(),
            shared.name
        );
        Some(Hazard { id: "LOG-BESIDE-DATA", sentence, cure: "shutdown".into(), property: None })
    };
    node.names().into_iter().filter_map(hazard).collect()
}

pub(super) fn failed(sentence: String) -> Problem {
    Problem::Cluster { sentence, is_usage: false, next: None }
}
