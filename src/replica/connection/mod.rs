//! The life cycle of a peer connection: joins two sockets into a link, sends and reads packets, and reconnects after a
//! loss.

pub(crate) mod digests;
pub(super) mod establish;
pub(super) mod extension;
pub(super) mod handshake;
pub(super) mod keepalive;
pub(super) mod link;
pub(super) mod nbd_port;
pub(super) mod packet;
pub(super) mod rejoin;
pub(super) mod sender;
pub(super) mod state;
pub(super) mod sync_parameters;

use std::time::Duration;

use bytes::Bytes;

use super::Resource;
use super::action::{Action, Closing, LogLevel};
use super::state::promotion::Promotion;
use crate::model::ids::SocketId;
use crate::model::member::Incarnation;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::BLOCK_BYTES;
use crate::replica::disk::io::Pending;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, Stream};
use crate::wire::packet::Word;
use establish::{Establish, Pair, Step, Timeouts};
use link::{Connection, Link, Phase};

/// Pause before the first attempt after a connection was lost, so that the peer has noticed too.
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The size of the "initial data" packet: one header in the oldest format.
const INTRODUCTION_BYTES: u64 = 8;
/// The lower bound, regardless of `max-buffers`, for received write bytes that may wait for the disk. Enough to keep a
/// disk busy.
const RECEIVED_BYTES_MIN: u64 = 4 << 20;
/// The number of queued peer reads at which the data stream is throttled. More than any peer requests at once.
const WISHES_MAX: u64 = 1 << 16;
/// The number of peer writes and barriers waiting for local disks at which the data stream is throttled. The byte limit
/// misses zeroes and barriers, which have no payload.
const UNWRITTEN_MAX: u64 = 1 << 16;
/// The hard limit on each of those two packet counts, above which the connection is dropped. It matters when the stream
/// cannot be throttled because it may carry the packet that ends the wait.
pub(super) const FLOOD_PACKETS: u64 = 1 << 20;
/// The hard limit on received write bytes: twice the largest `max-buffers`, and twice what applications can have in
/// flight with protocol C.
pub(super) const FLOOD_BYTES: u64 = 1 << 30;

/// The most bytes queued on the meta stream: 400,000 acknowledgements, far more than a peer has requests open.
pub(super) const ANSWERS_BYTES_MAX: u64 = 16 << 20;

impl Resource {
    /// Starts connecting to the peer, with the first dial after `pause`.
    pub(super) fn start_connecting(&mut self, peer: PeerIndex, pause: Duration) {
        let jitter = Duration::from_millis(self.random.next_u64() % 50);
        self.stop_listening(peer);
        let now = self.out.now;
        let state = &mut self.peers[peer];
        let pause = if pause.is_zero() { pause } else { pause + jitter };
        let times = Timeouts::of(&state.settings);
        let establish = Establish::begin(now, pause, times, state.settings.address_is_lower);
        state.connection = Connection::Establishing(Box::new(establish));
        self.set_connection(peer, ConnectionState::Unconnected);
        self.set_connection(peer, ConnectionState::WfConnection);
        self.on_establish_timer(peer);
    }

    pub(super) fn on_establish_timer(&mut self, peer: PeerIndex) {
        let now = self.out.now;
        self.establish(peer, |establish, steps| establish.on_timer(now, steps));
    }

    /// Runs one step of `Establish` and performs its actions. A complete socket pair becomes the link.
    fn establish(&mut self, peer: PeerIndex, step: impl FnOnce(&mut Establish, &mut Vec<Step>)) {
        let mut steps = Vec::new();
        if !matches!(self.peers[peer].connection, Connection::Establishing(_)) {
            return;
        }
        let is_durable = self.volumes.iter().all(super::volume::Volume::superblock_is_durable);
        let drained = self.is_drained(peer) && self.resync_is_drained(peer) && is_durable;
        let drained = drained && self.commands.promotion.as_ref().is_none_or(Promotion::is_fencing);
        // A peer being removed from the in-sync set may reconnect only after that is committed. It then finds a newer
        // generation.
        let is_welcome = !self.lease.awaits_manager() || self.peers[peer].kept.is_some();
        let drained = drained && is_welcome && self.lease.allows_connection(peer);
        let Connection::Establishing(establish) = &mut self.peers[peer].connection else { return };
        step(establish, &mut steps);
        // The previous connection's writes must be on disk before a new one compares generations, and nothing that it
        // compares may be changing.
        let complete = establish.is_complete() && drained;
        if complete {
            let old = std::mem::replace(&mut self.peers[peer].connection, Connection::Off);
            let Connection::Establishing(establish) = old else { unreachable!("seen above") };
            let pair = establish.finish(&mut steps);
            self.perform_establish(peer, &steps);
            self.begin_link(peer, pair);
        } else {
            self.perform_establish(peer, &steps);
        }
    }

