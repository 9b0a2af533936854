//! Seeded runs of concurrent requests with crashes, failed I/O, moves and disk faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shimai_model::ids::Ticket;

use super::rig::*;
use crate::*;

#[derive(Clone, Copy, PartialEq)]
enum Faults {
    None,
    FailedIo,
    Rot,
    Table,
}

struct Pending {
    request: Request,
    /// The bytes that no other request may change meanwhile.
    locked: Range<u64>,
    /// What was true at some time since the submission.
    known: Known,
}

#[derive(Clone, Default)]
struct Known {
    may_be_unverified: BTreeSet<u64>,
    may_be_bad: BTreeSet<u64>,
    reported: BTreeSet<u64>,
}

struct Run {
    rig: Rig,
    faults: Faults,
    pending: BTreeMap<Ticket, Pending>,
    known: Known,
    /// The blocks whose entries may not be durable.
    changed: BTreeSet<u64>,
    has_rotted: BTreeSet<u64>,
    /// The last read for a comparison, and its bytes once it has returned data that another copy could have.
    comparison: Option<Ticket>,
    equal: Option<Range<u64>>,
}

impl Run {
    fn submit(&mut self) {
        let rng = &mut self.rig.rng;
        let (unit, most) = [(BLOCK, 2), (BLOCK, 20), (512, 12)][rng.usize(..3)];
        let start = rng.u64(..BLOCKS * BLOCK / unit) * unit;
        let bytes = start..(BLOCKS * BLOCK).min(start + rng.u64(1..=most) * unit);
        let blocks = blocks_of(&bytes);
        let (request, locked) = match rng.u8(..16) {
            0..5 => (write(bytes.clone(), rng.u8(1..200)), bytes),
            5..7 => (
                Request::Data(Io::Zero { offset: start, bytes: bytes.end - start, unmap: true, fua: rng.bool() }),
                bytes,
            ),
            7 => (Request::Amend(Amendment::CloseAll), 0..0),
            8 => (Request::Amend(Amendment::CheckTable { blocks }), 0..0),
            9 if rng.bool() => (Request::Entries(blocks), 0..0),
            9 => (Request::Holes(vec![bytes]), 0..0),
            10 if self.faults == Faults::None => {
                let crcs = self.rig.bytes(bytes_of(blocks.clone())).chunks(BLOCK as usize).map(block_crc).collect();
                (Request::Amend(Amendment::Confirm { first: blocks.start, crcs }), bytes_of(blocks))
            }
            11 | 12 => return self.advance_comparison(bytes_of(blocks)),
            _ => (Request::Data(Io::read(bytes)), 0..0),
        };
        if !self.pending.values().any(|other| other.locked.start < locked.end && locked.start < other.locked.end) {
            self.changed.extend(blocks_of(&locked));
            let ticket = self.rig.submit(request.clone());
            self.pending.insert(ticket, Pending { request, locked, known: self.known.clone() });
        }
    }

    /// Confirms the last comparison if its data was equal, and otherwise begins one of `bytes`.
    fn advance_comparison(&mut self, bytes: Range<u64>) {
        let (ticket, request) = if let Some(equal) = self.equal.take() {
            // For the checks, a confirmation is any request that changes no data.
            (self.rig.confirm_compared(equal.clone()), Request::Entries(blocks_of(&equal)))
        } else {
            (*self.comparison.insert(self.rig.read_to_compare(bytes.clone())), Request::Data(Io::read(bytes)))
        };
        self.pending.insert(ticket, Pending { request, locked: 0..0, known: self.known.clone() });
    }

    fn check_completions(&mut self) {
        while let Some((ticket, result)) = self.rig.layer.take_completion() {
            let Pending { request, locked, known } = self.pending.remove(&ticket).unwrap();
            match (request, result) {
                (Request::Data(io), Ok(Outcome::Read(data, findings))) => {
                    self.check_read(io.bytes(), &data, &findings, &known);
                    let is_intact = data.chunks(512).all(|sector| sector[0] != ROT);
                    if self.comparison == Some(ticket) && is_intact {
                        self.equal = Some(io.bytes());
                    }
                }
                (_, Ok(_)) => {
                    for block in locked.start.div_ceil(BLOCK)..locked.end / BLOCK {
                        self.known.may_be_unverified.remove(&block);
                        if known.reported.contains(&block) {
                            self.known.may_be_bad.remove(&block);
                        }
                    }
                }
                (_, Err(IoFailed)) => assert!(self.faults == Faults::FailedIo, "a request failed"),
            }
        }
        while let Some(notice) = self.rig.layer.take_notice() {
            assert!(self.faults == Faults::Table || !matches!(notice, Notice::TableDamaged(_)), "C1: {notice:?}");
        }
    }

    fn check_read(&mut self, bytes: Range<u64>, data: &[u8], findings: &[Finding], before: &Known) {
        assert_eq!(data.len() as u64, bytes.end - bytes.start);
        for (at, _) in bytes.step_by(512).zip(data.chunks(512)).filter(|(_, sector)| sector[0] == ROT) {
            let finding = findings.iter().find(|it| it.block == at / BLOCK).expect("C2: rot was served as good");
            assert!(finding.entry.is_bad() || !before.reported.contains(&finding.block), "C4: damage was forgotten");
        }
        for Finding { block, entry } in findings {
            let is_allowed = |known: &Known| {
                known.may_be_bad.contains(block) || !entry.is_bad() && known.may_be_unverified.contains(block)
            };
            let is_excused = !entry.is_bad() && matches!(self.faults, Faults::Table | Faults::FailedIo);
            assert!(is_allowed(before) || is_allowed(&self.known) || is_excused, "C1: block {block} is {entry:?}");
            self.known.reported.extend(entry.is_bad().then_some(*block));
        }
    }

