//! Tests of the placement program (`policy-exec`), and of fence devices that require unfencing.

use crate::harness::wait::until;
use crate::lab::{Lab, PATIENCE};
use crate::operations::{Shop, install};
use std::fs;

/// A placement program that appends its input to `told` and prints the file `answer`.
const POLICY: &str = "#!/bin/sh\ncd \"${0%/*}\" && cat >>told && cat answer\n";

#[test]
fn policy_exec_places_services_and_invalid_output_is_ignored() {
    let mut shop = Shop::open();
    let folder = shop.lab.scratch().to_owned();
    install(&folder.join("policy"), POLICY);
    let mut round = 0;
    let mut answers = |shop: &Shop, answer: &str| {
        fs::write(folder.join("answer"), answer).expect("the folder is ours");
        // Change the program's input, so that it runs again.
        round += 1;
        shop.types(&format!("node attribute alpha round={round}"));
    };
    answers(&shop, r#"{"shop": ["bravo"], "data-clone": ["bravo"]}"#);
    shop.types(&format!("property set policy-exec={}", folder.join("policy").display()));
    shop.does(&["stop alpha", "start bravo"]);
    shop.lab.wait_served_by(1);
    shop.says("why shop", "policy-exec-shop-on-bravo");
    let told = fs::read_to_string(folder.join("told")).expect("it was asked");
    assert!(told.contains(r#""shop":{"running_on":["alpha"]"#), "{told}");

    answers(&shop, r#"{"shop": ["alpha", "charlie"]}"#);
    shop.says("cluster status", r#"the result of policy-exec is ignored: it places shop on "charlie""#);
    shop.does(&[]);
    answers(&shop, r#"{"shop": []}"#);
    shop.does(&["stop bravo"]);
    answers(&shop, r#"{"shop": ["alpha"], "data-clone": ["bravo"]}"#);
    shop.does(&["start alpha"]);

    // The scheduler must not act on a loaded configuration until the program's constraints are in it again.
    let saved = folder.join("saved").display().to_string();
    answers(&shop, r#"{"shop": [], "data-clone": ["bravo"]}"#);
    shop.does(&["stop alpha"]);
    let lines = shop.types("config show");
    let lines = lines.lines().filter(|line| !line.contains("policy-exec-shop"));
    fs::write(&saved, lines.collect::<Vec<_>>().join("\n")).expect("the folder is ours");
    shop.types(&format!("config load {saved} --replace"));
    shop.says("constraint list", "policy-exec-shop");
    shop.does(&[]);

    // A hanging program does not block a failover.
    shop.lab.wait_in_sync();
    shop.types("property set policy-exec=/usr/bin/yes");
    shop.says("cluster status", "did not exit within");
    shop.lab.kill(1);
    shop.lab.wait_served_by(0);
    shop.types("property unset policy-exec");
    until("nothing of it is left", PATIENCE, || {
        let constraints = shop.types("constraint list");
        if constraints.contains("policy-exec") { Err(constraints) } else { Ok(()) }
    });
}

/// A fence agent modelled on `fence_scsi`: a node with a key may use the disk. Unfencing fails while the file `broken`
/// exists.
const KEYS: &str = r#"#!/bin/sh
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
    let mut lab = Lab::apart().mortal();
    let folder = lab.scratch().to_owned();
    install(&folder.join("fence_keys"), KEYS);
    let agents = ("SHIMAI_FENCE_AGENTS", folder.display().to_string());
    lab.nodes.iter_mut().for_each(|node| node.environment.push(agents.clone()));
    let mut shop = Shop::open_in(lab);
    let switched = |expected: &[&str]| {
        until(&expected.join(", "), PATIENCE, || {
            let text = fs::read_to_string(folder.join("switched")).unwrap_or_default();
            let mut lines: Vec<&str> = text.lines().collect();
            lines.sort_unstable();
            if lines == expected { Ok(()) } else { Err(text.clone()) }
        });
        fs::write(folder.join("switched"), "").expect("the folder is ours");
    };
    shop.types("stonith create disk fence_keys pcmk_host_list=alpha,bravo");
    shop.types("constraint location shop prefers alpha=50");
    shop.types("property set stonith-enabled=true");
    switched(&["on alpha", "on bravo"]);
    // Changed keys must not be mistaken for having been fenced.
    for node in ["alpha", "bravo"] {
        fs::remove_file(folder.join(format!("key-{node}"))).expect("it was let in");
    }
    shop.types("stonith update disk pcmk_host_map=alpha:1;bravo:2");
    switched(&["on alpha", "on bravo"]);
    shop.does(&[]);

    fs::write(folder.join("stuck-alpha"), "").expect("the folder is ours");
    shop.crash("alpha");
    until("alpha has found out, and ended itself", PATIENCE, || fs::read(folder.join("ended")));
    shop.lab.kill(0);
    shop.does(&["start bravo"]);
    switched(&["off alpha"]);

    fs::remove_file(folder.join("stuck-alpha")).expect("it is there");
    fs::write(folder.join("broken"), "").expect("the folder is ours");
    fs::remove_dir_all(shop.lab.nodes[0].run_dir()).expect("a reboot empties it");
    shop.lab.start(0);
    shop.says("status", "alpha is not unfenced, so it runs no services: disk: on: exit code 1");
    shop.does(&[]);
    fs::remove_file(folder.join("broken")).expect("it is there");
    switched(&["on alpha"]);
    shop.does(&["stop bravo", "start alpha"]);
}
