//! Members whose host name, machine ID or state directory changes, and members behind NAT.

use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, spawn_with_input};
use crate::operations::BackgroundProcess;
use crate::volume_lab::VolumeLab;
use std::fs;
use std::process::Stdio;

const MACHINE_ID: &str = "0123456789abcdef0123456789abcdef";

fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in: {text}");
}

/// Runs a stopped node's daemon in a mount namespace of its own, and changes the machine ID there until the log has it.
fn run_with_new_machine_id(lab: &VolumeLab, side: usize) {
    let command = lab.node(side).daemon_command();
    let mut unshare = tool("unshare");
    unshare.arg("--mount").arg(command.get_program()).args(command.get_args()).stderr(Stdio::null());
    let daemon = BackgroundProcess(unshare.spawn().unwrap());
    lab.wait_for_output(side, "quorum status", " of 3 ");
    let file = lab.scratch().join("machine-id");
    let namespace = format!("/proc/{}/ns/mnt", daemon.0.id());
    assert_ne!(fs::read_link(&namespace).unwrap(), fs::read_link("/proc/self/ns/mnt").unwrap());
    fs::write(&file, MACHINE_ID).unwrap();
    run(tool("nsenter").arg(format!("--mount={namespace}")).args(["mount", "--bind"]).arg(file).arg("/etc/machine-id"));
    until("the log has the new machine ID", WAIT_TIMEOUT, || {
        let log = fs::read(lab.node(side).dir.join("state/cluster/log")).unwrap();
        String::from_utf8_lossy(&log).contains(MACHINE_ID).then_some(()).ok_or("it has the old one".to_owned())
    });
}

#[test]
fn renamed_members_with_moved_stores_return_after_one_command() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.wait_until_idle();
    assert_has(&lab.ok(0, "cluster accept-store"), "nothing has changed");
    (0..3).for_each(|side| lab.kill(side));
    run_with_new_machine_id(&lab, 2);
    for node in &lab.nodes[..2] {
        run(tool("sh").args(["-c", "mv state old && cp -a old state"]).current_dir(&node.dir));
    }
    for side in 0..3 {
        let name = std::mem::replace(&mut lab.nodes[side].name, "renamed.example.org");
        lab.start(side, None);
        lab.nodes[side].name = name;
        assert_has(&lab.ok(side, "cluster accept-store --dry-run"), "the last event in this node's log");
        lab.wait_for_output(side, "status", "run `shimai cluster accept-store`");
    }
    assert_has(&lab.ok(0, "cluster accept-store"), "WARNING: if all members have old copies");
    lab.wait_for_output(0, "status", "compared its accepted store with bravo, charlie");
    let address =
        |verb| run(inside(&lab.node(1).namespace, "ip").args(["address", verb, "10.77.0.2/24", "dev", "wire0"]));
    address("delete");
    let output = lab.ok(1, "cluster accept-store");
    ["is accepted", "run `shimai cluster readdress bravo=IP`"].iter().for_each(|it| assert_has(&output, it));
    address("add");
    lab.ok(2, "cluster accept-store");
    lab.wait_for_members();
    lab.wait_until_idle();
    assert_eq!(lab.size_and_fill("data").1, 7);

    // Without `--node`, the admin tool finds its own section of a file only by the member's name.
    let run_dir = lab.node(0).run_dir();
    let definition = lab.node(0).dir.join("state/volumes/data.res");
    run(inside(&lab.node(0).namespace, SHIMAI)
        .arg("--run-dir")
        .arg(run_dir)
        .arg("-c")
        .arg(definition)
        .args(["dump", "data"]));
    lab.ok(2, "cluster destroy --force --confirm lab");
    assert_has(&lab.refused(2, "cluster init new --address 10.77.0.3"), "now named renamed.example.org");
}

#[test]
fn member_whose_virtual_machine_is_reverted_joins_again_under_a_new_number() {
    const GENERATION_DIRECTORY: &str = "qemu_fw_cfg/by_name/etc/vmgenid_guid";
    let mut lab = VolumeLab::new();
    let firmware = lab.scratch().join("firmware");
    fs::create_dir_all(firmware.join(GENERATION_DIRECTORY)).unwrap();
    let set_generation = |byte: u8| {
        fs::write(firmware.join("new"), [byte; 4096]).unwrap();
        fs::rename(firmware.join("new"), firmware.join(GENERATION_DIRECTORY).join("raw")).unwrap();
    };
    set_generation(0x11);
    lab.kill(2);
    let command = lab.node(2).daemon_command();
    let mut unshare = tool("unshare");
    unshare.args(["--mount", "sh", "-c", "mount --bind \"$0\" /sys/firmware && exec \"$@\""]).arg(&firmware);
    unshare.arg(command.get_program()).args(command.get_args()).stderr(Stdio::null());
    let _daemon = BackgroundProcess(unshare.spawn().unwrap());
    let header_with = |generation: &str| {
        until("the log has the generation ID", WAIT_TIMEOUT, || {
            let log = fs::read(lab.node(2).dir.join("state/cluster/log")).map_err(|error| error.to_string())?;
            let mut values = serde_json::Deserializer::from_slice(&log[16..]).into_iter::<serde_json::Value>();
            let header = values.next().unwrap().unwrap();
            if header["binding"]["vm_generation"] == generation { Ok(header) } else { Err(header.to_string()) }
        })
    };
    let before = header_with(&"11".repeat(16));

    set_generation(0x22);
    assert_ne!(header_with(&"22".repeat(16))["number"], before["number"]);
    lab.wait_for_output(2, "quorum status", " of 3 ");
}

