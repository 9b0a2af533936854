//! A soak test with random role changes, link cuts, daemon kills, detaches and power losses, under continuous writes
//! and often during a resync. After each round both disks are compared with a record of the acknowledged writes.

use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Dice, Ledger, Load};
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
const WRITES_GIVEN: usize = 500;

/// The event of one round.
#[derive(Clone, Copy, Debug)]
enum Happening {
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

const HAPPENINGS: &[Happening] = &[
    Happening::Cut,
    Happening::Disconnect,
    Happening::Switch,
    Happening::SecondaryDies,
    Happening::PrimaryDies,
    Happening::SecondaryDetaches,
    Happening::PrimaryDetaches,
    Happening::Invalidate,
    Happening::TargetDies,
    Happening::TargetIsCutOff,
    Happening::SourceDies,
    Happening::BothDie,
];

/// The background load on the Primary.
enum Work {
    Ours(Load),
    /// The kernel's load: the block and number of each write, in order.
    Kernels(Vec<(u64, u64)>),
}

struct Soak<'a> {
    pair: Pair<'a>,
    work: Option<Work>,
    /// The ledger of `BUSY_BLOCKS`.
    ledger: Ledger,
    primary: Side,
    dice: Dice,
    /// The expected contents of the first `BYTES` of the volume.
    shadow: Vec<u8>,
    written: u64,
}

