//! Passes the commands of one block device to a server that can change, without failing or losing any of them.
//!
//! ```text
//!   Disconnected ──► Replaying ──► Flushing ──► Writing        A lost connection returns to Disconnected.
//!                └─► Reading
//! ```
//!
//! The next server may lack the unflushed writes, because every copy may have lost power. So the forwarder keeps them until a flush,
//! and each connection that may write begins with them.
//!
//! A crash of the forwarder loses what it has kept. Its successor continues only if no other host has restarted since those writes.
//! The caller describes the hosts' starts by one number, the *stamp*.
//!
//! Not here: sockets, and ending the earlier connections before a new one starts, which the server does.

#[cfg(test)]
mod tests;
mod unflushed;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use self::unflushed::UnflushedWrites;
use crate::{CommandKind, NbdErrno, Reply};

/// The unflushed bytes at which the forwarder sends a flush of its own.
const FLUSH_BYTES: u64 = 32 << 20;

/// The unflushed bytes at which writes wait for that flush. The difference lets writes continue during it.
const UNFLUSHED_BYTES_MAX: u64 = 2 * FLUSH_BYTES;

/// What the caller must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a command to the server, with this cookie.
    Send(u64, CommandKind),
    /// Reply to the device's command in this slot. [`Forwarder::unflushed_stamp`] must be stored first.
    Reply(u32, Reply),
}

/// Why a connection must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The next connection sends the commands again.
    #[error("the Primary has failed a request: {0}")]
    Unavailable(String),
    /// The device must fail.
    #[error(
        "its daemon has crashed before a flush, and another host of the volume has failed too, so writes may be lost"
    )]
    WritesMayBeLost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Disconnected,
    Reading,
    Replaying,
    Flushing,
    Writing,
}

/// A command on the current connection.
#[derive(Debug)]
struct Sent {
    /// `None` for a command of the forwarder itself.
    slot: Option<u32>,
    command: CommandKind,
    /// The position of the unflushed writes, and the stamp, when it was sent.
    position: u64,
    stamp: u64,
}

/// The commands of one device, and its unflushed writes.
#[derive(Debug, Default)]
pub struct Forwarder {
    phase: Phase,
    may_trim: bool,
    may_ignore_trims: bool,
    writes_through: bool,
    waiting: VecDeque<(u32, CommandKind)>,
    sent: BTreeMap<u64, Sent>,
    next_cookie: u64,
    unflushed: UnflushedWrites,
    /// The number of flushes in `sent`.
    flushes: usize,
    /// The position of the unflushed writes at the last tick.
    position_at_tick: u64,
    stamp: u64,
    unflushed_stamp: Option<u64>,
    /// The predecessor's `unflushed_stamp`, until a flush has covered its writes.
    inherited_stamp: Option<u64>,
}

impl Forwarder {
    /// Creates the forwarder of a device. `inherited_stamp` is the last [`Self::unflushed_stamp`] of its predecessor.
    #[must_use]
    pub fn new(inherited_stamp: Option<u64>) -> Self {
        Self { inherited_stamp, ..Self::default() }
    }

    /// Sets the stamp. It must be at least as recent as the choice of the server.
    pub fn set_stamp(&mut self, stamp: u64) {
        self.stamp = stamp;
    }

    /// Sets whether a trim that the server does not offer succeeds without effect. By default it is refused, because a loop device
    /// writes zeroes as a trim.
    pub fn set_may_ignore_trims(&mut self, may_ignore_trims: bool) {
        self.may_ignore_trims = may_ignore_trims;
    }

    /// The stamp from before the oldest unflushed write, if there is such a write.
    #[must_use]
    pub fn unflushed_stamp(&self) -> Option<u64> {
        self.inherited_stamp.or(self.unflushed_stamp)
    }

    /// Whether a write waits for a connection that may write.
    #[must_use]
    pub fn needs_write_access(&self) -> bool {
        self.phase == Phase::Reading && !self.waiting.is_empty()
    }

