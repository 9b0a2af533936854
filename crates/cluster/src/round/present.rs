//! From the history of operations to where everything is now, and what has failed.
//!
//! The records of a service on a node are replayed in the order in which they were begun. A later success clears an earlier
//! failure, unless the failure asks for more than a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Round;
use super::machine::{NodeIndex, STATUS_POSITION};
use super::part::{Change, Kind, PartIndex};
use crate::agent::name::{Class, Name};
use crate::configuration::{MultipleActive, OnFail, Operation, Requirement, Role, ServiceKind, TIMEOUT_DEFAULT};
use crate::digest;
use crate::plan::Reason;
use crate::score::Score;
use crate::status::{Record, code};

/// What the replay of a history has come to.
#[derive(Clone, Copy, Debug, Default)]
struct Replay {
    role: Role,
    /// What the gravest failure that nothing has cleared asks for.
    failure: Option<OnFail>,
    /// It could not be promoted, and is not promoted again before it has been started anew.
    is_held_back: bool,
}

/// What an answer is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// As good as this answer.
    Fine(u8),
    /// A probe found that the service is stopped and cannot run on this node.
    Unavailable,
    /// An ordinary failure.
    Failed,
    /// It will not do better on this node.
    Hopeless,
    /// It will not do better on any node.
    HopelessEverywhere,
}

