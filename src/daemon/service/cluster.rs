//! Handles cluster commands from the CLI.
//!
//! Membership commands are handled here, because they may run on a node that has no manager yet. All others go to the
//! manager.
//!
//! Elsewhere: the manager's decisions (`cluster`), its actions on replicas (`manager_bridge`), and its start and stop
//! (`member`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_api::ErrorKind;
use shimai_cluster::commands;
use shimai_cluster::commands::{ClusterCommand, Flags, MembershipCommand};
use shimai_cluster::state::MemberKind;
use shimai_cluster::state::timeouts::Timeouts;
use shimai_control::{Request, Response};
use shimai_io::interfaces;
use shimai_manager::joining::{self, JoinError, JoinIntent, JoinToken, NewMember};
use shimai_manager::{AdminReply, Manager, Progress};
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::destruction::{Permit, Proof, permit};
use shimai_model::state::DiskState;

use super::{Caller, cluster_json, cluster_recovery};
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::membership::directory;
use crate::host::membership::{manager, no_manager_message};
use crate::host::reply_sink::ReplySink;
use crate::member::member_address::PORT;
use crate::member::{self, start_supervised, stop_permanently};
use crate::member::{member_address, promote_alone, unfinished_join};
use crate::monitoring::{cluster_advice, storage_status};
use crate::node::Node;
use crate::resources::managed;

/// The timeout for a volume to come up after it was just added to the manager. `POLL_INTERVAL` is the polling interval.
const VOLUME_UP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An unassigned address (TEST-NET-1), used to find the source address of the default route.
const ROUTE_PROBE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), PORT);

/// The commands that set a new cluster's initial configuration. The results are visible in the configuration, and can
/// be changed.
const INITIAL_COMMANDS: &[&str] =
    &["property set stonith-enabled=false no-quorum-policy=stop", "resource defaults resource-stickiness=1"];

/// Handles the `cluster` verb: runs membership commands here, and passes the others to the manager.
pub(crate) async fn perform(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let command = &ClusterCommand::parse(&request.options.words);
    if command.is("alert test") {
        return super::alert_test::perform(node, command, out).await;
    }
    // The client writes the JSON of the timeline.
    if command.flags.is_json && !command.is("timeline") {
        return cluster_json::perform(node, command, out).await;
    }
    let text = execute(node, command, out).await?.text;
    if !text.is_empty() {
        out.send(Response::Text(text)).await;
    }
    for hazard in local_hazards(node, command).await {
        out.send(Response::Text(hazard.to_string())).await;
    }
    Ok(())
}

