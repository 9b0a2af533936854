//! Handles cluster commands from the CLI.
//!
//! Membership commands are handled here, because they may run on a node that has no manager yet. All others go to the
//! manager.
//!
//! Elsewhere: the manager's decisions (`cluster`), its actions on replicas (`tenure`), and its start and stop
//! (`member`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use super::member::{self, begin, end, failed, folder};
use super::node::Node;
use super::problem::Problem;
use super::server::Out;
use super::{alone, tenure};
use crate::cluster::configuration::Configuration;
use crate::cluster::state::MemberKind;
use crate::cluster::storage::RESTORE_NOTE;
use crate::cluster::timeline::StorageKind;
use crate::cluster::words::{self, Command, Membership, Wish};
use crate::control::{Request, Response};
use crate::manager::joining::{self, JoinError, Newcomer, Token};
use crate::manager::{DeskError, Manager, Tell};
use crate::model::state::DiskState;

/// The default port for connections between members.
const PORT: u16 = 7780;

/// The timeout for a volume to come up after it was just added to the manager. `LOOK` is the polling interval.
const PATIENCE: Duration = Duration::from_secs(15);
const LOOK: Duration = Duration::from_millis(100);

/// An unassigned address (TEST-NET-1), used to find the source address of the default route.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), PORT);

/// The commands that set a new cluster's initial configuration. The results are visible in the configuration, and can
/// be changed.
const BEGINNING: &[&str] =
    &["property set stonith-enabled=false no-quorum-policy=stop", "resource defaults resource-stickiness=1"];

/// Handles the `cluster` verb: runs membership commands here, and passes the others to the manager.
pub(super) async fn perform(node: &Arc<Node>, request: &Request, out: &Arc<Out>) -> Result<(), Problem> {
    let typed = &request.options.words;
    if let [note, resource, outcome, detail] = typed.as_slice()
        && note == RESTORE_NOTE
    {
        let kind = if outcome == "done" { StorageKind::Restored } else { StorageKind::RestoreFailed };
        node.storage_reports.add(kind, node.need(resource)?.name(), node.name(), detail);
        return Ok(());
    }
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
    if typed == &["config", "lint"] {
        // Add the hazards that can only be found by inspecting this node's disks.
        for hazard in member::store_hazards(node) {
            out.say(Response::Text(hazard.to_string())).await;
        }
    }
    Ok(())
}

/// Answers a query that a resource agent made through an emulated tool. The query and the reply are JSON.
pub(super) async fn answer_tool(node: &Arc<Node>, request: &Request, out: &Out) -> Result<(), Problem> {
    let [asked] = &request.options.words[..] else {
        return Err(Problem::Unknown { sentence: "a tool request must have exactly one argument".into() });
    };
    let reply = match (serde_json::from_str(asked), serde_json::from_str(asked)) {
        (Ok(request), _) => manager(node).await?.answer_tool(request).await,
        (_, Ok(query)) => manager(node).await?.answer_query(query).await,
        (Err(error), Err(_)) => {
            return Err(Problem::Unknown { sentence: format!("invalid tool request: {error}") });
        }
    };
    out.say(Response::Text(serde_json::to_string(&reply).expect("replies have text for keys"))).await;
    Ok(())
}

/// Returns the cluster status text that precedes the volumes in `status`, or `None` if this node is not in a cluster.
pub(super) async fn picture(node: &Node, is_full: bool) -> Option<String> {
    let manager = node.manager.read().await.clone();
    match manager {
        Some(manager) => Some(manager.status_report(is_full).await),
        None => member::is_one(node).then(|| format!("Health: NO QUORUM\n{}", absence(node))),
    }
}

/// Returns one section of the cluster status: `nodes`, `resources`, or a service. Returns `None` if `word` matches
/// nothing.
pub(super) async fn part(node: &Node, word: &str) -> Option<String> {
    let manager = node.manager.read().await.clone()?;
    Some(manager.status(&[word.to_owned()])).filter(|part| !part.is_empty())
}

/// Explains the placement of a service. Returns `None` if there is no such service.
pub(super) async fn why(node: &Node, service: &str) -> Option<String> {
    let service = service.to_owned();
    super::cluster_advice::ask(node, move |manager| manager.why(&service)).await?
}

/// Whether the cluster manager controls promotion of the resource, or is about to.
pub(super) async fn looks_after(node: &Node, resource: Option<&str>) -> bool {
    let Some(resource) = resource else { return false };
    tenure::has_grants(node, resource).await == Some(true)
}

