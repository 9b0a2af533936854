//! `shimai drill`: injects each fault into each part of a cluster while clients use it, and checks the reaction.
//!
//! ```text
//! scene    the cluster's parts and its normal state       plan      scenarios: part × fault × expected result
//! clients  test clients that measure outages              hands     fault injectors
//! trial    one scenario: inject, watch, revert, recover   report    text, JSON, JUnit
//! ```
//!
//! Invariants: no fault is injected until the user has confirmed the cluster's name. Every fault is reverted, whatever
//! the result, and also after an interrupt. A scenario starts only in the normal state.

mod clients;
mod desk;
mod hands;
mod options;
mod plan;
mod report;
mod scene;
mod trial;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::bail;
use nix::sys::signal::{SigSet, Signal};

pub(super) use clients::Client;
pub(super) use desk::{Desk, Member, told};
pub(super) use hands::Hands;
use hands::{NoHands, Program};
pub(super) use options::{DRILL, Drill, Manner};
pub(super) use plan::Fault;
use plan::{Row, plan};
pub(super) use report::Report;
use scene::{Normal, Scene};
use trial::Trial;

use super::arguments::Common;
use super::client::answered;
use crate::control::{Request, Verb};
use clients::{Clients, OVERWRITTEN_BYTES};

/// Exit code: the drill was not confirmed.
const EXIT_REFUSED: u8 = 1;
/// Exit code: a scenario failed.
const EXIT_FAILED: u8 = 10;

/// The admin access, clients and options that a drill runs with.
pub(super) struct Setting<'a> {
    pub(super) desk: &'a Desk,
    pub(super) clients: &'a [Client],
    pub(super) may_overwrite: bool,
    pub(super) gap_max: Option<Duration>,
    pub(super) manner: &'a Manner,
    pub(super) is_interrupted: &'a AtomicBool,
}

/// Runs a drill on the cluster that this node belongs to.
pub(super) fn drill(common: &Common, options: &Drill) -> anyhow::Result<u8> {
    let desk = Desk(vec![Member { name: here(common)?, socket: common.socket() }]);
    let mut hands: Box<dyn Hands> = match &options.hands {
        Some(path) => Box::new(Program::new(path)?),
        None => Box::new(NoHands),
    };
    let (scene, rows) = prepare(&desk, hands.as_ref(), options.resource.as_deref(), &options.manner)?;
    need_rows(&rows, &options.manner)?;
    if options.confirm.as_ref() != Some(&scene.cluster) {
        tell!("{}", planned(&scene, &rows, options));
        remark!("nothing was done; next: shimai drill … --confirm {}", scene.cluster);
        return Ok(EXIT_REFUSED);
    }
    let is_interrupted = end_when_interrupted();
    let setting = Setting {
        desk: &desk,
        clients: &options.client,
        may_overwrite: options.overwrite,
        gap_max: options.gap_max.map(Duration::from_secs),
        manner: &options.manner,
        is_interrupted: &is_interrupted,
    };
    let report = run(setting, hands.as_mut(), scene, &rows)?;
    if report.is_good() && options.manner.only.is_empty() && !is_interrupted.load(Ordering::Relaxed) {
        let noted = answered(
            &common.socket(),
            Request::new(Verb::DrillPassed, None),
            common.deadline(false).unwrap_or_default(),
        );
        noted.err().inspect(|error| remark!("cannot record this drill for monitoring: {error}"));
    }
    Ok(if report.is_good() { 0 } else { EXIT_FAILED })
}

/// Returns the node name of the local daemon.
fn here(common: &Common) -> anyhow::Result<String> {
    let member = Member { name: "this node".into(), socket: common.socket() };
    Ok(Desk(vec![member]).overview(None)?.seen_by)
}

/// Inspects the cluster, and returns its description and the scenarios that `--only` selects.
pub(super) fn prepare(
    desk: &Desk,
    hands: &dyn Hands,
    resource: Option<&str>,
    manner: &Manner,
) -> anyhow::Result<(Scene, Vec<Row>)> {
    let scene = Scene::read(&desk.overview(None)?, &desk.configuration()?.written_out(), resource)?;
    let mut rows = plan(&scene, &|fault| hands.lacks(fault));
    let has = |title: &str, word: &str| title.contains(word) || super::language::translated(title).contains(word);
    let is_wanted = |row: &Row| manner.only.is_empty() || manner.only.iter().any(|word| has(&row.title(), word));
    rows.retain(is_wanted);
    Ok((scene, rows))
}

/// Checks that a drill can start. The error names the missing precondition.
pub(super) fn check(desk: &Desk, scene: &Scene) -> anyhow::Result<()> {
    if !scene.arbiters.is_empty() && !scene.has_third_vote {
        bail!("the arbiter has no vote yet");
    }
    Normal::found(&desk.overview(None)?, &scene.resource).map(drop)
}

fn need_rows(rows: &[Row], manner: &Manner) -> anyhow::Result<()> {
    if rows.is_empty() {
        bail!("no scenario matches {:?}", manner.only.join(","));
    }
    Ok(())
}

fn planned(scene: &Scene, rows: &[Row], options: &Drill) -> String {
    let mut text = format!(
        "The drill would run these scenarios on cluster {}, and interrupt the clients of {}:\n",
        scene.cluster, scene.resource
    );
    for row in rows {
        let note = row.left_out.as_ref().map(|why| format!(" (skipped: {why})")).unwrap_or_default();
        text += &format!("  {:<46} {}{note}\n", row.title(), row.expected.sentence());
    }
    if options.overwrite {
        text += &format!("The first {} KiB of {} would be OVERWRITTEN.\n", OVERWRITTEN_BYTES >> 10, scene.resource);
    }
    text
}

/// Runs all scenarios, prints each result as it completes, and writes the reports.
pub(super) fn run(setting: Setting<'_>, hands: &mut dyn Hands, scene: Scene, rows: &[Row]) -> anyhow::Result<Report> {
    need_rows(rows, setting.manner)?;
    let normal = Normal::found(&setting.desk.overview(None)?, &scene.resource)?;
    let mut report = Report { cluster: scene.cluster.clone(), volume: scene.resource.clone(), ..Report::default() };
    let mut trial = Trial {
        scene,
        normal,
        desk: setting.desk,
        hands,
        clients: Clients::begin(setting.clients, setting.may_overwrite)?,
        patience: Duration::from_secs(setting.manner.patience),
        gap_max: setting.gap_max,
        is_interrupted: setting.is_interrupted,
    };
    trial.go_home()?;
    tell!("{}", report::head());
    let mut is_normal = true;
    for row in rows {
        let (finding, restored) = trial.carry_out(row);
        report.findings.push(finding);
        if let Some(finding) = report.findings.last() {
            tell!("{}", finding.line(report.findings.len()));
        }
        if let Err(error) = restored {
            report.broken_off = Some(format!("{error:#}"));
            is_normal = false;
            break;
        }
        if setting.is_interrupted.load(Ordering::Relaxed) {
            report.broken_off = Some("interrupted; the injected faults were reverted".into());
            break;
        }
    }
    if is_normal && let Err(error) = trial.go_home() {
        report.broken_off.get_or_insert(format!("{error:#}"));
    }
    report.acknowledged = trial.clients.acknowledged();
    tell!("\n{}", report.summary());
    for path in &setting.manner.report {
        report.write(path)?;
    }
    Ok(report)
}

/// Returns a flag that the first interrupt sets, to end the drill gracefully. A second interrupt exits immediately.
fn end_when_interrupted() -> Arc<AtomicBool> {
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
