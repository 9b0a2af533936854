//! `shimai demo --cluster`: starts two nodes and an arbiter with a volume, and a virtual IP and web server that follow
//! the Primary. A drill then fails each part in turn while clients use them.
//!
//! See `cluster` for the nodes and their faults, `network` for the links, `scripts` for the agents, `page` for the web
//! server and `cli::drill` for the drill.

mod network;
mod nodes;
pub(in crate::cli) mod page;
mod scripts;

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::ValueEnum;

use super::log::DemoLog;
use super::node::RESOURCE;
use super::pause;
use crate::cli::drill::{self, AdminClient, DrillContext, SharedOptions, run_on_member};
use crate::control::Verb;
use nodes::{ARBITER, DemoCluster, NODES};

/// How long the cluster may take to come up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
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
    let mut timeline = DemoLog::begin("shimai demo: two nodes and an arbiter, under a series of faults");
    let mut cluster = DemoCluster::new(flaw)?;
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
    configure_services(cluster, timeline, flaw)?;
    let (admin, clients) = (AdminClient(cluster.members()), cluster.clients()?);
    let (topology, scenarios) = retry_until_ok("all services are running, and both copies are in sync", || {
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
            ARBITER => vec!["cluster", "join", &token, "--arbiter", "--address", &address],
            _ => vec!["cluster", "join", &token, "--address", &address],
        };
        run_on_member(member, &arguments, COMMAND_TIMEOUT)?;
        if let Some(first) = members.first() {
            token = run_on_member(first, &["cluster", "token"], COMMAND_TIMEOUT)?;
        }
    }
    timeline.success("nodes", &format!("form a cluster; {carol} is the arbiter and has no disk"));
    Ok(())
}

/// Configures the volume, its dependent services and the fence device.
fn configure_services(cluster: &mut DemoCluster, timeline: &mut DemoLog, flaw: Option<Flaw>) -> anyhow::Result<()> {
    let members = cluster.members();
    let Some(alice) = members.first() else { bail!("no daemon is running") };
    let types = |line: &str| run_on_member(alice, &line.split(' ').collect::<Vec<_>>(), COMMAND_TIMEOUT).map(drop);
    types(&format!("resource create {RESOURCE} volume promotable"))?;
    // Both disks are blank, so the first promotion must be forced.
    retry_until_ok("the volume is served", || cluster.run_command(0, Verb::Primary, true))?;
    timeline.success("alice", &format!("serves the volume {RESOURCE}, which is replicated to {}", NODES[1]));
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
    types("stonith create power fence_demo pcmk_host_list=alice,bob")?;
    timeline.info("power", "a simulated power switch can fence alice and bob");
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
