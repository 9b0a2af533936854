//! The simulated operator. It attaches disks again and repeats its own changes until they apply. It forces a promotion
//! only if no member of the in-sync set has any data, or after `promote --alone`: a cluster that needs more help has
//! failed the test.

use std::cell::RefCell;
use std::collections::BTreeMap;

use shimai_cluster::commands;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::grants::Grantee;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::{ClusterState, Entry, MemberKind, Revision};
use shimai_cluster::status::Timestamp;
use shimai_model::copies::CopySet;
use shimai_model::ids::NodeId;
use shimai_replica::DifferenceRequest;
use shimai_replica::event::Command;

use super::changes::Change;
use super::daemon::DaemonInput;
use super::ledger::stamped;
use super::profile::{Fault, Origin, Profile};
use super::replica::AfterReply;
use super::simulation::{HostId, Input, NAMES, RESOURCE, Scheduled, Simulation, host_of};
use crate::contents::SECTOR;
use crate::profile::{MILLISECOND, SECOND};

/// The cluster configuration that the operator wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Desired {
    /// One bit for each host on which the resource may run.
    pub(super) allowed: u8,
    pub(super) promoted: Option<HostId>,
    pub(super) standby: Option<HostId>,
    /// True if the members without a copy are nodes that can get one, and not arbiters.
    pub(super) has_spare: bool,
    fences: bool,
}

thread_local! {
    /// The parsed configurations, by number of members and settings. Parsing takes as long as a good part of a run.
    static CONFIGURATIONS: RefCell<BTreeMap<(usize, usize, Desired), Configuration>> = RefCell::default();
}

pub(super) fn host_mask(set: &CopySet) -> u8 {
    set.hosts.keys().fold(0, |mask, node| mask | 1 << host_of(node))
}

impl Desired {
    /// Builds the log entry that configures these settings.
    pub(super) fn entry(self, state: &ClusterState) -> Entry {
        let nodes = state.members.values().filter(|member| member.kind == MemberKind::Node).count();
        let configuration = CONFIGURATIONS.with_borrow_mut(|known| {
            known.entry((state.members.len(), nodes, self)).or_insert_with(|| self.parse(state, nodes)).clone()
        });
        let sentence = format!("{self:?}");
        let revision = Revision { number: 0, at: Timestamp(0), by: "root".into(), sentence, configuration };
        Entry::Configure { from: state.revision(), revision }
    }

    fn parse(self, state: &ClusterState, nodes: usize) -> Configuration {
        let mut text = format!(
            "property set stonith-enabled={}\nresource create {RESOURCE} volume promotable clone-max={}\n",
            self.fences,
            self.allowed.count_ones().max(2)
        );
        for (host, name) in NAMES.iter().enumerate().take(nodes) {
            if self.allowed & 1 << host == 0 {
                text += &format!("constraint location {RESOURCE}-clone avoids {name}\n");
            } else if self.promoted == Some(host) {
                text +=
                    &format!("constraint location {RESOURCE}-clone rule role=Promoted score=900 '#uname' eq {name}\n");
            }
            if self.standby == Some(host) {
                text += &format!("node standby {name}\n");
            }
        }
        let bare = effective::written(&ClusterState { members: state.members.clone(), ..ClusterState::default() });
        commands::load(&bare, &text).unwrap_or_else(|error| panic!("{error}")).configuration
    }

    pub(super) fn is_applied(self, state: &ClusterState) -> bool {
        state.revisions.last().is_some_and(|revision| revision.sentence == format!("{self:?}"))
    }
}

pub(super) struct Operator {
    pub(super) desired: Desired,
    /// The change of the copy set that is not committed yet.
    pub(super) change: Option<Change>,
    pub(super) has_added_copy: bool,
    /// True once the backing devices have grown.
    pub(super) grows: bool,
    /// The time before which the operator does not force a promotion again.
    next_force: u64,
    /// The number of starts of the resource on all hosts.
    pub(super) runs: u32,
}

