//! The conformance suite: rings against real files and sockets, on every back end.

mod block_devices;
mod dsync;
mod readiness;
mod zeroing;

use std::collections::BTreeSet;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use bytes::Bytes;

use super::uring::Features;
use super::*;
use crate::block_file::{BlockFile, Create, Mode};
use crate::buffer::{AlignedBuffer, BufferPool, Chunk};
use crate::wake::Mailbox;
use crate::{tcp, unix};

const SIZE: u64 = 8 << 20;

/// Longer than anything here takes; a test that needs it has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

/// What a ring under test runs on.
#[derive(Clone, Copy, Debug)]
enum TestBackend {
    Threads,
    Uring(Features),
}

impl TestBackend {
    fn ring(self, entries: u32) -> Ring {
        Ring::with_driver(match self {
            Self::Threads => Driver::threads().unwrap(),
            Self::Uring(features) => Driver::uring(entries, features).unwrap(),
        })
    }
}

/// Runs a test on threads. Where the kernel has io_uring, also runs it with all features and with those of Linux 5.15.
fn on_each_backend(test: impl Fn(TestBackend)) {
    let urings = Features::probe().inspect_err(|error| eprintln!("not tested on io_uring: {error}"));
    let urings = urings.into_iter().flat_map(|newest| [newest, Features::OLDEST]).map(TestBackend::Uring);
    for backend in std::iter::once(TestBackend::Threads).chain(urings) {
        eprintln!("on {backend:?}");
        test(backend);
    }
}

struct Fixture {
    ring: Ring,
    pool: BufferPool,
}

impl Fixture {
    fn new(backend: TestBackend) -> Self {
        Self { ring: backend.ring(16), pool: BufferPool::new() }
    }

    /// Waits for `count` completions.
    fn wait(&mut self, count: usize) -> Vec<Completion> {
        let deadline = crate::clock::now() + TIMEOUT;
        let mut completions = Vec::new();
        while completions.len() < count {
            assert!(crate::clock::now() < deadline, "only {} of {count} have completed", completions.len());
            self.ring.submit_and_wait(Some(Duration::from_secs(1))).unwrap();
            self.ring.completions(&mut completions);
        }
        completions
    }

    /// Submits one operation and waits for its completion.
    fn perform(&mut self, operation: Operation) -> Completion {
        let key = self.ring.push(operation).unwrap();
        let completion = self.wait(1).remove(0);
        assert_eq!(completion.key, key);
        completion
    }

    fn write(&mut self, file: &BlockFile, offset: u64, pieces: impl Into<Pieces>, durable: bool) -> Completion {
        let file = file.descriptor().clone();
        self.perform(Operation::WriteAt { file, offset, pieces: pieces.into(), durable })
    }

    fn read(&mut self, file: &BlockFile, offset: u64, len: usize) -> Result<AlignedBuffer, RingError> {
        let file = file.descriptor().clone();
        let buffer = self.pool.take(len);
        let completion = self.perform(Operation::ReadAt { file, offset, buffer });
        let Operation::ReadAt { buffer, .. } = completion.operation else { panic!("another operation came back") };
        completion.result.map(|_| buffer)
    }

    fn pattern(&self, len: usize, seed: u8) -> Bytes {
        let mut buffer = self.pool.take(len);
        buffer.iter_mut().enumerate().for_each(|(index, byte)| *byte = (index / 3) as u8 ^ seed);
        buffer.freeze()
    }
}

fn store(directory: impl AsRef<Path>, direct: bool) -> BlockFile {
    let mode = Mode { direct, create: Create::IfMissing { bytes: SIZE }, ..Mode::default() };
    BlockFile::open(directory.as_ref().join("disk"), mode).unwrap()
}

fn transferred(completion: &Completion) -> usize {
    match completion.result {
        Ok(Outcome::Transferred(count)) => count,
        ref other => panic!("{other:?}"),
    }
}

fn pair() -> (Descriptor, UnixStream) {
    let (ours, theirs) = unix::pair().unwrap();
    (ours.into(), theirs.into())
}