impl Soak<'_> {
    fn write(&mut self) {
        for _ in 0..=self.dice.below(4) {
            let sectors = 1 + self.dice.below(128);
            let place = self.dice.below(BYTES / 512 - sectors) * 512;
            self.written += 1;
            let bytes = bytes(self.written, (sectors * 512) as usize);
            self.pair.write(self.primary, place, &bytes);
            self.shadow[place as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
    }

    fn begin_work(&mut self) {
        let mut ledger = std::mem::take(&mut self.ledger);
        let seed = self.dice.below(u64::MAX);
        if self.primary == Side::Ours {
            let blocks = BUSY_BLOCKS.step_by(7).collect();
            let load = Load::start(&self.pair.ours.nbd_socket(), "data", blocks, seed, ledger);
            load.wait_for(20);
            self.work = Some(Work::Ours(load));
            return;
        }
        let mut dice = Dice::new(seed);
        let (mut bytes, mut places, mut writes) = (Vec::new(), String::new(), Vec::new());
        for _ in 0..WRITES_GIVEN {
            let block = BUSY_BLOCKS.start + dice.below(BUSY_BLOCKS.end - BUSY_BLOCKS.start);
            bytes.extend(ledger.begin(block));
            places += &format!("{block}\n");
            writes.push((block, ledger.writes()));
        }
        let kernel = self.pair.kernel();
        kernel.put("/run/work", &bytes);
        kernel.put("/run/places", places.as_bytes());
        kernel.sh(&format!(
            "rm -f /run/work.*; echo 0 > /run/work.done
             (n=0; while read place && [ ! -e /run/work.stop ]; do
                 dd if=/run/work of={DEVICE} bs={BLOCK} count=1 skip=$n seek=$place oflag=direct conv=notrunc 2> /run/work.log || break
                 n=$((n + 1)); echo $n > /run/work.new; mv /run/work.new /run/work.done
             done < /run/places; touch /run/work.over) > /dev/null 2>&1 &"
        ));
        (self.ledger, self.work) = (ledger, Some(Work::Kernels(writes)));
        until("the kernel's applications write", LONG, || if self.kernels_writes() > 2 { Ok(()) } else { Err("no") });
    }

    /// Returns how many of the prepared writes the kernel has acknowledged.
    fn kernels_writes(&self) -> usize {
        self.pair.kernel().sh("cat /run/work.done").trim().parse().expect("a number")
    }

    fn settle(&mut self, writes: &[(u64, u64)], acknowledged: usize) {
        writes[..acknowledged].iter().for_each(|(block, number)| self.ledger.settle(*block, *number));
    }

    /// Stops the background load, and asserts that it saw no error.
    fn end_work(&mut self) {
        match self.work.take() {
            None => {}
            Some(Work::Ours(load)) => self.ledger = load.stop(),
            Some(Work::Kernels(writes)) => {
                let kernel = self.pair.kernel();
                kernel.sh("touch /run/work.stop");
                until("the kernel's applications end", LONG, || match kernel.try_sh("test -e /run/work.over").exit {
                    0 => Ok(()),
                    _ => Err("they write"),
                });
                let acknowledged = self.kernels_writes();
                let was_stopped = acknowledged == writes.len() || !kernel.sh("cat /run/work.log").contains("rror");
                assert!(was_stopped, "{}", kernel.sh("cat /run/work.log"));
                self.settle(&writes, acknowledged);
            }
        }
    }

    /// Crashes `side`. If it is the Primary, its acknowledged writes must survive, and the others may.
    fn die(&mut self, side: Side) {
        let work = if side == self.primary { self.work.take() } else { None };
        if let Some(Work::Kernels(writes)) = &work {
            let acknowledged = self.kernels_writes();
            self.settle(writes, acknowledged);
        }
        self.kill(side);
        if let Some(Work::Ours(load)) = work {
            self.ledger = load.died();
        }
    }

    fn kill(&mut self, side: Side) {
        match side {
            Side::Ours => self.pair.ours.kill9(),
            Side::Kernels => self.pair.pull_the_plug(),
        }
    }

    fn come_back(&mut self, side: Side) {
        match side {
            Side::Ours => {
                self.pair.ours.start();
                self.pair.ours.up();
            }
            Side::Kernels => self.pair.act(side, "up data"),
        }
    }

    fn play(&mut self, happening: Happening) {
        let (primary, secondary) = (self.primary, self.primary.other());
        self.write();
        self.begin_work();
        match happening {
            Happening::Cut => {
                self.pair.cut();
                self.pair.wait_parted(primary);
                self.write();
                self.pair.wait_parted(secondary);
                self.pair.heal();
            }
            Happening::Disconnect => {
                let side = if self.dice.below(2) == 0 { primary } else { secondary };
                self.pair.act(side, "disconnect data");
                self.write();
                self.pair.act(side, "connect data");
            }
            Happening::Switch => {
                self.end_work();
                self.pair.demote(primary);
                self.primary = secondary;
                self.pair.promote(secondary);
            }
            Happening::SecondaryDies => {
                self.die(secondary);
                self.pair.wait_parted(primary);
                self.write();
                self.come_back(secondary);
            }
            Happening::PrimaryDies => {
                self.die(primary);
                self.pair.wait_parted(secondary);
                self.primary = secondary;
                self.pair.promote(secondary);
                self.write();
                self.come_back(primary);
            }
            Happening::SecondaryDetaches => {
                self.pair.act(secondary, "detach data");
                self.write();
                self.pair.act(secondary, "attach data");
            }
            Happening::PrimaryDetaches => {
                self.pair.act(primary, "detach data");
                self.write();
                self.pair.act(primary, "attach data");
            }
            Happening::Invalidate => {
                self.pair.act(secondary, "invalidate data");
                self.write();
            }
            Happening::TargetDies | Happening::TargetIsCutOff => {
                self.pair.act(secondary, "invalidate data");
                if matches!(happening, Happening::TargetDies) {
                    self.die(secondary);
                    self.pair.wait_parted(primary);
                    self.write();
                    self.come_back(secondary);
                } else {
                    self.pair.cut();
                    self.pair.wait_parted(primary);
                    self.pair.wait_parted(secondary);
                    self.pair.heal();
                }
            }
            Happening::SourceDies => {
                self.pair.act(secondary, "invalidate data");
                self.die(primary);
                self.pair.wait_parted(secondary);
                self.come_back(primary);
                self.pair.wait_in_sync();
                self.pair.promote(primary);
            }
            Happening::BothDie => {
                self.die(secondary);
                self.pair.wait_parted(primary);
                self.die(primary);
                self.come_back(primary);
                self.come_back(secondary);
                self.pair.wait_connected();
                self.pair.wait_in_sync();
                self.primary = if self.dice.below(2) == 0 { primary } else { secondary };
                self.pair.promote(self.primary);
            }
        }
        self.write();
        self.end_work();
        self.pair.assert_identical();
        self.ledger
            .check("what was acknowledged", |block| read_at(&self.pair.ours.disks[0], block * BLOCK, BLOCK as usize));
        let found = read_at(&self.pair.ours.disks[0], 0, self.shadow.len());
        let lost = found.chunks(512).zip(self.shadow.chunks(512)).position(|(found, written)| found != written);
        assert!(lost.is_none(), "what was acknowledged is lost: first at sector {}", lost.unwrap_or_default());
    }
}

/// Runs half of the events, the other half being run with the other actor. With `SHIMAI_INTEROP_SECONDS`, runs rounds
/// for that long.
pub(crate) fn soak(lab: &mut Lab, actor: Side) {
    let dice = Dice::new(seed(700) + u64::from(actor == Side::Ours));
    let limit = std::env::var("SHIMAI_INTEROP_SECONDS").ok().map(|text| {
        let seconds: u64 = text.parse().unwrap_or_else(|_| panic!("SHIMAI_INTEROP_SECONDS={text:?} is no number"));
        // Each actor gets half of the time.
        Duration::from_secs(seconds) / 2
    });
    let pair = Pair::serving(lab, &options(), actor);
    let mut soak = Soak {
        pair,
        work: None,
        ledger: Ledger::default(),
        primary: actor,
        dice,
        shadow: vec![0; BYTES as usize],
        written: 0,
    };
    let begin = Instant::now();
    let mut rounds = 0;
    while limit.map_or(rounds < HAPPENINGS.len().div_ceil(2), |limit| begin.elapsed() < limit) {
        // Run each event once before choosing at random.
        let dice = soak.dice.below(HAPPENINGS.len() as u64) as usize;
        let next = 2 * rounds + usize::from(actor == Side::Ours);
        let happening = HAPPENINGS.get(next).copied().unwrap_or(HAPPENINGS[dice]);
        println!("round {rounds}, {} is Primary: {happening:?}", soak.primary);
        soak.play(happening);
        rounds += 1;
    }
    println!("{rounds} rounds, {} writes, nothing lost", soak.written + soak.ledger.writes());
}
