//! Tests the packaged agents under real Corosync and Pacemaker, on machines that can power each other off.

use super::balancers::HTTPD;
use super::clients::wait_for_increase;
use super::testbed::{NAMES, Testbed, poll_slowly};
use super::{INSTALL, RES_FILES, Server, doc_file, failover_count};
use crate::harness::network::inside;
use crate::harness::pacemaker::{CIB, corosync_configuration};
use crate::harness::tools::{find, run, spawn};
use crate::harness::wait::{LONG, until};
use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

const PAGE: &str = include_str!("../../../docs/guide/drbd/pacemaker.md");
const GUIDE: &str = include_str!("../../golden/data/guides/web.txt");

/// Corosync's default token timeout in milliseconds.
const TOKEN: u32 = 3000;
const CONSTRAINT: &str = "cibadmin --query --scope constraints | grep drbd-fence-by-handler";

const POWER_SWITCH: &str = r#"#!/bin/sh
[ $# = 0 ] && eval "$(grep -E '^(action|nodename)=')"
case ${action:-metadata} in
    metadata) echo '<resource-agent name="fence_switch"><parameters/><actions><action name="reboot"/></actions></resource-agent>' ;;
    reboot) while grep -qs 'populated 1' /run/power/$nodename/cgroup.events; do echo 1 >/run/power/$nodename/cgroup.kill; sleep 0.1; done ;;
esac
"#;

/// The test application: a CGI script that appends a number to a file, syncs it, and then echoes it.
const APPEND_CGI: &str =
    "#!/bin/sh\necho $QUERY_STRING >>/var/www/book && sync /var/www/book && printf '\\r\\n%s\\n' $QUERY_STRING\n";
const CLIENT: &str = "while n=$((n + 1)); do curl -sf -m 2 192.168.1.100/cgi-bin/book?$n; sleep 0.1; done";

/// Returns the `.res` guide's pair, with the fencing handlers from the Pacemaker guide.
fn pair(resource: &str) -> Testbed {
    ["pcs", "crm", "pacemakerd", "nbdfuse"].into_iter().for_each(|program| drop(find(program)));
    let testbed = Testbed::new(2, 32);
    testbed.run_section(RES_FILES, "Replicate a disk");
    testbed.sh(0, "shimai attach-device data && mkfs.ext4 -q /dev/drbd0 && mount /dev/drbd0 /mnt");
    testbed.write_file("/mnt/cgi-bin/book", APPEND_CGI);
    testbed.sh(0, "umount /mnt && shimai detach-device data");
    testbed.sh_on_both("systemctl disable --now shimai@data");
    testbed.run_section(INSTALL, "Privileges");
    let fencing = doc_file(PAGE, "in the resource")
        .replace("net {", "net { ping-int 4; ping-timeout 20; timeout 30; connect-int 4;");
    // The `.res` guide's resource has a `net` section, which the page's options join.
    let (net, handlers) = fencing.split_once('}').expect("the page has a net section");
    let text = testbed.sh(0, "cat /etc/drbd.d/data.res").replace("net {", &format!("{handlers}{net}"));
    let text = text.replace("data {", &format!("{resource} {{"));
    testbed.write_file("/etc/drbd.d/data.res", &text);
    testbed
}

pub(super) fn start_cluster(testbed: &Testbed) {
    testbed.write_file("/etc/corosync/corosync.conf", &corosync_configuration(TOKEN));
    testbed.write_file("/cib.xml", CIB);
    testbed.sh_on_both(
        "install -o hacluster -g haclient /cib.xml /var/lib/pacemaker/cib && systemctl enable --now corosync pacemaker",
    );
    wait_until_idle(testbed);
}

fn wait_until_idle(testbed: &Testbed) {
    testbed.wait(0, "s=$(crmadmin -t 2s -S alpha; crmadmin -t 2s -S bravo); echo $s | grep S_IDLE | grep S_NOT_DC");
}

