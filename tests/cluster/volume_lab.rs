//! A test cluster of three or more nodes with empty configuration files, for volumes that the cluster's catalog defines.

use crate::harness::Node;
use crate::harness::cluster::{is_idle, is_in_sync};
use crate::harness::disks::first_difference;
use crate::harness::nbd::Nbd;
use crate::harness::node::summary;
use crate::harness::tools::assert_root;
use crate::harness::wait::{SHORT, until};
use crate::lab::{WAIT_TIMEOUT, has_exited, run_with_input};
use crate::network::Network;
use serde_json::Value;
use shimai::api::{Client, Reply, Request, Watch};
use shimai::control::status::ResourceStatus;
use shimai::control::{Response, Verb};
use shimai::model::state::Role;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The names of the nodes, by side.
pub(crate) const NAMES: [&str; 3] = ["alpha", "bravo", "charlie"];

/// The names of the nodes of a larger cluster, by side.
pub(crate) const ALL_NAMES: [&str; 6] = ["alpha", "bravo", "charlie", "delta", "echo", "foxtrot"];

/// The number of bytes that `fill` writes.
const FILL_BYTES: u32 = 1 << 20;

/// The rules that a lab's volumes with two copies follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    Pair,
    MultiCopy,
}

impl Rules {
    /// Splits a command line into arguments, and makes a `volume create` or `volume clone` choose these rules.
    pub(crate) fn arguments(self, line: &str) -> Vec<&str> {
        let creates = line.starts_with("volume create ") || line.starts_with("volume clone ");
        line.split(' ').chain((creates && self == Self::MultiCopy).then_some("--multi-copy")).collect()
    }
}

/// Makes the tests `BODY::pair` and `BODY::multi_copy` from each `fn BODY(rules: Rules)`.
macro_rules! under_both_rules {
    ($($body:ident),+ $(,)?) => {$(
        mod $body {
            #[test]
            fn pair() {
                super::$body($crate::volume_lab::Rules::Pair);
            }

            #[test]
            fn multi_copy() {
                super::$body($crate::volume_lab::Rules::MultiCopy);
            }
        }
    )+};
}
pub(crate) use under_both_rules;

/// Real daemons that form a cluster without any resource.
pub(crate) struct VolumeLab {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    is_running: Vec<bool>,
    rules: Rules,
    /// Declared last, so that the files are removed after the daemons have stopped.
    dir: TempDir,
}

impl VolumeLab {
    /// Starts the daemons and forms the cluster.
    pub(crate) fn new() -> Self {
        Self::with_crash_point(None)
    }

    /// Like `new`, with `SHIMAI_CRASH_POINT` set for every daemon.
    pub(crate) fn with_crash_point(crash_point: Option<&str>) -> Self {
        Self::build(NAMES.len(), 1, crash_point)
    }

    /// Like `new`, with up to six nodes.
    pub(crate) fn with_nodes(count: usize) -> Self {
        Self::build(count, 1, None)
    }

    /// Like `with_nodes`, for members that have an address in each of several networks.
    pub(crate) fn with_networks(count: usize, networks: usize) -> Self {
        Self::build(count, networks, None)
    }

    /// Like `new`, for volumes that follow `rules`.
    pub(crate) fn under(rules: Rules) -> Self {
        Self::new().with_rules(rules)
    }

    /// Makes the volumes that `ok`, `refused` and `wait_for_output` create follow `rules`.
    pub(crate) fn with_rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    /// Starts the daemons without forming a cluster.
    pub(crate) fn unjoined(count: usize, crash_point: Option<&str>) -> Self {
        Self::unjoined_in(count, 1, crash_point)
    }

