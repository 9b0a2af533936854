//! One side of the pair: its daemon, its `shimai`, its disks.

use super::configuration::RESOURCE;
use super::disks::wait_until_free;
use super::drbdmeta::MetadataLocation;
use super::network::inside;
use super::tools::{ended, kill, spawn};
use super::wait::{LONG, SHORT, until};
use nix::sys::signal::{Signal, kill as signal};
use nix::unistd::Pid;
use shimai::control::status::ResourceStatus;
use shimai::control::{Request, Response, Verb, decode_response, encode};
use shimai::io::cgroup::Cgroup;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The daemon under test.
pub(crate) const SHIMAID: &str = env!("CARGO_BIN_EXE_shimaid");
/// The admin tool under test.
pub(crate) const SHIMAI: &str = env!("CARGO_BIN_EXE_shimai");

/// One test node: its files, network namespace and daemon.
pub(crate) struct Node {
    /// The node's name in the configuration.
    pub(crate) name: &'static str,
    pub(crate) namespace: String,
    /// The directory that holds all of the node's files.
    pub(crate) dir: PathBuf,
    /// The backing files, by volume.
    pub(crate) disks: Vec<PathBuf>,
    /// The location of each volume's metadata.
    pub(crate) metadata: Vec<MetadataLocation>,
    /// Extra command-line arguments for the daemon.
    pub(crate) daemon_arguments: Vec<String>,
    /// Extra environment variables for the daemon.
    pub(crate) environment: Vec<(&'static str, String)>,
    daemon: Option<Child>,
    /// The process that has replaced `daemon`. It is not a child of the test.
    successor: Option<Pid>,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) exit: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Node {
    /// Creates a node and its directories, without starting the daemon.
    pub(crate) fn new(
        name: &'static str,
        namespace: String,
        dir: PathBuf,
        (disks, metadata): (Vec<PathBuf>, Vec<MetadataLocation>),
    ) -> Self {
        for below in ["run", "state"] {
            fs::create_dir_all(dir.join(below)).expect("the directory is writable");
        }
        let daemon_arguments = Vec::new();
        let environment = Vec::new();
        Self { name, namespace, dir, disks, metadata, daemon_arguments, environment, daemon: None, successor: None }
    }

    /// The node's own configuration file.
    pub(crate) fn config(&self) -> PathBuf {
        self.dir.join("shimai.conf")
    }

    /// Where the daemon keeps its sockets.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// Returns the path of the daemon's log.
    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("shimaid.log")
    }

    /// Replaces `from` with `to` in the node's configuration. `from` must occur.
    pub(crate) fn edit_config(&self, from: &str, to: &str) {
        let text = fs::read_to_string(self.config()).expect("the harness wrote it");
        assert!(text.contains(from), "{from:?} is not in\n{text}");
        fs::write(self.config(), text.replace(from, to)).expect("the file is ours");
    }

    /// Asserts that the node has a checksum table, that no daemon has logged damage, and that `why` shows none.
    #[allow(dead_code, reason = "only the torture and kernel tests use it")]
    pub(crate) fn assert_no_checksum_alarm(&self) {
        let log = String::from_utf8_lossy(&fs::read(self.log()).expect("the daemon has a log")).into_owned();
        assert!(log.contains("a new checksum table is started"), "{} has no table:\n{}", self.name, self.log_tail());
        let text = log + &self.shimai(&["why", RESOURCE]).out;
        let alarms = ["damaged block", "are damaged", "no checksum shows", "bitmap does not match", "has no checksums"];
        let alarm = text.lines().find(|line| alarms.iter().any(|alarm| line.contains(alarm)));
        assert!(alarm.is_none(), "{}: {alarm:?}\n{}", self.name, self.log_tail());
    }

    /// The command that runs this node's daemon.
    pub(crate) fn daemon_command(&self) -> Command {
        let mut command = inside(&self.namespace, SHIMAID);
        command.arg("--config").arg(self.config()).args(["--node", self.name]);
        command.arg("--run-dir").arg(self.run_dir()).arg("--state-dir").arg(self.dir.join("state"));
        // Make the daemon exit with the test process, however that ends.
        command.args(["--parent", &std::process::id().to_string()]);
        // All nodes see the same directories, so they share each pool.
        command.env("SHIMAI_ALLOW_UNSAFE_POOLS", "true");
        command.args(&self.daemon_arguments).env("NO_COLOR", "1").envs(self.environment.iter().cloned());
        command
    }

    /// Starts the daemon and waits until it answers.
    pub(crate) fn start(&mut self) {
        self.start_with_log(&self.log());
    }

    /// Like `start`, with the daemon's output sent to `log`.
    pub(crate) fn start_with_log(&mut self, log: &Path) {
        assert!(self.daemon.is_none(), "{} runs already", self.name);
        let mut child = spawn(&mut self.daemon_command(), log);
        until(&format!("{}'s daemon answers", self.name), SHORT, || {
            if let Some(status) = child.try_wait().expect("it is our child") {
                panic!("{}'s daemon exited with {status}:\n{}", self.name, self.log_tail());
            }
            self.request(Verb::Version, None).map(|_| ())
        });
        self.daemon = Some(child);
    }

