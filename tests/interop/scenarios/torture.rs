//! The cluster torture's faults on a mixed pair of shimai and kernel DRBD. Both disks lose unflushed data.
//!
//! The same verifying client uses whichever node is Primary; `qemu-nbd` exports the kernel's device without the page
//! cache. There is no manager, so the test promotes the survivor, restarts dead nodes and reattaches failed disks, and
//! nothing else.
//!
//! The first three faults run once, then random ones for `SHIMAI_TORTURE_SECONDS`.

use crate::harness::clients::fio_verify;
use crate::harness::configuration::RESOURCE;
use crate::harness::load::Dice;
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::seed;
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::pair::{DEVICE, KERNEL_BRAVO, Lab, Pair, Side, options};
use crate::rack::client::Client;
use crate::rack::disk::{Disk, Health};
use crate::rack::faults::{self, FAULTS, Fault};
use crate::rack::{faketime, pause, variable};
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
const REST: Duration = Duration::from_millis(3);
/// The number of acknowledged writes that shows that the volume is served.
const PROOF: u64 = 30;

/// The client thread on one connection. It verifies all data first, and stops at the first error.
struct Session {
    thread: JoinHandle<(Client, Result<(), String>)>,
    stream: UnixStream,
    /// The process that relays the stream to the VM.
    relay: Option<Child>,
    shall_stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Session {
    fn start(stream: UnixStream, relay: Option<Child>, mut client: Client, mut dice: Dice) -> Self {
        let (shall_stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stop, count, before) = (shall_stop.clone(), acknowledged.clone(), client.acknowledged);
        let own = stream.try_clone().expect("a descriptor can be copied");
        let thread = std::thread::spawn(move || {
            let outcome = Nbd::over(own, RESOURCE).and_then(|mut nbd| {
                client.read_all(&mut nbd)?;
                while !stop.load(Ordering::Relaxed) {
                    client.work(&mut nbd, &mut dice)?;
                    count.store(client.acknowledged - before, Ordering::Relaxed);
                    pause(REST);
                }
                Ok(())
            });
            (client, outcome)
        });
        Self { thread, stream, relay, shall_stop, acknowledged }
    }

    /// Waits until `PROOF` more writes are acknowledged, or the client has stopped.
    fn wait_for_proof(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + PROOF;
        until("writes are answered", LONG, || match self.acknowledged.load(Ordering::Relaxed) {
            count if count >= goal || self.thread.is_finished() => Ok(()),
            count => Err(format!("{count} of {goal}")),
        });
    }

    /// Stops the client once its requests have completed, without flushing.
    fn stop(self) -> (Client, Result<(), String>) {
        self.shall_stop.store(true, Ordering::Relaxed);
        let ended = self.thread.join().expect("the client has found no promise broken");
        if let Some(mut relay) = self.relay {
            // The relay has already exited if its server has.
            let _ = relay.kill();
            relay.wait().expect("it is our child");
        }
        ended
    }

    /// Closes the connection and stops the client, ignoring any further replies.
    fn hang_up(self) -> Client {
        // The other end may have closed it first.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.stop().0
    }
}

struct Rack<'a> {
    /// shimai's disk. The kernel's belongs to the lab.
    disk: Disk,
    pair: Pair<'a>,
    primary: Side,
    /// The running session, which owns the client until it stops.
    session: Option<Session>,
    client: Client,
    dice: Dice,
    sectors_undone: u64,
}

impl<'a> Rack<'a> {
    fn new(lab: &'a mut Lab, primary: Side, seed: u64) -> Self {
        let mut pair = Pair::on_the_volatile_disk(lab, &options());
        pair.create_md();
        let disk = Disk::over(&pair.file(Side::Ours), seed);
        faults::give_calendar(&mut pair.ours);
        pair.start();
        pair.serve(primary);
        let (client, dice) = (Client::default(), Dice::new(seed));
        let rack = Self { disk, pair, primary, session: None, client, dice, sectors_undone: 0 };
        rack.export();
        rack
    }

    fn disk(&self, side: Side) -> &Disk {
        match side {
            Side::Ours => &self.disk,
            Side::Kernels => self.pair.lab.volatile_disk(),
        }
    }

