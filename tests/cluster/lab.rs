//! The test cluster: setup, fault injection, recovery and final checks.

use crate::harness::cluster::{is_idle, is_in_sync};
use crate::harness::configuration::{Files, NODES, RESOURCE};
use crate::harness::disks::{first_difference, make_sparse, read_at};
use crate::harness::drbdmeta::MetadataLocation;
use crate::harness::load::BLOCK;
use crate::harness::network::inside;
use crate::harness::node::{SHIMAI, summary};
use crate::harness::tools::assert_root;
use crate::harness::wait::until;
use crate::harness::{Format, MetaDisk, Node, Options};
use crate::network::Network;
use crate::observers::Observers;
use crate::operations::install;
use crate::writer::{Writer, local_connector};
use nix::sys::signal::Signal;
use shimai::model::state::{DiskState, Role};
use std::fs;
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout for automatic cluster actions. They take seconds, but the machine may be busy.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The index of the arbiter, which has no disk.
pub(crate) const ARBITER: usize = 2;
/// The name of the volume's promotable clone.
pub(crate) const CLONE: &str = "data-clone";
/// The lease: the longest time for which the grant holder serves without contact to the leader.
pub(crate) const LEASE: Duration = Duration::from_millis(1500);

/// The self-fence script for tests. It records the requested action and kills the daemon.
const SELF_FENCE_SCRIPT: &str = "#!/bin/sh\necho \"$1\" >>\"${0%/*}/ended\"\nkill -9 $PPID\n";

/// A test cluster of real daemons: two nodes and an arbiter.
pub(crate) struct Lab {
    pub(crate) nodes: [Node; 3],
    pub(crate) network: Network,
    is_running: [bool; 3],
    /// Extra timing options for `cluster init`.
    timing_options: &'static [&'static str],
    /// Declared last, so that the files are removed after the daemons have stopped.
    dir: TempDir,
}

impl Lab {
    /// Starts a cluster that serves the volume on alpha, with bravo in sync.
    pub(crate) fn new() -> Self {
        Self::unstarted().started()
    }

    /// Like `new`, but with the short timeouts of `--short-timeouts`.
    pub(crate) fn tight() -> Self {
        let mut lab = Self::unstarted();
        lab.timing_options = &["--short-timeouts"];
        lab.started()
    }

