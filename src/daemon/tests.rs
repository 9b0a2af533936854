//! Tests of the daemon's verbs, called as the admin socket calls them, on a node whose peer is down.

use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Parser;
use shimai_control::split_brain::SplitBrainReport;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb, encode};
use shimai_engine::offline::{MetadataLocation, NewMetadata, create_md};
use shimai_io::block_file::{BlockFile, Mode};
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_metadata::layout::{Format, Placement};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use crate::host::arguments::Arguments;
use crate::host::node::ShutdownPhase;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::resources::operate;
use crate::transport::{server, verbs};
use crate::{host, resources};

const DISK_BYTES: u64 = 16 << 20;

/// The test fixture: node alpha with the resources `data` (two volumes with metadata) and `logs` (one volume without).
struct Fixture {
    directory: tempfile::TempDir,
    node: Arc<Node>,
}

/// The reply to a request: its output lines and its final response.
#[derive(Debug)]
struct Reply {
    lines: Vec<Response>,
    last: Response,
}

impl Fixture {
    fn new() -> Self {
        Self::with_options("alpha", &[])
    }

    /// Creates the fixture with the given node name and extra daemon options.
    fn with_options(name: &str, options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = |name: &str| {
            let path = dir.path().join(name);
            std::fs::File::create(&path).unwrap().set_len(DISK_BYTES).unwrap();
            path
        };
        let disks = ["data0", "data1", "logs0"].map(disk);
        disks[..2].iter().for_each(|path| format(path.clone()));
        let config = dir.path().join("pair.res");
        std::fs::write(&config, text(&disks)).unwrap();
        let config = config.to_string_lossy().into_owned();
        let run_dir = dir.path().to_string_lossy().into_owned();
        let command_line = ["shimaid", "--config", &config, "--run-dir", &run_dir];
        let arguments = Arguments::parse_from(command_line.iter().chain(options));
        let host = host::node::Node::new(arguments, name.into(), host::certificates::Certificates::default());
        let resources = resources::node::Node::new(host, Vec::new(), None);
        Self { node: super::node::assemble(resources, super::devices::Devices::default()), directory: dir }
    }

    async fn request(&self, request: Request) -> Reply {
        let (sender, mut receiver) = mpsc::channel(1024);
        let out = Arc::new(ReplySink::new(sender, request.verb.name()));
        let last = verbs::handle_request(&self.node, &request, &out).await;
        let lines = std::iter::from_fn(|| receiver.try_recv().ok()).collect();
        Reply { lines, last }
    }

    /// Runs a verb on `RESOURCE`, `RESOURCE/VOLUME` or `all`.
    async fn run(&self, verb: Verb, target: &str) -> Reply {
        let (name, volume) = target.split_once('/').unwrap_or((target, ""));
        let mut request = Request::new(verb, (name != "all").then_some(name));
        request.volume = volume.parse().ok();
        self.request(request).await
    }

    /// Like `run`, with a request timeout.
    async fn run_with_timeout(&self, milliseconds: u64, verb: Verb, target: &str) -> Reply {
        let (name, volume) = target.split_once('/').unwrap_or((target, ""));
        let mut request = Request::new(verb, (name != "all").then_some(name));
        request.volume = volume.parse().ok();
        request.options.timeout_ms = Some(milliseconds);
        self.request(request).await
    }

    /// Simulates a hung disk by locking it. An attach blocks until the returned file is dropped.
    fn hang(&self, disk: &str) -> BlockFile {
        let file = BlockFile::open(self.directory.path().join(disk), Mode::default()).unwrap();
        file.lock().unwrap();
        file
    }

