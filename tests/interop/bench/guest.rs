//! The benchmark's VM, and what a command costs in it. The commands are those of `tests/tools/kernel/bench`.

use crate::harness::disks::make_sparse;
use crate::harness::filesystem::Postgres;
use crate::harness::network::Network;
use crate::harness::tools::{assert_root, run, tool};
use crate::harness::wait::{LONG, until};
use crate::image::Image;
use crate::machine::{Hardware, Machine, PID_FILE, Place, SYSTEM};
use crate::pair::PREFIX;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size of each target until the database is created. It is small, because the emulator encrypts slowly.
pub(super) const DISK_MIB: u32 = 32;

/// With `-icount`, the emulator counts instructions, and a busy machine's clock advances by one nanosecond for each.
/// Timers and time slices therefore do not depend on the host's load. The processor model lacks `erms`, with which
/// Linux would copy memory with `rep movsb`, and each byte would count as an instruction.
const HARDWARE: Hardware = Hardware {
    arguments: &["-accel", "tcg", "-icount", "shift=0", "-cpu", "Westmere", "-m", "2560"],
    command_timeout: Duration::from_secs(1200),
};

/// What the whole VM spends on some work. Idle time is not included.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// Instructions of the VM, in its kernel and its programs.
    pub(super) instructions: f64,
    /// CPU time of the emulator.
    pub(super) microseconds: f64,
}

impl Cost {
    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            instructions: self.instructions - earlier.instructions,
            microseconds: self.microseconds - earlier.microseconds,
        }
    }

    pub(super) fn per(self, units: u32) -> Self {
        Self { instructions: self.instructions / f64::from(units), microseconds: self.microseconds / f64::from(units) }
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} instructions, {:.0} µs", self.instructions, self.microseconds)
    }
}

/// A VM in which all targets are ready.
pub(super) struct Guest {
    machine: Machine,
    /// Holds the VM's network interface, which the benchmark does not use.
    _network: Network,
    dir: tempfile::TempDir,
}

impl Guest {
    /// Boots the VM. With `has_database`, its first disk holds the archive that the command `database` needs.
    pub(super) fn boot(has_database: bool) -> Self {
        assert_root();
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir().expect("a temporary directory can be created");
        let disks = ["vda.img", "vdb.img"].map(|name| dir.path().join(name));
        disks.iter().for_each(|disk| make_sparse(disk, 1 << 20));
        if has_database {
            archive_database(dir.path(), &disks[0]);
            std::os::unix::fs::symlink("/", dir.path().join(SYSTEM)).expect("the directory is writable");
        }
        let network = Network::new();
        let image = Image::with_ublk(&[]).with_shimai(&measured_program());
        let place = Place {
            namespace: network.namespaces[0].clone(),
            interface: "tap0".into(),
            address: "10.77.0.3/24".into(),
        };
        let machine = Machine::power_on_with(HARDWARE, "bench", &image, dir.path(), place);
        machine.wait_until_ready();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/kernel/bench");
        machine.put("/sbin/bench", &fs::read(script).expect("the script is in the repository"));
        eprint!("Linux {}", machine.sh("uname -r"));
        let guest = Self { machine, _network: network, dir };
        guest.run(&format!("setup {DISK_MIB}"));
        guest
    }

    /// Runs the VM's script, which must succeed, and returns the cost.
    pub(super) fn run(&self, arguments: &str) -> Cost {
        let before = self.cost_since_boot();
        self.machine.sh(&format!("bench {arguments}"));
        self.cost_since_boot().since(before)
    }

    fn cost_since_boot(&self) -> Cost {
        // The reply has the instruction count also when nothing is being recorded or replayed.
        let reply = self.machine.monitor(r#"{"execute": "query-replay"}"#);
        let count = serde_json::from_str::<Value>(&reply).ok().and_then(|it| it["return"]["icount"].as_f64());
        let instructions = count.unwrap_or_else(|| panic!("the emulator gave no instruction count: {reply}"));
        let process = fs::read_to_string(self.dir.path().join(PID_FILE)).expect("the emulator runs");
        let stat = fs::read_to_string(format!("/proc/{}/stat", process.trim())).expect("the emulator runs");
        // These are utime and stime of proc(5), in hundredths of a second.
        let times = stat.rsplit_once(") ").expect("the name is in brackets").1.split(' ').skip(11).take(2);
        let microseconds = times.map(|it| it.parse::<f64>().expect("it is a number") * 1e4).sum();
        Cost { instructions, microseconds }
    }
}

fn measured_program() -> PathBuf {
    let directory = std::env::var_os("SHIMAI_BENCH_PROGRAMS");
    Path::new(&directory.expect("SHIMAI_BENCH_PROGRAMS is set, as by `cargo xtask bench kernel-bench`")).join("shimai")
}

/// Writes a tar archive of a PostgreSQL cluster with pgbench's tables. Creating them in the VM would take minutes.
fn archive_database(dir: &Path, archive: &Path) {
    let parent = dir.join("database");
    fs::create_dir(&parent).expect("the directory is writable");
    Postgres::create(&parent);
    let server = Postgres::start(&parent, &dir.join("postgres.log"));
    run(&mut server.client("pgbench", &["--initialize", "--quiet"]));
    // After a clean shutdown, the servers in the VM need no recovery.
    let pid_file = Path::new(&server.query("SHOW data_directory")).join("postmaster.pid");
    let text = fs::read_to_string(&pid_file).expect("the server runs");
    let process = text.lines().next().and_then(|line| line.parse().ok()).expect("the first line is the process id");
    kill(Pid::from_raw(process), Signal::SIGINT).expect("the server runs");
    until("PostgreSQL shuts down", LONG, || if pid_file.exists() { Err("its PID file exists") } else { Ok(()) });
    run(tool("tar").args(["--create", "--numeric-owner", "--file"]).arg(archive).arg("-C").arg(&parent).arg("."));
}