#[test]
fn written_data_reads_back_on_every_kind_of_file() {
    on_each_backend(|backend| {
        for directory in [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()] {
            for direct in [false, true] {
                let mut fixture = Fixture::new(backend);
                let file = store(&directory, direct);
                for (len, durable) in
                    [(4096, false), (4096, true), (128 << 10, true), (1 << 20, false), (3 << 20, true)]
                {
                    let bytes = fixture.pattern(len, len.trailing_zeros() as u8);
                    assert_eq!(transferred(&fixture.write(&file, 4096, bytes.clone(), durable)), len);
                    assert_eq!(fixture.read(&file, 4096, len).unwrap()[..], bytes[..]);
                }
                let pieces = vec![fixture.pattern(4096, 1), fixture.pattern(8192, 2), fixture.pattern(4096, 3)];
                assert_eq!(transferred(&fixture.write(&file, 0, pieces.clone(), true)), 16384);
                assert_eq!(fixture.read(&file, 0, 16384).unwrap()[..], pieces.concat());
                let file = file.descriptor().clone();
                fixture.perform(Operation::WriteBack { file: file.clone() }).result.unwrap();
                let sync = fixture.perform(Operation::Fsync { file, data_only: true });
                assert!(matches!(sync.result, Ok(Outcome::Done)));
            }
        }
    });
}

#[test]
fn more_pieces_than_one_call_takes_are_written_in_several() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, false);
        let bytes = fixture.pattern(100 * 2500, 9);
        let mut pieces: Vec<Bytes> = (0..2500).map(|index| bytes.slice(index * 100..(index + 1) * 100)).collect();
        pieces.insert(700, Bytes::new());
        assert_eq!(transferred(&fixture.write(&file, 1, pieces, true)), bytes.len());
        assert_eq!(fixture.read(&file, 1, bytes.len()).unwrap()[..], bytes[..]);
    });
}

#[test]
fn unaligned_direct_io_is_refused_and_the_operation_returned() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, true);
        if !file.is_direct() {
            return report_missing("a file system that bypasses the page cache, in TMPDIR");
        }
        let whole = fixture.pattern(16384, 0);
        let write = |pieces: Pieces, offset| Operation::WriteAt {
            file: file.descriptor().clone(),
            offset,
            pieces,
            durable: false,
        };
        for operation in [
            write(whole.slice(100..4196).into(), 0),
            write(whole.slice(0..4000).into(), 0),
            write(whole.slice(0..4096).into(), 100),
            write(vec![whole.slice(0..4096), whole.slice(4096..4100)].into(), 0),
            Operation::ReadAt { file: file.descriptor().clone(), offset: 100, buffer: fixture.pool.take(4096) },
            Operation::ReadAt { file: file.descriptor().clone(), offset: 0, buffer: fixture.pool.take(4095) },
        ] {
            let name = operation.name();
            let refused = fixture.ring.push(operation).unwrap_err();
            assert!(matches!(refused.reason, RingError::Invalid { .. }));
            assert_eq!(refused.operation.name(), name);
        }
        let pieces = vec![whole.slice(0..512), whole.slice(1024..4096)];
        fixture.write(&file, 512, pieces, false).result.unwrap();
    });
}

