//! The engine's requests to a volume's table, which change no data, and their replies.

use std::collections::VecDeque;

use shimai_checksums::{Outcome, Request};

use super::ChecksumTask;
use crate::disk::io::{LocalDisk, Pending};
use crate::disk::timeout;
use crate::event::DiskError;
use crate::output::Output;

/// The replies that the engine has not taken yet. Each request gets exactly one, also if the disk goes.
#[derive(Debug, Default)]
pub(crate) struct Queries {
    replies: VecDeque<(u64, Result<Outcome, DiskError>)>,
}

impl Queries {
    /// Starts a request. Without a table, its reply is [`Outcome::Done`].
    pub(crate) fn begin(&mut self, out: &mut Output, disk: Option<&mut LocalDisk<'_>>, id: u64, request: Request) {
        match disk {
            None => self.reply(id, Err(timeout::abandoned("the disk is gone"))),
            Some(disk) if !disk.has_checksums() => self.reply(id, Ok(Outcome::Done)),
            Some(disk) => disk.request(out, Pending::Checksums(disk.volume, ChecksumTask::Query(id)), request),
        }
    }

    pub(crate) fn reply(&mut self, id: u64, result: Result<Outcome, DiskError>) {
        self.replies.push_back((id, result));
    }

    pub(crate) fn take_reply(&mut self) -> Option<(u64, Result<Outcome, DiskError>)> {
        self.replies.pop_front()
    }
}
