//! `shimai drill`: injects each fault into each part of a cluster while clients use it, and checks the reaction.
//!
//! ```text
//! topology  the cluster's parts and its normal state       plan      scenarios: part × fault × expected result
//! clients   test clients that measure outages              injector  fault injectors
//! runner    one scenario: inject, watch, revert, recover   report    text, JSON, JUnit
//! ```
//!
//! Invariants: no fault is injected until the user has confirmed the cluster's name. Every fault is reverted, whatever
//! the result, and also after an interrupt. A scenario starts only in the normal state.

mod admin;
mod clients;
mod injector;
mod options;
mod plan;
mod report;
mod runner;
mod topology;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) use admin::{AdminClient, MemberSocket, run_on_member};
use anyhow::bail;
pub(super) use clients::ClientSpec;
use clients::{OVERWRITTEN_BYTES, RunningClients};
pub(super) use injector::FaultInjector;
use injector::{NoInjector, ProgramInjector};
use nix::sys::signal::{SigSet, Signal};
pub(super) use options::{DRILL_HELP, Drill, SharedOptions};
pub(super) use plan::Fault;
use plan::{Scenario, plan};
pub(super) use report::DrillReport;
use runner::ScenarioRunner;
use shimai_control::{Request, Verb};
use shimai_model::shell;
use topology::{Baseline, Topology};

use super::arguments::Common;
use super::client::collect_responses;

/// Exit code: the drill was not confirmed.
const EXIT_REFUSED: u8 = 1;
/// Exit code: a scenario failed.
const EXIT_FAILED: u8 = 10;

/// The admin access, clients and options that a drill runs with.
pub(super) struct DrillContext<'a> {
    pub(super) admin: &'a AdminClient,
    pub(super) clients: &'a [ClientSpec],
    pub(super) may_overwrite: bool,
    pub(super) gap_max: Option<Duration>,
    pub(super) shared_options: &'a SharedOptions,
    pub(super) is_interrupted: &'a AtomicBool,
}

/// Runs a drill on the cluster that this node belongs to.
pub(super) fn drill(common: &Common, options: &Drill) -> anyhow::Result<u8> {
    let admin = AdminClient(vec![MemberSocket { name: local_node_name(common)?, socket: common.socket() }]);
    let mut injector: Box<dyn FaultInjector> = match &options.hands {
        Some(path) => Box::new(ProgramInjector::new(path)?),
        None => Box::new(NoInjector),
    };
    let (topology, scenarios) =
        prepare(&admin, injector.as_ref(), options.resource.as_deref(), &options.shared_options)?;
    require_scenarios(&scenarios, &options.shared_options)?;
    if options.confirm.as_ref() != Some(&topology.cluster) {
        tell!("{}", describe_plan(&topology, &scenarios, options));
        remark!("nothing was done; next: shimai drill … --confirm {}", shell::quote(&topology.cluster));
        return Ok(EXIT_REFUSED);
    }
    let is_interrupted = interrupt_flag();
    let context = DrillContext {
        admin: &admin,
        clients: &options.client,
        may_overwrite: options.overwrite,
        gap_max: options.gap_max.map(Duration::from_secs),
        shared_options: &options.shared_options,
        is_interrupted: &is_interrupted,
    };
    let report = run(context, injector.as_mut(), topology, &scenarios)?;
    if report.has_passed() && options.shared_options.only.is_empty() && !is_interrupted.load(Ordering::Relaxed) {
        let recorded = collect_responses(
            &common.socket(),
            Request::new(Verb::DrillPassed, None),
            common.deadline(false).unwrap_or_default(),
        );
        recorded.err().inspect(|error| remark!("cannot record this drill for monitoring: {error}"));
    }
    Ok(if report.has_passed() { 0 } else { EXIT_FAILED })
}

/// Returns the node name of the local daemon.
fn local_node_name(common: &Common) -> anyhow::Result<String> {
    let member = MemberSocket { name: "this node".into(), socket: common.socket() };
    Ok(AdminClient(vec![member]).overview(None)?.seen_by)
}

