//! What an operator at a terminal sees: the status table, `wait`, and Ctrl-C.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::network::address;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{run, tool};
use crate::harness::wait::{LONG, until};
use crate::volume_lab::VolumeLab;

/// The output of `status` on a terminal, with single spaces between the columns.
fn status(lab: &VolumeLab, options: &str) -> String {
    let line = format!("{SHIMAI} status --color never {options}");
    let text = run(tool("script").args(["-qec", &line, "/dev/null"]).env("SHIMAI_RUN_DIR", lab.node(0).run_dir()));
    text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ") + "\n").collect()
}

fn wait_for_status(lab: &VolumeLab, is_expected: impl Fn(&str) -> bool) {
    until("the status has the expected rows", LONG, || {
        let text = status(lab, "");
        if is_expected(&text) { Ok(()) } else { Err(text) }
    });
}

/// `shimai` on alpha. A test run in the background would pass on an ignored SIGINT.
fn shimai(lab: &VolumeLab, line: &str) -> Command {
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", SHIMAI]).args(line.split(' ')).env("SHIMAI_RUN_DIR", lab.node(0).run_dir());
    command
}

#[test]
fn wait_returns_without_a_tie_breaker_or_a_second_copy_but_not_on_a_dead_host() {
    let mut lab = VolumeLab::unjoined(3, None);
    for text in [lab.ok(0, "status"), status(&lab, "")] {
        assert!(text.ends_with("next: shimai cluster init NAME\n"), "{text}");
    }
    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    lab.join(1, &lab.ok(0, "cluster token"));
    lab.ok(0, "volume create data --size 4M --copies 1 --nodes bravo");
    lab.ok(0, "resource create web Dummy --with data");
    lab.ok(0, "wait");
    assert!(lab.ok(0, "status").contains("one more failure can stop the cluster"));

    lab.join(2, &lab.ok(0, "cluster token"));
    lab.ok(0, "wait");
    assert!(lab.ok(0, "status").contains("it would stop if bravo were lost"));
    lab.kill(1);
    assert_eq!(shimai(&lab, "wait web --timeout 2").output().unwrap().status.code(), Some(5));
}

#[test]
fn status_marks_a_lost_copy_and_wait_returns_when_it_is_back() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4MB --copies 3");
    lab.ok(0, "volume resize data --size 8Mi");
    lab.ok(0, "snapshot create data@first");
    lab.ok(0, "volume move data alpha");
    lab.ok(0, "resource create web Dummy --with data");
    lab.ok(0, "wait web");
    lab.ok(0, "wait");
    let rows = "\ndata ready 8 MiB alpha alpha, bravo, charlie\n\nSERVICE STATE NODES\nweb started alpha\n";
    let text = status(&lab, "");
    assert!(text.starts_with("Health: OK\n\nNODE ") && text.ends_with(rows), "{text}");
    for detailed in [lab.ok(0, "status"), status(&lab, "--full")] {
        assert!(detailed.contains("role:Primary") && !detailed.contains("PRIMARIES"), "{detailed}");
    }
    for command in ["wait", "status", "status --json", "why", "role", "primary", "up", "resource enable"] {
        let refusal = lab.refused(0, &format!("{command} dta"));
        assert!(refusal.contains("there is no resource \"dta\"; did you mean data?"), "{command}: {refusal}");
    }

    lab.kill(2);
    lab.wait_for_members();
    wait_for_status(&lab, |text| text.contains("\ncharlie unreachable ") && text.contains(", charlie (offline)\n"));
    assert_eq!(shimai(&lab, "wait --timeout 1").output().unwrap().status.code(), Some(5));
    lab.start(2, None);
    lab.ok(2, "wait");
    assert_eq!(lab.ok(2, "dstate data").trim(), "UpToDate/UpToDate");

    lab.ok(2, "detach data");
    lab.wait_for_output(0, "status", "volume data has no disk on charlie");
    lab.wait_for_output(2, "why data", "volume data has no disk here");
    lab.ok(2, "attach data");
    lab.ok(2, "wait");

    lab.ok(0, "resource delete web");
    lab.ok(0, "resource disable data");
    lab.ok(0, "wait");
    assert!(lab.refused(0, "wait data --timeout 1").contains("data: it is not running"));
    lab.ok(0, "volume delete data --yes");
    assert!(lab.refused(0, "wait data").contains("there is no resource"));
    let text = status(&lab, "");
    assert!(!text.contains("data"), "{text}");
}

#[test]
fn interrupted_command_says_that_its_operation_continues() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo --multi-copy c-max-rate=250K resync-rate=250K");
    lab.fill("data", 1);
    let mut client = shimai(&lab, "volume add-copy data charlie").stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(client.stderr.take().unwrap());
    let mut text = String::new();
    errors.read_line(&mut text).unwrap();
    lab.wait_for_output(0, "volume list", " adding-copy ");
    kill(Pid::from_raw(client.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    errors.read_to_string(&mut text).unwrap();
    assert_eq!(client.wait().unwrap().signal(), Some(Signal::SIGINT as i32), "{text}");
    assert!(text.contains("has started continues\nnext: shimai operation list\n"), "{text}");
    lab.wait_for_output(0, "operation list", " running ");
}