#[test]
fn read_past_the_end_reports_the_bytes_transferred() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        for direct in [false, true] {
            let mut fixture = Fixture::new(backend);
            let file = store(&directory, direct);
            match fixture.read(&file, SIZE - 4096, 8192) {
                Err(RingError::ShortTransfer { done: 4096, wanted: 8192, .. }) => (),
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn zeroed_punched_and_discarded_ranges_read_as_zeroes() {
    on_each_backend(|backend| {
        for directory in [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()] {
            let mut fixture = Fixture::new(backend);
            let file = store(&directory, true);
            let offset = 1 << 20;
            let len = 3 << 20;
            for kind in 0..4 {
                let bytes = fixture.pattern(4 << 20, 5);
                fixture.write(&file, offset, bytes.clone(), false).result.unwrap();
                let file_of = file.descriptor().clone();
                let completion = fixture.perform(match kind {
                    0 => Operation::Fallocate { file: file_of, offset, len, mode: FallocateMode::PunchHole },
                    1 => Operation::WriteZeroes { file: file_of, offset, len, may_unmap: false },
                    2 => Operation::WriteZeroes { file: file_of, offset, len, may_unmap: true },
                    _ => Operation::Discard { file: file_of, offset, len },
                });
                assert!(matches!(completion.result, Ok(Outcome::Done)), "{:?}", completion.result);
                let read = fixture.read(&file, offset, 4 << 20).unwrap();
                assert!(read[..3 << 20].iter().all(|byte| *byte == 0));
                assert_eq!(read[3 << 20..], bytes[3 << 20..]);
            }
        }
    });
}

#[test]
fn a_small_queue_carries_many_operations() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, true);
        fixture.ring = backend.ring(2);
        fixture.ring.register(file.descriptor()).unwrap();
        for index in 0..300u64 {
            let pieces = fixture.pattern(4096, index as u8).into();
            let file = file.descriptor().clone();
            let durable = index % 10 == 0;
            fixture
                .ring
                .push_tagged(Operation::WriteAt { file, offset: index * 4096, pieces, durable }, index)
                .unwrap();
        }
        let completions = fixture.wait(300);
        let mut tags: Vec<u64> = completions.iter().map(|completion| completion.tag).collect();
        tags.sort_unstable();
        assert_eq!(tags, (0..300).collect::<Vec<_>>());
        assert!(completions.iter().all(|completion| transferred(completion) == 4096));
        assert!(fixture.ring.is_empty());
        for index in 0..300u64 {
            assert_eq!(fixture.read(&file, index * 4096, 4096).unwrap()[..], fixture.pattern(4096, index as u8)[..]);
        }
    });
}

#[test]
fn a_registered_file_keeps_its_lock_until_it_is_unregistered() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, false);
        file.lock().unwrap();
        assert!(fixture.ring.register(file.descriptor()).unwrap());
        assert!(fixture.ring.register(file.descriptor()).unwrap(), "registering twice is harmless");
        let bytes = fixture.pattern(4096, 1);
        fixture.write(&file, 0, bytes, true).result.unwrap();
        let descriptor = file.descriptor().clone();
        drop(file);
        let other = store(&directory, false);
        assert!(other.lock().is_err());
        fixture.ring.unregister(&descriptor).unwrap();
        drop(descriptor);
        other.wait_for_lock(TIMEOUT).unwrap();
    });
}

#[test]
fn a_chunk_is_received_into_while_its_beginning_is_in_use() {
    on_each_backend(|backend| {
        let (socket, peer) = pair();
        let mut fixture = Fixture::new(backend);
        let mut chunk = fixture.pool.chunk();
        let mut slices = Vec::new();
        for text in ["first", "second", "third"] {
            std::io::Write::write_all(&mut &peer, text.as_bytes()).unwrap();
            let before = chunk.filled();
            let completion = fixture.perform(Operation::Recv { socket: socket.clone(), chunk, len: usize::MAX });
            let count = transferred(&completion);
            let Operation::Recv { chunk: returned, .. } = completion.operation else { panic!() };
            chunk = returned;
            assert_eq!(chunk.filled(), before + count);
            slices.push(chunk.bytes(before..before + count).unwrap());
        }
        assert_eq!(slices, ["first", "second", "third"]);
        assert_eq!(chunk.bytes(3..8).unwrap(), "stsec");
        drop(peer);
        let completion = fixture.perform(Operation::Recv { socket, chunk, len: 100 });
        assert_eq!(transferred(&completion), 0, "the peer has closed");
    });
}

#[test]
fn a_receive_scatters_headers_away_so_that_payloads_land_aligned() {
    on_each_backend(|backend| {
        let (socket, peer) = pair();
        let mut fixture = Fixture::new(backend);
        let first = fixture.pattern(4096, 1);
        let second = fixture.pattern(4096, 2);
        let mut stream = first.to_vec();
        stream.extend([b'h'; 28]);
        stream.extend_from_slice(&second);
        stream.extend([b'i'; 10]);
        std::io::Write::write_all(&mut &peer, &stream).unwrap();
        let chunks = vec![fixture.pool.chunk(), fixture.pool.chunk_of(4096)];
        let layout = vec![(0, 4096), (1, 28), (0, 4096), (1, 28)];
        let layout = layout.into_iter().map(|(chunk, len)| Span { chunk, len }).collect();
        let completion = fixture.perform(Operation::RecvMsg { socket, chunks, layout });
        assert_eq!(transferred(&completion), stream.len());
        let Operation::RecvMsg { mut chunks, .. } = completion.operation else { panic!() };
        assert_eq!((chunks[0].filled(), chunks[1].filled()), (8192, 38));
        assert_eq!(chunks[1].received(), [[b'h'; 28].as_slice(), [b'i'; 10].as_slice()].concat());
        let payload = chunks[0].bytes(4096..8192).unwrap();
        assert_eq!(payload, second);
        assert!(crate::buffer::is_aligned(&payload, 4096));
        assert_eq!(chunks[0].bytes(0..4096).unwrap(), first);
    });
}

