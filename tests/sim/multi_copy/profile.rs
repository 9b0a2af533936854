//! The parameters of one run, drawn from its seed: hosts, disks, network, load and faults.

use std::time::Duration;

use shimai_cluster::grants::FailoverMethod;
use shimai_metadata::layout::Format;
use shimai_model::copies::{CopyHost, CopySet};
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_replica::settings::{Congestion, OnIoError, PeerSettings, ResyncSettings, VolumeSettings};

use super::lasting::Lasting;
use super::operations::Options;
use super::simulation::NAMES;
use crate::activity_log::{LogScale, draw_log_scale};
use crate::checksums::Checksums;
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};
use crate::rng::Rng;

/// The blocks of one activity log extent.
pub(super) const EXTENT_BLOCKS: u64 = 1024;
/// The slots of the smallest activity log, and the extents that clients use on a volume that outgrows it.
const LOG_SLOTS: u16 = 67;
const LARGE_EXTENTS: u64 = 80;
/// The bytes by which a backing device grows.
pub(super) const GROWTH_BYTES: u64 = 128 << 10;

/// A fault or an operator's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// One direction of a control link loses its messages.
    CutControl,
    /// One direction of a replication link delivers nothing for a while.
    CutData,
    /// Both directions of a replication link deliver nothing for a while.
    CutLink,
    /// All replication links of a host deliver nothing for a while.
    CutAllData,
    /// Like `CutLink`, but its connections are reset at once.
    BreakLink,
    /// One replication connection is reset.
    Reset,
    /// A host loses its control links.
    Exclude,
    /// A host loses both networks.
    Isolate,
    Pause,
    Kill,
    ReplaceDaemon,
    PowerLoss,
    /// Two hosts lose power at once.
    DoublePowerLoss,
    TotalPowerLoss,
    /// A few disk operations fail, flushes included.
    DiskError,
    /// The next flush of the data fails. Only scripts have this fault.
    FlushError,
    DiskDeath,
    DiskStall,
    /// One sector cannot be read.
    BadSector,
    Detach,
    /// A host restarts with new disks.
    BlankDisk,
    /// A host restarts with an earlier image of its disks.
    OldImage,
    Invalidate,
    /// A member does not apply the log for a while.
    Lag,
    Move,
    Standby,
    /// `primary --force` on a copy outside the in-sync set.
    Force,
    /// A host loses quorum, and serves its copy after `promote --alone`.
    PromoteAlone,
    Verify,
    PauseSync,
    AddCopy,
    RemoveCopy,
    ReplaceCopy,
    Grow,
    /// The replication links between the sites deliver nothing for a while.
    CutSites,
    ChangeSite,
    /// The thread of a replica panics, and its daemon runs on. Only runs with operations have this.
    ThreadDeath,
}

/// A fault of a script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    /// The time since the faults began.
    pub(crate) at: u64,
    pub(crate) fault: Fault,
    /// The host that the fault hits, and the other end if it hits a link.
    pub(crate) hosts: [usize; 2],
    pub(crate) duration: u64,
    /// The number of requests that clients send right after the fault.
    pub(crate) requests: u64,
}

const COMMON_FAULTS: &[Fault] = &[
    Fault::CutControl,
    Fault::CutData,
    Fault::CutLink,
    Fault::BreakLink,
    Fault::CutAllData,
    Fault::Reset,
    Fault::Reset,
    Fault::Exclude,
    Fault::Isolate,
    Fault::Pause,
    Fault::Kill,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::PowerLoss,
    Fault::DoublePowerLoss,
    Fault::TotalPowerLoss,
    Fault::DiskError,
    Fault::DiskDeath,
    Fault::DiskStall,
    Fault::BadSector,
    Fault::BadSector,
    Fault::Detach,
    Fault::BlankDisk,
    Fault::OldImage,
    Fault::Invalidate,
    Fault::Lag,
    Fault::Move,
    Fault::Move,
    Fault::Standby,
    Fault::Force,
    Fault::PromoteAlone,
    Fault::PauseSync,
];

const NODE_LOSSES: &[Fault] = &[Fault::Isolate, Fault::Exclude, Fault::PowerLoss, Fault::Pause];
const CHANGES: &[Fault] = &[Fault::AddCopy, Fault::RemoveCopy, Fault::ReplaceCopy, Fault::Grow];
const SITE_FAULTS: &[Fault] = &[Fault::CutSites, Fault::ChangeSite, Fault::ChangeSite, Fault::Force];