/// Runs a command of the cluster's command language.
pub(super) async fn execute(
    node: &Arc<Node>,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<AdminReply, Error> {
    let Some(wanted) = membership_command(command)? else {
        return execute_as(node, &Caller::local(node, 0), command, out).await;
    };
    let reply = change_members(node, wanted, command.flags).await?;
    wait_if_asked(node, reply, command, out).await
}

/// Applies `--wait` to `cluster leave`. A member that has removed itself cannot see the rest.
async fn wait_if_asked(
    node: &Node,
    reply: AdminReply,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<AdminReply, Error> {
    let is_member = |manager: &Arc<Manager>| {
        let state = manager.consensus().latest();
        state.members.contains_key(node.name()) && !state.leaving.contains(node.name())
    };
    let Some(manager) = node.try_manager().filter(is_member) else { return Ok(reply) };
    manager.wait_if_asked(reply, command, &progress_to(out)).await
}

fn progress_to(out: &Arc<ReplySink>) -> Progress {
    let out = Arc::clone(out);
    Arc::new(move |words| out.set_waiting_for(words))
}

/// Runs a command of the console, and records its caller in the timeline.
pub(crate) async fn perform_as(
    node: &Node,
    caller: &Caller,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<Response, RequestError> {
    execute_as(node, caller, command, out).await?;
    Ok(Response::done())
}

pub(super) async fn execute_as(
    node: &Node,
    caller: &Caller,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<AdminReply, Error> {
    let manager = manager(node).await?;
    match manager.execute(command, &caller.name, &progress_to(out)).await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(with_reviewed_advice(node, error).await),
    }
}

/// Replaces the advised commands that the cluster would refuse too.
async fn with_reviewed_advice(node: &Node, mut error: Error) -> Error {
    cluster_advice::review_refusal(node, &mut error).await;
    error
}

/// The value of a command that needs no manager. Returns `None` for any other.
pub(super) fn membership_command(command: &ClusterCommand) -> Result<Option<MembershipCommand>, Error> {
    command.membership().map_err(|error| command.explain(error))
}

/// For `config lint`, the hazards that can only be found by inspecting this node's disks, the pools and the catalog.
pub(super) async fn local_hazards(node: &Node, command: &ClusterCommand) -> Vec<commands::Hazard> {
    if !command.is("config lint") {
        return Vec::new();
    }
    let mut hazards = member::store_hazards(node);
    if let Some(manager) = node.try_manager().filter(|it| it.consensus().latest().catalog.uses_pools()) {
        hazards.extend(crate::storage::pools::hazards(&manager, |_, _| true).await);
        let state = manager.consensus().latest();
        let unchecked = state.catalog.volumes.iter().filter(|(_, it)| !it.has_checksums() && !it.has_only_snapshots);
        hazards.extend(unchecked.map(|(name, _)| commands::Hazard {
            id: "NO-CHECKSUMS",
            sentence: format!("the volume {name} has no checksums, so a damaged block is served without an error"),
            cure: format!("volume set {name} checksums=on"),
            property: None,
        }));
    }
    hazards
}

/// Answers a query that a resource agent made through an emulated tool. The query and the reply are JSON.
pub(crate) async fn reply_to_tool(node: &Arc<Node>, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let [encoded] = &request.options.words[..] else {
        return Err(RequestError::Unknown { message: "a tool request must have exactly one argument".into() });
    };
    let request = serde_json::from_str(encoded)
        .map_err(|error| RequestError::Unknown { message: format!("invalid tool request: {error}") })?;
    let reply = manager(node).await?.answer_tool(request).await;
    out.send(Response::Text(serde_json::to_string(&reply).expect("replies have only string keys"))).await;
    Ok(())
}

/// Returns the cluster status text that precedes the volumes in `status`, or `None` if this node is not in a cluster.
pub(crate) async fn status_text(node: &Node, is_full: bool) -> Option<String> {
    let manager = node.manager.read().await.clone();
    match manager {
        Some(manager) => Some(storage_status::status_text(&manager, is_full).await),
        None => membership::is_member(node).then(|| format!("Health: NO QUORUM\n{}", no_manager_message(node))),
    }
}

/// Returns one section of the cluster status: `nodes`, `resources`, or a service. Returns `None` if `argument` matches
/// nothing.
pub(crate) async fn status_section(node: &Node, argument: &str) -> Option<String> {
    let manager = node.manager.read().await.clone()?;
    Some(manager.status(&[argument.to_owned()])).filter(|status_section| !status_section.is_empty())
}

/// Whether the cluster manager controls promotion of the resource, or is about to.
pub(crate) async fn is_managed(node: &Node, resource: Option<&str>) -> bool {
    let Some(resource) = resource else { return false };
    managed::has_grants(node, resource).await == Some(true)
}

/// Waits, with a timeout, until all disks of a resource are attached. The manager brings up a newly added volume
/// asynchronously, and a command that follows immediately should not need a retry.
pub(crate) async fn wait_for_disks(node: &Node, resource: &str, out: &ReplySink) {
    out.set_waiting_for(format!("the disks of {resource}"));
    let attached = async {
        loop {
            let status = match node.find(resource) {
                Some(running) => running.status().await.ok(),
                None => None,
            };
            let is_attached = |disk: DiskState| disk > DiskState::Negotiating;
            if status
                .is_some_and(|status| status.volumes.iter().all(|volume| volume.client || is_attached(volume.disk)))
            {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // Ignore a timeout: the command that follows reports the problem more precisely.
    let _ = tokio::time::timeout(VOLUME_UP_TIMEOUT, attached).await;
}

/// Tells the manager that the operator has declared the local data authoritative. The other copies are discarded.
pub(crate) async fn force(node: &Node, resource: &str) -> Result<(), RequestError> {
    Ok(manager(node).await?.force(resource).await?)
}

/// The output of `cluster status`.
pub(super) async fn status(node: &Node, is_json: bool) -> Result<String, Error> {
    let manager = manager(node).await?;
    let health = crate::monitoring::health::current(&manager).await;
    Ok(match is_json {
        true => manager.status_json(health).await,
        false => {
            let members = manager.overview().await.members_and_work();
            format!("{}\n\n{members}", manager.status_report(false, &health).await)
        }
    })
}

pub(super) async fn change_members(
    node: &Arc<Node>,
    wanted: MembershipCommand,
    flags: Flags,
) -> Result<AdminReply, Error> {
    let done = already_done(node, &wanted).await;
    if let Some((_, text)) = done.as_ref().filter(|_| flags.is_conditional) {
        let mut reply = AdminReply::new(text.clone(), false);
        reply.difference = flags.is_dry_run.then(Vec::new);
        return Ok(reply);
    }
    let has_own_dry_run = matches!(wanted, MembershipCommand::Rebuild { .. } | MembershipCommand::AcceptStore { .. });
    let is_recovery = has_own_dry_run || matches!(wanted, MembershipCommand::Readdress(_));
    let result = match flags.is_dry_run && !has_own_dry_run {
        true => super::dry_runs::of_membership(node, wanted).await,
        false => run_membership_command(node, wanted).await,
    };
    let Err(mut error) = result else { return result };
    if let Some((kind, _)) = done.filter(|_| error.kind != ErrorKind::Unfinished) {
        error = error.with_kind(kind);
    }
    // A node that needs recovery has no current state on which to review advice.
    Err(if is_recovery { error } else { with_reviewed_advice(node, error).await })
}

/// If the membership already is as requested: the kind of the command's error, and its output with `--if-exists` or
/// `--if-not-exists`. Membership of another cluster does not count.
async fn already_done(node: &Node, wanted: &MembershipCommand) -> Option<(ErrorKind, String)> {
    let manager = manager(node).await.ok();
    let state = manager.as_ref().map(|manager| manager.consensus().latest());
    let cluster = state.as_ref().filter(|state| state.members.contains_key(node.name())).map(|state| &state.name);
    let is_member = |name: &str| {
        (ErrorKind::Exists, format!("nothing has changed, because this node is a member of cluster {name}"))
    };
    let is_absent = |name: &str| (ErrorKind::NotFound, format!("nothing has changed, because {name} is not a member"));
    match wanted {
        MembershipCommand::Init { name, .. } => (cluster? == name).then(|| is_member(name)),
        MembershipCommand::Join { token, .. } => {
            let token: JoinToken = token.as_ref()?.parse().ok()?;
            token.is_of_cluster(&directory(node)).then_some(is_member(cluster?))
        }
        MembershipCommand::Leave { node: name, .. } => {
            (!manager?.current_state()?.members.contains_key(name)).then(|| is_absent(name))
        }
        MembershipCommand::Destroy { .. } => (!directory(node).try_exists().ok()?).then(|| is_absent(node.name())),
        _ => None,
    }
}

async fn run_membership_command(node: &Arc<Node>, wanted: MembershipCommand) -> Result<AdminReply, Error> {
    let changed = |text: String| AdminReply::new(text, true);
    Ok(match wanted {
        MembershipCommand::Init { name, addresses, timeouts } => {
            let text = create_cluster(node, &name, &addresses, timeouts == Timeouts::Short).await?;
            if timeouts == Timeouts::Long {
                let words = ["cluster", "timeouts", Timeouts::Long.name()].map(str::to_owned);
                let no_progress: Progress = Arc::new(|_| {});
                manager(node).await?.perform(&words, "shimai", &no_progress).await?;
            }
            changed(text)
        }
        MembershipCommand::Join { token, is_arbiter, addresses } => {
            let kind = if is_arbiter || node.arguments().arbiter { MemberKind::Arbiter } else { MemberKind::Node };
            changed(join(node, token.as_deref().unwrap_or_default(), kind, &addresses).await?)
        }
        MembershipCommand::Invite { node: name } => AdminReply::new(manager(node).await?.invite(name)?, false),
        MembershipCommand::Leave { node: name, is_forced } => {
            let manager = manager(node).await?;
            let notes = shimai_cluster::catalog::check_departure(&manager.consensus().latest(), &name, is_forced)?;
            let text = manager.dismiss(&name, is_forced).await?;
            changed([vec![text], notes].concat().join("\n"))
        }
        MembershipCommand::Status { is_json } => AdminReply::new(status(node, is_json).await?, false),
        MembershipCommand::Promote { resource, lost } => changed(promote_alone::promote(node, &resource, &lost).await?),
        MembershipCommand::Resume => changed(promote_alone::resume(node).await?),
        MembershipCommand::Rebuild { name, addresses } => cluster_recovery::rebuild(node, name, addresses).await?,
        MembershipCommand::Readdress(moves) => cluster_recovery::readdress(node, moves).await?,
        MembershipCommand::AcceptStore { is_dry_run, is_forced } => {
            cluster_recovery::accept_store(node, is_dry_run, is_forced).await?
        }
        MembershipCommand::Destroy { name, is_forced } => changed(destroy(node, &name, is_forced).await?),
    })
}

async fn create_cluster(node: &Arc<Node>, name: &str, addresses: &[String], is_tight: bool) -> Result<String, Error> {
    if node.arguments().arbiter {
        return Err(Error::new(
            "an arbiter cannot create a cluster; create it on a node, then run `shimai cluster join` here",
        ));
    }
    let (mut founder, bind) = new_member(node, MemberKind::Node, addresses, ROUTE_PROBE_ADDRESS)?;
    if founder.addresses.is_empty() {
        let only = member_address::only_reachable(interfaces::addresses().unwrap_or_default())?;
        founder.addresses.extend(only.map(|address| SocketAddr::new(address, PORT)));
    }
    let dir = directory(node);
    let _turn = node.joins.turn().await;
    member::prepare(node, &founder.addresses, &bind, is_tight)?;
    joining::create_cluster(&dir, name, &founder)
        .map_err(|error| from_join_error(&error, node, "cluster init NAME"))?;
    start_supervised(node).await?;
    finish_creation(node).await?;
    let NewMember { node, addresses, .. } = founder;
    Ok(format!(
        "{node} is the first member of cluster {name}, and is reached at {}\nto add a member, create a token with \
         `shimai cluster token`",
        format_addresses(&addresses)
    ))
}

/// Runs the initial commands that the configuration has no revision for yet, and returns whether there were any. The daemon
/// may have died after it created the cluster.
pub(super) async fn finish_creation(node: &Node) -> Result<bool, Error> {
    let manager = manager(node).await?;
    let no_progress: Progress = Arc::new(|_| {});
    let done = manager.consensus().latest().revisions.len();
    for message in INITIAL_COMMANDS.iter().skip(done) {
        let words: Vec<String> = message.split(' ').map(str::to_owned).collect();
        manager.perform(&words, "shimai", &no_progress).await?;
    }
    Ok(done < INITIAL_COMMANDS.len())
}

async fn join(node: &Arc<Node>, token: &str, kind: MemberKind, addresses: &[String]) -> Result<String, Error> {
    let token: JoinToken = token.parse().map_err(|error| {
        Error::usage(format!(
            "{error}. Create one with `shimai cluster token` on a member, and pass it on standard input"
        ))
        .next("cluster join < FILE")
    })?;
    let destination = token.addresses().first().copied().unwrap_or(ROUTE_PROBE_ADDRESS);
    let (new_member, bind) = new_member(node, kind, addresses, destination)?;
    join_and_start(node, &token, &new_member, &bind).await?;
    if !manager(node).await.map_err(not_started)?.wait_until_admitted().await {
        return Err(unfinished(format!(
            "{} is a member, but is not online yet; check that the other members can connect to {}",
            new_member.node,
            format_addresses(&new_member.addresses)
        )));
    }
    // Until here, a repetition with the same token waits for this join.
    if let Err(error) = JoinIntent::remove(&directory(node)) {
        tracing::warn!("{error}");
    }
    let kind = if kind == MemberKind::Arbiter { "an arbiter" } else { "a member" };
    Ok(format!("{} is now {kind}, and is reached at {}", new_member.node, format_addresses(&new_member.addresses)))
}

/// Makes the node a member and starts its manager, unless an earlier command with this token has made it one.
async fn join_and_start(
    node: &Arc<Node>,
    token: &JoinToken,
    new_member: &NewMember,
    bind: &BindAddresses,
) -> Result<(), Error> {
    let dir = directory(node);
    let failed = |error: JoinError| from_join_error(&error, node, "cluster join");
    let mut latest = node.joins.turn().await;
    if membership::is_member(node) && JoinIntent::read(&dir).map_err(failed)?.is_some_and(|it| it.has_token(token)) {
        return Ok(());
    }
    member::prepare(node, &new_member.addresses, bind, token.is_tight())?;
    let behind_nat = new_member.addresses.iter().map(|it| (*it, bind.local(*it))).filter(|(it, local)| it != local);
    let intent = JoinIntent::store(&dir, token, new_member, &Vec::from_iter(behind_nat)).map_err(failed)?;
    *latest += 1;
    match intent.attempt().await {
        Ok(()) => start_supervised(node).await.map_err(not_started),
        Err(failure) if failure.is_unfinished => {
            unfinished_join::continue_later(node, *latest);
            Err(unfinished(unfinished_join::unfinished_message(&failure.error)))
        }
        Err(failure) => Err(failed(failure.error)),
    }
}

fn not_started(error: impl std::fmt::Display) -> Error {
    unfinished(format!("this node is a member, but its manager has not started yet: {error}"))
}

/// The error of a join that the cluster may have committed.
fn unfinished(message: String) -> Error {
    Error::of(ErrorKind::Unfinished, message).next("cluster status")
}

/// Handles `cluster destroy`: stops the manager and deletes this node's cluster state.
async fn destroy(node: &Arc<Node>, name: &str, is_forced: bool) -> Result<String, Error> {
    let dir = directory(node);
    let _turn = node.joins.turn().await;
    if !shimai_io::files::may_exist(&dir) {
        return Err(Error::new("this node is not in a cluster"));
    }
    let current = node.manager.read().await.clone();
    match &current {
        Some(manager) => {
            let state = manager.consensus().latest();
            let own = manager.consensus().node();
            if state.name != name {
                return Err(Error::new(format!("this node belongs to cluster {:?}, not {name:?}", state.name)));
            }
            let others: Vec<&str> = state.members.keys().map(String::as_str).filter(|other| *other != own).collect();
            if state.members.contains_key(own) && !others.is_empty() && !is_forced {
                let message = format!(
                    "{} still count the vote of {own}; if they have removed it, or are permanently gone, add --force",
                    others.join(", ")
                );
                return Err(
                    Error::new(message).advise(Advice::cluster(&["cluster", "leave", own]).at("on another member"))
                );
            }
            let running = manager.running_on(own);
            if !running.is_empty() && !is_forced {
                let message = format!("{} is running on this node", running.join(", "));
                return Err(Error::new(message).advise(Advice::cluster(&["node", "standby", own])));
            }
        }
        None if !is_forced => {
            return Err(Error::new(
                "the manager is not running, so the services on this node are unknown; use --force to continue anyway",
            ));
        }
        None => {}
    }
    if let Some(manager) = &current {
        // Without quorum the services are about to stop, and nothing would unmount them once the manager is gone.
        let _ = tokio::time::timeout(shimai_cluster::grants::SELF_STOP_TIMEOUT, manager.retire()).await;
        manager.stand_down().await;
    }
    drop(current);
    if let Err(error) = stop_permanently(node).await {
        let remedy = "the manager has stopped, so stop the volume's clients and unmount it by hand";
        let again = Advice::command(&["cluster", "destroy", "--force", "--confirm", name]);
        return Err(Error::new(format!("{error}; {remedy}")).advise(again));
    }
    remove_store(&permit(dir.as_path(), Proof::Unwanted).expect("nothing objects to this proof"))?;
    member::member_name::publish(node);
    Ok("this node has left the cluster; its volumes are down, and their data is unchanged".to_owned())
}

/// Deletes this member's cluster log, with the catalog, and its credentials.
fn remove_store(store: &Permit<&Path>) -> Result<(), RequestError> {
    let dir = store.target();
    std::fs::remove_dir_all(dir)
        .map_err(|source| RequestError::System { action: format!("remove {}", dir.display()), source })
}

fn new_member(
    node: &Node,
    kind: MemberKind,
    arguments: &[String],
    destination: SocketAddr,
) -> Result<(NewMember, BindAddresses), Error> {
    let mut bind = BindAddresses::default();
    let mut addresses =
        arguments.iter().map(|text| member_address::parse(text, &mut bind)).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() {
        addresses.extend(replication_address(node).or_else(|| address_towards(destination)));
    }
    Ok((NewMember { node: node.name().to_owned(), kind, addresses }, bind))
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

/// Returns the source address that this machine would use to reach `destination`, with the default cluster port. No packet is
/// sent.
fn address_towards(destination: SocketAddr) -> Option<SocketAddr> {
    let any = if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(destination).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_loopback()).then(|| SocketAddr::new(address, PORT))
}

fn format_addresses(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

fn from_join_error(error: &JoinError, node: &Node, arguments: &str) -> Error {
    let next = match error {
        JoinError::Member { .. } => Some("cluster status".to_owned()),
        JoinError::NoAddress(_) => Some(format!("{arguments} --address IP")),
        JoinError::NameTaken(_) => {
            Some(format!("cluster token {}    (on a member, if this machine replaces that node)", node.name()))
        }
        JoinError::Refused(_) => {
            Some("cluster token    (on a member; a token is valid for ten minutes and for one node)".to_owned())
        }
        JoinError::Unreachable(_) | JoinError::Identity(_) | JoinError::Store(_) => None,
    };
    Error::new(error.to_string()).with_next_line(next.as_deref())
}