#[test]
fn receive_now_returns_pending_data_without_blocking() {
    let (socket, peer) = pair();
    let pool = BufferPool::new();
    let layout = || [(0, 8), (1, 4), (0, 8)].map(|(chunk, len)| Span { chunk, len }).to_vec();
    let chunks = vec![pool.chunk(), pool.chunk_of(4096)];
    let mut operation = Operation::RecvMsg { socket: socket.clone(), chunks, layout: layout() };
    let receive = |operation: &mut Operation| receive_now(operation).map(Result::unwrap);
    assert_eq!(receive(&mut operation), None, "no data has arrived");
    std::io::Write::write_all(&mut &peer, b"aaaaaaaahhhhbb").unwrap();
    assert_eq!(receive(&mut operation), Some(14));
    assert_eq!(receive(&mut operation), None);
    let Operation::RecvMsg { mut chunks, .. } = operation else { panic!() };
    assert_eq!(chunks.iter().map(Chunk::received).collect::<Vec<_>>(), [b"aaaaaaaabb".as_slice(), b"hhhh"]);

    let bytes_left = chunks[0].remaining();
    chunks[0].skip(bytes_left - 1);
    let mut operation = Operation::RecvMsg { socket, chunks, layout: layout() };
    std::io::Write::write_all(&mut &peer, b"more than there is room for").unwrap();
    assert_eq!(receive(&mut operation), None, "data that does not fit is refused, as the ring would");
    drop(peer);
    let Operation::RecvMsg { socket, .. } = operation else { panic!() };
    let chunks = vec![pool.chunk(), pool.chunk()];
    let mut operation = Operation::RecvMsg { socket, chunks, layout: layout() };
    assert_eq!([receive(&mut operation), receive(&mut operation)], [Some(20), Some(7)]);
    assert_eq!(receive(&mut operation), None, "the ring reports the end of the stream");
}

/// The kernel reports a socket error only once, so `receive_now` must return it.
#[test]
fn receive_now_reports_a_connection_reset() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let socket = Descriptor::from(OwnedFd::from(listener.accept().unwrap().0));
    // Closing a socket with unread data sends a reset.
    nix::unistd::write(&socket, b"not read").unwrap();
    let mut byte = [0];
    peer.peek(&mut byte).unwrap();
    drop(peer);
    let pool = BufferPool::new();
    let layout = vec![Span { chunk: 0, len: 8 }];
    let mut operation = Operation::RecvMsg { socket, chunks: vec![pool.chunk()], layout };
    let result = (0..1000).find_map(|_| receive_now(&mut operation)).expect("a reset comes at once on loopback");
    assert!(result.unwrap_err().to_string().contains("reset"));
}

#[test]
fn a_layout_that_does_not_fit_is_refused_with_its_chunks() {
    on_each_backend(|backend| {
        let (socket, _peer) = pair();
        let mut fixture = Fixture::new(backend);
        for (chunk, len) in [(0, 4097), (1, 1), (0, 0)] {
            let operation = Operation::RecvMsg {
                socket: socket.clone(),
                chunks: vec![fixture.pool.chunk_of(4096)],
                layout: vec![Span { chunk, len }],
            };
            let refused = fixture.ring.push(operation).unwrap_err();
            assert!(matches!(refused.reason, RingError::Invalid { .. }));
            assert!(matches!(*refused.operation, Operation::RecvMsg { ref chunks, .. } if chunks.len() == 1));
        }
        assert!(fixture.ring.is_empty());
    });
}

