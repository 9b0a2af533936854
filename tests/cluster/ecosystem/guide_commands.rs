//! A guide to DRBD and Pacemaker, typed into two machines. Only the names, the paths and the program's name are changed.

use super::INSTALL;
use super::testbed::{NAMES, Testbed, poll_slowly};
use crate::harness::network::inside;
use crate::harness::tools::{find, output, run};

const MANUAL: &str = include_str!("../../../docs/guide/drbd/pcs-and-crm.md");
const RESOURCE: &str = include_str!("../../golden/data/guides/data.res");
const SETUP: &str = include_str!("../../golden/data/guides/setup.txt");
const CRM: &str = include_str!("../../golden/data/guides/crm.txt");
const WEB: &str = include_str!("../../golden/data/guides/web.txt");
const DATABASE: &str = include_str!("../../golden/data/guides/database.txt");
const FENCING: &str = include_str!("../../golden/data/guides/fencing.txt");
const GFS2: &str = include_str!("../../golden/data/guides/gfs2.txt");

/// The guide's commands that it does not show as one block. They need its web cluster.
const SINGLE_COMMANDS: &str = "
pcs resource agents
pcs resource describe ocf:heartbeat:IPaddr2
pcs constraint show
pcs constraint colocation show
pcs constraint order show
pcs resource disable WebServer
pcs resource enable WebServer
pcs resource cleanup WebServer
pcs resource failcount show
pcs resource move WebGroup ha-node2
pcs resource clear WebGroup
pcs property set maintenance-mode=true
pcs property set maintenance-mode=false
pcs node standby ha-node1
pcs node unstandby ha-node1
pcs config show
pcs stonith list";

/// With these, the guide's move would be undone at once.
const PREFERENCES: &str = "
pcs constraint location VirtualIP prefers ha-node1=100
pcs constraint location VirtualIP rule score=500 '#uname' eq ha-node1";

const REPLACED_COMMANDS: &str = "
pcs config backup cluster-backup
pcs config restore cluster-backup.tar.bz2
pcs cluster destroy --all";

const CHANGES: [(&str, &str); 5] = [
    ("ha-node1", "alpha"),
    ("ha-node2", "bravo"),
    ("/dev/sdb1", "/dev/vg/data"),
    ("drbd_resource=webdata", "drbd_resource=data"),
    ("systemd:httpd", "systemd:nginx"),
];

/// A fence agent that reports the power state, which two nodes need. It does not switch the power on again.
const POWER_SWITCH: &str = r#"#!/bin/sh
[ $# = 0 ] && eval "$(grep -E '^(action|nodename)=')"
is_on() { grep -qs 'populated 1' /run/power/$nodename/cgroup.events; }
case ${action:-metadata} in
    metadata) echo '<resource-agent name="fence_switch"><parameters/><actions>
        <action name="on"/><action name="off"/><action name="status"/><action name="monitor"/></actions></resource-agent>' ;;
    off) while is_on; do echo 1 >/run/power/$nodename/cgroup.kill; sleep 0.1; done ;;
    status) is_on || exit 2 ;;
esac
"#;

const PAGE: &str = "from the volume";

