//! The cluster manager of this node: begun when the node belongs to a cluster, and asked what people type.
//!
//! Who comes and goes is typed on nodes that may have no manager yet, so it is understood here. Everything else is the manager's.
//!
//! Not here: what the manager decides (`cluster`), what it does with replicas (`tenure`).

use std::fs::DirBuilder;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::unbounded_channel;

use super::node::Node;
use super::operate;
use super::problem::Problem;
use super::server::Out;
use super::tenure;
use crate::cluster::configuration::Configuration;
use crate::cluster::grants::Timing;
use crate::cluster::state::MemberKind;
use crate::cluster::words::{self, Command, Membership, Wish};
use crate::control::{Request, Response};
use crate::io::files;
use crate::manager::agents::Host;
use crate::manager::joining::{self, JoinError, Newcomer, Token};
use crate::manager::{DeskError, Manager, Settings, Tell, consensus};
use crate::model::state::DiskState;

/// Where members call each other, if nobody says another port.
const PORT: u16 = 7780;

/// How long to wait before others are asked again to let this node come back.
const AGAIN: Duration = Duration::from_secs(5);

/// How long a volume may take to come up that has only just been given to the manager, and how often is looked.
const PATIENCE: Duration = Duration::from_secs(15);
const LOOK: Duration = Duration::from_millis(100);

/// An address of nobody: the way there is the way to everybody else.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), PORT);

/// What a new cluster begins with. Everybody sees it in the configuration, and can change it.
const BEGINNING: &[&str] =
    &["property set stonith-enabled=false no-quorum-policy=stop", "resource defaults resource-stickiness=1"];

/// What the member was told when it was made, and the log does not say.
#[derive(Debug, Serialize, Deserialize)]
struct Notes {
    /// Where it listens.
    listen: Vec<SocketAddr>,
    /// Whether it loses patience early, as all members do.
    #[serde(default)]
    is_tight: bool,
}

/// Begins the manager, if this node belongs to a cluster.
pub(super) async fn begin(node: &Arc<Node>) -> Result<(), Problem> {
    if folder(node).join("log").exists() {
        let manager = start(node).await?;
        tokio::spawn(come_back(Arc::clone(node), Arc::downgrade(&manager)));
    }
    Ok(())
}

async fn start(node: &Arc<Node>) -> Result<Arc<Manager>, Problem> {
    let folder = folder(node);
    let Notes { listen, is_tight } = notes(&folder)?;
    let (errands, orders) = unbounded_channel();
    let (heard, words) = unbounded_channel();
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
    let installed = std::env::current_exe().and_then(|program| host.provide_tools(&program));
    if let Err(error) = installed {
        tracing::warn!("agents will not find the tools that they call, in {}: {error}", host.tools.display());
    }
    let (patience, timing) = match is_tight {
        true => (consensus::Timing::TIGHT, Timing::TIGHT),
        false => (consensus::Timing::default(), Timing::ORDINARY),
    };
    let settings = Settings { folder, listen, patience, timing, host };
    let manager = Manager::start(settings, errands, words).await.map_err(|error| failed(error.to_string()))?;
    tokio::spawn(tenure::follow(Arc::clone(node), orders, heard));
    let manager = Arc::new(manager);
    *node.manager.write().await = Some(Arc::clone(&manager));
    Ok(manager)
}

/// The others may have gone on without this node: then what it has in its log does not count, and it gets theirs.
async fn come_back(node: Arc<Node>, mut manager: Weak<Manager>) {
    loop {
        let Some(current) = manager.upgrade() else { return };
        let (mut superseded, state) = (current.consensus().is_superseded(), current.consensus().state());
        drop(current);
        if superseded.wait_for(|is_superseded| *is_superseded).await.is_err() {
            return;
        }
        tracing::warn!("the cluster has gone on without this node, which begins anew");
        let members = state.borrow().members.clone();
        let others = members.iter().filter(|(name, _)| *name != node.name());
        let through: Vec<SocketAddr> = others.flat_map(|(_, member)| member.addresses.clone()).collect();
        if let Err(problem) = end(&node).await {
            return tracing::error!("this node cannot take part in its cluster again: {problem}");
        }
        while let Err(error) = joining::rejoin(&folder(&node), &through, None).await {
            tracing::warn!("this node cannot take part in its cluster yet: {error}");
            tokio::time::sleep(AGAIN).await;
        }
        manager = match start(&node).await {
            Ok(manager) => Arc::downgrade(&manager),
            Err(problem) => return tracing::error!("this node takes no part in its cluster: {problem}"),
        };
    }
}