    /// The daemon's process id.
    pub(crate) fn process(&self) -> u32 {
        self.daemon.as_ref().expect("the daemon runs").id()
    }

    /// Returns the daemon's CPU time in seconds.
    pub(crate) fn cpu_seconds(&self) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.process())).expect("the daemon runs");
        let fields: Vec<&str> = stat.rsplit_once(") ").expect("a name in brackets").1.split(' ').collect();
        let ticks = |at: usize| fields[at].parse::<u64>().expect("a number");
        // User and system time from proc(5), which are always in hundredths of a second.
        (ticks(11) + ticks(12)) / 100
    }

    /// Takes ownership of the daemon's process, for a test that stops it itself.
    pub(crate) fn take_daemon(&mut self) -> Child {
        self.daemon.take().expect("the daemon runs")
    }

    /// Runs `replace-daemon`, and asserts that a new process has taken over. Afterwards the node can only be queried and dropped.
    #[allow(dead_code, reason = "not every suite replaces daemons")]
    pub(crate) fn replace_daemon(&mut self) {
        let locker = |node: &Self| {
            fs::read_to_string(node.run_dir().join("shimaid.lock")).ok()?.trim().parse().ok().map(Pid::from_raw)
        };
        let before = locker(self);
        let result = self.shimai(&["replace-daemon"]);
        self.successor = locker(self).filter(|after| Some(*after) != before).or(self.successor);
        assert!(result.out.contains("has taken over") && locker(self) != before, "{}{}", result.out, result.err);
    }

    /// Kills the daemon with SIGKILL, simulating a crash.
    pub(crate) fn kill9(&mut self) {
        kill(&mut self.daemon.take().expect("the daemon runs"));
    }

    /// Waits until the kernel has finished a killed daemon's I/O and released its disks.
    pub(crate) fn wait_for_disk_release(&self) {
        self.disks.iter().for_each(|disk| wait_until_free(disk));
        self.metadata.iter().for_each(|location| wait_until_free(&location.file));
    }

    /// Stops the daemon with SIGTERM, like an init system, and returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        self.wait_for_exit()
    }

    /// Waits for a daemon that is shutting down, and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        let mut child = self.daemon.take().expect("the daemon runs");
        // A cluster member first moves its services to other nodes, which takes time.
        ended("shimaid", &mut child, LONG)
    }

    /// Sends a signal to the daemon. After SIGSTOP, waits until its main thread has taken it, since the others run until then.
    pub(crate) fn signal(&self, which: Signal) {
        let process = i32::try_from(self.process()).expect("process ids are small");
        signal(Pid::from_raw(process), which).expect("the daemon is our child");
        if which == Signal::SIGSTOP {
            until("the daemon has taken SIGSTOP", SHORT, || {
                let status = fs::read_to_string(format!("/proc/{process}/status")).expect("the daemon is our child");
                if status.contains("State:\tR") { Err("its main thread is still runnable") } else { Ok(()) }
            });
        }
    }

    /// Asserts that the daemon is still running.
    ///
    /// # Panics
    /// If it has exited.
    pub(crate) fn assert_alive(&mut self) {
        let child = self.daemon.as_mut().expect("the daemon was started");
        let ended = child.try_wait().expect("it is our child");
        assert!(ended.is_none(), "{}'s daemon exited with {ended:?}:\n{}", self.name, self.log_tail());
    }

    /// Runs `shimai` on this node.
    pub(crate) fn shimai(&self, arguments: &[&str]) -> CommandResult {
        let mut command = inside(&self.namespace, SHIMAI);
        command.arg("--config").arg(self.config()).args(["--node", self.name, "--run-dir"]).arg(self.run_dir());
        command.args(arguments).env_remove("COLUMNS").stdin(Stdio::null());
        let output = command.output().expect("shimai can be run");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        CommandResult { exit: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    /// Runs `shimai`, asserts success, and returns its standard output.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let result = self.shimai(arguments);
        assert_eq!(
            result.exit,
            Some(0),
            "{}: shimai {}: {result:?}\n{}",
            self.name,
            arguments.join(" "),
            self.log_tail()
        );
        result.out
    }

    /// Brings the resource up. It retries while the disk is in use, for longer than shimai does: on a busy machine the
    /// kernel may be slow to close a killed daemon's files.
    pub(crate) fn up(&self) {
        until(&format!("{}: up", self.name), LONG, || {
            let result = self.shimai(&["up", RESOURCE]);
            match result.exit {
                Some(0) => Ok(()),
                _ if result.err.contains("in use") => Err(result.err),
                _ => panic!("{}: shimai up: {result:?}\n{}", self.name, self.log_tail()),
            }
        });
    }

    /// Runs `shimai`, asserts that it exits with `exit`, and returns its standard error.
    pub(crate) fn refused(&self, arguments: &[&str], exit: i32) -> String {
        let result = self.shimai(arguments);
        assert_eq!(result.exit, Some(exit), "{}: shimai {}: {result:?}", self.name, arguments.join(" "));
        result.err
    }

    /// The resource as the daemon sees it.
    ///
    /// # Panics
    /// When the daemon does not answer or has no such resource.
    pub(crate) fn status(&self) -> ResourceStatus {
        self.try_status().unwrap_or_else(|seen| panic!("{}: {seen}\n{}", self.name, self.log_tail()))
    }

    /// Returns the resource's status from the daemon, or the reason why it is unavailable.
    pub(crate) fn try_status(&self) -> Result<ResourceStatus, String> {
        let responses = self.request(Verb::Status, Some(RESOURCE))?;
        let found = responses.into_iter().find_map(|response| match response {
            Response::Status(mut resources) => resources.pop(),
            _ => None,
        });
        found.ok_or_else(|| "the resource is not up".into())
    }

    /// Waits until `holds` is true for the resource's status, and returns that status.
    pub(crate) fn wait(&self, what: &str, limit: Duration, holds: impl Fn(&ResourceStatus) -> bool) -> ResourceStatus {
        until(&format!("{}: {what}", self.name), limit, || {
            let status = self.try_status()?;
            if holds(&status) { Ok(status) } else { Err(summary(&status)) }
        })
    }

    /// Sends one request directly over the admin socket. This is fast enough to poll 100 times a second.
    pub(crate) fn request(&self, verb: Verb, resource: Option<&str>) -> Result<Vec<Response>, String> {
        let describe_error = |error: std::io::Error| format!("the admin socket: {error}");
        let mut stream = UnixStream::connect(self.run_dir().join("control.sock")).map_err(describe_error)?;
        stream.set_read_timeout(Some(SHORT)).map_err(describe_error)?;
        stream.write_all(&encode(&Request::new(verb, resource))).map_err(describe_error)?;
        let mut responses = Vec::new();
        for line in BufReader::new(stream).split(b'\n') {
            let response = decode_response(&line.map_err(describe_error)?).map_err(|error| error.to_string())?;
            let is_last = response.ends_answer();
            responses.push(response);
            if is_last {
                return Ok(responses);
            }
        }
        Err("the reply is incomplete".into())
    }

    /// The socket of the NBD export of the resource.
    pub(crate) fn nbd_socket(&self) -> PathBuf {
        self.run_dir().join(format!("{RESOURCE}.nbd"))
    }

    /// Returns the NBD URI of a volume. The export of volume 0 has the resource's name.
    pub(crate) fn nbd_uri(&self, volume: u16) -> String {
        let export = if volume == 0 { RESOURCE.to_owned() } else { format!("{RESOURCE}/{volume}") };
        format!("nbd+unix:///{export}?socket={}", self.nbd_socket().display())
    }

    /// Bytes of memory the daemon has resident.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.memory("VmRSS:")
    }

    /// Returns the daemon's peak resident memory in bytes.
    pub(crate) fn peak_resident_bytes(&self) -> u64 {
        self.memory("VmHWM:")
    }

    fn memory(&self, which: &str) -> u64 {
        let path = Path::new("/proc").join(self.process().to_string()).join("status");
        let text = fs::read_to_string(path).expect("the daemon runs");
        let line = text.lines().find_map(|line| line.strip_prefix(which)).expect("every process has this field");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("the kernel prints a number");
        kib * 1024
    }

    /// The last lines of what the daemon printed.
    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(30)..];
        format!("--- the end of {}'s log\n{}\n---", self.name, tail.join("\n"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            kill(&mut daemon);
        }
        if let Some(successor) = self.successor {
            let _ = signal(successor, Signal::SIGKILL);
        }
        self.wait_for_disk_release();
        Cgroup::clear_all_of(&self.run_dir());
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}

/// A status in one line, for messages.
pub(crate) fn summary(status: &ResourceStatus) -> String {
    let volumes = status.volumes.iter().map(|volume| {
        format!(
            "{} {} ({} pending, {} on disk)",
            volume.number, volume.disk, volume.upper_pending, volume.lower_pending
        )
    });
    let peers = status.peers.iter().map(|peer| {
        let volumes = peer.volumes.iter().map(|volume| {
            format!(
                "{} {} peer-disk {} out-of-sync {} KiB ({} pending, {} unacked)",
                volume.number,
                volume.replication,
                volume.peer_disk,
                volume.out_of_sync_kib,
                volume.pending,
                volume.unacked
            )
        });
        let reason = peer.reason.as_deref().unwrap_or("no reason");
        format!(
            "{} {} {} [{}] ({reason})",
            peer.name,
            peer.connection,
            peer.role,
            volumes.collect::<Vec<_>>().join(", ")
        )
    });
    let volumes = volumes.collect::<Vec<_>>().join(", ");
    format!("{} volumes [{volumes}] peers [{}]", status.role, peers.collect::<Vec<_>>().join(", "))
}