    /// Lets a new connection proceed after the previous connection's last write has finished.
    pub(super) fn after_receive_drained(&mut self, peer: PeerIndex) {
        self.establish(peer, |_, _| {});
    }

    /// Retries complete socket pairs that waited for disk I/O before becoming a link.
    pub(super) fn settle_links(&mut self) {
        for peer in self.peers.indices() {
            if matches!(&self.peers[peer].connection, Connection::Establishing(it) if it.is_complete()) {
                self.establish(peer, |_, _| {});
            }
        }
    }

    /// True while the handshake compares the nodes' states. No request may change the role or a disk meanwhile.
    pub(super) fn is_shaking_hands(&self, peer: PeerIndex) -> bool {
        self.volumes.indices().any(|volume| {
            self.view(volume, peer).conn == ConnectionState::WfReportParams && !self.is_unknown_to_peer(volume, peer)
        })
    }

    /// True if no flush or checksum from the previous connection's resync is in flight. Its completion would be
    /// attributed to the next resync.
    fn resync_is_drained(&self, peer: PeerIndex) -> bool {
        !self.pending.iter().any(|(_, ticketed)| match &ticketed.pending {
            Pending::TargetFlush(_, of, _) => *of == peer,
            Pending::TargetChecksum(..) => true,
            _ => false,
        })
    }

    fn perform_establish(&mut self, peer: PeerIndex, steps: &[Step]) {
        establish::perform(&mut self.out, peer, |_, all| all.extend_from_slice(steps));
    }

    /// Waits for the peer's reaction after the handshake found a split brain. The peer finds it too, and has received
    /// the decision.
    pub(in crate::replica) fn await_verdict(&mut self, peer: PeerIndex) {
        if let Some(link) = self.peers[peer].link_mut() {
            link.awaits_verdict = true;
        }
    }

    /// Goes StandAlone, but accepts resolution connections so that an operator on either node can resolve the split
    /// brain.
    pub(in crate::replica) fn stand_alone_and_listen(&mut self, peer: PeerIndex, reason: &str) {
        let supports_resolution = self.has_feature(peer, Features::WORDS);
        self.stand_alone(peer, reason);
        if supports_resolution && !self.going_down {
            self.peers[peer].split_brain.listen();
        }
    }

    /// Accepts no more resolution connections from the peer.
    pub(in crate::replica) fn stop_listening(&mut self, peer: PeerIndex) {
        self.peers[peer].split_brain.stop_listening(&mut self.out, peer);
    }

    /// Starts connecting again after `pause`, or goes StandAlone if the resource is going down.
    pub(in crate::replica) fn reconnect(&mut self, peer: PeerIndex, pause: Duration) {
        if self.going_down {
            self.set_connection(peer, ConnectionState::StandAlone);
        } else {
            self.start_connecting(peer, pause);
        }
    }

    pub(super) fn on_dialled(&mut self, peer: PeerIndex, socket: SocketId) {
        if !matches!(self.peers[peer].connection, Connection::Establishing(_)) {
            self.out.actions.push(Action::Close { socket, how: Closing::AtOnce });
            return;
        }
        let now = self.out.now;
        self.establish(peer, |establish, steps| establish.on_dialled(now, socket, steps));
    }