/// Waits until one node is promoted and runs `service` and the other could take over. Returns the promoted node.
fn wait_for_promoted(testbed: &Testbed, service: &str) -> usize {
    poll_slowly("the cluster is healthy", || {
        let side = testbed.wait_for_primary();
        let one = NAMES[side];
        let other = NAMES[1 - side];
        let status = testbed.try_sh(side, &format!("! {CONSTRAINT} && crm_mon -1 -A"))?;
        let has_service =
            status.lines().any(|line| line.contains(service) && line.ends_with(&format!("Started {one}")));
        let has_roles =
            [format!(" Promoted: [ {one} ]"), format!("Unpromoted: [ {other} ]")].iter().all(|it| status.contains(it));
        if has_service && has_roles && status.matches(": 10000").count() == 2 { Ok(side) } else { Err(status) }
    })
}

/// Powers off `side` and returns the seconds until the other node is promoted.
fn power_off_and_time(testbed: &mut Testbed, side: usize, is_promoted: impl Fn(&Testbed, usize) -> bool) -> f32 {
    wait_until_idle(testbed);
    let started = Instant::now();
    testbed.power_off(side);
    until("the other one is promoted", LONG, || is_promoted(testbed, 1 - side).then_some(()).ok_or("not yet"));
    started.elapsed().as_secs_f32()
}

fn print_failover_times(what: &str, mut seconds: Vec<f32>) {
    seconds.sort_by(f32::total_cmp);
    println!(
        "{what}: {} failovers, median {:.1} s, worst {:.1} s",
        seconds.len(),
        seconds[seconds.len() / 2],
        seconds[seconds.len() - 1]
    );
}

fn web_cluster() -> Testbed {
    let testbed = pair("webdata");
    for (side, namespace) in testbed.network.namespaces.iter().chain([&testbed.network.hub]).enumerate() {
        let address = format!("192.168.1.{}/24", 101 + side);
        let link = if side < 2 { "wire0" } else { "switch" };
        run(inside(namespace, "ip").args(["address", "add", &address, "dev", link]));
    }
    testbed.write_file("/etc/systemd/system/httpd.service", HTTPD);
    testbed.write_file("/usr/sbin/fence_switch", POWER_SWITCH);
    start_cluster(&testbed);
    testbed.sh(0, "pcs stonith create switch fence_switch pcmk_host_list=alpha,bravo");
    testbed
        .sh(0, "crm_attribute -n stonith-enabled -v true && crm_attribute -t rsc_defaults -n resource-stickiness -v 1");
    for line in GUIDE.replace("\\\n", "").lines().filter_map(|line| line.strip_prefix("$ sudo ")) {
        testbed.sh(0, &line.replace("ocf:linbit:drbd", "ocf:shimai:volume"));
    }
    testbed.sh(0, "crm_resource --wait && pcs resource cleanup");
    testbed
}

#[test]
fn the_guides_web_cluster_loses_nothing() {
    let mut testbed = web_cluster();
    let log = testbed.dir.path().join("acknowledged");
    let client = Server(spawn(inside(&testbed.network.hub, "sh").args(["-c", CLIENT]), &log));
    let makes_progress =
        || wait_for_increase("the client is served", || fs::read_to_string(&log).unwrap().lines().count());

    let first = wait_for_promoted(&testbed, "WebServer");
    makes_progress();
    testbed.sh(0, &format!("pcs node standby {} --wait", NAMES[first]));
    testbed.sh(1 - first, "systemctl is-active httpd && pcs node unstandby --all");
    let home = 1 - wait_for_promoted(&testbed, "WebServer");
    testbed.sh(0, &format!("crm resource move WebGroup {}", NAMES[home]));
    testbed.wait(home, "systemctl is-active httpd && pcs resource clear WebGroup");

    // Cut only replication: the Primary continues, and a constraint keeps the stale copy from being promoted.
    let primary = wait_for_promoted(&testbed, "WebServer");
    testbed.network.drop_replication();
    testbed.wait(1 - primary, CONSTRAINT);
    makes_progress();
    testbed.sh(1 - primary, "! shimai primary webdata");
    testbed.network.heal();

    let mut seconds = Vec::new();
    for _ in 0..failover_count(3, 50) {
        let primary = wait_for_promoted(&testbed, "WebServer");
        makes_progress();
        seconds.push(power_off_and_time(&mut testbed, primary, |testbed, side| {
            testbed.path(side, "/dev/drbd0").is_symlink()
        }));
        makes_progress();
        testbed.power_on(primary);
    }
    print_failover_times("ocf:shimai:volume", seconds);

    // Partition the nodes completely, with the Primary losing the fencing race.
    let primary = wait_for_promoted(&testbed, "WebServer");
    testbed.sh(
        0,
        &format!("crm_resource -r switch -p pcmk_delay_base -v {}:30s && crm_resource --wait", NAMES[1 - primary]),
    );
    testbed.network.partition(0, 1);
    poll_slowly("the node is fenced", || if testbed.has_power(primary) { Err("it runs".into()) } else { Ok(()) });
    makes_progress();
    drop(client);
    let records = testbed.sh(1 - primary, "cat /var/www/book");
    let acknowledged = fs::read_to_string(&log).unwrap();
    let records: BTreeSet<&str> = records.lines().collect();
    assert_eq!(
        acknowledged.lines().find(|number| !records.contains(number)),
        None,
        "an acknowledged record is missing"
    );
    println!("{} writes were acknowledged", acknowledged.lines().count());
    if let count @ 1.. = failover_count(0, 10) {
        testbed.network.heal();
        testbed.power_on(primary);
        measure_stateful(&mut testbed, count);
    }
}

