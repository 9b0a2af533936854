//! Injects one fault after another into two nodes and an arbiter. After each, the cluster must serve again with all
//! guaranteed data and identical disks. The test only restarts daemons and reattaches disks.
//!
//! Each fault runs once, then at random for `SHIMAI_TORTURE_SECONDS`, in `SHIMAI_TORTURE_CLUSTERS` parallel clusters.
//! `SHIMAI_TORTURE_FAULTS` sets a minimum total number of faults.

use super::alarms::{assert_no_alarm, assert_scrub_finds_nothing, enable_checksums};
use crate::crash_rig::client::Client;
use crate::crash_rig::disk::{Disk, Health};
use crate::crash_rig::env_number;
use crate::crash_rig::faults::{self, FAULTS, Fault};
use crate::faketime;
use crate::harness::clients::fio_verify;
use crate::harness::configuration::RESOURCE;
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use crate::harness::tools::tool;
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::pause;
use crate::store_faults::{StateDirectories, damage_store, exhaust_reserve, wait_for_votes};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(3);

/// fio options for the pass before a fault that would break its connection. `VERIFYING` is for the pass after it.
const WRITING: &[&str] = &["--rw=randwrite", "--do_verify=0", "--end_fsync=1"];
const VERIFYING: &[&str] = &["--rw=read", "--verify_fatal=1"];

/// A fault of a machine, a link or a data disk, or one of a state directory.
#[derive(Clone, Copy, Debug)]
enum AnyFault {
    Rig(Fault),
    StateDirectoryFull,
    StoreDamagedWhileRunning,
    StoreDamagedAtStart,
}

struct CrashRig {
    disks: [Disk; 2],
    directories: StateDirectories,
    lab: Lab,
    /// The verifying client. It has no request in flight while another thread holds the lock.
    client: Arc<Mutex<Client>>,
    rng: Rng,
    sectors_undone: u64,
}

pub(super) fn lock_client(client: &Mutex<Client>) -> MutexGuard<'_, Client> {
    client.lock().expect("the client has not panicked on a violated guarantee")
}

/// The client thread: connects to the serving node, verifies all data, then issues random requests. It exits when the
/// `CrashRig` is dropped.
pub(super) fn run_client(client: &Weak<Mutex<Client>>, sockets: &[PathBuf], mut rng: Rng) {
    for socket in sockets.iter().cycle().take_while(|_| client.strong_count() > 0) {
        pause(3 * PAUSE);
        let Ok(mut nbd) = Nbd::open(socket, RESOURCE) else { continue };
        let mut outcome = client.upgrade().map(|client| lock_client(&client).read_all(&mut nbd));
        while outcome == Some(Ok(())) {
            pause(PAUSE);
            outcome = client.upgrade().map(|client| lock_client(&client).run_operation(&mut nbd, &mut rng));
        }
    }
}

impl CrashRig {
    fn new(seed: u64) -> Self {
        let mut lab = Lab::unstarted();
        enable_checksums(&lab.nodes);
        lab.nodes[..2].iter_mut().for_each(faults::enable_fake_clock);
        let disks = [0, 1].map(|side: usize| Disk::over(&lab.nodes[side].disks[0], 2 * seed + side as u64));
        let directories = StateDirectories::mount(&lab);
        let client = Arc::default();
        let sockets = [0, 1].map(|side: usize| lab.nodes[side].nbd_socket());
        let worker = Arc::downgrade(&client);
        std::thread::spawn(move || run_client(&worker, &sockets, Rng::new(!seed)));
        Self { disks, directories, lab: lab.started(), client, rng: Rng::new(seed), sectors_undone: 0 }
    }

    fn run_fault(&mut self, seed: u64, fault: AnyFault) {
        let sides = if matches!(fault, AnyFault::Rig(_)) { 2 } else { 3 };
        let side = self.rng.below(sides) as usize;
        let primary = self.lab.serving();
        let length = faults::random_duration(&mut self.rng);
        let [victim, server] = [side, primary].map(|side| self.lab.nodes[side].name);
        println!("seed {seed}: {fault:?} for {length:?} on {victim}; {server} serves");
        // fio cannot reconnect. It runs during faults that leave the Primary in place, and otherwise before and after.
        let is_unnoticed =
            matches!(fault, AnyFault::Rig(Fault::Disk(_) | Fault::PowerLoss | Fault::Kill)) && side != primary;
        let uri = self.lab.nodes[primary].nbd_uri(0);
        let dir = self.lab.scratch().to_owned();
        let fio = is_unnoticed.then(|| std::thread::spawn(move || fio_verify(&uri, &dir, 1, 4 << 20, None)));
        let pattern = (!is_unnoticed).then(|| self.rng.below(1 << 32));
        pattern.into_iter().for_each(|pattern| self.fio_pass(pattern, WRITING));
        pause(Duration::from_millis(self.rng.below(400)));
        match fault {
            AnyFault::Rig(fault) => self.inject(fault, side, length),
            AnyFault::StateDirectoryFull => {
                self.directories.fill(side);
                exhaust_reserve(&self.lab, (side + 1) % 3);
                pause(length);
                self.directories.free(side);
            }
            AnyFault::StoreDamagedWhileRunning => damage_store(&mut self.lab, side, false, &mut self.rng),
            AnyFault::StoreDamagedAtStart => damage_store(&mut self.lab, side, true, &mut self.rng),
        }
        faketime::remove_stale_memory();
        self.lab.recover_while(|| lock_client(&self.client).acknowledged);
        wait_for_votes(&mut self.lab, 3);
        fio.into_iter().for_each(|fio| fio.join().expect("fio has read what it wrote"));
        pattern.into_iter().for_each(|pattern| self.fio_pass(pattern, VERIFYING));
        let mut client = lock_client(&self.client);
        self.lab.check_copies();
        // If the volume is about to move, the client's next session does this check.
        let nbd = Nbd::open(&self.lab.nodes[self.lab.serving()].nbd_socket(), RESOURCE);
        let _ = nbd.and_then(|mut nbd| client.read_all(&mut nbd));
        assert_no_alarm(&self.lab.nodes[..2]);
    }