    /// Like `unjoined`, with several networks.
    pub(crate) fn unjoined_in(count: usize, networks: usize, crash_point: Option<&str>) -> Self {
        assert_root();
        let network = Network::with_networks(count, networks);
        // A short path leaves room for the socket of a volume with the longest name.
        let dir = tempfile::Builder::new().prefix("shimai-").tempdir().expect("there is room for a directory");
        let nodes = (0..count).map(|side| {
            let name = ALL_NAMES[side];
            let namespace = network.namespaces[side].clone();
            let node = Node::new(name, namespace, dir.path().join(name), (Vec::new(), Vec::new()));
            fs::write(node.config(), "").expect("the directory is writable");
            node
        });
        let mut lab = Self { nodes: nodes.collect(), network, is_running: vec![false; count], rules: Rules::Pair, dir };
        (0..count).for_each(|side| lab.start(side, crash_point));
        lab
    }

    fn build(count: usize, networks: usize, crash_point: Option<&str>) -> Self {
        let lab = Self::unjoined_in(count, networks, crash_point);
        lab.ok(0, &format!("cluster init lab {}", lab.network.address_options(0)));
        (1..count).for_each(|side| lab.join(side, &lab.ok(0, "cluster token")));
        let votes = lab.ok(count - 1, "quorum status");
        assert!(votes.contains(&format!(" of {count} are present")), "a join has returned too early: {votes}");
        lab.wait_for_members();
        lab
    }

    /// Joins a node to the cluster with a token.
    pub(crate) fn join(&self, side: usize, token: &str) {
        let line = format!("cluster join {}", self.network.address_options(side));
        run_with_input(&self.nodes[side], &line.split(' ').collect::<Vec<_>>(), token);
    }

    /// Waits until all running nodes have quorum and see each other online.
    pub(crate) fn wait_for_members(&self) {
        let names: Vec<&str> = self.running().map(|side| ALL_NAMES[side]).collect();
        for side in self.running() {
            self.wait_for_output(side, "status", &format!("Online: [ {} ]", names.join(" ")));
        }
    }

    /// Kills a daemon, and waits until the others have noticed. After an immediate start they would list the old daemon as online,
    /// and its loss would undo the test's next operation.
    pub(crate) fn kill_until_lost(&mut self, side: usize) {
        self.kill(side);
        self.wait_for_members();
    }

    pub(crate) fn node(&self, side: usize) -> &Node {
        &self.nodes[side]
    }

    /// Returns a directory for the test's own files.
    pub(crate) fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// Creates a directory for backups among the test's files, unless it exists, and returns its path.
    pub(crate) fn backup_location(&self, name: &str) -> String {
        let path = self.scratch().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path.display().to_string()
    }

    /// Runs `shimai` with the arguments in `line`, asserts success, and returns the output.
    pub(crate) fn ok(&self, side: usize, line: &str) -> String {
        self.nodes[side].ok(&self.rules.arguments(line))
    }

    /// Runs `shimai`, asserts that it fails, and returns its standard error.
    pub(crate) fn refused(&self, side: usize, line: &str) -> String {
        let result = self.nodes[side].shimai(&self.rules.arguments(line));
        assert!(result.exit.is_some_and(|exit| exit != 0), "{}: shimai {line}: {result:?}", ALL_NAMES[side]);
        result.err
    }

    /// Repeats a `shimai` command until its output or error message contains `expected`.
    pub(crate) fn wait_for_output(&self, side: usize, line: &str, expected: &str) {
        until(&format!("`{line}` on {} prints {expected:?}", ALL_NAMES[side]), WAIT_TIMEOUT, || {
            let result = self.nodes[side].shimai(&self.rules.arguments(line));
            let text = result.out + &result.err;
            if text.contains(expected) { Ok(()) } else { Err(text) }
        });
    }

    /// Kills a node's daemon, or reaps one that has died.
    pub(crate) fn kill(&mut self, side: usize) {
        println!("{} is killed", ALL_NAMES[side]);
        self.nodes[side].kill9();
        self.is_running[side] = false;
    }

    /// Starts a stopped daemon, with `crash_point` as its `SHIMAI_CRASH_POINT`.
    pub(crate) fn start(&mut self, side: usize, crash_point: Option<&str>) {
        let environment = &mut self.nodes[side].environment;
        environment.retain(|(name, _)| *name != "SHIMAI_CRASH_POINT");
        environment.extend(crash_point.map(|point| ("SHIMAI_CRASH_POINT", point.to_owned())));
        self.nodes[side].start();
        self.is_running[side] = true;
    }

