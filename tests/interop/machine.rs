//! A QEMU VM with kernel DRBD: booting it, running commands, and cutting its power.

use super::image::Image;
use crate::harness::network::inside;
use crate::harness::wait::{LONG, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// The boot timeout. Under emulation, booting takes half a minute on an idle host.
const BOOT_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for one command. Longer work runs in the background.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// The file name of QEMU's monitor socket.
const MONITOR: &str = "monitor.sock";
/// The file name of QEMU's PID file.
pub(crate) const PID_FILE: &str = "qemu.pid";
/// The file name of an extra disk, attached if it exists in the VM's directory.
pub(crate) const VOLATILE_DISK: &str = "vdd.img";
/// The name of an optional symlink in the VM's directory. The VM gets read-only access to its target.
pub(crate) const SYSTEM: &str = "system";

/// The emulated hardware of a machine.
#[derive(Clone, Copy)]
pub(crate) struct Hardware {
    /// The emulator's arguments for the processors and the memory.
    pub(crate) arguments: &'static [&'static str],
    /// The longest that one command may take on it.
    pub(crate) command_timeout: Duration,
}

const TWO_PROCESSORS: Hardware = Hardware {
    arguments: &["-accel", "tcg,thread=multi", "-cpu", "max", "-smp", "2", "-m", "640"],
    command_timeout: COMMAND_TIMEOUT,
};

/// The network attachment of a VM.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// The host network namespace of the VM's tap interface.
    pub(crate) namespace: String,
    /// The name of the tap interface.
    pub(crate) interface: String,
    /// The VM's address, with prefix length.
    pub(crate) address: String,
}

impl Place {
    /// Returns the address without the prefix length.
    pub(crate) fn host(&self) -> &str {
        self.address.split('/').next().unwrap_or_default()
    }
}

/// A running VM.
pub(crate) struct Machine {
    pub(crate) name: &'static str,
    dir: PathBuf,
    place: Place,
    /// A shell that kills QEMU when its input closes, so that the VM cannot outlive the test.
    supervisor: Child,
    control: Mutex<BufReader<UnixStream>>,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) exit: i32,
    pub(crate) out: String,
}

impl Machine {
    /// Boots a VM and waits until it is ready. Its files are in `dir`, which may already hold its disks.
    pub(crate) fn boot(name: &'static str, image: &Image, dir: &Path, attachment: Place) -> Self {
        let machine = Self::power_on(name, image, dir, attachment);
        machine.wait_until_ready();
        machine
    }

    /// Starts booting a VM. Call `wait_until_ready` before using it.
    pub(crate) fn power_on(name: &'static str, image: &Image, dir: &Path, attachment: Place) -> Self {
        Self::power_on_with(TWO_PROCESSORS, name, image, dir, attachment)
    }

