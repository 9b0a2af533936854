//! A sample whose volume `data` follows the multi-copy rules.

use std::collections::BTreeMap;

use super::{INCARNATION, Sample};
use crate::catalog::{Edit, GrantChange};
use crate::commands;
use crate::grants::{CopyRecord, GrantEntry, Grantee, HolderClaim, Record};
use crate::scheduler::effective;
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind, Refusal};
use crate::status::Timestamp;
use shimai_model::copies::{CopyHost, CopySet};

impl Sample {
    /// The base generation of `data`.
    pub(crate) const BASE: u64 = 0x1000;

    /// Builds a cluster whose nodes all run `data`, without a holder. `hosts` names the nodes of site 0, and after a `|` those
    /// of site 1. A node whose name begins with `x` is diskless. `minimum` is that of site 0.
    pub(crate) fn with_copies(hosts: &str, minimum: u8, in_sync: &str) -> Self {
        let mut sample = Self { state: ClusterState::default(), calls: 0 };
        let mut set = CopySet::default();
        let nodes =
            (0..).zip(hosts.split('|')).flat_map(|(site, nodes)| nodes.split_whitespace().map(move |it| (site, it)));
        for (node_id, (site, node)) in (0_u8..).zip(nodes) {
            let number = u64::from(node_id) + 1;
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let member = Member { number, kind, addresses, fingerprint: String::new(), incarnation: Some(INCARNATION) };
            sample.state.members.insert(node.into(), member);
            sample.report(Report::Joined { node: node.into(), daemon: Some(INCARNATION), at: None });
            let host = CopyHost { node_id, site, is_diskless: node.starts_with('x'), ..CopyHost::default() };
            set.hosts.insert(node.into(), host);
        }
        set.minimums.insert(0, minimum);
        let count = set.hosts.len();
        sample.run(&format!(
            "property set stonith-enabled=false\nresource create data volume promotable clone-max={count}"
        ));
        set.hosts.keys().for_each(|node| _ = sample.result("data", node, "start", 0));
        let nodes = in_sync.split_whitespace().map(str::to_owned).collect();
        sample.change_grant([GrantChange::Seed { nodes, generation: Self::BASE }, GrantChange::SetCopies { set }]);
        sample
    }

    /// Changes the configuration with commands.
    pub(crate) fn run(&mut self, text: &str) {
        self.configure(commands::load(&effective::written(&self.state), text).unwrap().configuration);
    }

    /// Commits the changes in one transaction.
    pub(crate) fn change_grant(&mut self, changes: impl IntoIterator<Item = GrantChange>) {
        let mut edit = Edit::new(&self.state, Timestamp(0), 1);
        changes.into_iter().for_each(|change| edit.change_grant("data", change));
        let entry = edit.into_entry(1, "a").unwrap();
        self.apply(&entry).unwrap();
    }

    pub(crate) fn change_set(&mut self, change: impl FnOnce(&mut CopySet)) {
        let mut set = self.copies().set.clone();
        change(&mut set);
        self.change_grant([GrantChange::SetCopies { set }]);
    }

    pub(crate) fn change_host(&mut self, node: &str, change: impl FnOnce(&mut CopyHost)) {
        self.change_set(|set| change(set.hosts.get_mut(node).unwrap()));
    }

    /// Applies an entry, and asserts that a refused one changes nothing.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<(), Refusal> {
        let before = self.state.clone();
        let result = self.state.apply(LeaderId::default(), entry);
        assert!(result.is_ok() || self.state == before, "a refused entry has changed something: {entry:?}");
        result
    }

    pub(crate) fn apply_grant(&mut self, entry: GrantEntry) -> Result<(), Refusal> {
        self.apply(&Entry::Grant { resource: "data".into(), entry })
    }

    /// Grants `data` to `node`, after the lease of any holder has expired.
    pub(crate) fn grant_to(&mut self, node: &str) -> Result<(), Refusal> {
        let grantee = self.grantee(node);
        let after = self.record().epoch;
        let expiry_checked_by = Some(LeaderId::default());
        self.apply_grant(GrantEntry::Grant { grantee, after, generations: [(0, 0x7000)].into(), expiry_checked_by })
    }

    pub(crate) fn force_to(&mut self, node: &str) -> Result<(), Refusal> {
        self.apply_grant(GrantEntry::Force {
            grantee: self.grantee(node),
            lost: self.record().counted.keys().filter(|other| *other != node).cloned().collect(),
            version: self.record().version,
            found: [(0, 0)].into(),
            generations: [(0, 0x9000)].into(),
            expiry_checked_by: Some(LeaderId::default()),
        })
    }

    pub(crate) fn drop_copy(&mut self, node: &str) -> Result<(), Refusal> {
        self.apply_grant(GrantEntry::Drop { claim: self.claim(), node: node.into(), generations: BTreeMap::new() })
    }

    pub(crate) fn count_copy(&mut self, node: &str) -> Result<(), Refusal> {
        self.apply_grant(GrantEntry::AddInSync { claim: self.claim(), replica: self.grantee(node) })
    }

    pub(crate) fn lose(&mut self, node: &str) {
        self.report(Report::Lost { node: node.into(), at: None });
    }

    /// Gives the daemon of `node` a new incarnation.
    pub(crate) fn restart(&mut self, node: &str) {
        let incarnation = Incarnation { counter: self.grantee(node).incarnation.counter + 1, random: 1 };
        self.apply(&Entry::Start { node: node.into(), incarnation }).unwrap();
    }

    pub(crate) fn grantee(&self, node: &str) -> Grantee {
        Grantee { node: node.into(), incarnation: self.state.start_of(node).unwrap() }
    }

    pub(crate) fn claim(&self) -> HolderClaim {
        let Record { epoch, holder, version, .. } = self.record();
        HolderClaim { epoch: *epoch, incarnation: holder.as_ref().unwrap().incarnation, version: *version }
    }

    pub(crate) fn record(&self) -> &Record {
        self.state.grants.record("data").unwrap()
    }

    pub(crate) fn copies(&self) -> &CopyRecord {
        self.state.grants.copies("data").unwrap()
    }

    /// The names in the in-sync set.
    pub(crate) fn in_sync(&self) -> String {
        self.record().counted.keys().map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}
