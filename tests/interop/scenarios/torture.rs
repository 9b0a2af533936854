//! The cluster torture's faults on a mixed pair of shimai and kernel DRBD. Both disks lose unflushed data.
//!
//! The same verifying client uses whichever node is Primary; `qemu-nbd` exports the kernel's device without the page
//! cache. There is no manager, so the test promotes the survivor, restarts dead nodes and reattaches failed disks, and
//! nothing else.
//!
//! The first three faults run once, then random ones for `SHIMAI_TORTURE_SECONDS`.

use crate::crash_rig::client::Client;
use crate::crash_rig::disk::{Disk, Health};
use crate::crash_rig::faults::{self, FAULTS, Fault};
use crate::crash_rig::{env_number, faketime, pause};
use crate::harness::clients::fio_verify;
use crate::harness::configuration::RESOURCE;
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::seed;
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::pair::{DEVICE, KERNEL_BRAVO, Lab, Pair, Side, options};
use nix::sys::signal::Signal;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const NBD_PORT: &str = "10809";
const PAUSE: Duration = Duration::from_millis(3);
/// The number of acknowledged writes that shows that the volume is served.
const PROGRESS_WRITES: u64 = 30;

/// The client thread on one connection. It verifies all data first, and stops at the first error.
struct Session {
    thread: JoinHandle<(Client, Result<(), String>)>,
    stream: UnixStream,
    /// The process that relays the stream to the VM.
    relay: Option<Child>,
    should_stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Session {
    fn start(stream: UnixStream, relay: Option<Child>, mut client: Client, mut rng: Rng) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let stop = should_stop.clone();
        let count = acknowledged.clone();
        let before = client.acknowledged;
        let own = stream.try_clone().expect("a descriptor can be copied");
        let thread = std::thread::spawn(move || {
            let outcome = Nbd::over(own, RESOURCE).and_then(|mut nbd| {
                client.read_all(&mut nbd)?;
                while !stop.load(Ordering::Relaxed) {
                    client.run_operation(&mut nbd, &mut rng)?;
                    count.store(client.acknowledged - before, Ordering::Relaxed);
                    pause(PAUSE);
                }
                Ok(())
            });
            (client, outcome)
        });
        Self { thread, stream, relay, should_stop, acknowledged }
    }

    /// Waits until `PROGRESS_WRITES` more writes are acknowledged, or the client has stopped.
    fn wait_for_progress(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + PROGRESS_WRITES;
        until("writes are answered", LONG, || match self.acknowledged.load(Ordering::Relaxed) {
            count if count >= goal || self.thread.is_finished() => Ok(()),
            count => Err(format!("{count} of {goal}")),
        });
    }

    /// Stops the client once its requests have completed, without flushing.
    fn stop(self) -> (Client, Result<(), String>) {
        self.should_stop.store(true, Ordering::Relaxed);
        let ended = self.thread.join().expect("the client has not panicked on a violated guarantee");
        if let Some(mut relay) = self.relay {
            // The relay has already exited if its server has.
            let _ = relay.kill();
            relay.wait().expect("it is our child");
        }
        ended
    }

    /// Closes the connection and stops the client, ignoring any further replies.
    fn disconnect(self) -> Client {
        // The other end may have closed it first.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.stop().0
    }
}

struct CrashRig<'a> {
    /// shimai's disk. The kernel's belongs to the lab.
    disk: Disk,
    pair: Pair<'a>,
    primary: Side,
    /// The running session, which owns the client until it stops.
    session: Option<Session>,
    client: Client,
    rng: Rng,
    sectors_undone: u64,
}

impl<'a> CrashRig<'a> {
    fn new(lab: &'a mut Lab, primary: Side, seed: u64) -> Self {
        let mut pair = Pair::on_the_volatile_disk(lab, &options());
        pair.create_md();
        let disk = Disk::over(&pair.file(Side::Shimai), seed);
        faults::enable_fake_clock(&mut pair.shimai);
        pair.start();
        pair.serve(primary);
        let client = Client::default();
        let rng = Rng::new(seed);
        let rig = Self { disk, pair, primary, session: None, client, rng, sectors_undone: 0 };
        rig.export();
        rig
    }

    fn disk(&self, side: Side) -> &Disk {
        match side {
            Side::Shimai => &self.disk,
            Side::Kernel => self.pair.lab.volatile_disk(),
        }
    }

