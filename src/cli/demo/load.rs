//! A verifiable write load: each block contains the run's seed, its block number and its version.
//!
//! At most one write per block is in flight. An acknowledged version must be readable afterwards on either node. A
//! version that was in flight when the server died may or may not be present, but both nodes must agree.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use shimai_io::random::random_u64;
use shimai_nbd::client::ClientEvent;

use crate::bench::Random;
use crate::nbd::Connection;

/// The size of one write.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// The number of blocks that the load overwrites repeatedly: 64 MiB in total.
const BLOCKS: u64 = 16 << 10;
/// The total size of those blocks.
pub(super) const WRITTEN_BYTES: u64 = BLOCKS * BLOCK_BYTES;
const QUEUE_DEPTH: usize = 16;
const FLUSH_EVERY: u64 = 256;
const FUA_EVERY: u64 = 64;
const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// The timeout for outstanding replies after the load is stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Command for the load thread: keep writing.
const RUN: u8 = 0;
/// Command for the load thread: send nothing more, and wait for the outstanding replies.
const STOP: u8 = 1;
/// Command for the load thread: return without waiting for replies.
const ABANDON: u8 = 2;
/// The cookie bit that marks a flush. No block number has it.
const FLUSH: u64 = 1 << 63;

/// The expected state of one block.
#[derive(Clone, Copy, Debug, Default)]
struct BlockState {
    /// The last version that was submitted.
    version: u64,
    /// The last version that was acknowledged; 0: never written.
    acknowledged: u64,
    /// The version that was in flight when the server died.
    uncertain: Option<u64>,
}

/// The load generator, with the expected contents of every block.
#[derive(Debug)]
pub(super) struct Load {
    seed: u64,
    random: Random,
    blocks: Vec<BlockState>,
    acknowledged: u64,
    /// The time of the first acknowledgement since the load was last started.
    first: Arc<OnceLock<Instant>>,
}

/// A handle to the thread that runs a load.
pub(super) struct LoadThread {
    control: Arc<AtomicU8>,
    first: Arc<OnceLock<Instant>>,
    thread: JoinHandle<(Load, anyhow::Result<()>)>,
}

impl LoadThread {
    /// When the first write was acknowledged.
    pub(super) fn first_acknowledged(&self) -> Option<Instant> {
        self.first.get().copied()
    }

    /// True if the load thread has exited without being asked to stop.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Ends the load without waiting for outstanding replies. Use it after killing the server.
    pub(super) fn abandon(self) -> anyhow::Result<Load> {
        self.control.store(ABANDON, Ordering::Relaxed);
        let (load, _) = self.thread.join().map_err(|_| anyhow::anyhow!("the load generator panicked"))?;
        Ok(load)
    }

    /// Ends the load after the outstanding replies have arrived.
    pub(super) fn stop(self) -> anyhow::Result<Load> {
        self.control.store(STOP, Ordering::Relaxed);
        let (load, result) = self.thread.join().map_err(|_| anyhow::anyhow!("the load generator panicked"))?;
        result.context("the load was interrupted")?;
        Ok(load)
    }
}

/// The result of reading the written blocks back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReadBackResult {
    /// The number of blocks read.
    pub(super) blocks: u64,
    /// The number of blocks that do not hold the acknowledged data.
    pub(super) wrong: u64,
}

impl Load {
    pub(super) fn new() -> anyhow::Result<Self> {
        let seed = random_u64().context("cannot get random bytes")?;
        Ok(Self::with_seed(seed))
    }

    fn with_seed(seed: u64) -> Self {
        let blocks = vec![BlockState::default(); BLOCKS as usize];
        Self { seed, random: Random::new(seed), blocks, acknowledged: 0, first: Arc::default() }
    }

    /// Writes acknowledged so far.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns the number of blocks whose last write was in flight when the server died.
    pub(super) fn uncertain(&self) -> usize {
        self.blocks.iter().filter(|block| block.uncertain.is_some()).count()
    }

    /// Starts writing to `connection` in a new thread.
    pub(super) fn start(mut self, mut connection: Connection) -> LoadThread {
        let control = Arc::new(AtomicU8::new(RUN));
        let theirs = Arc::clone(&control);
        let first = Arc::new(OnceLock::new());
        self.first = Arc::clone(&first);
        let thread = std::thread::spawn(move || {
            let result = self.run(&mut connection, &theirs);
            (self, result)
        });
        LoadThread { control, first, thread }
    }

    /// Writes until asked to stop or the connection fails, then marks the writes still in flight as uncertain.
    fn run(&mut self, connection: &mut Connection, control: &AtomicU8) -> anyhow::Result<()> {
        let mut in_flight = BTreeMap::new();
        let result = self.write_until_stopped(connection, control, &mut in_flight);
        for (block, version) in in_flight {
            if let Some(block) = self.blocks.get_mut(block as usize) {
                block.uncertain = Some(version);
            }
        }
        result
    }

