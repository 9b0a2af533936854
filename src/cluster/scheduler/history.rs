//! Derives the current roles, locations and failures of services from their operation histories.
//!
//! The records of a service on a node are replayed in the order in which the operations began. A later success clears
//! an earlier failure, unless that failure requires more than a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Scheduler;
use super::node_info::{NodeIndex, STATUS_POSITION};
use super::part::{ParameterChange, PartIndex, PartKind};
use crate::agents::name::{AgentClass, AgentName};
use crate::configuration::score::Score;
use crate::configuration::{
    MultipleActive, OnFail, Operation, Requirement, Role, ServiceKind, TIMEOUT_DEFAULT, digest,
};
use crate::status::plan::Reason;
use crate::status::{OperationRecord, code};

/// The state of a service on one node while its history is replayed.
#[derive(Clone, Copy, Debug, Default)]
struct HistoryReplay {
    role: Role,
    /// The most severe `on-fail` action among the uncleared failures.
    failure: Option<OnFail>,
    /// A promotion failed, so the service is not promoted again until it has restarted.
    is_promotion_blocked: bool,
}

/// The classification of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResultClass {
    /// A success, equivalent to this exit code.
    Success(u8),
    /// A probe found that the service is stopped and cannot run on this node.
    Unavailable,
    /// An ordinary failure.
    Failed,
    /// A hard failure: retrying on this node will not help.
    HardFailure,
    /// A fatal failure: retrying on any node will not help.
    FatalFailure,
}