    pub(super) fn on_dial_failed(&mut self, peer: PeerIndex, reason: &str) {
        let jitter = self.random.next_u64();
        let now = self.out.now;
        if matches!(self.peers[peer].connection, Connection::Establishing(_)) {
            let state = &mut self.peers[peer];
            let before = match (&state.attempts.last_refusal, &state.attempts.last_loss) {
                (Some(why), _) => format!(" (last incoming connection: {why})"),
                (None, Some(why)) => format!(" (the last connection ended: {why})"),
                (None, None) => String::new(),
            };
            state.attempts.reason = Some(format!("cannot reach {}: {reason}{before}", state.settings.name));
        }
        self.establish(peer, |establish, _| establish.on_dial_failed(now, jitter));
    }

    pub(super) fn on_accepted(&mut self, peer: PeerIndex, socket: SocketId) {
        if self.peers[peer].split_brain.is_listening() {
            let state = &mut self.peers[peer];
            return state.split_brain.on_accepted(&mut self.out, peer, &state.settings, socket);
        }
        if !matches!(self.peers[peer].connection, Connection::Establishing(_)) {
            self.out.actions.push(Action::Close { socket, how: Closing::AtOnce });
            return;
        }
        let now = self.out.now;
        self.establish(peer, |establish, steps| establish.on_accepted(now, socket, steps));
    }

    pub(super) fn on_received(&mut self, socket: SocketId, bytes: Bytes) {
        for peer in self.peers.indices() {
            match &mut self.peers[peer].connection {
                Connection::Linked(link)
                    if link.data == socket || Mutant::AcceptOldConnectionBytes.active() && link.meta != socket =>
                {
                    link.last_received = self.out.now;
                    link.data_reader.push(bytes);
                    return self.read_packets(peer, Stream::Data);
                }
                Connection::Linked(link) if link.meta == socket => {
                    link.last_received = self.out.now;
                    link.meta_reader.push(bytes);
                    return self.read_packets(peer, Stream::Meta);
                }
                Connection::Establishing(_) => {
                    let (now, bytes) = (self.out.now, bytes.clone());
                    self.establish(peer, |establish, steps| establish.on_received(now, socket, bytes, steps));
                }
                Connection::Off => self.on_resolution_received(peer, socket, &bytes),
                Connection::Linked(_) => {}
            }
        }
    }

    fn begin_link(&mut self, peer: PeerIndex, pair: Pair) {
        let now = self.out.now;
        let state = &mut self.peers[peer];
        (state.attempts.reason, state.attempts.last_refusal, state.attempts.last_loss) = (None, None, None);
        state.receiver.forget_connection();
        state.volumes.iter_mut().for_each(super::peer::PeerVolume::forget_connection);
        state.connection = Connection::Linked(Box::new(Link {
            data: pair.data,
            meta: pair.meta,
            data_reader: pair.data_reader,
            meta_reader: pair.meta_reader,
            phase: Phase::Features,
            version: PROTOCOL_BEFORE_AGREEMENT,
            features: Features::default(),
            resolve: pair.resolve,
            peer_protocol: None,
            start: None,
            opened: now,
            last_received: now,
            ping_sent: None,
            pings: 0,
            pings_answered: 0,
            // On a dialled socket, the initial packet was sent before counting began.
            data_queued: if pair.data_accepted { 0 } else { INTRODUCTION_BYTES },
            data_sent: 0,
            meta_queued: 0,
            meta_sent: 0,
            data_progress: now,
            throttled: false,
            replies: std::collections::VecDeque::new(),
            reply_bytes: 0,
            reads_asked: std::collections::BTreeSet::new(),
            handed: std::collections::VecDeque::new(),
            early: None,
            leaving: false,
            outdated: false,
            awaits_verdict: false,
        }));
        self.set_connection(peer, ConnectionState::WfReportParams);
        self.begin_handshake(peer);
        self.read_packets(peer, Stream::Data);
        self.read_packets(peer, Stream::Meta);
    }

