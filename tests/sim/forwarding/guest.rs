//! The user of a device, and the volume that it writes to. A block holds the number of the write that filled it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_nbd::{CommandKind, Reply};

use super::{Check, ensure};
use crate::rng::Rng;

const BLOCKS: usize = 8;
const BLOCK_BYTES: usize = size_of::<u32>();

fn blocks(command: &CommandKind) -> Range<usize> {
    let (CommandKind::Read { offset, .. } | CommandKind::Write { offset, .. }) = command else { return 0..0 };
    *offset as usize / BLOCK_BYTES..(offset + command.payload_bytes()) as usize / BLOCK_BYTES
}

fn numbers(data: &[u8]) -> impl Iterator<Item = u32> {
    data.chunks(BLOCK_BYTES).map(|block| u32::from_be_bytes(block.try_into().unwrap()))
}

#[derive(Default)]
pub(super) struct Guest {
    /// The unanswered commands by their numbers. No two overlap.
    pub(super) pending: BTreeMap<u32, CommandKind>,
    /// The guest's last acknowledged write to each block.
    written: [Option<u32>; BLOCKS],
}

impl Guest {
    /// Draws a command with a new number, unless it would overlap another.
    pub(super) fn draw(&mut self, rng: &mut Rng, number: u32, may_write: bool) -> Option<CommandKind> {
        let start = rng.below(BLOCKS as u64) as usize;
        let offset = (start * BLOCK_BYTES) as u64;
        let count = (1 + rng.below(3) as usize).min(BLOCKS - start);
        let command = match rng.below(12) {
            0 => CommandKind::Flush,
            1..8 if may_write => {
                CommandKind::Write { offset, payload: number.to_be_bytes().repeat(count).into(), fua: rng.chance(200) }
            }
            _ => CommandKind::Read { offset, bytes: (count * BLOCK_BYTES) as u32 },
        };
        let is_free = !self.pending.values().flat_map(blocks).any(|block| (start..start + count).contains(&block));
        is_free.then(|| self.pending.entry(number).or_insert(command).clone())
    }

    pub(super) fn read_all(&mut self, number: u32) -> CommandKind {
        self.pending
            .entry(number)
            .or_insert(CommandKind::Read { offset: 0, bytes: (BLOCKS * BLOCK_BYTES) as u32 })
            .clone()
    }

    pub(super) fn on_reply(&mut self, number: u32, reply: Reply) -> Check {
        let range = blocks(&self.pending.remove(&number).expect("a command gets one reply"));
        match reply {
            Reply::Done => self.written[range].fill(Some(number)),
            Reply::Data(pieces) => {
                let is_right = range
                    .zip(numbers(&pieces.concat()))
                    .all(|(block, found)| self.written[block].is_none_or(|it| it == found));
                ensure(is_right, "FW3", "a read lacks an acknowledged write")?;
            }
            _ => ensure(false, "FW4", "a device has returned an error")?,
        }
        Ok(())
    }
}

/// What replication provides: one disk with a volatile cache.
#[derive(Default)]
pub(super) struct Disk {
    current: [u32; BLOCKS],
    durable: [u32; BLOCKS],
    /// The index of the newest attachment that has written.
    pub(super) newest_writer: usize,
}

impl Disk {
    /// Runs a command of the attachment with this index.
    pub(super) fn run(&mut self, attachment: usize, guest: &Guest, command: &CommandKind) -> Check<Bytes> {
        match command {
            CommandKind::Write { payload, fua, .. } => {
                ensure(
                    attachment >= self.newest_writer,
                    "FW1",
                    "an older attachment's write has landed after a newer one's first",
                )?;
                self.newest_writer = attachment;
                for (block, number) in blocks(command).zip(numbers(payload)) {
                    ensure(
                        guest.written[block] <= Some(number),
                        "FW2",
                        "a write has landed on a later one that was acknowledged",
                    )?;
                    self.current[block] = number;
                    if *fua {
                        self.durable[block] = number;
                    }
                }
            }
            CommandKind::Flush => self.durable = self.current,
            _ => return Ok(self.current[blocks(command)].iter().flat_map(|number| number.to_be_bytes()).collect()),
        }
        Ok(Bytes::new())
    }

    /// Loses any part of the unflushed writes. Returns whether it has lost one.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) -> bool {
        (0..BLOCKS).filter(|_| rng.coin()).for_each(|block| self.durable[block] = self.current[block]);
        std::mem::replace(&mut self.current, self.durable) != self.durable
    }
}