    fn random_side(&mut self) -> Side {
        [Side::Shimai, Side::Kernel][self.rng.below(2) as usize]
    }

    fn promote(&mut self, side: Side) {
        self.pair.promote(side);
        self.primary = side;
        self.export();
    }

    fn export(&self) {
        if self.primary == Side::Kernel {
            let how = format!("--fork --persistent --shared=4 --cache=none --format=raw --port={NBD_PORT}");
            self.pair.kernel().sh(&format!("qemu-nbd {how} --export-name={RESOURCE} {DEVICE}"));
        }
    }

    fn connect(&self) -> (UnixStream, Option<Child>) {
        if self.primary == Side::Shimai {
            return (UnixStream::connect(self.pair.shimai.nbd_socket()).expect("the daemon listens"), None);
        }
        let (near, far) = UnixStream::pair().expect("a socket pair can be created");
        let mut relay = inside(self.pair.lab.namespace(), "env");
        relay.arg(find("busybox")).args(["nc", KERNEL_BRAVO, NBD_PORT]);
        relay.stdin(OwnedFd::from(far.try_clone().expect("a descriptor can be copied"))).stdout(OwnedFd::from(far));
        (near, Some(relay.spawn().expect("busybox can be run")))
    }

    fn start_load(&mut self) {
        let (stream, relay) = self.connect();
        let rng = Rng::new(self.rng.below(u64::MAX));
        self.session.insert(Session::start(stream, relay, std::mem::take(&mut self.client), rng)).wait_for_progress();
    }

    fn stop_load(&mut self) -> Result<(), String> {
        let session = self.session.take().expect("the client works");
        session.wait_for_progress();
        let outcome;
        (self.client, outcome) = session.stop();
        outcome
    }

    fn run_fault(&mut self, fault: Fault) {
        // The kernel has no daemon to limit or shift. Kernel DRBD also keeps using a disk after a failed flush, despite
        // the lost data.
        let is_ours_alone = matches!(fault, Fault::MemoryLimit | Fault::ClockShift | Fault::Disk(Health::FailsFlush));
        let side = if is_ours_alone { Side::Shimai } else { self.random_side() };
        let length = faults::random_duration(&mut self.rng);
        println!("{fault:?} for {length:?} on {side}; {} serves", self.primary);
        self.start_load();
        let is_hit = side == self.primary || fault == Fault::SitePowerLoss;
        let is_fatal = matches!(fault, Fault::Kill | Fault::PowerLoss | Fault::SitePowerLoss | Fault::MemoryLimit);
        let uri = self.pair.shimai.nbd_uri(0);
        let dir = self.pair.dir().to_owned();
        let fio = (self.primary == Side::Shimai && !(is_hit && is_fatal))
            .then(|| std::thread::spawn(move || fio_verify(&uri, &dir, 1, 4 << 20, None)));
        pause(Duration::from_millis(self.rng.below(400)));
        self.inject(fault, side, length);
        self.recover();
        fio.into_iter().for_each(|fio| fio.join().expect("fio has read what it wrote"));
        if let Err(error) = self.stop_load() {
            // The kernel fails a flush if its own disk is dead, although the peer's is good.
            assert!(
                is_hit && side == Side::Kernel && matches!(fault, Fault::Disk(_)),
                "the client got an error: {error}"
            );
            self.start_load();
            self.stop_load().expect("the load runs without errors again");
        }
        self.pair.assert_identical();
        self.client.check_disk(&self.pair.file(Side::Shimai));
    }

    fn inject(&mut self, fault: Fault, side: Side, length: Duration) {
        match fault {
            Fault::Kill | Fault::PowerLoss => self.crash(&[side], fault == Fault::PowerLoss),
            Fault::SitePowerLoss => {
                self.crash(&[Side::Shimai, Side::Kernel], true);
                self.client.legal.allow_unflushed_loss();
            }
            Fault::Stop => self.pair.signal(side, Signal::SIGSTOP),
            Fault::Cut => [side, side.other()].into_iter().for_each(|side| self.pair.drop_packets_from(side)),
            Fault::OneWayCut => self.pair.drop_packets_from(side),
            Fault::Disk(health) => self.disk(side).set(health),
            Fault::MemoryLimit => faults::limit_memory(&self.pair.shimai, "0"),
            Fault::ClockShift => faults::shift_clock(&self.pair.shimai, &mut self.rng),
        }
        pause(length);
        match fault {
            Fault::Stop => self.pair.signal(side, Signal::SIGCONT),
            Fault::Disk(_) => self.disk(side).set(Health::Healthy),
            Fault::MemoryLimit => {
                faults::limit_memory(&self.pair.shimai, "unlimited");
                if self.pair.shimai.try_status().is_err() {
                    self.crash(&[Side::Shimai], false);
                }
            }
            _ => {}
        }
    }

