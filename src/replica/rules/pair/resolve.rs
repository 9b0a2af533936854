//! The `split-brain resolve` command. `split_brain::resolution` describes how the decision reaches the peer.

use std::time::Duration;

use shimai_control::causes::DisconnectCause;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::ConnectionState;

use crate::Resource;
use crate::admin::command::Commands;
use crate::admin::refusal::Refusal;
use crate::connection::reason::DisconnectReason;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, Peers};
use crate::rules::pair::split_brain::resolution::Decision;
use crate::volume::Volumes;

impl Resource {
    /// Connects with the operator's decision. `settle_resolving` replies.
    pub(crate) fn resolve(&mut self, id: CommandId, keeps_ours: bool, without_undo: bool) {
        if let Err(refusal) = self.begin_resolving(keeps_ours, without_undo) {
            return self.out.reply_to_command(id, Err(refusal));
        }
        if let Some(before) = self.commands.resolving.replace(id) {
            let refusal = Refusal::state(StateRefusal::InTransientState, "another command replaced it");
            self.out.reply_to_command(before, Err(refusal));
        }
    }

    fn begin_resolving(&mut self, keeps_ours: bool, without_undo: bool) -> Result<(), Refusal> {
        if self.peers.is_empty() {
            return Err(StateRefusal::NoNetConfig.into());
        }
        if !keeps_ours {
            self.settings.refuse_to_discard(self.role)?;
        }
        let volumes = self.volumes.indices();
        let is_connected =
            |peer: PeerIndex| volumes.clone().any(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
        if self.peers.indices().any(is_connected) {
            let message = format!("{} is connected: there is no split brain to resolve", self.settings.name);
            let refusal = Refusal::configuration(ConfigurationRefusal::AlreadyConnected, message);
            return Err(refusal.next(format!("status {}", shell::quote(&self.settings.name))));
        }
        for peer in self.peers.indices() {
            if !self.peers[peer].connection.is_off() {
                self.end_link(peer, ConnectionState::Disconnecting);
            }
            let state = &mut self.peers[peer];
            state.split_brain.decide(if keeps_ours { Decision::KeepOurs } else { Decision::KeepTheirs }, without_undo);
            state.connection.set_reason(None);
            self.start_connecting(peer, Duration::ZERO);
        }
        Ok(())
    }

    /// Replies to the resolve command once the resync runs, or once the connection attempt has stopped.
    pub(crate) fn settle_resolving(&mut self) {
        use ConnectionState as C;
        let Some(id) = self.commands.resolving else { return };
        let volumes = self.volumes.indices();
        // The loser saves its data before it replies to the source's bitmap. Until then it can still back out.
        let has_resync_started = |conn: C| conn >= C::Connected && !(C::StartingSyncS..=C::WfSyncUuid).contains(&conn);
        let agrees = |peer: PeerIndex| {
            let is_resolved = |volume: VolumeIndex| self.peers[peer].volumes[volume].split_brain.unresolved().is_none();
            volumes.clone().all(|volume| has_resync_started(self.view(volume, peer).conn) && is_resolved(volume))
        };
        let result = if self.peers.indices().all(agrees) {
            Ok(())
        } else if let Some(alone) = self.peers.iter().find(|peer| peer.connection.is_off()) {
            let reason = alone
                .connection
                .reason()
                .map_or_else(|| "the connection attempt was cancelled".into(), ToString::to_string);
            let refusal = Refusal::state(StateRefusal::NeedConnection, reason);
            Err(refusal.next(format!("split-brain show {}", shell::quote(&self.settings.name))))
        } else {
            return;
        };
        self.commands.forget_decision(&mut self.peers);
        self.out.reply_to_command(id, result);
    }

    /// Abandons a command whose operator no longer waits. A split-brain decision is dropped, because a peer that
    /// connects later may have written more since.
    pub(crate) fn cancel_command(&mut self, id: CommandId) {
        self.commands.cancel(id);
        if self.commands.resolving != Some(id) {
            return;
        }
        self.commands.forget_decision(&mut self.peers);
        for peer in self.peers.indices() {
            if self.peers[peer].link().is_some_and(|link| link.awaits_resolution()) {
                self.stand_alone_and_listen(
                    peer,
                    DisconnectReason::new(
                        DisconnectCause::SplitBrain,
                        "the peer did not reply to the split-brain resolution",
                    ),
                );
            }
        }
    }

    /// Disconnects and reconnects with discard-my-data, after the handshake found a split brain that the peer's
    /// operator resolved against this node.
    pub(crate) fn reconnect_to_discard(&mut self, peer: PeerIndex) {
        let message = "the peer's operator chose the peer's data, so this node's data is discarded";
        self.lose_connection(peer, ConnectionState::NetworkFailure, message);
        self.commands.discard_own_data(self.role, &mut self.peers[peer]);
    }
}

impl Peer {
    /// Waits for the peer's reaction after the handshake found a split brain. The peer finds it too, and has received
    /// the decision.
    pub(crate) fn await_peer_resolution(&mut self) {
        if let Some(link) = self.link_mut() {
            link.await_resolution();
        }
    }
}

impl Commands {
    fn forget_decision(&mut self, peers: &mut Peers) {
        self.resolving = None;
        peers.iter_mut().for_each(|peer| peer.split_brain.forget_decision());
    }

    /// True if this node's data can be discarded now: no client has a volume open and no role change is in progress.
    pub(crate) fn may_discard_own_data(&self, volumes: &Volumes) -> bool {
        let is_changing = self.promotion.is_some() || self.demotion.is_some();
        !is_changing && volumes.iter().all(|volume| volume.openers == 0)
    }
}