/// Sends more than the buffers between the two ends hold, and receives it bit by bit.
fn stream_through(mut fixture: Fixture, sender: Descriptor, receiver: Descriptor) {
    let bytes = fixture.pattern(6 << 20, 3);
    let mut pieces: Vec<Bytes> = bytes.chunks(7000).map(|piece| bytes.slice_ref(piece)).collect();
    pieces.insert(1, Bytes::new());
    assert!(pieces.len() < 1024);
    fixture.ring.push_tagged(Operation::SendMsg { socket: sender.clone(), pieces: pieces.into() }, 1).unwrap();
    let mut received = Vec::new();
    let mut sent = false;
    let receive = |chunk: Chunk| Operation::Recv { socket: receiver.clone(), chunk, len: 50_000 };
    fixture.ring.push_tagged(receive(fixture.pool.chunk()), 2).unwrap();
    while received.len() < bytes.len() || !sent {
        for completion in fixture.wait(1) {
            let count = transferred(&completion);
            match completion.operation {
                Operation::SendMsg { .. } => {
                    sent = true;
                    assert_eq!(count, bytes.len());
                }
                Operation::Recv { mut chunk, .. } => {
                    received.extend_from_slice(&chunk.received()[chunk.filled() - count..]);
                    if chunk.remaining() == 0 {
                        chunk = fixture.pool.chunk();
                    }
                    if received.len() < bytes.len() {
                        fixture.ring.push_tagged(receive(chunk), 2).unwrap();
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(received, bytes);
    let one = Operation::SendMsg { socket: sender, pieces: Bytes::from_static(b"end").into() };
    assert_eq!(transferred(&fixture.perform(one)), 3);
}

#[test]
fn a_long_send_arrives_whole_over_a_socket_pair() {
    on_each_backend(|backend| {
        let (ours, theirs) = unix::pair().unwrap();
        stream_through(Fixture::new(backend), ours.into(), theirs.into());
    });
}

#[test]
fn a_long_send_arrives_whole_between_non_blocking_sockets() {
    on_each_backend(|backend| {
        let (ours, theirs) = unix::pair().unwrap();
        tcp::set_nonblocking(&ours, true).unwrap();
        tcp::set_nonblocking(&theirs, true).unwrap();
        stream_through(Fixture::new(backend), ours.into(), theirs.into());
    });
}

#[test]
fn a_long_send_arrives_whole_over_tcp_that_the_ring_has_connected() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let options = tcp::StreamOptions::default();
        let listener = tcp::listener("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let address = tcp::local_address(&listener).unwrap();
        let socket = Descriptor::from(tcp::connecting(address, None, &options).unwrap());
        fixture.ring.push(Operation::Accept { listener: listener.into() }).unwrap();
        let timeout = Some(TIMEOUT);
        fixture.ring.push(Operation::Connect { socket: socket.clone(), address, timeout }).unwrap();
        let mut accepted = None;
        for completion in fixture.wait(2) {
            match completion.result.unwrap() {
                Outcome::Accepted(connection) => accepted = Some(connection),
                outcome => assert!(matches!(outcome, Outcome::Done)),
            }
        }
        let accepted = accepted.unwrap();
        tcp::configure(&accepted, &options).unwrap();
        stream_through(fixture, socket, accepted.into());
    });
}

#[test]
fn connect_fails_on_a_closed_port_and_times_out_on_a_full_backlog() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let options = tcp::StreamOptions::default();
        let listener = tcp::listener("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let address = tcp::local_address(&listener).unwrap();
        // With a backlog of 0, the listener takes one or two connections and ignores the rest.
        nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::new(0).unwrap()).unwrap();
        let connect = |timeout| Operation::Connect {
            socket: tcp::connecting(address, None, &options).unwrap().into(),
            address,
            timeout,
        };
        let mut kept = Vec::new();
        let timed_out = (0..5).any(|_| {
            let completion = fixture.perform(connect(Some(Duration::from_millis(50))));
            let timed_out = matches!(completion.result, Err(RingError::TimedOut { .. }));
            kept.push(completion);
            timed_out
        });
        assert!(timed_out);
        drop((kept, listener));
        let completion = fixture.perform(connect(Some(TIMEOUT)));
        assert_eq!(completion.result.unwrap_err().errno(), Some(libc::ECONNREFUSED));
        let completion = fixture.perform(connect(None));
        assert_eq!(completion.result.unwrap_err().errno(), Some(libc::ECONNREFUSED));
    });
}

