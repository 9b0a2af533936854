//! Checks that `shimai demo` succeeds and cleans up after itself, also when interrupted.

use crate::harness::LONG;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{describe_output, ended, kill as kill_child, output, run, spawn, tool};
use crate::harness::wait::until;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use tempfile::TempDir;

/// Returns a `shimai demo` command that keeps its files in `dir`.
fn demo(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(SHIMAI);
    command.arg("demo").args(args).env("TMPDIR", dir).env("NO_COLOR", "1");
    command
}

/// Creates a directory for the demo's files, separate from the test's own.
fn demo_dir(test: &TempDir) -> std::path::PathBuf {
    let dir = test.path().join("files");
    fs::create_dir(&dir).expect("the directory is writable");
    dir
}

/// Returns the command lines of all processes that mention `dir`.
fn processes_in(dir: &Path) -> Vec<String> {
    let name = dir.to_string_lossy().into_owned();
    let processes = fs::read_dir("/proc").expect("/proc is there").flatten();
    // A process may exit while it is being read.
    let lines = processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    lines.filter(|line| line.contains(&name)).collect()
}

fn assert_nothing_left(dir: &Path) {
    assert_eq!(processes_in(dir), Vec::<String>::new(), "daemons are still running");
    let files: Vec<_> =
        fs::read_dir(dir).expect("the directory is writable").flatten().map(|entry| entry.path()).collect();
    assert!(files.is_empty(), "files are left: {files:?}");
}

/// The number in the line of the summary that begins with `name`.
fn summary(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.trim().strip_prefix(name));
    let number = line.map(|rest| rest.trim().trim_end_matches(" ms").replace(',', ""));
    number.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no `{name}` in\n{text}"))
}

#[test]
fn the_demonstration_ends_with_nothing_lost_and_nothing_left() {
    let test = TempDir::new().expect("a temporary directory can be created");
    let dir = demo_dir(&test);
    let mut command = demo(&dir, &["--seconds", "1"]);
    let output = output(&mut command);
    assert!(output.status.success(), "{}", describe_output(&command, &output));
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(summary(&text, "of which lost"), 0, "{text}");
    assert!(summary(&text, "writes acknowledged") > 100, "{text}");
    assert!(summary(&text, "gap without a Primary") > 0, "{text}");
    for fact in ["killed (SIGKILL)", "Primary, serves nbd://127.0.0.1:", "in sync again", "blocks (", "alice Primary"] {
        assert!(text.contains(fact), "{fact:?} is missing in\n{text}");
    }
    let place = |args: &str| text.find(args).unwrap_or_else(|| panic!("{args} is not in {text}"));
    assert!(place("killed (SIGKILL)") < place("first write acknowledged"), "{text}");
    assert!(place("first write acknowledged") < place("restarted"), "{text}");
    assert_nothing_left(&dir);
}

/// Starts the demo with its output in `log`, and waits until it prints `marker`.
fn start_demo(dir: &Path, args: &[&str], log: &Path, marker: &str) -> Child {
    // Long enough that it is still running when interrupted.
    let mut demo = spawn(demo(dir, args).args(["--seconds", "60"]).process_group(0), log);
    let read_log = || fs::read_to_string(log).unwrap_or_default();
    until(&format!("{marker:?} is told"), LONG, || {
        if let Some(status) = demo.try_wait().expect("it is our child") {
            panic!("it ended with {status}:\n{}", read_log());
        }
        if read_log().contains(marker) { Ok(()) } else { Err(read_log()) }
    });
    assert!(!processes_in(dir).is_empty(), "the demo's daemons must be running");
    demo
}

/// Interrupts the demo once it prints `marker`, and asserts the exit code and that nothing is left behind.
fn check_interrupt(args: &[&str], marker: &str, exit: i32, interrupt: fn(&Child)) {
    let test = TempDir::new().expect("a temporary directory can be created");
    let dir = demo_dir(&test);
    let log = test.path().join("log");
    let mut demo = start_demo(&dir, args, &log, marker);
    interrupt(&demo);
    let code = ended("the demonstration", &mut demo, LONG);
    let read_log = fs::read_to_string(&log).unwrap_or_default();
    assert_eq!(code, Some(exit), "{read_log}");
    assert!(read_log.contains("interrupted"), "{read_log}");
    assert_nothing_left(&dir);
}

fn process(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("process ids are small"))
}

#[test]
fn an_interrupted_demonstration_leaves_nothing_behind() {
    check_interrupt(&[], "4 KiB writes", 130, |demo| kill(process(demo), Signal::SIGINT).expect("it runs"));
}

/// A terminal sends the signal to the daemons, too.
#[test]
fn a_demonstration_interrupted_from_a_terminal_leaves_nothing_behind() {
    check_interrupt(&[], "killed (SIGKILL)", 130, |demo| killpg(process(demo), Signal::SIGINT).expect("it runs"));
}

#[test]
fn a_terminated_demonstration_leaves_nothing_behind() {
    check_interrupt(&[], "two daemons", 143, |demo| kill(process(demo), Signal::SIGTERM).expect("it runs"));
}

#[test]
fn a_demonstration_that_would_be_kept_leaves_nothing_behind_if_it_does_not_come_to_its_end() {
    check_interrupt(&["--keep"], "4 KiB writes", 130, |demo| kill(process(demo), Signal::SIGINT).expect("it runs"));
}

#[test]
fn the_daemons_of_a_killed_demonstration_end_too() {
    let test = TempDir::new().expect("a temporary directory can be created");
    let dir = demo_dir(&test);
    let log = test.path().join("log");
    let mut demo = start_demo(&dir, &[], &log, "4 KiB writes");
    kill_child(&mut demo);
    until("the daemons have ended", LONG, || {
        let left = processes_in(&dir);
        if left.is_empty() { Ok(()) } else { Err(left.join(", ")) }
    });
}

#[test]
fn a_demonstration_without_room_does_not_begin() {
    let test = TempDir::new().expect("a temporary directory can be created");
    let small = demo_dir(&test);
    run(tool("mount").args(["-t", "tmpfs", "-o", "size=16M", "none"]).arg(&small));
    let output = output(&mut demo(&small, &[]));
    run(tool("umount").arg(&small));
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(20), "{errors}");
    assert!(errors.contains("needs 144 MiB") && errors.contains("16 MiB are free"), "{errors}");
}