/// The features that a run uses besides synchronous copies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Features {
    /// Copies are added, removed and replaced, and volumes grow.
    pub(crate) changes: bool,
    /// There is a second site.
    pub(crate) sites: bool,
    /// There is a host without a disk.
    pub(crate) diskless: bool,
}

/// How the resource comes into being.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// All disks are built equal, as by `volume create`.
    Seeded,
    /// All disks are blank, and an operator forces the first Primary.
    Blank,
    /// Two copies run under the two-copy rules, and are then stopped and converted.
    Pair,
}

/// The metadata of one host's disks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Metadata {
    pub(crate) format: Format,
    pub(crate) slots: u32,
}

/// The parameters of one run. Times are nanoseconds.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) seed: u64,
    /// The number of cluster members. Those outside `set` only vote, until they get a copy.
    pub(crate) hosts: usize,
    pub(crate) set: CopySet,
    /// True if each site's minimum is a majority of its copies, and false if it is 1.
    pub(crate) has_majority: bool,
    /// True if the leader fences lost nodes.
    pub(crate) fences: bool,
    /// How one of two members continues without the other. `None` if it needs a majority.
    pub(crate) failover: Option<FailoverMethod>,
    pub(crate) origin: Origin,
    pub(crate) volumes: usize,
    /// The size of each volume before it grows.
    pub(crate) data_bytes: u64,
    /// The blocks that clients use, in ascending order. One may lie in the space that a resize adds.
    pub(crate) blocks: Vec<u64>,
    pub(crate) metadata: Vec<Metadata>,
    pub(crate) has_external_metadata: bool,
    pub(crate) volume: VolumeSettings,
    pub(crate) peer: PeerSettings,
    pub(crate) log_scale: LogScale,
    pub(crate) checksums: Option<Checksums>,
    /// True if a client writes to each extent in turn at the end.
    pub(crate) ends_with_sequential_writer: bool,
    pub(crate) has_handlers: bool,
    /// True if an operator attaches and detaches the volume.
    pub(crate) has_attachments: bool,
    /// Whether a reset hits all links of the Primary, and each link that ends is announced as a change of its network path.
    pub(crate) changes_paths: bool,
    /// True if the daemon after a crashed one claims its grant, as for a waiting device.
    pub(crate) claims_after_crash: bool,
    /// True if a pair is converted under its grant.
    pub(crate) converts_in_place: bool,
    /// True if the faults must not end the first promotion.
    pub(crate) keeps_promotion: bool,
    /// How many of 1000 faults are aimed at the holder.
    pub(crate) holder_share: u64,
    pub(crate) has_automatic_timeouts: bool,
    /// The fault that precedes the random ones.
    pub(super) lasting: Option<Lasting>,
    pub(crate) has_automatic_resync: bool,
    pub(crate) fails_without_quorum: bool,
    /// True if a resize leaves out the copies that have no session.
    pub(crate) grows_without_absent_copies: bool,
    /// The longest ordinary disk operation of each host.
    pub(crate) disk_latency: Vec<u64>,
    pub(crate) link_latency: u64,
    pub(crate) site_latency: u64,
    /// The bytes that one direction of a connection holds in transit.
    pub(crate) window: u64,
    /// How often in 1000 the network splits a piece of a stream.
    pub(crate) splits: u64,
    /// True if messages and disk operations are sometimes very slow while faults are injected.
    pub(crate) has_delays: bool,
    /// The longest time by which a manager delays its work, and so batches its inputs.
    pub(crate) look_delay: u64,
    /// The longest time between two bursts of requests.
    pub(crate) gap: u64,
    pub(crate) burst_max: u64,
    /// With any commands, the run begins without a volume, and `set` is unused.
    pub(super) operations: Options,
    /// The faults to choose from.
    pub(crate) faults: Vec<Fault>,
    /// The number of faults at random times, and the number right after a change of state.
    pub(crate) timed_faults: u64,
    pub(crate) triggered_faults: u64,
    /// The faults that occur at fixed times.
    pub(crate) script: Vec<Step>,
    /// How long faults are injected.
    pub(crate) horizon: u64,
    /// The longest duration of a fault.
    pub(crate) duration: u64,
    /// The longest time that a write may take, if the run has only faults that must not delay writes.
    pub(crate) latency_limit: Option<u64>,
    /// True if a block of one copy is corrupted at the end, and verify and repair must find it.
    pub(crate) ends_with_corruption: bool,
    pub(crate) makes_checkpoints: bool,
    /// True if clients write for two generations before the faults begin.
    pub(crate) has_long_start: bool,
}

