//! The programs on kernels whose io_uring is missing, filtered or old, and the choice of the I/O back end.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use shimai::model::state::DiskState;
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, is_connected};
use crate::harness::configuration::{Options, RESOURCE};
use crate::harness::failing_disk::FailingDisk;
use crate::harness::node::{Node, SHIMAI, SHIMAID};
use crate::harness::tools::{describe_output, output, run, tool};

const VARIABLE: &str = "SHIMAI_IO_BACKEND";
const WARNING: &str = "io_uring is unavailable";
const NOBODY: u32 = 65_534;

/// Runs `program` and its children with one system call failing, as under a seccomp profile.
fn with_failing_call(call: &str, errno: &str, program: &str) -> Command {
    let mut command = tool("strace");
    command.args(["--seccomp-bpf", "-f", "-o", "/dev/null", "-e", &format!("trace={call}")]);
    command.args(["-e", &format!("inject={call}:error={errno}"), program]).env_remove(VARIABLE);
    command
}

/// Runs the demo, which must lose nothing, and returns its standard error.
fn passing_demo(command: &mut Command, directory: &Path) -> String {
    let output = output(command.args(["demo", "--seconds", "1"]).env("TMPDIR", directory).env("NO_COLOR", "1"));
    assert!(output.status.success(), "{}", describe_output(command, &output));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Builds the preload library that makes io_uring behave as on Linux 5.15.
fn old_kernel(directory: &Path) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/linux-5.15.c");
    let library = directory.join("linux-5.15.so");
    run(tool("cc").args(["-shared", "-fPIC", "-O2", "-Wall", "-o"]).arg(&library).arg(source).arg("-ldl"));
    library
}

fn backend_of(node: &Node) -> String {
    let status: Value = serde_json::from_str(&node.ok(&["status", "--json"])).expect("it prints JSON");
    status[0]["io-backend"].as_str().unwrap_or_else(|| panic!("no io-backend in {status}")).to_owned()
}

fn directory() -> TempDir {
    TempDir::new().expect("there is room for a directory")
}

#[test]
fn demo_passes_with_one_warning_when_io_uring_setup_is_denied() {
    let warnings = passing_demo(&mut with_failing_call("io_uring_setup", "EPERM", SHIMAI), directory().path());
    assert_eq!(warnings.matches(WARNING).count(), 1, "{warnings}");
    assert!(warnings.contains("seccomp") || warnings.contains("io_uring_disabled"), "{warnings}");
}

#[test]
fn demo_passes_when_only_io_uring_enter_is_filtered() {
    let warnings = passing_demo(&mut with_failing_call("io_uring_enter", "ENOSYS", SHIMAI), directory().path());
    assert!(warnings.contains(WARNING) && warnings.contains("io_uring_enter"), "{warnings}");
}

#[test]
fn demo_stays_on_io_uring_when_only_io_uring_register_is_filtered() {
    let mut command = with_failing_call("io_uring_register", "EPERM", SHIMAI);
    passing_demo(command.args(["--io-backend", "uring"]), directory().path());
}

#[test]
fn demo_stays_on_io_uring_with_the_features_of_linux_5_15() {
    let directory = directory();
    let mut command = Command::new(SHIMAI);
    command.args(["--io-backend", "uring"]).env("LD_PRELOAD", old_kernel(directory.path()));
    passing_demo(&mut command, directory.path());
}

#[test]
fn demo_passes_as_an_ordinary_user() {
    let directory = directory();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o1777)).expect("the directory is writable");
    // The build directory may be closed to other users. `install` writes the copy, so no child of ours holds it open.
    let program = directory.path().join("shimai");
    run(tool("install").arg(SHIMAI).arg(&program));
    passing_demo(Command::new(program).uid(NOBODY).gid(NOBODY).current_dir(&directory), directory.path());
}

#[test]
fn forced_io_uring_that_is_refused_stops_the_daemon_with_the_remedy() {
    let directory = directory();
    let mut command = with_failing_call("io_uring_setup", "ENOMEM", SHIMAID);
    command.args(["--io-backend", "uring", "--run-dir"]).arg(directory.path()).arg("--state-dir").arg(directory.path());
    let output = output(&mut command);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{}", describe_output(&command, &output));
    assert!(error.contains("memlock") && error.contains("--io-backend auto"), "{error}");
}

#[test]
fn nodes_on_different_back_ends_replicate_and_show_theirs_in_the_status() {
    let mut cluster = Cluster::new(Options::default());
    cluster.a.environment.push((VARIABLE, "uring".into()));
    cluster.a.daemon_arguments.extend(["--io-backend".into(), "threads".into()]);
    let library = old_kernel(cluster.scratch()).display().to_string();
    cluster.b.environment.extend([(VARIABLE, "auto".into()), ("LD_PRELOAD", library)]);
    let cluster = cluster.into_ready();
    assert_eq!(cluster.nodes().map(backend_of), ["threads", "uring"]);
    for (node, pattern) in cluster.nodes().into_iter().zip(1..) {
        node.ok(&["primary", RESOURCE]);
        let write = format!("write -f -P {pattern} 0 1M");
        let read = format!("read -P {pattern} 0 1M");
        run(tool("qemu-io").args(["-f", "raw", "-c", &write, "-c", &read, &node.nbd_uri(0)]));
        node.ok(&["secondary", RESOURCE]);
        cluster.assert_in_sync_and_identical();
    }
    for node in cluster.nodes() {
        // A ring that cannot cancel its operations would take a minute.
        node.ok(&["--timeout", "30", "down", RESOURCE]);
        let log = fs::read_to_string(node.log()).expect("the daemon has a log");
        assert!(!log.contains(WARNING) && !log.contains("leaked"), "{log}");
    }
}

#[test]
fn hung_disk_blocks_only_disk_threads_and_is_detached_after_its_timeout() {
    let disk = FailingDisk::new(64 << 20);
    let mut cluster = Cluster::new(Options { disk_mib: 64, disk: vec!["disk-timeout 50"], ..Options::default() });
    cluster.a.environment.push((VARIABLE, "threads".into()));
    let own = format!("disk {};", cluster.a.disks[0].display());
    cluster.a.edit_config(&own, &format!("disk {};", disk.volume().display()));
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    disk.hang();
    // The write can complete only after the event loop has run the timer and has given the disk up.
    run(tool("qemu-io").args(["-f", "raw", "-c", "write -P 7 0 64k", "-c", "read -P 7 0 64k", &cluster.a.nbd_uri(0)]));
    let status = cluster.a.status();
    disk.resume();
    assert!(matches!(status.volumes[0].disk, DiskState::Failed | DiskState::Diskless), "{status:?}");
    assert!(is_connected(&status), "{status:?}");
}
