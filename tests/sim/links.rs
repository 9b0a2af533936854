//! Simulates the engine's network I/O: performs the state machine's socket actions and delivers socket events.

use bytes::Bytes;
use shimai_model::ids::{HandlerId, SocketId};
use shimai_replica::action::Closing;
use shimai_replica::event::Event;

use crate::network::{Arrived, EndState};
use crate::profile::{MILLISECOND, SECOND, name};
use crate::rng::mix;
use crate::simulation::{ScheduledEvent, Simulation};

impl Simulation {
    pub(crate) fn send(&mut self, socket: SocketId, head: Bytes, payload: Option<Bytes>) {
        let Some((link, side)) = self.network.find(socket) else { return };
        let node = self.network.links.get(&link).map_or(0, |link| link.ends[side].node);
        self.hash = mix(self.hash ^ head.len() as u64 ^ payload.as_ref().map_or(0, |bytes| (bytes.len() as u64) << 20));
        if self.verbose {
            let bytes = head.len() + payload.as_ref().map_or(0, Bytes::len);
            let start = head.slice(..head.len().min(12));
            self.note(|| format!("{}: sends {bytes} bytes on socket {}: {start:02x?}", name(node), socket.0));
        }
        if let Some(parts) = self.filter.filter(node, socket, (head, payload)) {
            self.send_unfiltered(socket, parts);
        }
    }

    pub(crate) fn pump(&mut self, link: u64, side: usize) {
        let Some(arrival) = self.network.pump(link, side, self.now, &mut self.rng.wire) else { return };
        self.schedule_arrival(arrival, link, 1 - side);
        let Some(end) = self.network.links.get_mut(&link).map(|link| &mut link.ends[side]) else { return };
        if !std::mem::replace(&mut end.is_sent_event_pending, true) {
            self.after(self.profile.wire.sent_event_delay, ScheduledEvent::Taken { link, side });
        }
    }

    /// Schedules an arrival check for one end of a link at `time`, unless an earlier one is pending.
    fn schedule_arrival(&mut self, time: u64, link: u64, side: usize) {
        let Some(end) = self.network.links.get_mut(&link).map(|link| &mut link.ends[side]) else { return };
        let time = time.max(self.now);
        if end.arrival_check_at.is_none_or(|planned| time < planned) {
            end.arrival_check_at = Some(time);
            self.at(time, ScheduledEvent::Arrival { link, side });
        }
    }

    pub(crate) fn on_arrival(&mut self, link: u64, side: usize) {
        let Some(end) = self.network.links.get_mut(&link).map(|link| &mut link.ends[side]) else { return };
        end.arrival_check_at.take_if(|planned| *planned <= self.now);
        let node = end.node;
        let socket = end.socket;
        match self.network.arrive(link, side, self.now) {
            Arrived::Nothing => {}
            Arrived::Wait(until) => self.schedule_arrival(until, link, side),
            Arrived::End => self.notify_closed(link, side, "closed by the peer"),
            Arrived::Piece(bytes) => {
                self.pump(link, 1 - side);
                if let Some(next) = self.network.next_arrival(link, side) {
                    self.schedule_arrival(next, link, side);
                }
                self.deliver(node, Event::Received { socket, bytes });
            }
        }
    }

    pub(crate) fn on_taken(&mut self, link: u64, side: usize) {
        let Some(end) = self.network.links.get_mut(&link).map(|link| &mut link.ends[side]) else { return };
        end.is_sent_event_pending = false;
        if end.state == EndState::Open {
            let node = end.node;
            let event = Event::Sent { socket: end.socket, total: end.taken.saturating_sub(end.injected_bytes) };
            self.deliver(node, event);
        }
    }

    pub(crate) fn throttle(&mut self, socket: SocketId, stop: bool) {
        let Some((link, side)) = self.network.find(socket) else { return };
        if let Some(found) = self.network.links.get_mut(&link) {
            found.ends[side].throttled = stop;
        }
    }

    /// Closes a socket at the state machine's request.
    pub(crate) fn close(&mut self, socket: SocketId, how: Closing) {
        let Some((link, side)) = self.network.find(socket) else { return };
        self.keep_late_bytes(link, side);
        if how == Closing::Lingering {
            self.network.stop_delivery(link, side);
            return self.after(SECOND, ScheduledEvent::LingerTimeout { link, side });
        }
        self.network.close(link, side, how == Closing::Drained);
        self.notify_peer_end(link, side);
    }

    /// Schedules a late delivery: a receive in flight may complete after its socket was closed, even after the next
    /// connection was made.
    fn keep_late_bytes(&mut self, number: u64, side: usize) {
        let Some(link) = self.network.links.get(&number) else { return };
        let node = link.ends[side].node;
        let socket = link.ends[side].socket;
        if let Some(((_, bytes), process)) = link.ends[1 - side].wire.front().zip(self.nodes[node].process.as_mut()) {
            process.late.push((socket, bytes.clone()));
            self.after(mix(self.profile.seed ^ number) % (3 * SECOND), ScheduledEvent::LateBytes { node });
        }
    }

    pub(crate) fn on_late_bytes(&mut self, node: usize) {
        if let Some((socket, bytes)) = self.nodes[node].process.as_mut().and_then(|process| process.late.pop()) {
            self.count("data received for closed sockets");
            self.deliver(node, Event::Received { socket, bytes });
        }
    }

    pub(crate) fn on_linger_timeout(&mut self, link: u64, side: usize) {
        self.network.close(link, side, true);
        self.notify_peer_end(link, side);
    }