impl Profile {
    /// Draws one of the other profiles, or any combination of their features.
    pub(crate) fn mixed(seed: u64) -> Self {
        let profile = Self::any(seed);
        let mut rng = Rng::new(seed).fork(27);
        let has_long_start = rng.chance(50) && profile.origin != Origin::Pair && !profile.is_large();
        Self { makes_checkpoints: rng.chance(300), has_long_start, ..profile }
    }

    fn any(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(3);
        if Rng::new(seed).fork(24).chance(50) {
            return super::lasting::any_lasting_fault(seed);
        }
        match Rng::new(seed).fork(44).below(14) {
            0 => return super::restarts::restarting_daemons(seed),
            1 => return super::restarts::failing_primary_disks(seed),
            _ => {}
        }
        match rng.below(11) {
            0..4 => Self::synchronous(seed),
            4 | 5 => Self::changing(seed),
            6 => Self::two_sites(seed),
            7 => Self::diskless(seed),
            8 => Self::two_voters(seed),
            _ => Self::draw(seed, Features { changes: rng.coin(), sites: rng.coin(), diskless: rng.coin() }).varied(),
        }
    }

    /// Two to five synchronous copies.
    pub(crate) fn synchronous(seed: u64) -> Self {
        let profile = Self::draw(seed, Features::default());
        if Rng::new(seed).fork(2).chance(75) { profile.verifying() } else { profile.varied() }
    }

    /// Copies are added, removed and replaced, and volumes grow.
    pub(crate) fn changing(seed: u64) -> Self {
        let profile = Self::draw(seed, Features { changes: true, ..Features::default() });
        if Rng::new(seed).fork(2).chance(100) { profile.only_changes() } else { profile.varied() }
    }

    /// The volume grows while copies are away, and some of those are forced afterwards.
    pub(crate) fn growing(seed: u64) -> Self {
        use Fault::{BreakLink, Exclude, Force, Grow, Kill, Move, PowerLoss};
        let mut rng = Rng::new(seed).fork(2);
        let profile = Self::draw(seed, Features { changes: true, sites: rng.chance(300), diskless: rng.chance(300) });
        Self { grows_without_absent_copies: true, duration: 4 * SECOND, ..profile.seeded() }
            .with_many(&[Grow, Grow, BreakLink, BreakLink, Exclude, Kill, PowerLoss, Move, Force])
    }

    /// One or two asynchronous copies in a second site.
    pub(crate) fn two_sites(seed: u64) -> Self {
        let profile = Self::draw(seed, Features { sites: true, ..Features::default() });
        if Rng::new(seed).fork(2).chance(100) { profile.only_site_link_faults() } else { profile.varied() }
    }

    /// A host without a disk, which a location rule prefers.
    pub(crate) fn diskless(seed: u64) -> Self {
        Self::draw(seed, Features { diskless: true, ..Features::default() }).varied()
    }

    /// A diskless Primary whose links all move to another network path at once, among the other faults.
    pub(crate) fn changing_paths(seed: u64) -> Self {
        let profile = Self::diskless(seed);
        let faults: Vec<Fault> = profile.faults.iter().flat_map(|fault| [*fault, Fault::Reset]).collect();
        Self { changes_paths: true, makes_checkpoints: seed.is_multiple_of(4), ..profile.with_many(&faults) }
    }

    /// Two copies in a cluster of two voters, usually with fence devices or a quorum disk.
    pub(crate) fn two_voters(seed: u64) -> Self {
        let mut profile = Self::draw(seed, Features::default()).varied();
        let mut rng = Rng::new(seed).fork(2);
        profile.set.hosts.retain(|_, host| host.node_id < 2);
        set_minimums(&mut profile.set, profile.has_majority, |_| true);
        profile.faults.push(*rng.pick(NODE_LOSSES));
        let failover = rng.chance(900).then(|| *rng.pick(&[FailoverMethod::Fencing, FailoverMethod::Register]));
        Self { hosts: 2, fences: false, failover, duration: 4 * SECOND, ..profile }
    }

