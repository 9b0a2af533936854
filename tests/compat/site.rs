//! Unprivileged daemons on loopback addresses, in a temporary directory that holds an unpacked fixture.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use super::nbd::Nbd;
use super::wait::{SHORT, until};

/// The members of a cluster. The last one is the arbiter.
pub(crate) const MEMBERS: [&str; 3] = ["alpha", "bravo", "charlie"];
/// The members that have a disk.
pub(crate) const NODES: [&str; 2] = ["alpha", "bravo"];
/// A node that joins later, to take a copy.
pub(crate) const NEW_NODE: &str = "echo";
/// A node without copies, which the cluster of the fixture `level-4` has given up.
pub(crate) const GONE_NODE: &str = "foxtrot";
/// The members of a cluster that has volumes with three copies.
pub(crate) const COPY_NODES: [&str; 3] = ["alpha", "bravo", NEW_NODE];

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures");

/// The file with the users of the HTTP servers. If a site has it, requests need a password.
pub(crate) const HTTP_USERS: &str = "http-users";

/// The port by which a test claims a range of loopback addresses.
const CLAIM_PORT: u16 = 7779;

/// The directory and the daemons of one test.
pub(crate) struct Site {
    directory: TempDir,
    /// The first three numbers of the members' addresses. Each has three digits, as in the fixtures.
    pub(crate) net: String,
    _claim: TcpListener,
    daemons: BTreeMap<&'static str, Child>,
    /// The directory of the programs, for members that do not run the current ones.
    pub(crate) programs: BTreeMap<&'static str, PathBuf>,
}

/// The directory of the programs under test.
fn current_programs() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_shimaid")).parent().unwrap().to_owned()
}

/// A temporary directory, if possible on a file system that is at most three quarters full. From 80 % on, the thin pool of a
/// fixture makes the cluster unhealthy.
fn directory_with_room() -> TempDir {
    let has_room = |parent: &PathBuf| {
        statvfs(parent).is_ok_and(|it| it.blocks_available() >= (it.blocks() / 4).max((1 << 30) / it.fragment_size()))
    };
    let parent = [std::env::temp_dir(), "/dev/shm".into()].into_iter().find(has_room);
    tempfile::tempdir_in(parent.unwrap_or_else(std::env::temp_dir)).unwrap()
}

impl Site {
    /// A site with a configuration file and nothing else.
    pub(crate) fn empty() -> Self {
        let mut nets = (0..150 * 150).map(|count| {
            let number = std::process::id() + count;
            format!("127.{}.{}", 101 + number / 150 % 150, 101 + number % 150)
        });
        let (claim, net) = nets
            .find_map(|net| Some((TcpListener::bind((format!("{net}.254"), CLAIM_PORT)).ok()?, net)))
            .expect("a range of loopback addresses is free");
        let directory = directory_with_room();
        let site = Self { directory, net, _claim: claim, daemons: BTreeMap::new(), programs: BTreeMap::new() };
        site.unpack(&Path::new(FIXTURES).join("shimai.conf.in"), site.directory.path());
        site
    }

    /// A site with the files that the release has left in the fixture `name`.
    pub(crate) fn with_fixture(name: &str) -> Self {
        let site = Self::empty();
        for entry in fs::read_dir(Path::new(FIXTURES).join(name)).unwrap() {
            site.unpack(&entry.unwrap().path(), site.directory.path());
        }
        site
    }

    fn unpack(&self, source: &Path, parent: &Path) {
        if source.is_dir() {
            let target = parent.join(source.file_name().unwrap());
            fs::create_dir(&target).unwrap();
            return fs::read_dir(source).unwrap().for_each(|entry| self.unpack(&entry.unwrap().path(), &target));
        }
        let target = parent.join(source.file_stem().unwrap());
        if source.extension().is_some_and(|extension| extension == "in") {
            let text = fs::read_to_string(source).unwrap().replace("@NET@", &self.net);
            return fs::write(target, text.replace("@DIR@", self.directory.path().to_str().unwrap())).unwrap();
        }
        // In a debug build, a Rust decoder takes longer than the tests themselves.
        let output = Command::new("gzip").arg("-dc").arg(source).output().expect("cannot run gzip");
        assert!(output.status.success(), "cannot unpack {}", source.display());
        // Most of a disk is zeroes, which a daemon's first flush need not write.
        let file = File::create(target).unwrap();
        file.set_len(output.stdout.len() as u64).unwrap();
        for (index, block) in output.stdout.chunks(4096).enumerate().filter(|(_, block)| **block != [0; 4096]) {
            file.write_all_at(block, index as u64 * 4096).unwrap();
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("cannot read {name}: {error}"))
    }

    pub(crate) fn nbd_socket(&self, node: &str, volume: &str) -> PathBuf {
        self.path(&format!("run/{node}/{volume}.nbd"))
    }

    /// The address of a member's HTTP server. The members' names begin with different letters.
    pub(crate) fn http_address(&self, node: &str) -> String {
        format!("{}.{}:9942", self.net, node.as_bytes()[0])
    }