/// Ends the manager, and brings down the volumes that it has looked after: they would wait for it.
async fn end(node: &Arc<Node>) -> Result<(), Problem> {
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

/// What was typed, by whom it concerns.
pub(super) async fn perform(node: &Arc<Node>, request: &Request, out: &Arc<Out>) -> Result<(), Problem> {
    let typed = &request.options.words;
    let complain = |error: DeskError| told(&error, typed);
    let is_membership = typed.first().is_some_and(|word| word == "cluster");
    let wish = if is_membership { Some(words::read(&Configuration::default(), typed)) } else { None };
    let text = match wish.transpose().map_err(|error| complain(error.into()))? {
        Some(Command::Wish(Wish::Membership(membership))) => change_members(node, membership, typed).await?,
        _ => {
            let (manager, by) = (manager(node).await?, format!("root@{}", node.name()));
            let out = Arc::clone(out);
            let tell: Tell = Arc::new(move |words| out.waits_for(words));
            manager.perform(typed, &by, &tell).await.map_err(complain)?
        }
    };
    if !text.is_empty() {
        out.say(Response::Text(text)).await;
    }
    Ok(())
}

/// What an agent asks by a tool: a value as JSON, and so is the answer.
pub(super) async fn answer_tool(node: &Arc<Node>, request: &Request, out: &Out) -> Result<(), Problem> {
    let [asked] = &request.options.words[..] else {
        return Err(Problem::Unknown { sentence: "a tool asks one thing at a time".into() });
    };
    let asked = serde_json::from_str(asked);
    let asked =
        asked.map_err(|error| Problem::Unknown { sentence: format!("this is no question of a tool: {error}") })?;
    let reply = manager(node).await?.answer_tool(asked).await;
    out.say(Response::Text(serde_json::to_string(&reply).expect("replies have text for keys"))).await;
    Ok(())
}

/// What is to be said about the cluster before the volumes; nothing where there is none.
pub(super) async fn picture(node: &Node) -> Option<String> {
    let manager = node.manager.read().await.clone()?;
    Some(manager.status(&[]))
}

/// Only `nodes`, `resources`, or one service; `None` if there is no such thing.
pub(super) async fn part(node: &Node, word: &str) -> Option<String> {
    let manager = node.manager.read().await.clone()?;
    Some(manager.status(&[word.to_owned()])).filter(|part| !part.is_empty())
}

/// Why a service is where it is; `None` if this is the name of no service.
pub(super) async fn why(node: &Node, service: &str) -> Option<String> {
    let manager = node.manager.read().await.clone()?;
    manager.why(service)
}

/// Whether the cluster manager decides about a resource, or is about to.
pub(super) async fn looks_after(node: &Node, resource: Option<&str>) -> bool {
    let Some(resource) = resource else { return false };
    let manager = node.manager.read().await.clone();
    node.is_managed(resource) || manager.is_some_and(|manager| manager.has_volume(resource))
}

/// A volume that was only just given to the manager comes up by itself; whoever types fast should not have to wait and try again.
pub(super) async fn wait_for_disks(node: &Node, resource: &str, out: &Out) {
    out.waits_for(format!("the disks of {resource}"));
    let attached = async {
        loop {
            let status = match node.find(resource) {
                Some(running) => running.status().await.ok(),
                None => None,
            };
            let is_there = |disk: DiskState| disk > DiskState::Negotiating;
            if status.is_some_and(|status| status.volumes.iter().all(|volume| is_there(volume.disk))) {
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
    };
    // What is wrong then the command itself says best.
    let _ = tokio::time::timeout(PATIENCE, attached).await;
}

/// An operator declares the data here good: the other copies are given up.
pub(super) async fn force(node: &Node, resource: &str) -> Result<(), Problem> {
    manager(node).await?.force(resource).await.map_err(|error| told(&error, &[]))
}

async fn manager(node: &Node) -> Result<Arc<Manager>, Problem> {
    let manager = node.manager.read().await.clone();
    let lacks = |sentence: &str, next: &str| Problem::Cluster {
        sentence: sentence.into(),
        is_usage: false,
        next: Some(next.into()),
    };
    manager.ok_or_else(|| match folder(node).join("log").exists() {
        true => lacks("the manager of this node does not run; the daemon's log says why", "shutdown"),
        false => lacks("this node belongs to no cluster: begin one here, or join one", "cluster init NAME"),
    })
}

async fn change_members(node: &Arc<Node>, wanted: Membership, typed: &[String]) -> Result<String, Problem> {
    let complain = |error: DeskError| told(&error, typed);
    match wanted {
        Membership::Found { name, addresses, is_tight } => found(node, &name, &addresses, is_tight).await,
        Membership::Join { token, is_arbiter, addresses } => {
            let kind = if is_arbiter { MemberKind::Arbiter } else { MemberKind::Node };
            join(node, token.as_deref().unwrap_or_default(), kind, &addresses).await
        }
        Membership::Invite { node: name } => manager(node).await?.invite(name).map_err(complain),
        Membership::Leave { node: name, is_forced } => {
            manager(node).await?.dismiss(&name, is_forced).await.map_err(complain)
        }
        Membership::Status { is_json } => {
            let manager = manager(node).await?;
            let overview = manager.overview().await;
            Ok(match is_json {
                true => overview.json(),
                false => format!("{}\n\n{}", manager.status(&[]), overview.members_and_work()),
            })
        }
        Membership::Destroy { name, is_forced } => destroy(node, &name, is_forced).await,
    }
}

async fn found(node: &Arc<Node>, name: &str, addresses: &[String], is_tight: bool) -> Result<String, Problem> {
    let founder = newcomer(node, MemberKind::Node, addresses, ELSEWHERE)?;
    let folder = folder(node);
    note(&folder, &Notes { listen: founder.addresses.clone(), is_tight })?;
    joining::found(&folder, name, &founder).map_err(|error| not_joined(&error, "cluster init NAME"))?;
    begin(node).await?;
    let (manager, silent): (_, Tell) = (manager(node).await?, Arc::new(|_| {}));
    for sentence in BEGINNING {
        let words: Vec<String> = sentence.split(' ').map(str::to_owned).collect();
        manager.perform(&words, "shimai", &silent).await.map_err(|error| told(&error, &words))?;
    }
    let Newcomer { node, addresses, .. } = founder;
    Ok(format!(
        "{node} is the first member of cluster {name}, and is reached at {}\nothers join by what `shimai cluster token` prints",
        listed(&addresses)
    ))
}

async fn join(node: &Arc<Node>, token: &str, kind: MemberKind, addresses: &[String]) -> Result<String, Problem> {
    let token: Token = token.parse().map_err(|error| Problem::Cluster {
        sentence: format!("{error}. A member prints one by `shimai cluster token`; it is read from standard input"),
        is_usage: true,
        next: Some("cluster join < FILE".into()),
    })?;
    let way = token.addresses().first().copied().unwrap_or(ELSEWHERE);
    let newcomer = newcomer(node, kind, addresses, way)?;
    let folder = folder(node);
    note(&folder, &Notes { listen: newcomer.addresses.clone(), is_tight: token.is_tight() })?;
    joining::join(&folder, &token, &newcomer).await.map_err(|error| not_joined(&error, "cluster join"))?;
    begin(node).await?;
    let kind = if kind == MemberKind::Arbiter { "an arbiter" } else { "a member" };
    Ok(format!("{} is {kind} now, and is reached at {}", newcomer.node, listed(&newcomer.addresses)))
}

/// This node forgets its cluster.
async fn destroy(node: &Arc<Node>, name: &str, is_forced: bool) -> Result<String, Problem> {
    let refuse = |sentence: String, next: Option<&str>| {
        Err(Problem::Cluster { sentence, is_usage: false, next: next.map(str::to_owned) })
    };
    let folder = folder(node);
    if !folder.exists() {
        return refuse("this node belongs to no cluster".into(), None);
    }
    let current = node.manager.read().await.clone();
    match &current {
        Some(manager) => {
            let state = manager.consensus().state().borrow().clone();
            let own = manager.consensus().node();
            if state.name != name {
                return refuse(format!("this node belongs to cluster {:?}, and {name:?} was typed", state.name), None);
            }
            let others: Vec<&str> = state.members.keys().map(String::as_str).filter(|other| *other != own).collect();
            if state.members.contains_key(own) && !others.is_empty() && !is_forced {
                let sentence = format!(
                    "{} count on the vote of {own}: type `shimai cluster leave {own}` there first. If that was done, or they are gone \
                     for good, add --force",
                    others.join(", ")
                );
                return refuse(sentence, None);
            }
            let running = manager.running_on(own);
            if !running.is_empty() && !is_forced {
                let next = format!("node standby {own}");
                return refuse(format!("{} runs here", running.join(", ")), Some(&next));
            }
        }
        None if !is_forced => {
            return refuse(
                "the manager does not run, so nobody knows what runs here; --force does it anyway".into(),
                None,
            );
        }
        None => {}
    }
    if let Some(manager) = &current {
        manager.stand_down().await;
    }
    drop(current);
    end(node).await?;
    std::fs::remove_dir_all(&folder)
        .map_err(|source| Problem::System { action: format!("remove {}", folder.display()), source })?;
    Ok("this node belongs to no cluster any more; its volumes are down, and their data is as it was".to_owned())
}

fn newcomer(node: &Node, kind: MemberKind, typed: &[String], way: SocketAddr) -> Result<Newcomer, Problem> {
    let address = |text: &String| {
        let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)));
        address.map_err(|_| Problem::Cluster {
            sentence: format!("{text:?} is no address, like 10.0.0.1 or 10.0.0.1:{PORT}"),
            is_usage: true,
            next: None,
        })
    };
    let mut addresses = typed.iter().map(address).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() {
        addresses.extend(replication_address(node).or_else(|| address_towards(way)));
    }
    Ok(Newcomer { node: node.name().to_owned(), kind, addresses })
}

