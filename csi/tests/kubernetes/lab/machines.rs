//! The machines of `tools/cluster`: their power, files and processes.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) const NODES: [&str; 3] = ["alpha", "bravo", "charlie"];
/// A node that is off unless a scenario adds it.
pub(crate) const SPARE_NODE: &str = "delta";
/// All nodes that `tools/cluster` can boot.
pub(crate) const ALL_NODES: [&str; 6] = ["alpha", "bravo", "charlie", SPARE_NODE, "echo", "foxtrot"];

/// The root of the repository.
pub(crate) fn root() -> PathBuf {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the tests"));
    package.parent().unwrap().into()
}

/// The directory with the cluster's state and logs.
pub(crate) fn directory() -> PathBuf {
    root().join("target/kubernetes/cluster")
}

/// Runs `tools/cluster` in the root of the repository, and returns its output.
pub(crate) fn try_cluster(arguments: &[&str], input: &str) -> io::Result<String> {
    let mut command = Command::new(root().join("csi/tests/kubernetes/tools/cluster"));
    command.args(arguments).current_dir(root()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    child.stdin.take().unwrap().write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    if output.status.success() {
        Ok(text)
    } else {
        Err(io::Error::other(format!("{}: {text}{errors}", arguments.join(" "))))
    }
}

/// Runs a command of `tools/cluster`, which must succeed. No argument can contain a space.
#[track_caller]
pub(crate) fn cluster(command: &str) -> String {
    try_cluster(&Vec::from_iter(command.split_whitespace()), "").unwrap()
}

/// The root directory of a running machine.
pub(crate) fn file_system(machine: &str) -> Option<PathBuf> {
    let init = fs::read_to_string(directory().join(machine).join("init")).ok()?;
    Some(format!("/proc/{}/root", init.trim()).into())
}

pub(crate) fn is_on(machine: &str) -> bool {
    file_system(machine).is_some_and(|root| root.exists())
}

pub(crate) fn running_nodes() -> Vec<&'static str> {
    ALL_NODES.into_iter().filter(|node| is_on(node)).collect()
}

/// All files below a directory.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The files in the default pools of all nodes, without the markers.
pub(crate) fn disks() -> Vec<PathBuf> {
    let files = NODES.iter().flat_map(|node| files(&directory().join(node).join("lib/shimai/pools")));
    files.filter(|path| !path.ends_with(".shimai-pool")).collect()
}

/// The cgroup that counts the CPU time of all pods of a node.
pub(crate) fn pod_cgroup(node: &str) -> PathBuf {
    let groups = fs::read_to_string(directory().join("cgroups")).unwrap();
    Path::new(groups.lines().find(|path| path.contains("cpuacct")).unwrap()).join(node).join("kubepods")
}

/// The processes in the pods of a node, with their command lines.
pub(crate) fn pod_processes(node: &str) -> Vec<(Pid, String)> {
    let lists = files(&pod_cgroup(node)).into_iter().filter(|path| path.ends_with("cgroup.procs"));
    let ids: String = lists.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let process = |id: &str| {
        let command = fs::read_to_string(format!("/proc/{id}/cmdline")).ok()?;
        Some((Pid::from_raw(id.parse().ok()?), command.replace('\0', " ")))
    };
    ids.lines().filter_map(process).collect()
}

/// Kills the processes in the pods of the nodes whose command lines start with `command`. Waits until there is one.
#[track_caller]
pub(crate) fn kill_in_pods(nodes: &[&str], command: &str) {
    super::wait_until(command, || {
        let found = nodes.iter().flat_map(|node| pod_processes(node)).filter(|(_, line)| line.starts_with(command));
        found.filter(|(id, _)| kill(*id, Signal::SIGKILL).is_ok()).count() > 0
    });
}