#[test]
fn host_name_that_is_an_address_is_refused_with_a_remedy_that_works() {
    let mut lab = VolumeLab::unjoined(2, None);
    lab.ok(1, "cluster init other --address 10.77.0.2");
    lab.kill(0);
    // The daemon runs without `--node`, in a UTS namespace of its own.
    let command = lab.node(0).daemon_command();
    let mut unshare = tool("unshare");
    let arguments = command.get_args().filter(|it| *it != "--node" && *it != "alpha");
    unshare.args(["--uts", "sh", "-c", "hostname 10.77.0.1 && exec \"$@\"", "sh"]).arg(command.get_program());
    let daemon = BackgroundProcess(unshare.args(arguments).stderr(Stdio::null()).spawn().unwrap());
    let init = "cluster init lab --address 10.77.0.1";
    lab.wait_for_output(0, init, "invalid node name \"10.77.0.1\"");
    let join = spawn_with_input(lab.node(0), &["cluster", "join"], &lab.ok(1, "cluster token"));
    for refusal in [lab.refused(0, init), String::from_utf8(join.wait_with_output().unwrap().stderr).unwrap()] {
        ["IP address", "host name", "--node NAME", "restart shimaid"].iter().for_each(|it| assert_has(&refusal, it));
    }
    drop(daemon);
    lab.start(0, None);
    assert_has(&lab.ok(0, init), "alpha is the first member");
}

#[test]
fn join_checks_its_address_and_replicates_through_nat() {
    let mut lab = VolumeLab::unjoined(3, None);
    // Each node translates between its address 10.77.0.N and a public one in 192.0.2.0/24, which no machine has.
    let translate = |side: usize, local: usize| {
        let public = side + 1;
        let script = format!(
            "ip address replace 10.77.0.{local}/24 dev wire0
            for n in 1 2 3; do ip route replace 192.0.2.$n via 10.77.0.$n; done
            iptables -t nat -F
            iptables -t nat -A PREROUTING -d 192.0.2.{public} -j DNAT --to 10.77.0.{local}
            iptables -t nat -A POSTROUTING -d 192.0.2.0/24 -j SNAT --to 192.0.2.{public}"
        );
        run(inside(&lab.network.namespaces[side], "sh").args(["-ec", &script]));
    };
    (0..3).for_each(|side| translate(side, side + 1));
    assert_has(&lab.refused(0, "cluster init lab --address 192.0.2.1"), "PUBLIC-IP,bind=LOCAL-IP");
    lab.ok(0, "cluster init lab --address 192.0.2.1,bind=10.77.0.1");
    let join = |side: usize, token: &str, address: &str| {
        let output = spawn_with_input(lab.node(side), &["cluster", "join", "--address", address], token)
            .wait_with_output()
            .unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    let token = lab.ok(0, "cluster token");
    assert_has(&join(1, &token, "192.0.2.2").unwrap_err(), "cannot listen");
    assert_has(&join(1, &token, "192.0.2.3,bind=10.77.0.2").unwrap_err(), "alpha cannot connect");
    assert!(!lab.ok(0, "cluster status").contains("bravo"));
    join(1, &token, "192.0.2.2,bind=10.77.0.2").unwrap();
    join(2, &lab.ok(1, "cluster token"), "192.0.2.3,bind=10.77.0.3").unwrap();
    lab.ok(0, "volume create pair --size 2M --nodes alpha,bravo");
    lab.ok(0, "volume create trio --size 2M --nodes alpha,bravo");
    lab.ok(0, "volume add-copy trio charlie");
    lab.wait_until_idle();

    translate(1, 12);
    lab.ok(1, "cluster readdress bravo=192.0.2.2,bind=10.77.0.12");
    until("the links of bravo have left its old address", WAIT_TIMEOUT, || {
        let filter = "-Htn state established src 10.77.0.2 and not sport 7780 and not dport 7780";
        let sockets = inside(&lab.node(1).namespace, "ss").args(filter.split(' ')).output().unwrap();
        if sockets.status.success() && sockets.stdout.is_empty() { Ok(()) } else { Err(format!("{sockets:?}")) }
    });
    lab.wait_until_idle();
    ["pair", "trio"].into_iter().for_each(|volume| lab.fill(volume, 5));
    lab.wait_until_idle();
    lab.kill(0);
    assert_eq!(["pair", "trio"].map(|volume| lab.size_and_fill(volume).1), [5, 5]);
}