/// The address at which this node's replicas are reached.
fn replication_address(node: &Node) -> Option<SocketAddr> {
    let config = node.config(None).ok()?;
    let names = config.resources().iter().map(|resource| resource.name.clone()).collect::<Vec<_>>();
    names.iter().find_map(|name| {
        let resource = config.resolve(name, node.name()).ok()?;
        let peer = resource.peers.first()?;
        Some(SocketAddr::new(peer.my_address.host.parse().ok()?, PORT))
    })
}

/// The address that this machine has on the way to another one. Nothing is sent.
fn address_towards(way: SocketAddr) -> Option<SocketAddr> {
    let any = if way.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(way).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_loopback()).then(|| SocketAddr::new(address, PORT))
}

fn listed(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

fn folder(node: &Node) -> PathBuf {
    node.state_dir().join("cluster")
}

fn notes(folder: &Path) -> Result<Notes, Problem> {
    let path = folder.join("listen.json");
    let text = std::fs::read(&path).map_err(|error| failed(format!("{}: {error}", path.display())))?;
    serde_json::from_slice(&text).map_err(|error| failed(format!("{}: {error}", path.display())))
}

/// Comes before the member's store, which makes a member: whatever interrupts us, a member finds its notes.
fn note(folder: &Path, notes: &Notes) -> Result<(), Problem> {
    let text = serde_json::to_vec(notes).expect("addresses are text");
    let path = folder.join("listen.json");
    let is_made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    is_made
        .and_then(|()| files::replace(&path, &text))
        .map_err(|source| Problem::System { action: format!("write {}", path.display()), source })
}

fn told(error: &DeskError, typed: &[String]) -> Problem {
    Problem::Cluster { sentence: error.to_string(), is_usage: error.is_usage(), next: error.next(typed) }
}

fn not_joined(error: &JoinError, typed: &str) -> Problem {
    let next = match error {
        JoinError::Member { .. } => Some("cluster status".to_owned()),
        JoinError::NoAddress(_) => Some(format!("{typed} --address IP")),
        JoinError::Refused(_) => {
            Some("cluster token    (on a member: a token lasts ten minutes, and is for one node)".to_owned())
        }
        JoinError::Unreachable(_) | JoinError::Identity(_) | JoinError::Store(_) => None,
    };
    Problem::Cluster { sentence: error.to_string(), is_usage: false, next }
}

fn failed(sentence: String) -> Problem {
    Problem::Cluster { sentence, is_usage: false, next: None }
}
