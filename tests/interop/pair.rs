//! A mixed test pair: alpha is shimai, and bravo is kernel DRBD in a VM.
//!
//! One VM serves many scenarios, because booting takes longer than most of them. It is cleaned between scenarios, and
//! the shimai node is recreated. A second VM exists for scenarios with two kernels:
//!
//! ```text
//!   namespace:  wire0, a bridge, 10.77.0.1 (our alpha), 10.77.0.4 (our bravo)
//!                 ├── tap2 ── machine bravo, 10.77.0.2
//!                 └── tap3 ── machine alpha, 10.77.0.3
//! ```

use crate::crash_rig::disk::Disk;
use crate::harness::Node;
use crate::harness::cluster::{is_idle, is_in_sync};
use crate::harness::configuration::{Files, Format, MetaDisk, Options, PORT, RESOURCE};
use crate::harness::disks::{first_difference, make_sparse};
use crate::harness::drbdmeta::MetadataLocation as MetadataPlace;
use crate::harness::nbd::Nbd;
use crate::harness::network::{inside, sweep};
use crate::harness::tools::{output, run, tool};
use crate::harness::wait::{LONG, until};
use crate::image::Image;
use crate::machine::{Machine, Place, VOLATILE_DISK};
use nix::sys::signal::Signal;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The device of the kernel's node.
pub(crate) const DEVICE: &str = "/dev/drbd0";
const DISK_MIB: u64 = 64;
const INTERFACE: &str = "wire0";
/// The address of alpha when it is shimai. The next constants cover the other combinations.
pub(crate) const SHIMAI_ALPHA: &str = "10.77.0.1";
pub(crate) const KERNEL_BRAVO: &str = "10.77.0.2";
pub(crate) const KERNEL_ALPHA: &str = "10.77.0.3";
pub(crate) const SHIMAI_BRAVO: &str = "10.77.0.4";
/// The prefix of namespace and directory names. In namespace names the process id follows.
pub(crate) const PREFIX: &str = "shimai-interop-";
/// A counter that makes namespace names unique within the process.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// One node of the mixed pair: shimai or kernel DRBD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Shimai,
    Kernel,
}

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Shimai => Self::Kernel,
            Self::Kernel => Self::Shimai,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shimai => "shimai",
            Self::Kernel => "kernel",
        })
    }
}

/// The state of the kernel's volume, parsed from /proc/drbd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KernelState {
    /// The connection state (`cs`).
    pub(crate) connection: String,
    /// The local and the peer's role (`ro`).
    pub(crate) roles: String,
    /// The local and the peer's disk state (`ds`).
    pub(crate) disks: String,
    /// The KiB out of sync (`oos`).
    pub(crate) out_of_sync: u64,
    /// The raw text, for failure messages.
    pub(crate) text: String,
}

/// The VMs and their network, shared by consecutive scenarios.
pub(crate) struct Lab {
    machine: Option<Machine>,
    /// The second VM (alpha), present only if a scenario needs it.
    second_vm: Option<Machine>,
    /// An extra disk of bravo that can fail and lose its write cache.
    volatile: Option<Disk>,
    image: Arc<Image>,
    namespace: String,
    dir: tempfile::TempDir,
}