    /// Runs fio over the first MiB on the serving node, and retries if the volume moves.
    fn fio_pass(&self, pattern: u64, task: &[&str]) {
        until("fio finishes", WAIT_TIMEOUT, || {
            let mut fio = tool("fio");
            fio.current_dir(self.lab.scratch())
                .args(["--name=pass", "--ioengine=nbd", "--size=1m", "--bs=32k"])
                .args(task);
            fio.arg(format!("--uri={}", self.lab.nodes[self.lab.serving()].nbd_uri(0)));
            let output = fio
                .args(["--verify=pattern", &format!("--verify_pattern={pattern:#010x}%o")])
                .output()
                .expect("fio runs");
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(!stderr.contains("verify failed"), "fio does not find what it has flushed: {stderr}");
            if output.status.success() { Ok(()) } else { Err(stderr) }
        });
    }

    fn inject(&mut self, fault: Fault, side: usize, length: Duration) {
        match fault {
            Fault::Kill => self.lab.kill(side),
            Fault::Stop => self.lab.set_frozen(side, true),
            Fault::PowerLoss => self.lose_power(&[side]),
            Fault::SitePowerLoss => {
                self.lose_power(&[0, 1]);
                lock_client(&self.client).legal.allow_unflushed_loss();
            }
            Fault::Cut => self.lab.network.unplug(side),
            Fault::OneWayCut => self.lab.network.drop_packets(side, 1 - side),
            Fault::Disk(health) => self.disks[side].set(health),
            Fault::MemoryLimit => faults::limit_memory(&self.lab.nodes[side], "0"),
            Fault::ClockShift => faults::shift_clock(&self.lab.nodes[side], &mut self.rng),
        }
        pause(length);
        match fault {
            Fault::Stop => self.lab.set_frozen(side, false),
            Fault::Disk(_) => self.disks[side].set(Health::Healthy),
            Fault::MemoryLimit => faults::limit_memory(&self.lab.nodes[side], "unlimited"),
            _ => {}
        }
    }

    fn lose_power(&mut self, sides: &[usize]) {
        // Freeze it mid-operation and unplug it, so that peers do not see its sockets close.
        sides.iter().for_each(|side| self.lab.nodes[*side].signal(Signal::SIGSTOP));
        sides.iter().for_each(|side| self.lab.network.unplug(*side));
        for side in sides {
            self.lab.kill(*side);
            self.sectors_undone += self.disks[*side].lose_power();
        }
    }
}

/// `begun` counts the faults of all clusters.
fn torture(seed: u64, length: Duration, fault_count: &AtomicU64) {
    let of_store = [AnyFault::StateDirectoryFull, AnyFault::StoreDamagedWhileRunning, AnyFault::StoreDamagedAtStart];
    let all: Vec<AnyFault> = FAULTS.into_iter().map(AnyFault::Rig).chain(of_store).collect();
    let mut rig = CrashRig::new(seed);
    let mut rng = Rng::new(seed << 32);
    let started = Instant::now();
    wait_for_votes(&mut rig.lab, 3);
    let goal = env_number("SHIMAI_TORTURE_FAULTS", 0);
    let more = std::iter::repeat_with(|| all[rng.below(all.len() as u64) as usize]);
    let more = more.take_while(|_| started.elapsed() < length || fault_count.load(Ordering::Relaxed) < goal);
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for fault in all.iter().copied().chain(more) {
        fault_count.fetch_add(1, Ordering::Relaxed);
        rig.run_fault(seed, fault);
        *counts.entry(format!("{fault:?}")).or_default() += 1;
    }
    assert_scrub_finds_nothing(&rig.lab.nodes[..2], rig.lab.serving());
    let seconds = started.elapsed().as_secs();
    let faults = counts.values().sum::<u64>();
    let writes = lock_client(&rig.client).acknowledged;
    let undone = rig.sectors_undone;
    println!("TOTAL seed {seed}: {seconds} s, {faults} faults {counts:?}, {writes} writes, {undone} sectors undone");
}

#[test]
fn no_guaranteed_data_is_lost_under_random_disk_and_machine_faults() {
    let first = env_number("SHIMAI_CLUSTER_SEED", 1);
    let length = env_number("SHIMAI_TORTURE_SECONDS", 0);
    let fault_count = &AtomicU64::new(0);
    std::thread::scope(|scope| {
        for seed in first..first + env_number("SHIMAI_TORTURE_CLUSTERS", 1) {
            let thread = std::thread::Builder::new().name(format!("torture-{seed}"));
            thread
                .spawn_scoped(scope, move || torture(seed, Duration::from_secs(length), fault_count))
                .expect("a thread can be spawned");
        }
    });
}
