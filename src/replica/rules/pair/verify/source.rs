//! The source side of an online verify: starting it, pacing its requests, and comparing each block.
//!
//! It requests one block at a time, since the peer counts blocks. It uses the resync rate controller, and yields to
//! applications in the same way.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_control::refusal::StateRefusal;
use shimai_model::shell;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, Sector, SectorRange};
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockId, Packet};

use super::context::{Context, Outcome};
use super::findings::AHEAD_MAX;
use super::state::PeerVolumeVerify;
use super::{ComparisonKey, Side, Verdict, Verifier, Verify, VerifyRange, may_stop_early};
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::resync::rate::{self, Controller, TICK};
use crate::settings::ResyncSettings;

/// The verify state that only the source needs.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) controller: Controller,
    /// The next block to request.
    cursor: u64,
    /// The blocks without a result yet, with the keys of their comparisons.
    open: BTreeMap<u64, ComparisonKey>,
    tick_at: Option<Instant>,
    /// The sectors that may still be requested before the next tick without exceeding `c-max-rate`.
    allowance: u64,
}

impl Source {
    fn open_sectors(&self) -> u64 {
        self.open.len() as u64 * BLOCK_SECTORS
    }
}

impl PeerVolumeVerify {
    /// When the source's next tick is due.
    pub(crate) fn next_tick(&self) -> Option<Instant> {
        match &self.running.as_ref()?.side {
            Side::Source(source) => source.tick_at,
            Side::Target(_) => None,
        }
    }
}

impl Verifier<'_> {
    /// Handles the `verify` command. Returns `None` if a verify is to start, which the peer must agree to. Otherwise it
    /// has changed the end of the running one; blocks already requested are still compared.
    pub(crate) fn on_command(
        &mut self,
        context: &mut Context<'_>,
        range: VerifyRange,
    ) -> Result<Option<Outcome>, Refusal> {
        let changes_end = context.facts.view.conn == ConnectionState::VerifyS && range.start.is_none();
        if let Some(code) = context.facts.verify_refusal(context.peer_settings).filter(|_| !changes_end) {
            return Err(explain_refusal(context, code));
        }
        if range.stop.is_some() && !may_stop_early(context.facts.version) {
            let message =
                format!("{}: the peer does not support a stop sector for verify", StateRefusal::NotSupported.text());
            return Err(Refusal::state(StateRefusal::NotSupported, message));
        }
        if !changes_end {
            return Ok(None);
        }
        if let Some(verify) = &mut self.state.running {
            let cursor = verify.source().map_or(0, |source| source.cursor);
            verify.blocks.end = end_of(range.stop, context.disk.blocks()).max(cursor);
        }
        Ok(Some(self.try_finish(context)))
    }

    /// Starts the verify once the state is VerifyS.
    pub(crate) fn start_source(
        &mut self,
        context: &mut Context<'_>,
        range: VerifyRange,
        rate: ResyncSettings,
    ) -> Outcome {
        let blocks = context.disk.blocks();
        let now = context.out.now;
        let from = range.start.map_or(self.state.resume_at, |sector| Sector(sector).block().0);
        // Before protocol version 90, the target expects the whole volume.
        let first = if context.facts.version < 90 { 0 } else { from.min(blocks.saturating_sub(1)) };
        // Verify at least one block: the first request is what tells the target that the verify has begun.
        let end = end_of(range.stop, blocks).max(first + 1);
        let controller = Controller::new(rate);
        let source = Source { controller, cursor: first, open: BTreeMap::new(), tick_at: Some(now), allowance: 0 };
        self.state.running = Some(Verify::new(now, first..end, Side::Source(Box::new(source))));
        let number = context.disk.settings.number;
        let sector = BlockIndex(first).sector();
        context.out.log(LogLevel::Info, format!("volume {number}: starting online verify from sector {sector}"));
        self.on_tick(context)
    }

    /// Runs the source's 100 ms tick if it is due: requests as many digests as the rate controller allows.
    pub(crate) fn on_tick(&mut self, context: &mut Context<'_>) -> Outcome {
        let now = context.out.now;
        let Some(verify) = &mut self.state.running else { return Outcome::Continue };
        let mark = verify.marks.recent();
        let left = verify.left();
        let Some(source) = verify.source().filter(|source| source.tick_at.is_some_and(|at| at <= now)) else {
            return Outcome::Continue;
        };
        source.tick_at = Some(now + TICK);
        let busy = rate::must_throttle(&context.disk.settings.resync, context.counters, now, mark, left);
        let budget = source.controller.budget_sectors();
        let budget = if busy { budget.min(BLOCK_SECTORS) } else { budget };
        let ceiling = source.controller.ceiling_sectors();
        source.allowance = if busy { 0 } else { ceiling.saturating_sub(budget) };
        self.request_digests(context, budget.max(BLOCK_SECTORS));
        self.try_finish(context)
    }

    fn source(&mut self) -> Option<&mut Source> {
        self.state.running.as_mut().and_then(Verify::source)
    }

    fn request_digests(&mut self, context: &mut Context<'_>, mut budget: u64) {
        let most = u64::from(context.peer_settings.buffers_max) * BLOCK_SECTORS / 2;
        while budget >= BLOCK_SECTORS {
            let Some(verify) = &mut self.state.running else { return };
            let first = verify.blocks.start;
            let end = verify.blocks.end;
            let next = verify.findings.next();
            let Some(source) = verify.source() else { return };
            if source.open.get(&first).is_some_and(|key| self.comparisons[*key].is_unsent()) {
                // The target treats the first request that it receives as the start, and counts from there.
                return;
            }
            let block = source.cursor;
            if block >= end || block - next >= AHEAD_MAX || source.open_sectors() >= most.max(BLOCK_SECTORS) {
                return;
            }
            source.cursor += 1;
            source.controller.requested(BLOCK_SECTORS);
            budget -= BLOCK_SECTORS;
            let start = BlockIndex(block).sector();
            let range = SectorRange { start, sectors: BLOCK_SECTORS.min(context.disk.sectors - start.0) };
            let key = self.begin_comparison(context, range);
            if let Some(source) = self.source() {
                source.open.insert(block, key);
            }
        }
    }

    /// Handles the target's reply for a block. `digest` is `None` if the target refused or failed to read it; the block
    /// then counts as skipped.
    pub(crate) fn on_reply(&mut self, context: &mut Context<'_>, range: SectorRange, digest: Option<Bytes>) -> Outcome {
        // Late replies from an aborted verify are harmless.
        let Some(source) = self.state.running.as_mut().and_then(Verify::source) else { return Outcome::Continue };
        let open = source.open.get(&range.start.block().0).copied();
        let Some(key) = open.filter(|key| self.comparisons[*key].requested_range() == Some(range)) else {
            return Outcome::ProtocolError(format!("unexpected verify reply for {range}"));
        };
        source.controller.arrived(range.sectors);
        if let Some(digest) = digest {
            self.compare_with(context, key, digest);
            return Outcome::Continue;
        }
        self.remove_comparison(context, key);
        self.complete_block(context, range, Verdict::Skipped)
    }

    /// Sends a block's result to the target and records it.
    pub(super) fn on_compared(&mut self, context: &mut Context<'_>, range: SectorRange, verdict: Verdict) -> Outcome {
        let block_id = if verdict == Verdict::Same { BlockId::IN_SYNC } else { BlockId::OUT_OF_SYNC };
        let ack = context.sender.block_ack(range, block_id);
        context.sender.send(context.out, Stream::Meta, &Packet::OnlineVerifyResult(ack));
        self.complete_block(context, range, verdict)
    }

    fn complete_block(&mut self, context: &mut Context<'_>, range: SectorRange, verdict: Verdict) -> Outcome {
        if let Some(source) = self.source() {
            source.open.remove(&range.start.block().0);
        }
        self.record_verdict(context, range, verdict);
        self.refill(context);
        self.try_finish(context)
    }

    /// Requests more digests after a result, to keep `c-fill-target` in flight within this tick's ceiling.
    fn refill(&mut self, context: &mut Context<'_>) {
        let Some(source) = self.source() else { return };
        let room = source.controller.fill_sectors().saturating_sub(source.open_sectors());
        let budget = room.min(source.allowance);
        if budget >= BLOCK_SECTORS {
            source.allowance -= budget;
            self.request_digests(context, budget);
        }
    }

    fn try_finish(&mut self, context: &mut Context<'_>) -> Outcome {
        let Some(verify) = &mut self.state.running else { return Outcome::Continue };
        let end = verify.blocks.end;
        let is_done = verify.source().is_some_and(|source| source.cursor >= end && source.open.is_empty());
        if is_done { self.finish(context) } else { Outcome::Continue }
    }
}

