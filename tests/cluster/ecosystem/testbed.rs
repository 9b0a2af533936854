//! Test machines that boot systemd (`tests/tools/boot`) on one switch, each with a copy of the Debian package. They can
//! be powered off and on.

use super::{MONITORING, PREFIX, RES_FILES, repo_path};
use crate::doc_cluster::{ADDRESSES, PROMPT, after_first_block, command_blocks, commands, section, steps};
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{assert_root, output, run, tool};
use crate::harness::wait::{LONG, SHORT, until};
use crate::network::Network;
use crate::shown_output;
use std::cell::OnceCell;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use tempfile::TempDir;

pub(super) const NAMES: [&str; 3] = ["alpha", "bravo", "charlie"];
pub(super) const CHARLIE: usize = 2;

/// The Debian package built from the binaries under test.
pub(super) static PACKAGE: LazyLock<PathBuf> = LazyLock::new(|| package(env!("CARGO_PKG_VERSION")));

pub(super) fn package(version: &str) -> PathBuf {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shimai_{version}.deb"));
    let mut command = Command::new(repo_path("packaging/build-deb"));
    command.arg(Path::new(SHIMAI).parent().expect("the program has a parent directory")).arg(&file).arg(version);
    run(command.env("DPKG_DEB_COMPRESSOR_TYPE", "none"));
    file
}

/// What the run of a documented command returns.
#[derive(Clone, Copy)]
enum Capture {
    /// Its standard output.
    Output,
    /// What a reader sees on a terminal.
    Screen,
}

pub(super) struct Testbed {
    /// For each powered machine: the process whose standard input acts as the power switch, and the PID of its systemd.
    machines: Vec<Option<(Child, String)>>,
    pub(super) network: Network,
    system: PathBuf,
    cgroup: PathBuf,
    /// The machines' writable overlay layers, in memory. An upper layer cannot lie inside its lower tree.
    memory: TempDir,
    pub(super) dir: TempDir,
}

impl Testbed {
    /// Boots `count` machines that use the host's root as their base system.
    pub(super) fn new(count: usize, disk_mib: u64) -> Self {
        Self::with_system(count, disk_mib, Path::new("/"), &PACKAGE)
    }

    pub(super) fn with_system(count: usize, disk_mib: u64, system: &Path, package: &Path) -> Self {
        assert_root();
        let network = Network::new(count);
        let [memory, dir] =
            ["/dev/shm".into(), std::env::temp_dir()].map(|it: PathBuf| TempDir::with_prefix_in(PREFIX, it).unwrap());
        let cgroups = run(tool("findmnt").args(["--first-only", "-n", "-t", "cgroup2", "-o", "TARGET"]));
        let cgroup = Path::new(cgroups.trim()).join(&network.hub);
        let machines = (0..count).map(|_| None).collect();
        let mut testbed = Self { machines, network, system: system.into(), cgroup, memory, dir };
        for side in 0..count {
            testbed.set_up(side, disk_mib << 20, package);
        }
        testbed
    }

    /// Boots a new machine that has a blank disk and a copy of the package file.
    fn set_up(&mut self, side: usize, disk_bytes: u64, package: &Path) {
        let disk = self.disk(side);
        let home = self.memory.path().join(NAMES[side]);
        make_sparse(&disk, disk_bytes);
        fs::create_dir(&home).and_then(|()| std::os::unix::fs::symlink(disk, home.join("disk"))).unwrap();
        self.power_on(side);
        self.sh(side, "chgrp disk /dev/vg/data && chmod 660 /dev/vg/data");
        fs::copy(package, self.path(side, "/shimai.deb")).unwrap();
    }

    /// Powers a machine off and boots a new one with the same name and address.
    pub(super) fn replace(&mut self, side: usize) {
        self.power_off(side);
        let disk_bytes = fs::metadata(self.disk(side)).unwrap().len();
        fs::remove_file(self.disk(side)).unwrap();
        fs::remove_dir_all(self.memory.path().join(NAMES[side])).unwrap();
        self.set_up(side, disk_bytes, &PACKAGE);
    }

    /// Sets up the `.res` guide's cluster, with its ports open.
    pub(super) fn clustered(self) -> Self {
        self.run_section(RES_FILES, "Replicate a disk");
        self.open_ports();
        self.run_section(RES_FILES, "Create the cluster");
        self.wait_until_serving();
        self
    }

    /// Opens the ports for NBD and the health checks on alpha and bravo, which restarts their daemons.
    pub(super) fn open_ports(&self) {
        self.sh_on_both("echo SHIMAI_NBD_LISTEN=0.0.0.0:10809 >>/etc/default/shimai");
        // There is no cluster to wait for yet, and charlie has no daemon.
        let page = MONITORING.replace(" && shimai wait", "").replace("bravo, charlie", "bravo");
        self.run_section(&page, "Health checks");
    }

