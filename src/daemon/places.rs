//! The manager knows nodes by name and volumes by number, a replica knows both by their places: what one says, in the other's words.
//!
//! Nothing here waits or does I/O, so the simulator joins the two machines by the same code.

use std::collections::BTreeMap;

use crate::cluster::controller::volumes::{Acquaintance, Facts, Order, Volume};
use crate::cluster::grants::Permit;
use crate::model::generation_id::GenerationId;
use crate::model::state::DiskState;
use crate::replica::event::{Command, Event};
use crate::replica::{Expectation, Grant, Precedence, TenureFacts, VolumeTenure};

/// Of one resource on one node, in the order of its configuration.
#[derive(Clone, Debug, Default)]
pub struct Places {
    /// This node's name.
    pub node: String,
    /// The others'.
    pub peers: Vec<String>,
    /// The volumes' numbers.
    pub volumes: Vec<u16>,
}

/// What carries an order out.
#[derive(Debug)]
pub enum Deed {
    /// The resource is run, attached and connected.
    Up {
        /// Whether grants say who writes.
        has_grants: bool,
    },
    /// It is brought down.
    Down,
    /// It hears this, which has no answer.
    Tell(Event),
    /// It is asked this, once: the manager tries again while the grant lasts, and a try of ours could come after its end.
    Command(Command),
}

impl Deed {
    /// Nothing is connected to a resource that is down, and nobody uses it.
    #[must_use]
    pub fn holds_when_down(&self) -> bool {
        matches!(self, Self::Command(Command::Part { .. } | Command::StepDown | Command::Abdicate))
    }
}

impl Places {
    /// What an order means to the replica.
    #[must_use]
    pub fn deed(&self, order: Order) -> Deed {
        match order {
            Order::Start { has_grants } => Deed::Up { has_grants },
            Order::Stop => Deed::Down,
            Order::Standing(counts) => Deed::Tell(Event::Standing(counts)),
            Order::Acquaint(known) => Deed::Tell(Event::Acquainted(self.expected(&known))),
            Order::Permit(permit) => Deed::Tell(Event::Permitted(Some(self.grant(&permit)))),
            Order::Advance(generations) => Deed::Tell(Event::Advance(self.in_order(&generations))),
            Order::Vouch { node } => Deed::Command(Command::Vouch { is_own: node == self.node }),
            Order::Part { keeps_secondary } => Deed::Command(Command::Part { keeps_secondary }),
            Order::Serve => Deed::Command(Command::Primary { force: false }),
            Order::StepDown => Deed::Command(Command::StepDown),
            Order::Abdicate => Deed::Command(Command::Abdicate),
        }
    }

    /// What a replica's state means to the manager.
    #[must_use]
    pub fn facts(&self, facts: &TenureFacts) -> Facts {
        let volumes = facts.volumes.iter().map(|it| (it.number, volume(it))).collect();
        Facts { is_serving: facts.is_primary, peer: self.peers.first().cloned(), volumes }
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

    fn expected(&self, Acquaintance { own, starts, epoch, counted }: &Acquaintance) -> Vec<Expectation> {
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

    fn in_order(&self, generations: &BTreeMap<u16, u64>) -> Vec<GenerationId> {
        let named = |number: &u16| generations.get(number).copied().map_or(GenerationId::NONE, GenerationId);
        self.volumes.iter().map(named).collect()
    }
}

fn volume(volume: &VolumeTenure) -> Volume {
    Volume {
        has_disk: volume.disk >= DiskState::Inconsistent,
        is_consistent: matches!(volume.disk, DiskState::Consistent | DiskState::UpToDate),
        is_current: volume.disk == DiskState::UpToDate,
        is_inconsistent: volume.disk == DiskState::Inconsistent,
        is_mirrored: volume.is_connected && volume.peer_disk == DiskState::UpToDate,
        // A node without a disk has no copy, though it is there.
        is_connected: volume.is_connected && volume.peer_disk >= DiskState::Inconsistent,
        generation: volume.generation.map(GenerationId::masked),
        ancestors: volume.ancestors.map(GenerationId::masked),
    }
}