/// Inspects the cluster, and returns its description and the scenarios that `--only` selects.
pub(super) fn prepare(
    admin: &AdminClient,
    injector: &dyn FaultInjector,
    resource: Option<&str>,
    shared_options: &SharedOptions,
) -> anyhow::Result<(Topology, Vec<Scenario>)> {
    let topology = Topology::read(&admin.overview(None)?, &admin.configuration()?.written_out(), resource)?;
    let mut scenarios = plan(&topology, &|fault| injector.unsupported_reason(fault));
    let has = |title: &str, word: &str| title.contains(word) || super::language::translated(title).contains(word);
    let is_wanted = |scenario: &Scenario| {
        shared_options.only.is_empty() || shared_options.only.iter().any(|word| has(&scenario.title(), word))
    };
    scenarios.retain(is_wanted);
    Ok((topology, scenarios))
}

/// Checks that a drill can start. The error names the missing precondition.
pub(super) fn check(admin: &AdminClient, topology: &Topology) -> anyhow::Result<()> {
    if !topology.arbiters.is_empty() && !topology.has_third_vote {
        bail!("the arbiter has no vote yet");
    }
    Baseline::capture(&admin.overview(None)?, &topology.resource).map(drop)
}

fn require_scenarios(scenarios: &[Scenario], shared_options: &SharedOptions) -> anyhow::Result<()> {
    if scenarios.is_empty() {
        bail!("no scenario matches {:?}", shared_options.only.join(","));
    }
    Ok(())
}

fn describe_plan(topology: &Topology, scenarios: &[Scenario], options: &Drill) -> String {
    let mut text = format!(
        "The drill would run these scenarios on cluster {}, and interrupt the clients of {}:\n",
        topology.cluster, topology.resource
    );
    for scenario in scenarios {
        let note = scenario.skip_reason.as_ref().map(|why| format!(" (skipped: {why})")).unwrap_or_default();
        text += &format!("  {:<46} {}{note}\n", scenario.title(), scenario.expected.description());
    }
    if options.overwrite {
        text += &format!("The first {} KiB of {} would be OVERWRITTEN.\n", OVERWRITTEN_BYTES >> 10, topology.resource);
    }
    text
}

/// Runs all scenarios, prints each result as it completes, and writes the reports.
pub(super) fn run(
    context: DrillContext<'_>,
    injector: &mut dyn FaultInjector,
    topology: Topology,
    scenarios: &[Scenario],
) -> anyhow::Result<DrillReport> {
    require_scenarios(scenarios, context.shared_options)?;
    let normal = Baseline::capture(&context.admin.overview(None)?, &topology.resource)?;
    let mut report =
        DrillReport { cluster: topology.cluster.clone(), volume: topology.resource.clone(), ..DrillReport::default() };
    let mut runner = ScenarioRunner {
        topology,
        baseline: normal,
        admin: context.admin,
        injector,
        clients: RunningClients::start(context.clients, context.may_overwrite)?,
        timeout: Duration::from_secs(context.shared_options.recovery_timeout),
        gap_max: context.gap_max,
        is_interrupted: context.is_interrupted,
    };
    runner.move_back()?;
    tell!("{}", report::table_header());
    let mut is_normal = true;
    for scenario in scenarios {
        let (result, restored) = runner.run_scenario(scenario);
        report.results.push(result);
        if let Some(result) = report.results.last() {
            tell!("{}", result.line(report.results.len()));
        }
        if let Err(error) = restored {
            report.abort_reason = Some(format!("{error:#}"));
            is_normal = false;
            break;
        }
        if context.is_interrupted.load(Ordering::Relaxed) {
            report.abort_reason = Some("interrupted; the injected faults were reverted".into());
            break;
        }
    }
    if is_normal && let Err(error) = runner.move_back() {
        report.abort_reason.get_or_insert(format!("{error:#}"));
    }
    report.acknowledged = runner.clients.acknowledged();
    tell!("\n{}", report.summary());
    for path in &context.shared_options.report {
        report.write(path)?;
    }
    Ok(report)
}

/// Returns a flag that the first interrupt sets, to end the drill gracefully. A second interrupt exits immediately.
fn interrupt_flag() -> Arc<AtomicBool> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    if signals.thread_block().is_ok() {
        let flag = Arc::clone(&is_interrupted);
        std::thread::spawn(move || {
            let _ = signals.wait();
            flag.store(true, Ordering::Relaxed);
            remark!(
                "interrupted: reverting the injected faults; interrupt again to exit immediately without reverting \
                 them"
            );
            let _ = signals.wait();
            std::process::exit(i32::from(EXIT_FAILED));
        });
    }
    is_interrupted
}
