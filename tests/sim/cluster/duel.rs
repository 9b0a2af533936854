//! Two-node failover without a third vote: simulates the I/O layer around the `Pair` state machine.

use std::time::Duration;

use shimai::cluster::grants::{Means, Pair, PairAction, PairEvent, PairView, Timing, forgotten_start};
use shimai::cluster::state::{Charter, Entry, Incarnation};
use shimai::model::mutants::Mutant;
use shimai::model::time::Instant;

use super::process::{Letter, Process};
use super::raft::Raft;
use super::world::{Happening, HostId, Mend, NAMES, Shot, World};
use crate::profile::{MILLISECOND, SECOND};

/// How long the other node waits, so that the grant's holder can fence first.
const FENCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn start(host: HostId, incarnation: Incarnation) -> Pair {
    Pair::new(NAMES[host].into(), incarnation, FENCE_TIMEOUT)
}

impl Process {
    /// Handles a message, but only from a peer with the same voter-set epoch (`charter`). A later epoch means that this
    /// member's store is obsolete.
    pub(crate) fn on_envelope(
        &mut self,
        world: &mut World,
        (from, start): (HostId, Incarnation),
        charter: Charter,
        letter: Letter,
    ) {
        let own = self.raft.store.charter;
        // A member with an untrusted store receives nothing either, because its connections are refused.
        self.is_out |= world.doubtful == Some(self.host);
        if charter == own || Mutant::IgnoreMembershipEpoch.active() {
            // A store restored from a copy lacks an incarnation that the log has.
            let latest = self.state.members.get(NAMES[from]).and_then(|member| member.incarnation);
            let shown = world.hosts[from].process.as_ref().map(|process| process.raft.store.starts.as_slice());
            let is_forgotten = |shown| forgotten_start(shown, latest.as_slice()).is_some();
            if from != self.host && shown.is_some_and(is_forgotten) {
                return world.doubt(from);
            }
            if charter != own && matches!(letter, Letter::Raft(_)) {
                world.fail("C11", format_args!("{} takes part in two histories", NAMES[self.host]));
            }
            return self.on_letter(world, (from, start), letter);
        }
        if charter.number == own.number {
            world.fail("C11", "both have rewritten the voters");
        }
        if charter.number > own.number {
            world.schedule(world.now, Happening::Mend(Mend::Wipe { host: self.host, charter, is_doubtful: false }));
        } else if let Letter::Hello(incarnation) = letter {
            self.duel(world, PairEvent::Heard { incarnation });
        }
    }

    /// Sends a heartbeat to the peer, and reports the peer as lost after a lease of silence.
    pub(crate) fn watch_peer(&mut self, world: &mut World) {
        if self.pair.is_none() {
            return;
        }
        self.send(world, 1 - self.host, Letter::Hello(self.incarnation), 0);
        self.duel(world, PairEvent::Tick);
        let (heard_at, is_told) = self.peer_heard;
        if !is_told && self.clock.since(heard_at) >= Timing::ORDINARY.lease() {
            self.peer_heard.1 = true;
            self.duel(world, PairEvent::Lost);
        }
    }

    /// Passes an event to the `Pair` state machine and performs its actions.
    pub(crate) fn duel(&mut self, world: &mut World, event: PairEvent) {
        let Some(mut pair) = self.pair.take() else { return };
        if matches!(event, PairEvent::Heard { .. }) {
            self.peer_heard = (self.clock, false);
        }
        let mut actions = Vec::new();
        pair.handle(self.clock, self.view(world), event, &mut actions);
        self.pair = Some(pair);
        for action in actions {
            world.tell(|| format!("{} {action:?}", NAMES[self.host]));
            match action {
                PairAction::Arm { starts } => self.write(world, Entry::Arm { starts }, None),
                PairAction::StopConsensus => self.is_out = true,
                PairAction::StartConsensus => self.is_out = false,
                PairAction::Fence { request, .. } => {
                    let (by, incarnation, victim) = (self.host, self.incarnation, 1 - self.host);
                    let shot = Shot { by, incarnation, request, victim, is_confirmed: world.rng.below(4) > 0 };
                    let delay = world.rng.spread(10 * MILLISECOND, 2 * SECOND);
                    world.schedule(world.now + delay, Happening::Mend(Mend::Shot(shot)));
                }
                PairAction::Refuse => unreachable!("no operator buries anybody here"),
                PairAction::Mark(mark) => world.put_mark(self.host, mark),
                PairAction::Rewrite { charter, dead, since } => self.rewrite(world, charter, dead, since),
            }
        }
    }

    fn view(&self, world: &World) -> PairView<'_> {
        PairView {
            state: &self.state,
            voters: &self.voters,
            is_leading: self.reign.is_some(),
            charter: self.raft.store.charter,
            means: world.profile.means.filter(|means| *means == Means::Fencing || self.is_half()),
            is_vetoed: false,
        }
    }

    /// True if both nodes vote in this store's voter-set epoch. A simulated member keeps its number after a wipe, so
    /// log entries from an earlier epoch must not count.
    fn is_half(&self) -> bool {
        self.state.charter == self.raft.store.charter && self.voters.len() == 2 && self.raft.voters().len() == 2
    }

    /// True if this node is armed to fence its peer and continue alone.
    fn may_rewrite(&self, world: &World) -> bool {
        self.pair.as_ref().is_some_and(|pair| pair.armed_against(self.view(world)).is_some())
    }

    fn rewrite(&mut self, world: &mut World, charter: Charter, dead: Option<String>, since: Instant) {
        let mut store = std::mem::take(&mut self.raft.store);
        world.on_rewritten(&store);
        world.pair.count("voters rewritten");
        if world.hosts[1 - self.host].process.as_ref().is_some_and(|peer| peer.may_rewrite(world)) {
            world.fail("C11", format_args!("{} goes on alone, and the other one could, too", NAMES[self.host]));
        }
        store.rewrite(self.host, charter);
        self.raft = Raft::start(self.host, world.hosts.len(), store, self.clock.as_nanos(), &mut world.rng);
        (self.is_out, self.shot_at) = (false, Some(since));
        self.write(world, Entry::Rewrite { charter, dead }, None);
        self.duel(world, PairEvent::Rewritten);
    }
}
