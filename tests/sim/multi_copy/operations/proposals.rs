//! Commits the changes of one daemon in turn, and repeats each after a conflict, like `Manager::update_catalog`.

use std::sync::Arc;

use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_model::Error;

use super::commands::WaitingCommand;
use crate::member::{RETRY_INTERVAL, date};
use crate::multi_copy::daemon::DaemonInput;
use crate::multi_copy::simulation::{HostId, Input, NAMES, Simulation};

/// A change of the catalog. That of a command returns what the command then waits for.
pub(super) type Change = Box<dyn Fn(&mut Edit<'_>) -> Result<Option<WaitingCommand>, Error>>;

pub(super) struct Proposal {
    change: Change,
    attempt: Option<Attempt>,
}

/// A transaction whose fate the daemon does not know yet.
struct Attempt {
    id: u64,
    entry: Entry,
    command: Option<WaitingCommand>,
    next_proposal: u64,
}

impl Simulation {
    pub(super) fn queue_change(&mut self, host: HostId, change: Change) {
        self.hosts[host].tasks.proposals.push_back(Proposal { change, attempt: None });
    }

    /// Queues a change that cannot fail.
    pub(super) fn update_catalog(&mut self, host: HostId, change: impl Fn(&mut Edit<'_>) + 'static) {
        let change = move |edit: &mut Edit<'_>| {
            change(edit);
            Ok(None)
        };
        self.queue_change(host, Box::new(change));
    }

    /// Like `update_catalog`, for a change that needs the name of the selected volume.
    pub(super) fn update_volume(&mut self, host: HostId, change: impl Fn(&mut Edit<'_>, &str) + 'static) {
        let name = self.resource;
        self.update_catalog(host, move |edit| change(edit, name));
    }

    /// Ends the attempt that `state` shows to be applied or void.
    pub(super) fn settle_proposal(&mut self, host: HostId, state: &ClusterState) {
        let tasks = &mut self.hosts[host].tasks;
        let Some(proposal) = tasks.proposals.front_mut() else { return };
        if let Some(attempt) = proposal.attempt.take_if(|it| state.catalog.has_applied(it.id)) {
            tasks.proposals.pop_front();
            tasks.waiting.extend(attempt.command);
        } else if proposal.attempt.take_if(|it| !catalog::can_apply(state, &it.entry)).is_some() {
            self.count("transactions that conflict");
        }
    }

    pub(super) fn propose_next(&mut self, host: HostId, state: &ClusterState) {
        while let Some(Proposal { change, attempt }) = self.hosts[host].tasks.proposals.pop_front() {
            let Some(mut attempt) = attempt.or_else(|| self.begin_attempt(host, state, &change)) else { continue };
            if attempt.next_proposal <= self.now {
                attempt.next_proposal = self.now + RETRY_INTERVAL;
                self.propose_through(host, attempt.entry.clone());
            }
            return self.hosts[host].tasks.proposals.push_front(Proposal { change, attempt: Some(attempt) });
        }
    }

    /// Returns `None` if the change is refused or changes nothing.
    fn begin_attempt(&mut self, host: HostId, state: &ClusterState, change: &Change) -> Option<Attempt> {
        let id = self.rng.next();
        let mut edit = Edit::new(state, date(self.now), self.rng.next());
        let command = change(&mut edit).inspect_err(|error| {
            self.note(|| format!("{}: REFUSED {error}", NAMES[host]));
            self.count("commands refused");
        });
        let command = command.ok()?;
        command.iter().for_each(|it| self.history.on_planned(state, it));
        Some(Attempt { id, command, entry: edit.into_entry(id, NAMES[host])?, next_proposal: 0 })
    }

    pub(super) fn propose_through(&mut self, host: HostId, entry: Entry) {
        self.send_input(host, 0, Input::Daemon(DaemonInput::Propose(Box::new(entry))));
    }

    pub(super) fn run_leader_passes(&mut self, host: HostId, state: &Arc<ClusterState>) {
        let is_leader = self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.leader_term.is_some());
        if !is_leader
            || self.hosts[host].tasks.passed.replace(Arc::clone(state)).is_some_and(|it| Arc::ptr_eq(&it, state))
        {
            return;
        }
        if catalog::needs_leader_pass(state) {
            self.update_catalog(host, catalog::run_leader_pass);
        }
        if catalog::has_due_copy_changes(state) {
            self.update_catalog(host, catalog::advance_copies);
        }
        if catalog::has_stalled_snapshots(state) {
            self.update_catalog(host, catalog::advance_snapshots);
        }
    }
}
