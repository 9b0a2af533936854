//! The simulated operator. It never promotes, cleans up or resolves a split brain that it did not cause: a cluster that
//! needs such help after a fault has failed the test.

use shimai::cluster::controller::FORCE_PATIENCE;
use shimai::cluster::effective;
use shimai::cluster::state::{ClusterState, Entry, Revision};
use shimai::cluster::status::Moment;
use shimai::cluster::words::{self, Change};
use shimai::model::state::{ConnectionState, DiskState, Role};
use shimai::replica::event::Command;
use shimai::replica::settings::OnIoError;

use super::process::Input;
use super::replica::Then;
use super::world::{DATA, Happening, HostId, NAMES, World};
use crate::machine::Facts;
use crate::profile::{Fault, MILLISECOND, SECOND};

const SERVICES: &str = "\
resource create data volume promotable
resource create address vip address=192.0.2.1/24 op monitor interval=2s
constraint colocation add address with Promoted data-clone
constraint order promote data-clone then start address
";

/// The operator's desired settings, in addition to the fixed services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wishes {
    pub(crate) fences: bool,
    pub(crate) promoted: Option<HostId>,
    pub(crate) standby: Option<HostId>,
}

impl Wishes {
    /// Builds the log entry that configures these settings.
    pub(crate) fn entry(self, state: &ClusterState) -> Entry {
        let mut text = format!("property set stonith-enabled={}\n{SERVICES}", self.fences);
        text.extend(self.promoted.map(|host| {
            format!("constraint location data-clone rule role=Promoted score=500 '#uname' eq {}\n", NAMES[host])
        }));
        text.extend(self.standby.map(|host| format!("node standby {}\n", NAMES[host])));
        let bare = effective::written(&ClusterState { members: state.members.clone(), ..ClusterState::default() });
        let Change { configuration, .. } = words::load(&bare, &text).unwrap_or_else(|error| panic!("{error}"));
        let revision =
            Revision { number: 0, at: Moment(0), by: "root".into(), sentence: format!("{self:?}"), configuration };
        Entry::Configure { from: state.revision(), revision }
    }

    pub(crate) fn hold(self, state: &ClusterState) -> bool {
        state.revisions.last().is_some_and(|revision| revision.sentence == format!("{self:?}"))
    }
}

/// Runs the operator's periodic visit: selects the first Primary, repeats configuration changes until they apply, and
/// reattaches disks.
pub(crate) fn visit(world: &mut World) {
    let next = world.now + world.rng.spread(20 * MILLISECOND, 1000 * MILLISECOND);
    world.schedule(next, Happening::Visit);
    world.check_why();
    if world.laws.record().is_none() {
        return force(world, 0);
    }
    type_wishes(world);
    if world.is_troubled || world.pair.healing {
        world.pair.grow_now_and_then();
    }
    for host in 0..DATA {
        if !world.is_paused(host) && !world.hosts[host].replica.is_stopping() {
            (0..world.pair.volumes()).for_each(|volume| world.pair.attach(host, volume));
            reconnect_unfinished(world, host);
            resolve(world, host);
        }
    }
}

/// Cuts the link after a resync that read errors left incomplete (`on-io-error pass_on`). As in DRBD, those blocks are
/// retried on the next connection.
fn reconnect_unfinished(world: &mut World, host: HostId) {
    let is_left =
        |facts: Facts| (facts.disk, facts.connection) == (DiskState::Inconsistent, ConnectionState::Connected);
    let keeps =
        world.pair.profile.volume.on_io_error == OnIoError::PassOn && world.pair.operator.weak == Some(1 - host);
    if keeps && (0..world.pair.volumes()).any(|volume| world.pair.facts(host, volume).is_some_and(is_left)) {
        world.pair.cut(Fault::Cut);
    }
}

pub(crate) fn type_wishes(world: &mut World) {
    if !world.wishes.hold(world.laws.state()) {
        let (host, entry) = (world.rng.below(DATA as u64) as HostId, world.wishes.entry(world.laws.state()));
        world.send_input(host, 0, Input::Typed(entry));
    }
}

/// Runs `primary --force` on `host`, if it is disconnected and not in the in-sync set.
pub(crate) fn give_up_data(world: &mut World, host: HostId) {
    let is_old =
        |facts: Facts| facts.disk >= DiskState::Outdated && facts.role == Role::Secondary && !facts.is_connected();
    if !world.laws.counts(host)
        && (0..world.pair.volumes()).all(|volume| world.pair.facts(host, volume).is_some_and(is_old))
    {
        world.pair.count("data given up");
        (world.pair.operator.gave_up_data, world.pair.watch.forced) = (true, true);
        world.forcing_until[host] = world.now + FORCE_PATIENCE.as_secs() * SECOND;
        force(world, host);
    }
}

/// Types `invalidate` or `invalidate-remote` on `host`, if a Primary serves and both copies are in sync.
pub(crate) fn invalidate_secondary(world: &mut World, host: HostId) {
    let is_in_sync =
        |host| world.pair.facts(host, 0).is_some_and(|facts| facts.is_in_sync()) && world.laws.counts(host);
    let Some(primary) = world.pair.primary().filter(|_| (0..DATA).all(is_in_sync)) else { return };
    world.pair.count("copies invalidated");
    // The reconnect resyncs the other volumes too. If disks fail during that, their short history can force a full resync.
    world.pair.watch.full_sync_was_due.fill(true);
    let command =
        if host == primary { Command::InvalidateRemote { volume: 0 } } else { Command::Invalidate { volume: 0 } };
    world.pair.command(host, command);
}

/// Resolves a split brain after `give_up_data`, by discarding the copy that is not in the in-sync set.
fn resolve(world: &mut World, host: HostId) {
    let stands_alone = world.pair.facts(host, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone);
    // `primary --force` blocks until it is granted or times out. Meanwhile the operator does not discard the forced copy.
    let is_waiting = !world.laws.counts(host) && world.now < world.forcing_until[host];
    if stands_alone && world.pair.operator.gave_up_data && !is_waiting {
        world.pair.command(host, Command::Connect { discard_my_data: !world.laws.counts(host), without_undo: false });
    }
}

/// Runs `shimai primary --force` on `host`.
fn force(world: &mut World, host: HostId) {
    let has_disk = |volume| world.pair.facts(host, volume).is_some_and(|facts| facts.disk >= DiskState::Inconsistent);
    if (0..world.pair.volumes()).all(has_disk) {
        world.command(host, Command::Primary { force: true }, Then::Force);
    }
}
