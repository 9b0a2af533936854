//! Fences a node of a running cluster with the distribution's `fence_ipmilan` and OpenIPMI's BMC simulator.

use crate::harness::network::inside;
use crate::harness::tools::spawn;
use crate::operations::{BackgroundProcess, ShopCluster, install};
use std::fmt::Display;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The chassis control script for the simulated BMC. `$1` is the PID of the node's daemon.
const CHASSIS: &str = r#"#!/bin/sh
case "$2 $3 $4" in
    "get power ") if grep -qs '^State:.[^ZX]' "/proc/$1/status"; then echo power:1; else echo power:0; fi ;;
    "set power 0") kill -KILL "$1" && echo "power off" >>"${0%/*}/diary" ;;
esac
"#;

const COMMANDS: &str = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";

/// Starts a simulated BMC at `address` in the switch's namespace. `chassis` is its power control script, which receives
/// `machine` as its first argument.
pub(crate) fn bmc(hub: &str, address: &str, dir: &Path, chassis: &str, machine: impl Display) -> BackgroundProcess {
    let path = |name: &str| dir.join(name);
    install(&path("chassis"), chassis);
    let lan = format!(
        "name \"alpha\"\nset_working_mc 0x20\nstartlan 1\naddr {address} 623\npriv_limit admin\nallowed_auths_admin md5\n\
         guid a123456789abcdefa123456789abcdef\nendlan\nchassis_control \"{} {machine}\"\nstartnow false\n\
         user 2 true \"ha\" \"sesame\" admin 10 md5\n",
        path("chassis").display()
    );
    for (name, text) in [("lan.conf", lan.as_str()), ("commands", COMMANDS), ("password", "sesame")] {
        fs::write(path(name), text).expect("the directory is writable");
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o600)).expect("the file is ours");
    }
    let mut command = inside(hub, "ipmi_sim");
    command.current_dir(dir).args(["-c", "lan.conf", "-f", "commands", "-s", ".", "-n"]);
    BackgroundProcess(spawn(&mut command, &path("bmc.log")))
}

#[test]
fn a_node_whose_service_does_not_stop_loses_its_power_at_the_second_level() {
    let shop = ShopCluster::start();
    let _bmc = bmc(&shop.lab.network.hub, "10.77.0.254", shop.lab.scratch(), CHASSIS, shop.lab.nodes[0].process());
    let dir = shop.lab.scratch().display();
    let ipmi = "fence_ipmilan ip=10.77.0.254 username=ha lanplus=1 cipher=3 pcmk_host_list=alpha";
    shop.run("stonith create disk fence_scsi --disabled");
    shop.wait_for_output("resource config disk", "provides=unfencing");
    shop.assert_refused(&format!("stonith create bmc {ipmi} pasword=x"), "no parameter pasword");
    // An inline password causes a warning, not a failure.
    shop.run(&format!("stonith create bmc {ipmi} password=sesame"));
    shop.wait_for_output("timeline -1", "bmc started");
    shop.wait_for_actions(&[]);
    assert!(!shop.run("timeline -1").contains("bmc failed"));
    shop.run(&format!("stonith update bmc password=@{dir}/password"));
    shop.run(&format!("stonith create other fence_dummy status_file={dir}/other pcmk_host_list=bravo"));
    shop.assert_refused("fence check", "stonith-enabled=true");
    shop.run("property set stonith-enabled=true stonith-action=off");
    shop.wait_for_output("fence check", "bmc: alpha is on");

    shop.run(&format!("stonith create broken {ipmi} password=wrong pcmk_off_retries=1"));
    shop.run("stonith level add 1 alpha broken");
    shop.run("stonith level add 2 alpha bmc");
    shop.assert_refused("fence check", "broken: PROBLEM: the device does not respond");
    fs::write(shop.lab.scratch().join("stuck-alpha"), "").expect("the directory is writable");
    shop.crash("alpha");
    shop.wait_for_actions(&["power off", "start bravo"]);
    shop.lab.wait_served_by(1);
    shop.wait_for_output("fence list", "level 1, broken off: exit code");
    shop.wait_for_output("timeline -1 --causes", "Fencing of alpha succeeded, as bmc says");
}
