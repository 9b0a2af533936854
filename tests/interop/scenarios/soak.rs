//! A soak test with random role changes, link cuts, daemon kills, detaches and power losses, under continuous writes
//! and often during a resync. After each round both disks are compared with a record of the acknowledged writes.

use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Ledger, Load, Rng};
use crate::harness::seed;
use crate::harness::wait::{LONG, until};
use crate::pair::{DEVICE, Lab, Pair, Side, bytes, options};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// The size of the area for the sequential writes between events.
const BYTES: u64 = 52 * MIB;
/// The blocks of the continuous background load. They follow `BYTES`, and with the metadata fill the 64 MiB.
const BUSY_BLOCKS: std::ops::Range<u64> = BYTES / BLOCK..BYTES / BLOCK + 1900;
/// The number of background writes prepared for the kernel per round.
const PREPARED_WRITES: usize = 500;

/// The event of one round.
#[derive(Clone, Copy, Debug)]
enum Operation {
    /// The link is cut and restored.
    Cut,
    Disconnect,
    Switch,
    /// The Secondary crashes and restarts.
    SecondaryDies,
    /// The Primary crashes, and the peer is promoted.
    PrimaryDies,
    SecondaryDetaches,
    PrimaryDetaches,
    Invalidate,
    /// The Secondary crashes during a full resync. `TargetIsCutOff` cuts the link instead.
    TargetDies,
    TargetIsCutOff,
    /// The Primary crashes during a full resync, when it has the only good copy.
    SourceDies,
    /// Both nodes crash, and either is promoted afterwards.
    BothDie,
}

const OPERATIONS: &[Operation] = &[
    Operation::Cut,
    Operation::Disconnect,
    Operation::Switch,
    Operation::SecondaryDies,
    Operation::PrimaryDies,
    Operation::SecondaryDetaches,
    Operation::PrimaryDetaches,
    Operation::Invalidate,
    Operation::TargetDies,
    Operation::TargetIsCutOff,
    Operation::SourceDies,
    Operation::BothDie,
];

/// The background load on the Primary.
enum BackgroundLoad {
    Shimai(Load),
    /// The kernel's load: the block and number of each write, in order.
    Kernel(Vec<(u64, u64)>),
}

struct Soak<'a> {
    pair: Pair<'a>,
    work: Option<BackgroundLoad>,
    /// The ledger of `BUSY_BLOCKS`.
    ledger: Ledger,
    primary: Side,
    rng: Rng,
    /// The expected contents of the first `BYTES` of the volume.
    shadow: Vec<u8>,
    written: u64,
}