    pub(super) fn power_on(&mut self, side: usize) {
        let mut command = inside(&self.network.namespaces[side], "unshare");
        command.arg("--mount").arg(repo_path("tests/tools/boot")).arg(NAMES[side]);
        command.args([&self.memory.path().join(NAMES[side]), &self.system, &self.cgroup]);
        let mut keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut process = String::new();
        BufReader::new(keeper.stdout.take().unwrap()).read_line(&mut process).unwrap();
        self.machines[side] = Some((keeper, process.trim().to_owned()));
        // Until systemd runs, the process still has the host's root, where no command may run.
        until("systemd runs", SHORT, || match fs::read_to_string(format!("/proc/{}/comm", process.trim())) {
            Ok(name) if name == "systemd\n" => Ok(()),
            other => Err(format!("{other:?}")),
        });
        self.wait(side, "systemctl is-active basic.target");
    }

    /// Powers a machine off. Its link goes down first, so peers do not even see connections close.
    pub(super) fn power_off(&mut self, side: usize) {
        if let Some((mut keeper, _)) = self.machines[side].take() {
            run(inside(&self.network.namespaces[side], "ip").args(["link", "set", "wire0", "down"]));
            keeper.wait().unwrap();
        }
    }

    /// True if the machine is still running. Another machine may have fenced it.
    pub(super) fn has_power(&mut self, side: usize) -> bool {
        self.machines[side].as_mut().is_some_and(|(keeper, _)| keeper.try_wait().unwrap().is_none())
    }

    /// Returns the machine's cgroup. Killing it powers the machine off.
    pub(super) fn cgroup_of(&self, side: usize) -> PathBuf {
        self.cgroup.join(NAMES[side])
    }

    pub(super) fn disk(&self, side: usize) -> PathBuf {
        self.dir.path().join(NAMES[side])
    }

    fn pid(&self, side: usize) -> &str {
        &self.machines[side].as_ref().expect("the machine is powered on").1
    }

