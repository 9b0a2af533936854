//! The faults of a cluster simulation: their kinds, frequencies and repairs.

use shimai::cluster::grants::Means;
use shimai::replica::settings::{Congestion, Fencing};
use shimai::wire::packet::ReplicationProtocol;

use super::clients::BLOCKS;
use super::operator;
use super::process::Input;
use super::raft::Store;
use super::world::{DATA, Happening, Host, HostId, Mend, NAMES, Shot, World};
use crate::contents::BLOCK;
use crate::profile::{self, MICROSECOND, MILLISECOND, SECOND};
use crate::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// Cuts one direction of a control network link.
    CutControl,
    /// Cuts one direction of the replication link. Data in the sockets arrives later.
    CutData,
    /// Cuts all control links of one member. The replication link stays up.
    Exclude,
    /// Cuts a member off both networks, in both directions.
    Isolate,
    Pause,
    /// Freezes the machine, including its clock.
    Suspend,
    Kill,
    PowerLoss,
    /// A disk or link fault from the simulation of an unmanaged pair.
    Pair(profile::Fault),
    /// A member stops applying the log for a while.
    Lag,
    /// An operator moves the resource.
    Move,
    /// An operator puts a node in standby for a while.
    Standby,
    /// An operator runs `primary --force`, whether or not the grant's holder is alive.
    Force,
    /// An operator invalidates the Secondary's copy, from either node.
    Invalidate,
    /// A member's cluster store is restored from an old copy.
    RollBack,
}

const ORDINARY: [Fault; 20] = [
    Fault::CutControl,
    Fault::CutData,
    Fault::Exclude,
    Fault::Isolate,
    Fault::Pause,
    Fault::Suspend,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::Pair(profile::Fault::Cut),
    Fault::Pair(profile::Fault::OneSocket),
    Fault::Pair(profile::Fault::HalfOpen),
    Fault::Pair(profile::Fault::DiskStall),
    Fault::Pair(profile::Fault::DiskError),
    Fault::Pair(profile::Fault::BadSector),
    Fault::Pair(profile::Fault::DiskDeath),
    Fault::Pair(profile::Fault::Detach),
    Fault::Lag,
    Fault::Move,
    Fault::Standby,
    Fault::RollBack,
];

/// The faults that occur only in profiles that select them.
const OTHERS: [Fault; 5] = [
    Fault::Force,
    Fault::Invalidate,
    Fault::Pair(profile::Fault::DiskFull),
    Fault::Pair(profile::Fault::Stall),
    Fault::Pair(profile::Fault::PauseSync),
];

/// The parameters of one cluster simulation run.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) seed: u64,
    /// The mechanism that lets one of two nodes continue alone, or `None` if there is an arbiter.
    pub(crate) means: Option<Means>,
    /// The enabled faults, each with its mean interval.
    pub(crate) faults: Vec<(Fault, u64)>,
    /// How long faults are injected.
    pub(crate) horizon: u64,
    /// `fences`: plans fence lost nodes. `lies`: the power switch always reports them as off.
    pub(crate) fences: bool,
    pub(crate) lies: bool,
    /// The longest time between two requests of a client.
    pub(crate) gap: u64,
    /// A client's request timeout.
    pub(crate) patience: u64,
    /// The maximum duration of a fault.
    pub(crate) duration: u64,
    /// The number of extra faults to inject within 20 ms of a change in a replica's tenure or in the grant record.
    pub(crate) ambushes: u64,
    /// The interval at which the volumes grow, if they do.
    pub(crate) grows: Option<u64>,
}