/// Waits, with a timeout, until all disks of a resource are attached. The manager brings up a newly added volume
/// asynchronously, and a command that follows immediately should not need a retry.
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
    // Ignore a timeout: the command that follows reports the problem more precisely.
    let _ = tokio::time::timeout(PATIENCE, attached).await;
}

/// Tells the manager that the operator has declared the local data authoritative. The other copies are discarded.
pub(super) async fn force(node: &Node, resource: &str) -> Result<(), Problem> {
    manager(node).await?.force(resource).await.map_err(|error| told(&error, &[]))
}

pub(super) async fn manager(node: &Node) -> Result<Arc<Manager>, Problem> {
    let manager = node.manager.read().await.clone();
    manager.ok_or_else(|| match member::is_one(node) {
        true => failed(absence(node)),
        false => Problem::Cluster {
            sentence: "this node is not in a cluster; create one here, or join one".into(),
            is_usage: false,
            next: Some("cluster init NAME".into()),
        },
    })
}

/// Returns the message that explains why this member's manager is not running.
fn absence(node: &Node) -> String {
    let unknown = "the manager of this node is not running, or is waiting to rejoin the cluster; see the daemon's log";
    alone::warning(node).or_else(|| node.recovery.trouble()).unwrap_or_else(|| unknown.to_owned())
}

async fn change_members(node: &Arc<Node>, wanted: Membership, typed: &[String]) -> Result<String, Problem> {
    let complain = |error: DeskError| told(&error, typed);
    match wanted {
        Membership::Found { name, addresses, is_tight } => found(node, &name, &addresses, is_tight).await,
        Membership::Join { token, is_arbiter, addresses } => {
            let kind = if is_arbiter || node.arguments().arbiter { MemberKind::Arbiter } else { MemberKind::Node };
            join(node, token.as_deref().unwrap_or_default(), kind, &addresses).await
        }
        Membership::Invite { node: name } => manager(node).await?.invite(name).map_err(complain),
        Membership::Leave { node: name, is_forced } => {
            manager(node).await?.dismiss(&name, is_forced).await.map_err(complain)
        }
        Membership::Status { is_json } => {
            let manager = manager(node).await?;
            Ok(match is_json {
                true => manager.status_json().await,
                false => {
                    let members = manager.overview().await.members_and_work();
                    format!("{}\n\n{members}", manager.status_report(false).await)
                }
            })
        }
        Membership::Promote { resource, lost } => alone::promote(node, &resource, &lost).await,
        Membership::Resume => alone::resume(node).await,
        Membership::Destroy { name, is_forced } => destroy(node, &name, is_forced).await,
    }
}

async fn found(node: &Arc<Node>, name: &str, addresses: &[String], is_tight: bool) -> Result<String, Problem> {
    if node.arguments().arbiter {
        return Err(failed(
            "an arbiter cannot create a cluster; create it on a node, then run `shimai cluster join` here".into(),
        ));
    }
    let founder = newcomer(node, MemberKind::Node, addresses, ELSEWHERE)?;
    let folder = folder(node);
    member::prepare(node, &founder.addresses, is_tight)?;
    joining::found(&folder, name, &founder).map_err(|error| not_joined(&error, "cluster init NAME"))?;
    begin(node).await?;
    let (manager, silent): (_, Tell) = (manager(node).await?, Arc::new(|_| {}));
    for sentence in BEGINNING {
        let words: Vec<String> = sentence.split(' ').map(str::to_owned).collect();
        manager.perform(&words, "shimai", &silent).await.map_err(|error| told(&error, &words))?;
    }
    let Newcomer { node, addresses, .. } = founder;
    Ok(format!(
        "{node} is the first member of cluster {name}, and is reached at {}\nto add a member, create a token with \
         `shimai cluster token`",
        listed(&addresses)
    ))
}

