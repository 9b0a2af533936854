//! Machines with the volume plugin, Debian's dockerd and Podman. The containers have no network, and their image is made here.

use std::fs;
use std::path::{Path, PathBuf};

use crate::doc_cluster::{block, section};
use crate::harness::tools::find;
use crate::volume_file_systems::Machines;

pub(super) const GUIDE: &str = include_str!("../../../docs/guide/docker.md");

pub(super) const SOCKET: &str = "/run/docker/plugins/shimai.sock";

/// Makes the root file system `root`, with BusyBox and SQLite, and the image `root.tar`.
const MAKE_IMAGE: &str = r#"mkdir -p root/bin root/tmp root/seeded
    cp /usr/bin/busybox /usr/bin/sqlite3 root/bin
    for name in $(busybox --list); do [ -e "root/bin/$name" ] || ln -s busybox "root/bin/$name"; done
    cp --parents $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*') root
    echo seed >root/seeded/file
    tar -C root -cf root.tar ."#;

/// With cgroup v1, leaves the machine only the controller that dockerd needs. Its containers then stay within the test's limits.
const HIDE_CGROUPS: &str = "if grep -q :devices: /proc/self/cgroup; then
        findmnt -rn -t cgroup,cgroup2 -o TARGET | grep -v /devices$ | xargs -r umount --lazy
    fi";

/// Podman's settings for a machine without systemd, whose `/var` is an overlay, and which cannot raise resource limits.
const PODMAN_STORAGE: &str = r#"[storage]
driver = "vfs"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage""#;
const PODMAN_CONTAINERS: &str = r#"[containers]
cgroups = "disabled"
netns = "none"
log_driver = "k8s-file"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]"#;
const PODMAN_ENGINE: &str = r#"[engine]
cgroup_manager = "cgroupfs"
events_logger = "file""#;

/// The command that sends one call to the plugin, and prints the reply.
pub(super) fn call(method: &str, body: &str) -> String {
    format!("curl -sS --fail-with-body --unix-socket {SOCKET} -d '{body}' http://plugin/VolumeDriver.{method}")
}

/// A cluster of machines that run the plugin.
pub(super) struct Engines {
    pub(super) cluster: Machines,
    /// A directory that all machines share, and that outlasts their power cuts.
    pub(super) shared: PathBuf,
    /// Declared last, so that it is removed after the containers have ended.
    cgroup: Cgroup,
}

/// The name of the cgroup that has those of Docker's containers.
struct Cgroup(String);

impl Drop for Cgroup {
    fn drop(&mut self) {
        for hierarchy in ["/sys/fs/cgroup", "/sys/fs/cgroup/devices"] {
            let parent = Path::new(hierarchy).join(&self.0);
            fs::read_dir(&parent).into_iter().flatten().flatten().for_each(|it| drop(fs::remove_dir(it.path())));
            let _ = fs::remove_dir(parent);
        }
    }
}

impl Engines {
    pub(super) fn new() -> Self {
        Self::with_count(3)
    }

    pub(super) fn with_count(count: usize) -> Self {
        ["dockerd", "podman", "busybox", "sqlite3"].into_iter().for_each(|program| drop(find(program)));
        let cluster = Machines::with_count(count);
        let shared = cluster.run_dir(0).ancestors().nth(2).unwrap().to_owned();
        cluster.sh(0, &format!("cd {}\n{MAKE_IMAGE}", shared.display()));
        let cgroup = Cgroup(shared.file_name().unwrap().to_string_lossy().into_owned());
        let engines = Self { cluster, shared, cgroup };
        (0..count).for_each(|side| engines.set_up(side));
        engines
    }

    /// Prepares a machine that has just booted.
    pub(super) fn set_up(&self, side: usize) {
        self.sh(side, HIDE_CGROUPS);
        self.start_plugin(side, "");
    }

    pub(super) fn sh(&self, side: usize, script: &str) -> String {
        println!("{side}: {script}");
        self.cluster.try_sh(side, script).unwrap_or_else(|error| {
            let logs = self.cluster.try_sh(side, "tail -n 20 /run/*.log; shimai status");
            panic!("{error}\n{}", logs.unwrap_or_else(|error| error))
        })
    }

    pub(super) fn wait(&self, side: usize, script: &str) {
        println!("{side}: until {script}");
        self.cluster.wait(side, &format!("{{ {script}\n}} || {{ sleep 0.3; false; }}"));
    }

    /// Asserts that a command fails, and prints `expected`.
    pub(super) fn assert_refused(&self, side: usize, command: &str, expected: &str) {
        let error = self.sh(side, &format!("! {command} 2>&1"));
        assert!(error.contains(expected), "{command}: {error}");
    }

    /// Starts the plugin. `launcher` comes before its command.
    pub(super) fn start_plugin(&self, side: usize, launcher: &str) {
        self.spawn(side, "plugin", &format!("{launcher} shimai docker-plugin --release-after 10"));
        self.wait(side, &format!("curl -sf --unix-socket {SOCKET} -X POST http://plugin/Plugin.Activate"));
    }

    pub(super) fn start_docker(&self, side: usize) {
        let options = "--storage-driver vfs --bridge none --iptables=false --ip-forward=false --live-restore";
        // The machine's first process reaps nothing, so the processes of an earlier start still seem to exist.
        self.sh(side, "rm -f /run/docker.pid /run/docker/containerd/containerd.pid");
        self.spawn(side, "dockerd", &format!("dockerd {options} --cgroup-parent /{}", self.cgroup.0));
        self.wait(side, "docker version");
        self.sh(
            side,
            &format!("docker image inspect busybox || docker import {}/root.tar busybox", self.shared.display()),
        );
    }

    /// Gives Podman the settings of the guide, and the image.
    pub(super) fn set_up_podman(&self, side: usize) {
        let plugin = block(section(GUIDE, "Set up"), "toml").unwrap().replace("[engine]", PODMAN_ENGINE);
        self.write(side, "/etc/containers/storage.conf", PODMAN_STORAGE);
        self.write(side, "/etc/containers/containers.conf", &format!("{PODMAN_CONTAINERS}\n{plugin}"));
        self.sh(side, &format!("podman import {}/root.tar localhost/busybox", self.shared.display()));
    }

    pub(super) fn write(&self, side: usize, path: &str, text: &str) {
        self.sh(side, &format!("cat >{path} <<'END'\n{text}\nEND"));
    }

    /// Sends SIGKILL to the plugin or to dockerd, and waits for its end.
    pub(super) fn kill(&self, side: usize, name: &str) {
        self.sh(side, &format!("kill -KILL $(cat /run/{name}.process)"));
        self.wait(side, &format!("test ! -e /proc/$(cat /run/{name}.process)"));
    }

    pub(super) fn wait_until_detached(&self, side: usize, volume: &str) {
        self.wait(side, &format!("shimai volume show {volume} >/run/shown && ! grep ^attached /run/shown"));
    }

    /// Starts a program in the background, below a shell that reaps it.
    fn spawn(&self, side: usize, name: &str, command: &str) {
        let script = format!("{command} & echo $! >/run/{name}.process; wait");
        self.sh(side, &format!("setsid sh -c '{script}' >>/run/{name}.log 2>&1 </dev/null &"));
    }
}
