//! The faults of a cluster simulation: their kinds, frequencies and repairs.

use shimai_cluster::grants::{FailoverMethod, TwoNodeEvent};
use shimai_replica::settings::{Congestion, Fencing, ReadBalancing};
use shimai_wire::packet::ReplicationProtocol;

use super::lost_disks::Scenario;
use super::process::Input;
use super::simulation::{ClusterSimulation, DATA, FenceRequest, Host, HostId, NAMES, Repair, ScheduledEvent};
use super::{learners, operator};
use crate::contents::{BLOCK, CLIENT_BLOCKS};
use crate::member::raft::Store;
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
    /// An operator runs `replace-daemon`.
    Replace,
    /// Cuts every link of both networks.
    Outage,
    /// Cuts the leader and the learners off the other voters.
    IsolateLeader,
    /// An operator changes the rules for the votes.
    MoveVote,
    /// An operator changes the timeouts.
    ChangeTimeouts,
}

const DEFAULT_FAULTS: [Fault; 20] = [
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
const OPTIONAL_FAULTS: [Fault; 8] = [
    Fault::ChangeTimeouts,
    Fault::Outage,
    Fault::Replace,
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
    pub(crate) means: Option<FailoverMethod>,
    /// The number of members, if only some of them vote.
    pub(crate) members: Option<usize>,
    /// The enabled faults, each with its mean interval.
    pub(crate) faults: Vec<(Fault, u64)>,
    /// How long faults are injected.
    pub(crate) horizon: u64,
    /// `fences`: plans fence lost nodes. `switch_always_confirms`: the power switch always reports them as off.
    pub(crate) fences: bool,
    pub(crate) switch_always_confirms: bool,
    /// The longest time between two requests of a client.
    pub(crate) gap: u64,
    /// A client's request timeout.
    pub(crate) timeout: u64,
    /// The maximum duration of a fault.
    pub(crate) duration: u64,
    /// The number of extra faults to inject within 20 ms of a change in a replica's tenure or in the grant record.
    pub(crate) triggered_faults: u64,
    /// The interval at which the volumes grow, if they do.
    pub(crate) grows: Option<u64>,
    /// True if the replicas have automatic timeouts, and a scenario of `faulty_disks` precedes the random faults.
    pub(crate) has_faulty_disks: bool,
    /// True if an operator attaches and detaches the volume.
    pub(crate) has_attachments: bool,
    pub(crate) has_checksums: bool,
    /// The scenario that precedes the random faults.
    pub(crate) scenario: Option<Scenario>,
}

impl Profile {
    /// Generates a profile from `seed`, with a random subset of the ordinary faults.
    pub(crate) fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let mut faults = Vec::new();
        for fault in DEFAULT_FAULTS {
            if rng.below(5) == 0 {
                faults.push((fault, rng.spread(SECOND, 12 * SECOND)));
            }
        }
        Self {
            seed,

            means: None,
            members: None,
            has_checksums: false,
            faults,
            horizon: rng.within(4, 16) * SECOND,
            fences: rng.below(4) == 0,
            switch_always_confirms: rng.coin(),
            gap: rng.spread(40 * MILLISECOND, 200 * MILLISECOND),
            timeout: rng.spread(200 * MILLISECOND, 4 * SECOND),
            duration: rng.spread(100 * MILLISECOND, 5 * SECOND),
            triggered_faults: 0,
            grows: None,
            has_faulty_disks: false,
            has_attachments: false,
            scenario: None,
        }
    }

    /// Replaces the profile's faults. `Kill:500,Pause:2000` gives each fault with its mean interval in milliseconds.
    pub(crate) fn with_faults(self, spec: &str) -> Self {
        let parse = |item: &str| {
            let (name, gap) = item.split_once(':')?;
            let fault = DEFAULT_FAULTS.into_iter().chain(OPTIONAL_FAULTS).find(|fault| format!("{fault:?}") == name)?;
            Some((fault, gap.parse::<u64>().ok()? * MILLISECOND))
        };
        let parse = |item| parse(item).unwrap_or_else(|| panic!("{item:?} is not a fault like Kill:500"));
        Self { faults: spec.split(',').map(parse).collect(), ..self }
    }

    /// Two voters with power fencing, and no third.
    pub(crate) fn pair(seed: u64) -> Self {
        let profile = Self::generate(seed);
        let fits = |fault: &Fault| !matches!(fault, Fault::Suspend | Fault::RollBack);
        let mut faults: Vec<_> = profile.faults.into_iter().filter(|(fault, _)| fits(fault)).collect();
        faults.push((Fault::Isolate, 3 * SECOND));
        Self { means: Some(FailoverMethod::Fencing), faults, fences: false, duration: 5 * SECOND, ..profile }
    }

    /// Two voters, and a shared disk as their third vote.
    pub(crate) fn with_disk(seed: u64) -> Self {
        Self { means: Some(FailoverMethod::Register), ..Self::pair(seed) }
    }

    /// A profile in which disks fail, detach and reattach while the resource moves and the log lags.
    pub(crate) fn bad_disks(seed: u64) -> Self {
        let others = [
            "Pair(DiskError):2500,Kill:4000,Lag:4000,Pair(Cut):4000",
            "Exclude:2000,Pair(DiskStall):3000,CutData:3000",
        ];
        Self::generate(seed).with_faults(&format!("Pair(Detach):2000,Move:1500,{}", others[(seed >> 1 & 1) as usize]))
    }

    /// A profile in which replication connections drop and reconnect immediately while the log lags.
    pub(crate) fn flapping(seed: u64) -> Self {
        let others = ["Kill:3000", "PowerLoss:3000", "Pair(DiskError):4000,Pair(Detach):4000", "Move:2000,Pause:3000"];
        let faults = format!("Pair(Cut):700,Lag:500,Exclude:3000,{}", others[(seed >> 1 & 3) as usize]);
        Self { duration: SECOND, ..Self::generate(seed).with_faults(&faults) }
    }

    /// A high-fault profile: faults follow state changes while the resource moves, disks fill up and grow, links stall
    /// and resyncs pause.
    pub(crate) fn high_fault(seed: u64) -> Self {
        let mut profile = Self::generate(seed);
        let mut rng = Rng::new(seed).fork(2);
        profile.faults.retain(|(fault, _)| *fault != Fault::Move);
        profile.faults.push((Fault::Move, 3 * SECOND));
        for fault in OPTIONAL_FAULTS.into_iter().filter(|fault| {
            ![Fault::Force, Fault::Invalidate, Fault::Replace, Fault::Outage, Fault::ChangeTimeouts].contains(fault)
        }) {
            profile.faults.extend(rng.chance(300).then(|| (fault, rng.spread(SECOND, 12 * SECOND))));
        }
        Self { triggered_faults: 8, grows: rng.chance(300).then(|| rng.spread(SECOND, 5 * SECOND)), ..profile }
    }

    /// Daemons with local block devices are replaced and killed, among other faults.
    pub(crate) fn replacing(seed: u64) -> Self {
        let others = [
            "Move:3000,Lag:4000",
            "PowerLoss:5000,Isolate:6000",
            "Pause:5000,CutData:4000",
            "Pair(Detach):5000,Exclude:6000",
        ];
        let faults = format!("Replace:1500,Kill:4000,{}", others[(seed >> 1 & 3) as usize]);
        Self { triggered_faults: 2, ..Self::generate(seed).with_faults(&faults) }
    }

    /// A disk hangs or is slow, and stays so during the other faults.
    pub(crate) fn faulty_disks(seed: u64) -> Self {
        Self { has_faulty_disks: true, timeout: SECOND, ..Self::generate(seed) }
    }

    /// The whole network fails for more or less time than sessions wait, among the seed's other faults.
    pub(crate) fn outages(seed: u64) -> Self {
        let mut profile = Self::generate(seed);
        profile.faults.push((Fault::Outage, 6 * SECOND));
        Self { duration: (5 + seed % 10) * SECOND, ..profile }
    }

    /// The volume is attached and detached. A third of the runs have only moves and standby, and another third lose nodes.
    pub(crate) fn attaching(seed: u64) -> Self {
        let profile = Self { has_attachments: true, ..Self::generate(seed) };
        match seed % 3 {
            0 => Self { duration: SECOND, ..profile.with_faults("Move:300,Standby:4000") },
            1 => Self { duration: 5 * SECOND, ..profile.with_faults("Isolate:6000,PowerLoss:6000,Move:3000") },
            _ => profile,
        }
    }

    /// The Primary is replaced while its clock is stopped. Random pauses and cuts follow.
    pub(crate) fn stopped_clocks(seed: u64) -> Self {
        let profile = Self::generate(seed).with_faults("Suspend:3000,Isolate:5000,CutData:3000");
        Self {
            scenario: Some(Scenario::StoppedClock),
            fences: false,
            gap: 40 * MILLISECOND,
            timeout: 200 * MILLISECOND,
            ..profile
        }
    }

    /// Copies are invalidated while disks fail.
    pub(crate) fn invalidating(seed: u64) -> Self {
        Self { triggered_faults: 16, ..Self::generate(seed).with_faults("Invalidate:1500,Pair(Detach):3000") }
    }

    /// A profile in which an operator forces the promotion of a node that does not serve.
    pub(crate) fn forced(seed: u64) -> Self {
        Self {
            duration: 5 * SECOND,
            ..Self::generate(seed).with_faults("Isolate:3000,CutData:2000,Kill:4000,Force:1000")
        }
    }

    /// Returns the seed's profile for the replica pair, adapted to small volumes and protocol C.
    pub(crate) fn pair_profile(&self) -> profile::Profile {
        let generated = profile::Profile::draw(self.seed);
        let own = |&(fault, gap): &(Fault, u64)| if let Fault::Pair(fault) = fault { Some((fault, gap)) } else { None };
        let mut pair = profile::Profile {
            device_bytes: vec![1 << 20; generated.device_bytes.len()],
            faults: self.faults.iter().filter_map(own).collect(),
            horizon: self.horizon,
            protocol: ReplicationProtocol::C,
            features: u32::MAX,
            is_managed: true,
            has_automatic_resync: crate::automatic_resync::is_drawn(self.seed),
            log_scale: crate::activity_log::draw_log_scale(generated.seed),
            has_devices: self.faults.iter().any(|(fault, _)| *fault == Fault::Replace),
            grows: self.grows.filter(|_| generated.external.is_none()),
            trigger_per_mille: 0,
            ..generated
        };
        (pair.peer.version_max, pair.peer.fencing, pair.peer.congestion) =
            (101, Fencing::DontCare, Congestion::DEFAULT);
        pair.peer.barrier_delay = std::time::Duration::from_millis(self.seed % 2 * 10);
        if self.seed % 10 == 9 {
            // Like a peer that delays barriers but has no unordered writes.
            pair.features &= !shimai_wire::framing::Features::UNORDERED_WRITES.0;
        }
        if self.has_faulty_disks {
            // The bounds of the scenarios assume that reads use the faulty disk, and that the other disk is always fast.
            pair.volume.read_balancing = ReadBalancing::PreferLocal;
            for disk in pair.disks.iter_mut().chain(pair.external.iter_mut().flat_map(|external| &mut external.disks)) {
                (disk.latency_max, disk.tail) = (disk.latency_max.min(5 * MILLISECOND), 0);
            }
        }
        pair.load.hot.iter_mut().for_each(|sector| *sector = *sector % 1500 + 2 * CLIENT_BLOCKS as u64 * BLOCK);
        (pair.load.gap, pair.load.sectors_max) = (pair.load.gap.max(100 * MILLISECOND), pair.load.sectors_max.min(16));
        if self.has_checksums { pair.with_checksums(crate::checksums::Mode::Intact) } else { pair }
    }
}