impl Profile {
    /// Generates a profile from `seed`, with a random subset of the ordinary faults.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let mut faults = Vec::new();
        for fault in ORDINARY {
            if rng.below(5) == 0 {
                faults.push((fault, rng.spread(SECOND, 12 * SECOND)));
            }
        }
        Self {
            seed,

            means: None,
            faults,
            horizon: rng.within(4, 16) * SECOND,
            fences: rng.below(4) == 0,
            lies: rng.coin(),
            gap: rng.spread(40 * MILLISECOND, 200 * MILLISECOND),
            patience: rng.spread(200 * MILLISECOND, 4 * SECOND),
            duration: rng.spread(100 * MILLISECOND, 5 * SECOND),
            ambushes: 0,
            grows: None,
        }
    }

    /// Replaces the profile's faults. `Kill:500,Pause:2000` gives each fault with its mean interval in milliseconds.
    pub(crate) fn with_faults(self, words: &str) -> Self {
        let parse = |word: &str| {
            let (name, gap) = word.split_once(':')?;
            let fault = ORDINARY.into_iter().chain(OTHERS).find(|fault| format!("{fault:?}") == name)?;
            Some((fault, gap.parse::<u64>().ok()? * MILLISECOND))
        };
        let parse = |word| parse(word).unwrap_or_else(|| panic!("{word:?} is not a fault like Kill:500"));
        Self { faults: words.split(',').map(parse).collect(), ..self }
    }

    /// Two voters with power fencing, and no third.
    pub(crate) fn pair(seed: u64) -> Self {
        let profile = Self::draw(seed);
        let fits = |fault: &Fault| !matches!(fault, Fault::Suspend | Fault::RollBack);
        let mut faults: Vec<_> = profile.faults.into_iter().filter(|(fault, _)| fits(fault)).collect();
        faults.push((Fault::Isolate, 3 * SECOND));
        Self { means: Some(Means::Fencing), faults, fences: false, duration: 5 * SECOND, ..profile }
    }

    /// Two voters, and a shared disk as their third vote.
    pub(crate) fn with_disk(seed: u64) -> Self {
        Self { means: Some(Means::Register), ..Self::pair(seed) }
    }

    /// A profile in which disks fail, detach and reattach while the resource moves and the log lags.
    pub(crate) fn bad_disks(seed: u64) -> Self {
        let others = [
            "Pair(DiskError):2500,Kill:4000,Lag:4000,Pair(Cut):4000",
            "Exclude:2000,Pair(DiskStall):3000,CutData:3000",
        ];
        Self::draw(seed).with_faults(&format!("Pair(Detach):2000,Move:1500,{}", others[(seed >> 1 & 1) as usize]))
    }

    /// A profile in which replication connections drop and reconnect immediately while the log lags.
    pub(crate) fn flapping(seed: u64) -> Self {
        let others = ["Kill:3000", "PowerLoss:3000", "Pair(DiskError):4000,Pair(Detach):4000", "Move:2000,Pause:3000"];
        let faults = format!("Pair(Cut):700,Lag:500,Exclude:3000,{}", others[(seed >> 1 & 3) as usize]);
        Self { duration: SECOND, ..Self::draw(seed).with_faults(&faults) }
    }

    /// A high-fault profile: faults follow state changes while the resource moves, disks fill up and grow, links stall
    /// and resyncs pause.
    pub(crate) fn stormy(seed: u64) -> Self {
        let (mut profile, mut rng) = (Self::draw(seed), Rng::new(seed).fork(2));
        profile.faults.retain(|(fault, _)| *fault != Fault::Move);
        profile.faults.push((Fault::Move, 3 * SECOND));
        for fault in OTHERS.into_iter().filter(|fault| ![Fault::Force, Fault::Invalidate].contains(fault)) {
            profile.faults.extend(rng.chance(300).then(|| (fault, rng.spread(SECOND, 12 * SECOND))));
        }
        Self { ambushes: 8, grows: rng.chance(300).then(|| rng.spread(SECOND, 5 * SECOND)), ..profile }
    }

    /// Copies are invalidated while disks fail.
    pub(crate) fn invalidating(seed: u64) -> Self {
        Self { ambushes: 16, ..Self::draw(seed).with_faults("Invalidate:1500,Pair(Detach):3000") }
    }

    /// A profile in which an operator forces the promotion of a node that does not serve.
    pub(crate) fn forced(seed: u64) -> Self {
        Self { duration: 5 * SECOND, ..Self::draw(seed).with_faults("Isolate:3000,CutData:2000,Kill:4000,Force:1000") }
    }

    /// Returns the seed's profile for the replica pair, adapted to small volumes and protocol C.
    pub(crate) fn of_the_pair(&self) -> profile::Profile {
        let drawn = profile::Profile::draw(self.seed);
        let own = |&(fault, gap): &(Fault, u64)| if let Fault::Pair(fault) = fault { Some((fault, gap)) } else { None };
        let mut pair = profile::Profile {
            device_bytes: vec![1 << 20; drawn.device_bytes.len()],
            faults: self.faults.iter().filter_map(own).collect(),
            horizon: self.horizon,
            protocol: ReplicationProtocol::C,
            features: u32::MAX,
            is_managed: true,
            grows: self.grows.filter(|_| drawn.external.is_none()),
            ambush: 0,
            ..drawn
        };
        (pair.peer.version_max, pair.peer.fencing, pair.peer.congestion) =
            (101, Fencing::DontCare, Congestion::DEFAULT);
        pair.peer.barrier_delay = std::time::Duration::from_millis(self.seed % 2 * 10);
        pair.load.hot.iter_mut().for_each(|sector| *sector = *sector % 1500 + 2 * BLOCKS as u64 * BLOCK);
        (pair.load.gap, pair.load.sectors_max) = (pair.load.gap.max(100 * MILLISECOND), pair.load.sectors_max.min(16));
        pair
    }
}