fn changed(text: &str) -> String {
    CHANGES.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

/// The `pcs` and `crm` commands of a text, for `shimai`.
fn commands(text: &str) -> Vec<String> {
    let for_shimai = |line: &str| {
        let (program, rest) = line.trim_start_matches("$ sudo ").split_once(' ')?;
        ["pcs", "crm"].contains(&program).then(|| format!("shimai {rest}"))
    };
    changed(text).replace("\\\n", "").lines().filter_map(for_shimai).collect()
}

fn type_in(testbed: &Testbed, text: &str) {
    for command in commands(text) {
        println!("{command}\n{}", testbed.sh(0, &command));
    }
}

/// Types commands of which some may be refused, and returns the next command that each refusal names.
fn equivalents(testbed: &Testbed, text: &str) -> Vec<String> {
    let refusals = commands(text).into_iter().filter_map(|command| testbed.try_sh(0, &command).err());
    refusals.map(|it| next_command(&it).unwrap_or_else(|| panic!("no next command: {it}")).to_owned()).collect()
}

fn next_command(refusal: &str) -> Option<&str> {
    let inline = || refusal.split_once(" (next: ")?.1.trim_end().strip_suffix(')');
    refusal.split_once("\nnext: ").map(|it| it.1).or_else(inline)
}

/// Returns a cluster of two machines, in the guide's network.
fn two_nodes() -> Testbed {
    ["nginx", "nbdfuse", "curl"].into_iter().for_each(|program| drop(find(program)));
    let testbed = Testbed::new(2, 32);
    for (side, namespace) in testbed.network.namespaces.iter().chain([&testbed.network.hub]).enumerate() {
        let address = format!("192.168.1.{}/24", 101 + side);
        let link = if side < 2 { "wire0" } else { "switch" };
        run(inside(namespace, "ip").args(["address", "add", &address, "dev", link]));
    }
    testbed.sh_on_both("dpkg -i shimai.deb && ln -sf /usr/bin/shimai /usr/sbin/drbdadm");
    testbed.run_section(INSTALL, "Privileges");
    testbed.sh(
        0,
        "until shimai check liveness; do sleep 0.1; done; shimai cluster init ha-cluster --address 192.168.1.101",
    );
    testbed.wait(
        1,
        &format!("echo {} | shimai cluster join --address 192.168.1.102", testbed.sh(0, "shimai cluster token")),
    );
    let expected = ["shimai cluster init NAME", "shimai cluster init ha-cluster", "systemctl enable shimaid"];
    assert_eq!(equivalents(&testbed, SETUP), expected);
    testbed
}

/// The guide's chapter on DRBD. It leaves the volume mounted on alpha, with a web page.
fn replicate(testbed: &Testbed) {
    testbed.write_file("/etc/drbd.d/data.res", &changed(RESOURCE));
    testbed.sh_on_both("drbdadm create-md data");
    testbed.sh_on_both("drbdadm up data");
    testbed.sh(0, "mkdir /mnt/data");
    for line in ["drbdadm primary --force data", "mkfs.ext4 /dev/drbd0", "mount /dev/drbd0 /mnt/data"] {
        testbed.sh(0, line);
    }
    testbed.wait(0, "drbdadm status | grep peer-disk:UpToDate");
    testbed.sh(0, &format!("mkdir /mnt/data/html && echo {PAGE} >/mnt/data/html/index.html && sync -f /mnt/data"));
}

/// Waits until a third machine gets `expected` from the virtual IP.
fn wait_for_page(testbed: &Testbed, expected: &str) {
    poll_slowly("the virtual IP serves the page", || {
        let mut curl = inside(&testbed.network.hub, "curl");
        let page = output(curl.args(["-sS", "--noproxy", "*", "--max-time", "1", "http://192.168.1.100/"]));
        (page.stdout.trim_ascii() == expected.as_bytes()).then_some(()).ok_or_else(|| format!("{page:?}"))
    });
}

fn wait_until_in_sync(testbed: &Testbed) {
    testbed.wait(0, "shimai status | grep -F 'up to date on [ alpha bravo ]' && shimai quorum status | grep '2 of 2'");
}

#[test]
fn web_cluster_serves_its_volume_before_and_after_a_power_cut() {
    let mut testbed = two_nodes();
    replicate(&testbed);
    // The cluster takes the Primary over while it is mounted and written.
    let writer =
        "n=0; while [ ! -e /run/stop ]; do n=$((n + 1)); echo $n >>/mnt/data/log && sync /mnt/data/log || exit; done";
    testbed.sh(0, &format!("({writer}; echo $n >/run/written) >/dev/null 2>&1 &"));
    type_in(&testbed, WEB);
    wait_for_page(&testbed, PAGE);
    wait_until_in_sync(&testbed);
    let written = testbed.wait(0, "touch /run/stop && grep . /run/written");
    testbed.sh(0, "systemctl is-active nginx && echo changed >/var/www/html/index.html && sync -f /var/www");

    testbed.power_off(0);
    // The guide has no fence device yet, so the survivor names the command that the operator types.
    let advice = testbed.wait(1, "shimai status | grep -m 1 next: | grep -o 'shimai stonith confirm [a-z]*'");
    testbed.sh(1, &advice);
    wait_for_page(&testbed, "changed");
    testbed.sh(1, &format!("seq {written} | cmp - /var/www/log"));

    testbed.power_on(0);
    wait_until_in_sync(&testbed);
    testbed.write_file("/usr/sbin/fence_switch", POWER_SWITCH);
    testbed.sh(0, "shimai stonith create switch fence_switch pcmk_host_list=alpha,bravo switches-power=yes");
    testbed.sh(0, "shimai property set stonith-enabled=true no-quorum-policy=stop && shimai wait");
    testbed.sh(1, "systemctl is-active nginx && echo again >/var/www/html/index.html && sync -f /var/www");
    testbed.power_off(1);
    wait_for_page(&testbed, "again");
}

#[test]
fn other_commands_work_or_name_their_equivalents() {
    let testbed = two_nodes();
    replicate(&testbed);
    testbed.sh(0, "umount /mnt/data && drbdadm secondary data && ln -s /usr/bin/shimai /usr/sbin/pcs -f");

    // As in "Clusters from Scratch", the changes go to a file first.
    testbed.sh(0, "pcs cluster cib web.xml && cp web.xml original.xml");
    for command in commands(WEB) {
        testbed.sh(0, &command.replacen("shimai", "pcs -f web.xml", 1));
    }
    testbed.sh(0, "! pcs resource config WebData && pcs cluster cib-push web.xml diff-against=original.xml");
    wait_for_page(&testbed, PAGE);
    assert!(
        testbed
            .try_sh(0, "pcs cluster cib-push web.xml diff-against=original.xml")
            .unwrap_err()
            .contains("has changed")
    );
    wait_until_in_sync(&testbed);
    for save in ["saved", "saved --xml"] {
        let loaded = testbed.sh(0, &format!("shimai config save {save} && shimai config load saved --replace"));
        assert!(loaded.ends_with("nothing has changed"), "{loaded}");
    }

    type_in(&testbed, SINGLE_COMMANDS);
    type_in(&testbed, PREFERENCES);
    let wait_for_group = |node: &str| testbed.wait(0, &format!("shimai status | grep 'WebServer.*Started {node}'"));
    wait_for_group(NAMES[0]);
    wait_until_in_sync(&testbed);
    testbed.sh(0, &equivalents(&testbed, "pcs resource move WebGroup ha-node2").concat());
    wait_for_group(NAMES[1]);
    type_in(&testbed, "pcs resource clear WebGroup");
    wait_for_group(NAMES[0]);
    wait_for_page(&testbed, PAGE);
    assert_eq!(equivalents(&testbed, REPLACED_COMMANDS).len(), 3);
    let cloned = commands(GFS2).into_iter().find(|command| command.contains("fstype=gfs2")).unwrap();
    assert!(testbed.try_sh(0, &cloned).unwrap_err().contains("keep Pacemaker with the agent ocf:shimai:volume"));

    testbed.sh(0, "shimai resource delete WebGroup && shimai resource delete WebData --wait");
    // The guide creates the web server with `pcs` before it shows `crm`.
    testbed.sh(0, "shimai resource create WebServer systemd:nginx");
    assert_eq!(equivalents(&testbed, CRM), ["shimai config save FILE"]);
    testbed.wait(0, &format!("shimai status | grep -E 'VirtualIP.*Started ({})'", NAMES[..2].join("|")));

    // These machines have no database and no fence hardware, so the cluster only stores the commands.
    testbed.sh(0, "shimai property set maintenance-mode=true && shimai resource delete WebGroup");
    type_in(&testbed, DATABASE);
    type_in(&testbed, &FENCING.replace("pcs stonith fence", "#"));
    let devices = testbed.sh(0, "shimai stonith show");
    assert!(devices.contains("ipmi-fence-node2") && !devices.contains("PgVIP"), "{devices}");
}

#[test]
fn manual_example_mounts_the_newer_copy_of_a_resource_that_is_down() {
    let testbed = two_nodes();
    replicate(&testbed);
    // The agent `disk` adopts only the device of `drbdadm primary`.
    let create = "shimai attach-device data && shimai resource create data ocf:linbit:drbd promotable";
    assert!(testbed.try_sh(0, create).unwrap_err().contains("run `shimai detach-device` first"));
    testbed.sh(0, "umount /mnt/data && drbdadm down data");
    testbed.sh(1, "drbdadm primary --force data && mount /dev/drbd0 /mnt && echo newer >/mnt/html/index.html");
    testbed.sh(1, "umount /mnt && drbdadm down data");
    // The machines have the real tools, and their path lacks `/usr/local`.
    testbed.run_all_blocks(&MANUAL.replace("ln -s", "ln -sf").replace("/local/", "/").replace("\n## ", "\n"), "# pcs");
    // After a short resync, either node may be chosen.
    wait_until_in_sync(&testbed);
    let primary = usize::from(testbed.try_sh(0, "shimai check primary").is_err());
    testbed.wait(primary, "grep newer /var/www/html/index.html");
    // The manual makes its links only on the first node.
    testbed.sh(primary, "ln -sf /usr/bin/shimai /usr/sbin/crm && crm node standby");
    testbed.wait(1 - primary, "grep newer /var/www/html/index.html");
}
