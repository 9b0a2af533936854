//! The parameters that a seed generates for a simulation run: sizes, speeds, settings and fault rates. Each class of
//! fault is enabled at random and has its own rate, so that seeds differ in kind and not only in detail.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_metadata::layout::{Format, Layout, Placement, Striping};
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_replica::digests::{Digests, NamedHash};
use shimai_replica::handler::Handler;
use shimai_replica::settings::{
    Congestion, Fencing, OnCongestion, OnIoError, PeerSettings, ReadBalancing, ResyncSettings, Settings, VolumeSettings,
};
use shimai_wire::auth::Hash;
use shimai_wire::framing::Features;
use shimai_wire::packet::{AfterSplitBrain, ReplicationProtocol};

use crate::activity_log::{LogScale, draw_log_scale};
use crate::checksums::Checksums;
use crate::network::LinkParameters;
use crate::rng::{Rng, mix};

pub(crate) const MICROSECOND: u64 = 1_000;
pub(crate) const MILLISECOND: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1_000_000_000;

pub(crate) const HOST_NAMES: [&str; 6] = ["alice", "bob", "carol", "dave", "erin", "frank"];

/// The largest volume size for which faults that cause a full resync are enabled.
const FULL_SYNC_MEBIBYTES_MAX: u64 = 6;
/// The first seed of the range of high-fault runs: see [`Profile::make_high_fault`].
pub(crate) const FIRST_HIGH_FAULT: u64 = 1_000_000_000_000_000;
/// The first seed of the range with two Primaries: see [`Profile::allow_two_primaries`].
pub(crate) const FIRST_WITH_TWO_PRIMARIES: u64 = 2 * FIRST_HIGH_FAULT;
/// The first seed of the range with frequent, automatically resolved split brains: see
/// [`Profile::favor_split_brains`].
pub(crate) const FIRST_WITH_SPLIT_BRAINS: u64 = 3 * FIRST_HIGH_FAULT;
/// The first seed of the range in which clients and the operator act in any state: see [`Profile::act_in_any_state`].
pub(crate) const FIRST_ANY_STATE: u64 = 4 * FIRST_HIGH_FAULT;
/// The first seed of the range that uses shimai's own protocol extensions.
pub(crate) const FIRST_WITH_EXTENSIONS: u64 = 5 * FIRST_HIGH_FAULT;

/// The protocols to pick from, weighted toward C, which gives the most guarantees.
const PROTOCOLS: [ReplicationProtocol; 8] = {
    use ReplicationProtocol::{A, B, C};
    [C, C, C, C, C, C, B, A]
};

/// A class of injected faults or operator actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A host loses power.
    PowerLoss,
    /// Both hosts lose power.
    SitePowerLoss,
    /// The process dies, and its host keeps running.
    Kill,
    /// The network is blocked in one or both directions.
    Partition,
    /// Connections die; each side notices at its own time.
    Cut,
    /// One of the two sockets of a connection dies.
    OneSocket,
    /// A connection dies and one side notices very late.
    HalfOpen,
    /// A connection stalls for a while.
    Stall,
    /// A disk stalls for a while.
    DiskStall,
    /// Single operations on one disk fail.
    DiskError,
    /// Sectors of one disk cannot be read.
    BadSector,
    /// One disk dies.
    DiskDeath,
    /// The operator performs a switchover.
    Switch,
    /// The operator disconnects.
    Disconnect,
    /// The operator detaches.
    Detach,
    /// The operator invalidates one side.
    Invalidate,
    /// The operator pauses the resync.
    PauseSync,
    /// The operator promotes any node, even if the other may have newer data.
    Reckless,
    /// The process is paused for a while.
    Pause,
    /// One disk fails all writes for a while.
    DiskFull,
    /// A bit on a disk flips.
    BitRot,
    /// A write lands in the wrong place, and the disk reports success.
    Misdirected,
    /// A host gets new disks.
    Replace,
    /// A host's disks are restored from an old image.
    Restore,
    /// The operator runs `primary --force`, in any state.
    Force,
    /// The operator runs a command that must not lose data, in any state.
    Meddle,
}

impl Fault {
    /// The faults that fail individual operations, after which the disk may stay attached.
    pub(crate) const DISK_ERRORS: [Self; 3] = [Self::DiskError, Self::BadSector, Self::DiskFull];

    /// The faults that can be enabled in any profile.
    const ALWAYS_ALLOWED: [Self; 18] = [
        Self::PowerLoss,
        Self::SitePowerLoss,
        Self::Kill,
        Self::Partition,
        Self::Cut,
        Self::OneSocket,
        Self::HalfOpen,
        Self::Stall,
        Self::DiskStall,
        Self::DiskError,
        Self::BadSector,
        Self::DiskDeath,
        Self::Switch,
        Self::Disconnect,
        Self::Detach,
        Self::Invalidate,
        Self::PauseSync,
        Self::Reckless,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }
}