impl Soak<'_> {
    fn write(&mut self) {
        for _ in 0..=self.rng.below(4) {
            let sectors = 1 + self.rng.below(128);
            let offset = self.rng.below(BYTES / 512 - sectors) * 512;
            self.written += 1;
            let bytes = bytes(self.written, (sectors * 512) as usize);
            self.pair.write(self.primary, offset, &bytes);
            self.shadow[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
    }

    fn start_load(&mut self) {
        let mut ledger = std::mem::take(&mut self.ledger);
        let seed = self.rng.below(u64::MAX);
        if self.primary == Side::Shimai {
            let blocks = BUSY_BLOCKS.step_by(7).collect();
            let load = Load::start(&self.pair.shimai.nbd_socket(), "data", blocks, seed, ledger);
            load.wait_for(20);
            self.work = Some(BackgroundLoad::Shimai(load));
            return;
        }
        let mut rng = Rng::new(seed);
        let mut bytes = Vec::new();
        let mut offsets = String::new();
        let mut writes = Vec::new();
        for _ in 0..PREPARED_WRITES {
            let block = BUSY_BLOCKS.start + rng.below(BUSY_BLOCKS.end - BUSY_BLOCKS.start);
            bytes.extend(ledger.begin(block));
            offsets += &format!("{block}\n");
            writes.push((block, ledger.writes()));
        }
        let kernel = self.pair.kernel();
        kernel.put("/run/work", &bytes);
        kernel.put("/run/places", offsets.as_bytes());
        kernel.sh(&format!(
            "rm -f /run/work.*; echo 0 > /run/work.done
             (n=0; while read place && [ ! -e /run/work.stop ]; do
                 dd if=/run/work of={DEVICE} bs={BLOCK} count=1 skip=$n seek=$place oflag=direct conv=notrunc 2> /run/work.log || break
                 n=$((n + 1)); echo $n > /run/work.new; mv /run/work.new /run/work.done
             done < /run/places; touch /run/work.over) > /dev/null 2>&1 &"
        ));
        (self.ledger, self.work) = (ledger, Some(BackgroundLoad::Kernel(writes)));
        until("the kernel's applications write", LONG, || if self.kernel_writes() > 2 { Ok(()) } else { Err("no") });
    }

    /// Returns how many of the prepared writes the kernel has acknowledged.
    fn kernel_writes(&self) -> usize {
        self.pair.kernel().sh("cat /run/work.done").trim().parse().expect("a number")
    }

    fn settle(&mut self, writes: &[(u64, u64)], acknowledged: usize) {
        writes[..acknowledged].iter().for_each(|(block, number)| self.ledger.settle(*block, *number));
    }

    /// Stops the background load, and asserts that it saw no error.
    fn stop_load(&mut self) {
        match self.work.take() {
            None => {}
            Some(BackgroundLoad::Shimai(load)) => self.ledger = load.stop(),
            Some(BackgroundLoad::Kernel(writes)) => {
                let kernel = self.pair.kernel();
                kernel.sh("touch /run/work.stop");
                until("the kernel's applications end", LONG, || match kernel.try_sh("test -e /run/work.over").exit {
                    0 => Ok(()),
                    _ => Err("they write"),
                });
                let acknowledged = self.kernel_writes();
                let was_stopped = acknowledged == writes.len() || !kernel.sh("cat /run/work.log").contains("rror");
                assert!(was_stopped, "{}", kernel.sh("cat /run/work.log"));
                self.settle(&writes, acknowledged);
            }
        }
    }

    /// Crashes `side`. If it is the Primary, its acknowledged writes must survive, and the others may.
    fn crash(&mut self, side: Side) {
        let work = if side == self.primary { self.work.take() } else { None };
        if let Some(BackgroundLoad::Kernel(writes)) = &work {
            let acknowledged = self.kernel_writes();
            self.settle(writes, acknowledged);
        }
        self.kill(side);
        if let Some(BackgroundLoad::Shimai(load)) = work {
            self.ledger = load.wait_for_failure();
        }
    }

    fn kill(&mut self, side: Side) {
        match side {
            Side::Shimai => self.pair.shimai.kill9(),
            Side::Kernel => self.pair.power_cycle(),
        }
    }

    fn restart(&mut self, side: Side) {
        match side {
            Side::Shimai => {
                self.pair.shimai.start();
                self.pair.shimai.up();
            }
            Side::Kernel => self.pair.run_admin(side, "up data"),
        }
    }

    fn perform(&mut self, operation: Operation) {
        let primary = self.primary;
        let secondary = self.primary.other();
        self.write();
        self.start_load();
        match operation {
            Operation::Cut => {
                self.pair.cut();
                self.pair.wait_disconnected(primary);
                self.write();
                self.pair.wait_disconnected(secondary);
                self.pair.heal();
            }
            Operation::Disconnect => {
                let side = if self.rng.below(2) == 0 { primary } else { secondary };
                self.pair.run_admin(side, "disconnect data");
                self.write();
                self.pair.run_admin(side, "connect data");
            }
            Operation::Switch => {
                self.stop_load();
                self.pair.demote(primary);
                self.primary = secondary;
                self.pair.promote(secondary);
            }
            Operation::SecondaryDies => {
                self.crash(secondary);
                self.pair.wait_disconnected(primary);
                self.write();
                self.restart(secondary);
            }
            Operation::PrimaryDies => {
                self.crash(primary);
                self.pair.wait_disconnected(secondary);
                self.primary = secondary;
                self.pair.promote(secondary);
                self.write();
                self.restart(primary);
            }
            Operation::SecondaryDetaches => {
                self.pair.run_admin(secondary, "detach data");
                self.write();
                self.pair.run_admin(secondary, "attach data");
            }
            Operation::PrimaryDetaches => {
                self.pair.run_admin(primary, "detach data");
                self.write();
                self.pair.run_admin(primary, "attach data");
            }
            Operation::Invalidate => {
                self.pair.run_admin(secondary, "invalidate data");
                self.write();
            }
            Operation::TargetDies | Operation::TargetIsCutOff => {
                self.pair.run_admin(secondary, "invalidate data");
                if matches!(operation, Operation::TargetDies) {
                    self.crash(secondary);
                    self.pair.wait_disconnected(primary);
                    self.write();
                    self.restart(secondary);
                } else {
                    self.pair.cut();
                    self.pair.wait_disconnected(primary);
                    self.pair.wait_disconnected(secondary);
                    self.pair.heal();
                }
            }
            Operation::SourceDies => {
                self.pair.run_admin(secondary, "invalidate data");
                self.crash(primary);
                self.pair.wait_disconnected(secondary);
                self.restart(primary);
                self.pair.wait_in_sync();
                self.pair.promote(primary);
            }
            Operation::BothDie => {
                self.crash(secondary);
                self.pair.wait_disconnected(primary);
                self.crash(primary);
                self.restart(primary);
                self.restart(secondary);
                self.pair.wait_connected();
                self.pair.wait_in_sync();
                self.primary = if self.rng.below(2) == 0 { primary } else { secondary };
                self.pair.promote(self.primary);
            }
        }
        self.write();
        self.stop_load();
        self.pair.assert_identical();
        self.ledger
            .check("what was acknowledged", |block| read_at(&self.pair.shimai.disks[0], block * BLOCK, BLOCK as usize));
        let found = read_at(&self.pair.shimai.disks[0], 0, self.shadow.len());
        let lost = found.chunks(512).zip(self.shadow.chunks(512)).position(|(found, written)| found != written);
        assert!(lost.is_none(), "what was acknowledged is lost: first at sector {}", lost.unwrap_or_default());
    }
}

/// Runs half of the events, the other half being run with the other actor. With `SHIMAI_INTEROP_SECONDS`, runs rounds
/// for that long.
pub(crate) fn soak(lab: &mut Lab, actor: Side) {
    let rng = Rng::new(seed(700) + u64::from(actor == Side::Shimai));
    let limit = std::env::var("SHIMAI_INTEROP_SECONDS").ok().map(|text| {
        let seconds: u64 = text.parse().unwrap_or_else(|_| panic!("SHIMAI_INTEROP_SECONDS={text:?} is not a number"));
        // Each actor gets half of the time.
        Duration::from_secs(seconds) / 2
    });
    let pair = Pair::serving(lab, &options(), actor);
    let mut soak = Soak {
        pair,
        work: None,
        ledger: Ledger::default(),
        primary: actor,
        rng,
        shadow: vec![0; BYTES as usize],
        written: 0,
    };
    let begin = Instant::now();
    let mut rounds = 0;
    while limit.map_or(rounds < OPERATIONS.len().div_ceil(2), |limit| begin.elapsed() < limit) {
        // Run each event once before choosing at random.
        let rng = soak.rng.below(OPERATIONS.len() as u64) as usize;
        let next = 2 * rounds + usize::from(actor == Side::Shimai);
        let operation = OPERATIONS.get(next).copied().unwrap_or(OPERATIONS[rng]);
        println!("round {rounds}, {} is Primary: {operation:?}", soak.primary);
        soak.perform(operation);
        rounds += 1;
    }
    println!("{rounds} rounds, {} writes, nothing lost", soak.written + soak.ledger.writes());
}