/// Measures Pacemaker's baseline failover time with `ocf:pacemaker:Stateful`.
fn measure_stateful(testbed: &mut Testbed, count: usize) {
    wait_for_promoted(testbed, "WebServer");
    testbed.sh(0, "pcs resource disable WebGroup WebData-clone --wait && crm_resource -r switch -d pcmk_delay_base");
    testbed.sh(0, "pcs resource create Alone ocf:pacemaker:Stateful state=/run/alone promotable");
    let is_promoted = |testbed: &Testbed, side| {
        fs::read_to_string(testbed.path(side, "/run/alone")).is_ok_and(|it| it.starts_with("Promoted"))
    };
    let seconds = (0..count).map(|_| {
        testbed.wait(0, "crm_mon -1 | grep -A1 ' Promoted:' | grep Unpromoted:");
        let side = usize::from(is_promoted(testbed, 1));
        let seconds = power_off_and_time(testbed, side, is_promoted);
        testbed.power_on(side);
        seconds
    });
    print_failover_times("ocf:pacemaker:Stateful", seconds.collect());
}

#[test]
fn the_pages_snippet_promotes_and_our_scheduler_reads_that_cluster() {
    let testbed = pair("webdata");
    start_cluster(&testbed);
    testbed.sh(0, "pcs resource create Web ocf:pacemaker:Dummy --group WebGroup");
    testbed.run_section(PAGE, "Promotable resource");
    let side = wait_for_promoted(&testbed, "Dummy");
    let plan = testbed.run_section(include_str!("../../../docs/dev/scheduler.md"), "# ");
    assert!(plan.contains(&format!("Web: Started on {}", NAMES[side])), "{plan}");

    // Add a stale fencing constraint, as if the unfence handler had not run.
    let rule = format!("id=left role=Promoted score=-INFINITY '#uname' ne {}", NAMES[side]);
    let monitor = "OCF_RESKEY_drbd_resource=webdata /usr/lib/ocf/resource.d/shimai/volume monitor";
    testbed.sh(side, &format!("pcs constraint location WebData-clone rule constraint-id=drbd-fence-by-handler-webdata-WebData-clone {rule}"));
    testbed.wait(side, &format!("OCF_RESKEY_unfence_if_all_uptodate=true {monitor}; ! {CONSTRAINT}"));
}

/// A wrapper that precedes `shimai` on the agent's path, and kills the agent once, after a successful promotion.
const KILL_AFTER_PROMOTE: &str = "#!/bin/sh\n/usr/bin/shimai \"$@\" || exit\n\
    case $* in --timeout*[0-9]' primary data') rm /usr/sbin/shimai; pkill -9 -f 'shimai/volume promote' ;; esac\n";