/// The applications' workload. `read`, `flush`, `fua` and `trim` are probabilities per 1000.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) in_flight_max: usize,
    /// Mean time between bursts.
    pub(crate) gap: u64,
    pub(crate) burst_max: u64,
    pub(crate) sectors_max: u64,
    /// Places (first sectors) around which writes happen.
    pub(crate) hot: Vec<u64>,
    /// The probability per 1000 of taking the next entry of `hot` in order, which quickly touches more extents than the
    /// activity log holds.
    pub(crate) sweep: u64,
    pub(crate) read: u64,
    pub(crate) flush: u64,
    pub(crate) fua: u64,
    pub(crate) trim: u64,
}

/// The latency distribution of a disk.
#[derive(Clone, Debug)]
pub(crate) struct DiskLatency {
    pub(crate) latency_min: u64,
    pub(crate) latency_max: u64,
    /// The probability per 1000 that an operation takes up to 100 times as long.
    pub(crate) tail: u64,
}

/// Metadata on devices of their own (`meta-disk` with a path), one for each volume.
#[derive(Clone, Debug)]
pub(crate) struct ExternalMetadata {
    pub(crate) device_bytes: u64,
    pub(crate) disks: [DiskLatency; 2],
}

/// The parameters of one simulation run.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) seed: u64,
    pub(crate) format: Format,
    pub(crate) device_bytes: Vec<u64>,
    /// A node whose disk (of the only volume) is new and has another size. Its metadata must be external.
    pub(crate) different_disk: Option<(usize, u64)>,
    /// True if the pair starts in sync, and false if it starts with blank disks.
    pub(crate) starts_in_sync: bool,
    /// True if each Primary has a local block device that outlives its daemon.
    pub(crate) has_devices: bool,
    pub(crate) protocol: ReplicationProtocol,
    /// End of the phase with faults.
    pub(crate) horizon: u64,
    pub(crate) load: Load,
    pub(crate) disks: [DiskLatency; 2],
    pub(crate) wire: LinkParameters,
    /// Rate of each node's clock in thousandths.
    pub(crate) clock_rate: [u64; 2],
    /// Mean time between two faults of the class.
    pub(crate) faults: BTreeMap<Fault, u64>,
    /// The probability per 1000 that a fault immediately follows a node's state change (a triggered fault).
    pub(crate) trigger_per_mille: u64,
    /// The maximum number of triggered faults. A limit is needed because each one changes states and can trigger the
    /// next.
    pub(crate) triggered_faults_max: u64,
    pub(crate) down_max: u64,
    /// The external metadata devices, or `None` for internal metadata.
    pub(crate) external: Option<ExternalMetadata>,
    /// The second node's resync controller settings, if they differ from the first's.
    pub(crate) second_resync: Option<ResyncSettings>,
    /// A mask of the protocol features that the nodes offer.
    pub(crate) features: u32,
    /// The handlers configured on both nodes.
    pub(crate) handlers: BTreeMap<Handler, String>,
    /// The exit code of `fence-peer`, regardless of the real state. All other handlers exit with 0.
    pub(crate) fence_exit: Option<u8>,
    /// The fixed run time of each handler, or `None` for a random one.
    pub(crate) handler_time: Option<u64>,
    /// The interval between verifies, if any.
    pub(crate) verifies: Option<u64>,
    /// The interval at which the disks grow and the operator resizes the volume, if any.
    pub(crate) grows: Option<u64>,
    /// The interval between graceful shutdowns of a node, if any.
    pub(crate) downs: Option<u64>,
    /// True if application requests pass through the NBD state machines.
    pub(crate) uses_nbd: bool,
    /// The operator wants two Primaries.
    pub(crate) promotes_both: bool,
    /// The operator often connects with `--discard-my-data`, whatever the node has.
    pub(crate) discards_blindly: bool,
    /// Whether resizes, client disconnects and invalidations happen in any state. See [`Self::act_in_any_state`].
    pub(crate) acts_in_any_state: bool,
    pub(crate) makes_checkpoints: bool,
    pub(crate) log_scale: LogScale,
    /// While faults happen, the operator repairs only by following `why`.
    pub(crate) follows_advice: bool,
    /// Disk faults hit either node, not always the same one.
    pub(crate) both_disks_fail: bool,
    /// A cluster manager starts and promotes the machines.
    pub(crate) is_managed: bool,
    pub(crate) has_automatic_resync: bool,
    pub(crate) checksums: Option<Checksums>,
    pub(crate) peer: PeerSettings,
    pub(crate) volume: VolumeSettings,
}

