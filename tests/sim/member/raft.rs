//! The model log: a small, correct Raft that uses every freedom the protocol allows.
//!
//! Proposals may commit late, never, or after their leader is gone, and followers may lag. A leader that restarts leads
//! again immediately in the same term, as in openraft. Appends are durable immediately; a slow store appears as a node
//! that replies late.
//!
//! It has no snapshots or joint consensus. The voter set changes by one voter at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use shimai_cluster::state::{Entry, Incarnation, LeaderId, MembershipEpoch};
use shimai_manager::consensus::RaftTiming;
use shimai_model::mutants::Mutant;

use super::HostId;
use crate::profile::MILLISECOND;
use crate::rng::Rng;

const HEARTBEAT: u64 = 50 * MILLISECOND;
const ELECTION_MIN: u64 = 150 * MILLISECOND;
const ELECTION_MAX: u64 = 300 * MILLISECOND;
/// The maximum number of entries in one message.
const ENTRIES_MAX: usize = 64;

/// An entry with the leader that wrote it.
#[derive(Debug, PartialEq)]
pub(crate) struct LogEntry {
    pub(crate) by: LeaderId,
    pub(crate) payload: Payload,
}

#[derive(Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "nearly every entry is a command")]
pub(crate) enum Payload {
    /// The empty entry that starts a leader's term.
    Blank,
    Voters(BTreeSet<HostId>),
    Command(Entry),
}

/// A member's persistent Raft state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    pub(crate) term: u64,
    pub(crate) vote: Option<HostId>,
    /// True if this member was the leader in `term`.
    pub(crate) has_led: bool,
    pub(crate) log: Vec<Rc<LogEntry>>,
    pub(crate) committed: usize,
    /// Every incarnation of this member's daemon. A store restored from a copy lacks some.
    pub(crate) starts: Vec<Incarnation>,
    /// The voter-set epoch of this store.
    pub(crate) epoch: MembershipEpoch,
}

impl Store {
    /// Makes this member the only voter of a new voter-set epoch, keeping all committed entries.
    pub(crate) fn rewrite(&mut self, me: HostId, epoch: MembershipEpoch) {
        let by = LeaderId { term: self.term + 1, member: me as u64 };
        self.log.push(Rc::new(LogEntry { by, payload: Payload::Voters(BTreeSet::from([me])) }));
        (self.term, self.vote, self.has_led, self.epoch) = (by.term, Some(me), true, epoch);
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Append {
        term: u64,
        heartbeat: u64,
        previous: (usize, u64),
        entries: Vec<Rc<LogEntry>>,
        committed: usize,
        is_follower_silent: bool,
    },
    Appended {
        term: u64,
        heartbeat: u64,
        matched: Result<usize, usize>,
    },
    Vote {
        term: u64,
        last: (u64, usize),
    },
    Voted {
        term: u64,
    },
}

#[derive(Debug)]
pub(crate) struct Raft {
    me: HostId,
    members: usize,
    pub(crate) store: Store,
    pub(crate) committed: usize,
    /// The leader, as far as this member knows.
    pub(crate) leader: Option<HostId>,
    role: Role,
    last_contact: u64,
    /// The time of the last append from a leader that also receives this member's replies.
    last_append: Option<u64>,
    election_timeout: u64,
    /// The time that is added to the election timeout.
    pub(crate) election_delay: u64,
    /// Leadership checks that a majority has confirmed, each with the index that must be applied before it completes.
    pub(crate) confirmed: Vec<(u64, usize)>,
}

#[derive(Debug)]
enum Role {
    Follower,
    Candidate(BTreeSet<HostId>),
    Leader(LeaderState),
}

#[derive(Debug)]
struct LeaderState {
    peers: BTreeMap<HostId, Progress>,
    heartbeat: u64,
    sent_at: u64,
    /// Pending leadership checks: the check's number, the heartbeat that confirms it, and the index to apply first.
    reads: Vec<(u64, u64, usize)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    matched: usize,
    next: usize,
    heartbeat: u64,
    last_contact: Option<u64>,
}

pub(crate) type Outbox = Vec<(HostId, Message)>;

impl Raft {
    pub(crate) fn start(me: HostId, members: usize, store: Store, now: u64, rng: &mut Rng) -> Self {
        let committed = store.committed;
        let mut raft = Self {
            me,
            members,
            store,
            committed,
            leader: None,
            role: Role::Follower,
            last_contact: now,
            last_append: None,
            election_timeout: rng.within(ELECTION_MIN, ELECTION_MAX),
            election_delay: 0,
            confirmed: Vec::new(),
        };
        if raft.store.has_led && raft.voters().contains(&me) {
            raft.become_leader(now);
        }
        raft
    }