    /// Whether the device's commands reach a server.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Reading | Phase::Writing)
    }

    /// Takes a command of the device.
    pub fn submit(&mut self, slot: u32, command: CommandKind, actions: &mut Vec<Action>) {
        let reply = match command {
            CommandKind::Cache { .. } | CommandKind::Disconnect => Reply::Done,
            CommandKind::BlockStatus(_) | CommandKind::WriteZeroes { fast: true, .. } => refusal(NbdErrno::ENOTSUP),
            CommandKind::Trim { bytes, .. } | CommandKind::WriteZeroes { bytes, .. } if bytes > u32::MAX.into() => {
                refusal(NbdErrno::EINVAL)
            }
            _ => {
                self.waiting.push_back((slot, command));
                return self.advance(actions);
            }
        };
        actions.push(Action::Reply(slot, reply));
    }

    /// Begins to use a connection whose export is open.
    ///
    /// # Errors
    /// The server may lack writes of the predecessor.
    pub fn on_connected(
        &mut self,
        may_write: bool,
        may_trim: bool,
        actions: &mut Vec<Action>,
    ) -> Result<(), ForwardError> {
        assert_eq!(self.phase, Phase::Disconnected, "there is one connection at a time");
        if self.inherited_stamp.is_some_and(|stamp| stamp != self.stamp) {
            return Err(ForwardError::WritesMayBeLost);
        }
        (self.phase, self.may_trim) = (if may_write { Phase::Replaying } else { Phase::Reading }, may_trim);
        for command in self.unflushed.replay() {
            self.send(None, command, actions);
        }
        self.advance(actions);
        Ok(())
    }

    /// Keeps the unanswered commands for the next connection. The caller must drop each pending [`Action::Send`].
    pub fn on_disconnected(&mut self) {
        (self.phase, self.flushes) = (Phase::Disconnected, 0);
        for Sent { slot, command, .. } in std::mem::take(&mut self.sent).into_values().rev() {
            if let Some(slot) = slot {
                self.waiting.push_front((slot, command));
            }
        }
    }

    /// Takes the server's reply: the data of a read, or an error number with its message.
    ///
    /// # Errors
    /// The caller must close the connection.
    pub fn on_reply(
        &mut self,
        cookie: u64,
        result: Result<Bytes, (u32, String)>,
        actions: &mut Vec<Action>,
    ) -> Result<(), ForwardError> {
        if let (Some(sent), Err((errno, message))) = (self.sent.get(&cookie), &result) {
            self.check_error(sent, NbdErrno(*errno), message)?;
        }
        let Some(Sent { slot, command, position, stamp }) = self.sent.remove(&cookie) else { return Ok(()) };
        let reply = match (result, command) {
            (Err((errno, message)), _) => Reply::Error(NbdErrno(errno), message),
            (Ok(data), CommandKind::Read { .. }) => Reply::Data(vec![data]),
            (Ok(_), CommandKind::Flush) => {
                self.flushes -= 1;
                self.unflushed.on_flushed(position);
                (self.inherited_stamp, self.unflushed_stamp) = (None, Some(stamp));
                Reply::Done
            }
            (Ok(_), _) if slot.is_none() => Reply::Done,
            (Ok(_), write) => {
                self.unflushed.record(write);
                self.unflushed_stamp.get_or_insert(stamp);
                Reply::Done
            }
        };
        self.unflushed_stamp.take_if(|_| self.unflushed.is_empty());
        actions.extend(slot.map(|slot| Action::Reply(slot, reply)));
        self.advance(actions);
        Ok(())
    }

    /// Returns `Ok` for an error that the device gets. A failed flush is not one: a replay restores what the server has lost.
    fn check_error(&self, sent: &Sent, errno: NbdErrno, message: &str) -> Result<(), ForwardError> {
        let has_stopped_serving = [NbdErrno::EPERM, NbdErrno::ESHUTDOWN].contains(&errno);
        if !has_stopped_serving && self.inherited_stamp.is_some() {
            return Err(ForwardError::WritesMayBeLost);
        }
        if has_stopped_serving || sent.slot.is_none() || sent.command == CommandKind::Flush {
            return Err(ForwardError::Unavailable(message.to_owned()));
        }
        Ok(())
    }

    /// Flushes the writes that were already unflushed at the previous tick, so that an idle device keeps none.
    pub fn on_tick(&mut self, actions: &mut Vec<Action>) {
        let position = self.unflushed.position();
        if self.unflushed.bytes() > position - std::mem::replace(&mut self.position_at_tick, position) {
            self.flush(actions);
        }
    }

    /// Flushes, and makes each later write durable, so that a successor inherits no unflushed writes.
    pub fn begin_write_through(&mut self, actions: &mut Vec<Action>) {
        self.writes_through = true;
        self.advance(actions);
    }

    fn advance(&mut self, actions: &mut Vec<Action>) {
        match self.phase {
            // This flush also covers the writes of a predecessor, and those of the previous writer.
            Phase::Replaying if self.sent.is_empty() => {
                self.phase = Phase::Flushing;
                self.send(None, CommandKind::Flush, actions);
            }
            Phase::Flushing if self.sent.is_empty() => self.phase = Phase::Writing,
            _ => {}
        }
        if self.unflushed.bytes() >= FLUSH_BYTES || self.writes_through && !self.unflushed.is_empty() {
            self.flush(actions);
        }
        while self.waiting.front().is_some_and(|(_, command)| self.may_send(command))
            && let Some((slot, mut command)) = self.waiting.pop_front()
        {
            if let CommandKind::Write { fua, .. }
            | CommandKind::Trim { fua, .. }
            | CommandKind::WriteZeroes { fua, .. } = &mut command
            {
                *fua |= self.writes_through;
            }
            match command {
                CommandKind::Trim { .. } if !self.may_trim => {
                    let reply = if self.may_ignore_trims { Reply::Done } else { refusal(NbdErrno::ENOTSUP) };
                    actions.push(Action::Reply(slot, reply));
                }
                _ => self.send(Some(slot), command, actions),
            }
        }
    }

    fn may_send(&self, command: &CommandKind) -> bool {
        match command {
            CommandKind::Read { .. } | CommandKind::Flush => self.is_serving(),
            _ => self.phase == Phase::Writing && self.unflushed.bytes() < UNFLUSHED_BYTES_MAX,
        }
    }

    fn flush(&mut self, actions: &mut Vec<Action>) {
        if self.phase == Phase::Writing && self.flushes == 0 {
            self.send(None, CommandKind::Flush, actions);
        }
    }

    fn send(&mut self, slot: Option<u32>, command: CommandKind, actions: &mut Vec<Action>) {
        self.next_cookie += 1;
        self.flushes += usize::from(command == CommandKind::Flush);
        actions.push(Action::Send(self.next_cookie, command.clone()));
        self.sent
            .insert(self.next_cookie, Sent { slot, command, position: self.unflushed.position(), stamp: self.stamp });
    }
}

fn refusal(errno: NbdErrno) -> Reply {
    Reply::Error(errno, String::new())
}
