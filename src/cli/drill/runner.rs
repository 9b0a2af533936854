//! Runs one scenario at a time: injects the fault, watches the cluster's reaction, reverts the fault and waits for the
//! normal state.
//!
//! The fault is reverted whatever the result. The drill ends if the normal state cannot be restored.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use shimai_cluster::report::overview::Overview;
use shimai_cluster::state::timeline::{EventKind, TimelineEvent};
use shimai_io::clock::pause;

use super::admin::AdminClient;
use super::clients::RunningClients;
use super::injector::FaultInjector;
use super::plan::{ExpectedReaction, Fault, FaultTarget, Scenario};
use super::report::{ReplyGap, ScenarioResult, Verdict};
use super::topology::{Baseline, Topology, has_daemon_ended, serving_node};

/// The interval for polling the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The duration of a fault that should cause no failover. It spans several leases and more than one monitor interval.
const FAULT_DURATION: Duration = Duration::from_secs(5);

/// The state of a running drill.
pub(super) struct ScenarioRunner<'a> {
    pub(super) topology: Topology,
    pub(super) baseline: Baseline,
    pub(super) admin: &'a AdminClient,
    pub(super) injector: &'a mut dyn FaultInjector,
    pub(super) clients: RunningClients,
    /// The timeout for the expected reaction, and for the return to the normal state.
    pub(super) timeout: Duration,
    /// The longest acceptable time without a reply to a client.
    pub(super) gap_max: Option<Duration>,
    /// Set when the user interrupts the drill.
    pub(super) is_interrupted: &'a AtomicBool,
}

/// The cluster's state just before a fault, used to confirm that the fault had an effect.
struct StateBeforeFault {
    overview: Overview,
    /// The number of the latest timeline event.
    last_event: u64,
}

