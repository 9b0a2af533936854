//! Two sessions that are connected in memory.

use std::sync::Arc;

use proptest::prelude::*;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
use shimai_io::ring::Ring;
use shimai_model::time::Instant;

use super::*;
use crate::framing::Framing;
use crate::inbox::{Inbox, Plaintext};
use crate::stream::Stream;
use crate::tag::Tag;
use crate::tls_handshakes::HandshakeThread;

/// A session and the queue of its socket.
struct End(TlsSession, Outbox);

impl End {
    /// Sends one batch. Returns what `other` has decrypted, and the total of plaintext that counts as sent.
    fn send_to(&mut self, other: &mut Self) -> (Bytes, u64) {
        self.0.encrypt(&mut self.1, &BufferPool::new(), false).unwrap();
        assert!(self.1.waiting_bytes() < ENCRYPT_AHEAD_BYTES + CHUNK_BYTES + RECORD_BYTES);
        let batch = self.1.take_batch().map(|pieces| pieces.as_slice().concat());
        let plain = other.0.decrypt(&batch.unwrap_or_default()).unwrap();
        (plain, self.0.on_sent(self.1.on_sent()))
    }
}

fn connect() -> (End, End) {
    #[expect(deprecated, reason = "the provider that the daemon uses")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(vec!["peer".to_owned()]).unwrap().self_signed(&key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
    let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
    let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let server = Arc::new(server.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap());
    let end = |connection: Connection| End(TlsSession::new(connection), Outbox::default());
    let mut client = end(ClientConnection::new(client, ServerName::try_from("peer").unwrap()).unwrap().into());
    let mut server = end(ServerConnection::new(server).unwrap().into());
    while client.0.has_output() {
        client.send_to(&mut server);
        server.send_to(&mut client);
    }
    assert!(!client.0.is_handshaking() && !server.0.is_handshaking());
    (client, server)
}

#[test]
fn stream_decrypts_records_that_span_its_receives() {
    let expected: Vec<u8> = (0..700_000_u32).map(|at| (at % 251) as u8).collect();
    for aligns_plaintext in [false, true] {
        let (client, server) = connect();
        let (near, far) = shimai_io::unix::pair().unwrap();
        let pool = BufferPool::new();
        let mut ring = Ring::new(8).unwrap();
        let mut sender = Stream::new(near.into(), Inbox::small(&pool, Framing::Opaque));
        let mut receiver = Stream::new(far.into(), Inbox::small(&pool, Framing::Opaque));
        sender.start_tls(client.0.connection);
        receiver.start_tls(server.0.connection);
        if aligns_plaintext {
            receiver.align_plaintext(Plaintext::new(&pool, Framing::Opaque));
        }
        sender.outbox().push(expected.clone().into());
        let mut received = Vec::<u8>::new();
        while received.len() < expected.len() {
            let mut completions = Vec::new();
            let mut pieces = Vec::<Bytes>::new();
            sender.pump(Instant::default(), false, (Tag::Ignored, Tag::PeerSend(1)), &mut ring).unwrap();
            receiver.pump(Instant::default(), true, (Tag::PeerReceive(2), Tag::Ignored), &mut ring).unwrap();
            ring.submit_and_wait(None).unwrap();
            ring.completions(&mut completions);
            for completion in completions {
                if matches!(Tag::decode(completion.tag), Tag::PeerSend(_)) {
                    sender.on_sent(&completion).unwrap();
                } else {
                    receiver.on_received(completion, &mut HandshakeThread::default(), &mut pieces).unwrap();
                }
            }
            received.extend_from_slice(&pieces.concat());
        }
        assert!(received == expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn plaintext_arrives_unchanged_and_counts_as_sent_only_with_its_records(
        count in 1..60_usize,
        sizes in prop::collection::vec(prop::sample::select(vec![0, 1, 512, 4096, RECORD_BYTES - 3, 70_000]), 1..4),
        updates_keys in any::<bool>(),
    ) {
        let (mut sender, mut receiver) = connect();
        let mut expected = Vec::<u8>::new();
        for (number, size) in sizes.iter().cycle().take(count).enumerate() {
            let payload: Vec<u8> = (0..*size).map(|at| ((at + number) % 251) as u8).collect();
            expected.extend_from_slice(b"abc");
            expected.extend_from_slice(&payload);
            sender.0.outbox.tail().extend_from_slice(b"abc");
            if *size > 0 {
                sender.0.outbox.push(payload.into());
            }
        }
        if updates_keys {
            sender.0.connection.refresh_traffic_keys().unwrap();
        }
        let mut received = Vec::<u8>::new();
        while sender.0.has_output() {
            let (plain, total) = sender.send_to(&mut receiver);
            received.extend_from_slice(&plain);
            prop_assert_eq!(total, received.len() as u64);
        }
        prop_assert!(received == expected);
    }
}