pub(crate) fn begin(sim: &mut ClusterSimulation) {
    sim.note(|| "FAULTS begin".into());
    sim.injects_faults = true;
    sim.pair.begin_load();
    sim.pair.begin_faults();
    sim.pair.begin_checks();
    for (fault, gap) in sim.profile.faults.clone().into_iter().filter(|(fault, _)| !matches!(fault, Fault::Pair(_))) {
        let at = sim.now + sim.rng.below(2 * gap);
        sim.schedule(at, ScheduledEvent::Fault(fault));
    }
}

/// May schedule a fault just after a state change, before the other members have learned of it.
pub(crate) fn maybe_trigger_fault(sim: &mut ClusterSimulation) {
    if sim.injects_faults && sim.profile.triggered_faults > 0 && !sim.profile.faults.is_empty() && sim.rng.chance(150) {
        sim.profile.triggered_faults -= 1;
        let (fault, _) = *sim.rng.pick(&sim.profile.faults);
        let at = sim.now + sim.rng.spread(MICROSECOND, 20 * MILLISECOND);
        sim.pair.count("triggered faults armed");
        sim.schedule(at, ScheduledEvent::TriggeredFault(fault));
    }
}

/// Injects a periodic fault and schedules its next occurrence.
pub(crate) fn on_periodic_fault(sim: &mut ClusterSimulation, fault: Fault) {
    let gap = sim.profile.faults.iter().find(|(other, _)| *other == fault).map_or(SECOND, |(_, gap)| *gap);
    let next = sim.now + 1 + sim.rng.below(2 * gap);
    sim.schedule(next, ScheduledEvent::Fault(fault));
    inject(sim, fault);
}

