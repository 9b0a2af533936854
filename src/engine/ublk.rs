//! Serves ublk devices in the resource's ring: turns the kernel's requests into the replica's, and the results into replies.
//!
//! A device counts as one client of the NBD server, which orders its requests with those of the other clients and counts
//! it as an opener.
//!
//! ```text
//!   serving ──close, or the driver ends a command──► closed: every request fails ──the device is removed──► dropped
//! ```
//!
//! Invariants: a closed device never gives the replica another request. It holds no request either, because removing the
//! device waits for those. It counts as an opener until the replica has completed its requests.
//!
//! Not here: creating, recovering and removing devices, which blocks (`daemon::devices`).

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_io::buffer::BufferPool;
use shimai_io::ring::Ring;
use shimai_io::ublk::{QUEUE_DEPTH, UblkOperation, UblkQueue, UblkRequest};
use shimai_model::ids::RequestId;
use shimai_model::units::{Sector, SectorRange};
use shimai_replica::event::{Request, RequestKind};

use super::nbd::client::{request_id_of, split_request_id};

/// A command's tag in the ring is the client id, followed by this many bits for the tag of the queue.
const TAG_BITS: u32 = u16::BITS;

/// A message from the daemon about a ublk device.
pub enum UblkMessage {
    /// Serve this device.
    Serve(Box<UblkAttachment>),
    /// Fail all requests of the device with this token.
    Close(u64),
}

/// Why a resource does not serve a device.
#[derive(Debug, thiserror::Error)]
pub enum UblkRefusal {
    #[error("{reason}")]
    Export { reason: String },
    #[error("the node has been demoted since the device was created")]
    Demoted,
    #[error("the volume is not served")]
    NotServed,
    #[error(transparent)]
    Connect { error: std::io::Error },
    #[error("cannot fetch requests from the ublk driver: {error}")]
    Fetch {
        #[source]
        error: std::io::Error,
    },
}

/// A device to serve.
pub struct UblkAttachment {
    pub token: u64,
    pub queue: UblkQueue,
    /// The NBD export name of the volume, which may name a tenure.
    pub export: String,
    /// The period as Primary to which the device belongs.
    pub promotion_id: Option<u64>,
    /// Called when the device can be started, or with the reason for a refusal.
    pub on_ready: Box<dyn FnOnce(Result<(), UblkRefusal>) + Send>,
    pub on_closed: ClosedCallback,
}

/// Called with the reason when a device is closed. It is dropped if the resource's thread ends first.
pub(crate) type ClosedCallback = Box<dyn FnOnce(String) + Send>;

struct ServedQueue {
    token: u64,
    volume: usize,
    queue: UblkQueue,
    /// `None` once the device is closed.
    on_closed: Option<ClosedCallback>,
    /// For each tag that awaits a reply, the result that reports success.
    held: [Option<i32>; QUEUE_DEPTH as usize],
    /// The replies that are not in the ring yet.
    replies: Vec<(u16, i32)>,
    /// The number of requests that the replica has not completed.
    running: usize,
    /// The number of commands in the ring.
    fetching: usize,
    is_opener: bool,
    /// Whether the device is left to the next daemon, so that it gets no more replies.
    is_abandoned: bool,
}

impl ServedQueue {
    fn close(&mut self, reason: &str) {
        let held = (0..).zip(&mut self.held).filter_map(|(tag, held)| held.take().map(|_| (tag, -libc::EIO)));
        self.replies.extend(held);
        if let Some(on_closed) = self.on_closed.take() {
            on_closed(reason.to_owned());
        }
    }

    /// Returns the request for the replica and the result that reports its success, or `None` if it must fail.
    fn translate(&self, tag: u16, pool: &BufferPool) -> Option<(RequestKind, i32)> {
        self.on_closed.as_ref()?;
        let UblkRequest { operation, start_sector, bytes, fua, .. } = self.queue.request(tag);
        let range = || SectorRange::from_bytes(Sector(start_sector), bytes);
        Some(match operation {
            UblkOperation::Read => (RequestKind::Read(range()), bytes.try_into().ok()?),
            UblkOperation::Write => {
                let mut buffer = pool.take(bytes as usize);
                self.queue.read_payload(tag, &mut buffer).ok()?;
                (
                    RequestKind::Write { start: Sector(start_sector), payload: buffer.freeze(), fua },
                    bytes.try_into().ok()?,
                )
            }
            UblkOperation::Flush => (RequestKind::Flush, 0),
            UblkOperation::Discard => (RequestKind::Trim { range: range(), fua }, 0),
            UblkOperation::WriteZeroes { may_unmap } => {
                (RequestKind::WriteZeroes { range: range(), may_unmap, fua }, 0)
            }
            _ => return None,
        })
    }
}

/// The ublk devices of a resource, by client id.
#[derive(Default)]
pub(super) struct UblkQueues {
    queues: BTreeMap<u64, ServedQueue>,
    /// An empty vector, kept to reuse its allocation.
    results: Vec<(u64, i32)>,
}

