//! Runs short random sequences of commands and faults through the production guards, and judges them by model machines.
//!
//! ```text
//! start state ─▶ draw a line ─▶ plan and review ─▶ commit ─▶ the machines carry it out ─▶ invariants
//!  (`starts`)   (`generator`)     (`operator`)               (`machines`, `storage`)
//! ```
//!
//! The invariants read the machines' own disks and services, and never `Holding` or the promises. A fault may break anything, and
//! so may a command that states a loss. Every other command must keep what held before it.

mod advice;
mod generator;
mod invariants;
mod machines;
mod operator;
mod starts;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use self::generator::Random;
use self::invariants::{Invariant, Violation};
use self::machines::Machine;
use self::operator::Line;
use super::*;

const NOW: Timestamp = Timestamp(1);

/// The number of sequences of the unit test, which takes a few seconds without optimization.
const SEQUENCES: u64 = 150;

const STEPS: usize = 8;

/// A cluster with the machines that carry out its decisions.
#[derive(Clone)]
struct Model {
    cluster: Cluster,
    /// The machines of the members.
    machines: BTreeMap<String, Machine>,
    /// The mount that each service was created for, with its volume.
    needs: BTreeMap<String, (String, String)>,
    /// The nodes of `node evacuate`.
    evacuated: BTreeSet<String>,
    /// The disks whose removed files have closed.
    closed_files: BTreeSet<DiskId>,
    /// Whether an operator has accepted a warning with `--force`. Its effect may show only at a later command.
    has_overridden: bool,
    /// The lines so far, with their outcomes.
    transcript: Vec<String>,
    /// Whether the transcript also gets the scheduler's actions, as it does when one seed is repeated.
    is_traced: bool,
    tally: Tally,
}

/// How often each outcome has occurred.
#[derive(Clone, Debug, Default)]
struct Tally(BTreeMap<&'static str, u64>);

impl Tally {
    fn count(&mut self, outcome: &'static str) {
        *self.0.entry(outcome).or_default() += 1;
    }

    fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(outcome, count)| *self.0.entry(outcome).or_default() += count);
    }
}

impl Model {
    fn run_sequence(&mut self, random: &mut Random) -> Result<(), Violation> {
        for _ in 0..STEPS {
            match random.below(20) {
                0..=4 => self.run_event(&self.draw_event(random))?,
                5..=6 => self.run_commands(&[self.draw_command(random), self.draw_command(random)])?,
                _ => self.run_commands(&[self.draw_command(random)])?,
            }
        }
        self.check_advice_of_health()
    }

    fn run_event(&mut self, line: &Line) -> Result<(), Violation> {
        if self.inject(line) {
            self.tally.count("faults and other events");
            self.transcript.push(line.to_string());
            self.settle()?;
            self.finish_slow_work()?;
        }
        Ok(())
    }

    /// Plans all commands on the present state, and then commits them. As in the manager, one whose entry is void is planned again.
    fn run_commands(&mut self, lines: &[Line]) -> Result<(), Violation> {
        let before = self.observe();
        let mut plans = Vec::new();
        for line in lines {
            plans.extend(self.plan_or_refuse(line)?.map(|planned| (line, planned)));
        }
        // Below the review level, the removal of a member is an entry without a version.
        let has_known_race =
            plans.len() > 1 && plans.iter().any(|(_, it)| matches!(it.entry, Some(Entry::Leave { .. })));
        let mut accepted = Vec::new();
        for (line, planned) in plans {
            let mut is_committed = self.commit_command(line, &planned)?;
            if !is_committed && let Some(planned) = self.plan_or_refuse(line)? {
                is_committed = self.commit_command(line, &planned)?;
            }
            accepted.extend(is_committed.then_some(line));
        }
        if accepted.is_empty() {
            return Ok(());
        }
        self.settle()?;
        if has_known_race {
            self.tally.count("races with a leave at level 4, not judged");
            return self.finish_slow_work().map(drop);
        }
        self.check_effects(&before, &accepted)?;
        if let [line] = accepted[..] {
            self.check_move(&before, line)?;
        }
        if self.finish_slow_work()? {
            self.check_effects(&before, &accepted)?;
        }
        Ok(())
    }
}

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[test]
fn no_unforced_command_harms_the_data_or_its_users() {
    let first = number_from_environment("SHIMAI_SIM_BASE").unwrap_or(0);
    let count = number_from_environment("SHIMAI_SEQUENCES").unwrap_or(SEQUENCES);
    let starts = starts::all();
    let mut tally = Tally::default();
    let mut failures = Vec::new();
    for seed in first..first + count {
        let mut random = Random::new(seed);
        let mut model = random.pick(&starts).clone();
        model.is_traced = count == 1;
        let result = catch_unwind(AssertUnwindSafe(|| model.run_sequence(&mut random)));
        if let Err(violation) = result.unwrap_or_else(|_| Err(Invariant::NoPanic.violated("see the message above"))) {
            eprintln!("seed {seed}: {violation}\n    {}", model.transcript.join("\n    "));
            failures.push(seed);
        }
        tally.add(&model.tally);
    }
    println!("{count} sequences from seed {first}: {:#?}", tally.0);
    assert!(failures.is_empty(), "repeat one of {failures:?} with SHIMAI_SIM_BASE=SEED SHIMAI_SEQUENCES=1");
    for outcome in ["commands accepted", "commands refused by the review", "advice accepted"] {
        assert!(count < SEQUENCES || tally.0.contains_key(outcome), "no {outcome}");
    }
}