impl Lab {
    /// Boots bravo's VM, and alpha's too if `with_second_vm`.
    pub(crate) fn new(image: &Arc<Image>, with_second_vm: bool) -> Self {
        crate::harness::tools::assert_root();
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir().expect("a temporary directory can be created");
        sweep(PREFIX);
        let namespace = format!("{PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        ip(&["netns", "add", &namespace]);
        ip(&["-n", &namespace, "link", "set", "lo", "up"]);
        ip(&["-n", &namespace, "link", "add", INTERFACE, "type", "bridge"]);
        for own in [SHIMAI_ALPHA, SHIMAI_BRAVO] {
            ip(&["-n", &namespace, "addr", "add", &format!("{own}/24"), "dev", INTERFACE]);
        }
        ip(&["-n", &namespace, "link", "set", INTERFACE, "up"]);
        let file = dir.path().join("bravo").join(VOLATILE_DISK);
        fs::create_dir(dir.path().join("bravo")).expect("the directory is writable");
        make_sparse(&file, DISK_MIB << 20);
        let volatile = Some(Disk::over(&file, 1));
        let mut lab = Self { machine: None, second_vm: None, volatile, image: image.clone(), namespace, dir };
        let bravo = lab.power_on("bravo", "tap2", KERNEL_BRAVO);
        lab.second_vm = with_second_vm.then(|| lab.power_on("alpha", "tap3", KERNEL_ALPHA));
        bravo.wait_until_ready();
        lab.machine = Some(bravo);
        lab.second_vm.iter().for_each(Machine::wait_until_ready);
        lab
    }

    fn power_on(&self, name: &'static str, interface: &str, address: &str) -> Machine {
        ip(&["-n", &self.namespace, "tuntap", "add", interface, "mode", "tap"]);
        ip(&["-n", &self.namespace, "link", "set", interface, "master", INTERFACE, "up"]);
        let attachment =
            Place { namespace: self.namespace.clone(), interface: interface.into(), address: format!("{address}/24") };
        let dir = self.dir.path().join(name);
        fs::create_dir_all(&dir).expect("the directory is writable");
        ["vda.img", "vdb.img"].iter().for_each(|name| make_sparse(&dir.join(name), DISK_MIB << 20));
        Machine::power_on(name, &self.image, &dir, attachment)
    }

    /// Returns the second VM, alpha.
    pub(crate) fn second_vm(&self) -> &Machine {
        self.second_vm.as_ref().expect("the scenario requested a second machine")
    }

    /// Powers the second VM off to save CPU time, once no row needs it.
    pub(crate) fn power_off_second_vm(&mut self) {
        self.second_vm = None;
    }

    pub(crate) fn volatile_disk(&self) -> &Disk {
        self.volatile.as_ref().expect("the disk exists until the pair is dropped")
    }

    /// Returns the network namespace in which the shimai daemons run.
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns a directory for a scenario's files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Resets the TCP connections that are sending at this moment.
    pub(crate) fn reset_connections(&self) {
        for chain in ["INPUT", "OUTPUT"] {
            let rule = ["-w", "-A", chain, "-p", "tcp", "-j", "REJECT", "--reject-with", "tcp-reset"];
            run(inside(&self.namespace, "iptables").args(rule));
        }
        heal(&self.namespace);
    }

    pub(crate) fn kernel(&self) -> &Machine {
        self.machine.as_ref().expect("it runs")
    }

    /// Powers bravo's VM off and boots it again with the same disks.
    pub(crate) fn power_cycle(&mut self) {
        let (dir, attachment) = self.machine.take().expect("it runs").power_off();
        self.machine = Some(Machine::boot("bravo", &self.image, &dir, attachment));
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Drop the disk first: a VM cannot exit while its disk is stalled.
        (self.volatile, self.machine, self.second_vm) = (None, None, None);
        let _ = output(tool("ip").args(["netns", "del", &self.namespace]));
    }
}

/// A shimai node and a kernel node, with the metadata and configuration of one scenario.
pub(crate) struct Pair<'a> {
    pub(crate) lab: &'a mut Lab,
    pub(crate) shimai: Node,
    text: String,
    /// The backing file of the kernel's disk.
    kernel_file: PathBuf,
    /// The directory of the shimai node's files, removed with the pair.
    dir: tempfile::TempDir,
}

/// Kernel log messages that indicate a protocol violation by the peer, or an internal error caused by one.
const PROTOCOL_ERRORS: [&str; 9] = [
    "ProtocolError",
    "but pending",
    "BAD!",
    "ASSERT",
    "BUG",
    "failed to find",
    "magic",
    "Unexpected data packet",
    "Unknown packet",
];

impl<'a> Pair<'a> {
    /// Creates blank disks and the configuration on both nodes, without starting anything.
    pub(crate) fn new(lab: &'a mut Lab, options: &Options) -> Self {
        let file = lab.kernel().disk(0);
        Self::on(lab, options, "/dev/vda", file)
    }

    /// Like `new`, with [`Lab::volatile_disk`] as the kernel's disk.
    pub(crate) fn on_the_volatile_disk(lab: &'a mut Lab, options: &Options) -> Self {
        let file = lab.volatile_disk().path().to_owned();
        let pair = Self::on(lab, options, "/dev/vdd", file);
        pair.kernel().sh("/usr/sbin/blkdiscard -f /dev/vdd && sync /dev/vdd");
        pair
    }

