//! Changes of the copy set, in the steps that the catalog takes: add, remove, replace, a change of site, and the
//! conversion of a pair.

use shimai_cluster::catalog::GrantChange;
use shimai_cluster::grants::CopyRecord;
use shimai_model::copies::{CopyHost, CopySet};

use super::disks::Storage;
use super::log::grant_changes;
use super::operator::host_mask;
use super::profile::set_minimums;
use super::simulation::{HostId, NAMES, Simulation, host_of};

/// A change that the operator proposes until the copy set shows it.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Add { host: HostId, entry: CopyHost, replaces: Option<HostId> },
    Leave(HostId),
    Site(u8),
}

impl Change {
    fn apply(&self, set: &mut CopySet) {
        match self {
            Self::Add { host, entry, replaces } => {
                set.hosts.insert(NAMES[*host].to_owned(), entry.clone());
                if let Some(old) = replaces.and_then(|old| set.hosts.get_mut(NAMES[old])) {
                    old.replaced_by = Some(NAMES[*host].to_owned());
                }
            }
            Self::Leave(host) => set.hosts.get_mut(NAMES[*host]).into_iter().for_each(|entry| entry.is_leaving = true),
            Self::Site(site) => set.site = *site,
        }
    }
}

impl Simulation {
    /// The copy record, if no change is in progress.
    fn unchanging_copies(&self) -> Option<&CopyRecord> {
        let is_staying = |entry: &CopyHost| !entry.is_leaving && entry.replaced_by.is_none();
        self.log.copies().filter(|it| self.operator.change.is_none() && it.set.hosts.values().all(is_staying))
    }

    pub(super) fn are_changes_done(&self) -> bool {
        self.unchanging_copies().is_some_and(|copies| self.operator.desired.allowed == host_mask(&copies.set))
    }

    /// True if the resource is stopped on a host, and its manager knows that it must not run there.
    fn is_banned_and_stopped(&self, host: HostId) -> bool {
        let state = &self.hosts[host];
        self.operator.desired.allowed & 1 << host == 0
            && state.replica.is_none()
            && (0..self.profile.volumes).all(|volume| state.storage.is_available(volume))
            && state.daemon.as_ref().is_some_and(|daemon| self.operator.desired.is_applied(&daemon.state))
    }

    /// Builds a blank disk on a spare host, and begins to add it, in the place of `replaces` if that is given.
    pub(super) fn begin_addition(&mut self, replaces: Option<HostId>) {
        let Some(mut set) = self.unchanging_copies().map(|copies| copies.set.clone()) else { return };
        let is_spare = |host: &HostId| !set.hosts.contains_key(NAMES[*host]) && self.is_banned_and_stopped(*host);
        let Some(host) = (0..self.hosts.len()).find(is_spare) else { return };
        let entry = CopyHost {
            node_id: (0..).find(|id| set.hosts.values().all(|it| it.node_id != *id)).expect("an id is free"),
            site: replaces.and_then(|old| set.site_of(NAMES[old])).unwrap_or(set.site),
            ..CopyHost::default()
        };
        let change = Change::Add { host, entry, replaces };
        change.apply(&mut set);
        if set.check().is_ok() && replaces.is_none_or(|old| old != host && set.has_copy(NAMES[old])) {
            self.count(if replaces.is_some() { "copies replaced" } else { "copies added" });
            self.replace_disks(host, Storage::new(&self.profile, host, None));
            self.hosts[host].definition = set;
            self.operator.has_added_copy = true;
            self.begin_change(change);
        }
    }

    pub(super) fn begin_removal(&mut self, host: HostId) {
        let Some(mut set) = self.unchanging_copies().map(|copies| copies.set.clone()) else { return };
        let had_copy = set.hosts.remove(NAMES[host]).is_some_and(|entry| !entry.is_diskless);
        set_minimums(&mut set, self.profile.has_majority, |_| true);
        let staying = self.log.members.iter().filter(|member| **member != host).count();
        let sites = |set: &CopySet| set.minimums.len();
        let keeps_sites = self.log.copies().is_some_and(|copies| sites(&copies.set) == sites(&set));
        if had_copy && keeps_sites && set.check().is_ok() && staying >= set.minimum(set.site) {
            self.count("copies removed");
            self.begin_change(Change::Leave(host));
        }
    }

    pub(super) fn change_site(&mut self) {
        let other_site = |set: &CopySet| set.copies().map(|(_, entry)| entry.site).find(|site| *site != set.site);
        if let Some(site) = self.unchanging_copies().and_then(|copies| other_site(&copies.set)) {
            self.count("changes of site");
            self.begin_change(Change::Site(site));
        }
    }

    fn begin_change(&mut self, change: Change) {
        self.note(|| format!("CHANGE {change:?}"));
        self.operator.change = Some(change);
        self.continue_changes();
    }

    /// Proposes the next copy set, and lets the resource run on exactly the hosts that need it.
    pub(super) fn continue_changes(&mut self) {
        let Some(copies) = self.log.copies() else { return };
        let record = self.log.record();
        let mut set = copies.set.clone();
        self.operator.change.iter().for_each(|change| change.apply(&mut set));
        self.operator.change.take_if(|_| set == copies.set);
        let mut allowed = host_mask(&copies.set);
        for host in copies.set.hosts.keys().filter(|node| copies.is_leaving(record, node)).map(|node| host_of(node)) {
            if !self.log.members.contains(&host) && self.log.holder() != Some(host) {
                allowed &= !(1 << host);
                let is_offline = !self.log.state().status.nodes.get(NAMES[host]).is_some_and(|node| node.is_member);
                if self.hosts[host].replica.is_none() || is_offline {
                    set.hosts.remove(NAMES[host]);
                }
            }
        }
        let staying: Vec<String> = set.hosts.iter().filter(|it| !it.1.is_leaving).map(|it| it.0.clone()).collect();
        set_minimums(&mut set, self.profile.has_majority, |node| {
            let is_synced = copies.set.has_copy(node) && !copies.unsynced.contains(node);
            (is_synced || !self.operator.has_added_copy)
                && !copies.is_leaving(record, node)
                && staying.iter().any(|it| it == node)
        });
        for site in copies.set.minimums.keys() {
            set.minimums.entry(*site).or_insert(1);
        }
        self.operator.desired.allowed = allowed;
        if set != copies.set {
            self.submit(grant_changes(self.log.state(), [GrantChange::SetCopies { set }]));
        }
    }

    /// Takes the next step in the conversion of a pair: stop both copies, and seed a multi-copy record with their
    /// generation. Returns true when that is done.
    pub(super) fn continue_conversion(&mut self) -> bool {
        if self.log.copies().is_some() {
            return true;
        }
        self.change_settings(|desired| desired.allowed = 0);
        if (0..2).all(|host| self.is_banned_and_stopped(host))
            && let Some(generation) = self.generation_of_stopped_pair()
        {
            let nodes = self.profile.set.hosts.keys().cloned().collect();
            let seed = GrantChange::Seed { nodes, generation };
            let set_copies = GrantChange::SetCopies { set: self.profile.set.clone() };
            self.submit(grant_changes(self.log.state(), [seed, set_copies]));
        }
        false
    }

    /// The generation that both disks of a stopped pair must have.
    pub(super) fn generation_of_stopped_pair(&mut self) -> Option<u64> {
        match [0, 1].map(|host| self.hosts[host].storage.generation()) {
            [Ok(first), Ok(second)] if first.same_as(second) => Some(first.masked()),
            found => {
                self.fail("conversion", format_args!("the stopped pair has the generations {found:x?}"));
                None
            }
        }
    }
}