pub(crate) fn begin(world: &mut World) {
    world.tell(|| "FAULTS begin".into());
    world.is_troubled = true;
    world.pair.begin_load();
    world.pair.begin_faults();
    world.pair.begin_checks();
    for (fault, gap) in world.profile.faults.clone().into_iter().filter(|(fault, _)| !matches!(fault, Fault::Pair(_))) {
        let at = world.now + world.rng.below(2 * gap);
        world.schedule(at, Happening::Fault(fault));
    }
}

/// May schedule a fault just after a state change, before the other members have learned of it.
pub(crate) fn lie_in_wait(world: &mut World) {
    if world.is_troubled && world.profile.ambushes > 0 && !world.profile.faults.is_empty() && world.rng.chance(150) {
        world.profile.ambushes -= 1;
        let (fault, _) = *world.rng.pick(&world.profile.faults);
        let at = world.now + world.rng.spread(MICROSECOND, 20 * MILLISECOND);
        world.pair.count("ambushes laid");
        world.schedule(at, Happening::Ambush(fault));
    }
}

/// Injects a periodic fault and schedules its next occurrence.
pub(crate) fn strike(world: &mut World, fault: Fault) {
    let gap = world.profile.faults.iter().find(|(other, _)| *other == fault).map_or(SECOND, |(_, gap)| *gap);
    let next = world.now + 1 + world.rng.below(2 * gap);
    world.schedule(next, Happening::Fault(fault));
    inflict(world, fault);
}

