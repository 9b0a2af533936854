//! The admin commands for fencing: fence a node, confirm that it is off, and check the devices.
//!
//! The member that receives the command runs it with the configured devices. The result is recorded in the log, which
//! lets the node's services start elsewhere.
//!
//! Not here: choosing devices (`cluster::fencing`).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::sync::oneshot;

use super::desk::{DeskError, Tell};
use super::fencing::check::Finding;
use super::fencing::pill;
use super::member::{Ask, message};
use super::{Manager, outlook};
use shimai_cluster::effective;
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::machine::{Event, Fencing, Request};
use shimai_cluster::fencing::report::End;
use shimai_cluster::fencing::steps::Wish;
use shimai_cluster::state::Entry;
use shimai_cluster::timeline::{self, Stage};
use shimai_io::clock;

/// The interval for polling the progress of fencing.
const LOOK: Duration = Duration::from_millis(200);

/// The timeout for a sole voter to elect itself.
const ELECTION: Duration = Duration::from_secs(10);

impl Manager {
    /// Fences a node, and waits until that has succeeded or every attempt has failed.
    pub(super) async fn fence(
        &self,
        node: String,
        stays_off: bool,
        by: &str,
        tell: &Tell,
    ) -> Result<String, DeskError> {
        self.need_majority()?;
        if node == self.consensus().node() {
            return Err(DeskError::Unfit(format!("this node is {node}; run the command on another node")));
        }
        if self.fencing.look(|fencing, _| fencing.devices().is_empty()).await {
            let why = "no fencing device is configured for it; create one with `shimai stonith create`";
            let by_hand = format!("if you have verified that {node} is off, run `shimai stonith confirm {node}`");
            return Err(DeskError::Unfit(format!("{why}; {by_hand}")));
        }
        let state = self.consensus().state().borrow().clone();
        let known = effective::written(&state).nodes.into_iter().find(|known| known.name == node);
        let begun = clock::now();
        self.fencing.tell(Event::Requested(Request {
            node: node.clone(),
            incarnation: state.members.get(&node).and_then(|member| member.incarnation),
            wish: if stays_off { Wish::Off } else { Wish::Reboot },
            by: by.to_owned(),
            attributes: known.map(|node| node.attributes).unwrap_or_default(),
            wait: Duration::ZERO,
            is_persistent: false,
            chance: self.consensus().incarnation().random ^ begun.as_nanos(),
        }));
        // Fencing proceeds even if this timeline entry is not committed.
        let (by, at) = (by.to_owned(), outlook::now());
        let fencing = timeline::Fencing { node: node.clone(), by, at, stage: Stage::Begun };
        let _ = self.consensus().propose(Entry::Fencing(fencing)).await;
        loop {
            let wanted = node.clone();
            let look = move |fencing: &Fencing, now| {
                let record =
                    fencing.history().filter(|record| record.node == wanted && record.begun + record.took >= begun);
                let end = record.last().map(|record| record.end.clone()).filter(|_| !fencing.is_busy_with(&wanted));
                let is_confirmed = fencing.confirmation(&wanted).is_some_and(|known| known.asked >= begun);
                (end, is_confirmed, fencing.history_lines(now).into_iter().next().unwrap_or_default())
            };
            match self.fencing.look(look).await {
                (_, true, _) => return Ok(format!("{node} is fenced")),
                (Some(end @ End::Confirmed(_)), ..) => return Ok(format!("{node} is {end}")),
                (Some(end), ..) => {
                    return Err(DeskError::Unfit(format!(
                        "{node} could not be fenced: {end}; `shimai stonith history` lists all attempts"
                    )));
                }
                (None, _, words) => tell(words),
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Records an operator's confirmation that a node is off.
    pub(super) async fn confirm(&self, node: String, by: &str) -> Result<String, DeskError> {
        let members = self.consensus().members();
        if members.get(&node).is_some_and(|member| outlook::is_heard(clock::now(), member)) {
            let why =
                format!("{node} is alive: it sent a heartbeat just now. Fence it with `shimai stonith fence {node}`");
            return Err(DeskError::Unfit(why));
        }
        match self.need_majority() {
            Err(_) if self.consensus().other_half().as_ref() == Some(&node) => self.survive().await?,
            enough => enough?,
        }
        let incarnation = self.consensus().latest().start_of(&node);
        self.fencing.tell(Event::Acknowledged {
            node: node.clone(),
            incarnation,
            typed: node.clone(),
            by: by.to_owned(),
        });
        Ok(format!("{node} is confirmed dead; its services will start on other nodes"))
    }

    /// Makes this node the only voter, after an operator has confirmed that its peer is off.
    async fn survive(&self) -> Result<(), DeskError> {
        let (answer, outcome) = oneshot::channel();
        let _ = self.asks.send(Ask::Bury { answer });
        if let Ok(Ok(Err(why))) = tokio::time::timeout(ELECTION, outcome).await {
            return Err(DeskError::Unfit(why));
        }
        let mut quorum = self.consensus().has_quorum();
        let leads = tokio::time::timeout(ELECTION, quorum.wait_for(|has_quorum| *has_quorum)).await.is_ok();
        if leads { Ok(()) } else { Err(DeskError::NoMajority) }
    }

    /// The fencing history, collected from every reachable member.
    pub(super) async fn fencing_history(&self, node: Option<&str>) -> String {
        let mut lines = Vec::new();
        for (name, member) in self.consensus().members() {
            if !outlook::is_heard(clock::now(), &member) {
                lines.push(format!("cannot query {name} now"));
                continue;
            }
            let answer = self.consensus().call(&name, message::FENCED, Vec::new(), message::PROMPT).await;
            let told = answer.ok().and_then(|body| message::decode::<Vec<String>>(&body).ok()).unwrap_or_default();
            let mut is_meant = true;
            for line in told {
                // The attempts are indented below the line of their node.
                if !line.starts_with(' ') {
                    is_meant = node.is_none_or(|node| line.starts_with(&format!("{node}: ")));
                }
                lines.extend(is_meant.then_some(line));
            }
        }
        if lines.is_empty() { "no node has been fenced since the daemons started".to_owned() } else { lines.join("\n") }
    }

    /// Checks that fencing would work, and returns the findings. Any problem makes it an error.
    pub(super) async fn check_fencing(&self) -> Result<String, DeskError> {
        let mut findings = self.fencing.check(&self.nodes()).await;
        let written = effective::written(&self.consensus().state().borrow());
        let mut problem = |words: String| findings.push(Finding { subject: "cluster".into(), is_good: false, words });
        let (devices, errors) = Device::all_of(&written, self.consensus().node());
        errors.iter().for_each(|error| problem(error.to_string()));
        if devices.is_empty() {
            problem("no fencing device is configured; create one with `shimai stonith create`".into());
        }
        if !written.options.fences {
            problem("lost nodes are not fenced until `shimai property set stonith-enabled=true`".into());
        }
        let text = findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        match findings.iter().all(|finding| finding.is_good) {
            true => Ok(text),
            false => Err(DeskError::Unfit(format!("the fencing check found problems\n{text}"))),
        }
    }

    /// Lists the fence devices, each node's levels and the fencing history.
    pub(super) async fn fencing_devices(&self) -> String {
        let nodes = self.nodes();
        let lines = self.fencing.look(move |fencing, _| {
            let levels = nodes.iter().flat_map(|(node, attributes)| fencing.level_lines(node, attributes));
            fencing.device_lines().into_iter().chain(levels).collect::<Vec<_>>()
        });
        format!("{}\n{}", lines.await.join("\n"), self.fencing_history(None).await)
    }

    /// All configured nodes with their attributes.
    fn nodes(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let written = effective::written(&self.consensus().state().borrow());
        written.nodes.into_iter().map(|node| (node.name, node.attributes)).collect()
    }

    /// Lists the fence agents on this node.
    pub(super) async fn fencing_agents(&self) -> String {
        let lines = self.fencing.agent_lines().await;
        if lines.is_empty() {
            "no fence agents are installed on this node; install the package fence-agents".to_owned()
        } else {
            lines.join("\n")
        }
    }

    /// Fails without quorum, because the result could not be committed.
    fn need_majority(&self) -> Result<(), DeskError> {
        if *self.consensus().has_quorum().borrow() { Ok(()) } else { Err(DeskError::NoMajority) }
    }
}

/// Allocates poison-pill slots for nodes on a shared disk.
pub(super) fn prepare(disk: &str, nodes: &[String], is_forced: bool) -> Result<String, DeskError> {
    let prepared = pill::prepare(Path::new(disk), nodes, is_forced);
    let directory = prepared.map_err(|error| DeskError::Unfit(error.to_string()))?;
    Ok(format!("{disk} has slots for {}", directory.names.join(", ")))
}