#[test]
fn a_send_to_a_peer_that_is_gone_is_an_error_and_no_signal() {
    on_each_backend(|backend| {
        let (socket, peer) = pair();
        drop(peer);
        let completion =
            Fixture::new(backend).perform(Operation::SendMsg { socket, pieces: Bytes::from_static(b"x").into() });
        assert_eq!(completion.result.unwrap_err().errno(), Some(libc::EPIPE));
    });
}

#[test]
fn a_cancelled_receive_gives_its_chunk_back() {
    on_each_backend(|backend| {
        let (socket, _peer) = pair();
        let mut fixture = Fixture::new(backend);
        let chunk = fixture.pool.chunk();
        let key = fixture.ring.push_tagged(Operation::Recv { socket, chunk, len: 10 }, 1).unwrap();
        fixture.ring.submit_and_wait(Some(Duration::ZERO)).unwrap();
        fixture.ring.push_tagged(Operation::Cancel { key }, 2).unwrap();
        for completion in fixture.wait(2) {
            match completion.tag {
                1 => assert!(matches!(completion.result, Err(RingError::Cancelled { .. }))),
                _ => assert!(matches!(completion.result, Ok(Outcome::Done))),
            }
        }
        let completion = fixture.perform(Operation::Cancel { key });
        assert_eq!(completion.result.unwrap_err().errno(), Some(libc::ENOENT), "the file no longer exists");
    });
}

#[test]
fn an_operation_in_the_backlog_can_be_cancelled() {
    on_each_backend(|backend| {
        let (socket, _peer) = pair();
        let mut fixture = Fixture::new(backend);
        fixture.ring = backend.ring(2);
        let keys: Vec<OpKey> = (0..20)
            .map(|_| {
                fixture
                    .ring
                    .push(Operation::Recv { socket: socket.clone(), chunk: fixture.pool.chunk(), len: 1 })
                    .unwrap()
            })
            .collect();
        for key in keys {
            fixture.ring.push_tagged(Operation::Cancel { key }, 1).unwrap();
        }
        let completions = fixture.wait(40);
        let received = completions.iter().filter(|completion| completion.tag == 0);
        assert!(received.into_iter().all(|completion| matches!(completion.result, Err(RingError::Cancelled { .. }))));
        assert!(fixture.ring.is_empty());
    });
}

#[test]
fn a_shutdown_wakes_a_receive_and_close_ends_the_connection() {
    on_each_backend(|backend| {
        let (ours, theirs) = unix::pair().unwrap();
        let socket: Descriptor = ours.try_clone().unwrap().into();
        let duplicate: OwnedFd = ours;
        let mut fixture = Fixture::new(backend);
        let chunk = fixture.pool.chunk();
        fixture.ring.push(Operation::Recv { socket: socket.clone(), chunk, len: 10 }).unwrap();
        fixture.ring.submit_and_wait(Some(Duration::ZERO)).unwrap();
        fixture.ring.push(Operation::Shutdown { socket: socket.clone(), how: Shutdown::Both }).unwrap();
        for completion in fixture.wait(2) {
            completion.result.unwrap();
        }
        drop(socket);
        fixture.perform(Operation::Close { descriptor: Some(duplicate) }).result.unwrap();
        let mut rest = Vec::new();
        assert_eq!(std::io::Read::read_to_end(&mut UnixStream::from(theirs), &mut rest).unwrap(), 0);
    });
}

#[test]
fn another_thread_wakes_the_loop_through_its_mailbox() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let mailbox = Mailbox::new(100).unwrap();
        let poll = Operation::PollAdd { descriptor: mailbox.waker().descriptor().clone(), events: libc::POLLIN as u32 };
        fixture.ring.push(poll).unwrap();
        let sender = mailbox.clone();
        let thread = std::thread::spawn(move || (0..50).for_each(|number| sender.post(number).unwrap()));
        let mut messages = Vec::new();
        while messages.len() < 50 {
            let completion = fixture.wait(1).remove(0);
            assert!(matches!(completion.result, Ok(Outcome::Ready(events)) if events & libc::POLLIN as u32 != 0));
            mailbox.drain(&mut messages);
            fixture.ring.push(completion.operation).unwrap();
        }
        thread.join().unwrap();
        assert_eq!(messages, (0..50).collect::<Vec<_>>());
    });
}

