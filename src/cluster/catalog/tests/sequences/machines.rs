//! The machines of the members: their faults, and the services that they run for the scheduler.

use std::time::Duration;

use super::*;
use crate::catalog::forwarded_attachments as forwarded;
use crate::catalog::placement::scheduler_status;
use crate::configuration::{Configuration, ServiceKind, tree};
use crate::scheduler::{effective, schedule};
use crate::state::storage::{self as reports, StorageCondition, StorageProblem, StorageReport};
use crate::status::plan::{Action, Task};
use crate::status::{OperationRecord, code};

/// An operation needs about ten passes. A cluster that still works after this many repeats itself.
const PASSES_MAX: usize = 150;

#[derive(Clone, Default)]
pub(super) struct Machine {
    pub(super) is_down: bool,
    /// Whether an operator has declared it gone.
    pub(super) is_gone: bool,
    pub(super) disks: BTreeMap<DiskId, Contents>,
    pub(super) running: BTreeMap<String, Instance>,
}

#[derive(Clone, Copy)]
pub(super) struct Contents {
    /// For the disk of a copy, whether it has every acknowledged write.
    pub(super) is_current: bool,
    /// Whether no resync has filled it yet.
    pub(super) is_blank: bool,
    /// Whether its file was removed while it was open.
    pub(super) is_unlinked: bool,
}

#[derive(Clone)]
pub(super) struct Instance {
    pub(super) kind: Kind,
    pub(super) is_promoted: bool,
}

/// What a cluster resource does on its machine.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Kind {
    /// It runs a replica of this volume.
    Volume(String),
    /// It writes to the device of this volume.
    Storage(String),
    Address(String),
    Other,
}

impl Kind {
    pub(super) fn of(configuration: &Configuration, id: &str) -> Option<Self> {
        let ServiceKind::Primitive(primitive) = &tree::find(&configuration.services, id)?.kind else { return None };
        let parameter = |name: &str| Some(primitive.parameters.get(name)?.split('/').next()?.to_owned());
        Some(match primitive.agent.rsplit(':').next()? {
            "volume" => Self::Volume(parameter("resource").unwrap_or_else(|| id.into())),
            "mount" | "disk" => Self::Storage(parameter("volume")?),
            "vip" => Self::Address(parameter("address")?),
            _ => Self::Other,
        })
    }

    pub(super) fn into_storage(self) -> Option<String> {
        if let Self::Storage(volume) = self { Some(volume) } else { None }
    }
}

impl Machine {
    pub(super) fn replica(&self, name: &str) -> Option<&Instance> {
        self.running.values().find(|it| matches!(&it.kind, Kind::Volume(volume) if volume == name))
    }

    pub(super) fn is_primary(&self, name: &str) -> bool {
        self.replica(name).is_some_and(|it| it.is_promoted)
    }
}

impl Model {
    pub(super) fn machine(&mut self, node: &str) -> &mut Machine {
        self.machines.get_mut(node).unwrap()
    }

    pub(super) fn is_up(&self, node: &str) -> bool {
        self.machines.get(node).is_some_and(|it| !it.is_down)
    }

    /// Lets an event happen. Returns false if it is not possible in this state.
    pub(super) fn inject(&mut self, line: &Line) -> bool {
        let members = &self.cluster.state.members;
        let has_disks = |node: &str| members.get(node).is_some_and(|it| it.kind == MemberKind::Node);
        match line.words()[..] {
            ["lose", node] if has_disks(node) && self.is_up(node) => self.power_off(node),
            ["stonith", verb, node] if has_disks(node) && (verb == "fence" || !self.is_up(node)) => {
                self.power_off(node);
                self.cluster.apply(&Entry::Report(Report::Fenced { node: node.into(), daemon: None, at: NOW }));
            }
            ["restart", node] if has_disks(node) => {
                self.power_off(node);
                self.cluster.start(node);
                self.boot(node);
            }
            ["cluster", "join", node] => {
                if has_disks(node) {
                    self.power_off(node);
                }
                self.cluster.admit(node);
                self.machines.insert(node.into(), Machine::default());
                self.boot(node);
            }
            ["cluster", "join", node, "--arbiter"] if members.len() > 1 => {
                if has_disks(node) {
                    self.cluster.remove_member(node);
                }
                self.admit_arbiter(node);
            }
            ["remove-file", name, node] => return self.remove_file(name, node),
            ["guest-writes", name] => return self.let_guest_write(name),
            _ => return false,
        }
        true
    }