impl Round<'_> {
    /// Replays all histories.
    pub(super) fn learn(&mut self) {
        let mut doubts = Vec::new();
        let mut nodes: Vec<NodeIndex> = self.nodes().collect();
        nodes.sort_by_key(|node| self[*node].attributes.get(STATUS_POSITION).and_then(|it| it.parse::<usize>().ok()));
        for node in nodes {
            let Some(status) = self.status.nodes.get(&self[node].name) else { continue };
            // What a lost node ran is taken as stopped, unless somebody can make sure of it.
            if !self[node].is_online && !self.configuration.options.fences {
                doubts.extend(status.doubtful.iter().map(|service| (node, service)));
                continue;
            }
            for (service, records) in &status.history {
                match self.part_of_history(service, node, records) {
                    Some(part) => self.replay(part, node, records),
                    // No instance is left over for it, and none runs there. That is known, too.
                    None => {
                        if let Some(part) = self.named(service) {
                            self[part].known_on.insert(node);
                        }
                    }
                }
            }
        }
        doubts.into_iter().for_each(|(node, service)| self.wait_for(node, service));
        for part in self.primitives() {
            if self[part].running_on.len() > 1 && self[part].is_managed {
                self.heed_copies(part);
            }
        }
        self.note_roles();
    }

    /// Nobody starts what a lost node may still run. What runs elsewhere by now was waited for before.
    fn wait_for(&mut self, node: NodeIndex, service: &str) {
        let Some(part) = self.named(service).filter(|part| self[*part].running_on.is_empty()) else { return };
        self.ban(part);
        for leaf in self.leaves(part) {
            self[leaf].obstacle = Some(Reason::MayRun(self[node].name.clone()));
        }
    }

    /// What is found on several nodes is stopped and started, unless somebody wants it otherwise.
    fn heed_copies(&mut self, part: PartIndex) {
        match self[part].meta.multiple_active.unwrap_or_default() {
            MultipleActive::Restart | MultipleActive::StopUnexpected => {}
            MultipleActive::Stop => self.ban(part),
            MultipleActive::Block => {
                let group = self[part].parent.filter(|parent| self[*parent].kind == Kind::Group);
                for member in group.map_or(vec![part], |group| self[group].children.clone()) {
                    self[member].is_managed = false;
                    self[member].is_blocked = true;
                    self[member].obstacle = Some(Reason::Blocked);
                }
            }
        }
    }

    /// Whose history it is. Instances of a clone have no names of their own: it is the one that is active there, else any that
    /// is not active anywhere, else one too many.
    fn part_of_history(&mut self, service: &str, node: NodeIndex, records: &[Record]) -> Option<PartIndex> {
        let parts = self.alike(service).to_vec();
        let first = *parts.first()?;
        let Some(instance) = self.instance(first).filter(|_| self[first].numbered.is_none()) else {
            return Some(first);
        };
        let host = |part: &PartIndex| self.instance(*part).map_or(&[][..], |instance| &self[instance].running_on);
        let active = parts.iter().find(|part| host(part).contains(&node));
        // What does not wait for fencing spends none of its few instances on a lost node.
        let is_spared = (self[node].is_unclean || !self[node].is_online)
            && self.requirement(first) < Requirement::Fencing
            && self.instances_wanted(self.root(first)) != self.machines.len();
        if let Some(part) = active.or_else(|| parts.iter().find(|part| host(part).is_empty() && !is_spared)) {
            return Some(*part);
        }
        if records.iter().any(|record| self.is_unavailable(first, record)) {
            self.lean(self.culprit(first), node, Score::NEVER);
        }
        let is_active = records.last().is_some_and(|record| {
            !matches!(self.judge(first, record), Verdict::Fine(code::NOT_RUNNING) | Verdict::Unavailable)
        });
        let clone = self[instance].parent.filter(|_| is_active)?;
        let surplus = self.add_surplus(clone)?;
        self.leaves(surplus).into_iter().find(|part| self[*part].name() == service)
    }

    fn replay(&mut self, part: PartIndex, node: NodeIndex, records: &[Record]) {
        let mut replay = Replay::default();
        let mut last_failure: Option<&Record> = None;
        let mut is_known = false;
        let mut forgotten: Vec<&Record> = Vec::new();
        let latest = records.iter().rev().find(|record| !matches!(self.judge(part, record), Verdict::Fine(_)));
        for record in records {
            let verdict = self.judge(part, record);
            let is_failure = !matches!(verdict, Verdict::Fine(_));
            let is_unavailable = verdict == Verdict::Unavailable;
            if self.has_expired(part, node, record, is_failure, latest == Some(record) && !is_unavailable) {
                forgotten.push(record);
                continue;
            }
            // A failed probe is repeated when the parameters have changed.
            is_known |= !is_unavailable || self.change_since(part, node, record).is_none();
            match verdict {
                Verdict::Fine(answer) => replay.succeed(record, answer, last_failure),
                Verdict::Unavailable => {
                    replay = Replay::default();
                    self.lean(self.culprit(part), node, Score::NEVER);
                }
                verdict => {
                    last_failure = Some(record);
                    self.fail(part, node, record, verdict, &mut replay);
                }
            }
            if let Some(role) = self.follow_journey(part, node, record, !is_failure) {
                replay.role = role;
            }
        }
        if is_known {
            self.note(part, node, replay);
            self.watch(part, node, records, &forgotten);
        }
    }

    /// Whether nobody cares any more for what a record says. Failures that do not count any more are forgotten for good.
    fn has_expired(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        record: &Record,
        is_failure: bool,
        is_latest: bool,
    ) -> bool {
        let timeout = self[part].meta.failure_timeout.unwrap_or_default().as_secs();
        let is_old = timeout > 0 && record.at.is_some_and(|at| self.now.0 >= at.0 + timeout);
        let has_failures = self.all_failures(part, node).0 > Score::ZERO;
        // A result that is old while failures still count was none of them.
        let is_forgotten = is_old && !(has_failures && self.failures(part, node) > Score::ZERO);
        let is_changed = is_latest
            && matches!(record.operation.as_str(), "start" | "monitor")
            && self.change_since(part, node, record).is_some();
        if (is_forgotten && has_failures) || is_changed {
            self.forgive(part, node);
        }
        // Who cannot be asked again may still run what has failed to answer.
        let can_be_asked = record.interval.is_zero() || (self[node].is_online && !self[node].is_unclean);
        is_forgotten && is_failure && can_be_asked
    }

    /// Whether the record is a probe that returned "not installed" or "invalid parameter".
    ///
    /// Built-in agents are exempt. What they miss, such as a network interface, can appear without a new probe, and
    /// their start reports it if it is still missing.
    pub(super) fn is_unavailable(&self, part: PartIndex, record: &Record) -> bool {
        let is_built_in = || match &self[part].source.kind {
            ServiceKind::Primitive(it) => {
                it.agent.parse::<Name>().is_ok_and(|name| matches!(name.class, Class::Native(_)))
            }
            _ => false,
        };
        let is_probe = record.operation == "monitor" && record.interval.is_zero();
        is_probe
            && record.is_answered
            && matches!(record.code, code::NOT_INSTALLED | code::BAD_ARGUMENTS)
            && !is_built_in()
    }

    fn judge(&self, part: PartIndex, record: &Record) -> Verdict {
        if self.is_unavailable(part, record) {
            return Verdict::Unavailable;
        }
        if !record.is_answered {
            return Verdict::Failed;
        }
        let is_probe = record.operation == "monitor" && record.interval == Duration::ZERO;
        let answer = match record.code {
            code::DEGRADED => code::OK,
            code::DEGRADED_PROMOTED => code::PROMOTED,
            answer => answer,
        };
        match answer {
            answer if answer == record.expected => Verdict::Fine(answer),
            // It was asked for, and found.
            code::OK | code::PROMOTED if is_probe => Verdict::Fine(answer),
            code::NOT_INSTALLED if is_probe => Verdict::Fine(code::NOT_RUNNING),
            code::NOT_RUNNING if is_probe || !self[part].is_managed => Verdict::Fine(answer),
            code::NOT_CONFIGURED => Verdict::HopelessEverywhere,
            code::UNIMPLEMENTED if record.interval > Duration::ZERO => Verdict::Failed,
            code::BAD_ARGUMENTS | code::UNIMPLEMENTED | code::NO_PERMISSION | code::NOT_INSTALLED => Verdict::Hopeless,
            _ => Verdict::Failed,
        }
    }

    fn fail(&mut self, part: PartIndex, node: NodeIndex, record: &Record, verdict: Verdict, replay: &mut Replay) {
        let on_fail = self.on_fail(part, record);
        let on_fail = crate::misconfiguration::recovery(on_fail, &self[node].attributes, self[part].name(), record);
        if on_fail == OnFail::Ignore {
            self[part].is_forgiven = true;
            return replay.succeed(record, record.expected, None);
        }
        replay.failure = replay.failure.max(Some(on_fail));
        replay.is_held_back |= record.operation == "promote";
        replay.role = match record.operation.as_str() {
            "promote" => Role::Promoted,
            "demote" if on_fail == OnFail::Block => Role::Promoted,
            "demote" if record.code == code::NOT_RUNNING => Role::Stopped,
            "demote" => Role::Unpromoted,
            _ if record.code == code::FAILED_PROMOTED => Role::Promoted,
            _ => replay.role.max(Role::Started),
        };
        let banned = self.culprit(part);
        if record.operation == "stop" {
            self.lean(part, node, Score::NEVER);
        }
        match verdict {
            Verdict::Hopeless => self.lean(banned, node, Score::NEVER),
            Verdict::HopelessEverywhere => self.ban(banned),
            Verdict::Fine(_) | Verdict::Unavailable | Verdict::Failed => {}
        }
        if on_fail == OnFail::Stop {
            self.ban(banned);
        }
    }

    /// What a failure of this operation asks for.
    pub(super) fn on_fail(&self, part: PartIndex, record: &Record) -> OnFail {
        let operations = self[part].operations();
        let said = |operation: &Operation| operation.name == record.operation && operation.interval == record.interval;
        let own = operations.iter().find(|operation| said(operation));
        let watches_promoted =
            |operation: &&Operation| operation.interval > Duration::ZERO && operation.role == Some(Role::Promoted);
        let of_promoted = operations.iter().filter(watches_promoted).find_map(|operation| operation.on_fail);
        let on_fail = match own.and_then(|operation| operation.on_fail) {
            // A failed demotion is as bad as what would have made it necessary.
            None if record.operation == "demote" => of_promoted.filter(|on_fail| *on_fail != OnFail::Demote),
            on_fail => on_fail.or(self.configuration.operation_defaults.on_fail),
        };
        let may_be_demoted = record.operation == "promote" || own.as_ref().is_some_and(watches_promoted);
        let is_allowed = |on_fail: &OnFail| match record.operation.as_str() {
            "stop" => !matches!(on_fail, OnFail::Demote | OnFail::Stop | OnFail::Standby),
            _ => *on_fail != OnFail::Demote || may_be_demoted,
        };
        match on_fail.filter(is_allowed) {
            Some(on_fail) => on_fail,
            None if record.operation == "stop" && self.configuration.options.fences => OnFail::Fence,
            None if record.operation == "stop" => OnFail::Block,
            None => OnFail::Restart,
        }
    }

    /// Notes which monitors run since it was last started, and whether anything was told what does not hold any more.
    fn watch(&mut self, part: PartIndex, node: NodeIndex, records: &[Record], forgotten: &[&Record]) {
        let is_done = |record: &Record, name: &str| record.operation == name && record.is_answered;
        let stop = records.iter().rposition(|record| is_done(record, "stop"));
        let start = records.iter().rposition(|record| matches!(record.operation.as_str(), "start" | "migrate_from"));
        let turn = records.iter().rposition(|record| matches!(record.operation.as_str(), "promote" | "demote"));
        let found = |record: &Record| record.operation == "monitor" && matches!(record.code, code::OK | code::PROMOTED);
        let begin = start.max(stop).or(turn).or_else(|| records.iter().position(found)).unwrap_or(0);
        let is_active = self[part].running_on.contains(&node) && self[node].is_compared();
        for record in &records[begin..] {
            let change = self.change_since(part, node, record).filter(|_| is_active);
            let is_dropped = is_active && !record.interval.is_zero() && !self.repeats(part, record.interval);
            if record.interval.is_zero() {
                self[part].change = self[part].change.max(change);
            } else if change.is_none() || is_dropped || self.is_maintained(part, node) {
                self[part].watched.insert((node, record.interval));
            }
            if (change.is_some() || is_dropped) && self.failures(part, node) > Score::ZERO {
                // They count once more: where it was too often, it leaves.
                self.forgiven.push((part, node));
            }
        }
        if self.is_maintained(part, node) {
            return;
        }
        // A monitor that has said nothing but a failure that is forgotten begins anew, or the next failure would not be noticed.
        let mut heard = BTreeSet::new();
        for record in &records[begin..] {
            let is_first = heard.insert(record.interval);
            if is_first && forgotten.contains(&record) && self.repeats(part, record.interval) {
                self[part].watched.remove(&(node, record.interval));
            }
        }
    }

    /// What an operation was told that the configuration does not say any more.
    fn change_since(&self, part: PartIndex, node: NodeIndex, record: &Record) -> Option<Change> {
        let ServiceKind::Primitive(primitive) = &self[part].source.kind else { return None };
        let told = record.told.as_ref().filter(|_| !self[part].is_leftover())?;
        if !matches!(record.operation.as_str(), "start" | "promote" | "monitor" | "migrate_from") {
            return None;
        }
        let is_same = |known: &&Operation| known.name == record.operation && known.interval == record.interval;
        let operation = primitive.operations.iter().find(is_same);
        let usual = self.configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let timeout = operation.map_or(usual, |operation| operation.timeout);
        let timeout = (!record.interval.is_zero()).then_some(timeout);
        let configured =
            self.configuration.parameters(&self[part].source.id, primitive, &self[node].attributes, self.now);
        let mut parameters = configured.clone();
        parameters.extend(operation.iter().flat_map(|operation| operation.attributes.clone()));
        if digest::of(&parameters, timeout) == told.digest {
            return None;
        }
        let is_fixed = |(names, digest): &(BTreeSet<String>, String)| {
            let fixed = configured.iter().filter(|(name, _)| names.contains(*name));
            digest::of(&fixed.map(|(name, value)| (name.clone(), value.clone())).collect(), None) == *digest
        };
        Some(if told.fixed.as_ref().is_some_and(is_fixed) { Change::Reload } else { Change::Restart })
    }

    /// Takes the result of a replay.
    fn note(&mut self, part: PartIndex, node: NodeIndex, replay: Replay) {
        self[part].known_on.insert(node);
        // What a failure says about the node outlasts the stop.
        match replay.failure {
            Some(OnFail::Migrate) => self.lean(part, node, Score::NEVER),
            Some(OnFail::Standby) => self[node].is_standby = true,
            _ => {}
        }
        if replay.role == Role::Stopped {
            // A failed promotion is held against it until a later node says that all is well there.
            if self[part].next_role == Some(Role::Unpromoted) && self[part].meta.target_role != Some(Role::Unpromoted) {
                self[part].next_role = None;
            }
            self[node].is_unclean |= replay.failure == Some(OnFail::Fence);

            if self[part].half_way.is_some() && !self[part].running_on.is_empty() {
                self[part].role = self[part].role.max(Role::Started);
            }
            return;
        }
        let mut outer = Some(part);
        while let Some(index) = outer {
            if !self[index].running_on.contains(&node) {
                self[index].running_on.push(node);
            }
            outer = self[index].parent;
        }
        self[part].role = self[part].role.max(replay.role);
        if replay.is_held_back {
            let next = self[part].next_role.unwrap_or(Role::Unpromoted);
            self[part].next_role = Some(next.min(Role::Unpromoted));
        }
        if self[node].is_maintained {
            self[part].is_managed = false;
        }
        // Whoever runs on a node that is not there makes it unclean.
        self[node].is_unclean |= !self[node].is_online && self[part].is_managed;
        // What has failed on a lost node may be started again when that is fenced.
        match replay.failure.filter(|_| !self[node].is_unclean) {
            None | Some(OnFail::Ignore | OnFail::Migrate) => {}
            Some(OnFail::Demote) => {
                self[part].is_failed = true;
                self[part].is_demoted_for_failure = true;
            }
            Some(OnFail::Restart | OnFail::Standby) => self[part].is_failed = true,
            Some(OnFail::Block) => {
                self[part].is_managed = false;
                self[part].is_blocked = true;
                self[part].obstacle = Some(Reason::Blocked);
            }
            Some(OnFail::Stop) => {
                self[part].is_failed = true;
                self[part].next_role = Some(Role::Stopped);
                self[part].obstacle = Some(Reason::FailedForGood);
            }
            Some(OnFail::Fence) => {
                self[part].is_failed = true;
                self[node].is_unclean = true;
            }
        }
        if !self[part].is_managed {
            self.lean(part, node, Score::ALWAYS);
        }
    }

    /// What runs in a promotable clone could be promoted; what has members is as far up as they are.
    fn note_roles(&mut self) {
        for part in self.primitives() {
            if self[part].role == Role::Started && self.can_be_promoted(part) {
                self[part].role = Role::Unpromoted;
            }
        }
        for part in self.all().rev() {
            let role = self[part].children.iter().map(|child| self[*child].role).max();
            if let Some(role) = role {
                self[part].role = role;
            }
        }
    }
}

impl Replay {
    fn succeed(&mut self, record: &Record, answer: u8, last_failure: Option<&Record>) {
        let is_same = |failure: &Record| failure.operation == record.operation && failure.interval == record.interval;
        let clears = match record.operation.as_str() {
            _ if answer == code::NOT_RUNNING => {
                // Whatever a failure has asked for, it is over.
                *self = Self::default();
                true
            }
            "start" | "migrate_from" => {
                self.role = Role::Started;
                true
            }
            "stop" => {
                self.role = Role::Stopped;
                true
            }
            "promote" => {
                self.role = Role::Promoted;
                true
            }
            "demote" => {
                self.role = Role::Unpromoted;
                self.failure == Some(OnFail::Demote)
            }
            _ => {
                let found = if answer == code::PROMOTED { Role::Promoted } else { Role::Started };
                self.role = self.role.max(found);
                last_failure.is_some_and(is_same)
            }
        };
        if clears && matches!(self.failure, Some(OnFail::Ignore | OnFail::Demote | OnFail::Restart | OnFail::Block)) {
            self.failure = None;
            self.is_held_back = false;
        }
    }
}
