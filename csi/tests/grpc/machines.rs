//! Machines that consist of namespaces, each with a daemon and a driver. They end with the test process.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use shimai_csi::Daemon;
use tempfile::TempDir;

/// The limit on each wait. Only a failing test reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// The programs that the tests need, with their Debian packages.
const PROGRAMS: [(&str, &str); 4] =
    [("ip", "iproute2"), ("nbdfuse", "libnbd-bin"), ("mkfs.ext4", "e2fsprogs"), ("mkfs.xfs", "xfsprogs")];

/// Gives a machine its own `/dev`, with FUSE and loop devices, and its own `/run` and `/srv`.
const BOOT: &str = r#"
    for directory in /dev /run /srv; do mount -t tmpfs none $directory; done
    mknod /dev/null c 1 3; mknod /dev/zero c 1 5; mknod /dev/urandom c 1 9
    mknod /dev/fuse c 10 229; mknod /dev/loop-control c 10 237
    for n in $(seq 0 127); do mknod /dev/loop$n b 7 $n; done
    ip link set lo up"#;

pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A shell in new namespaces, which exits when its input is closed.
struct Namespaces(Child);

impl Namespaces {
    fn new(options: &[&str], setup: &str) -> Self {
        let mut command = Command::new("unshare");
        command.args(options).args(["bash", "-ec", &format!("{setup}\necho; read -r")]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let ready = BufReader::new(child.stdout.take().unwrap()).lines().next();
        let namespaces = Self(child);
        assert!(ready.is_some(), "cannot set up namespaces; the test needs root");
        namespaces
    }

    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.0.id().to_string(), "--net"]);
        command
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.0.wait();
    }
}

/// The bridge between the machines of one test. It has no route out.
pub(crate) struct Switch(Namespaces);

impl Switch {
    /// Gives the bridge an address, and returns a process in its namespace.
    pub(crate) fn add_address(&self, address: &str) -> u32 {
        let script = format!(
            "ip link set lo up; ip link set br0 address 02:00:00:00:00:fe; ip address add {address}/24 dev br0"
        );
        assert!(self.0.enter().args(["sh", "-ec", &script]).status().unwrap().success());
        self.0.0.id()
    }
}

/// Starts a cluster of the members `n1` to `nN`.
pub(crate) async fn cluster<const N: usize>() -> (Switch, [Machine; N]) {
    for (program, package) in PROGRAMS {
        let found = Command::new("sh").args(["-c", "command -v $0", program]).output().unwrap();
        assert!(found.status.success(), "{program} is missing; install the package {package}");
    }
    assert!(programs().join("shimaid").exists(), "shimaid is missing; build it, and set SHIMAI_PROGRAMS");
    let switch = Switch(Namespaces::new(&["--net"], "ip link add br0 up type bridge"));
    let mut machines: [_; N] = std::array::from_fn(|index| Machine::new(index + 1));
    for machine in &mut machines {
        machine.boot(&switch).await;
    }
    machines[0].sh("shimai cluster init test --address 10.0.0.1");
    for machine in &machines[1..] {
        let token = machines[0].sh("shimai cluster token");
        machine.sh(&format!("echo '{token}' | shimai cluster join --address 10.0.0.{}", machine.number));
    }
    for machine in &machines {
        machine.until_online(N).await;
    }
    (switch, machines)
}

pub(crate) struct Machine {
    number: usize,
    namespaces: Option<Namespaces>,
    /// Has the sockets, the state and the logs. Commands know it as `$HOME`.
    directory: TempDir,
}

impl Machine {
    fn new(number: usize) -> Self {
        Self { number, namespaces: None, directory: TempDir::new().unwrap() }
    }