    /// Like `new`, for a volume that sets no timeouts, and with these options for `cluster init`.
    pub(crate) fn with_automatic_timeouts(timing_options: &'static [&'static str]) -> Self {
        let mut lab = Self::with_options(Options { uses_default_timing: true, ..Options::default() });
        lab.timing_options = timing_options;
        lab.started()
    }

    /// Makes self-fencing kill only the daemon, not the machine that runs the test.
    pub(crate) fn with_fake_self_fence(mut self) -> Self {
        let program = self.scratch().join("end");
        install(&program, SELF_FENCE_SCRIPT);
        for node in &mut self.nodes {
            node.daemon_arguments.extend(["--self-fence".into(), program.display().to_string()]);
        }
        self
    }

    /// Starts all three daemons and forms the cluster, with the volume served on alpha.
    pub(crate) fn started(mut self) -> Self {
        self.nodes.iter_mut().for_each(Node::start);
        self.is_running = [true; 3];
        self.form_cluster();
        self
    }

    /// Starts alpha and bravo as a cluster without the arbiter. The commands in `lines` run before the volume is added.
    pub(crate) fn started_as_pair(mut self, lines: &[&str]) -> Self {
        (0..2).for_each(|side| self.start(side));
        self.run(0, "cluster init pair");
        run_with_input(&self.nodes[1], &["cluster", "join"], &self.run(0, "cluster token"));
        // No wait is needed between these commands: `primary --force` waits for the volume.
        for line in lines.iter().chain(&["resource create data volume promotable", "primary --force data"]) {
            self.run(0, line);
        }
        self.wait_served_by(0);
        self.wait_in_sync();
        self
    }

    /// Runs `shimai` with the arguments in `line` on a node, asserts success, and returns the output.
    pub(crate) fn run(&self, side: usize, line: &str) -> String {
        self.nodes[side].ok(&line.split(' ').collect::<Vec<_>>())
    }

    /// Repeats a `shimai` command until its output or error message contains `expected`.
    pub(crate) fn wait_for_output(&self, side: usize, line: &str, expected: &str) {
        until(&format!("`{line}` on {} says {expected:?}", self.nodes[side].name), WAIT_TIMEOUT, || {
            let result = self.nodes[side].shimai(&line.split(' ').collect::<Vec<_>>());
            let args = result.out + &result.err;
            if args.contains(expected) { Ok(()) } else { Err(args) }
        });
    }

    /// Creates the files and namespaces without starting any daemon.
    pub(crate) fn unstarted() -> Self {
        Self::with_volumes(1)
    }

    /// Like `unstarted`, with `volumes` volumes. Clients use the first.
    pub(crate) fn with_volumes(volumes: u16) -> Self {
        Self::with_options(Options { volumes, ..Options::default() })
    }

    fn with_options(options: Options) -> Self {
        assert_root();
        let network = Network::new(3);
        let dir =
            tempfile::Builder::new().prefix("shimai-cluster-").tempdir().expect("a temporary directory can be created");
        // Keep the continuous client writes from throttling resyncs.
        let options = Options { disk_mib: 32, disk: vec!["c-min-rate 0"], ..options };
        let files = NODES.map(|name| {
            fs::create_dir_all(dir.path().join(name)).expect("the directory is writable");
            let files = (0..options.volumes).map(|volume| {
                let disk = dir.path().join(name).join(format!("disk{volume}.img"));
                make_sparse(&disk, options.disk_mib << 20);
                Files { metadata: disk.clone(), disk }
            });
            files.collect::<Vec<_>>()
        });
        let text = options.text(&files);
        let node = |side: usize| {
            let name = ["alpha", "bravo", "charlie"][side];
            let disks: Vec<_> = files.get(side).into_iter().flatten().map(|files| files.disk.clone()).collect();
            let place = |disk: &std::path::PathBuf| MetadataLocation {
                format: Format::V09,
                meta_disk: MetaDisk::Internal,
                file: disk.clone(),
            };
            let metadata = disks.iter().map(place).collect();
            let namespace = network.namespaces[side].clone();
            let mut node = Node::new(name, namespace, dir.path().join(name), (disks, metadata));
            fs::write(node.config(), &text).expect("the directory is writable");
            if side != ARBITER {
                node.ok(&["create-md", "--force", RESOURCE]);
                node.daemon_arguments = vec!["--nbd-listen".into(), "0.0.0.0:10809".into()];
            } else {
                node.daemon_arguments = vec!["--arbiter".into()];
            }
            node
        };
        let nodes = [0, 1, 2].map(node);
        Self { nodes, network, is_running: [false; 3], timing_options: &[], dir }
    }

    /// Forms the cluster and adds the volume as a service.
    fn form_cluster(&self) {
        let args = ["cluster", "init", "lab"].into_iter().chain(self.timing_options.iter().copied());
        self.nodes[0].ok(&args.collect::<Vec<_>>());
        let args: [&[&str]; 2] = [&["cluster", "join"], &["cluster", "join", "--address", "10.77.0.3"]];
        for (node, args) in self.nodes[1..].iter().zip(args) {
            let token = self.nodes[0].ok(&["cluster", "token"]);
            run_with_input(node, args, &token);
        }
        self.nodes[0].ok(&["resource", "create", "data", "volume", "promotable"]);
        for node in &self.nodes[..2] {
            node.wait("the volume runs", WAIT_TIMEOUT, |_| true);
        }
        // No copy is up to date until the operator forces one.
        until("the initial forced promotion succeeds", WAIT_TIMEOUT, || {
            let result = self.nodes[0].shimai(&["primary", "--force", "--yes", RESOURCE]);
            if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
        });
        self.wait_served_by(0);
        self.wait_in_sync();
        self.wait_for_output(ARBITER, "quorum status", "3 of 3");
    }

    /// Starts a writer that tries the nodes' NBD sockets in turn, and waits for its first writes.
    pub(crate) fn writer(&self, seed: u64) -> Writer {
        let writer =
            Writer::start(self.nodes[..2].iter().map(|node| local_connector(node.nbd_socket())).collect(), seed);
        writer.wait_for(50, WAIT_TIMEOUT);
        writer
    }

    /// Starts one linearizability-checking client on each node.
    pub(crate) fn observers(&self) -> Observers {
        Observers::start([0, 1].map(|side: usize| self.nodes[side].nbd_socket()))
    }

    /// Kills a node's daemon.
    pub(crate) fn kill(&mut self, side: usize) {
        println!("{} is killed", self.nodes[side].name);
        self.nodes[side].kill9();
        self.is_running[side] = false;
    }

    /// Shuts a node's daemon down gracefully and waits for it to exit.
    pub(crate) fn stop_daemon(&mut self, side: usize) {
        println!("{} is stopped", self.nodes[side].name);
        assert_eq!(self.nodes[side].stop(), Some(0), "{}", self.nodes[side].log_tail());
        self.is_running[side] = false;
    }

    /// Starts a stopped daemon. The cluster's scheduler restarts its services.
    pub(crate) fn start(&mut self, side: usize) {
        println!("{} is started", self.nodes[side].name);
        self.nodes[side].start();
        self.is_running[side] = true;
    }

    /// Freezes (SIGSTOP) or resumes a node's daemon. The lab does not query it while it is frozen.
    pub(crate) fn set_frozen(&mut self, side: usize, is_frozen: bool) {
        println!("{} {}", self.nodes[side].name, if is_frozen { "stands still" } else { "goes on" });
        self.nodes[side].signal(if is_frozen { Signal::SIGSTOP } else { Signal::SIGCONT });
        self.is_running[side] = !is_frozen;
        if is_frozen {
            // One thread receives the signal, and must be scheduled to stop the others.
            until("all threads are stopped", WAIT_TIMEOUT, || {
                if is_process_frozen(self.nodes[side].process()) { Ok(()) } else { Err("some still run") }
            });
        }
    }

    /// True if the node's daemon is started and not frozen.
    pub(crate) fn is_running(&self, side: usize) -> bool {
        self.is_running[side]
    }

    /// Whether a node's volume takes requests now.
    pub(crate) fn is_primary(&self, side: usize) -> bool {
        self.is_running[side] && self.nodes[side].try_status().is_ok_and(|status| status.role == Role::Primary)
    }

    /// The node that serves the volume; waits until there is one.
    pub(crate) fn serving(&self) -> usize {
        until("a node serves the volume", WAIT_TIMEOUT, || {
            (0..2).find(|side| self.is_primary(*side)).ok_or("no node serves it")
        })
    }

    /// Waits until a node serves the volume.
    pub(crate) fn wait_served_by(&self, side: usize) {
        let started = Instant::now();
        until(&format!("{} serves the volume", self.nodes[side].name), WAIT_TIMEOUT, || {
            if self.is_primary(side) { Ok(()) } else { Err(self.summary()) }
        });
        println!("{} serves after {:.1} s", self.nodes[side].name, started.elapsed().as_secs_f32());
    }

    /// Waits until both disks are in sync and in the cluster's in-sync set. Only then may either node be lost.
    pub(crate) fn wait_in_sync(&self) {
        until("both copies are current", WAIT_TIMEOUT, || self.check_in_sync());
    }

    fn check_in_sync(&self) -> Result<(), String> {
        let are_in_sync = self.nodes[..2].iter().all(|node| node.try_status().is_ok_and(|status| is_in_sync(&status)));
        let status_text = self.nodes[0].shimai(&["status"]).out;
        let do_count = status_text.contains("up to date on [ alpha bravo ]");
        if are_in_sync && do_count { Ok(()) } else { Err(format!("{}\n{status_text}", self.summary())) }
    }

    /// Returns a directory for the test's own files.
    pub(crate) fn scratch(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// Returns a status summary of the running nodes, for failure messages.
    pub(crate) fn summary(&self) -> String {
        let running = self.nodes[..2].iter().zip(self.is_running).filter(|(_, is_running)| *is_running);
        let args = running.map(|(node, _)| match node.try_status() {
            Ok(status) => format!("{}: {}", node.name, summary(&status)),
            Err(why) => format!("{}: {why}", node.name),
        });
        args.collect::<Vec<_>>().join("\n")
    }

    /// Repairs all faults, stops the clients, and checks the invariants: linearizable history, identical disks, and no
    /// lost acknowledged write.
    pub(crate) fn finish(mut self, writer: Writer, observers: Observers) {
        self.recover(&writer);
        observers.stop();
        let ledger = writer.stop();
        self.check_copies();
        for node in &self.nodes[..2] {
            ledger.check(node.name, |block| read_at(&node.disks[0], block * BLOCK, BLOCK as usize));
        }
    }

    /// Restarts stopped daemons and reattaches detached disks. This includes a node that its peer has only just fenced.
    pub(crate) fn restart_stopped(&mut self) {
        for side in 0..3 {
            if self.is_running[side] && has_exited(self.nodes[side].process()) {
                println!("{} has lost its power", self.nodes[side].name);
                self.kill(side);
            }
            if !self.is_running[side] {
                self.start(side);
            }
            if self.nodes[side].try_status().is_ok_and(|status| status.volumes[0].disk == DiskState::Diskless) {
                // Attaching a stale disk is refused until the peer is connected.
                self.nodes[side].shimai(&["attach", RESOURCE]);
            }
        }
    }

    /// Asserts that both disks are identical and all daemons are alive. Clients must have stopped writing.
    pub(crate) fn check_copies(&mut self) {
        until("no operation is in progress", WAIT_TIMEOUT, || {
            let is_done = |node: &Node| node.try_status().is_ok_and(|status| is_in_sync(&status) && is_idle(&status));
            if self.nodes[..2].iter().all(is_done) { Ok(()) } else { Err(self.summary()) }
        });
        let bytes = self.nodes[0].status().volumes[0].size_sectors * 512;
        assert!(bytes > 0, "the size is known");
        let difference = first_difference(&self.nodes[0].disks[0], &self.nodes[1].disks[0], bytes);
        assert!(difference.is_none(), "{}", difference.unwrap_or_default());
        self.nodes.iter_mut().for_each(Node::assert_alive);
    }

    /// Heals the network and restarts all daemons, then waits until writes succeed and both copies are in sync.
    pub(crate) fn recover(&mut self, writer: &Writer) {
        self.recover_while(|| writer.acknowledged());
    }

    /// Like `recover`, for any client. `acknowledged` returns the client's count of acknowledged writes.
    pub(crate) fn recover_while(&mut self, acknowledged: impl Fn() -> u64) {
        println!("all faults are cleared");
        self.network.heal();
        let started = Instant::now();
        self.restart_stopped();
        let goal = acknowledged() + 100;
        until("writes are answered", WAIT_TIMEOUT, || {
            self.restart_stopped();
            if acknowledged() >= goal { Ok(()) } else { Err(self.summary()) }
        });
        println!("writes are answered after {:.1} s", started.elapsed().as_secs_f32());
        until("both copies are current", WAIT_TIMEOUT, || {
            self.restart_stopped();
            self.check_in_sync()
        });
        println!("both copies are current after {:.1} s", started.elapsed().as_secs_f32());
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.summary());
        }
        if let Some(keep) = std::env::var_os("SHIMAI_CLUSTER_LOGS").map(std::path::PathBuf::from) {
            for node in &self.nodes {
                let test_name = std::thread::current().name().unwrap_or("story").replace(':', "-");
                // Ignore errors: a missing log is obvious to its reader.
                let _ = fs::copy(node.log(), keep.join(format!("{test_name}-{}.log", node.name)));
            }
        }
    }
}