    fn write_until_stopped(
        &mut self,
        connection: &mut Connection,
        control: &AtomicU8,
        in_flight: &mut BTreeMap<u64, u64>,
    ) -> anyhow::Result<()> {
        let mut submitted = 0_u64;
        let mut flush = None;
        let mut stopped = None;
        loop {
            match control.load(Ordering::Relaxed) {
                RUN => {}
                ABANDON => return Ok(()),
                _ => drop(stopped.get_or_insert_with(Instant::now)),
            }
            while stopped.is_none() && in_flight.len() < QUEUE_DEPTH {
                self.submit(connection, in_flight, submitted);
                submitted += 1;
                if submitted.is_multiple_of(FLUSH_EVERY) && flush.is_none() {
                    flush = Some(FLUSH | submitted);
                    let (client, out) = connection.requests();
                    client.flush(FLUSH | submitted, out);
                }
            }
            match stopped {
                Some(_) if in_flight.is_empty() && flush.is_none() => return Ok(()),
                Some(since) if since.elapsed() > DRAIN_TIMEOUT => bail!("{} writes got no reply", in_flight.len()),
                _ => {}
            }
            for event in connection.exchange(POLL_TIMEOUT)? {
                let ClientEvent::Reply { cookie, result } = event else { continue };
                if let Err((code, text)) = result {
                    bail!("the server replied with error {code}: {text}");
                }
                match in_flight.remove(&cookie) {
                    Some(version) => self.acknowledge(cookie, version),
                    None => flush = flush.filter(|flush| *flush != cookie),
                }
            }
        }
    }

    fn submit(&mut self, connection: &mut Connection, in_flight: &mut BTreeMap<u64, u64>, number: u64) {
        let block = loop {
            let block = self.random.below(BLOCKS);
            if !in_flight.contains_key(&block) {
                break block;
            }
        };
        let Some(state) = self.blocks.get_mut(block as usize) else { return };
        state.version += 1;
        in_flight.insert(block, state.version);
        let payload = block_contents(self.seed, block, state.version);
        let (client, out) = connection.requests();
        client.write(block, block * BLOCK_BYTES, &payload, number.is_multiple_of(FUA_EVERY), out);
    }

    fn acknowledge(&mut self, block: u64, version: u64) {
        if let Some(block) = self.blocks.get_mut(block as usize) {
            block.acknowledged = version;
            block.uncertain = None;
        }
        self.acknowledged += 1;
        self.first.get_or_init(Instant::now);
    }

    /// Reads back every block that was ever written.
    pub(super) fn verify(&mut self, mut connection: Connection) -> anyhow::Result<ReadBackResult> {
        let written = |block: &BlockState| block.version > 0;
        let wanted: Vec<u64> =
            (0..BLOCKS).filter(|&block| self.blocks.get(block as usize).is_some_and(written)).collect();
        let mut outcome = ReadBackResult::default();
        let mut waiting = wanted.into_iter();
        let mut in_flight = 0;
        loop {
            while in_flight < QUEUE_DEPTH
                && let Some(block) = waiting.next()
            {
                let (client, out) = connection.requests();
                client.read(block, block * BLOCK_BYTES, BLOCK_BYTES as u32, out);
                in_flight += 1;
            }
            if in_flight == 0 {
                connection.close();
                return Ok(outcome);
            }
            for event in connection.exchange(POLL_TIMEOUT)? {
                let ClientEvent::Reply { cookie, result } = event else { continue };
                in_flight -= 1;
                outcome.blocks += 1;
                let is_valid = result.is_ok_and(|bytes| self.is_valid_block(cookie, &bytes));
                outcome.wrong += u64::from(!is_valid);
            }
        }
    }

    /// True if `bytes` are valid contents for `block`. The first read decides whether an uncertain write took effect,
    /// and later reads must agree.
    fn is_valid_block(&mut self, block: u64, bytes: &[u8]) -> bool {
        let seed = self.seed;
        let Some(state) = self.blocks.get_mut(block as usize) else { return false };
        let holds = |version: u64| match version {
            0 => bytes.iter().all(|&byte| byte == 0),
            version => bytes == block_contents(seed, block, version),
        };
        if let Some(version) = state.uncertain.take()
            && holds(version)
        {
            state.acknowledged = version;
            return true;
        }
        holds(state.acknowledged)
    }
}

/// Generates a block's contents: the seed, block number and version, then pseudo-random data derived from them.
fn block_contents(seed: u64, block: u64, version: u64) -> Vec<u8> {
    let mut random = Random::new(seed ^ block.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ version.rotate_left(32));
    let identity = [seed, block, version];
    let noise = std::iter::repeat_with(|| random.next());
    identity.into_iter().chain(noise).take(BLOCK_BYTES as usize / 8).flat_map(u64::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_must_match_its_last_acknowledged_version() {
        let mut load = Load::with_seed(7);
        load.blocks[3] = BlockState { version: 2, acknowledged: 2, uncertain: None };
        assert!(load.is_valid_block(3, &block_contents(7, 3, 2)));
        assert!(!load.is_valid_block(3, &block_contents(7, 3, 1)), "an old version is a lost write");
        assert!(!load.is_valid_block(3, &block_contents(7, 4, 2)), "another block's contents are a misplaced write");
        let mut torn = block_contents(7, 3, 2);
        torn[4000] ^= 1;
        assert!(!load.is_valid_block(3, &torn));
    }

    #[test]
    fn both_nodes_must_agree_about_an_uncertain_write() {
        let mut load = Load::with_seed(7);
        load.blocks[0] = BlockState { version: 5, acknowledged: 4, uncertain: Some(5) };
        load.blocks[1] = load.blocks[0];
        assert!(load.is_valid_block(0, &block_contents(7, 0, 5)) && !load.is_valid_block(0, &block_contents(7, 0, 4)));
        assert!(load.is_valid_block(1, &block_contents(7, 1, 4)) && !load.is_valid_block(1, &block_contents(7, 1, 5)));
    }
}