#[test]
fn time_limits_end_waits() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        fixture.ring.submit_and_wait(None).unwrap();
        fixture.ring.submit_and_wait(Some(Duration::from_millis(5))).unwrap();
        let completion = fixture.perform(Operation::Timeout { after: Duration::from_millis(5) });
        assert!(matches!(completion.result, Ok(Outcome::Expired)));
        let key = fixture.ring.push_tagged(Operation::Timeout { after: TIMEOUT * 100 }, 1).unwrap();
        fixture.ring.push(Operation::Cancel { key }).unwrap();
        let completions = fixture.wait(2);
        assert!(completions.iter().any(|completion| matches!(completion.result, Err(RingError::Cancelled { .. }))));
    });
}

#[test]
fn dropping_a_ring_gets_every_buffer_back_first() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let (socket, _peer) = pair();
        let file = store(&directory, true);
        let mut fixture = Fixture::new(backend);
        for index in 0..40 {
            let pieces = fixture.pattern(64 << 10, 1).into();
            let write =
                Operation::WriteAt { file: file.descriptor().clone(), offset: index << 16, pieces, durable: true };
            fixture.ring.push(write).unwrap();
            fixture.ring.push(Operation::Recv { socket: socket.clone(), chunk: fixture.pool.chunk(), len: 1 }).unwrap();
            if index % 7 == 0 {
                fixture.ring.submit_and_wait(Some(Duration::ZERO)).unwrap();
            }
        }
        let pool = fixture.pool.clone();
        drop(fixture);
        assert_eq!(pool.cached_bytes(), 40 * (64 << 10) + 40 * (256 << 10));
    });
}

#[test]
fn the_ring_is_bounded() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        for _ in 0..OPERATIONS_MAX {
            fixture.ring.push(Operation::Timeout { after: Duration::ZERO }).unwrap();
        }
        let refused = fixture.ring.push(Operation::Timeout { after: Duration::ZERO }).unwrap_err();
        assert!(matches!(refused.reason, RingError::Full { .. }));
        fixture.wait(OPERATIONS_MAX);
    });
}

/// Feeds a durable write two `(is_linked, result)` completions, and returns the next step.
fn durable_write_step(completions: [(bool, i32); 2]) -> Step {
    let directory = tempfile::tempdir().unwrap();
    let file = store(&directory, false).descriptor().clone();
    let pieces = Bytes::from_static(&[0; 100]).into();
    let mut flight = InFlight::new(Operation::WriteAt { file, offset: 0, pieces, durable: true }, 0, 0);
    assert!(flight.prepare(0, &mut FreeList::default()).linked.is_some());
    let [first, second] = completions;
    assert!(matches!(flight.on_result(first.0, first.1), Step::Wait));
    flight.on_result(second.0, second.1)
}

#[test]
fn a_durable_write_ends_only_after_a_sync_that_followed_all_of_it() {
    assert!(matches!(durable_write_step([(false, 100), (true, 0)]), Step::Finished(Ok(Outcome::Transferred(100)))));
    assert!(matches!(durable_write_step([(true, 0), (false, 100)]), Step::Resubmit), "the sync came first");
    assert!(
        matches!(durable_write_step([(false, 60), (true, -libc::ECANCELED)]), Step::Resubmit),
        "a short write broke the link"
    );
    assert!(matches!(durable_write_step([(false, 60), (true, 0)]), Step::Resubmit));
    assert!(matches!(durable_write_step([(false, 100), (true, -libc::ECANCELED)]), Step::Resubmit));
    for written in [100, 60] {
        let step = durable_write_step([(false, written), (true, -libc::EIO)]);
        assert!(matches!(step, Step::Finished(Err(RingError::NotDurable(_)))));
    }
    let step = durable_write_step([(false, -libc::EIO), (true, -libc::ECANCELED)]);
    assert!(matches!(step, Step::Finished(Err(RingError::System { .. }))));
}

