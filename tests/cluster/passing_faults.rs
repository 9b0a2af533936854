//! Late addresses, used ports, lost carriers and bad optional files need no command when they end.

use crate::harness::network::inside;
use crate::harness::tools::{output, run, spawn};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::operations::BackgroundProcess;
use crate::volume_lab::{NAMES, VolumeLab};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// The status code of a request from alpha. `line` has the arguments of curl.
fn http_status(lab: &VolumeLab, line: &str) -> String {
    let options = ["-sk", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"];
    String::from_utf8(output(inside(&lab.node(0).namespace, "curl").args(options).args(line.split(' '))).stdout)
        .unwrap()
}

#[test]
fn addresses_that_come_after_the_daemon_are_used_one_by_one() {
    let mut lab = VolumeLab::with_networks(3, 2);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    for (side, ip) in ["10.78.0.1", "10.78.0.2"].into_iter().enumerate() {
        lab.kill(side);
        (0..2).for_each(|net| lab.network.remove_address(net, side));
        let ports = [("nbd", 10809), ("nbd-shared", 10900), ("http", 9942)];
        lab.nodes[side].daemon_arguments = ports.map(|(name, port)| format!("--{name}-listen={ip}:{port}")).into();
        lab.start(side, None);
        lab.wait_for_output(side, "status", "cannot listen for the other members, and keeps trying");
    }
    (0..2).for_each(|side| lab.network.add_address(0, side));
    assert_eq!(lab.size_and_fill("data").1, 7);
    lab.wait_for_output(2, "status", "alpha: its address 10.78.0.1:7780 is unreachable from charlie");
    for option in ["--nbd-listen", "--nbd-shared-listen", "--http-listen"] {
        lab.wait_for_output(2, "status", &format!("bravo: {option} does not work"));
    }

    (0..2).for_each(|side| lab.network.add_address(1, side));
    lab.wait_for_output(2, "status", "Health: OK");
    assert_eq!(http_status(&lab, "10.78.0.2:9942/metrics"), "200");
    for port in [10809, 10900] {
        run(inside(&lab.network.hub, "nbdinfo").arg(format!("nbd://10.78.0.{}:{port}/data", lab.primary("data") + 1)));
    }
}

/// Holds port 17000 without accepting connections, as the source port of a connection does.
const PORT_HOLDER: &str = "
import socket, time
held = socket.socket()
held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
while True:
    try:
        held.bind(('', 17000))
        break
    except OSError:
        time.sleep(0.1)
held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
print('bound', flush=True)
time.sleep(600)
";

#[test]
fn volume_whose_port_another_program_has_is_served_and_replicated() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.kill(1);
    let log = lab.scratch().join("holder.log");
    let mut command = inside(&lab.node(1).namespace, "/usr/bin/python3");
    let _holder = BackgroundProcess(spawn(command.args(["-c", PORT_HOLDER]), &log));
    until("the port is taken", WAIT_TIMEOUT, || {
        let text = fs::read_to_string(&log).unwrap_or_default();
        if text.contains("bound") { Ok(()) } else { Err(text) }
    });
    lab.start(1, None);
    lab.wait_for_output(1, "dstate data", "UpToDate/UpToDate");
    lab.wait_for_output(2, "status", "Health: OK");
    lab.kill(0);
    lab.wait_for_output(1, "role data", "Primary/");
    assert_eq!(lab.first_byte(1, "data"), 7);
}

#[test]
fn virtual_ip_returns_on_the_first_node_that_has_a_carrier_again() {
    let lab = VolumeLab::with_networks(3, 2);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo --vip 10.78.0.100/24");
    lab.wait_for_output(2, "status", "Health: OK");
    let standby = 1 - lab.primary("data");
    lab.network.unplug_path(1, standby);
    lab.wait_for_output(2, "why data", &format!("{} could not take it over: 10.78.0.100", NAMES[standby]));

    lab.network.unplug_path(1, 1 - standby);
    until("the address has failed on both nodes", WAIT_TIMEOUT, || {
        let counts = lab.ok(2, "resource failcount show data-ip");
        if counts.matches("INFINITY").count() == 2 { Ok(()) } else { Err(counts) }
    });
    let standby = 1 - lab.primary("data");
    lab.network.heal_path(1, standby);
    lab.wait_for_output(2, "status data-ip", &format!("Started {}", NAMES[standby]));
    lab.network.heal();
    lab.wait_for_output(2, "status", "Health: OK");
}

#[test]
fn bad_http_files_admit_no_client_and_prevent_only_a_replacement() {
    let mut lab = VolumeLab::unjoined(1, None);
    assert!(lab.ok(0, "status").contains("next: shimai cluster init"));
    lab.ok(0, "cluster init lab");
    let dir = lab.scratch().display().to_string();
    let users = lab.scratch().join("users");
    fs::write(&users, "operator otto:may-also-do-things\nviewer vera\n").unwrap();
    fs::set_permissions(&users, fs::Permissions::from_mode(0o600)).unwrap();
    let options = format!("--http-listen=127.0.0.1:9942 --http-users={dir}/users --http-tls-certificates={dir}");
    lab.kill_until_lost(0);
    lab.nodes[0].daemon_arguments = options.split(' ').map(String::from).collect();
    lab.start(0, None);
    lab.wait_for_members();
    lab.ok(0, "volume create data --size 8M --copies 1");
    let wait_for = |line: &str, expected: &str| {
        until(line, WAIT_TIMEOUT, || Some(http_status(&lab, line)).filter(|it| it != expected).map_or(Ok(()), Err));
    };
    let anonymous = "https://localhost:9942/report";
    let operator = "-u otto:may-also-do-things https://localhost:9942/report";

    lab.wait_for_output(0, "status", "--http-tls-certificates does not work");
    assert_eq!([anonymous, "http://localhost:9942/report"].map(|it| http_status(&lab, it)), ["000"; 2]);
    let request = "req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout server-key.pem -out server-cert.pem";
    run(inside(&lab.node(0).namespace, "openssl").args(request.split(' ')).current_dir(&dir));
    wait_for("https://localhost:9942/primary", "200");

    lab.wait_for_output(0, "status", "users: line 2");
    assert_eq!([anonymous, operator].map(|it| http_status(&lab, it)), ["401"; 2]);
    lab.wait_for_output(0, "replace-daemon --dry-run", "users: line 2");
    fs::write(&users, "operator\totto:may-also-do-things\r\n").unwrap();
    wait_for(operator, "200");
    assert_eq!(http_status(&lab, anonymous), "401");
    assert!(!lab.ok(0, "status").contains("does not work"));
}

#[test]
fn partition_between_two_members_is_a_warning_on_the_third() {
    let lab = VolumeLab::new();
    lab.network.partition(1, 2);
    lab.wait_for_output(0, "status", "charlie: it is unreachable from bravo");
    lab.network.heal();
    lab.wait_for_output(0, "status", "Health: OK");
}

#[test]
fn failing_step_of_the_start_is_a_finding_until_it_succeeds() {
    let mut lab = VolumeLab::new();
    lab.kill(1);
    let tools = lab.node(1).run_dir().join("tools");
    fs::remove_dir_all(&tools).unwrap();
    fs::write(&tools, "").unwrap();
    lab.start(1, None);
    lab.wait_for_output(0, "status", "bravo: cannot create the Pacemaker tools for agents");
    fs::remove_file(&tools).unwrap();
    lab.wait_for_output(0, "status", "Health: OK");
    assert!(fs::read_dir(&tools).unwrap().count() > 0);
}