    /// Gives some runs fence devices, and some a volume of several or many extents.
    pub(super) fn varied(mut self) -> Self {
        let mut rng = Rng::new(self.seed).fork(4);
        if rng.chance(100) {
            (self.fences, self.duration) = (true, 3 * SECOND);
            self.faults.push(*rng.pick(NODE_LOSSES));
        }
        match rng.below(100) {
            0..6 => self.large(),
            6..30 => self.with_extents(3),
            _ => self,
        }
    }

    /// Lets clients write to the start of so many extents, and across the first borders between them. Extent 0 stays unused.
    pub(super) fn with_extents(mut self, extents: u64) -> Self {
        let end = extents * EXTENT_BLOCKS + 32;
        let around =
            |extent: u64| extent * EXTENT_BLOCKS - u64::from((2..=4).contains(&extent))..=extent * EXTENT_BLOCKS;
        let added = self.blocks.iter().filter_map(|block| Some(end + block.checked_sub(self.data_bytes / 4096)?));
        self.blocks = (1..=extents).flat_map(around).chain(added).collect();
        Self { data_bytes: end * 4096, ..self }
    }

    /// True if clients use more extents than the activity log has slots.
    pub(super) fn is_large(&self) -> bool {
        self.data_bytes > LARGE_EXTENTS * EXTENT_BLOCKS * 4096
    }

    /// Injects more faults than usual, and only these.
    pub(crate) fn with_many(self, faults: &[Fault]) -> Self {
        Self { timed_faults: 5, triggered_faults: 8, latency_limit: None, ..self.with_faults(faults) }
    }

    /// Like `with_many`, for a list of names such as `Kill,Reset`.
    pub(super) fn with_named_faults(self, names: &str) -> Self {
        let parse = |name: &str| {
            let mut known =
                [COMMON_FAULTS, CHANGES, SITE_FAULTS, &[Fault::Verify, Fault::ReplaceDaemon]].into_iter().flatten();
            *known.find(|fault| format!("{fault:?}") == name).unwrap_or_else(|| panic!("{name:?} is not a fault"))
        };
        self.with_many(&names.split(',').map(parse).collect::<Vec<_>>())
    }

    /// Replaces the faults to choose from.
    pub(crate) fn with_faults(self, faults: &[Fault]) -> Self {
        Self { faults: faults.to_vec(), ..self }
    }

    /// Gives the volume more extents than the activity log has slots, and lets clients write to all of them.
    pub(crate) fn large(mut self) -> Self {
        let mut rng = Rng::new(self.seed).fork(5);
        self.faults.extend([Fault::PowerLoss, Fault::BreakLink]);
        self.volume.discard_granularity = 0;
        self.volume.resync = ResyncSettings { rate_kib: 1 << 20, plan_ahead: 0, min_rate_kib: 0, ..self.volume.resync };
        Self {
            window: 32 << 20,
            splits: 0,
            burst_max: *rng.pick(&[9, 9, 30, 100]),
            gap: SECOND,
            timed_faults: 2,
            triggered_faults: 1,
            ..self.seeded().with_extents(LARGE_EXTENTS)
        }
    }

    /// Starts from disks that were built equal. The catalog does that only for a single volume.
    pub(super) fn seeded(self) -> Self {
        Self { origin: Origin::Seeded, volumes: 1, ..self }
    }

    /// Verifies during the faults, and repairs a corrupted block at the end. The volume is small, because digests are
    /// expensive.
    pub(super) fn verifying(mut self) -> Self {
        self.faults.extend([Fault::Verify; 3]);
        Self { data_bytes: 320 << 10, blocks: (56..68).collect(), ends_with_corruption: true, ..self }
    }

    /// Changes the copies while nothing fails, so that no copy may be dropped unless it leaves.
    pub(crate) fn only_changes(self) -> Self {
        let faults = [Fault::ReplaceCopy, Fault::ReplaceCopy, Fault::AddCopy, Fault::RemoveCopy, Fault::Grow];
        Self { has_delays: false, ..self.seeded().with_faults(&faults) }
    }