impl std::fmt::Debug for UblkQueues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.queues.keys()).finish()
    }
}

impl UblkQueues {
    /// Starts fetching a device's requests. Returns whether the device has become an opener of the volume.
    pub(super) fn insert(&mut self, client: u64, volume: usize, attachment: UblkAttachment, ring: &mut Ring) -> bool {
        let UblkAttachment { token, queue, on_ready, on_closed, .. } = attachment;
        if let Err(error) = queue.fetch_all(ring, client << TAG_BITS) {
            on_ready(Err(UblkRefusal::Fetch { error }));
            return false;
        }
        let served = ServedQueue {
            token,
            volume,
            queue,
            on_closed: Some(on_closed),
            held: [None; QUEUE_DEPTH as usize],
            replies: Vec::new(),
            running: 0,
            fetching: QUEUE_DEPTH.into(),
            is_opener: true,
            is_abandoned: false,
        };
        self.queues.insert(client, served);
        on_ready(Ok(()));
        true
    }

    /// Takes the ring's command results, and passes each new request to `submit`.
    pub(super) fn receive(&mut self, ring: &mut Ring, pool: &BufferPool, mut submit: impl FnMut(Request)) {
        ring.command_results(&mut self.results);
        for (ring_tag, result) in self.results.drain(..) {
            let client = ring_tag >> TAG_BITS;
            let tag = ring_tag as u16;
            let Some(served) = self.queues.get_mut(&client) else { continue };
            served.fetching -= 1;
            if served.is_abandoned {
                continue;
            }
            if result < 0 {
                served
                    .close(&format!("the ublk driver has stopped it: {}", std::io::Error::from_raw_os_error(-result)));
            } else if let Some((kind, success)) = served.translate(tag, pool) {
                served.held[usize::from(tag)] = Some(success);
                served.running += 1;
                let id = request_id_of(client, tag.into(), matches!(kind, RequestKind::Read(_)));
                submit(Request { id, volume: served.volume, kind });
            } else {
                served.replies.push((tag, -libc::EIO));
            }
        }
    }

    /// The volume of a client that is a ublk device.
    pub(super) fn volume_of(&self, client: u64) -> Option<usize> {
        self.queues.get(&client).map(|served| served.volume)
    }

    /// Whether the client is a ublk device that is not closed.
    pub(super) fn is_serving(&self, client: u64) -> bool {
        self.queues.get(&client).is_some_and(|served| served.on_closed.is_some())
    }

    /// Queues the reply to a request: `None` for a failure, and otherwise the data if it is a read.
    pub(super) fn complete(&mut self, id: RequestId, data: Option<Vec<Bytes>>) {
        let (client, slot, is_read) = split_request_id(id);
        let served = self.queues.get_mut(&client).expect("a device is kept until its requests complete");
        served.running -= 1;
        let Some(success) = served.held[slot as usize].take() else { return };
        let tag = slot as u16;
        let is_delivered = |pieces: Vec<Bytes>| {
            let pieces = pieces.iter().map(|piece| &piece[..]);
            !is_read || served.queue.write_payload(tag, pieces).is_ok_and(|bytes| bytes == success as usize)
        };
        let result = if data.is_some_and(is_delivered) { success } else { -libc::EIO };
        served.replies.push((tag, result));
    }

    /// Closes the device with this token, or all devices.
    pub(super) fn close(&mut self, token: Option<u64>, reason: &str) {
        let selected = self.queues.values_mut().filter(|served| token.is_none_or(|token| token == served.token));
        selected.for_each(|served| served.close(reason));
    }

    /// Stops serving all devices without failing a request. The kernel gives the unanswered ones to the next daemon.
    pub(super) fn abandon(&mut self) {
        for served in self.queues.values_mut().filter(|served| served.on_closed.is_some()) {
            served.held.fill(None);
            (served.on_closed, served.is_abandoned) = (None, true);
        }
    }

    /// Whether the driver can still announce a request.
    pub(super) fn is_fetching(&self) -> bool {
        self.queues.values().any(|served| served.fetching > 0)
    }

    /// The number of devices that have a volume open.
    pub(super) fn opener_count(&self) -> usize {
        self.queues.values().filter(|served| served.is_opener).count()
    }

    /// Whether no device has a volume open.
    pub(super) fn is_idle(&self) -> bool {
        !self.queues.values().any(|served| served.is_opener)
    }

    /// Puts the replies into the ring. Calls `on_left` with the volume of each device that stops being an opener.
    pub(super) fn pump(&mut self, ring: &mut Ring, mut on_left: impl FnMut(usize)) {
        self.queues.retain(|client, served| {
            let ServedQueue { queue, replies, fetching, .. } = served;
            *fetching += replies.len();
            replies.retain(|(tag, result)| !queue.commit(ring, *tag, *result, client << TAG_BITS));
            *fetching -= replies.len();
            if served.on_closed.is_none() && served.running == 0 && std::mem::take(&mut served.is_opener) {
                on_left(served.volume);
            }
            served.is_opener || served.fetching > 0 || !served.replies.is_empty()
        });
    }
}
