//! Derives the current roles, locations and failures of services from their operation histories.
//!
//! The records of a service on a node are replayed in the order in which the operations began. A later success clears
//! an earlier failure, unless that failure requires more than a restart.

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

/// The state of a service on one node while its history is replayed.
#[derive(Clone, Copy, Debug, Default)]
struct Replay {
    role: Role,
    /// The most severe `on-fail` action among the uncleared failures.
    failure: Option<OnFail>,
    /// A promotion failed, so the service is not promoted again until it has restarted.
    is_held_back: bool,
}

/// The classification of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A success, equivalent to this exit code.
    Fine(u8),
    /// A probe found that the service is stopped and cannot run on this node.
    Unavailable,
    /// An ordinary failure.
    Failed,
    /// A hard failure: retrying on this node will not help.
    Hopeless,
    /// A fatal failure: retrying on any node will not help.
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
            // Without fencing, services on a lost node are assumed stopped, except those in `doubtful`.
            if !self[node].is_online && !self.configuration.options.fences {
                doubts.extend(status.doubtful.iter().map(|service| (node, service)));
                continue;
            }
            for (service, records) in &status.history {
                match self.part_of_history(service, node, records) {
                    Some(part) => self.replay(part, node, records),
                    // No instance is free and none is active there. Still record that the state is known.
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

    /// Bans a service that a lost node may still run. If it already runs elsewhere, that wait has already happened.
    fn wait_for(&mut self, node: NodeIndex, service: &str) {
        let Some(part) = self.named(service).filter(|part| self[*part].running_on.is_empty()) else { return };
        self.ban(part);
        for leaf in self.leaves(part) {
            self[leaf].obstacle = Some(Reason::MayRun(self[node].name.clone()));
        }
    }

    /// Applies `multiple-active` to a service that is active on several nodes. The default is a restart.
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

    /// The part that a history belongs to. For an anonymous clone, that is the instance active on `node`, else an
    /// inactive one, else a new surplus instance.
    fn part_of_history(&mut self, service: &str, node: NodeIndex, records: &[Record]) -> Option<PartIndex> {
        let parts = self.alike(service).to_vec();
        let first = *parts.first()?;
        let Some(instance) = self.instance(first).filter(|_| self[first].numbered.is_none()) else {
            return Some(first);
        };
        let host = |part: &PartIndex| self.instance(*part).map_or(&[][..], |instance| &self[instance].running_on);
        let active = parts.iter().find(|part| host(part).contains(&node));
        // A clone that does not require fencing does not use up one of its limited instances on a lost node.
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

    /// Whether a record is a failure older than `failure-timeout`. Also schedules clearing the fail count if it has
    /// expired or the parameters have changed.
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
        // An old record does not expire while the fail count is still in effect.
        let is_forgotten = is_old && !(has_failures && self.failures(part, node) > Score::ZERO);
        let is_changed = is_latest
            && matches!(record.operation.as_str(), "start" | "monitor")
            && self.change_since(part, node, record).is_some();
        if (is_forgotten && has_failures) || is_changed {
            self.forgive(part, node);
        }
        // If the monitor cannot be repeated on that node, the failed service may still be running.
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
            // The probe found the service active.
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

    /// The effective `on-fail` action for the operation in `record`.
    pub(super) fn on_fail(&self, part: PartIndex, record: &Record) -> OnFail {
        let operations = self[part].operations();
        let said = |operation: &Operation| operation.name == record.operation && operation.interval == record.interval;
        let own = operations.iter().find(|operation| said(operation));
        let watches_promoted =
            |operation: &&Operation| operation.interval > Duration::ZERO && operation.role == Some(Role::Promoted);
        let of_promoted = operations.iter().filter(watches_promoted).find_map(|operation| operation.on_fail);
        let on_fail = match own.and_then(|operation| operation.on_fail) {
            // A failed demotion inherits the `on-fail` of the Promoted monitor.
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

    /// Records which monitors are active since the last start, and whether any operation ran with outdated parameters.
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
                // The failures still count in this run, so a service over its threshold moves.
                self.forgiven.push((part, node));
            }
        }
        if self.is_maintained(part, node) {
            return;
        }
        // Restart a monitor whose only result is an expired failure. Otherwise the next failure would go unnoticed.
        let mut heard = BTreeSet::new();
        for record in &records[begin..] {
            let is_first = heard.insert(record.interval);
            if is_first && forgotten.contains(&record) && self.repeats(part, record.interval) {
                self[part].watched.remove(&(node, record.interval));
            }
        }
    }

    /// Compares an operation's parameter digest with the configuration, and returns the reload or restart that a
    /// difference requires.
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

    /// Applies the result of a replay to the part and the node.
    fn note(&mut self, part: PartIndex, node: NodeIndex, replay: Replay) {
        self[part].known_on.insert(node);
        // A failure's effect on the node persists after the stop.
        match replay.failure {
            Some(OnFail::Migrate) => self.lean(part, node, Score::NEVER),
            Some(OnFail::Standby) => self[node].is_standby = true,
            _ => {}
        }
        if replay.role == Role::Stopped {
            // A failed promotion prevents promotion until a node replayed later reports the service stopped.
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
        // A managed service that is active on an offline node makes the node unclean.
        self[node].is_unclean |= !self[node].is_online && self[part].is_managed;
        // A service that failed on a lost node may start again once that node is fenced.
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

    /// Maps Started to Unpromoted in promotable clones, and gives each group and clone the highest role of its
    /// children.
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
                // The service is stopped, which ends any pending recovery.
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
