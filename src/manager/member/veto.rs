//! Runs `quorum-ping` and `quorum-exec`. They are stateless, so they can block a takeover but never count as a vote.
//!
//! A node that fails either may also be unreachable for clients. It fences no node, claims no disk and takes over no
//! volume, but keeps what it has. Passing proves nothing, because both sides of a partition may reach the same router.

use std::time::Duration;

use tokio::task::JoinSet;

use super::{MemberTask, TaskEvent};
use crate::program;
use shimai_cluster::configuration::Tiebreakers;
use shimai_cluster::scheduler::effective::VETO_ATTRIBUTE;
use shimai_cluster::state::MemberKind;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_model::time::Instant;

/// The interval between the starts of two checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// The timeout for a check's program. It is shorter than the fencing delay of a two-node cluster.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the `quorum-ping` and `quorum-exec` checks.
#[derive(Debug, Default)]
pub(super) struct Veto {
    is_checking: bool,
    /// When the last completed check started.
    checked_at: Option<Instant>,
    /// Checks that started before this time are stale, because the network has changed.
    stale_before: Instant,
    /// The reason why the last check failed, if it did.
    pub(super) why: Option<String>,
}

impl Veto {
    /// Invalidates earlier results, so that the node acts only after a new check.
    pub(super) fn invalidate(&mut self, now: Instant) {
        self.stale_before = now;
    }
}

impl MemberTask {
    /// The tie-breaker settings, if a check applies to this member. An arbiter is exempt: it has no clients, and may be
    /// unable to reach them.
    fn heuristics(&self) -> Option<&Tiebreakers> {
        self.state.members.get(&self.node).filter(|own| own.kind == MemberKind::Node)?;
        let wanted = &self.state.configuration()?.tiebreakers;
        (!wanted.ping.is_empty() || wanted.exec.is_some()).then_some(wanted)
    }

    /// Whether a check has failed, or its result is stale, so that this node must not fence or take over.
    pub(super) fn is_vetoed(&self) -> bool {
        self.heuristics().is_some() && (self.veto.why.is_some() || self.veto.checked_at < Some(self.veto.stale_before))
    }

    pub(super) fn settle_veto(&mut self) {
        let started_at = clock::now();
        let is_fresh =
            self.veto.checked_at.is_some_and(|at| at >= self.veto.stale_before && started_at.since(at) < INTERVAL);
        match self.heuristics() {
            None => self.veto.why = None,
            Some(_) if is_fresh || self.veto.is_checking => {}
            Some(wanted) => {
                let wanted = wanted.clone();
                let events = self.events.clone();
                self.veto.is_checking = true;
                spawn(async move {
                    let (ping, exec) = tokio::join!(ping(&wanted), exec(&wanted));
                    let _ = events.send(TaskEvent::VetoChecked { started_at, why: ping.or(exec) });
                });
            }
        }
        self.announce(VETO_ATTRIBUTE, self.veto.why.clone());
    }

    pub(super) fn on_veto_checked(&mut self, started_at: Instant, why: Option<String>) {
        match &why {
            same if *same == self.veto.why => {}
            Some(why) => tracing::warn!("this node will not fence or take over a volume: {why}"),
            None => tracing::info!("this node may fence and take over again"),
        }
        (self.veto.is_checking, self.veto.checked_at, self.veto.why) = (false, Some(started_at), why);
    }
}

/// Pings all addresses concurrently. Returns `None` on the first reply, or else the failures.
async fn ping(wanted: &Tiebreakers) -> Option<String> {
    let check = |address: String| async move {
        run_check(format!("ping -n -q -c 1 -i 0.3 -w 1 {address}")).await.map(|why| [address, why].join(": "))
    };
    let mut checks: JoinSet<_> = wanted.ping.iter().map(ToString::to_string).map(check).collect();
    let mut failures = Vec::new();
    while let Some(result) = checks.join_next().await {
        failures.push(result.unwrap_or_else(|error| Some(error.to_string()))?);
    }
    failures.sort();
    (!failures.is_empty()).then(|| format!("quorum-ping: {}", failures.join("; ")))
}

async fn exec(wanted: &Tiebreakers) -> Option<String> {
    Some(format!("quorum-exec: {}", run_check(wanted.exec.clone()?.0).await?))
}

/// Runs a shell command, and returns its failure unless it exits with 0.
async fn run_check(line: String) -> Option<String> {
    if let Err(error) = shimai_io::configured_programs::check() {
        return Some(error.to_string());
    }
    program::run_line(&line, Vec::new(), CHECK_TIMEOUT).await.err()
}
