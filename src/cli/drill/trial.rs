//! Runs one scenario at a time: injects the fault, watches the cluster's reaction, reverts the fault and waits for the
//! normal state.
//!
//! The fault is reverted whatever the result. The drill ends if the normal state cannot be restored.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::clients::Clients;
use super::desk::Desk;
use super::hands::Hands;
use super::plan::{Expected, Fault, Part, Row};
use super::report::{Finding, Gap, Verdict};
use super::scene::{Normal, Scene, has_ended, serving};
use crate::cluster::overview::Overview;
use crate::cluster::timeline::{Happening, Kind};
use crate::io::clock::pause;

/// The interval for polling the cluster.
const LOOK: Duration = Duration::from_millis(200);
/// The duration of a fault that should cause no failover. It spans several leases and more than one monitor interval.
const HOLD: Duration = Duration::from_secs(5);

/// The state of a running drill.
pub(super) struct Trial<'a> {
    pub(super) scene: Scene,
    pub(super) normal: Normal,
    pub(super) desk: &'a Desk,
    pub(super) hands: &'a mut dyn Hands,
    pub(super) clients: Clients,
    /// The timeout for the expected reaction, and for the return to the normal state.
    pub(super) patience: Duration,
    /// The longest acceptable time without a reply to a client.
    pub(super) gap_max: Option<Duration>,
    /// Set when the user interrupts the drill.
    pub(super) is_interrupted: &'a AtomicBool,
}

/// The cluster's state just before a fault, used to confirm that the fault had an effect.
struct Outset {
    overview: Overview,
    /// The number of the latest timeline event.
    told: u64,
}