    /// Breaks only the links to the asynchronous copies, which must not delay any write.
    fn only_site_link_faults(self) -> Self {
        Self {
            has_delays: false,
            disk_latency: vec![MILLISECOND / 2; self.hosts],
            link_latency: MILLISECOND / 5,
            site_latency: 200 * MILLISECOND,
            latency_limit: Some(100 * MILLISECOND),
            ..self.seeded().with_faults(&[Fault::CutSites])
        }
    }

    /// True if the catalog defines the volume.
    pub(super) fn has_operations(&self) -> bool {
        !self.operations.commands.is_empty()
    }

    /// True if nothing fails in this run.
    pub(super) fn is_fault_free(&self) -> bool {
        self.lasting.is_none()
            && !self.has_delays
            && self.script.is_empty()
            && self.faults.iter().all(|fault| CHANGES.contains(fault))
    }

    pub(crate) fn draw(seed: u64, features: Features) -> Self {
        let rng = &mut Rng::new(seed).fork(1);
        let origin = match rng.below(100) {
            0..12 => Origin::Blank,
            12..24 if features.changes && !features.sites && !features.diskless => Origin::Pair,
            _ => Origin::Seeded,
        };
        let has_majority = rng.coin();
        let set = draw_set(features, origin, has_majority, rng);
        let hosts = (set.hosts.len() + usize::from(features.changes)).clamp(3, NAMES.len());
        let has_external_metadata = !features.changes && rng.chance(150);
        let mut blocks: Vec<u64> = (EXTENT_BLOCKS + 2..).take(*rng.pick(&[6, 14, 28, 28])).collect();
        let data_bytes = (EXTENT_BLOCKS + 32) * 4096;
        blocks.extend(features.changes.then_some(data_bytes / 4096 + 16));
        let link_latency = rng.spread(50 * MICROSECOND, 3 * MILLISECOND);
        Self {
            seed,
            hosts,
            set,
            has_majority,
            fences: false,
            failover: None,
            origin,
            volumes: if origin == Origin::Blank && rng.coin() { 2 } else { 1 },
            data_bytes,
            blocks,
            metadata: (0..hosts).map(|_| draw_metadata(origin, rng)).collect(),
            has_external_metadata,
            volume: draw_volume(has_external_metadata, rng),
            peer: draw_peer(rng),
            log_scale: draw_log_scale(seed),
            ends_with_sequential_writer: false,
            has_automatic_resync: false,
            has_attachments: false,
            changes_paths: false,
            claims_after_crash: Rng::new(seed).fork(42).chance(300),
            converts_in_place: Rng::new(seed).fork(43).coin(),
            keeps_promotion: false,
            holder_share: 250,
            has_handlers: rng.chance(200),
            has_automatic_timeouts: Rng::new(seed).fork(23).coin(),
            lasting: None,
            checksums: None,
            fails_without_quorum: rng.chance(200),
            disk_latency: (0..hosts).map(|_| rng.spread(100 * MICROSECOND, 8 * MILLISECOND)).collect(),
            link_latency,
            site_latency: rng.spread(20 * MILLISECOND, 120 * MILLISECOND),
            window: rng.spread(256 << 10, 4 << 20),
            splits: if rng.chance(100) { 200 } else { 0 },
            has_delays: rng.chance(700),
            look_delay: *rng.pick(&[0, 2, 5, 5, 10, 10, 20, 20]) * MILLISECOND,
            gap: rng.spread(150 * MILLISECOND, 600 * MILLISECOND),
            burst_max: rng.within(2, 5),
            faults: draw_faults(features, rng),
            timed_faults: rng.within(1, 5),
            triggered_faults: rng.within(0, 4),
            script: Vec::new(),
            operations: Options::default(),
            horizon: rng.spread(SECOND / 2, 4 * SECOND),
            duration: rng.spread(200 * MILLISECOND, 3 * SECOND),
            latency_limit: None,
            ends_with_corruption: false,
            makes_checkpoints: false,
            has_long_start: false,
            grows_without_absent_copies: Rng::new(seed).fork(265).coin(),
        }
    }
}

