//! `shimai demo --cluster`: starts three nodes with a copy of a volume each, and a virtual IP and web server that follow
//! the Primary. A drill then fails each part in turn while clients use them.
//!
//! See `cluster` for the nodes and their faults, `network` for the links, `scripts` for the agents, `page` for the web
//! server and `cli::drill` for the drill.

mod damage;
mod network;
mod nodes;
pub(crate) mod page;
mod scripts;

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::ValueEnum;
use nodes::{DemoCluster, NODES};
use shimai_api::action::{CreateSnapshot, CreateVolume};
use shimai_api::{Action, ChangeOptions, Request, build};

use super::log::DemoLog;
use super::node::RESOURCE;
use super::pause;
use crate::drill::{self, AdminClient, DrillContext, SharedOptions, run_on_member};
use crate::storage;

/// How long the cluster may take to come up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the volume. It is small so that a full resync is quick.
const VOLUME_BYTES: u64 = 32 << 20;
/// The options of the volume: a lost peer is noticed after a second, and a resync does not yield to the clients.
const VOLUME_OPTIONS: [(&str, &str); 4] =
    [("ping-int", "1"), ("c-max-rate", "1G"), ("resync-rate", "100M"), ("c-min-rate", "0")];
/// The name of the snapshot that is taken before the drill.
const SNAPSHOT: &str = "before-drill";
/// Exit code: a drill scenario failed.
const EXIT_FAILED: u8 = 10;

/// What can be wrong with a cluster, and is found by a drill only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Flaw {
    /// The virtual IP agent reports success but does nothing
    Address,
    /// The fence device reports that a node is off but does nothing
    Fence,
}

/// Runs the demonstration.
pub(super) fn demo(shared_options: &SharedOptions, flaw: Option<Flaw>) -> anyhow::Result<u8> {
    // Three nodes need no arbiter, so the third member is one only if `--only` asks for that scenario.
    let has_arbiter = shared_options.only.iter().any(|word| word.contains("arbiter"));
    let mut timeline = DemoLog::begin(match has_arbiter {
        true => "shimai demo: two nodes and an arbiter, under a series of faults",
        false => "shimai demo: three nodes with a copy each, under a series of faults",
    });
    let mut cluster = DemoCluster::new(flaw, has_arbiter)?;
    match run_demo(&mut cluster, &mut timeline, shared_options, flaw) {
        Ok(true) => Ok(0),
        Ok(false) => Ok(EXIT_FAILED),
        Err(error) => {
            cluster.stop_and_keep_files();
            let dir = cluster.directory().display();
            Err(error.context(format!("the demo ended early; its files and logs are in {dir}")))
        }
    }
}

fn run_demo(
    cluster: &mut DemoCluster,
    timeline: &mut DemoLog,
    shared_options: &SharedOptions,
    flaw: Option<Flaw>,
) -> anyhow::Result<bool> {
    create_cluster(cluster, timeline)?;
    create_volume(cluster, timeline)?;
    configure_services(cluster, timeline, flaw)?;
    let admin = AdminClient(cluster.members());
    let clients = cluster.clients()?;
    let (topology, scenarios) = retry_until_ok("all services are running, and all copies are in sync", || {
        let prepared = drill::prepare(&admin, &*cluster, None, shared_options)?;
        drill::check(&admin, &prepared.0).map(|()| prepared)
    })?;
    timeline.info("drill", "clients continuously write to the volume and fetch the page\n");
    // This flag is never set: an interrupt ends the whole demo, including its daemons.
    let is_interrupted = &AtomicBool::new(false);
    let context = DrillContext {
        admin: &admin,
        clients: &clients,
        may_overwrite: true,
        gap_max: None,
        shared_options,
        is_interrupted,
    };
    Ok(drill::run(context, cluster, topology, &scenarios)?.has_passed())
}

/// Starts the three daemons and forms a cluster from them.
fn create_cluster(cluster: &mut DemoCluster, timeline: &mut DemoLog) -> anyhow::Result<()> {
    for index in 0..NODES.len() {
        cluster.start(index)?;
    }
    let [alice, bob, carol] = NODES;
    match cluster.no_network_reason() {
        None => timeline.info("nodes", &format!("{alice}, {bob} and {carol}, each in its own network namespace")),
        Some(why) => timeline.info("nodes", &format!("{alice}, {bob} and {carol} on the loopback: {why}")),
    }
    let members = cluster.members();
    let mut token = String::new();
    for (index, member) in members.iter().enumerate() {
        let address = cluster.address(index).to_string();
        let arguments = match index {
            0 => vec!["cluster", "init", "demo", "--address", &address],
            _ if index == cluster.data_nodes.len() => {
                vec!["cluster", "join", &token, "--arbiter", "--address", &address]
            }
            _ => vec!["cluster", "join", &token, "--address", &address],
        };
        run_on_member(member, &arguments, COMMAND_TIMEOUT)?;
        if let Some(first) = members.first() {
            token = run_on_member(first, &["cluster", "token"], COMMAND_TIMEOUT)?;
        }
    }
    match cluster.data_nodes.contains(&carol) {
        true => timeline.success("nodes", "form a cluster; three nodes need no arbiter"),
        false => timeline.success("nodes", &format!("form a cluster; {carol} is the arbiter and has no disk")),
    }
    Ok(())
}

