//! Runs the pacer against a modelled link and disk, in virtual time.

use shimai_model::units::Sector;

use super::*;

/// Times are in microseconds.
const SECOND: u64 = 1_000_000;

/// A link and a target disk. Each serves one request at a time, in order.
#[derive(Clone, Copy, Debug)]
struct Path {
    link_mib: u64,
    round_trip: u64,
    disk_mib: u64,
    flush: u64,
    /// The cost of a write that is not sequential.
    seek: u64,
}

const SSD: Path = Path { link_mib: 1100, round_trip: 200, disk_mib: 400, flush: 1000, seek: 20 };
const NVME: Path = Path { link_mib: 2800, round_trip: 100, disk_mib: 2000, flush: 100, seek: 5 };
const HARD_DISK: Path = Path { disk_mib: 150, flush: 8000, seek: 4000, ..SSD };
const GIGABIT: Path = Path { link_mib: 112, ..SSD };
const DISTANT: Path = Path { round_trip: 50_000, ..GIGABIT };
const FAST_AND_DISTANT: Path = Path { link_mib: 1000, round_trip: 50_000, ..NVME };
const NARROW: Path = Path { link_mib: 2, round_trip: 20_000, ..SSD };
const PATHS: [Path; 7] = [SSD, NVME, HARD_DISK, GIGABIT, DISTANT, FAST_AND_DISTANT, NARROW];

/// Clients that each write and flush, and then pause.
#[derive(Clone, Copy, Debug, Default)]
struct Clients {
    count: usize,
    sectors: u64,
    pause: u64,
}

const COMMITTING: Clients = Clients { count: 1, sectors: 8, pause: 0 };

#[derive(Clone, Copy, Debug)]
enum Event {
    Tick,
    Polled,
    Report(u64),
    Requested(SectorRange),
    Received(SectorRange),
    Written(SectorRange),
    Flushed,
    ClientWrites,
    /// With the time at which the write began.
    ClientWriteReceived(u64),
}

/// What a period of a run has achieved.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    /// The resync's rate as a part of the path's sequential rate.
    share: f64,
    commits: f64,
    longest_commit: u64,
}

struct Model {
    path: Path,
    clients: Clients,
    pacer: Pacer,
    yielding: u32,
    is_scattered: bool,
    /// The ranges before this sector are all zeroes.
    first_data: u64,
    now: u64,
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    link_free_at: u64,
    disk_free_at: u64,
    is_polling: bool,
    cursor: u64,
    written: Vec<SectorRange>,
    flushing: Vec<SectorRange>,
    copied: u64,
    commits: u64,
    longest_commit: u64,
}

impl Model {
    fn without_resync(path: Path, clients: Clients) -> Self {
        let mut model = Self {
            path,
            clients,
            pacer: Pacer::new(Instant::default()),
            yielding: 0,
            is_scattered: false,
            first_data: 0,
            now: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            link_free_at: 0,
            disk_free_at: 0,
            is_polling: false,
            cursor: 0,
            written: Vec::new(),
            flushing: Vec::new(),
            copied: 0,
            commits: 0,
            longest_commit: 0,
        };
        (0..clients.count).for_each(|_| model.schedule(0, Event::ClientWrites));
        model
    }

    fn new(path: Path, clients: Clients) -> Self {
        let mut model = Self::without_resync(path, clients);
        model.schedule(0, Event::Tick);
        model
    }

    fn instant(&self) -> Instant {
        Instant::from_nanos(self.now * 1000)
    }

    fn schedule(&mut self, at: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn send_to_target(&mut self, sectors: u64, event: Event) {
        self.link_free_at = self.link_free_at.max(self.now) + sectors * SECOND / MIB / self.path.link_mib;
        self.schedule(self.link_free_at + self.path.round_trip / 2, event);
    }

    /// Queues a disk operation, and returns when it ends.
    fn use_disk(&mut self, sectors: u64, overhead: u64) -> u64 {
        self.disk_free_at = self.disk_free_at.max(self.now) + overhead + sectors * SECOND / MIB / self.path.disk_mib;
        self.disk_free_at
    }

    fn run(&mut self, seconds: u64) -> Totals {
        let end = self.now + seconds * SECOND;
        let commits = self.commits;
        (self.copied, self.longest_commit) = (0, 0);
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            self.now = at;
            self.handle(event);
        }
        self.now = end;
        let share = self.copied as f64 / (self.path.link_mib.min(self.path.disk_mib) * MIB * seconds) as f64;
        Totals { share, commits: (self.commits - commits) as f64, longest_commit: self.longest_commit }
    }