/// Sets each site's minimum from its copies for which `counts` is true: 1 for up to two, else a majority.
pub(super) fn set_minimums(set: &mut CopySet, has_majority: bool, counts: impl Fn(&str) -> bool) {
    let sites: Vec<u8> = set.copies().filter(|(node, _)| counts(node)).map(|(_, host)| host.site).collect();
    let minimum = |site: &u8| {
        let copies = sites.iter().filter(|other| *other == site).count() as u8;
        (*site, if has_majority && copies > 2 { copies / 2 + 1 } else { 1 })
    };
    set.minimums = sites.iter().map(minimum).collect();
}

fn draw_set(features: Features, origin: Origin, has_majority: bool, rng: &mut Rng) -> CopySet {
    let remote = if features.sites { 1 + usize::from(rng.chance(300)) } else { 0 };
    let room = (NAMES.len() - usize::from(features.diskless) - usize::from(features.changes)).min(5) - remote;
    let local = match origin {
        Origin::Pair => 2,
        _ if features.sites || features.diskless || features.changes => *rng.pick(&[2, 2, 2, 3, 3, 3, 3, 4]),
        _ => *rng.pick(&[2, 3, 3, 3, 3, 3, 3, 4, 4, 5]),
    };
    let local = local.min(room);
    let mut set = CopySet::default();
    for (host, name) in NAMES.iter().enumerate().take(local + remote + usize::from(features.diskless)) {
        let entry = CopyHost {
            node_id: host as u8,
            site: u8::from((local..local + remote).contains(&host)),
            is_diskless: host == local + remote,
            ..CopyHost::default()
        };
        set.hosts.insert((*name).to_owned(), entry);
    }
    set_minimums(&mut set, has_majority, |_| true);
    set
}

fn draw_metadata(origin: Origin, rng: &mut Rng) -> Metadata {
    match rng.below(if origin == Origin::Pair { 2 } else { 6 }) {
        0 => Metadata { format: Format::V08, slots: 1 },
        1 => Metadata { format: Format::V09, slots: 1 },
        2 => Metadata { format: Format::V09, slots: 2 },
        _ => Metadata { format: Format::V09, slots: 4 },
    }
}

fn draw_volume(has_external_metadata: bool, rng: &mut Rng) -> VolumeSettings {
    let mut volume = VolumeSettings::with_defaults(VolumeNumber(0));
    if has_external_metadata {
        volume.placement = shimai_metadata::layout::Placement::FlexibleExternal;
    }
    volume.al_extents = LOG_SLOTS;
    volume.on_io_error = *rng.pick(&[OnIoError::Detach, OnIoError::Detach, OnIoError::PassOn]);
    volume.discard_granularity = *rng.pick(&[0, 0, VolumeSettings::AUTOMATIC_DISCARD]);
    volume.resync = match rng.coin() {
        true => ResyncSettings { rate_kib: rng.spread(8000, 200_000) as u32, plan_ahead: 0, ..ResyncSettings::DEFAULT },
        false => ResyncSettings { rate_kib: 20_000, fill_target: 8192, ..ResyncSettings::DEFAULT },
    };
    volume.resync.min_rate_kib = *rng.pick(&[0, 8000]);
    volume
}

fn draw_peer(rng: &mut Rng) -> PeerSettings {
    let milliseconds = Duration::from_millis;
    PeerSettings {
        use_rle: rng.chance(800),
        timeout: milliseconds(rng.within(1500, 3000)),
        ko_count: 2,
        ping_interval: milliseconds(rng.within(1500, 4000)),
        ping_timeout: milliseconds(rng.within(800, 1500)),
        connect_interval: milliseconds(rng.within(500, 1000)),
        epoch_writes_max: *rng.pick(&[4, 2048, 2048]),
        barrier_delay: milliseconds(*rng.pick(&[0, 10, 10])),
        congestion: Congestion { fill_sectors: *rng.pick(&[0, 64, 256]), ..Congestion::DEFAULT },
        ..PeerSettings::with_defaults("", NodeId::new(0).expect("0 is a node id"))
    }
}

fn draw_faults(features: Features, rng: &mut Rng) -> Vec<Fault> {
    let mut faults: Vec<Fault> = (0..rng.within(2, 6)).map(|_| *rng.pick(COMMON_FAULTS)).collect();
    if features.changes {
        faults.extend((0..3).map(|_| *rng.pick(CHANGES)));
    }
    if features.sites {
        faults.extend((0..2).map(|_| *rng.pick(SITE_FAULTS)));
    }
    faults
}