impl Trial<'_> {
    /// Runs one scenario, and returns its result and the outcome of the recovery.
    ///
    /// # Errors
    /// The second value is an error if the normal state was not restored. The `Finding` still holds the earlier
    /// observations.
    pub(super) fn carry_out(&mut self, row: &Row) -> (Finding, anyhow::Result<()>) {
        let mut finding = Finding {
            part: row.part.name(),
            fault: row.fault.sentence().into(),
            node: None,
            expected: row.expected.sentence().into(),
            verdict: Verdict::LeftOut,
            seen: row.left_out.clone().unwrap_or_default(),
            gaps: Vec::new(),
            normal_after_ms: None,
            lost: 0,
        };
        if row.left_out.is_some() {
            return (finding, Ok(()));
        }
        let (serving, victim) = match self.victim(&row.part) {
            Ok(both) if row.fault.spares_the_manager() || self.desk.sees_without(&both.1) => both,
            Ok((_, victim)) => {
                finding.seen =
                    format!("the drill is running on {victim}, the target of this fault; start it on the arbiter");
                return (finding, Ok(()));
            }
            Err(error) => {
                (finding.verdict, finding.seen) = (Verdict::Failed, format!("{error:#}"));
                return (finding, Ok(()));
            }
        };
        finding.node = (row.part != Part::Nodes).then(|| victim.clone());
        self.clients.look_out();
        let begun = Instant::now();
        let caused = self.outset().and_then(|outset| self.cause(row, &victim).map(|()| outset));
        let is_caused = caused.is_ok();
        let seen = caused.and_then(|outset| self.watch(row, &outset, &serving, &victim));
        let gaps = self.clients.gaps();
        let restored = self.restore(row, &victim, is_caused, seen.is_ok());
        finding.normal_after_ms = restored.is_ok().then(|| milliseconds(begun.elapsed()));
        let lost = if restored.is_ok() { self.clients.lost() } else { Ok(0) };
        finding.lost = *lost.as_ref().unwrap_or(&0);
        let too_long = gaps.iter().find(|(_, gap)| self.gap_max.is_some_and(|max| *gap > max));
        let judged = match (seen, lost, too_long) {
            (_, Ok(lost @ 1..), _) => Err(anyhow::anyhow!("{lost} blocks lack an acknowledged write")),
            (Err(error), ..) | (_, Err(error), _) => Err(error),
            (_, _, Some((client, _))) => Err(anyhow::anyhow!("{client} waited too long for a reply")),
            (Ok(seen), ..) => Ok(seen),
        };
        (finding.verdict, finding.seen) = match judged {
            Ok(seen) => (Verdict::Passed, seen),
            Err(error) => (Verdict::Failed, format!("{error:#}")),
        };
        finding.gaps = gaps.into_iter().map(|(client, gap)| Gap { client, ms: milliseconds(gap) }).collect();
        (finding, restored)
    }

    /// Returns the node that serves the volume, and the node that the fault will affect.
    fn victim(&self, part: &Part) -> anyhow::Result<(String, String)> {
        let seen = self.desk.overview(None)?;
        let serving = serving(&seen, &self.scene.resource).context("no node serves the volume")?.to_owned();
        let victim = match part {
            Part::Serving | Part::Nodes => serving.clone(),
            Part::Standing => self.other(&serving)?,
            Part::Arbiter => self.scene.arbiters.first().cloned().context("there is no arbiter")?,
            Part::Service(name) => {
                let line = seen.services.iter().find(|line| line.service == *name);
                line.and_then(|line| line.nodes.first().cloned()).with_context(|| format!("{name} is not running"))?
            }
        };
        Ok((serving, victim))
    }

    /// Returns a node other than `node` that has a copy of the volume.
    fn other(&self, node: &str) -> anyhow::Result<String> {
        self.normal.copies.iter().find(|name| *name != node).cloned().context("there is no other copy")
    }

    fn outset(&self) -> anyhow::Result<Outset> {
        Ok(Outset {
            overview: self.desk.overview(None)?,
            told: self.desk.happenings(0)?.last().map_or(0, |last| last.number),
        })
    }

    fn cause(&mut self, row: &Row, victim: &str) -> anyhow::Result<()> {
        let caused = match row.fault {
            Fault::Move => self.move_to(&self.other(victim)?),
            Fault::Standby => self.surely(&["node", "standby", victim]),
            Fault::Fence => self.desk.order(Some(victim), &["stonith", "fence", victim]).map(drop),
            fault => {
                let part = match &row.part {
                    Part::Service(name) => name,
                    _ => &self.scene.resource,
                };
                self.hands.cause(fault, victim, part)
            }
        };
        caused.context("the fault could not be injected")
    }

    /// Waits for the expected reaction, and returns a description of it.
    fn watch(&self, row: &Row, outset: &Outset, before: &str, victim: &str) -> anyhow::Result<String> {
        if let Part::Service(name) = &row.part {
            until(self.patience, Some(self.is_interrupted), || recovered(&self.desk.happenings(outset.told)?, name))?;
        } else if row.expected != Expected::TakenOver {
            self.hold()?;
        }
        let blind = if row.fault.spares_the_manager() { None } else { Some(victim) };
        let mut known = (before.to_owned(), Instant::now());
        until(self.patience, Some(self.is_interrupted), || {
            let seen = self.desk.overview(blind)?;
            let holder = serving(&seen, &self.scene.resource).context("no node serves the volume")?;
            let lives_on = !has_ended(&outset.overview, &seen, victim);
            match row.expected {
                Expected::TakenOver if holder == victim => bail!("{victim} still serves the volume"),
                Expected::Unmoved if holder != before => bail!("{holder} serves the volume instead of {before}"),
                Expected::Gone if lives_on => {
                    bail!("{victim} is reported as fenced but is alive, so its fencing device does not work")
                }
                _ if lives_on && matches!(row.fault, Fault::KillDaemon | Fault::LoseNode) => {
                    bail!("the daemon of {victim} is unaffected, so the fault had no effect")
                }
                _ => {}
            }
            if holder != known.0 {
                known = (holder.to_owned(), Instant::now());
            }
            match self.clients.unanswered_since(known.1) {
                Some(client) => bail!("{client} gets no replies, although {holder} serves the volume"),
                None if holder == before => Ok(format!("{holder} keeps serving")),
                None => Ok(format!("{holder} serves")),
            }
        })
    }

    /// Waits for `HOLD`, while a fault that should cause no failover is in effect.
    fn hold(&self) -> anyhow::Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < HOLD {
            if self.is_interrupted.load(Ordering::Relaxed) {
                bail!(INTERRUPTED);
            }
            pause(LOOK);
        }
        Ok(())
    }

    /// Reverts the fault and waits for the normal state.
    fn restore(&mut self, row: &Row, victim: &str, is_caused: bool, is_good: bool) -> anyhow::Result<()> {
        self.hands.mend().context("the injected fault could not be reverted")?;
        match row.fault {
            Fault::Move if is_caused => self.stay()?,
            Fault::Standby => self.surely(&["node", "unstandby", victim])?,
            _ => {}
        }
        // After a failed scenario, move the volume back to its original node, where it is known to work.
        let restored = if is_good { self.wait_normal() } else { self.go_home() };
        restored.context("the cluster did not return to its normal state")
    }

    /// Moves the volume back to the node that served it at the start, and waits for the normal state.
    pub(super) fn go_home(&self) -> anyhow::Result<()> {
        let (resource, home) = (&self.scene.resource, &self.normal.home);
        if serving(&self.desk.overview(None)?, resource) != Some(home.as_str()) {
            self.move_to(home)?;
            let arrived = until(self.patience, None, || match serving(&self.desk.overview(None)?, resource) {
                Some(node) if node == home => Ok(()),
                _ => bail!("{resource} did not return to {home}"),
            });
            self.stay()?;
            arrived?;
        }
        self.wait_normal()
    }

    fn move_to(&self, node: &str) -> anyhow::Result<()> {
        self.surely(&["resource", "move", &self.scene.service, node, "--promoted"])
    }

    /// Clears the constraint that a move created, so that any node may serve the volume again.
    fn stay(&self) -> anyhow::Result<()> {
        self.surely(&["resource", "clear", &self.scene.service])
    }

    /// Repeats an idempotent cluster command until it succeeds. Just after a leader election, members may not know
    /// whether it was committed.
    fn surely(&self, words: &[&str]) -> anyhow::Result<()> {
        until(self.patience, None, || self.desk.order(None, words).map(drop))
    }

    /// Waits until the cluster is in its normal state and every client gets replies. Ignores interrupts.
    fn wait_normal(&self) -> anyhow::Result<()> {
        let (mut well_since, mut cleaned) = (None, None::<Instant>);
        until(self.patience, None, || {
            let seen = self.desk.overview(None)?;
            // Clear the failures that the drill caused, so that they do not count against a node later.
            if !seen.failures.is_empty() && cleaned.is_none_or(|cleaned| cleaned.elapsed() > HOLD) {
                self.desk.order(None, &["resource", "cleanup"])?;
                cleaned = Some(Instant::now());
                bail!("failures are still recorded");
            }
            if let Some(what) = self.normal.lacks(&seen, &self.scene.resource) {
                well_since = None;
                bail!(what);
            }
            match self.clients.unanswered_since(*well_since.get_or_insert_with(Instant::now)) {
                Some(client) => bail!("{client} gets no replies"),
                None => Ok(()),
            }
        })
    }
}

/// Succeeds if the timeline shows a failure, followed by a start of `service`. A dependent check may be the first to
/// detect the failure.
fn recovered(happenings: &[Happening], service: &str) -> anyhow::Result<()> {
    let Some(failure) = happenings.iter().position(|it| it.kind == Kind::Failed) else {
        bail!("no failure of {service} was detected: the fault had no effect, or no monitor detects it")
    };
    let is_start = |it: &Happening| it.kind == Kind::Started && it.services == [service];
    if !happenings[failure..].iter().any(is_start) {
        bail!("{service} was not restarted");
    }
    Ok(())
}

const INTERRUPTED: &str = "interrupted";

/// Polls `look` until it succeeds. Fails on an interrupt, or with the last error after the timeout `patience`.
fn until<T>(
    patience: Duration,
    is_interrupted: Option<&AtomicBool>,
    mut look: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(_) if is_interrupted.is_some_and(|is_interrupted| is_interrupted.load(Ordering::Relaxed)) => {
                bail!(INTERRUPTED)
            }
            Err(error) if begun.elapsed() > patience => {
                return Err(error.context(format!("not within {} s", patience.as_secs())));
            }
            Err(_) => pause(LOOK),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