    /// Like `power_on`, with other hardware.
    pub(crate) fn power_on_with(
        hardware: Hardware,
        name: &'static str,
        image: &Image,
        dir: &Path,
        attachment: Place,
    ) -> Self {
        let socket = dir.join("agent.sock");
        let console = dir.join("console");
        // Remove the files of the previous boot.
        let _ = (fs::remove_file(&socket), fs::remove_file(&console), fs::remove_file(dir.join(MONITOR)));
        let mut command = inside(&attachment.namespace, "sh");
        command.args(["-c", r#""$@" < /dev/null & read -r end; kill -9 $!; wait"#, "sh"]);
        command.arg(image.architecture.emulator());
        command.args(hardware.arguments).args(["-display", "none", "-no-reboot"]);
        command.arg("-kernel").arg(&image.kernel).arg("-initrd").arg(&image.initrd);
        // QEMU caches translated code by address. With address randomization it would retranslate every program, and
        // spend minutes invalidating the cache when memory is reused.
        let options =
            format!("console={} panic=-1 loglevel=5 mitigations=off norandmaps", image.architecture.console());
        let args = format!("{options} {} name={name} address={}", image.options, attachment.address);
        command.args(["-append", &args]);
        command.args(["-serial", &format!("file:{}", console.display())]);
        command.args(["-chardev", &format!("socket,id=agent,path={},server=on,wait=off", socket.display())]);
        command.args(["-device", "virtio-serial-pci", "-device", "virtserialport,chardev=agent,name=agent"]);
        command.args(["-netdev", &format!("tap,id=net,ifname={},script=no,downscript=no", attachment.interface)]);
        // Derive the MAC address from the last IP octet, so that it differs from the other VM's.
        let last: u8 =
            attachment.host().rsplit('.').next().and_then(|byte| byte.parse().ok()).expect("it is an IPv4 address");
        command.args(["-device", &format!("virtio-net-pci,netdev=net,mac=52:54:00:4d:00:{last:02x}")]);
        command.args(["-qmp", &format!("unix:{},server=on,wait=off", dir.join(MONITOR).display())]);
        for disk in disks(dir) {
            let drive = format!("file={},format=raw,if=virtio,cache=writeback,discard=unmap", disk.display());
            command.args(["-drive", &drive]);
        }
        // /dev/vdc holds the archive of shimai, for tests that need it.
        let shimai_drive = format!("file={},format=raw,if=virtio,readonly=on", image.shimai_archive.display());
        command.args(["-drive", &shimai_drive]);
        // /dev/vdd reports its errors to the VM, including ENOSPC. It bypasses the page cache, where one failed flush
        // would fail all later ones.
        let volatile = dir.join(VOLATILE_DISK);
        if volatile.exists() {
            let how = "format=raw,if=virtio,cache=none,discard=unmap,werror=report";
            command.args(["-drive", &format!("file={},{how}", volatile.display())]);
        }
        if let Ok(tree) = fs::read_link(dir.join(SYSTEM)) {
            let how = "mount_tag=system,security_model=none,readonly=on,multidevs=remap";
            command.args(["-virtfs", &format!("local,path={},{how}", tree.display())]);
        }
        command.arg("-pidfile").arg(dir.join(PID_FILE)).stdin(Stdio::piped());
        let supervisor = spawn_logged(&mut command, &dir.join("qemu.log"));
        let control = connect_to(&socket, dir);
        control.set_read_timeout(Some(hardware.command_timeout)).expect("a limit can be set");
        Self { name, dir: dir.to_owned(), place: attachment, supervisor, control: Mutex::new(BufReader::new(control)) }
    }

    pub(crate) fn wait_until_ready(&self) {
        until(&format!("{} boots", self.name), BOOT_TIMEOUT, || {
            let console = fs::read_to_string(self.dir.join("console")).unwrap_or_default();
            if console.contains("init: ready") {
                Ok(())
            } else {
                Err(console.lines().last().unwrap_or_default().to_owned())
            }
        });
        assert_eq!(self.sh("hostname").trim(), self.name);
    }

    /// Returns the backing file of a disk. Disk 0 is `/dev/vda` in the VM.
    pub(crate) fn disk(&self, number: usize) -> PathBuf {
        disks(&self.dir)[number].clone()
    }

    /// Sends a signal to the emulator.
    pub(crate) fn signal(&self, which: Signal) {
        let process = fs::read_to_string(self.dir.join(PID_FILE)).expect("the emulator runs");
        kill(Pid::from_raw(process.trim().parse().expect("a number")), which).expect("the emulator runs");
    }

    /// Resizes a disk while the VM runs.
    pub(crate) fn set_disk_size(&self, number: usize, bytes: u64) {
        if fs::metadata(self.disk(number)).expect("the file exists").len() == bytes {
            return;
        }
        self.monitor(&format!(
            r#"{{"execute": "block_resize", "arguments": {{"device": "virtio{number}", "size": {bytes}}}}}"#
        ));
        let device = ["/dev/vda", "/dev/vdb"][number];
        until("the kernel sees the new size", Duration::from_secs(30), || {
            let found = self.sh(&format!("blockdev --getsize64 {device}"));
            if found.trim() == bytes.to_string() { Ok(()) } else { Err(found) }
        });
    }

    /// Sends a QMP command to the emulator, asserts success, and returns the reply.
    pub(crate) fn monitor(&self, command: &str) -> String {
        let stream = UnixStream::connect(self.dir.join(MONITOR)).expect("the emulator runs");
        stream.set_read_timeout(Some(COMMAND_TIMEOUT)).expect("a limit can be set");
        let mut monitor = BufReader::new(stream);
        let mut result = String::new();
        for command in [r#"{"execute": "qmp_capabilities"}"#, command] {
            monitor.get_mut().write_all(format!("{command}\n").as_bytes()).expect("it listens");
            result.clear();
            while !result.starts_with(r#"{"return""#) {
                result.clear();
                let read = monitor.read_line(&mut result).expect("it answers");
                assert!(read > 0 && !result.contains(r#""error""#), "{command}: {result}");
            }
        }
        result
    }

    /// Runs a shell command in the VM without checking its exit code.
    pub(crate) fn try_sh(&self, command: &str) -> CommandResult {
        let (exit, printed) = self.request(&format!("run {}\n", command.len()), command.as_bytes());
        CommandResult { exit, out: String::from_utf8_lossy(&printed).into_owned() }
    }

    /// Runs a shell command in the VM, asserts success, and returns its output as bytes.
    pub(crate) fn bytes_of(&self, command: &str) -> Vec<u8> {
        let (exit, printed) = self.request(&format!("run {}\n", command.len()), command.as_bytes());
        assert_eq!(exit, 0, "{}: {command}: {}\n{}", self.name, String::from_utf8_lossy(&printed), self.log_tail());
        printed
    }

    /// Runs a shell command in the VM, asserts success, and returns its output.
    pub(crate) fn sh(&self, command: &str) -> String {
        let result = self.try_sh(command);
        assert_eq!(result.exit, 0, "{}: {command}: {}\n{}", self.name, result.out, self.log_tail());
        result.out
    }

    /// Takes down any resource left by a scenario. It retries, because that fails while the device is open, and a
    /// killed program's files can stay open briefly after it leaves the process list.
    pub(crate) fn take_resource_down(&self) {
        until(&format!("{} has no resource", self.name), LONG, || {
            let result = self.try_sh("umount /mnt; drbdsetup down data");
            if result.exit == 0 { Ok(()) } else { Err(result.out) }
        });
    }

    /// Writes an executable file in the VM.
    pub(crate) fn put(&self, path: &str, bytes: &[u8]) {
        let (exit, _) = self.request(&format!("put {} {path}\n", bytes.len()), bytes);
        assert_eq!(exit, 0, "{}: {path} cannot be written", self.name);
    }

    fn request(&self, line: &str, bytes: &[u8]) -> (i32, Vec<u8>) {
        self.try_request(line, bytes)
            .unwrap_or_else(|error| panic!("{} does not answer: {error}\n{}", self.name, self.console_tail()))
    }

    fn try_request(&self, line: &str, bytes: &[u8]) -> std::io::Result<(i32, Vec<u8>)> {
        // Ignore poisoning, so that a panicking test can still fetch the log.
        let mut control = self.control.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        control.get_mut().write_all(line.as_bytes())?;
        control.get_mut().write_all(bytes)?;
        let mut result = String::new();
        control.read_line(&mut result)?;
        let wrong = || std::io::Error::other(format!("it said {result:?}"));
        let mut args = result.strip_prefix("done ").ok_or_else(wrong)?.split_whitespace();
        let exit = args.next().and_then(|word| word.parse().ok()).ok_or_else(wrong)?;
        let length = args.next().and_then(|word| word.parse().ok()).ok_or_else(wrong)?;
        let mut printed = vec![0; length];
        control.read_exact(&mut printed)?;
        Ok((exit, printed))
    }

    /// Powers the VM off, losing its memory. Returns its directory and network attachment for the next boot.
    pub(crate) fn power_off(self) -> (PathBuf, Place) {
        (self.dir.clone(), self.place.clone())
    }

    /// The last lines of the kernel's log.
    pub(crate) fn log_tail(&self) -> String {
        let Ok((_, log)) = self.try_request("run 18\n", b"dmesg | tail -n 40") else {
            return self.console_tail();
        };
        format!("--- the end of {}'s kernel log\n{}---", self.name, String::from_utf8_lossy(&log))
    }

    fn console_tail(&self) -> String {
        let text = fs::read_to_string(self.dir.join("console")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        format!("--- the end of {}'s console\n{}\n---", self.name, lines[lines.len().saturating_sub(80)..].join("\n"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        // The shell exits now, unless it already has.
        let _ = self.supervisor.wait();
    }
}

fn disks(dir: &Path) -> [PathBuf; 2] {
    ["vda.img", "vdb.img"].map(|name| dir.join(name))
}

fn spawn_logged(command: &mut std::process::Command, log: &Path) -> Child {
    let file = fs::File::create(log).expect("the directory is writable");
    let errors = file.try_clone().expect("a descriptor can be copied");
    command.stdout(file).stderr(errors).spawn().unwrap_or_else(|error| panic!("{command:?} cannot be started: {error}"))
}

fn connect_to(socket: &Path, dir: &Path) -> UnixStream {
    until("the emulator runs", Duration::from_secs(60), || {
        UnixStream::connect(socket).map_err(|_| fs::read_to_string(dir.join("qemu.log")).unwrap_or_default())
    })
}
