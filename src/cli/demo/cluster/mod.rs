//! `shimai demo --cluster`: starts two nodes and an arbiter with a volume, and a virtual IP and web server that follow
//! the Primary. A drill then fails each part in turn while clients use them.
//!
//! See `trio` for the nodes and their faults, `network` for the links, `scripts` for the agents, `page` for the web
//! server and `cli::drill` for the drill.

mod network;
pub(in crate::cli) mod page;
mod scripts;
mod trio;

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::ValueEnum;

use super::node::RESOURCE;
use super::pause;
use super::timeline::Timeline;
use crate::cli::drill::{self, Desk, Manner, Setting, told};
use crate::control::Verb;
use trio::{ARBITER, NODES, Trio};

/// How long the cluster may take to come up.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long a command may take.
const COMMAND_PATIENCE: Duration = Duration::from_secs(60);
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
pub(super) fn demo(manner: &Manner, flaw: Option<Flaw>) -> anyhow::Result<u8> {
    let mut timeline = Timeline::begin("shimai demo: two nodes and an arbiter, under a series of faults");
    let mut trio = Trio::new(flaw)?;
    match play(&mut trio, &mut timeline, manner, flaw) {
        Ok(true) => Ok(0),
        Ok(false) => Ok(EXIT_FAILED),
        Err(error) => {
            trio.preserve();
            let folder = trio.folder().display();
            Err(error.context(format!("the demo ended early; its files and logs are in {folder}")))
        }
    }
}

fn play(trio: &mut Trio, timeline: &mut Timeline, manner: &Manner, flaw: Option<Flaw>) -> anyhow::Result<bool> {
    found(trio, timeline)?;
    serve(trio, timeline, flaw)?;
    let (desk, clients) = (Desk(trio.members()), trio.clients()?);
    let (scene, rows) = until("all services are running, and both copies are in sync", || {
        let prepared = drill::prepare(&desk, &*trio, None, manner)?;
        drill::check(&desk, &prepared.0).map(|()| prepared)
    })?;
    timeline.say("drill", "clients continuously write to the volume and fetch the page\n");
    // This flag is never set: an interrupt ends the whole demo, including its daemons.
    let is_interrupted = &AtomicBool::new(false);
    let setting =
        Setting { desk: &desk, clients: &clients, may_overwrite: true, gap_max: None, manner, is_interrupted };
    Ok(drill::run(setting, trio, scene, &rows)?.is_good())
}

/// Starts the three daemons and forms a cluster from them.
fn found(trio: &mut Trio, timeline: &mut Timeline) -> anyhow::Result<()> {
    for place in 0..NODES.len() {
        trio.start(place)?;
    }
    let [alice, bob, carol] = NODES;
    match trio.lacks_network() {
        None => timeline.say("nodes", &format!("{alice}, {bob} and {carol}, each in its own network namespace")),
        Some(why) => timeline.say("nodes", &format!("{alice}, {bob} and {carol} on the loopback: {why}")),
    }
    let members = trio.members();
    let mut token = String::new();
    for (place, member) in members.iter().enumerate() {
        let address = trio.address(place).to_string();
        let words = match place {
            0 => vec!["cluster", "init", "demo", "--address", &address],
            ARBITER => vec!["cluster", "join", &token, "--arbiter", "--address", &address],
            _ => vec!["cluster", "join", &token, "--address", &address],
        };
        told(member, &words, COMMAND_PATIENCE)?;
        if let Some(first) = members.first() {
            token = told(first, &["cluster", "token"], COMMAND_PATIENCE)?;
        }
    }
    timeline.good("nodes", &format!("form a cluster; {carol} is the arbiter and has no disk"));
    Ok(())
}

/// Configures the volume, its dependent services and the fence device.
fn serve(trio: &mut Trio, timeline: &mut Timeline, flaw: Option<Flaw>) -> anyhow::Result<()> {
    let members = trio.members();
    let Some(alice) = members.first() else { bail!("no daemon is running") };
    let types = |line: &str| told(alice, &line.split(' ').collect::<Vec<_>>(), COMMAND_PATIENCE).map(drop);
    types(&format!("resource create {RESOURCE} volume promotable"))?;
    // Both disks are blank, so the first promotion must be forced.
    until("the volume is served", || trio.ask(0, Verb::Primary, true))?;
    timeline.good("alice", &format!("serves the volume {RESOURCE}, which is replicated to {}", NODES[1]));
    let follows = |service: &str| {
        types(&format!("constraint colocation add {service} with Promoted {RESOURCE}-clone"))?;
        types(&format!("constraint order promote {RESOURCE}-clone then start {service}"))
    };
    if let Some(address) = trio.service_address() {
        match flaw {
            Some(Flaw::Address) => {
                trio.nail_address(0)?;
                types("resource create address ocf:demo:idle op monitor interval=2s")?;
            }
            _ => types(&format!("resource create address vip address={address}/24 op monitor interval=2s"))?,
        }
        follows("address")?;
        timeline.say("vip", &format!("the virtual IP {address} follows the Primary"));
    }
    types("resource create page ocf:demo:page op monitor interval=2s")?;
    follows("page")?;
    timeline.say("page", "so does a web server, which reads its page from the volume");
    types("stonith create power fence_demo pcmk_host_list=alice,bob")?;
    timeline.say("power", "a simulated power switch can fence alice and bob");
    Ok(())
}

fn until<T>(what: &str, mut act: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match act() {
            Ok(done) => return Ok(done),
            Err(error) if begun.elapsed() > PATIENCE => {
                return Err(error.context(format!("timed out waiting until {what}")));
            }
            Err(_) => pause(Duration::from_millis(100)),
        }
    }
}
