//! What goes wrong, how often, and how it ends.

use shimai::cluster::grants::Means;
use shimai::cluster::state::Entry;
use shimai::cluster::{history::Report, status::Moment};

use crate::process::Letter;
use crate::raft::Store;
use crate::rng::Rng;
use crate::world::{DATA, Happening, Host, HostId, MILLISECOND, Mend, NAMES, SECOND, Shot, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// One way of the control network.
    CutControl,
    /// One way between the replicas; what is in sockets arrives later.
    CutData,
    /// All ways of a member to the log; the replicas still see each other.
    Exclude,
    /// Both networks, both ways.
    Isolate,
    Pause,
    /// The machine stands still with its clock.
    Suspend,
    Kill,
    PowerLoss,
    SlowDisk,
    FailDisk,
    /// A member does not follow the log.
    Lag,
    /// An operator wants the resource elsewhere.
    Move,
    /// A power switch says that the holder is dead. It may lie.
    Fence,
    /// An operator gives data up.
    Force,
    /// The store of a member's log is taken from a copy.
    RollBack,
}

const ORDINARY: [Fault; 14] = [
    Fault::CutControl,
    Fault::CutData,
    Fault::Exclude,
    Fault::Isolate,
    Fault::Pause,
    Fault::Suspend,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::SlowDisk,
    Fault::FailDisk,
    Fault::Lag,
    Fault::Move,
    Fault::Fence,
    Fault::RollBack,
];

/// What a world is like.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) seed: u64,
    pub(crate) hosts: usize,
    /// By what one of two goes on alone.
    pub(crate) means: Option<Means>,
    /// Faults, each with the mean time between two.
    pub(crate) faults: Vec<(Fault, u64)>,
    /// When faults end.
    pub(crate) horizon: u64,
    /// How long everything takes after that.
    pub(crate) peace: u64,
    /// The longest time between two requests of a client.
    pub(crate) gap: u64,
    /// How long a client waits for an answer.
    pub(crate) patience: u64,
    /// The longest time that something stays broken.
    pub(crate) duration: u64,
    /// Whether clients begin nothing new.
    pub(crate) is_over: bool,
}

impl Profile {
    /// Each fault is there or not, as the seed says.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let mut faults = Vec::new();
        for fault in ORDINARY {
            if rng.below(3) == 0 {
                faults.push((fault, rng.spread(500 * MILLISECOND, 8 * SECOND)));
            }
        }
        Self {
            seed,
            hosts: 3,
            means: None,
            faults,
            horizon: 10 * SECOND,
            peace: 9 * SECOND,
            gap: rng.spread(20 * MILLISECOND, 200 * MILLISECOND),
            patience: rng.spread(200 * MILLISECOND, 4 * SECOND),
            duration: rng.spread(100 * MILLISECOND, 5 * SECOND),
            is_over: false,
        }
    }

    /// The same world with other faults: `Kill:500,Pause:2000` gives each with the mean milliseconds between two.
    pub(crate) fn with_faults(self, words: &str) -> Self {
        let parse = |word: &str| {
            let (name, gap) = word.split_once(':')?;
            let fault = ORDINARY.into_iter().chain([Fault::Force]).find(|fault| format!("{fault:?}") == name)?;
            Some((fault, gap.parse::<u64>().ok()? * MILLISECOND))
        };
        let parse = |word| parse(word).unwrap_or_else(|| panic!("{word:?} is not a fault like Kill:500"));
        Self { faults: words.split(',').map(parse).collect(), ..self }
    }

    /// Two voters with power fencing, and no third.
    pub(crate) fn pair(seed: u64) -> Self {
        let profile = Self::draw(seed);
        let fits = |fault: &Fault| !matches!(fault, Fault::Fence | Fault::Suspend | Fault::RollBack);
        let mut faults: Vec<_> = profile.faults.into_iter().filter(|(fault, _)| fits(fault)).collect();
        faults.push((Fault::Isolate, 3 * SECOND));
        Self { hosts: 2, means: Some(Means::Fencing), faults, peace: 16 * SECOND, duration: 5 * SECOND, ..profile }
    }

    /// Two voters, and a shared disk as their third vote.
    pub(crate) fn with_disk(seed: u64) -> Self {
        Self { means: Some(Means::Register), ..Self::pair(seed) }
    }

    /// An operator forces a resource to wherever it is not.
    pub(crate) fn forced(seed: u64) -> Self {
        Self::directed(seed, &[(Fault::Isolate, 1500), (Fault::Kill, 3000), (Fault::Force, 2000)])
    }

    /// Certain faults only.
    pub(crate) fn directed(seed: u64, faults: &[(Fault, u64)]) -> Self {
        let faults = faults.iter().map(|(fault, milliseconds)| (*fault, milliseconds * MILLISECOND)).collect();
        Self { faults, ..Self::draw(seed) }
    }
}