    pub(crate) fn voters(&self) -> BTreeSet<HostId> {
        voters(&self.store.log)
    }

    pub(crate) fn leader_id(&self) -> Option<LeaderId> {
        matches!(self.role, Role::Leader(_)).then_some(LeaderId { term: self.store.term, member: self.me as u64 })
    }

    /// Removes a voter with an untrusted store, or adds a member that has caught up. Makes one change at a time.
    pub(crate) fn update_voters(&mut self, untrusted: Option<HostId>, now: u64, out: &mut Outbox) {
        let mut voters = self.voters();
        let Role::Leader(leader_state) = &self.role else { return };
        let last = self.store.log.iter().rposition(|slot| matches!(slot.payload, Payload::Voters(_)));
        let is_settled = last.is_none_or(|index| index < self.committed) && self.committed > 0;
        let has_caught_up =
            |host: &HostId| !voters.contains(host) && leader_state.peers[host].matched >= self.committed;
        let follower = self.others().find(has_caught_up).filter(|host| Some(*host) != untrusted);
        let is_changed =
            untrusted.is_some_and(|host| voters.remove(&host)) || follower.is_some_and(|host| voters.insert(host));
        if is_settled && is_changed {
            self.propose(Payload::Voters(voters), now, out);
        }
    }

    /// Makes one change towards the `wanted` voters. A leader that has removed itself steps down.
    pub(crate) fn approach_voters(&mut self, wanted: &BTreeSet<HostId>, now: u64, out: &mut Outbox) {
        let Role::Leader(LeaderState { peers, .. }) = &self.role else { return };
        let mut next = self.voters();
        let committed = &self.store.log[..self.committed];
        // Changes by one voter are safe only after a commit in the leader's own term.
        if next != voters(committed) || committed.last().is_none_or(|slot| slot.by.term != self.store.term) {
            return;
        }
        if !next.contains(&self.me) {
            (self.role, self.leader, self.store.has_led) = (Role::Follower, None, false);
            return;
        }
        match (wanted.difference(&next).next().copied(), next.difference(wanted).next().copied()) {
            (Some(host), _) if peers[&host].matched >= self.committed => next.insert(host),
            (None, Some(host)) => next.remove(&host),
            _ => return,
        };
        self.propose(Payload::Voters(next), now, out);
    }

    /// Returns the time of the last contact with a leader or, on the leader, with a majority. Returns `None` if that is
    /// too long ago.
    pub(crate) fn last_majority_contact(&self, now: u64) -> Option<u64> {
        let last_contact = match &self.role {
            Role::Leader(leader_state) => {
                let last_contact =
                    |host: &HostId| if *host == self.me { Some(now) } else { leader_state.peers[host].last_contact };
                let mut times: Vec<Option<u64>> = self.voters().iter().map(last_contact).collect();
                times.sort_unstable_by(|one, other| other.cmp(one));
                times.get(times.len() / 2).copied().flatten()
            }
            _ => self.leader.and(self.last_append),
        };
        last_contact.filter(|at| is_recent(*at, now))
    }

    /// Appends an entry and returns its index, or `None` if this member is not the leader.
    pub(crate) fn propose(&mut self, payload: Payload, now: u64, out: &mut Outbox) -> Option<usize> {
        let by = self.leader_id()?;
        self.store.log.push(Rc::new(LogEntry { by, payload }));
        let index = self.store.log.len();
        self.broadcast(now, out);
        self.advance_commit();
        Some(index)
    }

    /// Starts a check with a majority that this member is still the leader.
    pub(crate) fn confirm(&mut self, round: u64, now: u64, out: &mut Outbox) {
        let term = self.store.term;
        let first = self.store.log.iter().position(|slot| slot.by.term == term).map_or(usize::MAX, |index| index + 1);
        let index = self.committed.max(first);
        self.broadcast(now, out);
        let Role::Leader(leader_state) = &mut self.role else { return };
        leader_state.reads.push((round, leader_state.heartbeat, index));
        self.settle_reads();
    }

