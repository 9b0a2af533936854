//! A simulated BMC: OpenIPMI's `ipmi_sim` on loopback, whose power switch starts and kills a process.

use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::support::{find, is_alive, wait_until};

/// The BMC's user name.
pub(crate) const USER: &str = "operator";
/// The BMC's password.
pub(crate) const PASSWORD: &str = "correct-horse";

/// The BMC's chassis control script, for `get power` and `set power 0` or `1`. It adds a line to `starts` at each
/// power-on.
const CHASSIS: &str = r#"#!/bin/sh
cd "$1" || exit 1
is_on() { [ -s node ] && grep -q '^State:.[^ZX]' "/proc/$(cat node)/status" 2>/dev/null; }
case "$2 $3 $4" in
"get power ") if is_on; then echo power:1; else echo power:0; fi ;;
"set power 1") is_on || { setsid sleep 3600 >/dev/null 2>&1 </dev/null & echo $! >node; echo x >>starts; } ;;
"set power 0") is_on && kill -KILL "$(cat node)" ;;
esac
exit 0
"#;

const COMMANDS: &str = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";

/// A running simulated BMC. Its node starts powered on.
pub(crate) struct Bmc {
    dir: TempDir,
    port: u16,
    simulator: Child,
}

impl Bmc {
    pub(crate) fn start() -> Self {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("chassis"), CHASSIS).unwrap();
        std::fs::set_permissions(path("chassis"), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::create_dir(path("state")).unwrap();
        std::fs::write(path("commands"), COMMANDS).unwrap();
        std::fs::write(path("password"), format!("{PASSWORD}\n")).unwrap();
        std::fs::set_permissions(path("password"), std::fs::Permissions::from_mode(0o600)).unwrap();
        let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let configuration = format!(
            "name \"n2\"\nset_working_mc 0x20\nstartlan 1\n  addr 127.0.0.1 {port}\n  priv_limit admin\n  \
             allowed_auths_admin none md2 md5 straight\n  guid a123456789abcdefa123456789abcdef\nendlan\n\
             chassis_control \"{} {}\"\nstartnow false\nuser 2 true \"{USER}\" \"{PASSWORD}\" admin 10 none md2 md5 straight\n",
            path("chassis").display(),
            dir.path().display()
        );
        std::fs::write(path("lan.conf"), configuration).unwrap();
        let mut simulator = Command::new(find("ipmi_sim", "openipmi"));
        simulator
            .arg("-c")
            .arg(path("lan.conf"))
            .arg("-f")
            .arg(path("commands"))
            .arg("-s")
            .arg(path("state"))
            .arg("-n");
        let simulator = simulator.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let bmc = Self { dir, port, simulator };
        wait_until("the BMC switches its node on", || bmc.ipmitool("on"));
        wait_until("the node runs", || bmc.node().is_some_and(is_alive));
        bmc
    }

    /// Runs `ipmitool chassis power ACTION` and returns whether it succeeded.
    fn ipmitool(&self, action: &str) -> bool {
        let mut ipmitool = Command::new(find("ipmitool", "ipmitool"));
        ipmitool.args([
            "-I",
            "lanplus",
            "-C",
            "3",
            "-H",
            "127.0.0.1",
            "-U",
            USER,
            "-P",
            PASSWORD,
            "-N",
            "1",
            "-R",
            "1",
        ]);
        let output = ipmitool.args(["-p", &self.port.to_string(), "chassis", "power", action]).output().unwrap();
        output.status.success()
    }

    pub(crate) fn port(&self) -> String {
        self.port.to_string()
    }

    /// The file with the password.
    pub(crate) fn secret(&self) -> PathBuf {
        self.dir.path().join("password")
    }

    /// Returns the PID of the process that represents the node.
    pub(crate) fn node(&self) -> Option<u32> {
        std::fs::read_to_string(self.dir.path().join("node")).ok()?.trim().parse().ok()
    }

    /// How often the node was started.
    pub(crate) fn starts(&self) -> usize {
        lines(&self.dir.path().join("starts"))
    }
}

fn lines(path: &Path) -> usize {
    std::fs::read_to_string(path).unwrap_or_default().lines().count()
}

impl Drop for Bmc {
    fn drop(&mut self) {
        let _ = self.simulator.kill();
        let _ = self.simulator.wait();
        if let Some(node) = self.node().filter(|node| is_alive(*node)) {
            let _ = kill(Pid::from_raw(node.cast_signed()), Signal::SIGKILL);
        }
    }
}
