//! What a command must not do, judged by the disks and the services on the machines.

use std::fmt;

use super::machines::{Instance, Kind};
use super::*;
use crate::catalog::promises::Consent;
use crate::configuration::tree;
use crate::scheduler::effective;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invariant {
    DataSurvives,
    SnapshotSurvives,
    DeviceWorks,
    SessionWorks,
    ServiceHasStorage,
    OneOwner,
    MoveHappens,
    RefusalChangesNothing,
    ClusterSettles,
    AdviceWorks,
    NoPanic,
}

#[derive(Debug)]
pub(super) struct Violation {
    invariant: Invariant,
    detail: String,
}

impl Invariant {
    pub(super) fn violated(self, detail: impl Into<String>) -> Violation {
        Violation { invariant: self, detail: detail.into() }
    }

    pub(super) fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(self.violated(detail())) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is violated: {}", self.invariant, self.detail)
    }
}

/// Something of a volume that a command can take away.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Asset {
    /// A machine that stays has every acknowledged write.
    Data,
    /// A machine that stays has a part of this snapshot.
    Snapshot(String),
    /// The device of an attachment can read, and write unless it is a snapshot's.
    Device { node: String, id: u64 },
    /// This client reaches the volume by the virtual IP of another one.
    Session(String),
}

/// The machines at one moment.
pub(super) struct Observation {
    /// Each asset, after its volume.
    assets: BTreeSet<(String, Asset)>,
    /// The volumes whose device has several owners.
    contested: BTreeSet<String>,
    /// The volumes whose in-sync set names a copy that has ended with its removed file. No review can know that, because the
    /// node's report ends with its replica.
    misreported: BTreeSet<String>,
    /// Each service with a node that runs it, and whether it is promoted there.
    placement: BTreeSet<(String, String, bool)>,
}

impl Observation {
    pub(super) fn asset_count(&self) -> usize {
        self.assets.len()
    }

    /// Whether a command renames the volume `name`, and the asset exists under the new name.
    fn has_after_rename(&self, line: &Line, name: &str, asset: &Asset) -> bool {
        matches!(line.words()[..], ["volume", "rename", old, new, ..]
            if old == name && self.assets.iter().any(|(volume, found)| volume == new && found == asset))
    }
}

/// Whether a command asks for the end of an asset.
fn gives_up(line: &Line, name: &str, asset: &Asset) -> bool {
    match (&line.words()[..], asset) {
        (["volume", "delete", volume, ..], Asset::Snapshot(_)) => *volume == name && !line.has("--keep-snapshots"),
        (["snapshot", "delete", volume, deleted, ..], Asset::Snapshot(snapshot)) => {
            *volume == name && deleted == snapshot
        }
        (["volume", "delete", volume, ..], Asset::Data | Asset::Session(_))
        | (["volume", "detach", volume, ..], Asset::Device { .. })
        | (["volume", "export" | "unexport", volume, ..] | ["snapshot", "rollback", volume, ..], Asset::Session(_)) => {
            *volume == name
        }
        // The daemons that serve the exports end too.
        (["cluster", "stop", ..], Asset::Session(_)) => true,
        _ => false,
    }
}

impl Model {
    pub(super) fn observe(&self) -> Observation {
        let volumes = &self.cluster.state.catalog.volumes;
        let mut assets = BTreeSet::new();
        for (name, volume) in volumes {
            assets.extend(self.assets_of(name, volume).into_iter().map(|asset| (name.clone(), asset)));
        }
        let contested = volumes.iter().filter(|(name, volume)| self.owners(name, volume).len() > 1);
        let placement = self.instances().map(|(node, id, it)| (id.clone(), node.clone(), it.is_promoted)).collect();
        let misreported = volumes.iter().filter(|(name, volume)| self.counts_on_closed_file(name, volume));
        Observation {
            assets,
            contested: contested.map(|(name, _)| name.clone()).collect(),
            misreported: misreported.map(|(name, _)| name.clone()).collect(),
            placement,
        }
    }

    /// Each running service, after its node and its id.
    fn instances(&self) -> impl Iterator<Item = (&String, &String, &Instance)> {
        self.machines.iter().flat_map(|(node, machine)| machine.running.iter().map(move |(id, it)| (node, id, it)))
    }

    fn assets_of(&self, name: &str, volume: &Volume) -> Vec<Asset> {
        let staying = |node: &str| self.machines.get(node).filter(|it| !it.is_gone);
        let has_data = |(node, copy): (&String, &VolumeCopy)| {
            staying(node).and_then(|it| it.disks.get(&copy.disk.id)).is_some_and(|it| it.is_current)
        };
        // The disks of a volume that has only snapshots are empty.
        let has_contents = !volume.has_only_snapshots && volume.copies.iter().any(has_data);
        let mut assets = Vec::from_iter(has_contents.then_some(Asset::Data));
        for (snapshot, record) in &volume.snapshots {
            if self.nodes_with_part(record).any(|node| staying(node).is_some()) {
                assets.push(Asset::Snapshot(snapshot.clone()));
            }
        }
        for attachment in volume.attachments().filter(|it| it.device.is_some() && self.is_up(&it.node)) {
            let runs_volume = |node: &str| self.machines[node].replica(name).is_some();
            let works = match attachment.snapshot() {
                Some(snapshot) => {
                    volume.snapshots.get(snapshot).is_some_and(|it| self.nodes_with_part(it).any(runs_volume))
                }
                None => self.is_served(name),
            };
            assets.extend(works.then(|| Asset::Device { node: attachment.node.clone(), id: attachment.id }));
        }
        for (client, export) in volume.exports.iter().filter(|(_, it)| !it.sessions.is_empty()) {
            let foreign = export.address.as_ref().filter(|it| it.parse().ok() != volume.virtual_ip());
            if foreign.is_some_and(|address| self.has_address(address)) && self.is_served(name) {
                assets.push(Asset::Session(client.clone()));
            }
        }
        assets
    }