pub(crate) fn begin(world: &mut World) {
    for (fault, gap) in world.profile.faults.clone() {
        let at = 2 * SECOND + world.rng.below(2 * gap);
        world.schedule(at, Happening::Fault(fault));
    }
}

pub(crate) fn strike(world: &mut World, fault: Fault) {
    if world.now >= world.profile.horizon {
        return;
    }
    let gap = world.profile.faults.iter().find(|(other, _)| *other == fault).map_or(SECOND, |(_, gap)| *gap);
    let next = world.now + 1 + world.rng.below(2 * gap);
    world.schedule(next, Happening::Fault(fault));
    // Short ones are as frequent as long ones in proportion, and some are just long.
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
        Fault::SlowDisk => {
            world.hosts[with_data].latency = world.rng.spread(20 * MILLISECOND, 4 * SECOND);
            world.schedule(end, Happening::Mend(Mend::Disk(with_data)));
        }
        Fault::FailDisk => {
            // One good copy is left.
            if world.hosts.iter().all(|host| !host.disk.has_failed) {
                world.hosts[with_data].disk.has_failed = true;
                world.schedule(end + SECOND, Happening::Mend(Mend::Replace(with_data)));
            }
        }
        Fault::Lag => {
            if let Some(process) = &mut world.hosts[any].process {
                process.stalled_until = end;
            }
        }
        Fault::Move => world.preferred = Some(with_data),
        Fault::Fence => report_fenced(world),
        Fault::Force => world.forced = Some(with_data),
        Fault::RollBack => {
            if !world.has_rolled_back && world.hosts.len() > 2 && world.hosts[any].process.is_some() {
                world.has_rolled_back = true;
                world.kill(any, false);
                world.tell(|| format!("{}'s store is taken from a copy", NAMES[any]));
                world.hosts[any].store = world.hosts[any].copy.clone();
                // Its header tells that it is a copy, unless everybody else can tell it too.
                let latest = world.laws.state.members[NAMES[any]].incarnation;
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
    world.data_cut[from][1 - from] = true;
    world.schedule(end, Happening::Mend(Mend::Data { from, to: 1 - from }));
}

/// A device confirms what has not happened.
fn report_fenced(world: &mut World) {
    let holder = world.laws.record().and_then(|record| record.holder.clone());
    let Some(node) = holder.map(|holder| holder.node) else { return };
    world.tell(|| format!("a device says that {node} is dead"));
    let entry = Entry::Report(Report::Fenced { node, daemon: None, at: Moment(0) });
    for to in 0..world.hosts.len() {
        let letter = Letter::Propose { entry: entry.clone(), by: None };
        let charter = world.laws.state.charter;
        world.schedule(world.now, Happening::Letter { to, from: to, charter, letter });
    }
}

pub(crate) fn mend(world: &mut World, mend: Mend) {
    match mend {
        Mend::Control { from, to } => world.control_cut[from][to] = false,
        Mend::Data { from, to } => {
            world.data_cut[from][to] = false;
            world.unplug(from, to);
        }
        Mend::Resume(host) => world.resume(host),
        Mend::Start(host) => world.start(host),
        Mend::Disk(host) => world.hosts[host].latency = 0,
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
        Mend::Replace(host) => {
            // The old disk works again; the daemon finds it when it starts.
            if std::mem::take(&mut world.hosts[host].disk.has_failed) {
                world.kill(host, false);
                world.start(host);
            }
        }
    }
}

/// The victim is off, and starts again some time later. Whoever has asked hears of it if it is still there.
fn shoot(world: &mut World, shot: Shot) {
    if shot.is_confirmed || world.rng.below(2) == 0 {
        world.kill(shot.victim, true);
        let end = world.now + world.rng.spread(MILLISECOND, world.profile.duration);
        world.schedule(end, Happening::Mend(Mend::Start(shot.victim)));
    }
    let delay = world.rng.spread(MILLISECOND, 4 * SECOND);
    world.schedule(world.now + delay, Happening::Shot(shot));
}

/// All that is broken ends.
pub(crate) fn end_all(world: &mut World) {
    world.tell(|| "all is well from now on".into());
    for from in 0..world.hosts.len() {
        world.resume(from);
        world.control_cut[from] = [false; 3];
        world.hosts[from].latency = 0;
        if world.hosts[from].disk.has_failed {
            mend(world, Mend::Replace(from));
        }
        world.start(from);
    }
    for from in 0..DATA {
        mend(world, Mend::Data { from, to: 1 - from });
    }
}