    fn command(&self, node: &str, program: &str) -> Command {
        let programs = self.programs.get(node).cloned().unwrap_or_else(current_programs);
        let mut command = Command::new(programs.join(program));
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).current_dir(&self.directory);
        command.arg("--config").arg(self.path("shimai.conf")).args(["--node", node]);
        command.arg("--run-dir").arg(self.path(&format!("run/{node}")));
        command
    }

    /// Starts a member's daemon and waits until it replies.
    pub(crate) fn start(&mut self, node: &'static str) {
        fs::create_dir_all(self.path(&format!("run/{node}"))).unwrap();
        let log = File::options().create(true).append(true).open(self.path(&format!("{node}.log"))).unwrap();
        let mut command = self.command(node, "shimaid");
        command.arg("--state-dir").arg(self.path(&format!("{node}/state")));
        command.args(["--buffered", "--parent", &std::process::id().to_string()]);
        // The members' pools share one file system.
        command.env("SHIMAI_ALLOW_UNSAFE_POOLS", "true");
        command.args(["--http-listen", &self.http_address(node)]);
        command.args(self.path(HTTP_USERS).exists().then(|| format!("--http-users={HTTP_USERS}")));
        command.args((!COPY_NODES.contains(&node) && node != GONE_NODE).then_some("--arbiter"));
        self.daemons.insert(node, command.stdin(Stdio::null()).stderr(log).spawn().unwrap());
        self.retry(node, "events --now");
    }

    /// Stops a member's daemon gracefully.
    pub(crate) fn stop(&mut self, node: &str) {
        let daemon = self.daemons.get_mut(node).unwrap();
        kill(Pid::from_raw(daemon.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
        let status = until(&format!("{node} exits"), SHORT, || daemon.try_wait().unwrap().ok_or("it still runs"));
        assert!(status.success(), "{node} ended with {status}");
        self.daemons.remove(node);
    }

    /// Runs `shimai` on a member.
    pub(crate) fn output(&self, node: &str, line: &str, input: &str) -> Output {
        let mut command = self.command(node, "shimai");
        command.args(line.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    }

    /// Runs `shimai` on a member. Returns its output, or all that it printed if it fails.
    pub(crate) fn try_run(&self, node: &str, line: &str, input: &str) -> Result<String, String> {
        let output = self.output(node, line, input);
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        match output.status.success() {
            true => Ok(stdout),
            false => Err(format!("`shimai {line}` on {node} ended with {}:\n{stdout}{stderr}", output.status)),
        }
    }

    pub(crate) fn run(&self, node: &str, line: &str) -> String {
        self.try_run(node, line, "").unwrap_or_else(|error| panic!("{error}"))
    }

    /// Starts `shimai` on a member, with its output in a file. It ends when the member's daemon does.
    pub(crate) fn spawn(&self, node: &str, line: &str, output: File) -> Child {
        self.command(node, "shimai").args(line.split(' ')).stdout(output).spawn().unwrap()
    }

    /// Repeats a command until it succeeds.
    pub(crate) fn retry(&self, node: &str, line: &str) -> String {
        until(line, SHORT, || self.try_run(node, line, ""))
    }

    pub(crate) fn json(&self, node: &str, line: &str) -> Value {
        serde_json::from_str(&self.run(node, line)).unwrap()
    }

    /// Starts both nodes outside a cluster, and waits until their disks are in sync.
    pub(crate) fn start_pair(&mut self) {
        for node in NODES {
            self.start(node);
            self.run(node, "up data");
        }
        self.wait_for_sync();
    }

    pub(crate) fn wait_for_sync(&self) {
        for node in NODES {
            self.retry(node, "wait-sync data");
        }
    }

    /// Waits until every member reports a healthy cluster, and returns the Primary.
    pub(crate) fn wait_for_health(&self) -> &'static str {
        until("the cluster is healthy", SHORT, || {
            MEMBERS.iter().try_for_each(|member| self.try_run(member, "top -1", "").map(drop))?;
            let is_primary = |node: &&str| self.try_run(node, "check primary data", "").is_ok();
            NODES.into_iter().find(is_primary).ok_or_else(|| "no node is Primary".to_owned())
        })
    }

    /// Waits until every running member reports a healthy cluster.
    pub(crate) fn wait_for_members(&self) {
        let check = |member: &&str| self.try_run(member, "top -1", "").map(drop);
        until("the cluster is healthy", SHORT, || self.daemons.keys().try_for_each(check));
    }

    /// Waits until a node serves the volume, and returns it.
    pub(crate) fn primary(&self, volume: &str) -> &'static str {
        let line = format!("check primary {volume}");
        let is_primary = |node: &&str| self.try_run(node, &line, "").is_ok();
        until(&line, SHORT, || self.daemons.keys().copied().find(is_primary).ok_or("no node is Primary"))
    }

    /// Reads a whole volume from its Primary.
    pub(crate) fn read_volume(&self, volume: &str) -> Vec<u8> {
        self.read_export(self.primary(volume), volume)
    }

    /// Reads a whole export.
    pub(crate) fn read_export(&self, node: &str, export: &str) -> Vec<u8> {
        let socket = self.nbd_socket(node, export.split(['@', '/']).next().unwrap());
        let mut nbd = until(&format!("{export} opens on {node}"), SHORT, || Nbd::open(&socket, export));
        let mut bytes = Vec::new();
        for offset in (0..nbd.bytes).step_by(1 << 20) {
            bytes.extend_from_slice(&nbd.read(offset, (nbd.bytes - offset).min(1 << 20) as u32).unwrap());
        }
        bytes
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for daemon in self.daemons.values_mut() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        // The idle mount point of a fixture's volume is immutable, which would keep the directory from being removed.
        let _ = shimai::io::files::mount_point::release(&self.path("mount"));
        for member in MEMBERS.iter().chain(&[NEW_NODE, GONE_NODE]).filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.path(&format!("{member}.log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- end of {member}'s log\n{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
