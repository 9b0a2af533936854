//! The target side of an online verify: it sends digests of local blocks and records the source's results.
//!
//! The first request defines where the verify starts. It ends with the result for the volume's last block or, from
//! protocol version 97, when the source reports Connected. Results may then still be on the meta stream, so a ping
//! drains it first.

use shimai_model::state::{ConnectionState, DiskState, StateWord};
use shimai_model::units::SectorRange;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX};

use super::context::{Context, Outcome};
use super::state::PeerVolumeVerify;
use super::{Side, Verdict, Verifier, Verify, differences, may_stop_early};

/// The verify state that only the target needs.
#[derive(Debug, Default)]
pub(super) struct Target {
    /// The first request has come.
    has_begun: bool,
    /// The ping sent when the source finished. Its ack shows that no more results will come.
    final_ping: Option<u64>,
}

impl PeerVolumeVerify {
    /// Whether this node is the target of a verify whose first request has arrived.
    pub(crate) fn has_served_request(&self) -> bool {
        matches!(self.running, Some(Verify { side: Side::Target(Target { has_begun: true, .. }), .. }))
    }

    /// The ping after whose ack no results are in flight, so that the target's verify is finished.
    pub(crate) fn final_ping(&self) -> Option<u64> {
        match &self.running.as_ref()?.side {
            Side::Source(_) => None,
            Side::Target(target) => target.final_ping,
        }
    }
}

impl Verifier<'_> {
    /// Sets up the target's state after this node has agreed to a verify.
    pub(crate) fn start_target(&mut self, context: &Context<'_>) {
        let side = Side::Target(Target::default());
        self.state.running = Some(Verify::new(context.out.now, 0..context.disk.blocks(), side));
    }

    fn target(&mut self) -> Option<&mut Target> {
        self.state.running.as_mut().and_then(Verify::target)
    }

    /// Handles the source's request for a digest.
    pub(crate) fn on_request(&mut self, context: &mut Context<'_>, request: BlockRequest) -> Outcome {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        if range.end().0 > context.disk.sectors || request.bytes > REQUEST_BYTES_MAX || range.sectors == 0 {
            return Outcome::ProtocolError(format!("a verify request for {range}, beyond the device or above 1 MiB"));
        }
        let Some(target) = self.target().filter(|_| context.disk.state == DiskState::UpToDate) else {
            let ack = context.sender.block_ack(range, request.block_id);
            context.sender.send(context.out, Stream::Meta, &Packet::NegResyncDataReply(ack));
            return Outcome::Continue;
        };
        if !std::mem::replace(&mut target.has_begun, true) && context.facts.version >= 90 {
            let side = Side::Target(Target { has_begun: true, final_ping: None });
            self.state.running = Some(Verify::new(context.out.now, range.start.block().0..context.disk.blocks(), side));
        }
        self.begin_reply(context, range);
        Outcome::Continue
    }

    /// Handles the source's result for a compared range.
    pub(crate) fn on_result(&mut self, context: &mut Context<'_>, ack: &BlockAck) -> Outcome {
        let range = SectorRange::from_bytes(ack.sector, u64::from(ack.bytes));
        let verdict = match ack.block_id {
            BlockId::IN_SYNC => Verdict::Same,
            BlockId::OUT_OF_SYNC => Verdict::Differs,
            other => return Outcome::ProtocolError(format!("invalid verify result {:#x}", other.to_u64())),
        };
        if range.end().0 > context.disk.sectors || ack.bytes > REQUEST_BYTES_MAX {
            return Outcome::ProtocolError(format!("a verify result for {range}, beyond the device or above 1 MiB"));
        }
        if self.target().is_none() {
            // This node has already left the verify, but the result is still valid.
            if verdict == Verdict::Differs {
                differences::mark(context, range);
            }
            return Outcome::Continue;
        }
        self.record_verdict(context, range, verdict);
        let is_done = self.state.running.as_ref().is_some_and(|verify| verify.left() == 0);
        if is_done { self.finish(context) } else { Outcome::Continue }
    }

    /// Starts ending the verify if the source's P_STATE says Connected, after which it requests nothing more.
    pub(crate) fn on_peer_state(&mut self, context: &mut Context<'_>, state: StateWord) {
        let is_over = state.conn() == ConnectionState::Connected.number() && may_stop_early(context.facts.version);
        // A state sent before the source got the agreement must not end a verify that has not begun.
        if let Some(target) = self.target().filter(|target| is_over && target.has_begun && target.final_ping.is_none())
        {
            target.final_ping = Some(context.sender.numbered_ping(context.out));
        }
    }
}
