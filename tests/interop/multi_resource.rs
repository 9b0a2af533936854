//! Runs many resources in parallel on two nodes, so that many cases take the time of one. Each node is kernel DRBD or
//! shimai. Only this file knows which, so a scenario is the same for every pair.
//!
//! The kernel uses RAM disks and shimai uses files, of [`DISK_BYTES`] each. Resource `rN` has minor N. Each node writes
//! its own pattern, so a block shows which node wrote it.

use crate::harness::Node;
use crate::harness::configuration::{Format, MetaDisk, PORT};
use crate::harness::disks::{make_sparse, read_at};
use crate::harness::drbdmeta::MetadataLocation;
use crate::harness::nbd::Nbd;
use crate::machine::Machine;
use crate::pair::bytes;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const BLOCK: u64 = 4096;
/// The disk size: enough for v08 metadata and both nodes' blocks.
const DISK_BYTES: u64 = 4 << 20;
/// The size of the metadata: superblock, activity log and bitmap.
const METADATA_BYTES: u64 = (4 + 32 + 4) << 10;
/// The size of the disk's tail, which contains the metadata.
const END_BYTES: u64 = 64 << 10;
/// The initial generation identifiers of all disks: one common generation, UpToDate, no history.
const GENERATIONS: &str = "420508044B9CD2F4:0:0:0:1:1";
/// The number of blocks that are checked at each offset.
pub(crate) const CHECKED_BLOCKS: u64 = 2;

/// One node of the pair: a kernel VM or a shimai daemon.
pub(crate) struct Member<'a> {
    pub(crate) name: &'static str,
    address: &'static str,
    kind: Kind<'a>,
    count: usize,
}

enum Kind<'a> {
    Kernel(&'a Machine),
    Shimai(Box<Node>),
}

/// A resource as `/proc/drbd` or `shimai proc` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) connection: String,
    /// The local and the peer's role.
    pub(crate) roles: String,
    /// The local and the peer's disk state.
    pub(crate) disks: String,
    /// The amount of data that is out of sync, in KiB.
    pub(crate) out_of_sync: u64,
}

impl State {
    pub(crate) fn is_in_sync(&self) -> bool {
        self.connection == "Connected" && self.disks == "UpToDate/UpToDate" && self.out_of_sync == 0
    }
}

impl<'a> Member<'a> {
    pub(crate) fn kernel(machine: &'a Machine, address: &'static str) -> Self {
        Self { name: machine.name, address, kind: Kind::Kernel(machine), count: 0 }
    }

    /// Returns a shimai node whose daemon will run in `namespace`.
    pub(crate) fn shimai(name: &'static str, address: &'static str, namespace: &str, dir: &Path) -> Self {
        let node = Node::new(name, namespace.to_owned(), dir.join(name), (Vec::new(), Vec::new()));
        Self { name, address, kind: Kind::Shimai(Box::new(node)), count: 0 }
    }

    pub(crate) fn is_kernel(&self) -> bool {
        matches!(self.kind, Kind::Kernel(_))
    }

    fn disk(&self, number: usize) -> PathBuf {
        match &self.kind {
            Kind::Kernel(_) => PathBuf::from(format!("/dev/ram{number}")),
            Kind::Shimai(node) => node.dir.join(format!("disk{number}.img")),
        }
    }

    /// Installs the configuration `text` and the template `disk` for `count` resources.
    fn prepare(&mut self, text: &str, count: usize, disk: &[u8]) {
        self.count = count;
        match &mut self.kind {
            Kind::Kernel(machine) => {
                // A resource left by the previous scenario would hold the first minor and connect to the first port.
                machine.take_resource_down();
                machine.put("/etc/drbd.conf", text.as_bytes());
                machine.put("/run/blocks", &blocks_of(self.name));
                machine.put("/run/end", &disk[(DISK_BYTES - END_BYTES) as usize..]);
            }
            Kind::Shimai(node) => {
                for number in 0..count {
                    fs::write(node.dir.join(format!("disk{number}.img")), disk).expect("the directory is writable");
                }
                fs::write(node.config(), text).expect("the directory is writable");
                // Start it from this thread: the daemon would exit with a short-lived one.
                node.start();
            }
        }
    }