impl Profile {
    /// Generates the profile of `seed`. Every even seed is a high-fault run.
    pub(crate) fn from_seed(seed: u64) -> Self {
        let is_high_fault = seed.is_multiple_of(2) || (FIRST_HIGH_FAULT..FIRST_WITH_TWO_PRIMARIES).contains(&seed);
        let mut profile = Self::of_kind(seed, is_high_fault);
        match seed {
            FIRST_WITH_EXTENSIONS.. => profile.enable_extensions(),
            FIRST_ANY_STATE.. => profile.act_in_any_state(),
            FIRST_WITH_SPLIT_BRAINS.. => profile.favor_split_brains(),
            FIRST_WITH_TWO_PRIMARIES.. => profile.allow_two_primaries(),
            _ => {}
        }
        let rng = &mut Rng::new(mix(seed ^ 0x57a1_e000));
        (profile.follows_advice, profile.both_disks_fail) = (rng.chance(300), rng.chance(400));
        profile.draw_barriers();
        profile.has_automatic_resync = crate::automatic_resync::is_drawn(seed);
        profile.log_scale = draw_log_scale(seed);
        profile
    }

    /// Gives half of the runs a `barrier-delay`, and with it unordered writes in protocol C. In a fifth of the runs with
    /// a delay the nodes do not offer those. Some runs flush often, so that epochs share a flush,
    /// and some reach the memory limit of an epoch.
    fn draw_barriers(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0xba22_1e25));
        if rng.coin() {
            self.peer.barrier_delay = Duration::from_millis(rng.spread(1, 100));
        }
        if self.peer.barrier_delay.is_zero() {
            return;
        }
        if rng.chance(200) {
            self.features &= !Features::UNORDERED_WRITES.0;
        }
        if rng.chance(200) && self.load.sweep == 0 && self.load.sectors_max > 16 {
            self.peer.buffers_max = 32;
        }
        if rng.chance(400) {
            let load = &mut self.load;
            (load.flush, load.burst_max, load.in_flight_max) = (300, load.burst_max.max(8), load.in_flight_max.max(8));
        }
    }

    /// True if the Primary sends unordered writes.
    pub(crate) fn has_unordered_writes(&self) -> bool {
        let is_offered = Features(self.features).contains(Features::UNORDERED_WRITES);
        is_offered && !self.is_asynchronous() && !self.peer.barrier_delay.is_zero()
    }

    /// Enables shimai's extensions on a profile of any kind: delayed barriers, and possibly resync compression and
    /// checkpoints.
    fn enable_extensions(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0x0be7_00d0));
        match rng.below(8) {
            0 => self.act_in_any_state(),
            1 => self.favor_split_brains(),
            2 => self.allow_two_primaries(),
            _ => {}
        }
        self.features = u32::MAX;
        self.peer.barrier_delay = Duration::from_millis(rng.spread(1, 100));
        self.peer.compresses_resync = self.device_bytes[0] < 2 << 20 && rng.chance(200);
        // Checkpoints cannot track changes that bypass the node.
        self.makes_checkpoints =
            ![Fault::BitRot, Fault::Misdirected, Fault::Restore].iter().any(|it| self.has(*it)) && rng.coin();
    }

    /// Makes volumes grow often, with applications writing to the new space immediately. Applications also disconnect
    /// with requests in flight and reconnect, and the operator invalidates a copy in any state.
    fn act_in_any_state(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0x7e57_1e55));
        (self.acts_in_any_state, self.uses_nbd) = (true, true);
        if self.device_bytes[0] >> 20 <= FULL_SYNC_MEBIBYTES_MAX {
            self.draw_some(0x7e57_1e56, &[(Fault::Invalidate, 600)]);
            if self.external.is_none() && rng.coin() {
                self.faults.retain(|fault, _| ![Fault::Replace, Fault::Restore, Fault::Force].contains(fault));
                self.grows = Some(rng.spread(self.horizon / 10, self.horizon / 2));
            }
        }
    }

    /// Makes disconnects and promotions frequent, with split-brain policies that never change data under applications.
    /// In half of the runs, the operator also uses `--discard-my-data` without checking for a split brain.
    fn favor_split_brains(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0x5b11_7b2a));
        for fault in [Fault::Reckless, Fault::Disconnect, Fault::Switch] {
            self.faults.insert(fault, rng.spread(self.horizon / 20, self.horizon / 3));
        }
        let keywords: [&[&str]; 3] = [
            &[
                "disconnect",
                "discard-younger-primary",
                "discard-older-primary",
                "discard-zero-changes",
                "discard-least-changes",
            ],
            &["disconnect", "consensus", "discard-secondary", "call-pri-lost-after-sb"],
            &["disconnect", "call-pri-lost-after-sb"],
        ];
        self.peer.after_split_brain =
            keywords.map(|all| AfterSplitBrain::from_keyword(rng.pick::<&str>(all)).expect("a policy"));
        self.peer.always_ask = rng.coin();
        self.discards_blindly = rng.coin();
    }

    /// True if a split-brain policy may discard acknowledged writes.
    pub(crate) fn may_discard_changes(&self) -> bool {
        let [none, one, _] = self.peer.after_split_brain;
        let keeps_changes = matches!(none, AfterSplitBrain::Disconnect | AfterSplitBrain::DiscardZeroChanges);
        one == AfterSplitBrain::DiscardSecondary || !keeps_changes
    }

    /// The operator promotes the second node whenever both are connected, and applications write the same few places on both.
    fn allow_two_primaries(&mut self) {
        self.protocol = ReplicationProtocol::C;
        self.peer.allow_two_primaries = true;
        self.peer.version_max = self.peer.version_max.max(100);
        self.peer.congestion = Congestion::DEFAULT;
        self.promotes_both = true;
        if self.load.sweep == 0 {
            self.load.hot.truncate(3);
        }
    }

    /// Generates an ordinary profile, never a high-fault one.
    pub(crate) fn draw(seed: u64) -> Self {
        Self::of_kind(seed, false)
    }

    fn of_kind(seed: u64, is_high_fault: bool) -> Self {
        let mut rng = Rng::new(mix(seed));
        let rng = &mut rng;
        let large = rng.chance(30);
        let volumes = if !large && rng.chance(150) { 2 } else { 1 };
        let starts_in_sync = large || rng.chance(750);
        let mebibytes = if large {
            rng.within(320, 480)
        } else if starts_in_sync {
            // Full resyncs dominate the run time, and small ones find the same bugs.
            rng.spread(1, 40)
        } else {
            rng.spread(1, 5)
        };
        let device_bytes: Vec<u64> = (0..volumes).map(|_| (mebibytes << 20) + rng.below(8) * 512).collect();
        let format = if rng.coin() { Format::V08 } else { Format::V09 };
        let usable = layout(format, device_bytes[0]).usable_sectors;
        let horizon = rng.spread(2 * SECOND, if large { 8 * SECOND } else { 24 * SECOND });
        let faults = draw_faults(horizon, mebibytes > FULL_SYNC_MEBIBYTES_MAX, rng);
        let mut profile = Self {
            seed,
            format,
            device_bytes: device_bytes.clone(),
            different_disk: None,
            starts_in_sync,
            protocol: *rng.pick(&PROTOCOLS),
            horizon,
            load: draw_load(usable, large, horizon, rng),
            disks: [draw_disk(rng), draw_disk(rng)],
            wire: draw_wire(device_bytes[0], rng),
            clock_rate: [rng.within(900, 1100), rng.within(900, 1100)],
            faults,
            trigger_per_mille: if rng.coin() { rng.spread(5, 100) } else { 0 },
            triggered_faults_max: 8,
            down_max: rng.spread(10 * MILLISECOND, 8 * SECOND),
            external: None,
            second_resync: None,
            features: u32::MAX,
            handlers: BTreeMap::new(),
            fence_exit: Some(7),
            handler_time: None,
            verifies: None,
            grows: None,
            downs: None,
            uses_nbd: false,
            promotes_both: false,
            discards_blindly: false,
            acts_in_any_state: false,
            makes_checkpoints: false,
            log_scale: None,
            follows_advice: false,
            both_disks_fail: false,
            is_managed: false,
            has_automatic_resync: false,
            has_devices: false,
            checksums: None,
            peer: draw_peer(volumes > 1, rng),
            volume: draw_volume(large, rng),
        };
        if is_high_fault {
            profile.make_high_fault();
        }
        profile.draw_extra_parameters();
        profile
    }

    /// Makes this a high-fault run: many faults in quick succession, with little data and load so that the time goes
    /// into fault handling.
    fn make_high_fault(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0x0570_4300));
        self.device_bytes.iter_mut().for_each(|bytes| *bytes = (256 << 10) + rng.below(8) * 512);
        self.load = draw_load(self.layout(0).usable_sectors, false, self.horizon, rng);
        self.load.gap = rng.spread(self.horizon / 30, self.horizon / 3);
        (self.load.burst_max, self.load.sectors_max) = (rng.within(1, 3), rng.spread(1, 16));
        self.trigger_per_mille = rng.spread(50, 300);
        self.triggered_faults_max = 32;
        self.down_max = rng.spread(10 * MILLISECOND, SECOND);
        let chance = rng.within(150, 500);
        self.faults.clear();
        self.draw_some(0x0570_4301, &Fault::ALWAYS_ALLOWED.map(|fault| (fault, chance)));
    }

    /// Draws further parameters from separate random streams, so that adding one does not change the rest of a seed's
    /// profile.
    fn draw_extra_parameters(&mut self) {
        self.draw_some(0x0f01_1000, &[(Fault::Pause, 400), (Fault::DiskFull, 150), (Fault::Meddle, 300)]);
        self.wire.segment_max = *Rng::new(mix(self.seed ^ 0x5e63_e270)).pick(&[0, 1500, 9000, 9000]);
        self.uses_nbd = mix(self.seed ^ 0x0bd0_0000).is_multiple_of(4);
        let rng = &mut Rng::new(mix(self.seed ^ 0x00ad_d171_0115));
        if rng.chance(150) {
            let device_bytes = rng.within(17, 60) * 4096;
            self.external = Some(ExternalMetadata { device_bytes, disks: [draw_disk(rng), draw_disk(rng)] });
            self.volume.placement = Placement::FlexibleExternal;
            // The volume may now end in a partial block.
            self.load.hot.push(self.layout(0).usable_sectors - 1);
        }
        self.second_resync = rng.chance(200).then(|| draw_resync_settings(rng));
        if rng.chance(150) {
            self.features = rng.below(16) as u32;
        }
        // A verify costs about ten events per block, so run it rarely and only on small volumes.
        let is_small = self.device_bytes.iter().sum::<u64>() <= 16 << 20;
        let every = (is_small && rng.chance(150)).then(|| rng.spread(3 * SECOND, 10 * SECOND));
        // A verify marks unreadable blocks, and nothing clears them while the disk stays attached.
        let keeps_bad_disks = self.volume.on_io_error == OnIoError::PassOn && self.has_disk_errors();
        // With other protocol versions, a verify cannot be stopped before the run ends.
        let ends_early = self.peer.version_max >= 97 && self.peer.version_max != 100;
        self.verifies = every.filter(|_| ends_early && !keeps_bad_disks);
        if self.verifies.is_some() {
            self.peer.verify_alg = "crc32c".into();
        }
        self.draw_fencing();
        self.draw_congestion();
        self.draw_balance();
        if self.load.sweep > 0 {
            self.resync_in_bulk();
        }
        let rng = &mut Rng::new(mix(self.seed ^ 0x9055_1e00));
        let is_small = self.device_bytes.iter().sum::<u64>() <= 64 << 20;
        let may_grow = is_small && self.external.is_none();
        self.grows = (may_grow && rng.chance(150)).then(|| rng.spread(SECOND, 10 * SECOND));
        let rng = &mut Rng::new(mix(self.seed ^ 0xd09e_0000));
        self.downs = rng.chance(150).then(|| rng.spread(SECOND, 10 * SECOND));
        if ends_early {
            self.draw_some(0xdeca_7000, &[(Fault::BitRot, 100), (Fault::Misdirected, 100)]);
        }
        if self.has(Fault::BitRot) || self.has(Fault::Misdirected) {
            self.peer.verify_alg = "crc32c".into();
        }
        // Each of these can cause a full resync, and creates metadata for the disk's original size.
        if self.device_bytes[0] >> 20 <= FULL_SYNC_MEBIBYTES_MAX && self.grows.is_none() {
            self.draw_some(0x5a9e_d15c, &[(Fault::Replace, 200), (Fault::Restore, 200), (Fault::Force, 150)]);
        }
    }

    /// Makes resyncs use large requests. After a crash, a large volume resyncs hundreds of MiB, which in small pieces
    /// takes as long as a hundred other runs.
    fn resync_in_bulk(&mut self) {
        (self.peer.digests.csums, self.peer.digests.integrity, self.second_resync) = (None, None, None);
        (self.wire.window, self.wire.piece_max) = (self.wire.window.max(2 << 20), 1 << 20);
        self.volume.discard_granularity = 0;
        self.volume.resync.fill_target = 0;
        self.peer.buffers_max = 8000;
    }

    /// Enables each of `faults` with its probability per 1000, using the random stream `stream`.
    fn draw_some(&mut self, stream: u64, faults: &[(Fault, u64)]) {
        let rng = &mut Rng::new(mix(self.seed ^ stream));
        for &(fault, chance) in faults {
            let gap = rng.spread(self.horizon / 12, self.horizon * 2);
            self.faults.extend(rng.chance(chance).then_some((fault, gap)));
        }
    }

    /// Draws the read-balancing policy, the resync discard granularity and `csums-after-crash-only`.
    fn draw_balance(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0xba1a_9ce0));
        if rng.chance(250) {
            let policies = [
                ReadBalancing::PreferRemote,
                ReadBalancing::RoundRobin,
                ReadBalancing::LeastPending,
                ReadBalancing::Striping(6),
            ];
            self.volume.read_balancing = *rng.pick(&policies);
        }
        if rng.chance(300) {
            // A resync sends one request per granule, so avoid small granules on larger volumes.
            let least = if self.device_bytes[0] >> 20 <= 1 { 0 } else { 2 };
            self.volume.discard_granularity = *rng.pick(&[8192, 10 << 10, 64 << 10, 1 << 20][least..]);
        }
        self.peer.csums_after_crash_only = rng.coin();
    }

    /// Enables `pull-ahead` with low thresholds in most protocol A runs.
    fn draw_congestion(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0xc09e_5710));
        if self.protocol != ReplicationProtocol::A || !rng.chance(700) {
            return;
        }
        self.peer.congestion = Congestion {
            policy: OnCongestion::PullAhead,
            fill_sectors: rng.spread(1, 2048),
            extents: *rng.pick(&[3, 67, 1237]),
        };
    }

    /// Draws a fencing policy and handlers. The handlers' results ignore the real state, as in a cluster without fence
    /// devices.
    fn draw_fencing(&mut self) {
        let rng = &mut Rng::new(mix(self.seed ^ 0xfe4c_e000));
        if !rng.chance(300) {
            return;
        }
        let policies = [Fencing::DontCare, Fencing::ResourceOnly, Fencing::ResourceAndStonith];
        self.peer.fencing = *rng.pick(if self.protocol == ReplicationProtocol::A { &policies[..2] } else { &policies });
        self.fence_exit = *rng.pick(&[Some(4), Some(5), Some(7)]);
        for handler in
            ["fence-peer", "unfence-peer", "before-resync-target", "before-resync-source", "after-resync-target"]
        {
            if let Some(handler) =
                Handler::from_name(handler).filter(|handler| *handler == Handler::FencePeer || rng.coin())
            {
                self.handlers.insert(handler, handler.name().into());
            }
        }
    }

    /// Returns a profile without faults or load, for scripted scenarios.
    pub(crate) fn idle(seed: u64, mebibytes: u64, starts_in_sync: bool) -> Self {
        let mut profile = Self::draw(seed);
        profile.device_bytes = vec![mebibytes << 20];
        profile.starts_in_sync = starts_in_sync;
        profile.faults.clear();
        profile.trigger_per_mille = 0;
        profile.handlers.clear();
        profile.peer.fencing = Fencing::DontCare;
        profile.peer.congestion = Congestion::DEFAULT;
        profile.verifies = None;
        profile.grows = None;
        profile.downs = None;
        profile.uses_nbd = false;
        profile.load.gap = 0;
        profile.horizon = u64::MAX / 4;
        profile.wire.window = profile.wire.window.max(1 << 16);
        profile
    }

    /// Returns a fault-free profile with fast nodes, long timeouts and typical settings. The seed affects only minor
    /// choices.
    pub(crate) fn plain(seed: u64, mebibytes: u64) -> Self {
        let mut profile = Self::idle(seed, mebibytes, true);
        let latency = || DiskLatency { latency_min: 100 * MICROSECOND, latency_max: 300 * MICROSECOND, tail: 0 };
        profile.format = if seed.is_multiple_of(2) { Format::V08 } else { Format::V09 };
        profile.protocol = ReplicationProtocol::C;
        profile.features = u32::MAX;
        profile.external = None;
        profile.second_resync = None;
        profile.disks = [latency(), latency()];
        profile.wire = LinkParameters {
            sent_event_delay: MICROSECOND,
            latency_min: 50 * MICROSECOND,
            latency_max: 100 * MICROSECOND,
            bandwidth: 500_000,
            window: 4 << 20,
            piece_max: 256 << 10,
            segment_max: 0,
        };
        profile.clock_rate = [1000; 2];
        profile.volume = VolumeSettings {
            placement: Placement::Internal,
            al_extents: 1237,
            on_io_error: OnIoError::Detach,
            read_balancing: ReadBalancing::PreferLocal,
            discard_granularity: 0,
            resync: ResyncSettings { rate_kib: 100_000, plan_ahead: 0, min_rate_kib: 0, ..profile.volume.resync },
            ..profile.volume
        };
        profile.peer = PeerSettings {
            version_max: 101,
            digests: Digests::default(),
            csums_after_crash_only: false,
            timeout: Duration::from_secs(6),
            ko_count: 7,
            ping_interval: Duration::from_secs(20),
            ping_timeout: Duration::from_secs(10),
            connect_interval: Duration::from_millis(500),
            epoch_writes_max: 2048,
            barrier_delay: Duration::ZERO,
            compresses_resync: false,
            buffers_max: 2048,
            ..profile.peer
        };
        profile
    }

    /// Sets a node's resync controller settings.
    pub(crate) fn set_resync_settings(&mut self, node: usize, resync_settings: ResyncSettings) {
        if node == 0 {
            self.volume.resync = resync_settings;
        } else {
            self.second_resync = Some(resync_settings);
        }
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains_key(&fault)
    }

    pub(crate) fn has_disk_errors(&self) -> bool {
        Fault::DISK_ERRORS.iter().any(|&fault| self.has(fault))
    }

    /// Returns the layout of the largest volume that fits on both nodes' disks.
    pub(crate) fn layout(&self, volume: usize) -> Layout {
        let [first, second] = [0, 1].map(|node| self.own_layout(node, volume));
        let layout = if second.usable_sectors < first.usable_sectors { second } else { first };
        let data_sectors = self.checksums.map(|it| it.data_bytes(layout.usable_sectors * 512) / 512);
        Layout { usable_sectors: data_sectors.unwrap_or(layout.usable_sectors), ..layout }
    }

    /// Returns the layout that a node's disk would have on its own.
    pub(crate) fn own_layout(&self, node: usize, volume: usize) -> Layout {
        let data_bytes = self.data_bytes(node, volume);
        match &self.external {
            None => layout(self.format, data_bytes),
            Some(external) => {
                let place = Placement::FlexibleExternal;
                let striping = Striping::default();
                let layout = Layout::compute(self.format, place, external.device_bytes, 1, striping)
                    .expect("the metadata device is large enough");
                Layout { usable_sectors: layout.usable_sectors.min(data_bytes / 512), ..layout }
            }
        }
    }

    /// Size of a node's device for a volume's data.
    pub(crate) fn data_bytes(&self, node: usize, volume: usize) -> u64 {
        self.different_disk.filter(|(odd, _)| *odd == node).map_or(self.device_bytes[volume], |(_, bytes)| bytes)
    }

    /// Size of the device that holds a volume's metadata.
    pub(crate) fn metadata_bytes(&self, volume: usize) -> u64 {
        self.external.as_ref().map_or(self.device_bytes[volume], |external| external.device_bytes)
    }

    /// The number of the device that holds a volume's metadata; the devices of the data come first.
    pub(crate) fn metadata_device(&self, volume: usize) -> usize {
        if self.external.is_some() { self.device_bytes.len() + volume } else { volume }
    }

    /// Returns the latency distribution of one of a node's devices.
    pub(crate) fn latency(&self, node: usize, device: usize) -> &DiskLatency {
        match &self.external {
            Some(external) if device >= self.device_bytes.len() => &external.disks[node],
            _ => &self.disks[node],
        }
    }

    /// Returns a node's replica settings. `incarnation` is the incarnation of its process.
    pub(crate) fn settings(&self, node: usize, incarnation: u32) -> Settings {
        let mut seed = [0; 32];
        for (index, chunk) in seed.chunks_mut(8).enumerate() {
            let number = mix(self.seed ^ mix((node as u64) << 40 | u64::from(incarnation) << 8 | index as u64));
            chunk.copy_from_slice(&number.to_be_bytes());
        }
        let other = 1 - node;
        let resync = self.second_resync.filter(|_| node == 1).unwrap_or(self.volume.resync);
        let volumes = (0..self.device_bytes.len())
            .map(|volume| VolumeSettings {
                number: VolumeNumber(volume as u16),
                minor: volume as u32,
                device_name: format!("/dev/shimai{volume}"),
                backing_device: Some(format!("/dev/disk{volume}")),
                resync,
                ..self.volume.clone()
            })
            .collect();
        Settings {
            name: "data".into(),
            node_name: name(node).into(),
            node_id: NodeId::new(node as u8).expect("0 or 1"),
            volumes,
            peers: vec![PeerSettings {
                name: name(other).into(),
                node_id: NodeId::new(other as u8).expect("0 or 1"),
                address_is_lower: node == 0,
                protocol: self.protocol,
                ..self.peer.clone()
            }],
            suspend_without_data: self.seed.is_multiple_of(3),
            is_managed: self.is_managed,
            handlers: self.handlers.clone(),
            seed,
        }
    }

    /// True if writes are acknowledged before the peer has stored them (protocols A and B).
    pub(crate) fn is_asynchronous(&self) -> bool {
        self.protocol != ReplicationProtocol::C
    }

    /// Whether a flush makes anything stable at all.
    pub(crate) fn flushes(&self) -> bool {
        self.volume.disk_flushes
    }
}