async fn join(node: &Arc<Node>, token: &str, kind: MemberKind, addresses: &[String]) -> Result<String, Problem> {
    let token: Token = token.parse().map_err(|error| Problem::Cluster {
        sentence: format!("{error}. Create one with `shimai cluster token` on a member, and pass it on standard input"),
        is_usage: true,
        next: Some("cluster join < FILE".into()),
    })?;
    let way = token.addresses().first().copied().unwrap_or(ELSEWHERE);
    let newcomer = newcomer(node, kind, addresses, way)?;
    let folder = folder(node);
    member::prepare(node, &newcomer.addresses, token.is_tight())?;
    joining::join(&folder, &token, &newcomer).await.map_err(|error| not_joined(&error, "cluster join"))?;
    begin(node).await?;
    let kind = if kind == MemberKind::Arbiter { "an arbiter" } else { "a member" };
    Ok(format!("{} is now {kind}, and is reached at {}", newcomer.node, listed(&newcomer.addresses)))
}

/// Handles `cluster destroy`: stops the manager and deletes this node's cluster state.
async fn destroy(node: &Arc<Node>, name: &str, is_forced: bool) -> Result<String, Problem> {
    let refuse = |sentence: String, next: Option<&str>| {
        Err(Problem::Cluster { sentence, is_usage: false, next: next.map(str::to_owned) })
    };
    let folder = folder(node);
    if !folder.exists() {
        return refuse("this node is not in a cluster".into(), None);
    }
    let current = node.manager.read().await.clone();
    match &current {
        Some(manager) => {
            let state = manager.consensus().state().borrow().clone();
            let own = manager.consensus().node();
            if state.name != name {
                return refuse(format!("this node belongs to cluster {:?}, not {name:?}", state.name), None);
            }
            let others: Vec<&str> = state.members.keys().map(String::as_str).filter(|other| *other != own).collect();
            if state.members.contains_key(own) && !others.is_empty() && !is_forced {
                let sentence = format!(
                    "{} still count the vote of {own}; run `shimai cluster leave {own}` there first. If that was \
                     done, or they are permanently gone, add --force",
                    others.join(", ")
                );
                return refuse(sentence, None);
            }
            let running = manager.running_on(own);
            if !running.is_empty() && !is_forced {
                let next = format!("node standby {own}");
                return refuse(format!("{} is running on this node", running.join(", ")), Some(&next));
            }
        }
        None if !is_forced => {
            return refuse(
                "the manager is not running, so the services on this node are unknown; use --force to continue anyway"
                    .into(),
                None,
            );
        }
        None => {}
    }
    if let Some(manager) = &current {
        manager.stand_down().await;
    }
    drop(current);
    if let Err(problem) = end(node).await {
        let cure = "the manager has stopped, so stop the volume's clients and unmount it by hand";
        return refuse(format!("{problem}; {cure}"), Some(&format!("cluster destroy --force --confirm {name}")));
    }
    std::fs::remove_dir_all(&folder)
        .map_err(|source| Problem::System { action: format!("remove {}", folder.display()), source })?;
    Ok("this node has left the cluster; its volumes are down, and their data is unchanged".to_owned())
}

fn newcomer(node: &Node, kind: MemberKind, typed: &[String], way: SocketAddr) -> Result<Newcomer, Problem> {
    let address = |text: &String| {
        let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)));
        address.map_err(|_| Problem::Cluster {
            sentence: format!("invalid address {text:?}: expected a form such as 10.0.0.1 or 10.0.0.1:{PORT}"),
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

/// Returns this node's replication IP address from the configuration, with the default cluster port.
fn replication_address(node: &Node) -> Option<SocketAddr> {
    let config = node.config(None).ok()?;
    let names = config.resources().iter().map(|resource| resource.name.clone()).collect::<Vec<_>>();
    names.iter().find_map(|name| {
        let resource = config.resolve(name, node.name()).ok()?;
        let peer = resource.peers.first()?;
        Some(SocketAddr::new(peer.my_address.ip()?, PORT))
    })
}

/// Returns the source address that this machine would use to reach `way`, with the default cluster port. No packet is
/// sent.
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

fn told(error: &DeskError, typed: &[String]) -> Problem {
    Problem::Cluster { sentence: error.to_string(), is_usage: error.is_usage(), next: error.next(typed) }
}

fn not_joined(error: &JoinError, typed: &str) -> Problem {
    let next = match error {
        JoinError::Member { .. } => Some("cluster status".to_owned()),
        JoinError::NoAddress(_) => Some(format!("{typed} --address IP")),
        JoinError::Refused(_) => {
            Some("cluster token    (on a member; a token is valid for ten minutes and for one node)".to_owned())
        }
        JoinError::Unreachable(_) | JoinError::Identity(_) | JoinError::Store(_) => None,
    };
    Problem::Cluster { sentence: error.to_string(), is_usage: false, next }
}