    fn handle(&mut self, event: Event) {
        let now = self.instant();
        let path = self.path;
        match event {
            Event::Tick => {
                self.schedule(self.now + self.pacer.tick().as_micros() as u64, Event::Tick);
                self.poll();
                self.request();
            }
            Event::Polled => self.send_to_target(0, Event::Report(self.commits)),
            Event::Report(commits) => {
                self.is_polling = false;
                self.pacer.on_load(now, Load { requests: [0, commits, 0, 0, 0, 0], yielding: self.yielding });
                self.request();
            }
            Event::Requested(range) => {
                let sectors = if range.start.0 >= self.first_data { range.sectors } else { 0 };
                self.send_to_target(sectors, Event::Received(range));
            }
            Event::Received(range) => {
                let at = self.use_disk(range.sectors, if range.sectors == BLOCK_SECTORS { path.seek } else { 0 });
                self.schedule(at, Event::Written(range));
            }
            Event::Written(range) => {
                self.written.push(range);
                self.flush();
            }
            Event::Flushed => {
                for range in std::mem::take(&mut self.flushing) {
                    self.copied += range.sectors;
                    let has_data = range.start.0 >= self.first_data;
                    let completion = if has_data { Completion::Transferred } else { Completion::WithoutData };
                    self.pacer.on_completion(now, range, completion);
                }
                self.flush();
                self.request();
            }
            Event::ClientWrites => {
                self.commits += 1;
                self.send_to_target(self.clients.sectors, Event::ClientWriteReceived(self.now));
            }
            Event::ClientWriteReceived(since) => {
                let at = self.use_disk(self.clients.sectors, path.seek + path.flush) + path.round_trip / 2;
                self.longest_commit = self.longest_commit.max(at - since);
                self.schedule(at + self.clients.pause, Event::ClientWrites);
            }
        }
    }

    fn poll(&mut self) {
        if !std::mem::replace(&mut self.is_polling, true) {
            self.schedule(self.now + self.path.round_trip / 2, Event::Polled);
        }
    }

    fn request(&mut self) {
        if self.pacer.is_drained() {
            self.poll();
        }
        while let Some(most) = self.pacer.next_sectors(self.instant()) {
            let sectors = if self.is_scattered { BLOCK_SECTORS } else { most };
            let range = SectorRange { start: Sector(self.cursor), sectors };
            self.cursor += sectors;
            self.pacer.on_request(self.instant(), range, false);
            self.schedule(self.now + self.path.round_trip / 2, Event::Requested(range));
        }
    }

    fn flush(&mut self) {
        if self.flushing.is_empty() && !self.written.is_empty() {
            self.flushing = std::mem::take(&mut self.written);
            let at = self.use_disk(0, self.path.flush);
            self.schedule(at, Event::Flushed);
        }
    }
}

/// Checks the resync's share of each path, and that the clients keep half of their rate.
fn assert_shares(paths: &[Path], clients: Clients, resync_share: f64) {
    let measure = |path: &Path| {
        let alone = Model::without_resync(*path, clients).run(30);
        let beside = Model::new(*path, clients).run(30);
        (beside.share, beside.commits.max(1.0) / alone.commits.max(1.0))
    };
    let shares: Vec<(f64, f64)> = paths.iter().map(measure).collect();
    println!("the shares of the resync and of {clients:?}: {shares:.2?}");
    assert!(shares.iter().all(|(resync, kept)| *resync >= resync_share && *kept >= 0.5));
}

#[test]
fn idle_resync_fills_every_disk_and_link() {
    assert_shares(&PATHS, Clients::default(), 0.8);
}

#[test]
fn committing_client_keeps_half_of_its_rate_and_the_resync_gets_two_fifths() {
    assert_shares(&[SSD, NVME, GIGABIT, DISTANT, FAST_AND_DISTANT, NARROW], COMMITTING, 0.4);
    // Flushes take a part of the resync's half of the time. Fewer flushes would make each commit wait longer.
    assert_shares(&[HARD_DISK], COMMITTING, 0.33);
}