    async fn wait_until_opening(&self, target: &str) {
        loop {
            let status = self.run(Verb::Status, target).await.status();
            let reason = status.first().and_then(|status| status.volumes[0].reason.clone());
            if reason.is_some_and(|reason| reason.contains("being opened")) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    async fn ok(&self, verb: Verb, target: &str) -> Reply {
        let reply = self.run(verb, target).await;
        assert!(matches!(reply.last, Response::Done { .. }), "{verb} {target}: {reply:?}");
        reply
    }
}

impl Reply {
    fn exit(&self) -> i32 {
        match &self.last {
            Response::Refused { exit, .. } | Response::Failed { exit, .. } => *exit,
            _ => 0,
        }
    }

    fn message(&self) -> &str {
        match &self.last {
            Response::Refused { sentence: message, .. } | Response::Failed { sentence: message, .. } => message,
            _ => "",
        }
    }

    fn code(&self) -> Option<i32> {
        match &self.last {
            Response::Refused { code, .. } => Some(*code),
            Response::Failed { code, .. } => *code,
            _ => None,
        }
    }

    fn next(&self) -> &str {
        match &self.last {
            Response::Refused { next, .. } | Response::Failed { next, .. } => next.as_deref().unwrap_or(""),
            _ => "",
        }
    }

    fn status(&self) -> Vec<ResourceStatus> {
        let status = self.lines.iter().filter_map(|line| match line {
            Response::Status(resources) => Some(resources.clone()),
            _ => None,
        });
        status.flatten().collect()
    }

    fn text(&self) -> String {
        let texts = self.lines.iter().filter_map(|line| match line {
            Response::Text(text) => Some(text.as_str()),
            _ => None,
        });
        texts.collect::<Vec<_>>().join("\n")
    }
}

fn format(path: PathBuf) {
    let place = MetadataLocation { path, placement: Placement::Internal };
    let new = NewMetadata::plain(Format::V09, 1);
    // `create_md` starts its own runtime, and the test already runs in one.
    std::thread::spawn(move || create_md(&place, &new).map(|_| ())).join().unwrap().unwrap();
}

/// Returns the configuration text, with ports that are currently free.
fn text(disks: &[PathBuf; 3]) -> String {
    let held = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [a, b, c, d] = held.map(|listener| listener.local_addr().unwrap().port());
    let volume = |number: u8, minor: u8, disk: &PathBuf| {
        format!("volume {number} {{ device minor {minor}; disk \"{}\"; meta-disk internal; }}\n", disk.display())
    };
    format!(
        "resource data {{ {} {} on alpha {{ node-id 0; address 127.0.0.1:{a}; }}
             on bravo {{ node-id 1; address 127.0.0.1:{b}; }} }}
         resource logs {{ {} on alpha {{ node-id 0; address 127.0.0.1:{c}; }}
             on bravo {{ node-id 1; address 127.0.0.1:{d}; }} }}",
        volume(0, 0, &disks[0]),
        volume(1, 1, &disks[1]),
        volume(0, 2, &disks[2])
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn panicked_thread_is_reported_by_every_query_and_restarted_by_up() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    fixture.node.find("data").unwrap().panic();
    let all = fixture.run(Verb::Status, "all").await;
    assert_eq!((all.exit(), all.status()), (20, vec![]));
    assert!(all.message().contains("the thread of data exited"), "{all:?}");
    for verb in [Verb::Status, Verb::Role, Verb::Primary] {
        let reply = fixture.run(verb, "data").await;
        assert_eq!((reply.exit(), reply.next()), (20, "up data"), "{reply:?}");
    }
    let why = fixture.ok(Verb::Why, "data").await.text();
    assert!(why.contains("the thread of data exited") && why.contains("next: shimai up data"), "{why}");
    fixture.ok(Verb::Up, "data").await;
    assert_eq!(fixture.ok(Verb::Status, "data").await.status()[0].volumes.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_resource_does_not_hide_the_split_brains_of_the_others() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    fixture.run(Verb::Up, "logs").await;
    fixture.node.find("data").unwrap().panic();
    let mut request = Request::new(Verb::SplitBrainShow, None);
    request.options.json = true;
    let reply = fixture.request(request).await;
    let reports: Vec<SplitBrainReport> = serde_json::from_str(&reply.text()).unwrap();
    assert_eq!(reports.iter().map(|report| report.name.as_str()).collect::<Vec<_>>(), ["logs"]);
    assert_eq!((reply.exit(), reply.next()), (20, "up data"), "{reply:?}");
}

/// Clients such as `socat` shut down their sending side after the last request, and still wait for the reply.
#[tokio::test(flavor = "multi_thread")]
async fn half_closed_client_gets_its_reply_and_closed_client_is_dropped() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let run = async |timeout_ms| {
        let (mut client, stream) = UnixStream::pair().unwrap();
        let connection = spawn(server::serve_connection(Arc::clone(&fixture.node), stream));
        let mut request = Request::new(Verb::WaitConnect, Some("data"));
        request.options.timeout_ms = timeout_ms;
        client.write_all(&encode(&request)).await.unwrap();
        (client, connection)
    };
    let (mut client, connection) = run(Some(300)).await;
    client.shutdown().await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("timed out after"), "{response:?}");
    connection.await.unwrap();