    pub(crate) fn tick(&mut self, now: u64, rng: &mut Rng, out: &mut Outbox) {
        match &self.role {
            Role::Leader(leader_state) if now >= leader_state.sent_at + HEARTBEAT => self.broadcast(now, out),
            Role::Leader(_) => {}
            _ if now < self.last_contact + self.election_timeout + self.election_delay
                || !self.voters().contains(&self.me) => {}
            _ => {
                self.store.term += 1;
                (self.store.vote, self.store.has_led, self.leader) = (Some(self.me), false, None);
                self.role = Role::Candidate(BTreeSet::from([self.me]));
                (self.last_contact, self.election_timeout) = (now, rng.within(ELECTION_MIN, ELECTION_MAX));
                let message = Message::Vote { term: self.store.term, last: self.last() };
                out.extend(self.others().map(|host| (host, message.clone())));
                self.count_votes(now, out);
            }
        }
    }

    pub(crate) fn receive(&mut self, from: HostId, message: Message, now: u64, out: &mut Outbox) {
        let (Message::Append { term, .. }
        | Message::Appended { term, .. }
        | Message::Vote { term, .. }
        | Message::Voted { term }) = message;
        let is_led = self.leader.is_some() && now < self.last_contact + ELECTION_MIN || self.leader_id().is_some();
        if matches!(message, Message::Vote { .. }) && is_led && term > self.store.term {
            return;
        }
        if term > self.store.term {
            (self.store.term, self.store.vote, self.store.has_led) = (term, None, false);
            (self.role, self.leader) = (Role::Follower, None);
        }
        match message {
            Message::Append { heartbeat, previous, entries, committed, is_follower_silent, .. } => {
                if term == self.store.term && !is_follower_silent {
                    self.last_append = Some(now);
                }
                let (heartbeat, matched) = match term == self.store.term {
                    true => (heartbeat, self.append(from, previous, entries, committed, now)),
                    // The sender may be the leader again by now, and must not mistake this for a reply to a later
                    // heartbeat.
                    false => (0, Err(0)),
                };
                out.push((from, Message::Appended { term: self.store.term, heartbeat, matched }));
            }
            Message::Appended { heartbeat, matched, .. } if term == self.store.term => {
                self.on_appended(from, heartbeat, matched, now, out);
            }
            Message::Vote { last, .. }
                if term == self.store.term
                    && self.store.vote.is_none_or(|vote| vote == from)
                    && last >= self.last() =>
            {
                self.store.vote = Some(from);
                self.last_contact = now;
                out.push((from, Message::Voted { term }));
            }
            Message::Voted { .. } if term == self.store.term => {
                if let Role::Candidate(votes) = &mut self.role {
                    votes.insert(from);
                    self.count_votes(now, out);
                }
            }
            _ => {}
        }
    }

    fn append(
        &mut self,
        from: HostId,
        (index, term): (usize, u64),
        entries: Vec<Rc<LogEntry>>,
        committed: usize,
        now: u64,
    ) -> Result<usize, usize> {
        (self.role, self.leader, self.last_contact) = (Role::Follower, Some(from), now);
        let log = &mut self.store.log;
        if index > log.len() || index > 0 && log[index - 1].by.term != term {
            return Err(log.len().min(index.saturating_sub(1)));
        }
        let matched = index + entries.len();
        for (at, slot) in (index..).zip(entries) {
            if log.get(at).is_some_and(|own| own.by.term != slot.by.term) {
                assert!(at >= self.committed, "the model log has lost a committed entry");
                log.truncate(at);
            }
            if at == log.len() {
                log.push(slot);
            }
        }
        self.committed = self.committed.max(committed.min(matched));
        self.store.committed = self.committed;
        Ok(matched)
    }

    fn on_appended(&mut self, from: HostId, heartbeat: u64, matched: Result<usize, usize>, now: u64, out: &mut Outbox) {
        let Role::Leader(leader_state) = &mut self.role else { return };
        let progress = leader_state.peers.entry(from).or_default();
        progress.last_contact = Some(now);
        progress.heartbeat = progress.heartbeat.max(heartbeat);
        let is_behind = match matched {
            Ok(matched) => {
                let is_change = matched > progress.matched;
                progress.matched = progress.matched.max(matched);
                progress.next = progress.matched;
                is_change && matched < self.store.log.len()
            }
            Err(hint) => {
                progress.next = hint;
                true
            }
        };
        let committed = self.committed;
        self.advance_commit();
        self.settle_reads();
        if self.committed > committed {
            self.broadcast(now, out);
        } else if is_behind {
            self.send(from, now, out);
        }
    }

