//! Tests of the placement program (`policy-exec`), and of fence devices that require unfencing.

use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::operations::{ShopCluster, install};
use std::fs;

/// A placement program that appends its input to `input` and prints the file `result`.
const POLICY: &str = "#!/bin/sh\ncd \"${0%/*}\" && cat >>told && cat answer\n";

#[test]
fn policy_exec_places_services_and_invalid_output_is_ignored() {
    let mut shop = ShopCluster::start();
    let dir = shop.lab.scratch().to_owned();
    install(&dir.join("policy"), POLICY);
    let mut round = 0;
    let mut answers = |shop: &ShopCluster, result: &str| {
        fs::write(dir.join("answer"), result).expect("the directory is writable");
        // Change the program's input, so that it runs again.
        round += 1;
        shop.run(&format!("node attribute alpha round={round}"));
    };
    answers(&shop, r#"{"shop": ["bravo"], "data-clone": ["bravo"]}"#);
    shop.run(&format!("property set policy-exec={}", dir.join("policy").display()));
    shop.wait_for_actions(&["stop alpha", "start bravo"]);
    shop.lab.wait_served_by(1);
    shop.wait_for_output("why shop", "policy-exec-shop-on-bravo");
    let input = fs::read_to_string(dir.join("told")).expect("the policy program was called");
    assert!(input.contains(r#""shop":{"running_on":["alpha"]"#), "{input}");

    answers(&shop, r#"{"shop": ["alpha", "charlie"]}"#);
    shop.wait_for_output("cluster status", r#"the result of policy-exec is ignored: it places shop on "charlie""#);
    shop.wait_for_actions(&[]);
    answers(&shop, r#"{"shop": []}"#);
    shop.wait_for_actions(&["stop bravo"]);
    answers(&shop, r#"{"shop": ["alpha"], "data-clone": ["bravo"]}"#);
    shop.wait_for_actions(&["start alpha"]);

    // The scheduler must not act on a loaded configuration until the program's constraints are in it again.
    let saved = dir.join("saved").display().to_string();
    answers(&shop, r#"{"shop": [], "data-clone": ["bravo"]}"#);
    shop.wait_for_actions(&["stop alpha"]);
    let lines = shop.run("config show");
    let lines = lines.lines().filter(|line| !line.contains("policy-exec-shop"));
    fs::write(&saved, lines.collect::<Vec<_>>().join("\n")).expect("the directory is writable");
    shop.run(&format!("config load {saved} --replace"));
    shop.wait_for_output("constraint list", "policy-exec-shop");
    shop.wait_for_actions(&[]);

    // A hanging program does not block a failover.
    shop.lab.wait_in_sync();
    shop.run("property set policy-exec=/usr/bin/yes");
    shop.wait_for_output("cluster status", "did not exit within");
    shop.lab.kill(1);
    shop.lab.wait_served_by(0);
    shop.run("property unset policy-exec");
    until("the policy's constraints are removed", WAIT_TIMEOUT, || {
        let constraints = shop.run("constraint list");
        if constraints.contains("policy-exec") { Err(constraints) } else { Ok(()) }
    });
}

/// A fence agent modelled on `fence_scsi`: a node with a key may use the disk. Unfencing fails while the file `broken`
/// exists.
const KEY_FENCE_AGENT: &str = r#"#!/bin/sh
cd "${0%/*}" || exit 1
while IFS='=' read -r name value; do
    case $name in action) action=$value ;; nodename) node=$value ;; esac
done
case $action in
    metadata)
        echo '<resource-agent name="fence_keys"><actions><action name="on" on_target="1" automatic="1"/>'
        echo '<action name="off"/><action name="status"/><action name="monitor"/></actions></resource-agent>' ;;
    on) [ ! -e broken ] && : >"key-$node" && echo "on $node" >>switched ;;
    off) rm -f "key-$node" && echo "off $node" >>switched ;;
    status) [ -e "key-$node" ] || exit 2 ;;
esac
"#;

#[test]
fn fenced_node_runs_nothing_until_rebooted_and_unfenced() {
    let mut lab = Lab::unstarted().with_fake_self_fence();
    let dir = lab.scratch().to_owned();
    install(&dir.join("fence_keys"), KEY_FENCE_AGENT);
    let agents = ("SHIMAI_FENCE_AGENTS", dir.display().to_string());
    lab.nodes.iter_mut().for_each(|node| node.environment.push(agents.clone()));
    let mut shop = ShopCluster::start_in(lab);
    let switched = |expected: &[&str]| {
        until(&expected.join(", "), WAIT_TIMEOUT, || {
            let text = fs::read_to_string(dir.join("switched")).unwrap_or_default();
            let mut lines: Vec<&str> = text.lines().collect();
            lines.sort_unstable();
            if lines == expected { Ok(()) } else { Err(text.clone()) }
        });
        fs::write(dir.join("switched"), "").expect("the directory is writable");
    };
    shop.run("stonith create disk fence_keys pcmk_host_list=alpha,bravo");
    shop.run("constraint location shop prefers alpha=50");
    shop.run("property set stonith-enabled=true");
    switched(&["on alpha", "on bravo"]);
    // Changed keys must not be mistaken for having been fenced.
    for node in ["alpha", "bravo"] {
        fs::remove_file(dir.join(format!("key-{node}"))).expect("the node was unfenced");
    }
    shop.run("stonith update disk pcmk_host_map=alpha:1;bravo:2");
    switched(&["on alpha", "on bravo"]);
    shop.wait_for_actions(&[]);

    fs::write(dir.join("stuck-alpha"), "").expect("the directory is writable");
    shop.crash("alpha");
    until("alpha has noticed and fenced itself", WAIT_TIMEOUT, || fs::read(dir.join("ended")));
    shop.lab.kill(0);
    // alpha learns that it was fenced only when it rejoins. Its reboot is therefore a second loss, which is fenced too.
    switched(&["off alpha", "off alpha"]);
    shop.wait_for_output("status", "OFFLINE: [ alpha ]");
    shop.wait_for_actions(&["start bravo"]);

    fs::remove_file(dir.join("stuck-alpha")).expect("the file exists");
    fs::write(dir.join("broken"), "").expect("the directory is writable");
    fs::remove_dir_all(shop.lab.nodes[0].run_dir()).expect("the run directory can be removed, as by a reboot");
    shop.lab.start(0);
    shop.wait_for_output("status", "alpha is not unfenced, so it runs no services: disk: on: exit code 1");
    shop.wait_for_actions(&[]);
    fs::remove_file(dir.join("broken")).expect("the file exists");
    switched(&["on alpha"]);
    shop.wait_for_actions(&["stop bravo", "start alpha"]);
}