#[test]
fn the_helper_thread_answers_through_the_ring() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, false);
        for generation in 100..103 {
            let file = file.descriptor().clone();
            let operation = Operation::Discard { file: file.clone(), offset: 0, len: 4096 };
            let index = fixture.ring.in_flight.insert(InFlight::new(operation, 0, generation));
            let key = OpKey { index: index as u32, generation };
            fixture.ring.offload(key, Job::Discard { file, offset: 0, len: 4096 });
            let completion = fixture.wait(1).remove(0);
            assert_eq!(completion.key, key);
            assert_eq!(
                completion.result.unwrap_err().errno(),
                Some(libc::ENOTTY),
                "a regular file does not support this ioctl"
            );
        }
    });
}

/// Reports a missing test prerequisite. Fails as root, which should have them all; otherwise prints a note.
fn report_missing(what: &str) {
    assert!(!nix::unistd::geteuid().is_root(), "this test needs {what}");
    eprintln!("not tested: it needs {what}");
}

#[test]
fn write_zeroes_falls_back_when_a_method_is_unsupported() {
    let directory = tempfile::tempdir().unwrap();
    let file = store(&directory, false).descriptor().clone();
    for errno in [libc::EINVAL, libc::EOPNOTSUPP] {
        let operation = Operation::WriteZeroes { file: file.clone(), offset: 0, len: 8192, may_unmap: true };
        let mut flight = InFlight::new(operation, 0, 0);
        for method in [in_flight::ZeroMethod::Punch, in_flight::ZeroMethod::Zero] {
            assert_eq!(flight.zero_part(), (method, 8192));
            flight.prepare(0, &mut FreeList::default());
            assert!(matches!(flight.on_result(false, -errno), Step::Resubmit));
        }
        flight.prepare(0, &mut FreeList::default());
        assert!(matches!(flight.on_result(false, 4096), Step::Resubmit));
        assert_eq!(flight.zero_part(), (in_flight::ZeroMethod::Write, 4096));
        flight.prepare(0, &mut FreeList::default());
        assert!(
            matches!(flight.on_result(false, -errno), Step::Finished(Err(_))),
            "writing zeroes is the last fallback"
        );
    }
}

#[test]
fn quiet_send_delivers_all_bytes_without_ending_or_prolonging_a_wait() {
    const DELAY: Duration = Duration::from_millis(20);
    on_each_backend(|backend| {
        use std::io::{Read, Write};
        // The send fits the socket buffer, fits partly, or finds it full.
        for (bytes, is_full) in [(10, false), (4 << 20, false), (10, true)] {
            let mut fixture = Fixture::new(backend);
            let (mut near, mut far) = UnixStream::pair().unwrap();
            let mut expected = Vec::new();
            near.set_nonblocking(true).unwrap();
            while is_full && near.write(&[0]).is_ok() {
                expected.push(0);
            }
            near.set_nonblocking(false).unwrap();
            let sent: Bytes = (0..bytes).map(|at: usize| (at % 251) as u8).collect();
            expected.extend(&sent);
            fixture.ring.send_quietly(OwnedFd::from(near).into(), sent.into(), 1).unwrap();
            fixture.ring.push_tagged(Operation::Timeout { after: DELAY }, 2).unwrap();
            let mut completions = Vec::new();
            let started_at = std::time::Instant::now();
            fixture.ring.submit_and_wait(Some(TIMEOUT)).unwrap();
            // io_uring can end the wait when the timer expires and post its completion later, so the clock shows what ended it.
            let waited = started_at.elapsed();
            assert!(fixture.ring.has_quiet_sends() && (DELAY..TIMEOUT).contains(&waited), "{waited:?}");
            fixture.ring.completions(&mut completions);
            let tags: BTreeSet<_> = completions.drain(..).map(|completion| completion.tag).collect();
            assert_eq!(tags.contains(&1), expected.len() == 10);
            let reader = std::thread::spawn(move || {
                let mut received = Vec::new();
                far.read_to_end(&mut received).map(|_| received).unwrap()
            });
            assert!(fixture.wait(2 - tags.len()).iter().all(|completion| completion.result.is_ok()));
            assert!(reader.join().unwrap() == expected && !fixture.ring.has_quiet_sends());
        }
    });
}
