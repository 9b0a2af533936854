//! Starts the servers to measure, each with its own fully allocated image. They are killed on drop.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tempfile::TempDir;

use crate::steps::{output, run};

pub(super) const IMAGE_BYTES: u64 = 512 << 20;
/// The timeout for a server to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const HOSTS: [&str; 2] = ["alpha", "bravo"];

/// The storage that holds the images, and how it is accessed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    /// On tmpfs, which isolates the server's own cost.
    Memory,
    /// On the file system of `target`, through the page cache.
    Cached,
    /// On the file system of `target`, with O_DIRECT.
    Direct,
}

impl Store {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Memory => "tmpfs",
            Self::Cached => "page cache",
            Self::Direct => "O_DIRECT",
        }
    }

    pub(super) fn temporary_directory(self) -> Result<TempDir> {
        let parent = if self == Self::Memory { "/dev/shm" } else { "target" };
        // Cargo may build elsewhere.
        fs::create_dir_all(parent)?;
        Ok(tempfile::tempdir_in(parent)?)
    }
}

/// The setup of the shimai daemons to measure.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    pub(super) store: Store,
    pub(super) has_peer: bool,
    /// Extra configuration sections for each resource.
    pub(super) options: &'a str,
    pub(super) arguments: &'a [&'a str],
    pub(super) arguments_of_first: &'a [&'a str],
    /// The size of each image. Images of any size other than [`IMAGE_BYTES`] are sparse.
    pub(super) bytes: u64,
    pub(super) resources: usize,
    pub(super) volumes: usize,
}

impl Setup<'_> {
    pub(super) fn standalone(store: Store) -> Self {
        Self {
            store,
            has_peer: false,
            options: "",
            arguments: &[],
            arguments_of_first: &[],
            bytes: IMAGE_BYTES,
            resources: 1,
            volumes: 1,
        }
    }

    pub(super) fn pair(store: Store) -> Self {
        Self { has_peer: true, ..Self::standalone(store) }
    }
}

