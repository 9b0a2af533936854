//! The committed cluster states of a run, with the volume `data` on the first two nodes.

use std::sync::OnceLock;

use shimai_cluster::catalog::{Edit, GrantChange, Volume, VolumeCopy};
use shimai_cluster::grants::{GrantEntry, Grantee, HolderClaim};
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind};
use shimai_cluster::status::Timestamp;

use super::{COPIES, NODES, VOLUME};

pub(super) struct Log {
    pub(super) states: Vec<ClusterState>,
}

impl Log {
    pub(super) fn new() -> Self {
        static FIRST: OnceLock<ClusterState> = OnceLock::new();
        Self { states: vec![FIRST.get_or_init(Self::first_state).clone()] }
    }

    fn first_state() -> ClusterState {
        let mut log = Self { states: vec![ClusterState::default()] };
        for (index, node) in NODES.into_iter().enumerate() {
            let number = index as u64 + 1;
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member = Member { number, kind: MemberKind::Node, addresses, fingerprint, incarnation: None };
            assert!(log.commit(&Entry::Admit { node: node.into(), member }));
            log.restart(index);
        }
        let mut edit = Edit::new(log.latest(), Timestamp(1), 0);
        let mut volume = Volume::default();
        volume.copies = NODES[..COPIES].iter().map(|node| ((*node).to_owned(), VolumeCopy::default())).collect();
        edit.change_grant(
            VOLUME,
            GrantChange::Seed { nodes: volume.copies.keys().cloned().collect(), generation: 0x100 },
        );
        edit.catalog.volumes.insert(VOLUME.into(), volume);
        let entry = edit.into_entry(1, NODES[0]).unwrap();
        assert!(log.commit(&entry) && log.grant(0));
        log.latest().clone()
    }

    pub(super) fn latest(&self) -> &ClusterState {
        self.states.last().unwrap()
    }

    /// Returns false if the state refuses the entry.
    pub(super) fn commit(&mut self, entry: &Entry) -> bool {
        let mut state = self.latest().clone();
        let is_applied = state.apply(LeaderId::default(), entry).is_ok();
        self.states.extend(is_applied.then_some(state));
        is_applied
    }

    pub(super) fn incarnation(&self, node: usize) -> Incarnation {
        self.latest().start_of(NODES[node]).unwrap_or(Incarnation { counter: 0, random: 0 })
    }

    pub(super) fn restart(&mut self, node: usize) {
        let incarnation = Incarnation { counter: self.incarnation(node).counter + 1, random: node as u64 };
        assert!(self.commit(&Entry::Start { node: NODES[node].into(), incarnation }));
        self.set_online(node, true);
    }

    pub(super) fn set_online(&mut self, index: usize, is_online: bool) {
        let node = NODES[index].into();
        let daemon = Some(self.incarnation(index));
        let at = None;
        self.commit(&Entry::Report(if is_online {
            Report::Joined { node, daemon, at }
        } else {
            Report::Lost { node, at }
        }));
    }

    /// Lets the holder add a copy to the in-sync set, as after a resync.
    pub(super) fn add_in_sync(&mut self, node: usize) {
        let record = self.latest().grants.record(VOLUME).unwrap();
        let Some(holder) = record.holder.as_ref().filter(|_| !record.counted.contains_key(NODES[node])) else { return };
        let claim = HolderClaim { epoch: record.epoch, incarnation: holder.incarnation, version: record.version };
        let replica = Grantee { node: NODES[node].into(), incarnation: self.incarnation(node) };
        self.commit(&Entry::Grant { resource: VOLUME.into(), entry: GrantEntry::AddInSync { claim, replica } });
    }

    pub(super) fn grant(&mut self, node: usize) -> bool {
        let after = self.latest().grants.record(VOLUME).map_or(0, |record| record.epoch);
        let grantee = Grantee { node: NODES[node].into(), incarnation: self.incarnation(node) };
        let generations = [(0, 0x1000 + 2 * after)].into();
        let expiry_checked_by = Some(LeaderId::default());
        self.commit(&Entry::Grant {
            resource: VOLUME.into(),
            entry: GrantEntry::Grant { grantee, after, generations, expiry_checked_by },
        })
    }
}