impl Operator {
    pub(super) fn new(profile: &Profile) -> Self {
        let diskless = profile.set.hosts.iter().find(|(_, host)| host.is_diskless);
        let adds = |fault: &Fault| [Fault::AddCopy, Fault::ReplaceCopy].contains(fault);
        let desired = Desired {
            allowed: host_mask(&profile.set),
            promoted: diskless.map(|(node, _)| host_of(node)),
            standby: None,
            has_spare: profile.origin == Origin::Pair || profile.faults.iter().any(adds),
            fences: profile.fences,
        };
        Self { desired, change: None, has_added_copy: false, grows: false, next_force: 0, runs: 0 }
    }
}

impl Simulation {
    /// Runs the operator's periodic visit.
    pub(super) fn run_operator(&mut self) {
        let gap = self.rng.within(20 * MILLISECOND, 400 * MILLISECOND);
        self.after(gap, Scheduled::Operator);
        self.continue_changes();
        self.submit_settings();
        for host in 0..self.hosts.len() {
            // A Primary that learns of a new copy too late has it dropped, so such a delay counts as a fault.
            let is_up = self.running(host).is_some_and(|replica| replica.is_up());
            if is_up && (self.rng.chance(700) || self.profile.is_fault_free()) {
                self.attach_disks(host);
                self.adjust_peers(host);
                self.resolve_divergence(host);
                self.check_undo_image(host);
            }
        }
        self.check_verify_findings();
        self.continue_growth();
        let has_data = |host: &HostId| self.hosts[*host].excuses.has_data();
        // The record goes on naming a holder whose daemon has ended, until another node is granted the resource.
        let is_running = |holder: &Grantee| self.log.state().start_of(&holder.node) == Some(holder.incarnation);
        let is_held = self.log.record().holder.as_ref().is_some_and(is_running);
        if !self.log.members.iter().any(has_data) && !is_held {
            self.force_any_copy();
        }
    }

    fn force_any_copy(&mut self) {
        let Some(copies) = self.log.copies() else { return };
        let hosts: Vec<HostId> = copies.set.copies().map(|(node, _)| host_of(node)).collect();
        let host = *self.rng.pick(&hosts);
        self.force_unless_recent(host);
    }

    /// Forces a promotion, unless the last one may still be in progress.
    pub(super) fn force_unless_recent(&mut self, host: HostId) {
        if self.now >= self.operator.next_force && self.running(host).is_some_and(|replica| replica.view.is_some()) {
            self.operator.next_force = self.now + SECOND;
            self.force(host);
        }
    }

    pub(super) fn change_settings(&mut self, change: impl FnOnce(&mut Desired)) {
        change(&mut self.operator.desired);
        self.submit_settings();
    }

    fn submit_settings(&mut self) {
        if !self.operator.desired.is_applied(self.log.state()) {
            self.submit(self.operator.desired.entry(self.log.state()));
        }
    }

    /// Proposes an entry once, through any member.
    pub(super) fn submit(&mut self, entry: Entry) {
        let host = self.rng.below(self.hosts.len() as u64) as HostId;
        self.send_input(host, 0, Input::Daemon(DaemonInput::Propose(Box::new(entry))));
    }

    /// True if every change that the operator has begun is complete.
    pub(super) fn is_operator_done(&self) -> bool {
        self.operator.desired.is_applied(self.log.state()) && self.are_changes_done() && !self.must_resize()
    }

    /// Grows the backing devices of the first volume on all hosts.
    pub(super) fn grow(&mut self) {
        self.operator.grows = true;
        self.hosts.iter_mut().enumerate().for_each(|(host, state)| state.storage.grow(host));
        self.continue_growth();
    }

    fn must_resize(&self) -> bool {
        let primary = self.log.holder().and_then(|holder| self.running(holder));
        let is_small = |sectors: u64| sectors * SECTOR <= self.profile.data_bytes;
        self.operator.grows && primary.is_some_and(|replica| is_small(replica.resource.device_sectors(0)))
    }

    fn continue_growth(&mut self) {
        let is_idle = |holder: &HostId| self.running(*holder).is_some_and(|it| it.commands.is_empty());
        if let Some(holder) = self.log.holder().filter(is_idle).filter(|_| self.must_resize()) {
            self.count("resize commands");
            let assume_peer_has_space = self.profile.grows_without_absent_copies;
            let resize =
                Command::Resize { volume: 0, sectors: None, assume_peer_has_space, assume_clean: false, force: false };
            self.admin_command(holder, resize);
        }
    }