    /// Crashes `sides` mid-operation. If only the Primary crashes, its peer takes over.
    fn crash(&mut self, sides: &[Side], loses_power: bool) {
        sides.iter().for_each(|side| self.pair.signal(*side, Signal::SIGSTOP));
        // The peer must not see a dead machine's sockets close.
        if loses_power || sides.contains(&Side::Kernel) {
            sides.iter().for_each(|side| self.pair.drop_packets_from(*side));
        }
        if sides.contains(&self.primary) {
            self.client = self.session.take().expect("the client works").disconnect();
        }
        for &side in sides {
            match side {
                Side::Shimai => self.pair.shimai.kill9(),
                Side::Kernel => self.simulate_kernel_crash(),
            }
            if loses_power {
                self.sectors_undone += self.disk(side).lose_power();
            }
        }
        faketime::remove_stale_memory();
        if sides == [self.primary] {
            self.pair.wait_disconnected(self.primary.other());
            self.promote(self.primary.other());
            self.start_load();
        }
    }

    /// Simulates a kernel crash without a 30 s reboot, by taking the resource down while it can reach neither its disk
    /// nor its peer.
    fn simulate_kernel_crash(&self) {
        self.disk(Side::Kernel).set(Health::Dead);
        self.pair.signal(Side::Kernel, Signal::SIGCONT);
        until("the kernel has forgotten the resource", LONG, || {
            let result =
                self.pair.kernel().try_sh("killall -q -9 qemu-nbd; drbdsetup down data && dmesg -c > /dev/null");
            if result.exit == 0 { Ok(()) } else { Err(result.out) }
        });
        self.disk(Side::Kernel).set(Health::Healthy);
    }

    fn recover(&mut self) {
        self.pair.heal();
        if self.pair.shimai.try_status().is_err() {
            self.pair.shimai.start();
            self.pair.shimai.up();
        }
        until("both copies are current", LONG, || {
            let ours = self.pair.shimai_state();
            let theirs = self.pair.kernel_state();
            // A refused command is retried in the next poll.
            if theirs.connection == "Unconfigured" {
                self.pair.kernel().try_sh("drbdadm up data");
            } else if theirs.disks.starts_with("Diskless") {
                self.pair.kernel().try_sh("drbdadm attach data");
            } else if ours.contains(" Diskless/") {
                self.pair.shimai.shimai(&["attach", RESOURCE]);
            }
            let is_current = ours.ends_with(" UpToDate/UpToDate") && theirs.disks == "UpToDate/UpToDate";
            if is_current { Ok(()) } else { Err(format!("alpha {ours}; bravo {}", theirs.text)) }
        });
        if self.session.is_none() {
            self.pair.wait_in_sync();
            let side = self.random_side();
            self.promote(side);
            self.start_load();
        }
    }
}

impl Drop for CrashRig<'_> {
    fn drop(&mut self) {
        // After a panic the VM is discarded anyway, and may not respond.
        if !std::thread::panicking() {
            self.pair.kernel().try_sh("killall -q -9 qemu-nbd; while pidof qemu-nbd; do sleep 1; done");
        }
    }
}

/// Runs the torture with `actor` as the first Primary, for half of the configured time.
pub(crate) fn torture(lab: &mut Lab, actor: Side) {
    let seed = seed(900) + u64::from(actor == Side::Shimai);
    let length = Duration::from_secs(env_number("SHIMAI_TORTURE_SECONDS", 0)) / 2;
    let mut rig = CrashRig::new(lab, actor, seed);
    let faults = faults::inject_faults(&FAULTS[..3], seed, length, |fault| rig.run_fault(fault));
    println!("TOTAL seed {seed}: {faults}, {} writes, {} sectors undone", rig.client.acknowledged, rig.sectors_undone);
}