    let (client, connection) = run(None).await;
    drop(client);
    connection.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_continues_after_its_request_times_out() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let mut request = Request::new(Verb::Shutdown, None);
    request.options.timeout_ms = Some(1);
    let abandoned = fixture.request(request).await;
    assert_eq!(abandoned.exit(), 20, "shutdown has not begun yet: {abandoned:?}");
    assert_eq!(fixture.node.shutdown_phase.current(), ShutdownPhase::Started);
    assert_eq!(
        fixture.ok(Verb::Status, "data").await.status().len(),
        1,
        "a resource that has not stopped is still listed"
    );
    let refused = fixture.run(Verb::Up, "logs").await;
    assert!(refused.message().contains("is shutting down"), "{refused:?}");
    operate::stop_all(&fixture.node).await;
    fixture.node.shutdown_phase.send_replace(ShutdownPhase::Done);
    assert_eq!(fixture.node.names(), Vec::<String>::new());
    fixture.ok(Verb::Shutdown, "all").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_down_leaves_no_dead_resource() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let abandoned = fixture.run_with_timeout(0, Verb::Down, "data").await;
    assert_eq!(abandoned.exit(), 20, "{abandoned:?}");
    // The `down` must complete without another request.
    while fixture.node.find("data").is_some() {
        tokio::task::yield_now().await;
    }
    fixture.ok(Verb::Up, "data").await;
    fixture.run_with_timeout(0, Verb::Down, "data").await;
    // However far the first `down` got, a second one succeeds and reports no unexpected exit.
    fixture.ok(Verb::Down, "data").await;
    assert_eq!(fixture.ok(Verb::Role, "data").await.text(), "Unconfigured");
}

