//! Test machines for running shell commands. Each has its own files, devices and processes, and can be powered off.

use crate::harness::network::inside;
use crate::harness::node::{SHIMAI, SHIMAID};
use crate::harness::tools::{find, kill, output, tool};
use crate::harness::wait::{SHORT, until};
use shimai::io::cgroup::Cgroup;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};

/// A running test machine, made of namespaces. Dropping it simulates a power loss.
pub(crate) struct Machine {
    pub(crate) name: &'static str,
    /// The machine's first process. Its standard input acts as the power switch.
    first_process: Child,
    process: String,
    dir: PathBuf,
}

impl Machine {
    /// Boots the machine. `dir` must already contain `drbd.conf` and the disk.
    pub(crate) fn boot(name: &'static str, namespace: &str, dir: PathBuf) -> Self {
        fs::create_dir_all(dir.join("bin")).expect("the directory is writable");
        for (program, path) in [("shimai", SHIMAI), ("shimaid", SHIMAID)] {
            symlink(path, dir.join("bin").join(program)).expect("the directory is writable");
        }
        let log = File::create(dir.join("machine.log")).expect("the directory is writable");
        let errors = log.try_clone().expect("a descriptor can be copied");
        let mut command = inside(namespace, "unshare");
        command.args(["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "sh"]);
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/machine")).arg(name).arg(&dir);
        command.stdin(Stdio::piped()).stdout(log).stderr(errors);
        let first_process = command.spawn().expect("unshare can be run");
        let mut machine = Self { name, first_process, process: String::new(), dir };
        machine.process = until(&format!("{name} is set up"), SHORT, || {
            let ended = machine.first_process.try_wait().expect("it is our child");
            assert!(ended.is_none(), "{name} ended:\n{}", machine.read("machine.log"));
            fs::read_to_string(machine.dir.join("process")).map_err(|_| "it is not")
        });
        until(&format!("{name}'s daemon answers"), SHORT, || {
            let result = machine.run("shimai status", &[]);
            if result.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&result.stderr).into_owned()) }
        });
        machine
    }

    /// Runs a shell command on the machine, with `input` on its standard input.
    pub(crate) fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut command = tool("nsenter");
        command.args(["--target", self.process.trim(), "--mount", "--uts", "--ipc", "--net", "--pid", "--"]);
        let path = format!("PATH={}:/usr/sbin:/usr/bin:/sbin:/bin", self.dir.join("bin").display());
        command.args(["env", "-i", "HOME=/", "LC_ALL=C.UTF-8", &path, "sh", "-c", line]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("nsenter can be run");
        // The command may exit without reading its input.
        let _ = child.stdin.take().expect("it was piped").write_all(input);
        child.wait_with_output().expect("it is our child")
    }

    /// Returns the last 40 lines of the daemon's log.
    pub(crate) fn log_tail(&self) -> String {
        let text = self.read("shimaid.log");
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap_or_default()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Loop devices outlive the namespaces, so detach them as a real power loss would.
        let losetup = find("losetup");
        let disks = loop_devices(&self.dir);
        // The last user of the mount namespace unmounts its file systems. That must not be nbdfuse, because the unmount
        // waits for its reply.
        let first = Path::new("/proc").join(self.process.trim());
        let view = File::open(first.join("ns/mnt"));
        kill(&mut self.first_process);
        // The init process of a PID namespace exits after all others.
        until(&format!("{}'s processes are gone", self.name), SHORT, || {
            if !self.process.is_empty() && first.exists() { Err("the processes still exist") } else { Ok(()) }
        });
        drop(view);
        Cgroup::clear_all_of(&self.dir.join("run"));
        for disk in disks {
            let _ = output(std::process::Command::new(&losetup).arg("--detach").arg(disk));
        }
    }
}

/// Returns the loop devices backed by files under `dir`.
fn loop_devices(dir: &Path) -> Vec<PathBuf> {
    let devices = fs::read_dir("/sys/block").expect("sysfs is there").flatten();
    let is_ours = |device: &fs::DirEntry| {
        fs::read_to_string(device.path().join("loop/backing_file")).is_ok_and(|file| Path::new(&file).starts_with(dir))
    };
    devices.filter(is_ours).map(|device| Path::new("/dev").join(device.file_name())).collect()
}