/// True if a child process has exited, even if it has not been reaped yet.
pub(crate) fn has_exited(process: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit(')').next().is_none_or(|rest| rest.trim_start().starts_with('Z'))
}

/// Whether every thread of a process was stopped by a signal.
fn is_process_frozen(process: u32) -> bool {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("the daemon is there");
    let is_frozen = |task: std::io::Result<fs::DirEntry>| {
        let stat = fs::read_to_string(task.expect("the daemon is there").path().join("stat")).unwrap_or_default();
        // The thread name may contain spaces, and ends at the last parenthesis.
        stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'))
    };
    tasks.into_iter().all(is_frozen)
}

/// Runs `shimai` with `input` on its standard input, and asserts success.
pub(crate) fn run_with_input(node: &Node, args: &[&str], input: &str) {
    let output = spawn_with_input(node, args, input).wait_with_output().expect("it is our child");
    assert!(output.status.success(), "{}: {args:?}: {output:?}", node.name);
}

/// Starts `shimai` with `input` on its standard input, without waiting for it.
pub(crate) fn spawn_with_input(node: &Node, args: &[&str], input: &str) -> std::process::Child {
    let mut command = inside(&node.namespace, SHIMAI);
    command.arg("--config").arg(node.config()).args(["--node", node.name, "--run-dir"]).arg(node.run_dir());
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("shimai can be run");
    child.stdin.take().expect("it was piped").write_all(input.as_bytes()).expect("the command reads its input");
    child
}