    pub(crate) fn name(&self) -> String {
        format!("n{}", self.number)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn daemon(&self) -> Daemon {
        Daemon::new(&self.path("run"), TIMEOUT)
    }

    pub(crate) async fn boot(&mut self, switch: &Switch) {
        let options = ["--net", "--mount", "--pid", "--fork", "--mount-proc"];
        let pid = self.namespaces.insert(Namespaces::new(&options, BOOT)).0.id();
        let number = self.number;
        let mut plug = switch.0.enter();
        let link = format!("ip link add v{pid} up master br0 type veth peer name eth0 netns {pid}");
        assert!(plug.args(link.split(' ')).status().unwrap().success());
        self.sh(&format!(
            "ip link set eth0 address 02:00:00:00:00:0{number} up; ip address add 10.0.0.{number}/24 dev eth0
             rm -rf ~/run; touch ~/drbd.conf"
        ));
        self.start_daemon().await;
        self.start_driver("", "").await;
    }

    pub(crate) fn power_off(&mut self) {
        if self.namespaces.is_some() {
            // Loop devices outlive namespaces. These go when their last user does.
            self.output(
                r#"set +e; ip link set eth0 down; kill -KILL $(<~/daemon.pid)
                   grep -lF "$HOME/" /sys/block/loop*/loop/backing_file | cut -d/ -f4 | xargs -rI{} losetup -d /dev/{}"#,
            );
        }
        self.namespaces = None;
    }

    pub(crate) async fn start_daemon(&self) {
        self.start("daemon", "shimaid --device-front-end fuse --allow-unsafe-pools", "run/control.sock").await;
    }

    pub(crate) async fn start_driver(&self, crash_point: &str, options: &str) {
        let program = format!("env SHIMAI_CSI_CRASH_POINT={crash_point} '{}'", env!("CARGO_BIN_EXE_shimai-csi"));
        let command = format!("{program} --endpoint unix://$HOME/csi.sock --registration-dir ~ {options}");
        self.start("driver", &command, "csi@shimai.sock").await;
    }

    pub(crate) async fn restart_driver(&self, crash_point: &str, options: &str) {
        self.signal("driver", "KILL");
        self.until_exit("driver").await;
        self.start_driver(crash_point, options).await;
    }

    /// Signals the `daemon` or the `driver`.
    pub(crate) fn signal(&self, process: &str, signal: &str) {
        self.sh(&format!("kill -{signal} $(<~/{process}.pid)"));
    }

    /// Stops a process with SIGSTOP. Its other threads go on serving until the kernel has run the one that takes the signal.
    pub(crate) async fn freeze(&self, process_id: &str) {
        self.sh(&format!("kill -STOP {process_id}"));
        let script = format!("grep -q '^State:.T' /proc/{process_id}/task/*/status");
        until("the process has stopped", async || self.succeeds(&script)).await;
    }

    pub(crate) async fn until_exit(&self, process: &str) {
        let script = format!("test -e /proc/$(<~/{process}.pid)");
        until(&format!("the {process} has exited"), async || !self.succeeds(&script)).await;
    }

    /// Waits until this member has quorum, and sees that number of members online.
    pub(crate) async fn until_online(&self, count: usize) {
        until(&format!("{count} members are online"), async || {
            let view = self.daemon().cluster().await;
            view.is_ok_and(|it| it.members.iter().filter(|member| member.is_online).count() == count)
        })
        .await;
    }

    /// Asserts that the machine has no mount, record or device of a volume.
    pub(crate) async fn assert_released(&self) {
        assert_eq!(self.sh("findmnt -rno TARGET | grep -e ^/srv/ -e ^$HOME/run/csi || :; ls ~/run/csi || :"), "");
        let view = self.daemon().cluster().await.unwrap();
        let mut all = view.attachments.values().chain(view.lost_attachments.iter().map(|it| &it.attachment));
        assert_eq!(all.find(|it| it.node == self.name()), None);
        until("the devices are gone", async || !self.succeeds("grep -qF $HOME/ /sys/block/*/loop/backing_file")).await;
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn sh(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().into()
    }

    pub(crate) fn succeeds(&self, script: &str) -> bool {
        self.output(script).status.success()
    }

    async fn start(&self, process: &str, command: &str, socket: &str) {
        self.sh(&format!("{command} >>~/{process}.log 2>&1 & echo $! >~/{process}.pid"));
        until(&format!("the {process} listens"), async || UnixStream::connect(self.path(socket)).is_ok()).await;
    }

    fn output(&self, script: &str) -> Output {
        let namespaces = self.namespaces.as_ref().expect("the machine is on");
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs().display());
        namespaces
            .enter()
            .args(["--mount", &format!("--pid=/proc/{}/ns/pid_for_children", namespaces.0.id()), "bash", "-ec", script])
            .env_clear()
            .envs([("PATH", path), ("SHIMAI_NODE", self.name())])
            .env("HOME", self.directory.path())
            .env("SHIMAI_BACKUP_TARGETS", self.path("targets"))
            .env("SHIMAI_CONFIG", self.path("drbd.conf"))
            .envs([("SHIMAI_RUN_DIR", self.path("run")), ("SHIMAI_STATE_DIR", self.path("state"))])
            .output()
            .unwrap()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for log in ["daemon.log", "driver.log"].into_iter().filter(|_| std::thread::panicking()) {
            let text = fs::read_to_string(self.path(log)).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            eprintln!("--- {} {log}\n{}", self.name(), lines[lines.len().saturating_sub(30)..].join("\n"));
        }
        self.power_off();
    }
}

fn programs() -> PathBuf {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/release");
    std::path::absolute(std::env::var_os("SHIMAI_PROGRAMS").map_or_else(default, PathBuf::from)).unwrap()
}