#[tokio::test(flavor = "multi_thread")]
async fn up_after_a_timed_out_down_stays_up() {
    let fixture = Fixture::new();
    for _ in 0..5 {
        fixture.ok(Verb::Up, "data").await;
        fixture.run_with_timeout(0, Verb::Down, "data").await;
        fixture.ok(Verb::Up, "data").await;
        assert_eq!(fixture.ok(Verb::Status, "data").await.status().len(), 1);
        assert!(fixture.directory.path().join("data.nbd").try_exists().unwrap(), "the resource keeps its socket");
        // Once the lock is free, the abandoned `down` has finished and cannot remove the new resource.
        drop(fixture.node.resource_locks.acquire("data", Verb::Up, &ReplySink::discarding()).await);
        assert!(fixture.node.find("data").is_some_and(|running| !running.is_finished()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_times_out_waiting_for_the_lock_never_runs() {
    let fixture = Fixture::new();
    let guard = fixture.node.resource_locks.acquire("data", Verb::Down, &ReplySink::discarding()).await;
    for verb in [Verb::Up, Verb::Adjust] {
        for target in ["data", "all"] {
            let abandoned = fixture.run_with_timeout(50, verb, target).await;
            assert!(abandoned.message().contains("the running command `down data` to finish"), "{abandoned:?}");
        }
    }
    drop(guard);
    // The lock is granted in request order.
    drop(fixture.node.resource_locks.acquire("data", Verb::Down, &ReplySink::discarding()).await);
    assert!(fixture.node.find("data").is_none());
}

/// Runs `up all` with one hung disk. Retries with longer timeouts, for busy machines, until the timeout names only that
/// disk.
async fn all_but_one_are_up() -> (Fixture, BlockFile) {
    let mut reply = Vec::new();
    for wait_ms in [100, 1000, 10_000] {
        let fixture = Fixture::new();
        let hanging = fixture.hang("data0");
        let all = fixture.run_with_timeout(wait_ms, Verb::Up, "all").await;
        if all.message().ends_with("waited for: the disk of data/0 to be attached") {
            return (fixture, hanging);
        }
        reply.push(all);
    }
    panic!("{reply:?}")
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_disk_blocks_only_its_own_resource() {
    let (fixture, hanging) = all_but_one_are_up().await;
    fixture.wait_until_opening("data").await;
    assert!(
        fixture.ok(Verb::Role, "logs").await.text() == "Secondary/Unknown",
        "its disk has no metadata, but it is up"
    );
    fixture.ok(Verb::AdjustPlan, "data").await;
    fixture.ok(Verb::Down, "logs").await;
    assert_eq!(fixture.run(Verb::Adjust, "logs").await.code(), Some(119));
    let attach = fixture.run(Verb::Attach, "data/0").await;
    assert_eq!((attach.code(), attach.message().contains("is being opened")), (Some(124), true), "{attach:?}");
    let down = fixture.run_with_timeout(50, Verb::Down, "data").await;
    assert!(down.message().ends_with("the running command `up data` to finish"), "{down:?}");
    // `detach` unblocks the resource.
    fixture.ok(Verb::Detach, "data/0").await;
    fixture.ok(Verb::Down, "data").await;
    assert_eq!(fixture.node.names(), ["logs"]);
    drop(hanging);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_does_not_wait_for_a_hung_disk() {
    let fixture = Fixture::new();
    let _hanging = fixture.hang("data0");
    fixture.run_with_timeout(50, Verb::Up, "data").await;
    fixture.wait_until_opening("data").await;
    fixture.node.shutdown_phase.send_replace(ShutdownPhase::Started);
    operate::stop_all(&fixture.node).await;
    assert_eq!(fixture.node.names(), Vec::<String>::new());
    drop(fixture.node.resource_locks.acquire("data", Verb::Up, &ReplySink::discarding()).await);
    assert_eq!(fixture.run(Verb::Status, "data").await.code(), Some(158), "the resource has stopped as requested");
}

#[tokio::test(flavor = "multi_thread")]
async fn down_concurrent_with_shutdown_succeeds() {
    for _ in 0..5 {
        let fixture = Fixture::new();
        fixture.ok(Verb::Up, "data").await;
        fixture.node.shutdown_phase.send_replace(ShutdownPhase::Started);
        let (down, ()) = tokio::join!(fixture.ok(Verb::Down, "data"), operate::stop_all(&fixture.node));
        assert!(down.lines.iter().all(|line| !matches!(line, Response::Failed { .. })), "{down:?}");
        assert_eq!(fixture.node.names(), Vec::<String>::new());
    }
}

/// A FIFO without a writer stands in for a hung disk, because opening it blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn show_gi_on_a_hung_disk_does_not_block_other_requests() {
    let fixture = Fixture::new();
    let path = fixture.directory.path().join("data0");
    std::fs::remove_file(&path).unwrap();
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    for _ in 0..3 {
        let reply = fixture.run_with_timeout(50, Verb::ShowGi, "data/0").await;
        assert!(reply.message().ends_with("waited for: the metadata of data/0 to be read"), "{reply:?}");
    }
    fixture.ok(Verb::Version, "all").await;
    fixture.ok(Verb::ShowGi, "data/1").await;
    // Unblock the reading threads, or the runtime would wait for them at shutdown.
    std::mem::forget(std::fs::File::options().read(true).write(true).open(&path).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attach_and_an_adjust_at_the_same_time_do_not_wait_for_each_other() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let running = fixture.node.find("data").unwrap();
    let resource = running.resource();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..20_000).for_each(|_| running.on_attached(0)));
        scope.spawn(|| (0..20_000).for_each(|_| running.on_options_accepted(resource.clone(), &[0])));
    });
    assert_eq!(running.resource(), resource);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_volume_is_refused_without_any_change() {
    let fixture = Fixture::new();
    for verb in [Verb::Up, Verb::ShowGi, Verb::GetGi, Verb::Why, Verb::DState, Verb::AdjustPlan, Verb::Adjust] {
        let reply = fixture.run(verb, "data/7").await;
        assert_eq!((reply.exit(), reply.message()), (1, "data has no volume 7; it has 0, 1"), "{verb}: {reply:?}");
    }
    assert_eq!(fixture.node.names(), Vec::<String>::new());
    fixture.ok(Verb::Up, "data").await;
    // Cluster verbs name resources only in their arguments, and monitoring verbs cover the whole node.
    let has_other_message =
        |verb: Verb| matches!(verb, Verb::Events | Verb::Cluster | Verb::AgentTool | Verb::Report | Verb::DrillPassed);
    for verb in Verb::ALL.iter().filter(|verb| !has_other_message(**verb)) {
        let reply = fixture.run(*verb, "data/7").await;
        let is_general = matches!(verb, Verb::Version | Verb::Shutdown);
        assert!(is_general || reply.message().contains("has no volume 7"), "{verb}: {reply:?}");
        if is_general {
            break;
        }
    }
    let whole = fixture.run(Verb::Down, "data/0").await;
    assert!(whole.message().contains("detach data/0"), "{whole:?}");
    assert_eq!(fixture.ok(Verb::Status, "data").await.status()[0].volumes.len(), 2, "nothing was done");
    let one = fixture.ok(Verb::Status, "data/1").await.status();
    assert_eq!((one[0].volumes.len(), one[0].volumes[0].number), (1, 1));
    let mut request = Request::new(Verb::Down, None);
    request.volume = Some(9);
    assert_eq!(fixture.request(request).await.exit(), 1);
    assert_eq!(fixture.node.names(), ["data"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_volume_can_come_up_alone() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data/1").await;
    let disks = fixture.ok(Verb::DState, "data").await.text();
    assert!(disks.starts_with("Diskless/"), "{disks}");
    fixture.ok(Verb::Up, "data").await;
    assert!(!fixture.ok(Verb::DState, "data").await.text().contains("Diskless"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_resource_is_distinguished_from_one_that_is_down() {
    let fixture = Fixture::new();
    for verb in [Verb::Primary, Verb::Role, Verb::Down, Verb::Up, Verb::Why, Verb::Attach, Verb::Status] {
        let reply = fixture.run(verb, "dta").await;
        assert_eq!((reply.exit(), reply.message()), (1, "there is no resource \"dta\"; did you mean data?"), "{verb}");
    }
    for verb in [Verb::Primary, Verb::Status] {
        let reply = fixture.run(verb, "data").await;
        assert_eq!((reply.exit(), reply.code(), reply.next()), (10, Some(158), "up data"), "{verb}: {reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resource_that_is_just_going_down_does_not_fail_the_status_of_all() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    fixture.node.find("data").unwrap().stop_gracefully().await.unwrap();
    assert_eq!(fixture.node.names(), ["data"], "the resource is still registered");
    assert!(fixture.ok(Verb::Status, "all").await.status().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_missing_from_the_configuration_gets_an_error() {
    let fixture = Fixture::with_options("zulu", &[]);
    for verb in [Verb::Up, Verb::Adjust, Verb::Why, Verb::Primary, Verb::Role, Verb::Down, Verb::ShowGi] {
        let reply = fixture.run(verb, "all").await;
        assert!(reply.exit() == 1, "{verb}: {reply:?}");
        assert!(reply.message().ends_with("has no resource for node zulu; it names alpha, bravo"), "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_reports_each_failed_resource_with_its_next_command() {
    let fixture = Fixture::new();
    let both = fixture.run(Verb::Secondary, "all").await;
    for command_line in ["data: Failure: (158)", "next: shimai up data", "logs: Failure: (158)", "next: shimai up logs"]
    {
        assert!(both.message().contains(command_line), "{both:?}");
    }
    fixture.ok(Verb::Up, "data").await;
    let one = fixture.run(Verb::Secondary, "all").await;
    assert_eq!((one.code(), one.next()), (Some(158), "up logs"));
    assert!(one.message().starts_with("logs: "), "{one:?}");
    assert_eq!(fixture.ok(Verb::Role, "all").await.text(), "Secondary/Unknown\nUnconfigured");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_in_use_has_drbds_number_and_why_remembers_it() {
    let fixture = Fixture::new();
    let config = fixture.node.config(None).unwrap();
    let mine = fixture.node.resolve(&config, "logs").unwrap().peers[0].my_address.clone();
    let held = TcpListener::bind((mine.host.as_str(), mine.port)).unwrap();
    let reply = fixture.run(Verb::Up, "logs").await;
    assert_eq!((reply.exit(), reply.code()), (10, Some(102)), "{reply:?}");
    let why = fixture.ok(Verb::Why, "logs").await.text();
    assert!(why.contains("Address already in use") && why.contains("next: shimai up logs"), "{why}");
    drop(held);
    // The resource now starts, but its disk has no metadata.
    assert_eq!(fixture.run(Verb::Up, "logs").await.code(), Some(119));
    fixture.ok(Verb::Down, "logs").await;
    let why = fixture.ok(Verb::Why, "logs").await.text();
    assert!(!why.contains("to bring it up failed"), "the old failure must not be reported: {why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resource_is_not_taken_down_for_a_disk_that_cannot_be_used() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let path = fixture.directory.path().join("pair.res");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::File::create(fixture.directory.path().join("blank")).unwrap().set_len(DISK_BYTES).unwrap();
    std::fs::copy(fixture.directory.path().join("data0"), fixture.directory.path().join("torn")).unwrap();
    let torn = std::fs::File::options().write(true).open(fixture.directory.path().join("torn")).unwrap();
    // Corrupt the metadata size field in the superblock at the end of the disk, and in its copy.
    torn.write_all_at(&[0xff; 4], DISK_BYTES - 4096 + 0x650).unwrap();
    torn.write_all_at(&[0xff; 4], DISK_BYTES - 4096 + 0x40).unwrap();
    for (unusable, code, next) in
        [("absent", 104, ""), ("blank", 119, "create-md data/1    (if the disk is the right one)"), ("torn", 119, "")]
    {
        std::fs::write(&path, text.replace("data1\"", &format!("{unusable}\""))).unwrap();
        let plan = fixture.ok(Verb::AdjustPlan, "data").await.text();
        assert!(plan.starts_with("down data && up data"), "{plan}");
        let reply = fixture.run(Verb::Adjust, "data").await;
        assert!(reply.exit() == 10 && reply.message().contains(unusable), "{reply:?}");
        assert_eq!((reply.code(), reply.next()), (Some(code), next), "{reply:?}");
        assert_eq!(fixture.ok(Verb::CState, "data/1").await.text(), "WFConnection", "nothing was changed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_error_does_not_hide_running_resources() {
    let fixture = Fixture::new();
    fixture.ok(Verb::Up, "data").await;
    let path = fixture.directory.path().join("pair.res");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace("node-id", "nod-id")).unwrap();
    let why = fixture.ok(Verb::Why, "all").await.text();
    assert!(why.contains("bravo does not answer") && why.contains("next: shimai lint"), "{why}");
    assert_eq!(fixture.ok(Verb::Role, "all").await.text(), "Secondary/Unknown");
    fixture.ok(Verb::Down, "all").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_report_resources_coming_up_and_going_down() {
    let fixture = Fixture::new();
    let mut now = Request::new(Verb::Events, Some("data"));
    now.options.now = true;
    assert_eq!(fixture.request(now.clone()).await.text(), "exists -", "the resource is configured and may still start");
    now.volume = Some(0);
    assert_eq!(fixture.request(now.clone()).await.exit(), 1);
    (now.volume, now.resource) = (None, Some("nosuch".into()));
    assert_eq!(fixture.request(now.clone()).await.exit(), 1);
    let watched = async {
        let mut request = Request::new(Verb::Events, Some("data"));
        (request.options.timestamps, request.options.timeout_ms) = (true, Some(3000));
        fixture.request(request).await
    };
    let acted = async {
        for verb in [Verb::Up, Verb::Down] {
            tokio::time::sleep(std::time::Duration::from_millis(700)).await;
            // `logs` has no metadata, so it comes up diskless.
            fixture.run(verb, "all").await;
        }
    };
    let (watched, ()) = tokio::join!(watched, acted);
    let text = watched.text();
    let lines: Vec<&str> = text.lines().map(|line| line.split_once("+00:00 ").expect("a time").1).collect();
    assert_eq!(lines[0], "exists -");
    assert!(lines[1].starts_with("create resource name:data role:Secondary suspended:no "), "{text}");
    let minors: Vec<&&str> = lines.iter().filter(|line| line.starts_with("create device name:data volume:")).collect();
    assert!(minors.len() == 2 && minors[1].contains("volume:1 minor:1"), "{text}");
    assert_eq!(lines.last(), Some(&"destroy resource name:data"), "{text}");
    assert!(!text.contains("name:logs"), "{text}");
    now.resource = None;
    now.options.full = true;
    assert_eq!(fixture.request(now).await.text(), "exists -");
}