    /// Whether a daemon that was started has exited.
    pub(crate) fn has_died(&self, side: usize) -> bool {
        has_exited(self.nodes[side].process())
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|side| self.is_running[*side])
    }

    /// Returns the status of a resource on a node, or why there is none.
    pub(crate) fn status(&self, side: usize, volume: &str) -> Result<ResourceStatus, String> {
        let found =
            self.nodes[side].request(Verb::Status, Some(volume))?.into_iter().find_map(|response| match response {
                Response::Status(mut resources) => resources.pop(),
                _ => None,
            });
        found.ok_or_else(|| format!("{volume} is not up on {}", ALL_NAMES[side]))
    }

    /// Waits until a node serves the volume, and returns it.
    pub(crate) fn primary(&self, volume: &str) -> usize {
        let serves = |side: &usize| self.status(*side, volume).is_ok_and(|status| status.role == Role::Primary);
        until(&format!("a node serves {volume}"), WAIT_TIMEOUT, || self.running().find(serves).ok_or("none does"))
    }

    pub(crate) fn socket(&self, side: usize, export: &str) -> PathBuf {
        let volume = export.split(['@', '/']).next().unwrap_or(export);
        self.nodes[side].run_dir().join(format!("{volume}.nbd"))
    }

    /// Returns the NBD URI of `VOLUME` or `VOLUME@SNAPSHOT` on a node.
    pub(crate) fn uri(&self, side: usize, export: &str) -> String {
        format!("nbd+unix:///{export}?socket={}", self.socket(side, export).display())
    }

    /// Opens an export on a node, and waits until the node has it.
    pub(crate) fn open(&self, side: usize, export: &str) -> Nbd {
        until(&format!("{} exports {export}", ALL_NAMES[side]), WAIT_TIMEOUT, || {
            Nbd::open(&self.socket(side, export), export)
        })
    }

    /// Fills the first MiB of a volume with one byte.
    pub(crate) fn fill(&self, volume: &str, byte: u8) {
        let mut client = self.open(self.primary(volume), volume);
        client
            .write(0, &vec![byte; FILL_BYTES as usize])
            .and_then(|()| client.flush())
            .expect("the volume is writable");
    }

    /// Returns the first byte of an export.
    pub(crate) fn first_byte(&self, side: usize, export: &str) -> u8 {
        self.open(side, export).read(0, 4096).expect("the export is readable")[0]
    }

    /// Returns the size of a volume and the byte that fills its first MiB, as its Primary serves them.
    pub(crate) fn size_and_fill(&self, volume: &str) -> (u64, u8) {
        let mut client = self.open(self.primary(volume), volume);
        let data = client.read(0, FILL_BYTES).expect("the volume is readable");
        assert!(data.iter().all(|byte| *byte == data[0]), "{volume} has a mixture of old and new data");
        (client.bytes, data[0])
    }

    /// Returns the pools, volumes and pending removals as a node sees them.
    pub(crate) fn view(&self, side: usize) -> Result<Value, String> {
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", ALL_NAMES[side]);
        let client = Client::connect(&self.nodes[side].run_dir().join("control.sock")).map_err(|it| failed(&it))?;
        match client.with_timeout(Some(SHORT)).call(Request::Watch(Watch::default()), &mut drop) {
            Ok(Reply::Storage(view)) => serde_json::to_value(view).map_err(|it| failed(&it)),
            other => Err(failed(&format!("{other:?}"))),
        }
    }

    /// Returns the entry of a volume in the view of a running node, if the volume exists.
    pub(crate) fn volume(&self, name: &str) -> Option<Value> {
        let view = self.view(self.running().next().expect("a node runs")).expect("the node replies");
        items(&view["volumes"]).find(|volume| volume["name"] == name).cloned()
    }

    /// Waits until no operation or removal is pending, and every volume is served with all copies in sync.
    pub(crate) fn wait_until_idle(&self) {
        until("all volumes are ready", WAIT_TIMEOUT, || self.check_idle());
    }

    /// Waits until two nodes have each snapshot of these volumes, and no transfer runs. Returns the snapshots.
    pub(crate) fn wait_for_second_parts(&self, names: &[&str]) -> Vec<Value> {
        until("two nodes have each snapshot", WAIT_TIMEOUT, || {
            let volumes = Vec::from_iter(names.iter().filter_map(|name| self.volume(name)));
            let snapshots = Vec::from_iter(volumes.iter().flat_map(|volume| items(&volume["snapshots"])).cloned());
            let is_spreading = |it: &&Value| it["nodes"][1].is_null() || !it["copying-to"][0].is_null();
            match snapshots.iter().find(is_spreading) {
                Some(snapshot) => Err(snapshot.to_string()),
                None => Ok(snapshots),
            }
        })
    }

    /// One check of `wait_until_idle`.
    pub(crate) fn check_idle(&self) -> Result<(), String> {
        let mut names = Vec::new();
        for side in self.running() {
            let view = self.view(side)?;
            if view["pending-removals"] != 0 || items(&view["volumes"]).any(|volume| volume["state"] != "ready") {
                return Err(format!("{}: {view}", ALL_NAMES[side]));
            }
            names.push(items(&view["volumes"]).map(|volume| volume["name"].clone()).collect::<Vec<_>>());
            for volume in
                items(&view["volumes"]).filter(|it| items(&it["copies"]).any(|copy| copy["node"] == ALL_NAMES[side]))
            {
                let status = self.status(side, volume["name"].as_str().unwrap_or_default())?;
                if !is_in_sync(&status) || !is_idle(&status) || volume["size"] != status.volumes[0].size_sectors * 512 {
                    return Err(format!("{}: {} {}", ALL_NAMES[side], status.name, summary(&status)));
                }
            }
        }
        if names.iter().all(|it| *it == names[0]) { Ok(()) } else { Err(format!("the nodes list {names:?}")) }
    }

    /// Returns the paths of a volume's copies, in the order of the nodes.
    pub(crate) fn copies(&self, name: &str) -> Vec<PathBuf> {
        let volume = self.volume(name).expect("the volume exists");
        items(&volume["copies"]).map(|copy| copy["path"].as_str().expect("it is text").into()).collect()
    }

    /// Asserts that the files of all copies hold the same data. Clients must have stopped writing.
    pub(crate) fn assert_copies_equal(&self, name: &str) {
        let bytes = self.volume(name).and_then(|volume| volume["size"].as_u64()).expect("the volume exists");
        let copies = self.copies(name);
        assert!(copies.len() >= 2, "{name} does not have two copies");
        for other in &copies[1..] {
            assert_eq!(first_difference(&copies[0], other, bytes), None);
        }
    }

    /// Returns the directory of a node's pool `default`.
    pub(crate) fn pool_directory(&self, side: usize) -> PathBuf {
        self.nodes[side].dir.join("state/pools/default")
    }

    /// Returns the sorted names of the files in a node's pool `default`, except hidden ones.
    pub(crate) fn pool_files(&self, side: usize) -> Vec<String> {
        let entries = fs::read_dir(self.pool_directory(side)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
        names.sort();
        names
    }
}

impl Drop for VolumeLab {
    fn drop(&mut self) {
        if let Some(side) = self.running().next().filter(|_| std::thread::panicking()) {
            eprintln!("{}", self.nodes[side].shimai(&["status"]).out);
        }
        if let Some(keep) = std::env::var_os("SHIMAI_CLUSTER_LOGS").map(PathBuf::from) {
            let test_name = std::thread::current().name().unwrap_or("test").replace(':', "-");
            for node in &self.nodes {
                // A missing log is obvious to its reader.
                let _ = fs::copy(node.log(), keep.join(format!("{test_name}-{}.log", node.name)));
            }
        }
    }
}

/// Returns the elements of a JSON array.
pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
