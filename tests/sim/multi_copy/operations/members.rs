//! Member states, evacuation and cancellation, like `daemon::storage::relocation`, and the removal of a dead node.

use shimai_cluster::catalog::{self, Edit, HostMove, MemberState, NodeOffers};
use shimai_cluster::state::{ClusterState, Entry};
use shimai_cluster::status::Timestamp;
use shimai_model::Error;

use super::commands::{Command, Invocation};
use crate::multi_copy::simulation::{HostId, NAMES, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};

const PASS_INTERVAL: u64 = 200 * MILLISECOND;
/// How long after a node's death the operator removes it. No message of the node is in flight by then.
const LEAVE_DELAY: u64 = 2 * SECOND;

/// A node that has lost its power for good, unless its removal is refused.
#[derive(Clone, Copy)]
pub(super) struct Departure {
    pub(super) host: HostId,
    since: u64,
    is_accepted: bool,
}

/// The transaction that creates the catalog of a run.
pub(in crate::multi_copy) fn first_transaction(state: &ClusterState) -> Entry {
    let mut edit = Edit::new(state, Timestamp(0), 1);
    edit.configure("property set stonith-enabled=false", "no fencing").expect("the command is valid");
    edit.into_entry(1, NAMES[0]).expect("the edit changes the configuration")
}

/// The members that are in another state than `storing`.
pub(super) fn restricted_nodes(state: &ClusterState) -> impl Iterator<Item = &String> {
    state.members.keys().filter(|node| catalog::member_state(state, node) != Some(MemberState::Storing))
}

impl Invocation {
    pub(super) fn plan_for_members(&self, edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<(), Error> {
        let state = edit.state;
        let node = self.node;
        match self.command {
            Command::Evacuate => {
                let mut trial = Edit::new(state, Timestamp(0), 0);
                catalog::host_moves(state, node).try_for_each(|(name, found)| match found {
                    HostMove::Due => catalog::plan_host_move(&mut trial, name, node, offers).map(drop),
                    HostMove::Blocked(obstacle) => Err(obstacle),
                    HostMove::Running(_) => Ok(()),
                })
            }
            Command::AttachOnly => catalog::set_member_state(edit, node, MemberState::AttachOnly),
            Command::Depart if catalog::is_online(state, node) => {
                catalog::set_member_state(edit, node, MemberState::Leaving)
            }
            Command::Depart => catalog::set_member_state(edit, node, MemberState::Gone),
            Command::Storing => {
                restricted_nodes(state).try_for_each(|node| catalog::set_member_state(edit, node, MemberState::Storing))
            }
            Command::Cancel => self.cancelled(state).map_or(Ok(()), |record| catalog::cancel_request(edit, record)),
            command => unreachable!("{command:?} is about a volume"),
        }
    }
}

impl Simulation {
    pub(super) fn run_members_pass(&mut self, host: HostId, state: &ClusterState) {
        let own = &mut self.hosts[host];
        if own.daemon.as_ref().is_none_or(|it| it.leader_term.is_none()) || self.now < own.tasks.next_members_pass {
            return;
        }
        own.tasks.next_members_pass = self.now + PASS_INTERVAL;
        self.continue_departure(host, state);
        let Some((name, node, offers)) = self.next_move(state) else { return };
        self.count("moves of an evacuation");
        let change = move |edit: &mut Edit<'_>| {
            let found = catalog::host_move(edit.state, &name, node);
            if catalog::is_being_evacuated(edit.state, node) && matches!(found, Some(HostMove::Due)) {
                catalog::plan_host_move(edit, &name, node, &offers)?;
            }
            Ok(None)
        };
        self.queue_change(host, Box::new(change));
    }

    /// A volume that can leave a node now. Unless the node is gone, its volumes move one at a time.
    fn next_move(&mut self, state: &ClusterState) -> Option<(String, &'static str, NodeOffers)> {
        let mut nodes = catalog::evacuated_nodes(state);
        nodes.retain(|node| {
            catalog::member_state(state, node) == Some(MemberState::Gone) || running_move(state, node).is_none()
        });
        nodes.into_iter().find_map(|node| {
            catalog::host_moves(state, node).filter(|(_, it)| matches!(it, HostMove::Due)).find_map(|(name, _)| {
                // A device that cannot wait undoes each conversion. The daemon then pauses, and names that as the obstacle.
                let volume = &state.catalog.volumes[name];
                let cannot_convert =
                    !volume.is_multi_copy && volume.attachment.is_some() && !self.profile.converts_in_place;
                if cannot_convert && volume.failure.is_some() && catalog::is_in_sync(state, name, node) {
                    return None;
                }
                let offers = self.with_resource(name, |sim| sim.offers());
                catalog::plan_host_move(&mut Edit::new(state, Timestamp(0), 0), name, node, &offers).ok()?;
                Some((name.to_owned(), NAMES[host_of(node)], offers))
            })
        })
    }

    /// O2: describes an evacuation that is neither complete nor blocked by an obstacle that it can name.
    pub(super) fn unfinished_evacuation(&mut self) -> Option<String> {
        let state = self.log.state().clone();
        let running = catalog::evacuated_nodes(&state).into_iter().find_map(|node| running_move(&state, node));
        let due = || self.next_move(&state).map(|(name, ..)| format!("{name} does not move"));
        running.or_else(due).map(|what| format!("an evacuation does not end: {what}"))
    }

    /// Cuts the power of a node, which the operator then tries to remove. Three members always stay.
    pub(super) fn begin_departure(&mut self, host: HostId) {
        if self.hosts.len() > 3 && self.history.departure.is_none() {
            self.history.departure = Some(Departure { host, since: self.now, is_accepted: false });
            (self.faults.injected, self.hosts[host].off_until) = (self.faults.injected + 1, u64::MAX);
            self.kill(host, true);
        }
    }

    /// Runs `cluster leave` on the leader, which removes the node's vote and then its entry.
    fn continue_departure(&mut self, leader: HostId, state: &ClusterState) {
        let Some(departure) = self.history.departure.as_mut() else { return };
        let host = departure.host;
        let node = NAMES[departure.host];
        if self.now < departure.since + LEAVE_DELAY
            || !state.members.contains_key(node)
            || catalog::is_online(state, node)
        {
            return;
        }
        if !std::mem::replace(&mut departure.is_accepted, true) {
            if catalog::check_departure(self.log.state(), node, false).is_err() {
                self.count("refused removals of a node");
                (self.history.departure, self.hosts[host].off_until) = (None, 0);
                return self.start(host);
            }
            self.count(Command::Leave.name());
        }
        let others = (0..self.hosts.len()).filter(|it| *it != host).collect();
        let now = self.clock(leader).as_nanos();
        let Some(daemon) = &mut self.hosts[leader].daemon else { return };
        if !state.leaving.contains(node) {
            self.propose_through(leader, Entry::Leave { node: node.into() });
        } else if daemon.voters.contains(node) {
            // The next heartbeat sends the entry.
            daemon.raft.approach_voters(&others, now, &mut Vec::new());
        } else {
            self.propose_through(leader, Entry::Dismiss { node: node.into() });
        }
    }
}

/// What a volume waits for that is moving away from a node.
fn running_move(state: &ClusterState, node: &str) -> Option<String> {
    catalog::host_moves(state, node).find_map(|(_, found)| match found {
        HostMove::Running(activity) => Some(activity.text),
        HostMove::Due | HostMove::Blocked(_) => None,
    })
}
