//! Tests with real members on loopback addresses, each with its own runtime. A member is killed by shutting that
//! runtime down abruptly.

mod admission;
mod moved_stores;

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};

use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant as Deadline, sleep};
use tokio_rustls::TlsConnector;

use super::proposals::PROPOSAL_TIMEOUT;
use super::*;
use crate::identity;
use crate::joining::{self, Invitation, NewMember};
use crate::transport::{Frame, FrameKind};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::state::Revision;
use shimai_cluster::state::history::Report;
use shimai_cluster::status::Timestamp;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;

/// A timeout that is reached only if the event never happens.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);

struct Node {
    name: &'static str,
    kind: MemberKind,
    address: SocketAddr,
    /// The proxies through which other members reach this one. With none, they connect directly.
    proxies: Vec<Proxy>,
    timing: RaftTiming,
    dir: TempDir,
    running: Option<(Runtime, Consensus)>,
}

/// A TCP proxy to a member that can be cut. A cut stalls the connection without closing it.
struct Proxy {
    address: SocketAddr,
    passes_requests: watch::Sender<bool>,
    /// Whether replies pass. Requests may pass regardless.
    passes_replies: watch::Sender<bool>,
    _threads: Runtime,
}

impl Proxy {
    fn to(target: SocketAddr) -> Self {
        let threads = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let passes_requests = watch::Sender::new(true);
        let passes_replies = watch::Sender::new(true);
        let gate = passes_requests.subscribe();
        let back = passes_replies.subscribe();
        let address = new_address();
        let listener = threads.block_on(TcpListener::bind(address)).unwrap();
        threads.spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let gate = gate.clone();
                let back = back.clone();
                spawn(async move {
                    let Ok(far) = TcpStream::connect(target).await else { return };
                    let (near_reader, near_writer) = near.into_split();
                    let (far_reader, far_writer) = far.into_split();
                    tokio::select! {
                        () = forward(near_reader, far_writer, vec![gate.clone()]) => {}
                        () = forward(far_reader, near_writer, vec![gate, back]) => {}
                    }
                });
            }
        });
        Self { address, passes_requests, passes_replies, _threads: threads }
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut gates: Vec<watch::Receiver<bool>>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        for gate in &mut gates {
            if gate.wait_for(|passes_requests| *passes_requests).await.is_err() {
                return;
            }
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

/// An unused loopback address. Each test process has its own /24.
fn new_address() -> SocketAddr {
    static COUNT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    (IpAddr::from([127, high | 0x80, low, COUNT.fetch_add(1, Ordering::Relaxed)]), 7790).into()
}

impl Node {
    fn new(name: &'static str, kind: MemberKind) -> Self {
        let proxies = Vec::new();
        let timing = RaftTiming::default();
        let dir = tempfile::tempdir().unwrap();
        Self { name, kind, address: new_address(), proxies, timing, dir, running: None }
    }

    fn newcomer(&self) -> NewMember {
        let mut addresses: Vec<SocketAddr> = self.proxies.iter().map(|proxy| proxy.address).collect();
        if addresses.is_empty() {
            addresses.push(self.address);
        }
        NewMember { node: self.name.into(), kind: self.kind, addresses }
    }

    fn start(&mut self) {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let dir = self.dir.path().to_owned();
        let listen = vec![self.address];
        let settings = Settings { folder: dir, listen, timing: self.timing };
        let (consensus, mut calls) = runtime.block_on(Consensus::start(settings)).unwrap();
        runtime.spawn(async move {
            while let Some(call) = calls.recv().await {
                let reply = format!("{} heard {} say {}", call.kind, call.from, String::from_utf8_lossy(&call.body));
                call.answer(reply.into_bytes());
            }
        });
        self.running = Some((runtime, consensus));
    }

    fn kill(&mut self) {
        let (runtime, consensus) = self.running.take().expect("it runs");
        runtime.shutdown_timeout(LONG_TIMEOUT);
        // Drop it last, or it would shut down gracefully.
        drop(consensus);
    }

    fn stop(&mut self) {
        let (runtime, consensus) = self.running.take().expect("it runs");
        runtime.block_on(consensus.stop());
    }

    fn consensus(&self) -> &Consensus {
        &self.running.as_ref().expect("it runs").1
    }

    fn wait(&self, what: &str, condition: impl Fn(&Consensus) -> bool) {
        block_on(async {
            let deadline = Deadline::now() + LONG_TIMEOUT;
            while !condition(self.consensus()) {
                let members = self.consensus().members();
                let leadership = self.consensus().leadership().current();
                assert!(
                    Deadline::now() < deadline,
                    "{}: timed out waiting for: {what}: {leadership:?} {members:#?}",
                    self.name
                );
                sleep(Duration::from_millis(20)).await;
            }
        });
    }

    /// Commits an entry that is identified by `marker`.
    fn commit_marker(&self, marker: &str) {
        self.commit(&attribute(marker));
    }

    fn commit(&self, entry: &Entry) {
        block_on(async {
            let deadline = Deadline::now() + LONG_TIMEOUT;
            // The entry is idempotent, so a retry is safe.
            while let Err(error) = self.consensus().propose(entry.clone()).await.map(Result::unwrap) {
                assert!(Deadline::now() < deadline, "{} gets no reply: {error}", self.name);
                sleep(Duration::from_millis(20)).await;
            }
        });
    }

    fn wait_for_marker(&self, marker: &str) {
        self.wait(marker, |consensus| {
            let state = consensus.latest();
            state.status.nodes.get("words").is_some_and(|node| node.attributes.contains_key(marker))
        });
    }
}

fn attribute(marker: &str) -> Entry {
    let node = "words".into();
    let name = marker.into();
    let value = Some("said".into());
    Entry::Report(Report::Attribute { node, name, value })
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Starts a cluster of these members, and waits until each has its vote.
fn cluster(kinds: &[(&'static str, MemberKind)]) -> Vec<Node> {
    cluster_of(kinds.iter().map(|(name, kind)| Node::new(name, *kind)).collect())
}

fn cluster_of(mut nodes: Vec<Node>) -> Vec<Node> {
    let (first, others) = nodes.split_first_mut().expect("there is a founding node");
    joining::create_cluster(first.dir.path(), "test", &first.newcomer()).unwrap();
    first.start();
    first.wait("leads", |consensus| consensus.leadership().current().is_ours());
    for node in others {
        let token = first.consensus().invite(Invitation { node: None, lasts: LONG_TIMEOUT }).unwrap();
        let token = token.to_string().parse().unwrap();
        block_on(join(node.dir.path(), &token, &node.newcomer())).unwrap();
        node.start();
    }
    for node in &nodes {
        wait_for_voters(node, nodes.len());
    }
    nodes
}

fn wait_for_voters(node: &Node, count: usize) {
    node.wait("has all voters", |consensus| {
        let members = consensus.members();
        // While a voter is added, both the old and the new set need a majority.
        let metrics = consensus.inner().raft.metrics();
        let is_settled = metrics.current().membership_config.membership().get_joint_config().len() == 1;
        is_settled && members.len() == count && members.values().all(|member| member.votes > 0)
    });
}

fn leader_of(nodes: &[Node]) -> usize {
    let (alive, _) = nodes.iter().enumerate().find(|(_, node)| node.running.is_some()).expect("a node is running");
    let leads = |consensus: &Consensus| {
        let leader = consensus.leadership().current().leader;
        nodes.iter().position(|node| Some(node.name) == leader.as_deref() && node.running.is_some())
    };
    nodes[alive].wait("has a running leader", |consensus| leads(consensus).is_some());
    leads(nodes[alive].consensus()).expect("the wait above found a leader")
}

const TRIO: [(&str, MemberKind); 3] = [("a", MemberKind::Node), ("b", MemberKind::Node), ("c", MemberKind::Arbiter)];
const PAIR: [(&str, MemberKind); 2] = [("a", MemberKind::Node), ("b", MemberKind::Node)];

/// Joins a node to the cluster that issued the token, in one attempt.
async fn join(dir: &std::path::Path, token: &joining::JoinToken, node: &NewMember) -> Result<(), joining::JoinError> {
    joining::JoinIntent::store(dir, token, node, &[])?.attempt().await.map_err(|failure| failure.error)?;
    joining::JoinIntent::remove(dir)
}

#[test]
fn three_members_keep_one_log_when_the_leader_is_killed() {
    let mut nodes = cluster(&TRIO);
    let mut entries = nodes[1].consensus().entries();
    for node in &nodes {
        node.commit_marker(node.name);
        nodes.iter().for_each(|other| other.wait_for_marker(node.name));
    }
    let mut received = Vec::new();
    while let Ok(AppliedEntry { entry, is_news: took_effect }) = entries.try_recv() {
        assert!(took_effect);
        received.push(entry);
    }
    // Ignore the automatic `Start` entries, and duplicates from retries.
    received.retain(|entry| matches!(entry, Entry::Report(_)));
    received.dedup();
    assert_eq!(received, TRIO.map(|(name, _)| attribute(name)));
    let states: Vec<_> = nodes.iter().map(|node| node.consensus().latest()).collect();
    assert!(states.iter().all(|state| *state == states[0]));
    assert_eq!((states[0].name.as_str(), states[0].membership_epoch.number), ("test", 1));

    let leader = leader_of(&nodes);
    let leader_term = nodes[leader].consensus().leadership().current().leader_term.expect("the node is the leader");
    block_on(nodes[leader].consensus().confirm(LONG_TIMEOUT)).unwrap();
    let follower = (leader + 1) % 3;
    assert_eq!(block_on(nodes[follower].consensus().confirm(LONG_TIMEOUT)), Err(ConfirmError::NotLeader));
    assert_eq!(block_on(nodes[follower].consensus().propose_here(attribute("x"))), Err(ProposeError::NotLeader));
    for to in ["a", "b", "c"] {
        let reply =
            block_on(nodes[follower].consensus().call(to, "greeting", b"hello".to_vec(), LONG_TIMEOUT)).unwrap();
        let expected = format!("greeting heard {} say hello", nodes[follower].name);
        assert_eq!(String::from_utf8(reply).unwrap(), expected);
    }

    nodes[leader].kill();
    nodes[follower].commit_marker("alone");
    let next = leader_of(&nodes);
    assert_ne!(next, leader);
    assert!(
        nodes[next].consensus().leadership().current().leader_term.expect("the node is the leader").id > leader_term.id
    );
    let before = nodes[follower].consensus().latest().members[nodes[leader].name].incarnation;
    nodes[leader].start();
    nodes[leader].wait_for_marker("alone");
    nodes[follower].wait("knows of the new incarnation", |consensus| {
        let start = consensus.latest().members[nodes[leader].name].incarnation;
        start > before && start == Some(nodes[leader].consensus().incarnation())
    });
}

#[test]
fn member_with_a_restored_store_is_refused_until_it_rejoins() {
    let mut nodes = cluster(&TRIO);
    leader_of(&nodes);
    nodes[2].stop();
    let files = ["log", "log-end"].map(|name| nodes[2].dir.path().join(name));
    let backup = files.map(|path| (std::fs::read(&path).unwrap(), path));
    nodes[2].start();
    let start = nodes[2].consensus().incarnation();
    nodes[0].wait("knows of the incarnation", |consensus| consensus.latest().members["c"].incarnation == Some(start));
    nodes[2].stop();
    // Into the same files, so that only the others can tell.
    backup.into_iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
    nodes[2].start();
    for node in &nodes[..2] {
        node.wait("rejects the old store", |consensus| {
            consensus.turned_away().get("c").is_some_and(|away| away.why.contains("lacks its incarnation"))
        });
    }
    nodes[2].wait("learns that its store is superseded", |consensus| consensus.is_superseded().current());
    nodes[0].commit_marker("two are enough");
    nodes[2].stop();
    block_on(joining::rejoin(nodes[2].dir.path(), &[nodes[0].address], None)).unwrap();
    nodes[2].start();
    nodes[2].wait_for_marker("two are enough");
    nodes.iter().for_each(|node| wait_for_voters(node, 3));
    assert_eq!(nodes[0].consensus().latest().members["c"].number, 4);
}

#[test]
fn one_of_two_continues_alone_and_the_other_rejoins_as_a_new_member() {
    let mut nodes = cluster(&PAIR);
    nodes[0].commit_marker("together");
    nodes[1].wait_for_marker("together");
    nodes[1].kill();
    nodes[0].wait("loses quorum without the other node", |consensus| !consensus.has_quorum().current());
    let start = nodes[0].consensus().incarnation();
    let leader_term = nodes[0].consensus().leadership().current().leader_term;
    let mut entries = nodes[0].consensus().entries();
    let epoch = MembershipEpoch { number: 2, random: 5 };
    // Call it twice, as a caller would after an unknown outcome.
    (0..2).for_each(|_| block_on(nodes[0].consensus().go_alone(epoch, Some("b".into()), clock::now())).unwrap());
    nodes[0].commit_marker("alone");
    let consensus = nodes[0].consensus();
    assert_eq!(
        (consensus.membership_epoch(), consensus.latest().membership_epoch, consensus.incarnation()),
        (epoch, epoch, start)
    );
    let now = consensus.leadership().current().leader_term.expect("it leads itself");
    assert!(
        leader_term.is_none_or(|before| before.number < now.number),
        "the term number must exceed that of the old history"
    );
    let received: Vec<Entry> = std::iter::from_fn(|| entries.try_recv().ok()).map(|applied| applied.entry).collect();
    let is_old = |entry: &Entry| matches!(entry, Entry::Found { .. } | Entry::Admit { .. });
    assert!(!received.iter().any(is_old), "no event is delivered twice: {received:?}");

    nodes[1].start();
    nodes[1].wait("learns that it is superseded", |consensus| consensus.is_superseded().current());
    assert!(nodes[1].consensus().leadership().current().leader_term.is_none());
    assert!(!nodes[0].consensus().is_superseded().current());
    nodes[1].stop();
    block_on(joining::rejoin(nodes[1].dir.path(), &[nodes[0].address], None)).unwrap();
    nodes[1].start();
    nodes[1].wait_for_marker("alone");
    nodes.iter().for_each(|node| wait_for_voters(node, 2));
}

#[test]
fn dismissed_member_is_refused() {
    let nodes = cluster(&TRIO);
    let leader = leader_of(&nodes);
    let gone = nodes[leader].name;
    let stays = &nodes[(leader + 1) % 3];
    block_on(stays.consensus().dismiss(gone)).unwrap().unwrap();
    wait_for_voters(stays, 2);
    stays.wait("rejects the removed node", |consensus| {
        consensus.turned_away().get(gone).is_some_and(|away| away.why.contains("is not a member"))
    });
    stays.commit_marker("fewer");
}

#[test]
fn join_refuses_a_foreign_authority_a_wrong_name_and_a_used_token() {
    let nodes = cluster(&PAIR[..1]);
    let mut non_member = Node::new("b", MemberKind::Node);
    joining::create_cluster(non_member.dir.path(), "test", &non_member.newcomer()).unwrap();
    non_member.start();
    let foreign = non_member.consensus().invite(Invitation { node: None, lasts: LONG_TIMEOUT }).unwrap();
    let own = nodes[0].consensus().invite(Invitation { node: Some("c".into()), lasts: LONG_TIMEOUT }).unwrap();
    let joiner = Node::new("b", MemberKind::Node);
    let join_new =
        |token: &joining::JoinToken, newcomer: NewMember| block_on(join(joiner.dir.path(), token, &newcomer));
    // The right address, with another cluster's certificate authority.
    let place = own.to_string();
    let authority = foreign.to_string();
    let place: Vec<_> = place.split('/').collect();
    let authority: Vec<_> = authority.split('/').collect();
    let mixed = [&place[..3], &authority[3..6]].concat().join("/");
    let mixed = format!("{mixed}/{:08x}", crc32c::crc32c(mixed.as_bytes())).parse().unwrap();
    let error = join_new(&mixed, joiner.newcomer()).unwrap_err();
    assert!(matches!(error, joining::JoinError::Unreachable(_)), "{error}");
    let error = join_new(&own, joiner.newcomer()).unwrap_err();
    assert!(error.to_string().contains("the token is for c, not for b"), "{error}");
    let newcomer = NewMember { node: "c".into(), ..joiner.newcomer() };
    join_new(&own, newcomer).unwrap();
    let again = Node::new("c", MemberKind::Node);
    let error = block_on(join(again.dir.path(), &own, &again.newcomer())).unwrap_err();
    assert!(error.to_string().contains("already used"), "{error}");
}

#[test]
fn non_member_cannot_send_member_requests_or_downgrade_tls() {
    let nodes = cluster(&PAIR[..1]);
    let address = nodes[0].address;
    let forged = Entry::Report(Report::Fenced { node: "a".into(), daemon: None, at: Timestamp(0) });
    let body = serde_json::to_vec(&StoredEntry::from(forged)).unwrap();
    let request_frame =
        |topic: &str| Frame { id: 0, kind: FrameKind::Request, topic: topic.into(), body: body.clone() };
    let connect = async |client| {
        TlsConnector::from(client).connect(identity::any_member(), TcpStream::connect(address).await?).await
    };
    block_on(async {
        for topic in ["propose", "append", "vote", "snapshot", "return", "call demand", "call force"] {
            let mut stream = connect(identity::unverified_client_config().unwrap()).await.unwrap();
            request_frame(topic).write(&mut stream).await.unwrap();
            let reply = Frame::read(&mut stream, 1 << 10).await.unwrap();
            let actual = (reply.kind, String::from_utf8(reply.body).unwrap());
            assert_eq!(actual, (FrameKind::Failure, format!("Newcomer is not allowed to call {topic:?}")));
        }

        let mut plain = TcpStream::connect(address).await.unwrap();
        request_frame("propose").write(&mut plain).await.unwrap();
        assert!(Frame::read(&mut plain, 1 << 10).await.is_err(), "a plain-text connection must get no reply");

        let older = ClientConfig::builder_with_provider(Arc::clone(
            identity::unverified_client_config().unwrap().crypto_provider(),
        ));
        let older = older.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
        let older = older.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let error = connect(Arc::new(older)).await.unwrap_err();
        assert!(error.to_string().contains("ProtocolVersion"), "{error}");
    });
}

#[test]
fn idle_connections_do_not_block_other_hosts() {
    let nodes = cluster(&PAIR[..1]);
    let address = nodes[0].address;
    let call = async |host: u8| {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, host], 0).into())?;
        socket.connect(address).await
    };
    let greet = async |host| {
        TlsConnector::from(identity::unverified_client_config().unwrap())
            .connect(identity::any_member(), call(host).await?)
            .await
    };
    block_on(async {
        let mut silent = Vec::new();
        for host in (10..20).cycle().take(400) {
            silent.push(call(host).await.unwrap());
        }
        // More than one host's concurrent limit, so slots must be released.
        for _ in 0..40 {
            greet(3).await.expect("there is room");
        }
    });
}

#[test]
fn a_vote_or_a_heartbeat_of_an_older_term_is_refused() {
    use openraft::Vote;
    use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};

    let mut nodes = cluster(&TRIO);
    let first = leader_of(&nodes);
    let old = nodes[first].consensus().inner().raft.metrics().current().vote;
    nodes[first].kill();
    let second = leader_of(&nodes);
    nodes[second].commit_marker("later");
    nodes[first].start();
    nodes[first].wait_for_marker("later");
    let former = nodes[first].consensus().inner();
    let send_request = |topic: &str, body: Vec<u8>| {
        let once = || {
            block_on(former.transport.request(nodes[second].name, lane_for(&body), topic, body.clone(), LONG_TIMEOUT))
        };
        let deadline = Deadline::now() + LONG_TIMEOUT;
        std::iter::repeat_with(once).find(|reply| reply.is_ok() || Deadline::now() > deadline).unwrap().unwrap()
    };

    let request = AppendEntriesRequest { vote: old, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let heartbeat = network::Append { request, has_majority: true, is_recipient_silent: false };
    let reply: AppendEntriesResponse<u64> =
        serde_json::from_slice(&send_request("append", serde_json::to_vec(&heartbeat).unwrap())).unwrap();
    assert!(matches!(reply, AppendEntriesResponse::HigherVote(vote) if vote > old), "{reply:?}");

    let log = former.raft.metrics().current().last_applied;
    let request = VoteRequest::new(Vote { committed: false, ..old }, log);
    let reply: VoteResponse<u64> =
        serde_json::from_slice(&send_request("vote", serde_json::to_vec(&request).unwrap())).unwrap();
    assert!(!reply.vote_granted && reply.vote > old, "{reply:?}");
    nodes[second].commit_marker("still");
}

#[test]
fn committed_entries_survive_killing_all_members() {
    let mut nodes = cluster(&TRIO);
    let markers: Vec<String> = (0..20).map(|number| format!("word {number}")).collect();
    for (marker, at) in markers.iter().zip((0..3).cycle()) {
        nodes[at].commit_marker(marker);
    }
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    for node in &nodes {
        markers.iter().for_each(|marker| node.wait_for_marker(marker));
    }
    nodes[0].commit_marker("again");
}

/// Proposes a series of configuration changes. Returns the committed ones, and those with an unknown outcome.
fn configure(consensus: &Consensus, round: usize) -> (Vec<String>, Vec<String>) {
    let mut done = Vec::new();
    let mut unknown = Vec::new();
    for count in 0..12 {
        let message = format!("{} {round} {count}", consensus.node());
        loop {
            let from = consensus.latest().revision();
            let by = String::new();
            let configuration = Configuration::default();
            let revision = Revision { number: 0, at: Timestamp(0), by, sentence: message.clone(), configuration };
            match block_on(consensus.propose(Entry::Configure { from, revision })) {
                Ok(Ok(())) => done.push(message),
                Ok(Err(Refusal::Revision { .. })) | Err(ProposeError::NoLeader) => continue,
                Err(ProposeError::Unknown(_)) => unknown.push(message),
                other => panic!("{other:?}"),
            }
            break;
        }
    }
    (done, unknown)
}

#[test]
fn proposal_results_match_the_log_while_leaders_are_killed() {
    let mut nodes = cluster(&TRIO);
    let mut done = Vec::new();
    let mut unknown = Vec::new();
    for round in 0..3 {
        let leader = leader_of(&nodes);
        let others = nodes.iter().filter(|node| node.name != nodes[leader].name);
        let others: Vec<Consensus> = others.map(|node| node.consensus().clone()).collect();
        std::thread::scope(|scope| {
            let work: Vec<_> =
                others.iter().map(|consensus| scope.spawn(move || configure(consensus, round))).collect();
            let started_at = nodes[leader].consensus().latest().revision();
            nodes[leader].wait("commits entries", |consensus| consensus.latest().revision() > started_at + 5);
            nodes[leader].kill();
            for (acknowledged, open) in work.into_iter().map(|work| work.join().unwrap()) {
                done.extend(acknowledged);
                unknown.extend(open);
            }
        });
        nodes[leader].start();
    }
    nodes[0].commit_marker("the end");
    for node in &nodes {
        node.wait_for_marker("the end");
        let state = node.consensus().latest();
        let mut written: Vec<&String> = state.revisions.iter().map(|revision| &revision.sentence).collect();
        let missing: Vec<_> = done.iter().filter(|message| !written.contains(message)).collect();
        assert!(missing.is_empty(), "acknowledged but missing: {missing:?}");
        written.retain(|message| !done.contains(message));
        let surplus: Vec<_> = written.iter().filter(|message| !unknown.contains(message)).collect();
        assert!(surplus.is_empty(), "refused but committed: {surplus:?}");
        assert!(state.revisions.len() <= done.len() + unknown.len(), "an entry was committed twice");
    }
}

#[test]
fn new_member_gets_a_snapshot_after_the_log_is_purged() {
    let mut nodes = cluster(&PAIR);
    nodes[0].commit_marker(&"long ".repeat(500_000));
    nodes[0].commit_marker("early");
    let leader = leader_of(&nodes);
    let raft = nodes[leader].consensus().inner().raft.clone();
    let last = raft.metrics().current().last_applied.unwrap().index;
    block_on(raft.trigger().snapshot()).unwrap();
    nodes[leader].wait("has a Raft snapshot", |consensus| {
        consensus.inner().raft.metrics().current().snapshot.is_some_and(|snapshot| snapshot.index >= last)
    });
    block_on(raft.trigger().purge_log(last)).unwrap();
    nodes[leader].wait("has purged its log", |consensus| {
        consensus.inner().raft.metrics().current().purged.is_some_and(|purged| purged.index >= last)
    });
    drop(raft);
    let mut late = Node::new("c", MemberKind::Arbiter);
    let token = nodes[leader].consensus().invite(Invitation { node: None, lasts: LONG_TIMEOUT }).unwrap();
    block_on(join(late.dir.path(), &token, &late.newcomer())).unwrap();
    nodes[leader].commit(&Entry::Votes { node: "c".into(), votes: 2 });
    late.start();
    late.wait_for_marker("early");
    late.wait("has both of its votes", |consensus| consensus.members().get("c").is_some_and(|it| it.votes == 2));
    wait_for_voters(&late, 3);
    nodes[leader].kill();
    nodes[leader].start();
    nodes[leader].commit_marker("late");
    late.wait_for_marker("late");
    assert!(!late.dir.path().join("authority.key").try_exists().unwrap(), "an arbiter must not have the CA key");
}

fn timing_with(shortest: Duration, longest: Duration) -> RaftTiming {
    RaftTiming {
        election: (shortest, longest),
        heartbeat: Duration::from_millis(100),
        calm_heartbeat: Duration::from_millis(200),
        silence: longest,
    }
}

#[test]
fn silence_timeout_fits_heartbeat_election_and_lease_timeouts() {
    use shimai_cluster::grants;
    for (timing, lease) in
        [(RaftTiming::default(), grants::LeaseTiming::ORDINARY), (RaftTiming::TIGHT, grants::LeaseTiming::TIGHT)]
    {
        assert!(timing.calm_heartbeat + timing.heartbeat * 3 <= timing.silence);
        assert!(timing.silence <= timing.election.1 * 2 && timing.silence * 5 / 4 <= lease.unheard());
        assert_eq!(timing.under(lease.timeouts()), timing);
        for timeouts in shimai_cluster::state::timeouts::Timeouts::ALL {
            let changed = timing.under(timeouts);
            assert!(changed.calm_heartbeat + changed.heartbeat * 3 <= changed.silence);
            assert!(changed.silence * 5 / 4 <= grants::LeaseTiming::of(timeouts).unheard());
        }
    }
}

#[test]
fn a_leader_whose_disk_fails_is_replaced_and_says_why() {
    // Use long timeouts, because a vote is written to a disk that may be busy.
    let timing = timing_with(seconds(1), seconds(3));
    let nodes = cluster_of(TRIO.map(|(name, kind)| Node { timing, ..Node::new(name, kind) }).into());
    let leader = leader_of(&nodes);
    nodes[leader].consensus().inner().log.close();
    let error = block_on(nodes[leader].consensus().propose_here(attribute("lost"))).unwrap_err();
    // An earlier write of its own may already have ended its leadership.
    assert!(matches!(error, ProposeError::Unknown(_) | ProposeError::NotLeader), "{error}");
    nodes[leader].wait("has failed", |consensus| consensus.failure().is_some());
    nodes[(leader + 1) % 3].commit_marker("on");
    nodes[leader].wait("is no longer the leader", |consensus| {
        !consensus.leadership().current().is_ours() && !consensus.has_quorum().current()
    });
}

#[test]
fn second_path_takes_over_and_an_isolated_member_starts_no_election() {
    let timing = timing_with(seconds(2), seconds(4));
    let nodes = TRIO.map(|(name, kind)| {
        let node = Node::new(name, kind);
        Node { proxies: vec![Proxy::to(node.address), Proxy::to(node.address)], timing, ..node }
    });
    let nodes = cluster_of(nodes.into());
    let leader = leader_of(&nodes);
    let leader_term = nodes[leader].consensus().leadership().current().leader_term;
    let other = &nodes[(leader + 1) % 3];
    let cut = |proxy: usize, passes_requests| {
        other.proxies[proxy].passes_requests.send(passes_requests).expect("the proxy is running")
    };
    let is_up = |consensus: &Consensus, proxy: usize| {
        let paths = &consensus.members()[other.name].paths;
        paths
            .iter()
            .any(|path| path.address == other.proxies[proxy].address && matches!(path.state, PathState::Up { .. }))
    };
    cut(0, false);
    nodes[leader].commit_marker("by the other way");
    other.wait_for_marker("by the other way");
    nodes[leader].wait("sees which link is down", |consensus| !is_up(consensus, 0) && is_up(consensus, 1));

    // No member can connect to it now, but it can still connect to them.
    cut(1, false);
    other.wait("loses contact with the leader", |consensus| !consensus.has_quorum().current());
    nodes[leader].commit_marker("without it");
    block_on(async { sleep(3 * timing.election.1).await });
    let voted = other.consensus().inner().raft.metrics().current().vote;
    assert_ne!(
        voted.leader_id().node_id,
        other.consensus().inner().number,
        "the node must not have started an election: {voted}"
    );
    cut(0, true);
    cut(1, true);
    other.wait_for_marker("without it");
    assert_eq!(nodes[leader].consensus().leadership().current().leader_term, leader_term);
}

#[test]
fn follower_whose_replies_are_lost_has_no_quorum() {
    let nodes = TRIO.map(|(name, kind)| {
        let node = Node::new(name, kind);
        Node { proxies: vec![Proxy::to(node.address)], ..node }
    });
    let nodes = cluster_of(nodes.into());
    let leads_too_long = || {
        let leader = leader_of(&nodes);
        let other = &nodes[(leader + 1) % 3];
        let leader = &nodes[leader];
        other.wait("has a quorum", |consensus| consensus.has_quorum().current());
        other.proxies[0].passes_replies.send_replace(false);
        other.wait("misses a leader that hears it", |consensus| !consensus.has_quorum().current());
        let received = leader.consensus().members()[other.name].last_contact.expect("it was heard");
        let led_for = other.consensus().majority_heard();
        other.proxies[0].passes_replies.send_replace(true);
        led_for.is_none_or(|led_for| led_for.since(received) > other.timing.silence * 5 / 4)
    };
    // On a busy machine, a delayed message sometimes looks newer than it is, so retry.
    assert!(!(0..10).all(|_| leads_too_long()), "the node stays leader until the connection times out");
}

/// Until the outcome is known, the leader must not renew the lease of a grant that it has proposed.
#[test]
fn propose_here_does_not_time_out_without_a_majority() {
    let mut nodes = cluster(&TRIO);
    let leader = leader_of(&nodes);
    nodes.rotate_left(leader);
    nodes[1..].iter_mut().for_each(Node::kill);
    let proposal =
        async { timeout(PROPOSAL_TIMEOUT + seconds(1), nodes[0].consensus().propose_here(attribute("late"))).await };
    // On a busy machine, leadership may have been lost just before.
    assert!(matches!(block_on(proposal), Err(_) | Ok(Err(ProposeError::NotLeader))), "the proposal must fail");
}

#[test]
fn inconsistent_timeouts_are_refused_with_their_values() {
    let mut node = Node::new("a", MemberKind::Node);
    joining::create_cluster(node.dir.path(), "test", &node.newcomer()).unwrap();
    node.timing.heartbeat = node.timing.election.0;
    let settings = Settings { folder: node.dir.path().into(), listen: Vec::new(), timing: node.timing };
    let error = block_on(Consensus::start(settings)).unwrap_err().to_string();
    assert!(error.contains("the heartbeat 150ms and the election timeouts 150ms and 300ms"), "{error}");
}

/// Sets a member's votes, and waits until all running members have the change.
fn set_votes(nodes: &[Node], node: &str, votes: usize) {
    nodes[0].commit(&Entry::Votes { node: node.into(), votes });
    for other in nodes.iter().filter(|other| other.running.is_some()) {
        other.wait("sees the new vote count", |consensus| {
            consensus.members().get(node).is_some_and(|it| it.votes == votes)
        });
        wait_for_voters(other, nodes.len());
    }
}

#[test]
fn member_with_two_of_three_votes_has_quorum_and_its_peer_does_not() {
    let mut nodes = cluster(&PAIR);
    assert_eq!(nodes[0].consensus().other_half().as_deref(), Some("b"));
    set_votes(&nodes, "b", 2);
    nodes[0].kill();
    nodes[1].commit_marker("elected by its own votes");
    nodes[0].start();
    nodes[0].wait_for_marker("elected by its own votes");
    nodes[1].kill();
    nodes[0].wait("loses quorum without the other node", |consensus| !consensus.has_quorum().current());
    assert_eq!(nodes[0].consensus().other_half(), None, "the node may lack entries that the other one committed");
    nodes[1].start();
    set_votes(&nodes, "b", 1);
    assert_eq!(nodes[0].consensus().other_half().as_deref(), Some("b"));
}

#[test]
fn follower_of_a_leader_without_a_majority_has_no_quorum() {
    let mut nodes = cluster(&["a", "b", "c", "d"].map(|name| (name, MemberKind::Node)));
    let leader = leader_of(&nodes);
    nodes.swap(0, leader);
    nodes[1].wait("has a quorum", |consensus| consensus.has_quorum().current());
    nodes[2..].iter_mut().for_each(Node::kill);
    nodes[1].wait("has no quorum with half of the votes", |consensus| !consensus.has_quorum().current());
}