#[test]
fn a_killed_agent_and_maintenance_do_no_harm_and_a_split_brain_is_refused() {
    let testbed = pair("data");
    start_cluster(&testbed);
    testbed.write_file("/usr/sbin/shimai", KILL_AFTER_PROMOTE);
    testbed.run_section(include_str!("../../../docs/reference/drbd-examples.md"), "Device and address");
    testbed.wait(0, "crm_mon -1 | grep 'Data.* promote .*signal'");
    let primary = wait_for_promoted(&testbed, "Address");
    testbed.wait(primary, "e2fsck -n /dev/data");
    testbed.sh(primary, "dpkg --remove shimai 2>&1 | grep 'has block devices' && shimai check-device data");

    // A downed resource stays down in maintenance mode, and is restarted afterwards.
    testbed.sh(0, "pcs property set maintenance-mode=true && crm_resource --wait");
    testbed.sh(1 - primary, "shimai down data && crm_resource --refresh -r Data -N $(hostname) && crm_resource --wait && ! shimai check uptodate");
    testbed.sh(0, "pcs property set maintenance-mode=false");

    // Kill the daemon while its block device is attached.
    testbed.sh(wait_for_promoted(&testbed, "Disk"), "systemctl kill --signal KILL shimaid");
    let primary = wait_for_promoted(&testbed, "Address");
    testbed.wait(primary, "shimai check-device data && ip address | grep 10.77.0.100");

    // There is no fencing here, so each node considers the other one lost.
    wait_until_idle(&testbed);
    testbed.sh_on_both("sed -i 's/^PATIENCE_SECONDS=.*/PATIENCE_SECONDS=8/' /usr/lib/shimai/fence-peer");
    testbed.network.partition(0, 1);
    testbed.wait(1 - primary, "journalctl -u shimaid | grep 'does not respond and was not fenced'");
    testbed.sh(1 - primary, "! shimai check primary");
    testbed.sh(primary, "shimai check read-write | grep suspended");
    testbed.network.heal();
    testbed.wait_for_primary();
}

#[test]
fn ocf_tester_passes_each_agent_and_wrong_calls_have_their_codes() {
    ["ocf-tester", "xmllint"].into_iter().for_each(|program| drop(find(program)));
    let testbed = Testbed::new(2, 32);
    testbed.run_section(RES_FILES, "Replicate a disk");
    let agents = "/usr/lib/ocf/resource.d/shimai";
    // An idle client would keep the volume open after the virtual IP is removed.
    let vip = format!("OCF_RESKEY_ip=10.77.0.100 {agents}/vip");
    testbed.open_ports();
    testbed.wait(0, &format!("shimai check replica && shimai primary data; shimai check primary && {vip} start"));
    testbed.sh(1, "systemd-run qemu-io -f raw nbd://10.77.0.100/data -c 'write -P 5 0 4k' -c 'sleep 999999'");
    testbed.wait(0, "qemu-io -f raw nbd://localhost/data -c 'read -P 5 0 4k'");
    testbed.sh(
        0,
        &format!("! shimai secondary data && {vip} stop && ! ss -Htn state established src 10.77.0.100 | grep ."),
    );
    testbed.wait(0, "shimai secondary data && shimai primary data");
    for (agent, parameters) in
        [("export", "volume=data"), ("vip", "ip=10.77.0.100 -o drbd_resource=data"), ("volume", "drbd_resource=data")]
    {
        testbed.sh(0, &format!("ocf-tester -n tested -o {parameters} {agents}/{agent}"));
    }
    testbed.sh(0, "pcs stonith describe fence_shimai | grep plug && systemctl stop shimaid");
    for (parameters, call, code) in [
        ("", "export start", 6),
        ("", "vip start", 6),
        ("", "export dance", 3),
        ("volume=other", "export validate-all", 2),
        ("volume=data device=here", "export validate-all", 6),
        ("volume=data device=/etc/hosts", "export start", 5),
        ("volume=data device=/etc/os-release", "export start", 5),
        ("volume=data", "export start", 1),
        ("volume=data", "export monitor", 7),
        ("volume=data", "export stop", 0),
        ("ip=10.77.0.100 drbd_resource=data", "vip start", 1),
        ("ip=10.77.0.100 drbd_resource=data", "vip monitor", 7),
        ("ip=10.77.0.100 drbd_resource=data", "vip stop", 0),
    ] {
        let variables: String = parameters.split_whitespace().flat_map(|it| ["OCF_RESKEY_", it, " "]).collect();
        // Alpha has no daemon running, and bravo is Secondary.
        testbed.sh_on_both(&format!("{variables}{agents}/{call}; [ $? = {code} ]"));
    }
}