    /// Those that write to a volume, each with a cache of its own. The clients of shared exports agree among themselves.
    fn owners(&self, name: &str, volume: &Volume) -> BTreeSet<String> {
        let services = self.instances().filter(|(.., it)| matches!(&it.kind, Kind::Storage(used) if used == name));
        let mut owners: BTreeSet<String> = services.map(|(node, id, _)| format!("{id} on {node}")).collect();
        owners.extend(
            volume.attachment.iter().filter(|it| it.device.is_some()).map(|it| format!("a device on {}", it.node)),
        );
        for (client, export) in volume.exports.iter().filter(|(_, it)| it.sessions.iter().any(|it| it.is_writer)) {
            owners.insert(if export.is_shared { "shared exports".into() } else { format!("the client {client}") });
        }
        owners
    }

    /// Compares the machines with an observation from before the accepted commands.
    pub(super) fn check_effects(&self, before: &Observation, lines: &[&Line]) -> Result<(), Violation> {
        if lines.iter().any(|line| line.consent() == Consent::Unconditional) {
            return Ok(());
        }
        let after = self.observe();
        for (name, asset) in before.assets.difference(&after.assets) {
            let invariant = match asset {
                _ if lines.iter().any(|line| gives_up(line, name, asset)) => continue,
                _ if lines.iter().any(|line| after.has_after_rename(line, name, asset)) => continue,
                Asset::Data if before.misreported.contains(name) => continue,
                // An operator may stop an exported volume, whose clients then need no address.
                Asset::Session(_) if !self.is_served(name) || self.has_overridden => continue,
                Asset::Data => Invariant::DataSurvives,
                Asset::Snapshot(_) => Invariant::SnapshotSurvives,
                Asset::Device { .. } => Invariant::DeviceWorks,
                Asset::Session(_) => Invariant::SessionWorks,
            };
            return Err(invariant.violated(format!("{name} has lost {asset:?}; running: {:?}", after.placement)));
        }
        match after.contested.difference(&before.contested).next().filter(|_| !self.has_overridden) {
            Some(name) => {
                let owners = self.owners(name, self.cluster.volume(name));
                Err(Invariant::OneOwner.violated(format!("{name} has the owners {owners:?}")))
            }
            None => Ok(()),
        }
    }

    fn counts_on_closed_file(&self, name: &str, volume: &Volume) -> bool {
        let mut closed = volume.copies.iter().filter(|(_, copy)| self.closed_files.contains(&copy.disk.id));
        closed.any(|(node, _)| is_in_sync(&self.cluster.state, name, node))
    }

    pub(super) fn check_start(&self, service: &str, node: &str) -> Result<(), Violation> {
        let Some((mount, volume)) = self.needs.get(service).filter(|_| !self.has_overridden) else { return Ok(()) };
        let mut running = self.machines[node].running.iter();
        let has_storage =
            running.any(|(id, it)| matches!(&it.kind, Kind::Storage(used) if used == volume || id == mount));
        Invariant::ServiceHasStorage.require(has_storage, || format!("{service} starts on {node} without {volume}"))
    }

    pub(super) fn check_move(&self, before: &Observation, line: &Line) -> Result<(), Violation> {
        let (id, target) = match line.words()[..] {
            _ if line.has("--force") => return Ok(()),
            ["resource" | "volume", "move", id, node] | ["service", "relocate", id, node] => (id, Some(node)),
            ["resource", "move", id] => (id, None),
            _ => return Ok(()),
        };
        let configuration = self.cluster.state.configuration().unwrap();
        let root = tree::root(&configuration.services, id);
        // The move of a member moves its group, and does not start a member that was stopped.
        let members = effective::primitives(configuration, id);
        let was_stopped = !before.placement.iter().any(|(id, ..)| members.contains(id));
        let moved = root.filter(|_| was_stopped).map_or(id, |it| &it.id);
        let primitives = effective::primitives(configuration, moved);
        let is_role = root.is_some_and(|it| it.meta.is_promotable == Some(true));
        let nodes = |observation: &Observation| {
            let own = observation
                .placement
                .iter()
                .filter(|(id, _, is_promoted)| primitives.contains(id) && *is_promoted == is_role);
            BTreeSet::from_iter(own.map(|(_, node, _)| node.clone()))
        };
        let old = nodes(before);
        let new = nodes(&self.observe());
        let has_moved = target.map_or(!new.is_empty() && new.is_disjoint(&old), |node| new.contains(node));
        Invariant::MoveHappens.require(has_moved, || format!("{id} was on {old:?}, and is on {new:?}"))
    }
}