/// The name of the simulated node with this index.
pub(crate) fn name(node: usize) -> &'static str {
    HOST_NAMES[node]
}

fn layout(format: Format, bytes: u64) -> Layout {
    Layout::compute(format, Placement::Internal, bytes, 1, Striping::default()).expect("the device is large enough")
}

fn draw_faults(horizon: u64, is_large: bool, rng: &mut Rng) -> BTreeMap<Fault, u64> {
    let mut faults = BTreeMap::new();
    for fault in Fault::ALWAYS_ALLOWED {
        let gap = rng.spread(horizon / 12, horizon * 2);
        let rare = matches!(fault, Fault::DiskError | Fault::BadSector | Fault::DiskDeath | Fault::Reckless);
        let on = if rare { rng.chance(250) } else { rng.coin() };
        // A full resync of a large device takes the time of many other seeds.
        if on && !(is_large && fault == Fault::Invalidate) {
            faults.insert(fault, gap);
        }
    }
    faults
}

fn draw_load(usable: u64, large: bool, horizon: u64, rng: &mut Rng) -> Load {
    let places = if large { 100 } else { rng.within(1, 12) };
    let extent = 8192;
    let extents = usable / extent;
    let mut hot: Vec<u64> = (0..places)
        .map(|place| {
            let within = rng.below(4) * 8 + rng.below(8);
            let at = if large { place % extents.max(1) } else { rng.below(extents + 1) };
            (at * extent + within).min(usable - 1)
        })
        .collect();
    if rng.chance(300) {
        hot.push(usable - 1);
    }
    Load {
        in_flight_max: rng.spread(1, 64) as usize,
        gap: if large {
            rng.spread(4 * MILLISECOND, 30 * MILLISECOND)
        } else {
            rng.spread(horizon / 120, horizon / 10)
        },
        burst_max: rng.spread(1, 16),
        sectors_max: if large { 8 } else { *rng.pick(&[1, 8, 8, 16, 32, 128]) },
        hot,
        sweep: if large { 900 } else { 0 },
        read: rng.below(400),
        flush: rng.below(150),
        fua: rng.below(200),
        trim: if rng.coin() { rng.below(100) } else { 0 },
    }
}