/// Creates the volume, makes the first node its Primary, takes a snapshot, and damages a block.
fn create_volume(cluster: &DemoCluster, timeline: &mut DemoLog) -> anyhow::Result<()> {
    let members = cluster.members();
    let Some(first) = members.first() else { bail!("no daemon is running") };
    let run = |action| {
        storage::call(
            &first.socket,
            &Request::change(action, ChangeOptions::default()),
            Some(STARTUP_TIMEOUT),
            &mut drop,
        )
    };
    let [alice, ..] = NODES;
    let nodes = cluster.data_nodes.join(" ");
    retry_until_ok("all nodes are online", || {
        let status = run_on_member(first, &["cluster", "status"], COMMAND_TIMEOUT)?;
        if status.contains(&["Online: [", &nodes, "]"].join(" ")) { Ok(()) } else { bail!(status) }
    })?;
    let mut volume = build!(CreateVolume { size: Some(VOLUME_BYTES) });
    (volume.name, volume.copies) = (RESOURCE.into(), Some(cluster.data_nodes.len()));
    volume.options = VOLUME_OPTIONS.map(|(name, value)| (name.into(), value.into())).into();
    run(Action::CreateVolume(volume))?;
    let hosts = cluster.data_nodes.join(", ");
    let peers = cluster.data_nodes[1..].join(", ");
    timeline.success("volume", &format!("`shimai volume create` has made {RESOURCE}, with copies on {hosts}"));
    if !cluster.is_primary(0)? {
        let clone = format!("{RESOURCE}-clone");
        let words = ["resource", "move", &clone, alice, "--promoted", "--wait"];
        retry_until_ok("the volume is served", || run_on_member(first, &words, COMMAND_TIMEOUT))?;
    }
    timeline.success("alice", &format!("serves the volume {RESOURCE}, which is replicated to {peers}"));
    retry_until_ok("all copies are in sync", || {
        let status = run_on_member(first, &["cluster", "status"], COMMAND_TIMEOUT)?;
        if status.contains(&["up to date on [", &nodes, "]"].join(" ")) { Ok(()) } else { bail!(status) }
    })?;
    run(Action::CreateSnapshot(build!(CreateSnapshot { volume: RESOURCE.into(), snapshot: SNAPSHOT.into() })))?;
    timeline.success("volume", &format!("`shimai snapshot create` has saved it as {RESOURCE}@{SNAPSHOT}"));
    damage::damage_and_read(first, timeline)
}

/// Configures the services that depend on the volume, and the fence device.
fn configure_services(cluster: &mut DemoCluster, timeline: &mut DemoLog, flaw: Option<Flaw>) -> anyhow::Result<()> {
    let members = cluster.members();
    let Some(alice) = members.first() else { bail!("no daemon is running") };
    let types = |line: &str| run_on_member(alice, &line.split(' ').collect::<Vec<_>>(), COMMAND_TIMEOUT).map(drop);
    let constraints_for = |service: &str| {
        types(&format!("constraint colocation add {service} with Promoted {RESOURCE}-clone"))?;
        types(&format!("constraint order promote {RESOURCE}-clone then start {service}"))
    };
    if let Some(address) = cluster.service_address() {
        match flaw {
            Some(Flaw::Address) => {
                cluster.assign_service_address(0)?;
                types("resource create address ocf:demo:idle op monitor interval=2s")?;
            }
            _ => types(&format!("resource create address vip address={address}/24 op monitor interval=2s"))?,
        }
        constraints_for("address")?;
        timeline.info("vip", &format!("the virtual IP {address} follows the Primary"));
    }
    types("resource create page ocf:demo:page op monitor interval=2s")?;
    constraints_for("page")?;
    timeline.info("page", "so does a web server, which reads its page from the volume");
    types(&["stonith create power fence_demo pcmk_host_list=", &cluster.data_nodes.join(",")].concat())?;
    timeline.info("power", "a simulated power switch can fence each node");
    Ok(())
}

fn retry_until_ok<T>(what: &str, mut act: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        match act() {
            Ok(done) => return Ok(done),
            Err(error) if started.elapsed() > STARTUP_TIMEOUT => {
                return Err(error.context(format!("timed out waiting until {what}")));
            }
            Err(_) => pause(Duration::from_millis(100)),
        }
    }
}