/// A running server: one process, or a Primary and its peer.
pub(super) struct Server {
    pub(super) processes: Vec<Child>,
    pub(super) uri: String,
    directory: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may already have exited.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Server {
    pub(super) fn nbdkit(store: Store) -> Result<Self> {
        Self::third_party(store, Command::new("nbdkit").args(["--foreground", "file", "--unix"]))
    }

    pub(super) fn qemu(store: Store) -> Result<Self> {
        let cache = if store == Store::Direct { "--cache=none" } else { "--cache=writeback" };
        let arguments = ["--persistent", "--shared=8", "--format=raw", "--aio=io_uring", cache, "--socket"];
        Self::third_party(store, Command::new("qemu-nbd").args(arguments))
    }

    /// Starts a third-party server, appending the socket and the image to `command`.
    fn third_party(store: Store, command: &mut Command) -> Result<Self> {
        let mut server = Self::at(store, "nbd")?;
        let socket = server.path("nbd");
        let image = server.path("image");
        make_image(&image, IMAGE_BYTES)?;
        if store == Store::Direct {
            evict(&image)?;
        }
        server.start(command.arg(&socket).arg(image), &socket)?;
        Ok(server)
    }

    /// Starts shimai with the resources `r0`, `r1` and so on, Primary on the first node.
    pub(super) fn shimai(setup: Setup<'_>) -> Result<Self> {
        let mut server = Self::at(setup.store, "alpha/r0.nbd")?;
        server.configure(setup)?;
        for (node, host) in HOSTS.iter().enumerate().take(1 + usize::from(setup.has_peer)) {
            server.each_resource(setup, node, "create-md --force")?;
            let mut daemon = server.command("shimaid", node);
            daemon.arg("--state-dir").arg(server.path(host)).args(setup.arguments).env("SHIMAI_LOG", "error");
            daemon.args(setup.arguments_of_first.iter().filter(|_| node == 0));
            daemon.args((setup.store != Store::Direct).then_some("--buffered"));
            if setup.options.contains("tls") {
                daemon.arg("--link-tls-certificates").arg(server.certificates()?);
            }
            server.start(&mut daemon, &server.path(host).join("control.sock"))?;
            server.run_cli(node, "up all")?;
        }
        if setup.has_peer {
            server.run_cli(0, "wait-connect all")?;
            server.each_resource(setup, 0, "new-current-uuid --clear-bitmap")?;
        }
        server.each_resource(setup, 0, if setup.has_peer { "primary" } else { "primary --force" })?;
        Ok(server)
    }

    fn at(store: Store, socket: &str) -> Result<Self> {
        let dir = store.temporary_directory()?;
        let uri = format!("nbd+unix:///?socket={}", dir.path().join(socket).display());
        Ok(Self { processes: Vec::new(), uri, directory: dir })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn configure(&self, setup: Setup<'_>) -> Result<()> {
        // Hold all ports until all are allocated, so that they differ.
        let mut text = String::new();
        let mut held = Vec::new();
        for resource in 0..setup.resources {
            text += &format!("resource r{resource} {{ protocol C; {}\n", setup.options);
            for host in HOSTS {
                let port = TcpListener::bind("127.0.0.1:0")?;
                text += &format!("on {host} {{ address {};\n", port.local_addr()?);
                held.push(port);
                for volume in 0..setup.volumes {
                    let minor = resource * setup.volumes + volume;
                    let image = self.path(&format!("{host}{minor}.img"));
                    make_image(&image, if setup.has_peer || host == HOSTS[0] { setup.bytes } else { 0 })?;
                    text +=
                        &format!("volume {volume} {{ device minor {minor}; disk {image:?}; meta-disk internal; }}\n");
                }
                text += "}\n";
            }
            text += "}\n";
        }
        Ok(fs::write(self.path("shimai.conf"), text)?)
    }

    /// Creates one self-signed certificate for both nodes, and returns its directory.
    fn certificates(&self) -> Result<&Path> {
        if !self.path("ca-cert.pem").exists() {
            let arguments = "req -x509 -newkey ed25519 -nodes -subj /CN=pair -keyout server-key.pem -out server-cert.pem \
                         -addext subjectAltName=DNS:alpha,DNS:bravo -addext basicConstraints=CA:FALSE";
            output(Command::new("openssl").args(arguments.split(' ')).current_dir(&self.directory))?;
            fs::copy(self.path("server-cert.pem"), self.path("ca-cert.pem"))?;
        }
        Ok(self.directory.path())
    }

    fn command(&self, name: &str, node: usize) -> Command {
        let mut command = program(name);
        command.arg("--config").arg(self.path("shimai.conf"));
        command.args(["--node", HOSTS[node], "--run-dir"]).arg(self.path(HOSTS[node]));
        command
    }

    /// Runs `shimai` with the arguments `arguments` on a node, and returns its output.
    pub(super) fn run_cli(&self, node: usize, arguments: &str) -> Result<String> {
        output(self.command("shimai", node).args(arguments.split(' ')))
    }

    fn each_resource(&self, setup: Setup<'_>, node: usize, arguments: &str) -> Result<()> {
        (0..setup.resources).try_for_each(|resource| self.run_cli(node, &format!("{arguments} r{resource}")).map(drop))
    }

    /// Returns the number at the JSON `pointer` in the status of `r0` on the first node.
    pub(super) fn status_number(&self, pointer: &str) -> Result<f64> {
        let status: Value = serde_json::from_str(&self.run_cli(0, "status --json r0")?)?;
        status[0].pointer(pointer).and_then(Value::as_f64).with_context(|| format!("no {pointer} in {status}"))
    }

    #[expect(clippy::disallowed_methods, reason = "a socket that is about to appear has no event")]
    fn start(&mut self, command: &mut Command, socket: &Path) -> Result<()> {
        self.processes.push(command.stdin(Stdio::null()).spawn().with_context(|| format!("cannot run {command:?}"))?);
        let deadline = Instant::now() + START_TIMEOUT;
        while !socket.exists() {
            if Instant::now() > deadline {
                bail!("{command:?} did not create its socket");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Returns the user and system time of all the server's processes so far. Kernel threads are not counted for any
    /// server.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.processes.iter().map(cpu_seconds).sum()
    }

    /// Returns the peak resident memory of the first process, in MiB.
    pub(super) fn peak_mib(&self) -> Result<f64> {
        memory_mib(self.processes[0].id(), "VmHWM:")
    }

    /// Flushes dirty pages, so that a run does not pay for an earlier run's writes.
    pub(super) fn settle(&self) -> Result<()> {
        run(Command::new("sync").arg("--file-system").arg(self.directory.path()))
    }
}

/// Returns the user and system time of a process so far.
pub(super) fn cpu_seconds(process: &Child) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
    // USER_HZ is 100 on all Linux systems.
    Ok(ticks(&text).with_context(|| format!("unexpected {text:?}"))? as f64 / 100.0)
}

/// Returns a field of `/proc/PID/status` in MiB.
pub(super) fn memory_mib(process: u32, field: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{process}/status"))?;
    let kib = text.split_once(field).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(kib.context("the server has ended")?.parse::<f64>()? / 1024.0)
}

pub(super) fn make_image(path: &Path, bytes: u64) -> Result<()> {
    let mut file = fs::File::create(path)?;
    if bytes == IMAGE_BYTES {
        // Write page by page, as random writes would fill the cache. Large folios would make later small writes more
        // expensive.
        (0..bytes >> 12).try_for_each(|_| file.write_all(&[0x5a; 4096]))?;
    }
    file.set_len(bytes)?;
    Ok(file.sync_all()?)
}

/// Drops an image's pages from the page cache, because O_DIRECT is slow on cached pages. shimaid does that itself.
fn evict(image: &Path) -> Result<()> {
    output(Command::new("dd").arg(format!("if={}", image.display())).args(["iflag=nocache", "count=0"])).map(drop)
}

/// Returns utime plus stime, fields 14 and 15 of `/proc/PID/stat`. Field 2 is in parentheses and may contain spaces.
fn ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some(next()? + next()?)
}

pub(super) fn program(name: &str) -> Command {
    Command::new(super::programs().join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_past_a_strange_name() {
        let stat = "7 (a) b ) S 1 2 3 4 5 6 7 8 9 10 30 12 0 0";
        assert_eq!(ticks(stat), Some(42));
        assert_eq!(ticks("7 (a) S 1"), None);
    }
}