pub(crate) fn inflict(world: &mut World, fault: Fault) {
    world.pair.count(&format!("{fault:?}"));
    // Half of the durations are spread over all magnitudes, and the other half are long.
    let shortest = if world.rng.below(2) == 0 { MILLISECOND } else { world.profile.duration / 2 };
    let end = world.now + world.rng.spread(shortest, world.profile.duration);
    let any = world.rng.below(world.hosts.len() as u64) as HostId;
    let with_data = world.rng.below(DATA as u64) as HostId;
    match fault {
        Fault::CutControl => {
            let other = (any + 1 + world.rng.below(world.hosts.len() as u64 - 1) as HostId) % world.hosts.len();
            cut_control(world, any, other, end);
        }
        Fault::CutData => cut_data(world, with_data, end),
        Fault::Exclude | Fault::Isolate => {
            world.tell(|| format!("{} is alone", NAMES[any]));
            for other in (0..world.hosts.len()).filter(|other| *other != any) {
                cut_control(world, any, other, end);
                cut_control(world, other, any, end);
            }
            if any < DATA && fault == Fault::Isolate {
                cut_data(world, any, end);
                cut_data(world, 1 - any, end);
            }
        }
        Fault::Pause | Fault::Suspend => {
            world.pause(any, fault == Fault::Suspend);
            world.schedule(end, Happening::Mend(Mend::Resume(any)));
        }
        Fault::Kill | Fault::PowerLoss => {
            world.kill(any, fault == Fault::PowerLoss);
            world.schedule(end, Happening::Mend(Mend::Start(any)));
        }
        Fault::Pair(fault) => world.pair.on_ambush(fault),
        Fault::Lag => {
            world.tell(|| format!("{} does not follow the log until {end}", NAMES[any]));
            if let Some(process) = &mut world.hosts[any].process {
                process.stalled_until = end;
            }
        }
        Fault::Move => {
            world.wishes.promoted = Some(with_data);
            operator::type_wishes(world);
        }
        Fault::Force => operator::give_up_data(world, with_data),
        Fault::Invalidate => operator::invalidate_secondary(world, with_data),
        Fault::Standby => {
            world.wishes.standby = Some(with_data);
            operator::type_wishes(world);
            world.schedule(end, Happening::Mend(Mend::Unstandby));
        }
        Fault::RollBack => {
            if !world.has_rolled_back && world.hosts.len() > 2 && world.hosts[any].process.is_some() {
                world.has_rolled_back = true;
                world.kill(any, false);
                world.tell(|| format!("{}'s store is taken from a copy", NAMES[any]));
                world.hosts[any].store = world.hosts[any].copy.clone();
                // The store's header marks it as a copy, unless all other members can detect that themselves.
                let latest = world.laws.state().members[NAMES[any]].incarnation;
                let knows = |host: &Host| {
                    host.process.as_ref().is_some_and(|process| {
                        process.state.members.get(NAMES[any]).is_some_and(|member| member.incarnation == latest)
                    })
                };
                let others = world.hosts.iter().enumerate().filter(|(host, _)| *host != any);
                let is_known = latest.is_some_and(|latest| latest.counter == world.hosts[any].starts);
                if !is_known || !others.map(|(_, host)| host).all(knows) {
                    world.doubt(any);
                }
                world.schedule(end, Happening::Mend(Mend::Start(any)));
            }
        }
    }
}

fn cut_control(world: &mut World, from: HostId, to: HostId, end: u64) {
    world.tell(|| format!("no way from {} to {} for the log", NAMES[from], NAMES[to]));
    world.control_cut[from][to] = true;
    world.schedule(end, Happening::Mend(Mend::Control { from, to }));
}

fn cut_data(world: &mut World, from: HostId, end: u64) {
    world.tell(|| format!("no way from {} for data", NAMES[from]));
    world.pair.network.blocked[from] = true;
    world.schedule(end, Happening::Mend(Mend::Data { from }));
}

pub(crate) fn mend(world: &mut World, mend: Mend) {
    match mend {
        Mend::Control { from, to } => world.control_cut[from][to] = false,
        Mend::Data { from } => world.pair.network.blocked[from] = false,
        Mend::Resume(host) => world.resume(host),
        Mend::Start(host) => world.start(host),
        Mend::Unstandby => world.wishes.standby = None,

        Mend::Shot(shot) => shoot(world, shot),
        Mend::Wipe { host, charter, is_doubtful } => {
            let process = world.hosts[host].process.as_ref();
            if is_doubtful || process.is_some_and(|process| process.raft.store.charter.number < charter.number) {
                world.kill(host, false);
                world.tell(|| format!("{} begins with an empty store", NAMES[host]));
                world.hosts[host].store =
                    Store { charter, starts: world.hosts[host].began.clone(), ..Store::default() };
                world.start(host);
            }
        }
    }
}

/// Powers a host off, and restarts it after a random delay.
fn reset(world: &mut World, host: HostId) {
    world.kill(host, true);
    let end = world.now + world.rng.spread(MILLISECOND, world.profile.duration);
    world.schedule(end, Happening::Mend(Mend::Start(host)));
}

/// Executes a fence request, and notifies the requester if the same incarnation is still running.
fn shoot(world: &mut World, shot: Shot) {
    if shot.is_confirmed || world.rng.coin() {
        reset(world, shot.victim);
    }
    if world.hosts[shot.by].starts == shot.incarnation.counter {
        let delay = world.rng.spread(MILLISECOND, 4 * SECOND);
        world.send_input(shot.by, delay, Input::Shot(shot));
    }
}

/// Repairs all faults and starts all hosts.
pub(crate) fn end_all(world: &mut World) {
    (world.is_troubled, world.control_cut, world.wishes.standby) = Default::default();
    world.pair.heal();
    for host in 0..world.hosts.len() {
        world.resume(host);
        world.start(host);
    }
}