    fn up(&self) {
        match &self.kind {
            Kind::Kernel(machine) => {
                let kib = DISK_BYTES / 1024;
                let seek = DISK_BYTES / END_BYTES - 1;
                let copy = format!("dd if=/run/end of=/dev/ram$n bs={END_BYTES} seek={seek} 2> /dev/null || exit 1");
                machine.sh(&format!(
                    "rm -f /run/helper.*; rmmod brd 2> /dev/null; modprobe brd rd_nr={} rd_size={kib} || exit 1
                     for n in $(seq 0 {}); do {copy}; done; drbdadm up all",
                    self.count,
                    self.count - 1
                ));
            }
            Kind::Shimai(node) => _ = node.ok(&["up", "all"]),
        }
    }

    /// Runs an admin command that both implementations know on the resources in `numbers`, and asserts success.
    pub(crate) fn run_admin(&self, args: &str, numbers: &[usize]) {
        let targets = numbers.iter().map(|number| format!("r{number}"));
        match &self.kind {
            Kind::Kernel(_) if numbers.is_empty() => {}
            Kind::Kernel(machine) => {
                let targets: Vec<String> = targets.collect();
                machine.sh(&format!("drbdadm {args} {}", targets.join(" ")));
            }
            Kind::Shimai(node) => {
                for target in targets {
                    let arguments: Vec<&str> = args.split(' ').chain([target.as_str()]).collect();
                    node.ok(&arguments);
                }
            }
        }
    }

    /// Writes the node's own pattern at `offset`. `writes` lists (resource, number of blocks).
    pub(crate) fn write(&self, offset: u64, writes: &[(usize, u64)]) {
        match &self.kind {
            Kind::Kernel(machine) => {
                let mut script = String::new();
                for (number, blocks) in writes.iter().filter(|(_, blocks)| *blocks > 0) {
                    let args = format!("bs={BLOCK} count={blocks} seek={} oflag=direct", offset / BLOCK);
                    writeln!(script, "dd if=/run/blocks of=/dev/drbd{number} {args} 2> /dev/null || exit 1")
                        .expect("writing to a String cannot fail");
                }
                machine.sh(&script);
            }
            Kind::Shimai(node) => {
                let contents = blocks_of(self.name);
                for (number, blocks) in writes.iter().filter(|(_, blocks)| *blocks > 0) {
                    let socket = node.run_dir().join(format!("r{number}.nbd"));
                    let written = Nbd::open(&socket, &format!("r{number}"))
                        .and_then(|mut export| export.write(offset, &contents[..(blocks * BLOCK) as usize]));
                    written.unwrap_or_else(|error| panic!("{}: r{number}: {error}", self.name));
                }
            }
        }
    }

    /// Returns the blocks at `offset` on the backing disk of each resource.
    pub(crate) fn stored(&self, offset: u64) -> Vec<Vec<u8>> {
        let length = (CHECKED_BLOCKS * BLOCK) as usize;
        match &self.kind {
            Kind::Kernel(machine) => {
                let args = format!("bs={BLOCK} count={CHECKED_BLOCKS} skip={} iflag=direct", offset / BLOCK);
                let last = self.count - 1;
                let script =
                    format!("for n in $(seq 0 {last}); do dd if=/dev/ram$n {args} 2> /dev/null || exit 1; done");
                let all = machine.bytes_of(&script);
                assert_eq!(all.len(), self.count * length);
                all.chunks(length).map(<[u8]>::to_vec).collect()
            }
            Kind::Shimai(_) => (0..self.count).map(|number| read_at(&self.disk(number), offset, length)).collect(),
        }
    }

    /// Returns the state of each resource, by number.
    pub(crate) fn states(&self) -> Vec<State> {
        let text = match &self.kind {
            Kind::Kernel(machine) => machine.sh("cat /proc/drbd"),
            Kind::Shimai(node) => node.ok(&["proc"]),
        };
        let states = states_in(&text);
        assert_eq!(states.len(), self.count, "{}: {text}", self.name);
        states
    }

    /// Returns the log of the kernel's handler calls. It is empty for shimai.
    pub(crate) fn handlers_called(&self) -> String {
        match &self.kind {
            Kind::Kernel(machine) => machine.try_sh("cat /run/helper.log 2> /dev/null").out,
            Kind::Shimai(_) => String::new(),
        }
    }
}