    fn on(lab: &'a mut Lab, options: &Options, device: &str, kernel_file: PathBuf) -> Self {
        heal(&lab.namespace);
        let dir = tempfile::Builder::new().prefix("pair-").tempdir_in(lab.dir.path()).expect("there is room");
        let disk = dir.path().join("disk0.img");
        make_sparse(&disk, DISK_MIB << 20);
        let inside = PathBuf::from(device);
        let files = [&disk, &inside].map(|disk| vec![Files { disk: disk.clone(), metadata: disk.clone() }]);
        let mut options = options.clone();
        // Use the shortest intervals, so that a lost peer is detected quickly.
        options.net.extend(["ping-int 1", "connect-int 1"]);
        let text = options.text(&files);
        let attachment =
            MetadataPlace { format: options.formats[0], meta_disk: MetaDisk::Internal, file: disk.clone() };
        let ours = Node::new("alpha", lab.namespace.clone(), dir.path().to_owned(), (vec![disk], vec![attachment]));
        fs::write(ours.config(), &text).expect("the directory is writable");
        let kernel = lab.kernel();
        kernel.take_resource_down();
        (0..2).for_each(|number| kernel.set_disk_size(number, DISK_MIB << 20));
        kernel.sh("rm -f /var/lib/drbd/*; rm -f /run/helper.*; dmesg -c > /dev/null");
        // `down` returns before the kernel has closed the disk. Without `-f`, blkdiscard opens it exclusively, like
        // drbdmeta.
        until("the kernel has released its disks", LONG, || {
            let emptied = kernel.try_sh("/usr/sbin/blkdiscard /dev/vda && /usr/sbin/blkdiscard /dev/vdb");
            if emptied.exit == 0 { Ok(()) } else { Err(emptied.out) }
        });
        kernel.put("/etc/drbd.conf", text.as_bytes());
        Self { lab, shimai: ours, text, kernel_file, dir }
    }

    /// Like `new`, then creates metadata, brings both nodes up, and waits until they connect.
    pub(crate) fn connected(lab: &'a mut Lab, options: &Options) -> Self {
        let mut pair = Self::new(lab, options);
        pair.create_md();
        pair.start();
        pair.wait_connected();
        pair
    }

    /// Returns a connected, in-sync pair with `primary` promoted. The initial resync is skipped.
    pub(crate) fn serving(lab: &'a mut Lab, options: &Options, primary: Side) -> Self {
        let pair = Self::connected(lab, options);
        pair.serve(primary);
        pair
    }

    pub(crate) fn wait_connected(&self) {
        self.wait("connected", |ours, theirs| ours.starts_with("Connected") && theirs.connection == "Connected");
    }

    /// Skips the initial resync of two blank disks from `primary`, and promotes it.
    pub(crate) fn serve(&self, primary: Side) {
        self.wait_connected();
        self.run_admin(primary, "new-current-uuid --clear-bitmap data/0");
        self.wait_in_sync();
        self.promote(primary);
    }

    pub(crate) fn kernel(&self) -> &Machine {
        self.lab.kernel()
    }

    /// Returns a directory for the scenario's files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Power-cycles the kernel's VM. Its resource is down afterwards.
    pub(crate) fn power_cycle(&mut self) {
        self.lab.power_cycle();
        self.kernel().put("/etc/drbd.conf", self.text.as_bytes());
    }

    pub(crate) fn create_md(&self) {
        self.shimai.ok(&["create-md", "--force", "--format", "v08", RESOURCE]);
        self.kernel().sh("drbdadm --force create-md data < /dev/null");
    }

    pub(crate) fn start(&mut self) {
        self.shimai.start();
        self.shimai.up();
        self.kernel().sh("drbdadm up data");
    }

    /// Returns the kernel's state. If the resource is down, the connection is `Unconfigured`.
    pub(crate) fn kernel_state(&self) -> KernelState {
        let text = self.kernel().sh("cat /proc/drbd");
        parse_state(&text).unwrap_or(KernelState {
            connection: "Unconfigured".into(),
            roles: String::new(),
            disks: String::new(),
            out_of_sync: 0,
            text,
        })
    }

    /// Waits until `holds` accepts both states. shimai's is passed as `CONNECTION ROLE DISK/PEER-DISK`.
    pub(crate) fn wait(&self, what: &str, holds: impl Fn(&str, &KernelState) -> bool) {
        until(what, LONG, || {
            let ours = self.shimai_state();
            let theirs = self.kernel_state();
            if holds(&ours, &theirs) { Ok(()) } else { Err(format!("alpha {ours}; bravo {}", theirs.text)) }
        });
    }

