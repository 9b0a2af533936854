//! Conformance cases in which a back end that waits for readiness could miss an event or mistake a descriptor.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, send};

use super::*;

fn receive(fixture: &Fixture, socket: &Descriptor) -> Operation {
    Operation::Recv { socket: socket.clone(), chunk: fixture.pool.chunk(), len: 100 }
}

/// Starts an operation that has to wait.
fn start(fixture: &mut Fixture, operation: Operation) {
    fixture.ring.push(operation).unwrap();
    fixture.ring.submit_and_wait(Some(Duration::ZERO)).unwrap();
}

fn start_receive(fixture: &mut Fixture, socket: &Descriptor) {
    let operation = receive(fixture, socket);
    start(fixture, operation);
}

fn tcp_pair() -> (Descriptor, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    peer.set_nodelay(true).unwrap();
    (OwnedFd::from(listener.accept().unwrap().0).into(), peer)
}

#[test]
fn end_of_stream_that_arrives_with_the_last_bytes_is_reported() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let (socket, mut peer) = tcp_pair();
        start_receive(&mut fixture, &socket);
        peer.write_all(b"last").unwrap();
        drop(peer);
        assert_eq!(transferred(&fixture.wait(1)[0]), 4);
        for _ in 0..2 {
            assert_eq!(transferred(&fixture.perform(receive(&fixture, &socket))), 0);
        }
    });
}

#[test]
fn bytes_behind_an_urgent_mark_are_received() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let (socket, mut peer) = tcp_pair();
        start_receive(&mut fixture, &socket);
        peer.write_all(b"one").unwrap();
        send(peer.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap();
        peer.write_all(b"two").unwrap();
        let mut total = transferred(&fixture.wait(1)[0]);
        while total < 6 {
            total += transferred(&fixture.perform(receive(&fixture, &socket)));
        }
        assert_eq!(total, 6);
    });
}

#[test]
fn bytes_that_arrive_while_no_receive_waits_are_received_later() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let (socket, mut peer) = pair();
        start_receive(&mut fixture, &socket);
        peer.write_all(b"a").unwrap();
        assert_eq!(transferred(&fixture.wait(1)[0]), 1);
        peer.write_all(b"bc").unwrap();
        fixture.perform(Operation::Timeout { after: Duration::from_millis(1) }).result.unwrap();
        assert_eq!(transferred(&fixture.perform(receive(&fixture, &socket))), 2);
    });
}

#[test]
fn new_socket_with_the_number_of_a_closed_one_is_watched() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let (mut socket, mut peer) = pair();
        for _ in 0..3 {
            start_receive(&mut fixture, &socket);
            peer.write_all(b"x").unwrap();
            assert_eq!(transferred(&fixture.wait(1)[0]), 1);
            let (next, next_peer) = pair();
            let mut number = socket.try_into_owned().expect("the ring has released the socket");
            nix::unistd::dup2(&next, &mut number).unwrap();
            (socket, peer) = (number.into(), next_peer);
        }
    });
}

#[test]
fn accept_fails_when_its_listener_stops_and_works_after_it_listens_again() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let listener = tcp::listener("127.0.0.1:0".parse().unwrap(), &tcp::StreamOptions::default()).unwrap();
        let listener = Descriptor::from(listener);
        start(&mut fixture, Operation::Accept { listener: listener.clone() });
        tcp::stop_listening(&listener).unwrap();
        assert_eq!(fixture.wait(1).remove(0).result.unwrap_err().errno(), Some(libc::EINVAL));

        tcp::begin_listening(&listener).unwrap();
        start(&mut fixture, Operation::Accept { listener: listener.clone() });
        let _clients = [0, 1].map(|_| TcpStream::connect(tcp::local_address(&listener).unwrap()).unwrap());
        assert!(matches!(fixture.wait(1)[0].result, Ok(Outcome::Accepted(_))));
        assert!(matches!(fixture.perform(Operation::Accept { listener }).result, Ok(Outcome::Accepted(_))));
    });
}

#[test]
fn earlier_timeout_expires_first_although_it_started_later() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        start(&mut fixture, Operation::Timeout { after: TIMEOUT * 100 });
        for after in [20, 5, 10].map(Duration::from_millis) {
            let started = crate::clock::now();
            assert!(matches!(fixture.perform(Operation::Timeout { after }).result, Ok(Outcome::Expired)));
            assert!(crate::clock::now().since(started) >= after);
        }
    });
}

#[test]
fn read_that_is_partly_in_the_page_cache_returns_all_bytes() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::new(backend);
        let file = store(&directory, false);
        let bytes = fixture.pattern(SIZE as usize, 7);
        fixture.write(&file, 0, bytes.clone(), true).result.unwrap();
        let advice = nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        nix::fcntl::posix_fadvise(file.descriptor(), (SIZE / 2).cast_signed(), 0, advice).unwrap();
        assert!(fixture.read(&file, 0, bytes.len()).unwrap()[..] == bytes[..]);
        let hint = Operation::ReadAhead { file: file.descriptor().clone(), offset: 0, len: 4096 };
        fixture.perform(hint).result.unwrap();
    });
}

#[test]
fn failed_durable_write_reports_the_error_of_the_write() {
    on_each_backend(|backend| {
        let file = Descriptor::from(std::fs::File::options().write(true).open("/dev/full").unwrap());
        let write = Operation::WriteAt { file, offset: 0, pieces: Bytes::from_static(b"x").into(), durable: true };
        let error = Fixture::new(backend).perform(write).result.unwrap_err();
        assert!(matches!(error, RingError::System { .. }) && error.errno() == Some(libc::ENOSPC), "{error}");
    });
}

/// `/dev/null` takes every write and rejects every sync.
#[test]
fn durable_write_fails_if_its_sync_fails() {
    on_each_backend(|backend| {
        let file = Descriptor::from(std::fs::File::options().write(true).open("/dev/null").unwrap());
        let write = Operation::WriteAt { file, offset: 0, pieces: Bytes::from_static(b"x").into(), durable: true };
        let result = Fixture::new(backend).perform(write).result;
        assert!(matches!(result, Err(RingError::NotDurable(_))), "{result:?}");
    });
}

#[test]
fn dropped_ring_cancels_more_waiting_operations_than_its_queue_holds() {
    on_each_backend(|backend| {
        let mut fixture = Fixture::new(backend);
        let (socket, _peer) = pair();
        for _ in 0..200 {
            start_receive(&mut fixture, &socket);
            start(&mut fixture, Operation::Timeout { after: TIMEOUT * 100 });
        }
        drop(fixture);
        assert!(socket.try_into_owned().is_ok(), "an operation was leaked");
    });
}
