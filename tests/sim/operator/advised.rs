//! An operator who knows only what `why` prints, and types any of it, on either node, in any order.
//!
//! All invariants hold under this operator, so advice that loses an acknowledged write fails the run. W2 adds: advice to promote a
//! node that lacks acknowledged writes says so. Advice that announces a discard or needs `--force` is left to `operator`, which
//! tells the oracle what it gives up.

use std::collections::VecDeque;

use shimai_replica::event::Command;

use crate::profile::name;
use crate::simulation::Simulation;

/// In this many of 1000 visits the operator picks new advice. The pauses let further faults happen first.
const NEW_ADVICE_PER_MILLE: u64 = 400;

/// The commands of one piece of advice that are still to be typed, and the node.
pub(crate) type Steps = VecDeque<(usize, String)>;

impl Simulation {
    /// Types the next command of the current advice, or picks new advice.
    pub(crate) fn follow_advice(&mut self) {
        if self.operator.steps.is_empty() && self.rng.operator.chance(NEW_ADVICE_PER_MILLE) {
            let awake = (0..2).filter(|node| !self.is_paused(*node));
            let all: Vec<_> = awake.flat_map(|node| self.advice(node).into_iter().map(move |it| (node, it))).collect();
            if !all.is_empty() {
                let (node, advice) = self.rng.operator.pick(&all).clone();
                self.take_advice(node, &advice);
            }
        }
        if let Some((node, command)) = self.operator.steps.pop_front() {
            self.run_command(node, &command);
        }
    }

    fn take_advice(&mut self, node: usize, advice: &str) {
        let (commands, note) = advice.split_once("    (").unwrap_or((advice, ""));
        if ["primary --force", "--discard-my-data", "create-md"].iter().any(|arg| commands.contains(arg)) {
            return;
        }
        self.note(|| format!("operator: follows `{advice}` from {}", name(node)));
        self.count("advice followed");
        let is_elsewhere = note.starts_with(&format!("on {}", name(1 - node)));
        let place = if is_elsewhere { 1 - node } else { node };
        if commands.starts_with("shimai primary") && !note.contains("gives up") {
            self.check_promotion_advice(place, advice);
        }
        self.operator.steps.extend(commands.split(" && ").map(|command| (place, command.to_owned())));
        if note.contains("then on both: shimai connect") {
            self.operator.steps.extend([0, 1].map(|on| (on, "shimai connect data".to_owned())));
        }
    }

    /// W2. G7 judges the promotion of a connected node.
    fn check_promotion_advice(&mut self, node: usize, advice: &str) {
        let is_risky = |volume| {
            self.facts(node, volume).is_some_and(|it| !it.is_connected()) && self.missing_write(volume, node).is_some()
        };
        if (0..self.volumes()).any(is_risky) {
            self.fail("W2", format!("{} lacks acknowledged writes, and `why` says only `{advice}`", name(node)));
        }
    }

    fn run_command(&mut self, node: usize, line: &str) {
        if !self.operator.may_touch(node) {
            return;
        }
        let mut args = line.split(' ').skip(1);
        let verb = args.next().unwrap_or_default();
        let volume = args.find_map(|arg| arg.strip_prefix("data/")?.parse().ok()).unwrap_or(0);
        match verb {
            "attach" => self.attach(node, volume),
            "up" => self.bring_up(node),
            "connect" => {
                self.nodes[node].process.iter_mut().for_each(|process| process.refused = false);
                self.connect(node);
            }
            "disconnect" => {
                self.operator.disconnected(node, self.now);
                self.command(node, Command::Disconnect { force: false });
            }
            "detach" => _ = self.command(node, Command::Detach { volume, force: line.contains("--force") }),
            "primary" => _ = self.command(node, Command::Primary { force: false }),
            "secondary" => self.demote(node),
            "resume-io" => _ = self.command(node, Command::ResumeIo),
            "resume-sync" => _ = self.command(node, Command::ResumeSync { volume }),
            _ => self.count(&format!("advice that changes nothing here: {verb}")),
        }
    }
}