pub(crate) fn inject(sim: &mut ClusterSimulation, fault: Fault) {
    sim.pair.count(&format!("{fault:?}"));
    // Half of the durations are spread over all magnitudes, and the other half are long.
    let shortest = if sim.rng.below(2) == 0 { MILLISECOND } else { sim.profile.duration / 2 };
    let end = sim.now + sim.rng.spread(shortest, sim.profile.duration);
    let any = sim.rng.below(sim.hosts.len() as u64) as HostId;
    let with_data = sim.rng.below(DATA as u64) as HostId;
    match fault {
        Fault::CutControl => {
            let other = (any + 1 + sim.rng.below(sim.hosts.len() as u64 - 1) as HostId) % sim.hosts.len();
            cut_control(sim, any, other, end);
        }
        Fault::CutData => cut_data(sim, with_data, end),
        Fault::Exclude | Fault::Isolate => {
            sim.note(|| format!("{} is isolated", NAMES[any]));
            for other in (0..sim.hosts.len()).filter(|other| *other != any) {
                cut_control(sim, any, other, end);
                cut_control(sim, other, any, end);
            }
            if any < DATA && fault == Fault::Isolate {
                cut_data(sim, any, end);
                cut_data(sim, 1 - any, end);
            }
        }
        Fault::IsolateLeader => learners::isolate_leader(sim, end),
        Fault::ChangeTimeouts => super::timeouts::change(sim),
        Fault::MoveVote => learners::move_vote(sim, with_data),
        Fault::Outage => cut_network(sim, |_, _| Some(end)),
        Fault::Pause | Fault::Suspend => {
            sim.pause(any, fault == Fault::Suspend);
            sim.schedule(end, ScheduledEvent::Repair(Repair::Resume(any)));
        }
        Fault::Kill | Fault::PowerLoss => {
            sim.kill(any, fault == Fault::PowerLoss);
            sim.schedule(end, ScheduledEvent::Repair(Repair::Start(any)));
        }
        Fault::Pair(fault) => sim.pair.on_triggered_fault(fault),
        Fault::Lag => {
            sim.note(|| format!("{} does not apply the log until {end}", NAMES[any]));
            if let Some(process) = &mut sim.hosts[any].process {
                process.stalled_until = end;
            }
        }
        Fault::Move => {
            sim.desired.promoted = Some(with_data);
            operator::submit_settings(sim);
        }
        Fault::Replace => sim.replace_daemon(with_data),
        Fault::Force => operator::discard_data(sim, with_data),
        Fault::Invalidate => operator::invalidate_secondary(sim, with_data),
        Fault::Standby => {
            sim.desired.standby = Some(with_data);
            operator::submit_settings(sim);
            sim.schedule(end, ScheduledEvent::Repair(Repair::Unstandby));
        }
        Fault::RollBack => {
            if !sim.has_rolled_back && sim.hosts.len() > 2 && sim.hosts[any].process.is_some() {
                sim.has_rolled_back = true;
                sim.kill(any, false);
                sim.note(|| format!("{}'s store is restored from a copy", NAMES[any]));
                sim.hosts[any].store = sim.hosts[any].store_backup.clone();
                // The store's header marks it as a copy, unless all other members can detect that themselves.
                let latest = sim.log.state().members[NAMES[any]].incarnation;
                let knows = |host: &Host| {
                    host.process.as_ref().is_some_and(|process| {
                        process.state.members.get(NAMES[any]).is_some_and(|member| member.incarnation == latest)
                    })
                };
                let others = sim.hosts.iter().enumerate().filter(|(host, _)| *host != any);
                let is_known = latest.is_some_and(|latest| latest.counter == sim.hosts[any].starts);
                if !is_known || !others.map(|(_, host)| host).all(knows) {
                    sim.mark_untrusted(any);
                }
                sim.schedule(end, ScheduledEvent::Repair(Repair::Start(any)));
            }
        }
    }
}

