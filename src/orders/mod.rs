//! Translates between the cluster manager and a replica. The manager identifies nodes by name and volumes by number,
//! while a replica identifies both by index.
//!
//! This module neither blocks nor does I/O, so the simulator connects the two state machines with the same code.

use std::collections::BTreeMap;

use shimai_cluster::controller::volumes::{HandshakeData, Order, ReplicaStatus, VolumeStatus};
use shimai_cluster::grants::Permit;
use shimai_model::generation_id::GenerationId;
use shimai_model::state::DiskState;
use shimai_replica::event::{Command, Event};
use shimai_replica::{Expectation, Grant, Precedence, TenureFacts, VolumeTenure};

/// The node names and volume numbers of one resource on one node, in configuration order.
#[derive(Clone, Debug, Default)]
pub struct Indices {
    /// This node's name.
    pub node: String,
    /// The peers' names.
    pub peers: Vec<String>,
    /// The volumes' numbers.
    pub volumes: Vec<u16>,
}

/// The action on a local resource that carries out an order from the cluster manager.
#[derive(Debug)]
pub enum VolumeAction {
    /// Start the resource, attach its disks and connect.
    Up {
        /// Whether grants control promotion.
        has_grants: bool,
    },
    /// Bring the resource down.
    Down,
    /// Send this event to the replica. There is no reply.
    Tell(Event),
    /// Send this command to the replica once. The manager retries while the grant is valid; a local retry could run
    /// after the grant has ended.
    Command(Command),
}

impl VolumeAction {
    /// Whether the action is trivially satisfied by a resource that is down, which has no connection and no users.
    #[must_use]
    pub fn holds_when_down(&self) -> bool {
        matches!(self, Self::Command(Command::ClosePreviousHolder { .. } | Command::StepDown | Command::RevokeTenure))
    }
}

impl Indices {
    /// Translates an order from the manager into an action on the replica.
    #[must_use]
    pub fn action_for(&self, order: Order) -> VolumeAction {
        match order {
            Order::Start { has_grants } => VolumeAction::Up { has_grants },
            Order::Stop => VolumeAction::Down,
            Order::SetInSync(counts) => VolumeAction::Tell(Event::InSync(counts)),
            Order::SetHandshake(known) => VolumeAction::Tell(Event::Expectations(self.expected(&known))),
            Order::Permit(permit) => VolumeAction::Tell(Event::Permitted(Some(self.grant(&permit)))),
            Order::Advance(generations) => VolumeAction::Tell(Event::Advance(self.generations_by_index(&generations))),
            Order::ConfirmInSync { node } => {
                VolumeAction::Command(Command::ConfirmInSync { is_own: node == self.node })
            }
            Order::ClosePreviousHolder { keeps_secondary } => {
                VolumeAction::Command(Command::ClosePreviousHolder { keeps_secondary })
            }
            Order::Serve => VolumeAction::Command(Command::Primary { force: false }),
            Order::StepDown => VolumeAction::Command(Command::StepDown),
            Order::RevokeTenure => VolumeAction::Command(Command::RevokeTenure),
        }
    }

    /// Translates a replica's state into the facts that the manager uses.
    #[must_use]
    pub fn facts(&self, facts: &TenureFacts) -> ReplicaStatus {
        let volumes = facts.volumes.iter().map(|it| (it.number, volume(it))).collect();
        ReplicaStatus { is_serving: facts.is_primary, peer: self.peers.first().cloned(), volumes }
    }

    fn grant(&self, permit: &Permit) -> Grant {
        let peers = self.peers.iter().enumerate().filter(|(_, peer)| permit.counted.contains(*peer));
        Grant {
            tenure: permit.tenure,
            lease_end: permit.ends,
            counts_own: permit.counted.contains(&self.node),
            counted_peers: peers.fold(0, |mask, (index, _)| mask | 1 << index),
        }
    }

    fn expected(&self, HandshakeData { own, starts, epoch, counted }: &HandshakeData) -> Vec<Expectation> {
        let peer = |peer: &String| Expectation {
            own: own.clone(),
            latest: starts.get(peer).copied(),
            precedence: match (counted.contains(&own.node), counted.contains(peer)) {
                (true, false) => Precedence::Own,
                (true, true) => Precedence::NextHolder,
                (false, true) => Precedence::Theirs,
                (false, false) => Precedence::Generations,
            },
            peer: peer.clone(),
            epoch: *epoch,
        };
        self.peers.iter().map(peer).collect()
    }

    fn generations_by_index(&self, generations: &BTreeMap<u16, u64>) -> Vec<GenerationId> {
        let named = |number: &u16| generations.get(number).copied().map_or(GenerationId::NONE, GenerationId);
        self.volumes.iter().map(named).collect()
    }
}

fn volume(volume: &VolumeTenure) -> VolumeStatus {
    VolumeStatus {
        has_disk: volume.disk >= DiskState::Inconsistent,
        is_consistent: matches!(volume.disk, DiskState::Consistent | DiskState::UpToDate),
        is_current: volume.disk == DiskState::UpToDate,
        is_inconsistent: volume.disk == DiskState::Inconsistent,
        is_mirrored: volume.is_connected && volume.peer_disk == DiskState::UpToDate,
        // A diskless peer is connected, but it has no copy of the data.
        is_connected: volume.is_connected && volume.peer_disk >= DiskState::Inconsistent,
        generation: volume.generation.map(GenerationId::masked),
        ancestors: volume.ancestors.map(GenerationId::masked),
        version: volume.version,
        peer_version: volume.peer_version,
    }
}