    fn crash(&mut self) {
        if self.rig.rng.bool() {
            self.rig.lose_power()
        } else {
            self.rig.restart()
        }
        self.known.may_be_unverified.extend(&self.changed);
        self.pending.clear();
    }

    fn inject_fault(&mut self) {
        let rig = &mut self.rig;
        rig.collect();
        match (self.faults, rig.rng.bool(), rig.rng.u64(..BLOCKS)) {
            (Faults::Rot, _, block) if self.has_rotted.insert(block) => {
                rig.rot(block);
                self.known.may_be_bad.insert(block);
                self.pending.values_mut().for_each(|it| _ = it.known.may_be_bad.insert(block));
            }
            (Faults::Table, true, _) => rig.loses_table_writes ^= true,
            (Faults::Table, false, _) => {
                let at = rig.rng.u64(rig.anchor.offset..rig.anchor.table_bytes().end);
                rig.disk[at as usize] ^= 1;
            }
            (Faults::FailedIo, true, _) => {
                for (_, io, result) in rig.in_flight.iter_mut().filter(|it| matches!(it.0, IoId::Data(_))) {
                    *result = Some(Err(IoFailed));
                    if let Io::Read { offset, bytes: BLOCK } = io {
                        // Only the requests in flight may report this block as unreadable.
                        self.pending.values_mut().for_each(|it| _ = it.known.may_be_bad.insert(*offset / BLOCK));
                    }
                }
            }
            // A failed flush also fails the table's writes in flight, which detaches the disk.
            (Faults::FailedIo, false, _)
                if rig.in_flight.iter().all(|it| matches!(it, (IoId::Data(_), Io::Write { .. }, _)))
                    && self.pending.values().all(|it| !it.locked.is_empty()) =>
            {
                rig.lose_unflushed();
                rig.layer.on_flush_failed();
            }
            _ => {}
        }
    }

    fn advance_move(&mut self) {
        let rig = &mut self.rig;
        match rig.layer.move_stage() {
            None if rig.rng.u8(..6) == 0 => {
                let Anchor { id, geometry, .. } = rig.anchor;
                // The earlier places are data by now.
                rig.bytes(BLOCKS * BLOCK..rig.anchor.offset).fill(0);
                let usable = geometry.usable_bytes_for(rig.anchor.table_bytes().end);
                rig.disk.resize(usable as usize, 0);
                rig.layer.begin_move(Anchor::at_end(id, usable, geometry).unwrap());
            }
            Some(MoveStage::Copied(anchor)) if rig.anchor != anchor => rig.anchor = anchor,
            Some(MoveStage::Copied(_)) => rig.layer.finish_move(),
            _ => {}
        }
    }

    fn drain(&mut self) {
        while self.rig.step() {
            self.check_completions();
        }
        assert!(self.pending.is_empty() && self.rig.layer.is_idle(), "a request is stuck");
        assert!(matches!(self.rig.layer.move_stage(), None | Some(MoveStage::Copied(_))), "a move is stuck");
    }

    fn read_everything(&mut self) {
        self.drain();
        let Outcome::Read(data, findings) = self.rig.run(Request::Data(Io::read(bytes_of(0..BLOCKS)))) else {
            unreachable!()
        };
        self.check_read(bytes_of(0..BLOCKS), &data, &findings, &self.known.clone());
    }

    fn run(seed: u64, faults: Faults) {
        let zero_blocks = [BLOCKS, 20, 0][seed as usize % 3];
        let known = Known { may_be_unverified: (zero_blocks..BLOCKS).collect(), ..Known::default() };
        let (pending, changed, has_rotted, comparison, equal) = Default::default();
        let rig = Rig::new(seed, zero_blocks);
        let mut run = Self { rig, faults, pending, known, changed, has_rotted, comparison, equal };
        for _ in 0..600 {
            match run.rig.rng.u8(..200) {
                0..2 => run.crash(),
                2..6 => run.inject_fault(),
                6..12 => run.advance_move(),
                12..18 => run.rig.pass_time(35),
                18 => run.rig.flush(),
                19 => {
                    run.read_everything();
                    run.rig.amend(Amendment::CloseAll);
                    run.changed.clear();
                }
                20..45 => run.submit(),
                _ => _ = run.rig.step(),
            }
            run.check_completions();
        }
        run.read_everything();
        for _ in 0..4 {
            run.rig.pass_time(61);
            run.drain();
        }
        assert_eq!(run.rig.layer.next_deadline(), None, "an idle disk has a timer");
        assert!(run.rig.layer.cached_bytes() <= run.rig.options.cache_pages as u64 * BLOCK, "the cache is too large");
    }
}

fn run_seeds(faults: Faults) {
    for seed in 0..std::env::var("SHIMAI_CHECKSUM_SEEDS").map_or(80, |seeds| seeds.parse().unwrap()) {
        assert!(std::panic::catch_unwind(|| Run::run(seed, faults)).is_ok(), "seed {seed}");
    }
}

#[test]
fn crashes_raise_no_alarm() {
    run_seeds(Faults::None);
}

#[test]
fn failed_writes_and_flushes_raise_no_alarm() {
    run_seeds(Faults::FailedIo);
}

#[test]
fn rot_is_never_good_and_stays_reported() {
    run_seeds(Faults::Rot);
}

#[test]
fn a_damaged_table_makes_no_block_bad() {
    run_seeds(Faults::Table);
}