/// Cuts the links of both networks for which `end`, given the two hosts, returns the time of the repair.
pub(super) fn cut_network(sim: &mut ClusterSimulation, end: impl Fn(HostId, HostId) -> Option<u64>) {
    for from in 0..sim.hosts.len() {
        for to in (0..sim.hosts.len()).filter(|to| *to != from) {
            let Some(end) = end(from, to) else { continue };
            cut_control(sim, from, to, end);
            if from < DATA && to < DATA {
                cut_data(sim, from, end);
            }
        }
    }
}

fn cut_control(sim: &mut ClusterSimulation, from: HostId, to: HostId, end: u64) {
    sim.note(|| format!("the Raft link from {} to {} is cut", NAMES[from], NAMES[to]));
    sim.control_cut.insert((from, to));
    sim.schedule(end, ScheduledEvent::Repair(Repair::Control { from, to }));
}

fn cut_data(sim: &mut ClusterSimulation, from: HostId, end: u64) {
    sim.note(|| format!("the replication link from {} is cut", NAMES[from]));
    sim.pair.network.blocked[from] = true;
    sim.schedule(end, ScheduledEvent::Repair(Repair::Data { from }));
}

pub(crate) fn repair(sim: &mut ClusterSimulation, repair: Repair) {
    match repair {
        Repair::Control { from, to } => _ = sim.control_cut.remove(&(from, to)),
        Repair::Data { from } => sim.pair.network.blocked[from] = false,
        Repair::Resume(host) => sim.resume(host),
        Repair::Start(host) => sim.start(host),
        Repair::Exit { host, start } if sim.hosts[host].starts == start && sim.hosts[host].process.is_some() => {
            sim.kill(host, false);
            let at = sim.now + sim.rng.spread(10 * MILLISECOND, 2 * SECOND) + sim.random_delay(10, 50 * SECOND);
            sim.schedule(at, ScheduledEvent::Repair(Repair::Start(host)));
        }
        Repair::Exit { .. } => {}
        Repair::Unstandby => sim.desired.standby = None,

        Repair::Fence(request) => execute_fence(sim, request),
        Repair::Wipe { host, epoch, is_untrusted } => {
            let process = sim.hosts[host].process.as_ref();
            if is_untrusted || process.is_some_and(|process| process.raft.store.epoch.number < epoch.number) {
                sim.kill(host, false);
                sim.note(|| format!("{} begins with an empty store", NAMES[host]));
                sim.hosts[host].store =
                    Store { epoch, starts: sim.hosts[host].incarnations.clone(), ..Store::default() };
                sim.start(host);
            }
        }
    }
}

/// Powers a host off, and restarts it after a random delay.
fn reset(sim: &mut ClusterSimulation, host: HostId) {
    sim.kill(host, true);
    let end = sim.now + sim.rng.spread(MILLISECOND, sim.profile.duration);
    sim.schedule(end, ScheduledEvent::Repair(Repair::Start(host)));
}

/// Executes a fence request, and notifies the requester if the same incarnation is still running.
fn execute_fence(sim: &mut ClusterSimulation, request: FenceRequest) {
    if request.is_confirmed || sim.rng.coin() {
        reset(sim, request.victim);
    }
    if sim.hosts[request.by].starts == request.incarnation.counter {
        let delay = sim.rng.spread(MILLISECOND, 4 * SECOND);
        let event = TwoNodeEvent::Fenced { request: request.request, is_confirmed: request.is_confirmed };
        sim.send_input(request.by, delay, Input::TwoNode(event));
    }
}

/// Repairs all faults and starts all hosts.
pub(crate) fn repair_all(sim: &mut ClusterSimulation) {
    (sim.injects_faults, sim.control_cut, sim.desired.standby) = Default::default();
    sim.pair.repair_all();
    for host in 0..sim.hosts.len() {
        sim.resume(host);
        sim.start(host);
    }
}
