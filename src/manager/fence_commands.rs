//! The admin commands for fencing: fence a node, confirm that it is off, and check the devices.
//!
//! The member that receives the command runs it with the configured devices. The result is recorded in the log, which
//! lets the node's services start elsewhere.
//!
//! Not here: choosing devices (`cluster::fencing`).

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::admin::Progress;
use super::commit::no_quorum;
use super::fencing::check::FencingFinding;
use super::fencing::pill;
use super::member::{MemberRequest, message};
use super::{Manager, status};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::machine::{Event, FenceRequest, Fencer};
use shimai_cluster::fencing::report::FenceOutcome;
use shimai_cluster::fencing::steps::FenceAction;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::Entry;
use shimai_cluster::state::timeline;
use shimai_cluster::state::timeline::FencingStage;
use shimai_io::clock;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The interval for polling the progress of fencing.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout for a sole voter to elect itself.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// When this member has the quorum for a confirmation.
#[derive(PartialEq, Eq)]
pub(super) enum Quorum {
    Present,
    /// The node is the other of two voters, and this one continues alone.
    AfterConfirmation,
}

/// The fencing operations that the members remember.
#[derive(Default, Serialize)]
pub(super) struct FencingHistory {
    history: Vec<FencingEntry>,
    /// The members that could not be asked.
    unreachable: Vec<String>,
}

/// One fencing operation. Members send only its text.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct FencingEntry {
    node: String,
    reported_by: String,
    summary: String,
    attempts: Vec<String>,
}

impl fmt::Display for FencingHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for FencingEntry { node, summary, attempts, .. } in &self.history {
            lines.push(format!("{node}: {summary}"));
            lines.extend(attempts.iter().map(|attempt| format!("  {attempt}")));
        }
        lines.extend(self.unreachable.iter().map(|name| format!("cannot query {name} now")));
        if lines.is_empty() {
            f.write_str("no node has been fenced since the daemons started")
        } else {
            f.write_str(&lines.join("\n"))
        }
    }
}