    /// Processes all complete packets buffered for a stream. This may end the link.
    pub(super) fn read_packets(&mut self, peer: PeerIndex, stream: Stream) {
        loop {
            if stream == Stream::Data && self.is_flooded(peer) {
                let reason = "it sends on and on, and what it has sent cannot be done yet";
                return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            }
            let Some(link) = self.peers[peer].link_mut() else { return };
            if stream == Stream::Data && link.early.is_some() {
                return;
            }
            if link.meta_queued > link.meta_sent + ANSWERS_BYTES_MAX {
                return self.lose_connection(
                    peer,
                    ConnectionState::ProtocolError,
                    "the peer sends requests but does not read the replies",
                );
            }
            let reader = if stream == Stream::Data { &mut link.data_reader } else { &mut link.meta_reader };
            match reader.next() {
                Ok(Some((volume, packet))) if stream == Stream::Data => self.take_in_turn(peer, volume, packet),
                Ok(Some((volume, packet))) => {
                    self.on_packet(peer, stream, volume, packet);
                    self.resume_early(peer);
                }
                Ok(None) => return,
                Err(error) if error.is_final() => {
                    return self.refuse_caller(peer, &error.to_string());
                }
                Err(error) => return self.lose_connection(peer, ConnectionState::ProtocolError, &error.to_string()),
            }
        }
    }

    /// Bytes queued on the data stream that the socket has not accepted yet.
    pub(super) fn backlog(&self, peer: PeerIndex) -> u64 {
        self.peers[peer].link().map_or(0, |link| link.data_queued - link.data_sent)
    }

    /// The number of waiting peer packets: first writes and barriers, then read requests.
    fn waiting_packets(&self, peer: PeerIndex) -> [u64; 2] {
        let towards = &self.peers[peer];
        let held: usize = towards.volumes.iter().map(|volume| volume.receiver.throttled_reads()).sum();
        [self.receiver.write_count() + towards.receiver.epochs().barriers(), towards.receiver.queued_reads() + held]
            .map(|count| count as u64)
    }

    fn is_flooded(&self, peer: PeerIndex) -> bool {
        let is_much = self.peers[peer].receiver.received_bytes() > FLOOD_BYTES;
        let are_many = self.waiting_packets(peer).iter().any(|count| *count > FLOOD_PACKETS);
        (is_much || are_many) && self.peers[peer].link().is_some()
    }

    /// Pauses reading the data stream while too much received work waits, and resumes at half the limit. The backlog
    /// drains through the local disks alone, so two throttled nodes cannot deadlock.
    pub(super) fn regulate(&mut self, peer: PeerIndex) {
        let stop = self.must_throttle(peer);
        if let Some(link) = self.peers[peer].link_mut() {
            link.set_throttled(&mut self.out, stop);
        }
    }

    /// True if the data stream must not be read now.
    pub(super) fn must_throttle(&self, peer: PeerIndex) -> bool {
        let Some(link) = self.peers[peer].link() else { return false };
        let writes_max = u64::from(self.peers[peer].settings.buffers_max) * BLOCK_BYTES;
        // Do not throttle while a source's writes wait for the resync UUID: that packet is behind them in the stream,
        // and writes for other volumes may be in a later epoch.
        let wait_for_name = self
            .volumes
            .iter()
            .zip(self.peers[peer].volumes.iter())
            .any(|(volume, at)| volume.receiver.has_writes_awaiting_uuid() && at.resync.uuid().is_none());
        let [unwritten, wishes] = self.waiting_packets(peer);
        let (received, unwritten) =
            if wait_for_name { (0, 0) } else { (self.peers[peer].receiver.received_bytes(), unwritten) };
        let loads = [(received, writes_max.max(RECEIVED_BYTES_MIN)), (unwritten, UNWRITTEN_MAX), (wishes, WISHES_MAX)];
        let share = if link.throttled { 2 } else { 1 };
        link.early.is_some() || loads.into_iter().any(|(load, most)| load > most / share) && !self.is_contested(peer)
    }