    /// Checks that a verify finds no difference while no block is corrupted.
    fn check_verify_findings(&mut self) {
        let Some(holder) = self.log.holder().filter(|_| self.profile.ends_with_corruption) else { return };
        let status = self.running(holder).and_then(|replica| replica.resource.copy_status(self.clock(holder)));
        for verify in status.into_iter().flat_map(|status| status.verify) {
            if !self.ledger.is_corrupted && verify.undecided_kib + verify.outvoted_kib.values().sum::<u64>() > 0 {
                self.fail("verify", format_args!("equal copies are reported as different: {verify:?}"));
            }
        }
    }

    /// Corrupts a block of one copy of an idle resource. Verify must name that copy, and repair must restore the block.
    pub(super) fn corrupt_and_repair(&mut self) {
        let Some(holder) = self.log.holder() else { return };
        let victim = *self.rng.pick(&self.log.members);
        let voters = self.log.members.len();
        self.wait_for_verify(holder);
        let block = self.rng.below(self.profile.blocks[0]);
        self.note(|| format!("FAULT block {block} of {} is corrupted", NAMES[victim]));
        self.hosts[victim].storage.devices[0].prepare(block * 4096, &stamped(u32::MAX, 1));
        self.ledger.is_corrupted = true;
        self.command(holder, Command::Verify { volume: 0, start: None, stop: None }, AfterReply::Require);
        let found = self.wait_for_verify(holder);
        let expected = if voters > 2 { (vec![(NAMES[victim].to_owned(), 4)], 0) } else { (Vec::new(), 4) };
        if found.as_ref() != Some(&expected) {
            return self.fail("verify", format_args!("the findings are {found:?} instead of {expected:?}"));
        }
        let holder = self.move_to_any_member().unwrap_or(holder);
        let found = self.wait_for_verify(holder);
        if found.as_ref() != Some(&expected) {
            return self
                .fail("verify", format_args!("after a move, the findings are {found:?} instead of {expected:?}"));
        }
        let names_source = voters == 2 || self.rng.coin();
        let source = self.log.members.iter().find(|host| **host != victim && names_source);
        let from = source.and_then(|host| NodeId::new(self.log.copies()?.set.hosts[NAMES[*host]].node_id));
        if let Some(id) = self.command_id(holder, AfterReply::Require) {
            self.count("blocks repaired");
            let request = DifferenceRequest::RepairCopies { from, keeps_undo: true };
            self.call(holder, |resource, now, actions| {
                resource.handle_difference_request(now, id, 0, request, actions)
            });
            self.run(SECOND);
            self.check_copies_are_equal();
            self.check_block_is_saved(victim, block, u32::MAX);
        }
    }

    /// Moves the role to a member of the in-sync set, which may have it already. Returns the holder.
    fn move_to_any_member(&mut self) -> Option<HostId> {
        let host = Some(*self.rng.pick(&self.log.members));
        self.change_settings(|desired| desired.promoted = host);
        for _ in 0..200 {
            if self.log.holder() == host && self.recovery_blocker().is_none() {
                break;
            }
            self.run(50 * MILLISECOND);
        }
        self.log.holder()
    }

    /// Waits until no verify of the first volume runs. Returns the outvoted KiB by node, and the undecided KiB.
    fn wait_for_verify(&mut self, holder: HostId) -> Option<(Vec<(String, u64)>, u64)> {
        for _ in 0..100 {
            self.run(50 * MILLISECOND);
            let status = self.running(holder)?.resource.copy_status(self.clock(holder))?;
            let verify = status.verify.into_iter().find(|verify| verify.volume == 0)?;
            if !verify.is_running && !verify.is_rechecking {
                return Some((
                    verify.outvoted_kib.into_iter().filter(|(_, kib)| *kib > 0).collect(),
                    verify.undecided_kib,
                ));
            }
        }
        None
    }
}