    fn draw_side(&mut self) -> Side {
        [Side::Ours, Side::Kernels][self.dice.below(2) as usize]
    }

    fn promote(&mut self, side: Side) {
        self.pair.promote(side);
        self.primary = side;
        self.export();
    }

    fn export(&self) {
        if self.primary == Side::Kernels {
            let how = format!("--fork --persistent --shared=4 --cache=none --format=raw --port={NBD_PORT}");
            self.pair.kernel().sh(&format!("qemu-nbd {how} --export-name={RESOURCE} {DEVICE}"));
        }
    }

    fn connect(&self) -> (UnixStream, Option<Child>) {
        if self.primary == Side::Ours {
            return (UnixStream::connect(self.pair.ours.nbd_socket()).expect("the daemon listens"), None);
        }
        let (near, far) = UnixStream::pair().expect("there are sockets");
        let mut relay = inside(self.pair.lab.namespace(), "env");
        relay.arg(find("busybox")).args(["nc", KERNEL_BRAVO, NBD_PORT]);
        relay.stdin(OwnedFd::from(far.try_clone().expect("a descriptor can be copied"))).stdout(OwnedFd::from(far));
        (near, Some(relay.spawn().expect("busybox can be run")))
    }

    fn begin_work(&mut self) {
        let ((stream, relay), dice) = (self.connect(), Dice::new(self.dice.below(u64::MAX)));
        self.session.insert(Session::start(stream, relay, std::mem::take(&mut self.client), dice)).wait_for_proof();
    }

    fn end_work(&mut self) -> Result<(), String> {
        let session = self.session.take().expect("the client works");
        session.wait_for_proof();
        let outcome;
        (self.client, outcome) = session.stop();
        outcome
    }

    fn suffer(&mut self, fault: Fault) {
        // The kernel has no daemon to limit or shift. Kernel DRBD also keeps using a disk after a failed flush, despite
        // the lost data.
        let is_ours_alone = matches!(fault, Fault::MemoryLimit | Fault::ClockShift | Fault::Disk(Health::FailsFlush));
        let side = if is_ours_alone { Side::Ours } else { self.draw_side() };
        let length = faults::draw_length(&mut self.dice);
        println!("{fault:?} for {length:?} on {side}; {} serves", self.primary);
        self.begin_work();
        let is_hit = side == self.primary || fault == Fault::SitePowerLoss;
        let is_deadly = matches!(fault, Fault::Kill | Fault::PowerLoss | Fault::SitePowerLoss | Fault::MemoryLimit);
        let (uri, folder) = (self.pair.ours.nbd_uri(0), self.pair.folder().to_owned());
        let fio = (self.primary == Side::Ours && !(is_hit && is_deadly))
            .then(|| std::thread::spawn(move || fio_verify(&uri, &folder, 1, 4 << 20, None)));
        pause(Duration::from_millis(self.dice.below(400)));
        self.strike(fault, side, length);
        self.recover();
        fio.into_iter().for_each(|fio| fio.join().expect("fio has read what it wrote"));
        if let Err(error) = self.end_work() {
            // The kernel fails a flush if its own disk is dead, although the peer's is good.
            assert!(is_hit && side == Side::Kernels && matches!(fault, Fault::Disk(_)), "the client was told: {error}");
            self.begin_work();
            self.end_work().expect("all is well again");
        }
        self.pair.assert_identical();
        self.client.judge_disk(&self.pair.file(Side::Ours));
    }

    fn strike(&mut self, fault: Fault, side: Side, length: Duration) {
        match fault {
            Fault::Kill | Fault::PowerLoss => self.die(&[side], fault == Fault::PowerLoss),
            Fault::SitePowerLoss => {
                self.die(&[Side::Ours, Side::Kernels], true);
                self.client.promises.excuse_unflushed();
            }
            Fault::Stop => self.pair.signal(side, Signal::SIGSTOP),
            Fault::Cut => [side, side.other()].into_iter().for_each(|side| self.pair.lose_packets_of(side)),
            Fault::OneWayCut => self.pair.lose_packets_of(side),
            Fault::Disk(health) => self.disk(side).set(health),
            Fault::MemoryLimit => faults::limit_memory(&self.pair.ours, "0"),
            Fault::ClockShift => faults::shift_calendar(&self.pair.ours, &mut self.dice),
        }
        pause(length);
        match fault {
            Fault::Stop => self.pair.signal(side, Signal::SIGCONT),
            Fault::Disk(_) => self.disk(side).set(Health::Well),
            Fault::MemoryLimit => {
                faults::limit_memory(&self.pair.ours, "unlimited");
                if self.pair.ours.try_status().is_err() {
                    self.die(&[Side::Ours], false);
                }
            }
            _ => {}
        }
    }