    pub(super) fn on_sent(&mut self, socket: SocketId, total: u64) {
        if let Some(link) = self.peers.iter_mut().filter_map(|peer| peer.link_mut()).find(|link| link.meta == socket) {
            return link.meta_sent = total;
        }
        let now = self.out.now;
        let Some(peer) =
            self.peers.indices().find(|peer| self.peers[*peer].link().is_some_and(|link| link.data == socket))
        else {
            return;
        };
        let link = self.peers[peer].link_mut().expect("just found");
        if total > link.data_sent {
            link.data_sent = total;
            link.data_progress = now;
        }
        while let Some((_, bytes)) = link.replies.front().copied().filter(|(end, _)| *end <= total) {
            link.replies.pop_front();
            link.reply_bytes -= bytes;
        }
        let mut handed = Vec::new();
        while let Some((mark, write)) = link.handed.front().copied().filter(|(mark, _)| *mark <= total) {
            debug_assert!(mark <= total, "in order");
            link.handed.pop_front();
            handed.push(write);
        }
        for write in handed {
            if self.requests.writes.contains(write) {
                self.on_handed_to_socket(write, peer);
            }
        }
        self.regulate(peer);
        // Resume any bitmap transfer that waited for the socket.
        for volume in self.volumes.indices() {
            self.pump_bitmap(volume, peer);
        }
    }

    pub(super) fn on_closed(&mut self, socket: SocketId, reason: &str) {
        let now = self.out.now;
        for peer in self.peers.indices() {
            let linked = self.peers[peer].link().filter(|link| link.data == socket || link.meta == socket);
            if let Some(link) = linked {
                let state = if link.leaving { ConnectionState::TearDown } else { ConnectionState::NetworkFailure };
                let stream = if link.data == socket { "data" } else { "meta" };
                let sentence = format!("the {stream} connection ended: {reason}");
                return self.lose_connection(peer, state, &sentence);
            }
            self.peers[peer].split_brain.on_closed(&mut self.out, peer, socket);
            self.establish(peer, |establish, steps| {
                establish.on_closed(now, socket, steps);
            });
        }
    }

    /// Ends the connection after a failure that may be transient, and starts reconnecting.
    pub(super) fn lose_connection(&mut self, peer: PeerIndex, state: ConnectionState, reason: &str) {
        if self.peers[peer].link().is_none() {
            return;
        }
        let name = self.peers[peer].settings.name.clone();
        let level = if state == ConnectionState::TearDown { LogLevel::Info } else { LogLevel::Warn };
        self.log(level, format!("connection to {name}: {reason}"));
        self.end_link(peer, state);
        self.peers[peer].attempts.reason = Some(reason.to_owned());
        self.peers[peer].attempts.last_loss = Some(reason.to_owned());
        self.reconnect(peer, RECONNECT_PAUSE);
    }

    /// Goes StandAlone until an operator reconnects. The sockets linger so that the peer can reach the same result from
    /// the packets already sent: kernel DRBD treats a closed meta stream as a network failure and ignores the rest of
    /// the data stream.
    pub(super) fn stand_alone(&mut self, peer: PeerIndex, reason: &str) {
        let name = self.peers[peer].settings.name.clone();
        self.log(LogLevel::Error, format!("connection to {name}: {reason}"));
        self.close_link(peer, ConnectionState::Disconnecting, Closing::Lingering);
        self.peers[peer].attempts.reason = Some(reason.to_owned());
        self.peers[peer].attempts.last_loss = Some(reason.to_owned());
    }

    /// Like `stand_alone`, but keeps reconnecting if the remote end has not authenticated yet, so that an unknown host
    /// cannot make this node StandAlone.
    pub(super) fn refuse_caller(&mut self, peer: PeerIndex, reason: &str) {
        let state = &self.peers[peer];
        let is_stranger = state.link().is_some_and(|link| match link.phase {
            Phase::Features => state.digests.authentication.is_some(),
            Phase::Challenge(_) | Phase::Response(_) => true,
            Phase::Protocol | Phase::Introduction | Phase::Up => false,
        });
        self.stand_alone(peer, reason);
        if is_stranger && !self.going_down {
            self.peers[peer].attempts.last_refusal = Some(reason.to_owned());
            self.start_connecting(peer, self.peers[peer].settings.connect_interval);
        }
    }