    /// The state of the shimai node, as `CONNECTION ROLE DISK/PEER-DISK`.
    pub(crate) fn shimai_state(&self) -> String {
        match self.shimai.try_status() {
            Ok(status) => {
                let volume = &status.volumes[0];
                let peer = &status.peers[0];
                let connection = peer.volumes.first().map_or(peer.connection, |it| it.replication.max(peer.connection));
                let peer_disk = peer.volumes.first().map(|it| it.peer_disk.to_string()).unwrap_or_default();
                format!("{connection} {} {}/{peer_disk}", status.role, volume.disk)
            }
            Err(error) => error,
        }
    }

    /// Waits until both nodes are connected, UpToDate and idle.
    pub(crate) fn wait_in_sync(&self) {
        self.shimai.wait("in sync and idle", LONG, |status| is_in_sync(status) && is_idle(status));
        self.wait("in sync on both", |_, theirs| {
            theirs.connection == "Connected" && theirs.disks == "UpToDate/UpToDate" && theirs.out_of_sync == 0
        });
    }

    /// Resizes both backing disks while they are in use.
    pub(crate) fn set_disk_sizes(&self, mebibytes: u64) {
        let file = fs::File::options().write(true).open(&self.shimai.disks[0]).expect("shimai's disk can be opened");
        file.set_len(mebibytes << 20).expect("a sparse file can have any size");
        self.kernel().set_disk_size(0, mebibytes << 20);
    }

    /// Returns the volume's size in sectors, on shimai and on the kernel.
    pub(crate) fn sizes(&self) -> [u64; 2] {
        // Use sysfs, because a Secondary's device cannot be opened.
        let kernels = self.kernel().sh("cat /sys/block/drbd0/size");
        [self.shimai.status().volumes[0].size_sectors, kernels.trim().parse().expect("a number")]
    }

    /// Waits until the volume has `sectors` sectors on both nodes.
    pub(crate) fn wait_sizes(&self, sectors: u64) {
        until("both have the new size", LONG, || match self.sizes() {
            sizes if sizes == [sectors; 2] => Ok(()),
            sizes => Err(format!("{sizes:?}, not {sectors}; {}", self.shimai_state())),
        });
    }

    /// Returns the backing file of the disk of `side`.
    pub(crate) fn file(&self, side: Side) -> PathBuf {
        match side {
            Side::Shimai => self.shimai.disks[0].clone(),
            Side::Kernel => self.kernel_file.clone(),
        }
    }

    /// Waits until the pair is in sync, then asserts that the data is identical and that the kernel logged none of
    /// `PROTOCOL_ERRORS`.
    pub(crate) fn assert_identical(&self) {
        self.assert_identical_ignoring(&[]);
    }

    /// Like `assert_identical`, but ignores kernel log lines that contain one of `ignored`.
    pub(crate) fn assert_identical_ignoring(&self, ignored: &[&str]) {
        self.wait_in_sync();
        let log = self.kernel().sh("dmesg");
        let counts = |line: &&str| !ignored.iter().any(|ignored| line.contains(ignored));
        let log = log.lines().filter(counts).collect::<Vec<_>>().join("\n");
        let error_line = PROTOCOL_ERRORS.iter().find(|error_line| log.contains(**error_line));
        assert!(error_line.is_none(), "{error_line:?}\n{log}");
        let bytes = self.shimai.status().volumes[0].size_sectors * 512;
        assert!(bytes > 30 << 20, "{bytes} bytes are too few for a volume of {DISK_MIB} MiB");
        let difference = first_difference(&self.shimai.disks[0], &self.kernel_file, bytes);
        assert!(difference.is_none(), "{}\n{}", difference.unwrap_or_default(), self.kernel().log_tail());
    }

    pub(crate) fn promote(&self, side: Side) {
        self.run_admin(side, "primary data");
    }

    pub(crate) fn demote(&self, side: Side) {
        self.run_admin(side, "secondary data");
    }

    /// Runs an admin command on `side` with `shimai` or `drbdadm`, and asserts success.
    pub(crate) fn run_admin(&self, side: Side, args: &str) {
        match side {
            Side::Shimai => _ = self.shimai.ok(&args.split(' ').collect::<Vec<_>>()),
            Side::Kernel => _ = self.kernel().sh(&format!("drbdadm {args}")),
        }
    }

