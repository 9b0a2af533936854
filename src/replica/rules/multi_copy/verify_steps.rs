//! Connects `verify` with the sessions and the resource, and serves the Primary's requests on a copy.

use std::ops::Range;

use bytes::Bytes;
use shimai_control::copies::VerifyStatus;
use shimai_model::ids::{CommandId, NodeId, SocketId};
use shimai_model::mutants::Mutant;
use shimai_wire::copy_message::CopyMessage;

use super::context::Context;
use super::findings::digests_of;
use super::locked_reads::{LockedRead, LockedReads, Purpose};
use super::messages::{Unexpected, expect_that};
use super::primary::Stage;
use super::state::MultiCopyState;
use super::verify::{self, CHUNK_BLOCKS, Done, Verify};
use crate::action::LogLevel;
use crate::admin::handler::Handler;
use crate::dispatch::healing::with_healing;
use crate::healing::announce_verify;
use crate::index::{PEER_SLOTS, PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::request::Content;
use crate::volume::Volume;
use crate::{Differences, Resource};

/// The most reads that a copy keeps for digest requests. Far more than the Primary has in flight for all volumes.
const SERVED_MAX: usize = 1 << 16;

impl MultiCopyState {
    pub(super) fn with_verify<T>(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Verify, &mut verify::Context<'_>) -> T,
    ) -> T {
        let own = if self.has_local_source() { NodeSet::of(self.node_id) } else { NodeSet::EMPTY };
        let current = own | self.copies_at(Stage::Synchronized);
        let mut nodes = [None; PEER_SLOTS];
        for peer in self.peers.indices() {
            nodes[peer] = self.peers[peer].is_member.then(|| self.node_of(peer));
        }
        let state = &mut self.volumes[volume];
        let mut cx = verify::Context {
            out: cx.out,
            volume,
            local: &mut cx.volumes[volume],
            peers: cx.peers,
            ready: cx.ready,
            locked_reads: &mut self.locked_reads,
            schedule: &mut self.schedule,
            undo: &mut state.undo,
            resource_name: &self.name,
            view: self.view.as_ref(),
            members: self.members,
            current,
            nodes,
        };
        call(&mut state.verify, &mut cx)
    }

    pub(super) fn verify_status(&self, local: &Volume, volume: VolumeIndex) -> Option<VerifyStatus> {
        self.volumes[volume].verify.status(local, self.view.as_ref()?, &self.members, self.period.is_some())
    }

    /// The findings, with at most `ranges_max` ranges. Only the Primary has them.
    pub(crate) fn differences(&self, local: &Volume, volume: VolumeIndex, ranges_max: usize) -> Option<Differences> {
        self.period.as_ref().map(|_| self.volumes[volume].verify.differences(local, ranges_max))
    }

    /// Handles the end of the write that followed the locked read with this id.
    pub(crate) fn on_repair_written(&mut self, out: &mut Output, id: u64, is_ok: bool) {
        let Some(state) = self.volumes.iter_mut().find(|state| state.verify.is_repair_read(id)) else { return };
        state.verify.on_repair_written(out, &self.name, is_ok);
        self.note_change(out);
    }

    /// Starts a recheck if one is due, and sends changed suspects to the copies.
    fn settle_suspects(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        if !self.volumes[volume].verify.is_idle() && self.source_node().is_some() && self.awaited_copies().is_empty() {
            self.with_verify(cx, volume, |verify, cx| verify.begin_recheck_if_due(cx));
        }
        for peer in self.peers.indices() {
            if self.session(volume, peer).is_some_and(|session| session.first_write().is_some()) {
                self.send_suspects(cx, volume, peer);
            }
        }
    }

    /// Sends the suspects, unless the peer has them.
    pub(super) fn send_suspects(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        let suspects = self.volumes[volume].verify.suspects();
        let sent = &mut self.peers[peer].volumes[volume].sent_suspects;
        let may_send =
            cx.peers[peer].has_multi_copy_link() && !suspects.is_lost() && !Mutant::FindingsStayOnPrimary.active();
        if may_send && sent.replace(suspects.version()) != Some(suspects.version()) {
            let message = CopyMessage::Findings { copies: suspects.copies().0, ranges: suspects.ranges().to_vec() };
            cx.send_copy_message(volume, peer, message);
        }
    }

    /// Handles `Findings`. A copy takes those of its Primary, and the Primary adds those of a copy to its own.
    pub(super) fn on_findings(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        copies: NodeSet,
        ranges: Vec<Range<u64>>,
    ) -> Result<(), Unexpected> {
        if self.is_copy_of(volume, peer) {
            self.volumes[volume].verify.suspects_mut().replace(copies, ranges);
        } else {
            expect_that(self.session(volume, peer).is_some())?;
            self.volumes[volume].verify.add_suspects(copies, ranges);
        }
        Ok(())
    }
}

/// The Primary's part.
impl Resource {
    pub(super) fn with_copy_verify<T>(
        &mut self,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Verify, &mut verify::Context<'_>) -> T,
    ) -> T {
        self.with_copies(|copies, cx| copies.with_verify(cx, volume, call))
    }

    /// Takes the next steps of the recheck, the verify and the repair.
    pub(super) fn settle_verify(&mut self, volume: VolumeIndex) {
        self.with_copies(|copies, cx| copies.settle_suspects(cx, volume));
        if self.rules.copies().volumes[volume].verify.is_idle() {
            return;
        }
        if let Some(done) = self.with_copy_verify(volume, Verify::poll_run) {
            self.finish_verify_of_copies(volume, done);
        }
        let is_blocked = self.is_blocked(volume);
        self.with_copy_verify(volume, |verify, cx| verify.poll_repair(cx, is_blocked));
    }

    fn finish_verify_of_copies(&mut self, volume: VolumeIndex, Done { compared, is_whole, has_findings }: Done) {
        if is_whole {
            self.volumes[volume].healing.on_verified(self.out.now, compared.contains(self.settings.node_id));
            with_healing(self, volume, |_, cx| announce_verify(cx, compared));
        }
        let number = self.volumes[volume].settings.number;
        if !has_findings {
            return self.out.log(LogLevel::Info, format!("volume {number}: verify done, the copies are equal"));
        }
        self.out.log(LogLevel::Warn, format!("volume {number}: verify done, the copies differ"));
        self.commands.run_handler(&mut self.out, &self.settings, Handler::OutOfSync, Some(volume), None);
    }

    /// Sends the requests for a chunk whose range is locked, and reads it locally.
    pub(super) fn request_digests(&mut self, id: u64, read: LockedRead) {
        let Some((compared, blocks)) = self.rules.copies().volumes[read.volume].verify.chunk(id) else {
            return self.end_locked_read(id, None);
        };
        for node in compared.iter() {
            if let Some(peer) = self.rules.copies().peer_of(node) {
                self.send_copy_message(read.volume, peer, CopyMessage::DigestRequest { id, blocks: blocks.clone() });
            }
        }
        self.read_locked_range(id, read);
    }

    pub(super) fn on_own_blocks_read(&mut self, volume: VolumeIndex, id: u64, data: Option<&[u8]>) {
        let node = self.settings.node_id;
        let digests = data.map(digests_of).unwrap_or_default();
        self.with_copy_verify(volume, |verify, cx| verify.on_digests(cx, node, id, digests));
        self.rules.note_change(&mut self.out);
    }

    pub(crate) fn inspect_copies(&mut self, id: CommandId, volume: VolumeIndex) {
        self.with_copy_verify(volume, |verify, cx| verify.begin_inspection(cx, id));
    }

    pub(crate) fn repair_copies(&mut self, id: CommandId, volume: VolumeIndex, from: Option<NodeId>, keeps_undo: bool) {
        let allowed = self.rules.copies().require_serving_primary();
        let begin = |()| self.with_copy_verify(volume, |verify, cx| verify.begin_repair(cx, id, from, keeps_undo));
        if let Err(refusal) = allowed.and_then(begin) {
            self.out.reply_to_command(id, Err(refusal));
        }
    }

    pub(super) fn on_repair_data(&mut self, id: u64, read: LockedRead, data: Option<Bytes>) {
        match data.filter(|_| self.rules.copies().volumes[read.volume].verify.is_repair_read(id)) {
            Some(data) => self.begin_repair_write(id, read.volume, read.range, Content::Data(data), read.held),
            None => {
                self.release_range_lock(read.volume, read.held);
                self.rules.copies_mut().on_repair_written(&mut self.out, id, false);
            }
        }
    }
}

impl LockedReads {
    pub(super) fn on_digest_request(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        request: u64,
        blocks: Range<u64>,
    ) -> Result<(), Unexpected> {
        let socket = cx.peers[peer].link().ok_or(Unexpected)?.data_socket();
        expect_that(blocks.end <= cx.volumes[volume].blocks() && blocks.end - blocks.start <= CHUNK_BLOCKS)?;
        expect_that(self.len() < SERVED_MAX)?;
        self.begin(cx.ready, &mut cx.volumes[volume], volume, &blocks, Purpose::Serve { peer, socket, request });
        Ok(())
    }
}

/// A copy's part.
impl Resource {
    /// Replies to a `DigestRequest`, unless its connection has ended.
    pub(super) fn send_digests(
        &mut self,
        volume: VolumeIndex,
        (peer, socket): (PeerIndex, SocketId),
        id: u64,
        data: Option<&[u8]>,
    ) {
        if self.peers[peer].link().is_some_and(|link| link.data_socket() == socket) {
            self.send_copy_message(
                volume,
                peer,
                CopyMessage::Digests { id, digests: data.map(digests_of).unwrap_or_default() },
            );
        }
    }
}