    fn notify_peer_end(&mut self, link: u64, side: usize) {
        let delay = self.rng.wire.within(self.profile.wire.latency_min, self.profile.wire.latency_max);
        self.after(delay, ScheduledEvent::Arrival { link, side: 1 - side });
    }

    pub(crate) fn on_connect(&mut self, node: usize, incarnation: u32, peer: usize) {
        if !self.is_up(node) || self.nodes[node].incarnation != incarnation {
            return;
        }
        let other = 1 - node;
        let reachable = !self.network.blocked[0] && !self.network.blocked[1];
        if !reachable || !self.is_up(other) {
            let timeout = if reachable { self.profile.wire.latency_max } else { 2 * SECOND };
            let delay = self.rng.wire.spread(MILLISECOND, timeout.max(2 * MILLISECOND));
            self.after(delay, ScheduledEvent::ConnectFailed { node, incarnation, peer });
            return;
        }
        let link = self.network.connect((node, incarnation), (other, self.nodes[other].incarnation));
        for side in 0..2 {
            let delay = self.rng.wire.within(self.profile.wire.latency_min, self.profile.wire.latency_max);
            self.after(delay, ScheduledEvent::Opened { link, side });
        }
    }

    pub(crate) fn on_connect_failed(&mut self, node: usize, incarnation: u32, peer: usize) {
        if self.is_up(node) && self.nodes[node].incarnation == incarnation {
            self.deliver(node, Event::DialFailed { peer, reason: "no answer".into() });
        }
    }

    pub(crate) fn on_handler_end(&mut self, node: usize, incarnation: u32, id: HandlerId, exit: Option<u8>) {
        if self.is_up(node) && self.nodes[node].incarnation == incarnation {
            self.deliver(node, Event::HandlerEnded { id, exit });
        }
    }

    pub(crate) fn on_opened(&mut self, link: u64, side: usize) {
        let Some(found) = self.network.links.get_mut(&link) else { return };
        let cut = found.cut;
        let end = &mut found.ends[side];
        if end.state != EndState::Opening {
            return;
        }
        let node = end.node;
        let socket = end.socket;
        if self.nodes[node].process.is_none() || self.nodes[node].incarnation != end.incarnation {
            end.state = EndState::Gone;
            self.kill_link(link, side);
            return;
        }
        end.state = EndState::Open;
        let event = if side == 0 { Event::Dialled { peer: 0, socket } } else { Event::Accepted { peer: 0, socket } };
        self.note(|| format!("{}: {event:?}", name(node)));
        self.deliver(node, event);
        if cut {
            self.after(MILLISECOND, ScheduledEvent::LinkLossDetected { link, side });
        }
    }

    /// Drops one end of a link without a graceful close. The other end notices when the network allows.
    pub(crate) fn kill_link(&mut self, link: u64, side: usize) {
        self.network.cut(link);
        self.network.drop_end(link, side);
        let delay = self.rng.wire.within(self.profile.wire.latency_min, self.profile.wire.latency_max);
        self.after(delay, ScheduledEvent::LinkLossDetected { link, side: 1 - side });
    }

    pub(crate) fn on_link_loss_detected(&mut self, link: u64, side: usize) {
        let Some(found) = self.network.links.get(&link) else { return };
        let end = &found.ends[side];
        match end.state {
            EndState::Gone => {}
            EndState::Opening => self.after(10 * MILLISECOND, ScheduledEvent::LinkLossDetected { link, side }),
            EndState::Open if self.network.blocked[1 - end.node] && found.ends[1 - side].state == EndState::Gone => {
                self.after(50 * MILLISECOND, ScheduledEvent::LinkLossDetected { link, side });
            }
            EndState::Open => self.notify_closed(link, side, "connection reset"),
        }
    }

    pub(crate) fn notify_closed(&mut self, link: u64, side: usize, reason: &str) {
        let Some(found) = self.network.links.get_mut(&link) else { return };
        let end = &mut found.ends[side];
        if end.state != EndState::Open {
            return;
        }
        end.state = EndState::Gone;
        let node = end.node;
        let socket = end.socket;
        if found.ends.iter().all(|end| end.state == EndState::Gone) {
            self.network.forget(link);
        }
        self.note(|| format!("{}: socket {} ends: {reason}", name(node), socket.0));
        self.deliver(node, Event::Closed { socket, reason: reason.into() });
    }

    /// Closes the sockets of a dead process. With `silently`, as after a power loss, the peer is not notified.
    pub(crate) fn drop_sockets(&mut self, node: usize, silently: bool) {
        let links: Vec<(u64, usize)> = self
            .network
            .links
            .iter()
            .flat_map(|(&number, link)| {
                let mine =
                    move |side: &usize| link.ends[*side].node == node && link.ends[*side].state != EndState::Gone;
                (0..2).filter(mine).map(move |side| (number, side))
            })
            .collect();
        for (link, side) in links {
            if silently {
                self.network.cut(link);
                self.network.drop_end(link, side);
                // A host that is up again answers the peer's next packet with a reset.
                let delay = self.rng.wire.spread(MILLISECOND, 20 * SECOND);
                self.after(delay, ScheduledEvent::LinkLossDetected { link, side: 1 - side });
            } else if self.rng.wire.coin() {
                self.kill_link(link, side);
            } else {
                self.network.close(link, side, true);
                let delay = self.rng.wire.within(self.profile.wire.latency_min, self.profile.wire.latency_max);
                self.after(delay, ScheduledEvent::Arrival { link, side: 1 - side });
            }
        }
    }
}