fn explain_refusal(context: &Context<'_>, code: StateRefusal) -> Refusal {
    let view = context.facts.view;
    let settings = context.peer_settings;
    let name = context.resource_name;
    let other = &settings.name;
    let number = context.disk.settings.number;
    let text = code.text();
    let (detail, next) = match code {
        StateRefusal::NeedConnection if view.conn == ConnectionState::StandAlone => {
            (format!("{name} is StandAlone"), Some(format!("connect {name}", name = shell::quote(name))))
        }
        StateRefusal::NeedConnection => {
            (format!("volume {number} is {}", view.conn), Some(format!("why {name}", name = shell::quote(name))))
        }
        StateRefusal::NoVerifyAlg if settings.verify_alg.is_empty() => (
            "the configuration has no verify-alg in net; both nodes need the same one".into(),
            Some(format!("adjust {name}    (after adding it, on both nodes)", name = shell::quote(name))),
        ),
        StateRefusal::NoVerifyAlg => (format!("\"{}\" is not a supported algorithm", settings.verify_alg), None),
        StateRefusal::ResyncRunning => (format!("volume {number} is {}", view.conn), None),
        _ => (
            format!("volume {number} is {} here and {} on {other}", view.disk, view.pdsk),
            Some(format!("why {name}", name = shell::quote(name))),
        ),
    };
    let refusal = Refusal::state(code, format!("{text}; {detail}"));
    next.into_iter().fold(refusal, Refusal::next)
}

/// The exclusive end block of a verify with this stop sector.
fn end_of(stop: Option<u64>, blocks: u64) -> u64 {
    stop.map_or(blocks, |sector| sector.div_ceil(BLOCK_SECTORS).min(blocks))
}