/// The model that has begun with the start state of this title.
fn model_of(title: &str) -> Model {
    starts::all().into_iter().find(|model| model.transcript[0].strip_prefix("# ") == Some(title)).unwrap()
}

/// Runs commands and, after a `!`, events. Every invariant must hold.
fn run_lines(title: &str, lines: &[&str]) -> Model {
    let mut model = model_of(title);
    for line in lines {
        let result = match line.strip_prefix('!') {
            Some(event) => model.run_event(&Line::of(event)),
            None => model.run_commands(&[Line::of(line)]),
        };
        result.unwrap_or_else(|violation| panic!("{violation}\n    {}", model.transcript.join("\n    ")));
    }
    model
}

#[test]
fn new_copy_on_a_preferred_node_restarts_no_other_copy() {
    let lines = [
        "constraint location data-clone prefers c",
        "!remove-file data b",
        "node standby a",
        "cluster leave a",
        "volume replace-disk data c",
    ];
    let model = run_lines("a service on a mount, with 2 copies, can_change_peer=true", &lines);
    assert_eq!(model.primary("data"), Some("c"));
}

#[test]
fn preference_of_a_service_whose_mount_can_run_nowhere_moves_no_primary() {
    let lines =
        ["constraint location rule data-mount score=-INFINITY not_defined rack", "service update db domain=west"];
    let model = run_lines("a service on a mount, with 3 copies, can_change_peer=true", &lines);
    assert_eq!(model.primary("data"), Some("a"));
}

#[test]
fn blank_disk_that_no_primary_has_seen_does_not_let_the_last_copy_leave() {
    let lines =
        ["!lose b", "!stonith fence c", "service lock", "resource delete shop", "!cluster join a", "cluster leave c"];
    let model = run_lines("a group on a mount, with 3 copies, can_change_peer=true", &lines);
    assert!(model.cluster.state.members.contains_key("c"), "{:#?}", model.transcript);
}

#[test]
fn new_copy_of_another_volume_does_not_stop_an_exclusive_service() {
    let lines = ["service update data-clone exclusive=true --force", "volume add-copy log b"];
    let model = run_lines("exports that share an address, with 2 copies, can_change_peer=false", &lines);
    assert!(model.is_served("data"));
}

#[test]
fn plan_that_leaves_a_mount_without_its_primary_is_a_breach() {
    let mut model = run_lines(
        "a service on a mount, with 3 copies, can_change_peer=true",
        &["resource disable data-ip", "!lose a"],
    );
    let planned = model.plan_command(&Line::of("service update data-clone exclusive=true --force")).ok().unwrap();
    assert!(planned.warnings.iter().any(|it| it.contains("not be the Primary of data")), "{:?}", planned.warnings);
}

#[test]
fn constraint_that_would_stop_a_copy_or_restart_an_instance_later_is_refused() {
    let shared_address = "exports that share an address, with 2 copies, can_change_peer=true";
    for (title, line, expected) in [
        (shared_address, "service update data-clone exclusive=true", "must keep apart"),
        (shared_address, "constraint colocation add data with log-clone -INFINITY", "must keep apart"),
        (
            "a group on a mount, with 2 copies, can_change_peer=true",
            "resource clone shop --force",
            "only one instance of db",
        ),
    ] {
        let refused = model_of(title).plan_command(&Line::of(line)).err().unwrap_or_else(|| panic!("{line}"));
        assert!(refused.error.message.contains(expected), "{line}: {}", refused.error);
    }
}

#[test]
fn move_of_a_group_is_refused_if_a_member_would_stay_stopped() {
    let lines = ["constraint remove colocation-db-data-mount-INFINITY --force"];
    let mut model = run_lines("a group on a mount, with 2 copies, can_change_peer=false", &lines);
    let refused = model.plan_command(&Line::of("resource move web")).err().unwrap();
    assert!(refused.error.message.contains("web would stop"), "{}", refused.error);
}

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn model_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    const BATCH: usize = 200;
    const SEEDS_MAX: usize = 4000;
    for (mutant, invariant) in [
        (Mutant::FormerMemberKeepsData, Invariant::DataSurvives),
        (Mutant::MountRemovedUnderService, Invariant::ServiceHasStorage),
        (Mutant::SharedAddressStops, Invariant::SessionWorks),
        (Mutant::LastSnapshotSourceRemoved, Invariant::DeviceWorks),
        (Mutant::ArbiterCountsAsNode, Invariant::ClusterSettles),
    ] {
        let failures = |mutant: u32, first: &str, count: usize| {
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            test.args(["sequences::no_unforced_command", "--nocapture"]).env("MUTANT", mutant.to_string());
            test.env("SHIMAI_SIM_BASE", first).env("SHIMAI_SEQUENCES", count.to_string());
            String::from_utf8(test.output().unwrap().stderr).unwrap()
        };
        let find = |first: usize| {
            let failures = failures(mutant as u32, &first.to_string(), BATCH);
            let mut seeds = failures.lines().filter_map(|line| line.strip_prefix("seed ")?.split_once(": "));
            seeds.find(|(_, text)| text.starts_with(&format!("{invariant:?}"))).map(|(seed, _)| seed.to_owned())
        };
        let seed = (0..SEEDS_MAX).step_by(BATCH).find_map(find).unwrap_or_else(|| panic!("{mutant:?} was not found"));
        assert_eq!(failures(0, &seed, 1), "", "the seed fails without {mutant:?} too");
        println!("{mutant:?} breaks {invariant:?} at seed {seed}");
    }
}