    /// Returns the host path of a file inside a machine.
    pub(super) fn path(&self, side: usize, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.pid(side)).into()
    }

    /// Writes a file on alpha and bravo.
    pub(super) fn write_file(&self, path: &str, text: &str) {
        for side in 0..2 {
            self.sh(
                side,
                &format!("install -D -m {} /dev/null {path}", if text.starts_with("#!") { 755 } else { 644 }),
            );
            fs::write(self.path(side, path), text).unwrap();
        }
    }

    fn shell(&self, side: usize, line: &str) -> Command {
        let mut command = tool("nsenter");
        command.args(["--all", "--target", self.pid(side), "env", "-i", "HOME=/", "PATH=/usr/sbin:/usr/bin"]);
        command.args(["LC_ALL=C.UTF-8", "timeout", &LONG.as_secs().to_string(), "sh", "-c", line]);
        command
    }

    /// Runs a shell command on a machine. Returns its output, or on failure its exit status and all output.
    pub(super) fn try_sh(&self, side: usize, line: &str) -> Result<String, String> {
        let done = output(&mut self.shell(side, line));
        let [out, errors] = [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
        if done.status.success() { Ok(out) } else { Err(format!("{}: {out}\n{errors}", done.status)) }
    }

    pub(super) fn sh(&self, side: usize, line: &str) -> String {
        self.try_sh(side, line).unwrap_or_else(|why| panic!("{}: {line}: {why}", NAMES[side]))
    }

    /// Runs a shell command on alpha, then on bravo.
    pub(super) fn sh_on_both(&self, line: &str) {
        (0..2).for_each(|side| drop(self.sh(side, line)));
    }

    /// Repeats a shell command until it succeeds, and returns its output.
    pub(super) fn wait(&self, side: usize, line: &str) -> String {
        poll_slowly(&format!("{}: {line}", NAMES[side]), || self.try_sh(side, line))
    }

    /// Runs the first command block of a documentation section on the machines that it names, by default alpha. Returns
    /// the output.
    pub(super) fn run_section(&self, page: &str, title: &str) -> String {
        self.run_section_on(NAMES[0], page, title)
    }

    /// Runs every block of commands in a section; `run_section` runs only the first.
    pub(super) fn run_all_blocks(&self, page: &str, title: &str) {
        let mut rest = section(page, title);
        while command_blocks(rest).next().is_some() {
            self.run_section(rest, "");
            rest = after_first_block(rest);
        }
    }

    /// Like `run_section`, but runs a command on the machines in `default_machines` unless its comment names machines or `Primary`.
    pub(super) fn run_section_on(&self, default_machines: &str, page: &str, title: &str) -> String {
        let primary = OnceCell::new();
        let lines = commands(section(page, title));
        lines.iter().flat_map(|line| self.run_line(default_machines, &primary, line, Capture::Output)).collect()
    }

    /// Runs every block of commands between a heading and the next one, and compares the output that the page shows.
    /// `page` is a path in the repository.
    pub(super) fn show(&self, page: &str, heading: &str) {
        self.show_adapted(page, heading, str::to_owned);
    }

    /// Like `show`, for commands that `adapt` must change before they work on the test machines.
    pub(super) fn show_adapted(&self, page: &str, heading: &str, adapt: impl Fn(&str) -> String) {
        let text = shown_output::read(&repo_path(page));
        let (_, rest) = text.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("{page} lacks {heading}"));
        for block in command_blocks(rest.split("\n##").next().unwrap_or_default()) {
            let primary = OnceCell::new();
            let mut steps = steps(block);
            for step in &mut steps {
                let line = adapt(&step.command).replace(ADDRESSES[0], ADDRESSES[1]);
                // A page shows the output of the first machine.
                let run = || self.run_line(NAMES[0], &primary, &line, Capture::Screen).remove(0);
                if block.starts_with(PROMPT) {
                    shown_output::check(page, step, || run().replace(ADDRESSES[1], ADDRESSES[0]));
                } else {
                    run();
                }
            }
            if shown_output::is_updating() && block.starts_with(PROMPT) {
                shown_output::update(&repo_path(page), block, &steps);
            }
        }
    }

    /// Runs one command of a page on each of its machines, and returns what it prints on each.
    fn run_line(&self, default_machines: &str, primary: &OnceCell<usize>, line: &str, capture: Capture) -> Vec<String> {
        println!("{line}");
        let (command, comment) = line.split_once(" # ").unwrap_or((line, ""));
        let machines = match comment.split(':').next().unwrap_or_default() {
            "Primary" => NAMES[*primary.get_or_init(|| self.wait_for_primary())],
            names if names.split(", ").all(|it| NAMES.contains(&it)) => names,
            _ => default_machines,
        };
        let sides = (0..NAMES.len()).filter(|side| machines.contains(NAMES[*side]));
        sides.map(|side| self.run_command(side, command.trim_end(), capture)).collect()
    }

    fn run_command(&self, side: usize, command: &str, capture: Capture) -> String {
        // A reader would not type the next command before the daemon is up, so wait for it.
        if let Some(daemon) = command.strip_suffix('&') {
            return self.sh(side, &format!("systemd-cat {daemon} & until shimai check liveness; do sleep 0.1; done"));
        }
        if let Some((local, remote)) = command.split_once(" | ssh ") {
            let (name, remote) = remote.split_once(' ').expect("ssh has a host and a command");
            let line = format!("printf '%s\\n' '{}' | {remote}", self.sh(side, local).replace('\'', r"'\''"));
            return self.run_command(NAMES.iter().position(|it| *it == name).unwrap(), &line, capture);
        }
        match capture {
            Capture::Output => self.sh(side, command),
            Capture::Screen => self.screen(side, command),
        }
    }

    /// Runs a command that must succeed on a terminal, and returns what stays on the screen.
    fn screen(&self, side: usize, command: &str) -> String {
        let script = format!("stty columns 200; exec </dev/null; {command}").replace('\'', r"'\''");
        let line = format!("PATH=/usr/local/sbin:$PATH NO_COLOR=1 PAGER=cat script -qec '{script}' /dev/null");
        let done = output(&mut self.shell(side, &line));
        let text = shown_output::rendered(&String::from_utf8_lossy(&done.stdout));
        assert!(done.status.success(), "{}: {command}: {}: {text}", NAMES[side], done.status);
        text
    }

    /// Waits until one node is a healthy Primary and the other is in sync. Returns the Primary.
    pub(super) fn wait_for_primary(&self) -> usize {
        poll_slowly("one node is Primary and the other its replica", || {
            let side = usize::from(self.try_sh(0, "shimai check primary").is_err());
            self.try_sh(side, "shimai check health").and(self.try_sh(1 - side, "shimai check replica")).map(|_| side)
        })
    }

    /// Like `primary`, but also waits until both copies are in the in-sync set and all three members vote.
    pub(super) fn wait_until_serving(&self) -> usize {
        self.wait_for_primary();
        self.wait(
            CHARLIE,
            "shimai status | grep -F 'up to date on [ alpha bravo ]' && shimai quorum status | grep '3 of 3'",
        );
        self.wait_for_primary()
    }
}

/// Like `until`, but polls slowly, for checks that start processes.
pub(super) fn poll_slowly<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    until(what, 2 * SHORT, || check().inspect_err(|_| crate::pause(std::time::Duration::from_millis(250))))
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for (side, name) in NAMES.iter().enumerate().take(self.machines.len()) {
            if std::thread::panicking() && self.has_power(side) {
                eprintln!(
                    "--- {name}\n{}",
                    self.try_sh(
                        side,
                        "journalctl | grep -v 'ping state\\|notify operation' | tail -n 60; shimai top -1; :"
                    )
                    .unwrap_or_default()
                );
            }
        }
        (0..self.machines.len()).for_each(|side| self.power_off(side));
        let _ = fs::remove_dir(&self.cgroup);
    }
}