    /// Writes and flushes `bytes` through the device of `side`.
    pub(crate) fn write(&self, side: Side, offset: u64, bytes: &[u8]) {
        match side {
            Side::Shimai => {
                let mut export = self.export();
                export.write(offset, bytes).and_then(|()| export.flush()).expect("it is Primary");
            }
            Side::Kernel => {
                self.kernel().put("/run/bytes", bytes);
                // Use a single request if the offset is aligned.
                let unit = if offset.is_multiple_of(bytes.len() as u64) { bytes.len() } else { 512 };
                let seek = offset / unit as u64;
                let args = format!("if=/run/bytes of={DEVICE} bs={unit} seek={seek} oflag=direct conv=notrunc,fsync");
                self.kernel().sh(&format!("dd {args}"));
            }
        }
    }

    /// Reads through the device of `side`.
    pub(crate) fn read(&self, side: Side, offset: u64, length: usize) -> Vec<u8> {
        match side {
            Side::Shimai => self.export().read(offset, length as u32).expect("it is Primary").to_vec(),
            Side::Kernel => {
                let blocks = length / 512;
                let skip = offset / 512;
                let args = format!("if={DEVICE} bs=512 skip={skip} count={blocks} iflag=direct");
                self.kernel().bytes_of(&format!("dd {args} 2> /dev/null"))
            }
        }
    }

    /// Waits until `side` has noticed that its peer is disconnected.
    pub(crate) fn wait_disconnected(&self, side: Side) {
        self.wait(&format!("{side} has noticed the loss"), |ours, theirs| {
            let state = if side == Side::Shimai { ours } else { &theirs.connection };
            ["WFConnection", "Unconnected", "StandAlone"].iter().any(|alone| state.starts_with(alone))
        });
    }

    /// Opens shimai's first volume over NBD.
    pub(crate) fn export(&self) -> Nbd {
        Nbd::open(&self.shimai.nbd_socket(), RESOURCE).expect("it is Primary")
    }

    /// Drops packets in both directions until `heal`.
    pub(crate) fn cut(&self) {
        for chain in ["INPUT", "OUTPUT"] {
            let end = if chain == "INPUT" { "-i" } else { "-o" };
            run(inside(&self.lab.namespace, "iptables").args(["-w", "-A", chain, end, INTERFACE, "-j", "DROP"]));
        }
    }

    /// Drops the replication packets that `side` sends, until `heal`. Client traffic still passes.
    pub(crate) fn drop_packets_from(&self, side: Side) {
        let chain = if side == Side::Shimai { "OUTPUT" } else { "INPUT" };
        let rule = format!("-w -A {chain} -p tcp -m multiport --ports {PORT} -j DROP");
        run(inside(&self.lab.namespace, "iptables").args(rule.split(' ')));
    }

    /// Sends a signal to shimaid or to QEMU.
    pub(crate) fn signal(&self, side: Side, which: Signal) {
        match side {
            Side::Shimai => self.shimai.signal(which),
            Side::Kernel => self.kernel().signal(which),
        }
    }

    pub(crate) fn heal(&self) {
        heal(&self.lab.namespace);
    }
}

impl Drop for Pair<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() && self.lab.machine.is_some() {
            eprintln!("{}", self.kernel().log_tail());
        }
    }
}

fn heal(namespace: &str) {
    for chain in ["INPUT", "OUTPUT"] {
        run(inside(namespace, "iptables").args(["-w", "-F", chain]));
    }
}

fn ip(arguments: &[&str]) {
    run(tool("ip").args(arguments));
}

/// Parses a `/proc/drbd` line like `0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----` and its
/// counters.
fn parse_state(text: &str) -> Option<KernelState> {
    let begin = text.find(" 0: cs:")?;
    let text = text[begin..].trim_end();
    let value = |key: &str| {
        let begin = text.find(key)? + key.len();
        Some(text[begin..].split_whitespace().next()?.to_owned())
    };
    Some(KernelState {
        connection: value("cs:")?,
        roles: value(" ro:").unwrap_or_default(),
        disks: value(" ds:").unwrap_or_default(),
        out_of_sync: value(" oos:").and_then(|text| text.parse().ok()).unwrap_or(0),
        text: text.to_owned(),
    })
}

/// Returns the default options: v08 metadata, which both implementations read.
pub(crate) fn options() -> Options {
    Options { formats: Format::BOTH_V08, ..Options::default() }
}

/// Returns `length` pseudo-random bytes from `seed`.
pub(crate) fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = crate::harness::load::Rng::new(seed);
    (0..length.div_ceil(8)).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).take(length).collect()
}