    /// Ends the connection or connection attempt. `state` gives the cause; Disconnecting ends in StandAlone.
    pub(super) fn end_link(&mut self, peer: PeerIndex, state: ConnectionState) {
        // The node that asked to disconnect closes the sockets. If this node closed right after its reply, kernel DRBD
        // might see the close first, treat it as a failure, and fence this node.
        let how = if state == ConnectionState::TearDown { Closing::Lingering } else { Closing::Drained };
        self.close_link(peer, state, how);
    }

    fn close_link(&mut self, peer: PeerIndex, state: ConnectionState, how: Closing) {
        self.stop_listening(peer);
        if self.peers[peer].link().is_some_and(|link| matches!(link.phase, Phase::Up)) {
            let writes_too = self.may_write_beside(peer);
            for (at, volume) in self.peers[peer].volumes.iter_mut().zip(self.volumes.iter()) {
                // A connection too short to learn the peer's role changes nothing for writes still awaiting
                // retransmission.
                at.requests.peer_was_primary =
                    writes_too || at.requests.peer_was_primary && !volume.requests.to_retransmit.is_empty();
            }
        }
        let start = self.peers[peer].link().and_then(|link| self.start_in_step(peer, link));
        let old = std::mem::replace(&mut self.peers[peer].connection, Connection::Off);
        match old {
            Connection::Off => {}
            Connection::Establishing(establish) => {
                let mut steps = Vec::new();
                establish.abandon(&mut steps);
                self.perform_establish(peer, &steps);
            }
            Connection::Linked(link) => {
                for socket in [link.data, link.meta] {
                    self.out.actions.push(Action::Close { socket, how });
                }
                self.peers[peer].attempts.last_seen = Some(link.last_received);
                // A peer that only reported being StandAlone after a split brain does not count as having been
                // connected.
                let was_there = !link.peer_protocol.is_some_and(|theirs| theirs.word == Some(Word::Undecided));
                self.set_connection_with(peer, state, link.outdated);
                self.on_link_ended(peer, was_there, start);
            }
        }
        if state == ConnectionState::Disconnecting {
            self.set_connection(peer, ConnectionState::StandAlone);
        }
    }

    /// Abandons all work in flight on an ended link, after the new state and any I/O freeze are in effect. `start` is
    /// the peer's incarnation, if it was in sync.
    fn on_link_ended(&mut self, peer: PeerIndex, was_there: bool, start: Option<Incarnation>) {
        self.peers[peer].role = Role::Unknown;
        for volume in self.volumes.indices() {
            self.decide_alone(volume);
        }
        self.give_up_unconfirmed(peer, start);
        self.give_up_remote_reads(peer);
        self.give_up_peer_writes(peer);
        self.make_way();
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].forget_connection();
            self.give_up_resync(volume, peer);
            self.stop_waiting_for_name(volume);
        }
        self.outdate_stale_disks();
        self.give_up_peer_request(peer);
        self.give_up_resizes(peer);
        if was_there {
            self.fence_lost_peer(peer);
        }
    }

    /// Resolves a Negotiating disk after the connection is lost. Its state comes from its own metadata, unless it
    /// missed writes.
    fn decide_alone(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk_state != DiskState::Negotiating {
            return;
        }
        if let Err(refusal) = self.may_show(volume) {
            self.volumes[volume].backing.set_detach_reason(refusal.sentence);
            return self.fail_disk(volume);
        }
        let best = if self.is_known_stale(volume) { DiskState::Outdated } else { DiskState::UpToDate };
        self.set_disk_state(volume, self.volumes[volume].backing.metadata_disk_state().min(best));
    }

    /// The negotiated protocol version, or the highest supported one without a link.
    pub(super) fn version(&self, peer: PeerIndex) -> u32 {
        self.peers[peer].link().map_or(crate::wire::framing::PROTOCOL_MAX, |link| link.version)
    }

    /// True if the link to the peer has negotiated `feature`.
    pub(super) fn has_feature(&self, peer: PeerIndex, feature: Features) -> bool {
        self.peers[peer].link().is_some_and(|link| link.features.contains(feature))
    }
}