    fn count_votes(&mut self, now: u64, out: &mut Outbox) {
        let Role::Candidate(votes) = &self.role else { return };
        let voters = self.voters();
        if votes.intersection(&voters).count() * 2 > voters.len() {
            self.become_leader(now);
            self.propose(Payload::Blank, now, out);
        }
    }

    fn become_leader(&mut self, now: u64) {
        let next = self.store.log.len();
        let peers = self.others().map(|host| (host, Progress { next, ..Progress::default() })).collect();
        // Start `heartbeat` at the current time, so that a leader restarted in the same term cannot mistake old replies for
        // new ones.
        self.role = Role::Leader(LeaderState { peers, heartbeat: now, sent_at: 0, reads: Vec::new() });
        (self.store.has_led, self.leader, self.last_contact) = (true, Some(self.me), now);
    }

    fn others(&self) -> impl Iterator<Item = HostId> + use<> {
        let me = self.me;
        (0..self.members).filter(move |host| *host != me)
    }

    fn last(&self) -> (u64, usize) {
        (self.store.log.last().map_or(0, |slot| slot.by.term), self.store.log.len())
    }

    fn broadcast(&mut self, now: u64, out: &mut Outbox) {
        if let Role::Leader(leader_state) = &mut self.role {
            leader_state.heartbeat += 1;
            leader_state.sent_at = now;
            self.others().for_each(|host| self.send(host, now, out));
        }
    }

    fn send(&self, to: HostId, now: u64, out: &mut Outbox) {
        let Role::Leader(leader_state) = &self.role else { return };
        let log = &self.store.log;
        let next = leader_state.peers[&to].next.min(log.len());
        let previous = (next, if next == 0 { 0 } else { log[next - 1].by.term });
        let entries = log[next..].iter().take(ENTRIES_MAX).cloned().collect();
        let term = self.store.term;
        let heartbeat = leader_state.heartbeat;
        let committed = self.committed;
        let is_follower_silent = !leader_state.peers[&to].last_contact.is_some_and(|at| is_recent(at, now));
        out.push((to, Message::Append { term, heartbeat, previous, entries, committed, is_follower_silent }));
    }

    /// Commits up to the highest entry that a majority has, if that entry is from the current term.
    fn advance_commit(&mut self) {
        let voters = self.voters();
        let Role::Leader(leader_state) = &self.role else { return };
        let length = self.store.log.len();
        let matched = |host: &HostId| if *host == self.me { length } else { leader_state.peers[host].matched };
        let mut all: Vec<usize> = voters.iter().map(matched).collect();
        all.sort_unstable();
        let Some(&index) = all.get((all.len().max(1) - 1) / 2) else { return };
        if index > self.committed && self.store.log[index - 1].by.term == self.store.term {
            (self.committed, self.store.committed) = (index, index);
        }
    }

    fn settle_reads(&mut self) {
        let voters = self.voters();
        let Role::Leader(leader_state) = &mut self.role else { return };
        let peers = &leader_state.peers;
        let me = self.me;
        let confirmed = &mut self.confirmed;
        leader_state.reads.retain(|(round, heartbeat, index)| {
            let counted =
                (0..self.members).filter(|host| voters.contains(host) || Mutant::LearnersConfirmLeader.active());
            let have = counted.filter(|host| *host == me || peers[host].heartbeat >= *heartbeat).count();
            let is_open = have * 2 <= voters.len();
            if !is_open {
                confirmed.push((*round, *index));
            }
            is_open
        });
    }
}

fn is_recent(last_contact: u64, now: u64) -> bool {
    u128::from(now.saturating_sub(last_contact)) < RaftTiming::default().silence.as_nanos()
}

/// The last voter set of a log.
pub(crate) fn voters(log: &[Rc<LogEntry>]) -> BTreeSet<HostId> {
    let last =
        log.iter().rev().find_map(|slot| if let Payload::Voters(voters) = &slot.payload { Some(voters) } else { None });
    last.cloned().unwrap_or_default()
}