fn draw_disk(rng: &mut Rng) -> DiskLatency {
    let latency_min = rng.spread(20 * MICROSECOND, 2 * MILLISECOND);
    DiskLatency { latency_min, latency_max: latency_min * rng.within(1, 8), tail: rng.below(40) }
}

fn draw_wire(device_bytes: u64, rng: &mut Rng) -> LinkParameters {
    let latency_min = rng.spread(30 * MICROSECOND, 5 * MILLISECOND);
    LinkParameters {
        latency_min,
        latency_max: latency_min * rng.within(1, 5),
        bandwidth: rng.spread(20_000, 1_000_000),
        window: rng.spread(32 << 10, 4 << 20),
        // Every run splits some pieces. More splits within a payload cost much and find little.
        piece_max: if rng.chance(100) { rng.spread(1 << 10, 256 << 10).max(device_bytes / 500) } else { 1 << 20 },
        segment_max: 0,
        sent_event_delay: rng.spread(latency_min / 16, latency_min * 4),
    }
}

fn draw_peer(several_volumes: bool, rng: &mut Rng) -> PeerSettings {
    PeerSettings {
        // Older versions know one volume; before 95 both ends of an empty resync finish by
        // themselves, and before 91 an interrupted resync may end in a refusal.
        version_max: if several_volumes { 101 } else { *rng.pick(&[101, 101, 101, 101, 100, 96, 95, 95]) },
        digests: Digests {
            authentication: Hash::from_name("sha1").filter(|_| rng.chance(200)).map(|it| (it, b"secret".to_vec())),
            integrity: NamedHash::from_name("crc32c").filter(|_| rng.chance(150)),
            csums: NamedHash::from_name("crc32c").filter(|_| rng.chance(150)),
        },
        use_rle: rng.coin(),
        timeout: Duration::from_nanos(rng.spread(500 * MILLISECOND, 3 * SECOND)),
        ko_count: rng.within(2, 7) as u32,
        ping_interval: Duration::from_nanos(rng.spread(500 * MILLISECOND, 5 * SECOND)),
        ping_timeout: Duration::from_nanos(rng.spread(150 * MILLISECOND, 500 * MILLISECOND)),
        connect_interval: Duration::from_nanos(rng.spread(500 * MILLISECOND, 3 * SECOND)),
        epoch_writes_max: *rng.pick(&[2048, 2048, 20, 3]),
        barrier_delay: Duration::ZERO,
        compresses_resync: false,
        buffers_max: *rng.pick(&[2048, 8000, 256]),
        ..PeerSettings::with_defaults("", NodeId::new(0).expect("0 is a node id"))
    }
}

fn draw_volume(large: bool, rng: &mut Rng) -> VolumeSettings {
    VolumeSettings {
        al_extents: if large { 67 } else { *rng.pick(&[67, 257, 1237]) },
        on_io_error: if rng.chance(300) { OnIoError::PassOn } else { OnIoError::Detach },
        resync: draw_resync_settings(rng),
        ..VolumeSettings::with_defaults(VolumeNumber(0))
    }
}

pub(crate) fn draw_resync_settings(rng: &mut Rng) -> ResyncSettings {
    ResyncSettings {
        rate_kib: rng.spread(10_000, 250_000) as u32,
        plan_ahead: if rng.coin() { 20 } else { 0 },
        delay_target: 10,
        fill_target: if rng.coin() { 100 } else { 0 },
        max_rate_kib: rng.spread(50_000, 400_000) as u32,
        min_rate_kib: if rng.coin() { 250 } else { 0 },
    }
}