    /// Crashes `sides` mid-operation. If only the Primary crashes, its peer takes over.
    fn die(&mut self, sides: &[Side], loses_power: bool) {
        sides.iter().for_each(|side| self.pair.signal(*side, Signal::SIGSTOP));
        // The peer must not see a dead machine's sockets close.
        if loses_power || sides.contains(&Side::Kernels) {
            sides.iter().for_each(|side| self.pair.lose_packets_of(*side));
        }
        if sides.contains(&self.primary) {
            self.client = self.session.take().expect("the client works").hang_up();
        }
        for &side in sides {
            match side {
                Side::Ours => self.pair.ours.kill9(),
                Side::Kernels => self.make_the_kernel_forget(),
            }
            if loses_power {
                self.sectors_undone += self.disk(side).lose_power();
            }
        }
        faketime::sweep();
        if sides == [self.primary] {
            self.pair.wait_parted(self.primary.other());
            self.promote(self.primary.other());
            self.begin_work();
        }
    }

    /// Simulates a kernel crash without a 30 s reboot, by taking the resource down while it can reach neither its disk
    /// nor its peer.
    fn make_the_kernel_forget(&self) {
        self.disk(Side::Kernels).set(Health::Dead);
        self.pair.signal(Side::Kernels, Signal::SIGCONT);
        until("the kernel has forgotten the resource", LONG, || {
            let ran = self.pair.kernel().try_sh("killall -q -9 qemu-nbd; drbdsetup down data && dmesg -c > /dev/null");
            if ran.exit == 0 { Ok(()) } else { Err(ran.out) }
        });
        self.disk(Side::Kernels).set(Health::Well);
    }

    fn recover(&mut self) {
        self.pair.heal();
        if self.pair.ours.try_status().is_err() {
            self.pair.ours.start();
            self.pair.ours.up();
        }
        until("both copies are current", LONG, || {
            let (ours, theirs) = (self.pair.our_state(), self.pair.kernel_state());
            // A refused command is retried in the next poll.
            if theirs.connection == "Unconfigured" {
                self.pair.kernel().try_sh("drbdadm up data");
            } else if theirs.disks.starts_with("Diskless") {
                self.pair.kernel().try_sh("drbdadm attach data");
            } else if ours.contains(" Diskless/") {
                self.pair.ours.shimai(&["attach", RESOURCE]);
            }
            let is_current = ours.ends_with(" UpToDate/UpToDate") && theirs.disks == "UpToDate/UpToDate";
            if is_current { Ok(()) } else { Err(format!("alpha {ours}; bravo {}", theirs.text)) }
        });
        if self.session.is_none() {
            self.pair.wait_in_sync();
            let side = self.draw_side();
            self.promote(side);
            self.begin_work();
        }
    }
}

impl Drop for Rack<'_> {
    fn drop(&mut self) {
        // After a panic the VM is discarded anyway, and may not respond.
        if !std::thread::panicking() {
            self.pair.kernel().try_sh("killall -q -9 qemu-nbd; while pidof qemu-nbd; do sleep 1; done");
        }
    }
}

/// Runs the torture with `actor` as the first Primary, for half of the configured time.
pub(crate) fn torture(lab: &mut Lab, actor: Side) {
    let seed = seed(900) + u64::from(actor == Side::Ours);
    let length = Duration::from_secs(variable("SHIMAI_TORTURE_SECONDS", 0)) / 2;
    let mut rack = Rack::new(lab, actor, seed);
    let faults = faults::inflict(&FAULTS[..3], seed, length, |fault| rack.suffer(fault));
    println!(
        "TOTAL seed {seed}: {faults}, {} writes, {} sectors undone",
        rack.client.acknowledged, rack.sectors_undone
    );
}