/// Brings all resources up on both nodes, on new identical disks. `sections` returns a node's extra configuration for
/// each resource.
pub(crate) fn bring_up_all(members: &mut [Member; 2], dir: &Path, sections: impl Fn(usize) -> Vec<String>) {
    let file = dir.join("template.img");
    make_sparse(&file, DISK_BYTES);
    let location = MetadataLocation { format: Format::V08, meta_disk: MetaDisk::Internal, file };
    location.drbdmeta(&["create-md"]);
    // Record the size. A disk of unknown size would count as grown, with all blocks out of sync.
    let blocks = (DISK_BYTES - METADATA_BYTES) / BLOCK;
    let dump = location.drbdmeta(&["dump-md"]).replace("la-size-sect 0;", &format!("la-size-sect {};", blocks * 8));
    let bitmap = format!("bm {{\n    {} times 0x0000000000000000;\n", blocks.div_ceil(64));
    let text = dir.join("template.txt");
    fs::write(&text, dump.replace("bm {\n", &bitmap)).expect("the directory is writable");
    location.drbdmeta(&["restore-md", &text.to_string_lossy()]);
    location.set_generations(GENERATIONS);
    let disk = fs::read(&location.file).expect("the directory is writable");

    let [first, second] = members;
    let texts = [configuration([first, second], &sections(0)), configuration([first, second], &sections(1))];
    let count = sections(0).len();
    for (member, text) in members.iter_mut().zip(&texts) {
        member.prepare(text, count, &disk);
    }
    both(members, |_, member| member.up());
}

/// Runs `work` on both nodes in parallel.
pub(crate) fn both<T: Send>(members: &mut [Member; 2], work: impl Fn(usize, &mut Member) -> T + Sync) -> [T; 2] {
    let [first, second] = members;
    std::thread::scope(|scope| {
        let first = scope.spawn(|| work(0, first));
        let second = work(1, second);
        [first.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), second]
    })
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        if let Kind::Kernel(machine) = &self.kind {
            if std::thread::panicking() {
                eprintln!("{}", machine.log_tail());
            }
            // The next scenario brings its own configuration.
            machine.try_sh("drbdadm down all; rmmod brd");
        }
    }
}

/// Returns the data pattern that only node `name` writes.
pub(crate) fn blocks_of(name: &str) -> Vec<u8> {
    bytes(name.bytes().map(u64::from).sum(), (CHECKED_BLOCKS * BLOCK) as usize)
}

fn configuration(members: [&Member; 2], sections: &[String]) -> String {
    // Use the shortest timeouts, so that a lost peer is detected quickly. Only drbdadm waits longer: dozens of
    // handshakes can delay its command in an emulated machine.
    let mut text = String::from(
        "global {\n    usage-count no;\n    cmd-timeout-short 60;\n}\n\
         common {\n    net {\n        protocol C;\n        timeout 15;\n        \
         ping-int 1;\n        connect-int 1;\n        ping-timeout 10;\n        ko-count 40;\n    }\n    disk {\n        \
         c-plan-ahead 0;\n        resync-rate 400M;\n    }\n}\n",
    );
    for (number, section) in sections.iter().enumerate() {
        writeln!(text, "resource r{number} {{\n{section}").expect("writing to a String cannot fail");
        for member in members {
            writeln!(
                text,
                "    on {} {{\n        device /dev/drbd{number} minor {number};\n        disk {};\n        \
                 address {}:{};\n        meta-disk internal;\n    }}",
                member.name,
                member.disk(number).display(),
                member.address,
                usize::from(PORT) + number,
            )
            .expect("writing to a String cannot fail");
        }
        text.push_str("}\n");
    }
    text
}

/// Parses `/proc/drbd` text: lines like ` 3: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----`, each
/// followed by counters.
fn states_in(text: &str) -> Vec<State> {
    let mut states: Vec<State> = Vec::new();
    for field in text.split_whitespace() {
        let Some((key, value)) = field.split_once(':') else { continue };
        if key == "cs" {
            states.push(State { connection: value.into(), ..State::default() });
        }
        let Some(state) = states.last_mut() else { continue };
        match key {
            "ro" => state.roles = value.into(),
            "ds" => state.disks = value.into(),
            "oos" => state.out_of_sync = value.parse().unwrap_or(0),
            _ => {}
        }
    }
    states
}