    fn power_off(&mut self, node: &str) {
        for (_, instance) in std::mem::take(&mut self.machine(node).running) {
            if let Kind::Volume(name) = instance.kind {
                self.close_files(&name, node);
            }
        }
        self.machine(node).is_down = true;
        self.cluster.lose(node);
    }

    fn boot(&mut self, node: &str) {
        self.machine(node).is_down = false;
        self.machine(node).is_gone = false;
        self.commit_step(|edit| {
            let state = edit.state;
            for (name, volume) in &state.catalog.volumes {
                for attachment in volume.attachments().filter(|it| it.node == node) {
                    end_attachment(edit, name, attachment.id, Some("the node has restarted"));
                }
            }
        });
    }

    fn admit_arbiter(&mut self, node: &str) {
        let member = Member {
            number: self.cluster.state.last_number + 1,
            kind: MemberKind::Arbiter,
            addresses: Vec::new(),
            fingerprint: String::new(),
            incarnation: None,
        };
        assert!(self.cluster.apply(&Entry::Admit { node: node.into(), member }));
        self.machines.insert(node.into(), Machine::default());
    }

    fn remove_file(&mut self, name: &str, node: &str) -> bool {
        let Some(id) = self.open_disk(name, node) else { return false };
        self.machine(node).disks.get_mut(&id).unwrap().is_unlinked = true;
        self.report_disk(name, node);
        true
    }

    fn close_files(&mut self, name: &str, node: &str) {
        let disks = &mut self.machines.get_mut(node).unwrap().disks;
        let copy = self.cluster.state.catalog.volumes.get(name).and_then(|it| it.copies.get(node));
        if let Some(id) = copy.map(|it| it.disk.id).filter(|id| disks.get(id).is_some_and(|it| it.is_unlinked)) {
            disks.remove(&id);
            self.closed_files.insert(id);
        }
    }

    /// The guest of a migratable attachment writes, on the target of its migration if there is one.
    fn let_guest_write(&mut self, name: &str) -> bool {
        let volume = self.cluster.state.catalog.volumes.get(name);
        let guest = volume.and_then(|it| it.incoming().or(it.attachment.as_ref()));
        let Some(id) = guest.filter(|it| it.device.is_some() && self.is_up(&it.node)).map(|it| it.id) else {
            return false;
        };
        self.commit_step(|edit| forwarded::hand_over(edit, name, id))
            | self.commit_step(|edit| forwarded::attract_primary(edit, name, id))
    }

