//! Attachments in both cluster simulations: an operator who attaches and detaches the volume, and a stand-in for
//! `daemon::storage::attachments` on each host. The checks are C15 to C17 of `docs/dev/grants.md`.
//!
//! A device belongs to one promotion. C1, C10 and B1 check that it gets no reply after another node's grant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shimai_cluster::catalog::{self, Edit, NodeOffers, Volume, VolumeCopy};
use shimai_cluster::controller::Controller;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_cluster::status::Timestamp;
use shimai_model::time::Instant;

use super::process::Input;
use super::replica::RESOURCE;
use super::simulation::{ClusterSimulation, DATA, NAMES};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;

pub(crate) const ATTACHED: &str = "volumes attached";

const STEP: u64 = 20 * MILLISECOND;
/// How long an attach and a detach may take after the faults have ended. It includes the cluster's recovery.
const TIMEOUT: u64 = 150 * SECOND;

/// What a running daemon knows.
pub(crate) struct DaemonView<'a> {
    pub(crate) state: Arc<ClusterState>,
    pub(crate) controller: &'a Controller,
    pub(crate) clock: Instant,
    pub(crate) promotion: Option<u64>,
}

/// A simulation in which volumes can be attached.
pub(crate) trait Cluster {
    /// The names of the resource's hosts, by host number, each with whether it has a copy.
    fn hosts(&self) -> BTreeMap<usize, (&'static str, bool)>;
    /// The state after a committed entry.
    fn state_after(&self, index: usize) -> Option<Arc<ClusterState>>;
    fn daemon(&self, host: usize) -> Option<DaemonView<'_>>;
    fn propose(&mut self, host: usize, delay: u64, entry: Entry);
    /// Runs for some time, and returns whether all invariants still hold.
    fn advance(&mut self, duration: u64) -> bool;
    fn violate(&mut self, invariant: &'static str, what: String);
    fn count_event(&mut self, what: &'static str);
}

/// The device that a host has created for an attachment.
#[derive(Clone, Copy)]
struct Device {
    attachment: u64,
    epoch: u64,
    promotion: u64,
}

pub(crate) struct Attachments {
    rng: Rng,
    /// Whether the run has only an operator's commands and late messages, which must not fail a device.
    is_fault_free: bool,
    devices: BTreeMap<usize, Device>,
    /// The number of checked entries, and the state after them.
    checked: (usize, Arc<ClusterState>),
    ended: BTreeSet<u64>,
    /// The attachments whose node was declared lost, or was being demoted before it learned of them.
    excused: BTreeSet<u64>,
}

impl Attachments {
    pub(crate) fn new(seed: u64, is_fault_free: bool) -> Self {
        let (devices, checked, ended, excused) = Default::default();
        Self { rng: Rng::new(seed).fork(55), is_fault_free, devices, checked, ended, excused }
    }

    /// Runs the simulation while the operator attaches and detaches at random.
    pub(crate) fn run(&mut self, cluster: &mut dyn Cluster, duration: u64) {
        for _ in 0..duration / STEP {
            if !self.step(cluster) {
                return;
            }
            let node = self.any_host(cluster).1;
            match catalog::attachment(&self.checked.1, RESOURCE) {
                None if self.rng.chance(60) => self.command(cluster, Some(node), 0),
                // This entry may commit after the next grant.
                Some(it) if !catalog::is_online(&self.checked.1, &it.node) && self.rng.chance(200) => {
                    let delay = self.rng.within(SECOND, 2 * SECOND);
                    self.command(cluster, None, delay);
                }
                Some(_) if self.rng.chance(15) => {
                    let delay = self.rng.below(2) * self.rng.below(3 * SECOND);
                    self.command(cluster, None, delay);
                }
                _ => {}
            }
        }
    }

    /// C17: once the faults have ended, any host can attach and detach the volume.
    pub(crate) fn finish(&mut self, cluster: &mut dyn Cluster) {
        let mut wanted = Some(self.any_host(cluster).1);
        for _ in 0..TIMEOUT / STEP {
            if !self.step(cluster) {
                return;
            }
            match catalog::attachment(&self.checked.1, RESOURCE) {
                None if wanted.is_none() => return,
                Some(it) if Some(it.node.as_str()) == wanted => wanted = wanted.filter(|_| it.device.is_none()),
                _ if self.rng.chance(800) => {}
                None => self.command(cluster, wanted, 0),
                Some(_) => self.command(cluster, None, 0),
            }
        }
        let found = catalog::attachment(&self.checked.1, RESOURCE);
        cluster.violate("C17", format!("the attachment is {found:?}, and the operator wants one on {wanted:?}"));
    }

    /// Runs until the volume is attached on this node and has its device, or until it is detached.
    pub(super) fn reach(&mut self, cluster: &mut dyn Cluster, wanted: Option<&str>) {
        for _ in 0..TIMEOUT / STEP {
            if !self.step(cluster) {
                return;
            }
            match catalog::attachment(&self.checked.1, RESOURCE) {
                None if wanted.is_none() => return,
                Some(it) if wanted.is_some() && it.device.is_some() => return,
                Some(_) if wanted.is_some() => {}
                _ if self.rng.chance(800) => {}
                _ => self.command(cluster, wanted, 0),
            }
        }
        cluster.violate("C17", format!("the operator wants the attachment on {wanted:?}"));
    }

    fn any_host(&mut self, cluster: &dyn Cluster) -> (usize, &'static str) {
        let hosts: Vec<_> = cluster.hosts().into_iter().map(|(host, (node, _))| (host, node)).collect();
        *self.rng.pick(&hosts)
    }

    /// Runs `volume attach` for a node, or `volume detach`. The first command adopts the resource instead.
    fn command(&mut self, cluster: &mut dyn Cluster, node: Option<&str>, delay: u64) {
        let host = self.any_host(cluster).0;
        let hosts = cluster.hosts();
        self.propose(cluster, host, delay, &|edit| match node {
            _ if edit.catalog.volumes.is_empty() => adopt(edit, &hosts),
            Some(node) => drop(catalog::plan_attach(edit, RESOURCE, (node, None), &NodeOffers::new())),
            None => drop(catalog::plan_detach(edit, RESOURCE, (None, None), false)),
        });
    }

    /// Proposes a change that is based on what a host has applied.
    fn propose(&mut self, cluster: &mut dyn Cluster, host: usize, delay: u64, change: &dyn Fn(&mut Edit<'_>)) {
        let Some(state) = cluster.daemon(host).map(|daemon| daemon.state) else { return };
        let mut edit = Edit::new(&state, Timestamp(0), self.rng.next());
        change(&mut edit);
        if let Some(entry) = edit.into_entry(self.rng.next(), NAMES[0]) {
            cluster.propose(host, delay, entry);
        }
    }

    fn step(&mut self, cluster: &mut dyn Cluster) -> bool {
        let holds = cluster.advance(STEP);
        while let Some(state) = cluster.state_after(self.checked.0) {
            self.check_entry(cluster, &state);
            self.checked = (self.checked.0 + 1, state);
        }
        for (host, (node, _)) in cluster.hosts() {
            if self.rng.coin() {
                self.run_host(cluster, host, node);
            }
        }
        holds
    }

    /// C15: no other node holds the grant while an attachment has a device, and an attachment that has ended never returns.
    fn check_entry(&mut self, cluster: &mut dyn Cluster, state: &ClusterState) {
        let before = catalog::attachment(&self.checked.1, RESOURCE);
        let after = catalog::attachment(state, RESOURCE);
        self.ended.extend(before.map(|it| it.id).filter(|id| after.is_none_or(|it| it.id != *id)));
        let Some(after) = after else { return };
        let holder = state.grants.record(RESOURCE).and_then(|record| record.holder.as_ref());
        if self.ended.contains(&after.id) {
            cluster.violate("C15", format!("the attachment on {} has returned after its end", after.node));
        } else if let Some(holder) = holder.filter(|it| after.device.is_some() && it.node != after.node) {
            cluster.violate("C15", format!("{} holds the grant of a volume attached on {}", holder.node, after.node));
        }
        self.excused.extend((!catalog::is_online(state, &after.node)).then_some(after.id));
        if after.device.is_some() && before.is_some_and(|it| it.device.is_none()) {
            cluster.count_event(ATTACHED);
        }
    }

    fn run_host(&mut self, cluster: &mut dyn Cluster, host: usize, node: &str) {
        let Some(DaemonView { state, controller, clock, promotion }) = cluster.daemon(host) else { return };
        let Some(attachment) = catalog::attachment(&state, RESOURCE) else { return };
        if attachment.node != node {
            if catalog::has_due_attachment_changes(&state) {
                self.propose(cluster, host, 0, &catalog::advance_attachments);
            }
            return;
        }
        let id = attachment.id;
        let device = self.devices.get(&host).copied().filter(|it| it.attachment == id);
        if attachment.detach.is_some() {
            self.devices.remove(&host);
            self.propose(cluster, host, 0, &|edit| catalog::end_attachment(edit, RESOURCE, id, None));
        } else if attachment.device.is_none() {
            let Some((epoch, promotion)) = catalog::attachable_epoch(&state, RESOURCE).zip(promotion) else { return };
            if device.is_none_or(|it| it.epoch != epoch) {
                let is_demoting = controller.in_flight(clock).iter().any(|it| it.key.operation == "demote");
                self.excused.extend(is_demoting.then_some(id));
                self.devices.insert(host, Device { attachment: id, epoch, promotion });
            }
            self.propose(cluster, host, 0, &|edit| catalog::record_device(edit, RESOURCE, id, epoch, "/dev/data"));
        } else if device.is_none_or(|it| Some(it.promotion) != promotion) {
            if self.is_fault_free && !self.excused.contains(&id) {
                cluster.violate("C16", format!("{node} was demoted while it had the volume attached"));
            }
            self.propose(cluster, host, 0, &|edit| catalog::end_attachment(edit, RESOURCE, id, Some("failed")));
        }
    }
}

/// Puts the resource into the catalog.
fn adopt(edit: &mut Edit<'_>, hosts: &BTreeMap<usize, (&'static str, bool)>) {
    let mut volume = Volume::default();
    for (host, (node, has_copy)) in hosts {
        let copy = VolumeCopy { member: *host as u64 + 1, ..VolumeCopy::default() };
        if *has_copy { &mut volume.copies } else { &mut volume.diskless_hosts }.insert((*node).to_owned(), copy);
    }
    edit.catalog.volumes.insert(RESOURCE.into(), volume);
}

impl Cluster for ClusterSimulation {
    fn hosts(&self) -> BTreeMap<usize, (&'static str, bool)> {
        (0..DATA).map(|host| (host, (NAMES[host], true))).collect()
    }

    fn state_after(&self, index: usize) -> Option<Arc<ClusterState>> {
        (index < self.log.len()).then(|| self.log.after(index).0)
    }

    fn daemon(&self, host: usize) -> Option<DaemonView<'_>> {
        let process = self.hosts[host].process.as_ref().filter(|it| it.has_quorum && !self.is_paused(host))?;
        let promotion = self.pair.nodes[host].process.as_ref().and_then(|it| it.resource.promotion_id());
        let state = Arc::clone(&process.state);
        let controller = &process.controller;
        Some(DaemonView { state, controller, clock: self.clock(host), promotion })
    }

    fn propose(&mut self, host: usize, delay: u64, entry: Entry) {
        self.send_input(host, delay, Input::Configure(entry));
    }

    fn advance(&mut self, duration: u64) -> bool {
        self.run(duration);
        self.pair.failure.is_none()
    }

    fn violate(&mut self, invariant: &'static str, what: String) {
        self.fail(invariant, what);
    }

    fn count_event(&mut self, what: &'static str) {
        self.pair.count(what);
    }
}