#[test]
fn resync_uses_what_a_light_client_leaves() {
    assert_shares(&[SSD, NVME, GIGABIT], Clients { pause: SECOND / 5, ..COMMITTING }, 0.7);
}

#[test]
fn clients_with_a_deep_queue_do_not_starve_the_resync() {
    let clients = Clients { count: 32, sectors: MIB / 8, pause: 0 };
    assert_shares(&[SSD, NVME, GIGABIT], clients, 0.2);
    // The clients' own queue makes each round trip take a second, so the window opens slowly.
    let mut model = Model::new(HARD_DISK, clients);
    model.run(30);
    let totals = model.run(30);
    assert!(totals.share >= 0.12, "{totals:?}");
}

#[test]
fn commits_stay_short_when_the_bitmap_becomes_scattered() {
    for path in [SSD, HARD_DISK, GIGABIT] {
        let mut model = Model::new(path, COMMITTING);
        let sequential = model.run(10);
        model.is_scattered = true;
        let scattered = model.run(10);
        assert!(sequential.longest_commit.max(scattered.longest_commit) < SECOND / 5, "{sequential:?} {scattered:?}");
    }
}

#[test]
fn window_follows_a_disk_that_becomes_slow_and_recovers() {
    let mut model = Model::new(SSD, COMMITTING);
    model.run(5);
    for path in [Path { disk_mib: 20, ..SSD }, SSD] {
        model.path = path;
        model.run(10);
        let totals = model.run(10);
        assert!(totals.share >= 0.4 && totals.longest_commit < SECOND / 8, "{totals:?}");
    }
}

#[test]
fn replies_without_data_do_not_open_the_window_for_a_narrow_link() {
    let mut model = Model::new(NARROW, COMMITTING);
    model.first_data = u64::MAX;
    model.run(5);
    model.first_data = model.cursor;
    let totals = model.run(10);
    assert!(totals.longest_commit < 2 * SECOND, "{totals:?}");
}

#[test]
fn ceiling_is_reached_and_not_exceeded_and_lets_other_resyncs_run() {
    for kib in [100, 10_240, 204_800] {
        let mut model = Model::new(SSD, Clients::default());
        model.pacer.set_ceiling(kib);
        let part = model.run(23).share * (SSD.disk_mib * 1024) as f64 / f64::from(kib);
        assert!((0.9..=1.01).contains(&part), "{part} of {kib} KiB/s");
        assert!(!model.pacer.competes(model.instant()));
    }
}

#[test]
fn yielding_resyncs_share_a_twentieth_and_speed_up_when_it_is_their_turn() {
    for yielding in [1, 4] {
        let mut model = Model::new(SSD, Clients::default());
        model.yielding = yielding;
        let together = model.run(200).share * f64::from(yielding);
        assert!((0.02..0.06).contains(&together), "{yielding}: {together}");
        model.yielding = 0;
        assert!(model.run(5).share >= 0.8);
    }
}

#[test]
fn resync_whose_disk_hangs_lets_other_resyncs_run() {
    let mut model = Model::new(SSD, Clients::default());
    model.run(1);
    assert!(model.pacer.competes(model.instant()));
    model.disk_free_at = 100 * SECOND;
    model.run(4);
    assert!(!model.pacer.competes(model.instant()));
}

#[test]
fn rest_outlasts_a_disk_that_stays_slow_after_the_run() {
    let mut cycle = Cycle::new(Instant::default());
    let mut commits = 0_u64;
    let mut rested = 0;
    for tick in 1..=1000_u64 {
        rested = if cycle.phase() == Phase::Resting { rested + 1 } else { 0 };
        // The client reaches its full rate of 50 per tick throughout the first rest, and 100 ms into each later one.
        commits += if rested > 2 || rested > 0 && tick < 20 { 50 } else { 1 };
        let load = Load { requests: [0, commits, 0, 0, 0, 0], yielding: 0 };
        cycle.on_load(Instant::from_nanos(tick * 50_000_000), load, Duration::ZERO, true);
    }
    assert!(commits >= 25_000, "{commits}");
}