    /// Commits a step of a node or of the leader. Returns whether it has changed anything.
    pub(super) fn commit_step(&mut self, change: impl FnOnce(&mut Edit<'_>)) -> bool {
        self.cluster.propose_step(change).is_some_and(|entry| self.cluster.apply(&entry))
    }

    /// Lets the leader and the machines work until only slow work is left.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        for node in self.cluster.state.leaving.clone() {
            assert!(self.cluster.apply(&Entry::Dismiss { node: node.clone() }));
            self.machines.remove(&node);
        }
        let configuration = self.cluster.state.configuration().unwrap();
        for (id, instance) in self.machines.values_mut().flat_map(|it| &mut it.running) {
            // A change of the parameters restarts a service.
            if let Some(kind) = Kind::of(configuration, id).filter(|it| !matches!(it, Kind::Volume(_))) {
                instance.kind = kind;
            }
        }
        let mut started_moves = BTreeSet::new();
        let mut failed = Vec::new();
        for _ in 0..PASSES_MAX {
            if !(self.work_on_storage() || self.run_scheduler(&mut failed)? || self.move_a_host(&mut started_moves)) {
                return Ok(());
            }
        }
        let volumes = self.cluster.state.catalog.volumes.iter();
        let failures = Vec::from_iter(volumes.filter_map(|(name, it)| Some((name, &it.failure.as_ref()?.reason))));
        Err(Invariant::ClusterSettles.violated(format!("it still works after {PASSES_MAX} passes: {failures:?}")))
    }

    /// Ends the moves, and transfers the snapshots. Returns whether there was any such work.
    pub(super) fn finish_slow_work(&mut self) -> Result<bool, Violation> {
        let mut has_worked = false;
        while self.end_moves() | self.transfer_snapshots() {
            self.settle()?;
            has_worked = true;
        }
        Ok(has_worked)
    }

    fn end_moves(&mut self) -> bool {
        if !self.cluster.state.configuration().unwrap().locations.iter().any(|it| it.is_temporary) {
            return false;
        }
        let mut configuration = effective::written(&self.cluster.state);
        configuration.locations.retain(|it| !it.is_temporary);
        self.commit_step(|edit| edit.replace_configuration(configuration, "leader", "the moves have ended"))
    }

    /// Runs the scheduler's actions in their order. Returns whether any of them has changed something.
    ///
    /// The scheduler repeats a failed promotion without a limit, so an action that is twice in `failed` stays unanswered.
    fn run_scheduler(&mut self, failed: &mut Vec<Action>) -> Result<bool, Violation> {
        let state = &self.cluster.state;
        let plan = schedule(&effective::configuration(state), &scheduler_status(state), NOW);
        let edits = self.cluster.edits;
        let mut waits_for = vec![0; plan.actions.len()];
        // The executor omits the backward edges too, which contradictory constraints cause.
        let order = Vec::from_iter(plan.order.iter().filter(|(first, then)| first < then));
        order.iter().for_each(|(_, then)| waits_for[*then] += 1);
        let mut ready = Vec::from_iter((0..waits_for.len()).filter(|index| waits_for[*index] == 0));
        while let Some(index) = ready.pop() {
            let action = &plan.actions[index];
            if failed.iter().filter(|it| *it == action).count() >= 2 {
                continue;
            }
            // The leader plans again after an unexpected result.
            if !self.perform(action)? {
                failed.push(action.clone());
                break;
            }
            for (_, then) in order.iter().filter(|(first, _)| *first == index) {
                waits_for[*then] -= 1;
                ready.extend((waits_for[*then] == 0).then_some(*then));
            }
        }
        Ok(self.cluster.edits != edits)
    }

    /// Returns whether the action has the result that the plan expects.
    fn perform(&mut self, Action { service, task, node }: &Action) -> Result<bool, Violation> {
        if !self.is_up(node) {
            return Ok(true);
        }
        let instance = self.machines[node].running.get(service).cloned();
        let (operation, result) = match task {
            Task::Probe => {
                let running = |it: Instance| if it.is_promoted { code::PROMOTED } else { code::OK };
                ("monitor", instance.map_or(code::NOT_RUNNING, running))
            }
            Task::Start => ("start", self.start(service, node)?),
            Task::Promote => ("promote", self.promote(service, node)),
            Task::Demote => ("demote", self.demote(service, node)),
            Task::Stop => ("stop", self.stop(service, node)),
            _ => return Ok(true),
        };
        if self.is_traced {
            self.transcript.push(format!("    {operation} {service} on {node}: {result}"));
        }
        let expected = if *task == Task::Probe { code::NOT_RUNNING } else { code::OK };
        self.cluster.edits += 1;
        let record = OperationRecord {
            call: self.cluster.edits.cast_signed(),
            operation: operation.into(),
            interval: Duration::ZERO,
            is_answered: true,
            code: result,
            expected,
            at: None,
            told: None,
            peer: None,
        };
        let report = Report::Operation {
            node: node.clone(),
            service: service.clone(),
            incarnation: self.cluster.grantee(node).incarnation,
            joins: None,
            ticket: None,
            record,
            reason: String::new(),
            took: Duration::ZERO,
        };
        assert!(self.cluster.apply(&Entry::Report(report)));
        Ok(result == expected)
    }

    fn start(&mut self, service: &str, node: &str) -> Result<u8, Violation> {
        self.check_start(service, node)?;
        let state = &self.cluster.state;
        let machine = &self.machines[node];
        let kind = Kind::of(state.configuration().unwrap(), service).unwrap_or(Kind::Other);
        match &kind {
            Kind::Volume(name) => {
                let volume = state.catalog.volumes.get(name).filter(|it| it.host(node).is_some());
                let has_disk = |copy: &VolumeCopy| machine.disks.contains_key(&copy.disk.id);
                if !volume.is_some_and(|it| it.copies.get(node).is_none_or(has_disk)) {
                    return Ok(code::FAILED);
                }
                self.report_disk(name, node);
            }
            Kind::Storage(name) if !machine.is_primary(name) => return Ok(code::FAILED),
            _ => {}
        }
        self.machine(node).running.insert(service.into(), Instance { kind, is_promoted: false });
        Ok(code::OK)
    }

    fn promote(&mut self, service: &str, node: &str) -> u8 {
        let Some(instance) = self.machines[node].running.get(service) else { return code::FAILED };
        if let Kind::Volume(name) = &instance.kind {
            let lacks_data =
                self.disk(name, node).is_some_and(|it| it.is_blank) && self.current_copies(name).is_empty();
            if lacks_data || self.machines.values().any(|it| it.is_primary(name)) || !self.cluster.grant(name, node) {
                return code::FAILED;
            }
        }
        self.machine(node).running.get_mut(service).unwrap().is_promoted = true;
        code::OK
    }

    fn demote(&mut self, service: &str, node: &str) -> u8 {
        let Some(instance) = self.machine(node).running.get_mut(service) else { return code::OK };
        instance.is_promoted = false;
        if let Kind::Volume(name) = instance.kind.clone() {
            self.release(&name, node);
        }
        code::OK
    }

    fn stop(&mut self, service: &str, node: &str) -> u8 {
        if let Some(Instance { kind: Kind::Volume(name), .. }) = self.machine(node).running.remove(service) {
            self.release(&name, node);
            self.close_files(&name, node);
            self.report_condition(&name, node, StorageCondition::default());
        }
        code::OK
    }

    pub(super) fn release(&mut self, name: &str, node: &str) {
        if holder(&self.cluster.state, name) == Some(node) {
            self.cluster.as_holder(name, |claim| GrantEntry::Release { claim, is_unfit: false });
        }
    }

    /// The disk of a node's copy, if the machine has it.
    fn disk(&self, name: &str, node: &str) -> Option<Contents> {
        let copy = self.cluster.state.catalog.volumes.get(name)?.copies.get(node)?;
        self.machines[node].disks.get(&copy.disk.id).copied()
    }

    /// Reports the condition of a replica that runs.
    pub(super) fn report_disk(&mut self, name: &str, node: &str) {
        let disk = self.disk(name, node);
        let mut problems = Vec::new();
        if disk.is_some_and(|it| it.is_blank) {
            problems.push(StorageProblem::NotUpToDate { volume: 0, disk: "Inconsistent".into() });
        }
        if disk.is_some_and(|it| it.is_unlinked) {
            problems.push(StorageProblem::FileLost { reason: String::new() });
        }
        self.report_condition(name, node, StorageCondition::up(None, problems));
    }

    fn report_condition(&mut self, name: &str, node: &str, condition: StorageCondition) {
        let value = Some(StorageReport::new(condition, 0, 0, Vec::new()).encode());
        let report = Report::Attribute { node: node.into(), name: reports::attribute(name), value };
        assert!(self.cluster.apply(&Entry::Report(report)));
    }
}