impl Scheduler<'_> {
    /// Replays the recorded operations of all nodes, to derive the state of each service.
    pub(super) fn replay_histories(&mut self) {
        let mut possibly_active = Vec::new();
        let mut possibly_stale = Vec::new();
        let mut nodes: Vec<NodeIndex> = self.nodes().collect();
        nodes.sort_by_key(|node| self[*node].attributes.get(STATUS_POSITION).and_then(|it| it.parse::<usize>().ok()));
        for node in nodes {
            let Some(status) = self.status.nodes.get(&self[node].name) else { continue };
            // Without fencing, services on a lost node are assumed stopped, except those in `doubtful`.
            if !self[node].is_online && !self.configuration.options.fences {
                possibly_active.extend(status.doubtful.iter().map(|service| (node, service)));
                continue;
            }
            for (service, records) in &status.history {
                match self.part_of_history(service, node, records) {
                    Some(part) if self.may_be_stale(part, node, records) => possibly_stale.push((part, node, records)),
                    Some(part) => self.replay(part, node, records),
                    // No instance is free and none is active there. Still record that the state is known.
                    None => {
                        if let Some(part) = self.find_part(service) {
                            self[part].known_on.insert(node);
                        }
                    }
                }
            }
        }
        possibly_stale.into_iter().for_each(|(part, node, records)| self.replay(part, node, records));
        possibly_active.into_iter().for_each(|(node, service)| self.ban_until_fenced(node, service));
        for part in self.primitives() {
            if self[part].running_on.len() > 1 && self[part].is_managed {
                self.apply_multiple_active(part);
            }
        }
        self.derive_roles();
    }

    /// Bans a service that a lost node may still run. If it already runs elsewhere, that wait has already happened.
    fn ban_until_fenced(&mut self, node: NodeIndex, service: &str) {
        let Some(part) = self.find_part(service).filter(|part| self[*part].running_on.is_empty()) else { return };
        self.ban(part);
        for leaf in self.leaves(part) {
            self[leaf].stop_reason = Some(Reason::MayRun(self[node].name.clone()));
        }
    }

    /// Applies `multiple-active` to a service that is active on several nodes. The default is a restart.
    fn apply_multiple_active(&mut self, part: PartIndex) {
        match self[part].meta.multiple_active.unwrap_or_default() {
            MultipleActive::Restart | MultipleActive::StopUnexpected => {}
            MultipleActive::Stop => self.ban(part),
            MultipleActive::Block => {
                let group = self[part].parent.filter(|parent| self[*parent].kind == PartKind::Group);
                for member in group.map_or(vec![part], |group| self[group].children.clone()) {
                    self[member].is_managed = false;
                    self[member].is_blocked = true;
                    self[member].stop_reason = Some(Reason::Blocked);
                }
            }
        }
    }

    /// The part that a history belongs to. For an anonymous clone, that is the instance active on `node`, else an
    /// inactive one, else a new surplus instance.
    fn part_of_history(&mut self, service: &str, node: NodeIndex, records: &[OperationRecord]) -> Option<PartIndex> {
        let parts = self.parts_named(service).to_vec();
        let first = *parts.first()?;
        let Some(instance) = self.instance(first).filter(|_| self[first].instance_name.is_none()) else {
            return Some(first);
        };
        let host = |part: &PartIndex| self.instance(*part).map_or(&[][..], |instance| &self[instance].running_on);
        let active = parts.iter().find(|part| host(part).contains(&node));
        // A clone that does not require fencing does not use up one of its limited instances on a lost node.
        let is_exempt = (self[node].is_unclean || !self[node].is_online)
            && self.requirement(first) < Requirement::Fencing
            && self.clone_max(self.root(first)) != self.nodes.len();
        if let Some(part) = active.or_else(|| parts.iter().find(|part| host(part).is_empty() && !is_exempt)) {
            return Some(*part);
        }
        if records.iter().any(|record| self.is_unavailable(first, record)) {
            self.add_score_recursively(self.part_to_ban(first), node, Score::NEVER);
        }
        let is_active = records.last().is_some_and(|record| {
            !matches!(
                self.classify_result(first, record),
                ResultClass::Success(code::NOT_RUNNING) | ResultClass::Unavailable
            )
        });
        let clone = self[instance].parent.filter(|_| is_active)?;
        let orphan = self.add_orphan(clone)?;
        self.leaves(orphan).into_iter().find(|part| self[*part].name() == service)
    }

    fn replay(&mut self, part: PartIndex, node: NodeIndex, records: &[OperationRecord]) {
        let mut replay = HistoryReplay::default();
        let mut last_failure: Option<&OperationRecord> = None;
        let mut is_known = false;
        let mut expired: Vec<&OperationRecord> = Vec::new();
        let latest =
            records.iter().rev().find(|record| !matches!(self.classify_result(part, record), ResultClass::Success(_)));
        for record in records {
            let class = self.classify_result(part, record);
            let is_failure = !matches!(class, ResultClass::Success(_));
            let is_unavailable = class == ResultClass::Unavailable;
            if self.has_expired(part, node, record, is_failure, latest == Some(record) && !is_unavailable) {
                expired.push(record);
                continue;
            }
            // A failed probe is repeated when the parameters have changed.
            is_known |= !is_unavailable || self.change_since(part, node, record).is_none();
            match class {
                ResultClass::Success(code) => replay.apply_success(record, code, last_failure),
                ResultClass::Unavailable => {
                    replay = HistoryReplay::default();
                    self.add_score_recursively(self.part_to_ban(part), node, Score::NEVER);
                }
                _ if self.is_refused_stop(part, record) || self.is_stop_due_again(part, node, record) => {
                    replay.role = Role::Started;
                    self[part].is_failure_ignored = true;
                    // The record stays in the history after a later stop or start.
                    if records.iter().rfind(|it| it.interval.is_zero()) == Some(record) {
                        self.refused_stops.push((part, node));
                    }
                }
                class => {
                    last_failure = Some(record);
                    self.apply_failure(part, node, record, class, &mut replay);
                }
            }
            if let Some(role) = self.apply_migration_record(part, node, record, !is_failure) {
                replay.role = role;
            }
        }
        if replay.role != Role::Stopped && self.isolate_if_stale(part, node, records) {
            replay.role = Role::Stopped;
        }
        if is_known {
            self.apply_replay(part, node, replay);
            self.record_monitors(part, node, records, &expired);
        }
    }

    /// Whether a record is a failure older than `failure-timeout`. Also schedules clearing the fail count if it has
    /// expired or the parameters have changed.
    fn has_expired(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        record: &OperationRecord,
        is_failure: bool,
        is_latest: bool,
    ) -> bool {
        let timeout = self[part].meta.failure_timeout.unwrap_or_default().as_secs();
        let is_old = timeout > 0 && record.at.is_some_and(|at| self.now.0 >= at.0 + timeout);
        let has_failures = self.total_fail_count(part, node).0 > Score::ZERO;
        // An old record does not expire while the fail count is still in effect.
        let is_expired = is_old && !(has_failures && self.fail_count(part, node) > Score::ZERO);
        let is_changed = is_latest
            && matches!(record.operation.as_str(), "start" | "monitor")
            && self.change_since(part, node, record).is_some();
        if (is_expired && has_failures) || is_changed {
            self.schedule_clear_failcount(part, node);
        }
        // If the monitor cannot be repeated on that node, the failed service may still be running.
        let can_be_asked = record.interval.is_zero() || (self[node].is_online && !self[node].is_unclean);
        is_expired && is_failure && can_be_asked
    }

    /// Whether the record is a probe that returned "not installed" or "invalid parameter".
    ///
    /// Built-in agents are exempt. What they miss, such as a network interface, can appear without a new probe, and
    /// their start reports it if it is still missing.
    pub(super) fn is_unavailable(&self, part: PartIndex, record: &OperationRecord) -> bool {
        let is_built_in = || match &self[part].source.kind {
            ServiceKind::Primitive(it) => {
                it.agent.parse::<AgentName>().is_ok_and(|name| matches!(name.class, AgentClass::Native(_)))
            }
            _ => false,
        };
        let is_probe = record.operation == "monitor" && record.interval.is_zero();
        is_probe
            && record.is_answered
            && matches!(record.code, code::NOT_INSTALLED | code::BAD_ARGUMENTS)
            && !is_built_in()
    }

    pub(super) fn classify_result(&self, part: PartIndex, record: &OperationRecord) -> ResultClass {
        if self.is_unavailable(part, record) {
            return ResultClass::Unavailable;
        }
        if !record.is_answered {
            return ResultClass::Failed;
        }
        let is_probe = record.operation == "monitor" && record.interval == Duration::ZERO;
        let code = match record.code {
            code::DEGRADED => code::OK,
            code::DEGRADED_PROMOTED => code::PROMOTED,
            code => code,
        };
        match code {
            code if code == record.expected => ResultClass::Success(code),
            // The probe found the service active.
            code::OK | code::PROMOTED if is_probe => ResultClass::Success(code),
            code::NOT_INSTALLED if is_probe => ResultClass::Success(code::NOT_RUNNING),
            code::NOT_RUNNING if is_probe || !self[part].is_managed => ResultClass::Success(code),
            code::NOT_CONFIGURED => ResultClass::FatalFailure,
            code::UNIMPLEMENTED if record.interval > Duration::ZERO => ResultClass::Failed,
            code::BAD_ARGUMENTS | code::UNIMPLEMENTED | code::NO_PERMISSION | code::NOT_INSTALLED => {
                ResultClass::HardFailure
            }
            _ => ResultClass::Failed,
        }
    }

    fn apply_failure(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        record: &OperationRecord,
        class: ResultClass,
        replay: &mut HistoryReplay,
    ) {
        let on_fail = self.on_fail(part, record);
        let on_fail = super::misconfiguration::recovery(on_fail, &self[node].attributes, self[part].name(), record);
        if on_fail == OnFail::Ignore {
            self[part].is_failure_ignored = true;
            return replay.apply_success(record, record.expected, None);
        }
        replay.failure = replay.failure.max(Some(on_fail));
        replay.is_promotion_blocked |= record.operation == "promote";
        replay.role = match record.operation.as_str() {
            "promote" => Role::Promoted,
            "demote" if on_fail == OnFail::Block => Role::Promoted,
            "demote" if record.code == code::NOT_RUNNING => Role::Stopped,
            "demote" => Role::Unpromoted,
            _ if record.code == code::FAILED_PROMOTED => Role::Promoted,
            _ => replay.role.max(Role::Started),
        };
        let banned = self.part_to_ban(part);
        if record.operation == "stop" {
            self.add_score_recursively(part, node, Score::NEVER);
        }
        match class {
            ResultClass::HardFailure => self.add_score_recursively(banned, node, Score::NEVER),
            ResultClass::FatalFailure => self.ban(banned),
            ResultClass::Success(_) | ResultClass::Unavailable | ResultClass::Failed => {}
        }
        if on_fail == OnFail::Stop {
            self.ban(banned);
        }
    }

    /// The effective `on-fail` action for the operation in `record`.
    pub(super) fn on_fail(&self, part: PartIndex, record: &OperationRecord) -> OnFail {
        self.on_fail_of(part, &record.operation, record.interval)
    }

    /// The effective `on-fail` action for the operation with this name and interval.
    pub(super) fn on_fail_of(&self, part: PartIndex, name: &str, interval: Duration) -> OnFail {
        let operations = self[part].operations();
        let matches = |operation: &Operation| operation.name == name && operation.interval == interval;
        let own = operations.iter().find(|operation| matches(operation));
        let monitors_promoted =
            |operation: &&Operation| operation.interval > Duration::ZERO && operation.role == Some(Role::Promoted);
        let of_promoted = operations.iter().filter(monitors_promoted).find_map(|operation| operation.on_fail);
        let on_fail = match own.and_then(|operation| operation.on_fail) {
            // A failed demotion inherits the `on-fail` of the Promoted monitor.
            None if name == "demote" => of_promoted.filter(|on_fail| *on_fail != OnFail::Demote),
            on_fail => on_fail.or(self.configuration.operation_defaults.on_fail),
        };
        let may_be_demoted = name == "promote" || own.as_ref().is_some_and(monitors_promoted);
        let is_allowed = |on_fail: &OnFail| match name {
            "stop" => !matches!(on_fail, OnFail::Demote | OnFail::Stop | OnFail::Standby),
            _ => *on_fail != OnFail::Demote || may_be_demoted,
        };
        match on_fail.filter(is_allowed) {
            Some(on_fail) => on_fail,
            None if name == "stop" && self.configuration.options.fences => OnFail::Fence,
            None if name == "stop" => OnFail::Block,
            None => OnFail::Restart,
        }
    }

    /// Records which monitors are active since the last start, and whether any operation ran with outdated parameters.
    fn record_monitors(
        &mut self,
        part: PartIndex,
        node: NodeIndex,
        records: &[OperationRecord],
        expired: &[&OperationRecord],
    ) {
        let is_done = |record: &OperationRecord, name: &str| record.operation == name && record.is_answered;
        let stop = records.iter().rposition(|record| is_done(record, "stop"));
        let start = records.iter().rposition(|record| matches!(record.operation.as_str(), "start" | "migrate_from"));
        let role_change = records.iter().rposition(|record| matches!(record.operation.as_str(), "promote" | "demote"));
        let found = |record: &OperationRecord| {
            record.operation == "monitor" && matches!(record.code, code::OK | code::PROMOTED)
        };
        let begin = start.max(stop).or(role_change).or_else(|| records.iter().position(found)).unwrap_or(0);
        let is_active = self[part].running_on.contains(&node) && self[node].is_checked_for_changes();
        for record in &records[begin..] {
            let change = self.change_since(part, node, record).filter(|_| is_active);
            let is_dropped = is_active && !record.interval.is_zero() && !self.has_monitor(part, record.interval);
            if record.interval.is_zero() {
                self[part].change = self[part].change.max(change);
            } else if change.is_none() || is_dropped || self.is_in_maintenance(part, node) {
                self[part].active_monitors.insert((node, record.interval));
            }
            if (change.is_some() || is_dropped) && self.fail_count(part, node) > Score::ZERO {
                // The failures still count in this run, so a service over its threshold moves.
                self.failcounts_to_clear.push((part, node));
            }
        }
        if self.is_in_maintenance(part, node) {
            return;
        }
        // Restart a monitor whose only result is an expired failure. Otherwise the next failure would go unnoticed.
        let mut seen = BTreeSet::new();
        for record in &records[begin..] {
            let is_first = seen.insert(record.interval);
            if is_first && expired.contains(&record) && self.has_monitor(part, record.interval) {
                self[part].active_monitors.remove(&(node, record.interval));
            }
        }
    }

    /// Compares an operation's parameter digest with the configuration, and returns the reload or restart that a
    /// difference requires.
    fn change_since(&self, part: PartIndex, node: NodeIndex, record: &OperationRecord) -> Option<ParameterChange> {
        let ServiceKind::Primitive(primitive) = &self[part].source.kind else { return None };
        let digests = record.told.as_ref().filter(|_| !self[part].is_removed())?;
        if !matches!(record.operation.as_str(), "start" | "promote" | "monitor" | "migrate_from") {
            return None;
        }
        let is_same = |known: &&Operation| known.name == record.operation && known.interval == record.interval;
        let operation = primitive.operations.iter().find(is_same);
        let defaults = self.configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let timeout = operation.map_or(defaults, |operation| operation.timeout);
        let timeout = (!record.interval.is_zero()).then_some(timeout);
        let configured =
            self.configuration.parameters(&self[part].source.id, primitive, &self[node].attributes, self.now);
        let mut parameters = configured.clone();
        parameters.extend(operation.iter().flat_map(|operation| operation.attributes.clone()));
        if digest::of(&parameters, timeout) == digests.digest {
            return None;
        }
        let is_fixed = |(names, digest): &(BTreeSet<String>, String)| {
            let fixed = configured.iter().filter(|(name, _)| names.contains(*name));
            digest::of(&fixed.map(|(name, value)| (name.clone(), value.clone())).collect(), None) == *digest
        };
        Some(if digests.fixed.as_ref().is_some_and(is_fixed) {
            ParameterChange::Reload
        } else {
            ParameterChange::Restart
        })
    }

    /// Applies the result of a replay to the part and the node.
    fn apply_replay(&mut self, part: PartIndex, node: NodeIndex, replay: HistoryReplay) {
        self[part].known_on.insert(node);
        // A failure's effect on the node persists after the stop.
        match replay.failure {
            Some(OnFail::Migrate) => self.add_score_recursively(part, node, Score::NEVER),
            Some(OnFail::Standby) => self[node].is_standby = true,
            _ => {}
        }
        if replay.role == Role::Stopped {
            // A failed promotion prevents promotion until a node replayed later reports the service stopped.
            if self[part].next_role == Some(Role::Unpromoted) && self[part].meta.target_role != Some(Role::Unpromoted) {
                self[part].next_role = None;
            }
            self[node].is_unclean |= replay.failure == Some(OnFail::Fence);

            if self[part].partial_migration_target.is_some() && !self[part].running_on.is_empty() {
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
        if replay.is_promotion_blocked {
            let next = self[part].next_role.unwrap_or(Role::Unpromoted);
            self[part].next_role = Some(next.min(Role::Unpromoted));
        }
        if self.is_in_node_maintenance(part, node) {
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
                self[part].stop_reason = Some(Reason::Blocked);
            }
            Some(OnFail::Stop) => {
                self[part].is_failed = true;
                self[part].next_role = Some(Role::Stopped);
                self[part].stop_reason = Some(Reason::FailedForGood);
            }
            Some(OnFail::Fence) => {
                self[part].is_failed = true;
                self[node].is_unclean = true;
            }
        }
        if !self[part].is_managed {
            self.add_score_recursively(part, node, Score::ALWAYS);
        }
    }

    /// Maps Started to Unpromoted in promotable clones, and gives each group and clone the highest role of its
    /// children.
    fn derive_roles(&mut self) {
        for part in self.primitives() {
            if self[part].role == Role::Started && self.can_be_promoted(part) {
                self[part].role = Role::Unpromoted;
            }
        }
        for part in self.all_parts().rev() {
            let role = self[part].children.iter().map(|child| self[*child].role).max();
            if let Some(role) = role {
                self[part].role = role;
            }
        }
    }
}

impl HistoryReplay {
    fn apply_success(&mut self, record: &OperationRecord, code: u8, last_failure: Option<&OperationRecord>) {
        let is_same =
            |failure: &OperationRecord| failure.operation == record.operation && failure.interval == record.interval;
        let clears = match record.operation.as_str() {
            _ if code == code::NOT_RUNNING => {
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
                let found = if code == code::PROMOTED { Role::Promoted } else { Role::Started };
                self.role = self.role.max(found);
                last_failure.is_some_and(is_same)
            }
        };
        if clears && matches!(self.failure, Some(OnFail::Ignore | OnFail::Demote | OnFail::Restart | OnFail::Block)) {
            self.failure = None;
            self.is_promotion_blocked = false;
        }
    }
}