impl ScenarioRunner<'_> {
    /// Runs one scenario, and returns its result and the outcome of the recovery.
    ///
    /// # Errors
    /// The second value is an error if the normal state was not restored. The `Finding` still holds the earlier
    /// observations.
    pub(super) fn run_scenario(&mut self, scenario: &Scenario) -> (ScenarioResult, anyhow::Result<()>) {
        let mut result = ScenarioResult {
            part: scenario.part.name(),
            fault: scenario.fault.description().into(),
            node: None,
            expected: scenario.expected.description().into(),
            verdict: Verdict::Skipped,
            observed: scenario.skip_reason.clone().unwrap_or_default(),
            gaps: Vec::new(),
            normal_after_ms: None,
            lost: 0,
        };
        if scenario.skip_reason.is_some() {
            return (result, Ok(()));
        }
        let (serving, victim) = match self.select_victim(&scenario.part) {
            Ok(both) if scenario.fault.keeps_daemon_reachable() || self.admin.can_query_without(&both.1) => both,
            Ok((_, victim)) => {
                result.observed = match self.topology.arbiters.is_empty() {
                    true => format!(
                        "the drill is running on {victim}, the target of this fault; start it on another member"
                    ),
                    false => {
                        format!("the drill is running on {victim}, the target of this fault; start it on the arbiter")
                    }
                };
                return (result, Ok(()));
            }
            Err(error) => {
                (result.verdict, result.observed) = (Verdict::Failed, format!("{error:#}"));
                return (result, Ok(()));
            }
        };
        result.node = (scenario.part != FaultTarget::Nodes).then(|| victim.clone());
        self.clients.reset_gaps();
        let started = Instant::now();
        let injected =
            self.capture_state().and_then(|before_fault| self.inject(scenario, &victim).map(|()| before_fault));
        let is_injected = injected.is_ok();
        let observed =
            injected.and_then(|before_fault| self.wait_for_reaction(scenario, &before_fault, &serving, &victim));
        let gaps = self.clients.gaps();
        let restored = self.restore(scenario, &victim, is_injected, observed.is_ok());
        result.normal_after_ms = restored.is_ok().then(|| milliseconds(started.elapsed()));
        let lost = if restored.is_ok() { self.clients.count_lost_blocks() } else { Ok(0) };
        result.lost = *lost.as_ref().unwrap_or(&0);
        let too_long = gaps.iter().find(|(_, gap)| self.gap_max.is_some_and(|max| *gap > max));
        let outcome = match (observed, lost, too_long) {
            (_, Ok(lost @ 1..), _) => Err(anyhow::anyhow!("{lost} blocks lack an acknowledged write")),
            (Err(error), ..) | (_, Err(error), _) => Err(error),
            (_, _, Some((client, _))) => Err(anyhow::anyhow!("{client} waited too long for a reply")),
            (Ok(observed), ..) => Ok(observed),
        };
        (result.verdict, result.observed) = match outcome {
            Ok(observed) => (Verdict::Passed, observed),
            Err(error) => (Verdict::Failed, format!("{error:#}")),
        };
        result.gaps = gaps.into_iter().map(|(client, gap)| ReplyGap { client, ms: milliseconds(gap) }).collect();
        (result, restored)
    }

    /// Returns the node that serves the volume, and the node that the fault will affect.
    fn select_victim(&self, part: &FaultTarget) -> anyhow::Result<(String, String)> {
        let observed = self.admin.overview(None)?;
        let serving = serving_node(&observed, &self.topology.resource).context("no node serves the volume")?.to_owned();
        let victim = match part {
            FaultTarget::Serving | FaultTarget::Nodes => serving.clone(),
            FaultTarget::Secondary => self.other_data_node(&serving)?,
            FaultTarget::Arbiter => self.topology.arbiters.first().cloned().context("there is no arbiter")?,
            FaultTarget::Service(name) => {
                let line = observed.services.iter().find(|line| line.service == *name);
                line.and_then(|line| line.nodes.first().cloned()).with_context(|| format!("{name} is not running"))?
            }
        };
        Ok((serving, victim))
    }

    /// Returns a node other than `node` that has a copy of the volume. It avoids the node that runs the drill, which
    /// could not watch its own failure.
    fn other_data_node(&self, node: &str) -> anyhow::Result<String> {
        let others = self.baseline.in_sync_nodes.iter().filter(|name| *name != node);
        others.min_by_key(|name| !self.admin.can_query_without(name)).cloned().context("there is no other copy")
    }

    fn capture_state(&self) -> anyhow::Result<StateBeforeFault> {
        Ok(StateBeforeFault {
            overview: self.admin.overview(None)?,
            last_event: self.admin.events_after(0)?.last().map_or(0, |last| last.number),
        })
    }

    fn inject(&mut self, scenario: &Scenario, victim: &str) -> anyhow::Result<()> {
        let injected = match scenario.fault {
            Fault::Move => self.move_to(&self.other_data_node(victim)?),
            Fault::Standby => self.retry_command(&["node", "standby", victim]),
            Fault::Fence => self.admin.run_command(Some(victim), &["stonith", "fence", victim]).map(drop),
            fault => {
                let part = match &scenario.part {
                    FaultTarget::Service(name) => name,
                    _ => &self.topology.resource,
                };
                self.injector.inject(fault, victim, part)
            }
        };
        injected.context("the fault could not be injected")
    }

    /// Waits for the expected reaction, and returns a description of it.
    fn wait_for_reaction(
        &self,
        scenario: &Scenario,
        before_fault: &StateBeforeFault,
        before: &str,
        victim: &str,
    ) -> anyhow::Result<String> {
        if let FaultTarget::Service(name) = &scenario.part {
            poll_until(self.timeout, Some(self.is_interrupted), || {
                check_recovered(&self.admin.events_after(before_fault.last_event)?, name)
            })?;
        } else if scenario.expected != ExpectedReaction::Failover {
            self.wait_fault_duration()?;
        }
        let excluded = if scenario.fault.keeps_daemon_reachable() { None } else { Some(victim) };
        let mut known = (before.to_owned(), Instant::now());
        poll_until(self.timeout, Some(self.is_interrupted), || {
            let observed = self.admin.overview(excluded)?;
            let holder = serving_node(&observed, &self.topology.resource).context("no node serves the volume")?;
            let is_still_running = !has_daemon_ended(&before_fault.overview, &observed, victim);
            match scenario.expected {
                ExpectedReaction::Failover if holder == victim => bail!("{victim} still serves the volume"),
                ExpectedReaction::NoFailover if holder != before => {
                    bail!("{holder} serves the volume instead of {before}")
                }
                ExpectedReaction::NodeOff if is_still_running => {
                    bail!("{victim} is reported as fenced but is alive, so its fencing device does not work")
                }
                _ if is_still_running && matches!(scenario.fault, Fault::KillDaemon | Fault::LoseNode) => {
                    bail!("the daemon of {victim} is unaffected, so the fault had no effect")
                }
                _ => {}
            }
            if holder != known.0 {
                known = (holder.to_owned(), Instant::now());
            }
            match self.clients.without_reply_since(known.1) {
                Some(client) => bail!("{client} gets no replies, although {holder} serves the volume"),
                None if holder == before => Ok(format!("{holder} keeps serving")),
                None => Ok(format!("{holder} serves")),
            }
        })
    }

    /// Waits for `FAULT_DURATION`, while a fault that should cause no failover is in effect.
    fn wait_fault_duration(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        while started.elapsed() < FAULT_DURATION {
            if self.is_interrupted.load(Ordering::Relaxed) {
                bail!(INTERRUPTED);
            }
            pause(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Reverts the fault and waits for the normal state.
    fn restore(&mut self, scenario: &Scenario, victim: &str, is_injected: bool, passed: bool) -> anyhow::Result<()> {
        self.injector.revert_all().context("the injected fault could not be reverted")?;
        match scenario.fault {
            Fault::Move if is_injected => self.clear_move_constraint()?,
            Fault::Standby => self.retry_command(&["node", "unstandby", victim])?,
            _ => {}
        }
        // After a failed scenario, move the volume back to its original node, where it is known to work.
        let restored = if passed { self.wait_for_baseline() } else { self.move_back() };
        restored.context("the cluster did not return to its normal state")
    }

    /// Moves the volume back to the node that served it at the start, and waits for the normal state.
    pub(super) fn move_back(&self) -> anyhow::Result<()> {
        let resource = &self.topology.resource;
        let home = &self.baseline.original_primary;
        if serving_node(&self.admin.overview(None)?, resource) != Some(home.as_str()) {
            self.move_to(home)?;
            let arrived =
                poll_until(self.timeout, None, || match serving_node(&self.admin.overview(None)?, resource) {
                    Some(node) if node == home => Ok(()),
                    _ => bail!("{resource} did not return to {home}"),
                });
            self.clear_move_constraint()?;
            arrived?;
        }
        self.wait_for_baseline()
    }

    fn move_to(&self, node: &str) -> anyhow::Result<()> {
        // The drill's own clients follow the Primary, but the cluster cannot know that.
        self.retry_command(&["resource", "move", &self.topology.service, node, "--promoted", "--force"])
    }

    /// Clears the constraint that a move created, so that any node may serve the volume again.
    fn clear_move_constraint(&self) -> anyhow::Result<()> {
        self.retry_command(&["resource", "clear", &self.topology.service, "--force"])
    }

    /// Repeats an idempotent cluster command until it succeeds. Just after a leader election, members may not know
    /// whether it was committed.
    fn retry_command(&self, arguments: &[&str]) -> anyhow::Result<()> {
        poll_until(self.timeout, None, || self.admin.run_command(None, arguments).map(drop))
    }

    /// Waits until the cluster is in its normal state and every client gets replies. Ignores interrupts.
    fn wait_for_baseline(&self) -> anyhow::Result<()> {
        let mut healthy_since = None;
        let mut cleaned = None::<Instant>;
        poll_until(self.timeout, None, || {
            let observed = self.admin.overview(None)?;
            // Clear the failures that the drill caused, so that they do not count against a node later.
            if !observed.failures.is_empty() && cleaned.is_none_or(|cleaned| cleaned.elapsed() > FAULT_DURATION) {
                self.admin.run_command(None, &["resource", "cleanup"])?;
                cleaned = Some(Instant::now());
                bail!("failures are still recorded");
            }
            if let Some(what) = self.baseline.deviation(&observed, &self.topology.resource) {
                healthy_since = None;
                bail!(what);
            }
            match self.clients.without_reply_since(*healthy_since.get_or_insert_with(Instant::now)) {
                Some(client) => bail!("{client} gets no replies"),
                None => Ok(()),
            }
        })
    }
}

/// Succeeds if the timeline shows a failure, followed by a start of `service`. A dependent check may be the first to
/// detect the failure.
fn check_recovered(events: &[TimelineEvent], service: &str) -> anyhow::Result<()> {
    let Some(failure) = events.iter().position(|it| it.kind.is_failure()) else {
        bail!("no failure of {service} was detected: the fault had no effect, or no monitor detects it")
    };
    let is_start = |it: &TimelineEvent| it.kind == EventKind::Started && it.services == [service];
    if !events[failure..].iter().any(is_start) {
        bail!("{service} was not restarted");
    }
    Ok(())
}

const INTERRUPTED: &str = "interrupted";

/// Polls `probe` until it succeeds. Fails on an interrupt, or with the last error after the timeout `timeout`.
fn poll_until<T>(
    timeout: Duration,
    is_interrupted: Option<&AtomicBool>,
    mut probe: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        match probe() {
            Ok(found) => return Ok(found),
            Err(_) if is_interrupted.is_some_and(|is_interrupted| is_interrupted.load(Ordering::Relaxed)) => {
                bail!(INTERRUPTED)
            }
            Err(error) if started.elapsed() > timeout => {
                return Err(error.context(format!("not within {} s", timeout.as_secs())));
            }
            Err(_) => pause(POLL_INTERVAL),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
