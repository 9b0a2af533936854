//! An emulated machine that boots systemd and udev on Debian's kernel, from the files of a machine of a `Testbed`.

use super::super::image::Image;
use super::super::machine::{Hardware, Machine, Place, SYSTEM};
use crate::ecosystem::testbed::Testbed;
use crate::harness::disks::make_sparse;
use crate::harness::network::inside;
use crate::harness::tools::run;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// The longest wait for anything in an emulated machine, on a busy host.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1200);

/// With `-icount`, the clock of a busy machine advances by one nanosecond per instruction. Leases and timeouts inside
/// the machine therefore do not depend on the host's load. This processor model is cheaper to emulate than newer ones.
const HARDWARE: Hardware = Hardware {
    arguments: &["-accel", "tcg", "-icount", "shift=0", "-cpu", "Westmere", "-m", "2048"],
    command_timeout: TIMEOUT,
};

/// The size of `/dev/vda`.
const DISK_BYTES: u64 = 160 << 20;

pub(super) struct Guest {
    pub(super) machine: Machine,
    pub(super) dir: PathBuf,
}

/// What a guest boots from, and where it is connected.
pub(super) struct Template<'a> {
    testbed: &'a Testbed,
    side: usize,
    modules: &'static [&'static str],
    image: Image,
}

impl<'a> Template<'a> {
    /// Guests get the files of the testbed's machine `side`, and load these kernel modules.
    pub(super) fn new(testbed: &'a Testbed, side: usize, modules: &'static [&'static str]) -> Self {
        // Without this directory, a guest keeps its journal in memory and does not show the other machine's.
        testbed.sh(side, "rm -rf /var/log/journal");
        Self { testbed, side, modules, image: Image::with_modules(modules) }
    }

    /// Boots a guest with the address 10.77.0.`number`. A guest that has run before keeps its disks.
    pub(super) fn boot(&self, name: &'static str, number: usize) -> Guest {
        let dir = self.testbed.dir.path().join(format!("guest-{name}"));
        let namespace = self.testbed.network.hub.clone();
        let interface = format!("tap{number}");
        if fs::create_dir(&dir).is_ok() {
            let tap = format!("ip tuntap add {interface} mode tap && ip link set {interface} master switch up");
            run(inside(&namespace, "sh").args(["-c", &tap]));
            make_sparse(&dir.join("vda.img"), DISK_BYTES);
            make_sparse(&dir.join("vdb.img"), 256 << 20);
            std::os::unix::fs::symlink(self.testbed.path(self.side, "/"), dir.join(SYSTEM)).unwrap();
        }
        let attachment = Place { namespace, interface, address: format!("10.77.0.{number}/24") };
        let machine = Machine::power_on_with(HARDWARE, name, &self.image, &dir, attachment);
        machine.wait_until_ready();
        machine.sh(&format!("echo /bin/modprobe >/proc/sys/kernel/modprobe && modprobe -a {}", self.modules.join(" ")));
        machine.sh("system boot && cp -a /lib/modules /system/usr/lib/");
        let guest = Guest { machine, dir };
        guest.wait("systemctl is-active basic.target");
        guest
    }
}

impl Guest {
    /// Runs a command, which must succeed, and returns its output.
    pub(super) fn sh(&self, line: &str) -> String {
        println!("{}: {line}", self.machine.name);
        let run = |line: &str| self.machine.try_sh(&format!("system run <<'END'\n{{ {line}\n}} </dev/null\nEND"));
        let result = run(line);
        assert_eq!(result.exit, 0, "{}: {line}: {}\n{}", self.machine.name, result.out, run("journalctl -n 80").out);
        result.out.trim().into()
    }

    /// Repeats a command until it succeeds.
    pub(super) fn wait(&self, line: &str) -> String {
        self.sh(&retry_command(line))
    }

    pub(super) fn write_file(&self, path: &str, text: &str) {
        self.sh(&format!("install -D /dev/stdin {path} <<'FILE'\n{}\nFILE", text.trim_end()));
    }
}

/// A command that repeats `line` until it succeeds, for about five minutes of the guest's clock.
pub(super) fn retry_command(line: &str) -> String {
    format!(
        "n=0; until out=$({{ {line}; }} 2>&1); do [ $((n += 1)) -lt 100 ] || {{ echo \"$out\"; exit 1; }}; sleep 3; done; echo \"$out\""
    )
}
