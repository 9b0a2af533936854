//! What cannot remember may only forbid: a node that reaches none of `quorum-ping`, or on which `quorum-exec` fails, may be the one that
//! clients do not reach either. It fences nobody, claims no disk, and takes no volume over. What it has it keeps.
//!
//! Passing gives nothing: both sides of a cut may reach the same router.

use std::time::Duration;

use tokio::task::JoinSet;

use super::{Event, Member};
use crate::program;
use shimai_cluster::configuration::Tiebreakers;
use shimai_cluster::effective::VETO;
use shimai_cluster::state::MemberKind;
use shimai_io::clock;
use shimai_model::time::Instant;

/// From the beginning of one look to the next.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long a program may take: less than the head start of a pair that fences.
const PATIENCE: Duration = Duration::from_secs(2);

/// What was found.
#[derive(Debug, Default)]
pub(super) struct Veto {
    is_looking: bool,
    /// When the last look began that has ended.
    looked: Option<Instant>,
    /// What began before this says nothing: the network has changed.
    doubted: Instant,
    /// What it has found.
    pub(super) why: Option<String>,
}

impl Veto {
    /// It is looked again before anything is done.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.doubted = now;
    }
}

impl Member {
    /// An arbiter has no clients, and may stand where it reaches none of them.
    fn heuristics(&self) -> Option<&Tiebreakers> {
        self.state.members.get(&self.node).filter(|own| own.kind == MemberKind::Node)?;
        let wanted = &self.state.configuration()?.tiebreakers;
        (!wanted.ping.is_empty() || wanted.exec.is_some()).then_some(wanted)
    }

    /// Whether this node must not act, or does not know yet that it may.
    pub(super) fn is_vetoed(&self) -> bool {
        self.heuristics().is_some() && (self.veto.why.is_some() || self.veto.looked < Some(self.veto.doubted))
    }

    pub(super) fn settle_veto(&mut self) {
        let begun = clock::now();
        let is_fresh = self.veto.looked.is_some_and(|at| at >= self.veto.doubted && begun.since(at) < INTERVAL);
        match self.heuristics() {
            None => self.veto.why = None,
            Some(_) if is_fresh || self.veto.is_looking => {}
            Some(wanted) => {
                let (wanted, events) = (wanted.clone(), self.events.clone());
                self.veto.is_looking = true;
                tokio::spawn(async move {
                    let (ping, exec) = tokio::join!(ping(&wanted), exec(&wanted));
                    let _ = events.send(Event::Looked { begun, why: ping.or(exec) });
                });
            }
        }
        self.announce(VETO, self.veto.why.clone());
    }

    pub(super) fn on_looked(&mut self, begun: Instant, why: Option<String>) {
        match &why {
            same if *same == self.veto.why => {}
            Some(why) => tracing::warn!("this node will not fence or take over a volume: {why}"),
            None => tracing::info!("this node may fence and take over again"),
        }
        (self.veto.is_looking, self.veto.looked, self.veto.why) = (false, Some(begun), why);
    }
}

/// Why nobody has answered; all are asked at once, and the first answer is enough.
async fn ping(wanted: &Tiebreakers) -> Option<String> {
    let lines = wanted.ping.iter().map(|address| format!("ping -n -q -c 1 -i 0.3 -w 1 {address}"));
    let (mut asked, mut whys): (JoinSet<_>, _) = (lines.map(failure).collect(), Vec::new());
    while let Some(answer) = asked.join_next().await {
        whys.push(answer.unwrap_or_else(|error| Some(error.to_string()))?);
    }
    whys.sort();
    (!whys.is_empty()).then(|| format!("quorum-ping: {}", whys.join("; ")))
}

async fn exec(wanted: &Tiebreakers) -> Option<String> {
    Some(format!("quorum-exec: {}", failure(wanted.exec.clone()?.0).await?))
}

/// How a line for the shell has ended, unless it has with 0.
async fn failure(line: String) -> Option<String> {
    program::run_line(&line, Vec::new(), PATIENCE).await.err()
}