impl Manager {
    /// Fences a node, and waits until that has succeeded or every attempt has failed.
    pub(super) async fn fence(
        &self,
        node: String,
        stays_off: bool,
        by: &str,
        progress: &Progress,
    ) -> Result<String, Error> {
        self.check_fence(&node).await?;
        let state = self.consensus().latest();
        let known = effective::written(&state).nodes.into_iter().find(|known| known.name == node);
        let started_at = clock::now();
        self.fencing.tell(Event::Requested(FenceRequest {
            node: node.clone(),
            incarnation: state.members.get(&node).and_then(|member| member.incarnation),
            action: if stays_off { FenceAction::Off } else { FenceAction::Reboot },
            by: by.to_owned(),
            attributes: known.map(|node| node.attributes).unwrap_or_default(),
            wait: Duration::ZERO,
            is_persistent: false,
            chance: self.consensus().incarnation().random ^ started_at.as_nanos(),
        }));
        // Fencing proceeds even if this timeline entry is not committed.
        let by = by.to_owned();
        let at = status::now();
        let fencing = timeline::FencingProgress { node: node.clone(), by, at, stage: FencingStage::Begun };
        let _ = self.consensus().propose(Entry::Fencing(fencing)).await;
        loop {
            let wanted = node.clone();
            let query = move |fencing: &Fencer, now| {
                let record = fencing
                    .history()
                    .filter(|record| record.node == wanted && record.begun + record.took >= started_at);
                let end = record.last().map(|record| record.end.clone()).filter(|_| !fencing.is_busy_with(&wanted));
                let is_confirmed = fencing.confirmation(&wanted).is_some_and(|known| known.asked >= started_at);
                (end, is_confirmed, fencing.history_lines(now).into_iter().next().unwrap_or_default())
            };
            match self.fencing.look(query).await {
                (_, true, _) => return Ok(format!("{node} is fenced")),
                (Some(end @ FenceOutcome::Confirmed(_)), ..) => return Ok(format!("{node} is {end}")),
                (Some(end), ..) => {
                    return Err(Error::new(format!(
                        "{node} could not be fenced: {end}; `shimai stonith history` lists all attempts"
                    )));
                }
                (None, _, message) => progress(message),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn check_fence(&self, node: &str) -> Result<(), Error> {
        self.require_quorum()?;
        if node == self.consensus().node() {
            return Err(Error::new(format!("this node is {node}; run the command on another node")));
        }
        if self.fencing.look(|fencing, _| fencing.devices().is_empty()).await {
            let why = "no fencing device is configured for it; create one with `shimai stonith create`";
            if self.is_alive(node) {
                return Err(Error::new(why));
            }
            let manual_hint = format!("if you have verified that {node} is off, run `shimai stonith confirm {node}`");
            return Err(Error::new(format!("{why}; {manual_hint}")));
        }
        Ok(())
    }

    pub(super) async fn check_confirmation(&self, node: &str) -> Result<Quorum, Error> {
        if self.is_alive(node) {
            let why = match self.check_fence(node).await {
                Ok(()) => format!(
                    "{node} is alive: it sent a heartbeat just now. Fence it with `shimai stonith fence {node}`"
                ),
                Err(_) => format!("{node} is alive: it sent a heartbeat just now. Power it off first"),
            };
            return Err(Error::new(why));
        }
        match self.require_quorum() {
            Err(_) if self.consensus().other_half().as_deref() == Some(node) => Ok(Quorum::AfterConfirmation),
            enough => enough.map(|()| Quorum::Present),
        }
    }

    /// Records an operator's confirmation that a node is off.
    pub(super) async fn confirm(&self, node: String, by: &str) -> Result<String, Error> {
        if self.check_confirmation(&node).await? == Quorum::AfterConfirmation {
            self.continue_alone().await?;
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

    fn is_alive(&self, node: &str) -> bool {
        self.consensus().members().get(node).is_some_and(|member| status::has_recent_contact(clock::now(), member))
    }

    /// Makes this node the only voter, after an operator has confirmed that its peer is off.
    async fn continue_alone(&self) -> Result<(), Error> {
        let (reply, outcome) = oneshot::channel();
        let _ = self.requests.send(MemberRequest::ConfirmPeerOff { reply });
        if let Ok(Ok(Err(why))) = tokio::time::timeout(ELECTION_TIMEOUT, outcome).await {
            return Err(Error::new(why.to_string()));
        }
        let mut quorum = self.consensus().has_quorum();
        let leads = tokio::time::timeout(ELECTION_TIMEOUT, quorum.wait_for(|has_quorum| *has_quorum)).await.is_ok();
        if leads { Ok(()) } else { Err(no_quorum()) }
    }

    /// The fencing history, collected from every reachable member.
    pub(super) async fn fencing_history(&self, node: Option<&str>) -> FencingHistory {
        let mut found = FencingHistory::default();
        for (name, member) in self.consensus().members() {
            if !status::has_recent_contact(clock::now(), &member) {
                found.unreachable.push(name);
                continue;
            }
            let reply =
                self.consensus().call(&name, message::FENCING_HISTORY, Vec::new(), message::QUICK_REPLY_TIMEOUT).await;
            let history = reply.ok().and_then(|body| message::decode::<Vec<String>>(&body).ok()).unwrap_or_default();
            // The attempts are indented below the line of their node.
            for lines in history.chunk_by(|_, next| next.starts_with(' ')) {
                let (target, summary) = lines[0].split_once(": ").unwrap_or_default();
                if node.is_none_or(|node| node == target) {
                    let attempts = lines[1..].iter().map(|line| line.trim_start().to_owned()).collect();
                    found.history.push(FencingEntry {
                        node: target.into(),
                        reported_by: name.clone(),
                        summary: summary.into(),
                        attempts,
                    });
                }
            }
        }
        found
    }

    /// Checks that fencing would work, and returns the findings. Any problem makes it an error.
    pub(super) async fn check_fencing(&self) -> Result<Vec<FencingFinding>, Error> {
        let mut findings = self.fencing.check(&self.nodes()).await;
        let written = effective::written(&self.consensus().latest());
        let mut problem = |message: String| {
            findings.push(FencingFinding { subject: "cluster".into(), is_good: false, words: message })
        };
        let (devices, errors) = FenceDevice::all_of(&written, self.consensus().node());
        errors.iter().for_each(|error| problem(error.to_string()));
        if devices.is_empty() {
            problem("no fencing device is configured; create one with `shimai stonith create`".into());
        }
        if !written.options.fences {
            problem("lost nodes are not fenced until `shimai property set stonith-enabled=true`".into());
        }
        let text = super::queries::lines(&findings);
        match findings.iter().all(|finding| finding.is_good) {
            true => Ok(findings),
            false => Err(Error::of(ErrorKind::Failed, format!("the fencing check found problems\n{text}"))),
        }
    }

    /// Lists the fence devices, each node's levels and the fencing history.
    pub(super) async fn fencing_devices(&self) -> String {
        let nodes = self.nodes();
        let lines = self.fencing.look(move |fencing, _| {
            let levels = nodes.iter().flat_map(|(node, attributes)| fencing.level_lines(node, attributes));
            fencing.device_lines().into_iter().chain(levels).collect::<Vec<_>>()
        });
        let agents = "`shimai stonith agents` lists the installed fence agents";
        format!("{}\n{}\n{agents}", lines.await.join("\n"), self.fencing_history(None).await)
    }

    /// The JSON form of [`fencing_devices`](Self::fencing_devices).
    pub(super) async fn fencing_devices_json(&self) -> Value {
        let nodes = self.nodes();
        let history = self.fencing_history(None).await;
        let output = self.fencing.look(move |fencing, _| {
            let devices: Value = fencing.devices().iter().map(|it| json!({ "id": it.name, "agent": it.agent })).collect();
            let nodes: Value = nodes.iter().map(|(name, it)| json!({ "name": name, "levels": fencing.levels_of(name, it) })).collect();
            json!({ "devices": devices, "nodes": nodes, "history": history.history, "unreachable": history.unreachable })
        });
        output.await
    }

    /// All configured nodes with their attributes.
    fn nodes(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let written = effective::written(&self.consensus().latest());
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
    fn require_quorum(&self) -> Result<(), Error> {
        if self.consensus().has_quorum().current() { Ok(()) } else { Err(no_quorum()) }
    }
}

/// Allocates poison-pill slots for nodes on a shared disk.
pub(super) fn prepare_pill_disk(disk: &str, nodes: &[String], is_forced: bool) -> Result<String, Error> {
    let prepared = pill::prepare(Path::new(disk), nodes, is_forced);
    let directory = prepared.map_err(|error| Error::new(error.to_string()))?;
    Ok(format!("{disk} has slots for {}", directory.names.join(", ")))
}
