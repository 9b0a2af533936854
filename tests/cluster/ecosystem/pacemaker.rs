//! Tests the packaged agents under real Corosync and Pacemaker, on machines that can power each other off.

use super::balancers::HTTPD;
use super::clients::grows;
use super::room::{NAMES, Room, soon};
use super::{INSTALL, MONITORING, Server, TUTORIAL, failovers, file};
use crate::harness::manager::{CIB, corosync_configuration};
use crate::harness::network::inside;
use crate::harness::tools::{find, run, spawn};
use crate::harness::wait::{LONG, until};
use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

const PAGE: &str = include_str!("../../../docs/guide/pacemaker.md");
const GUIDE: &str = include_str!("../../golden/data/guides/web.txt");

/// Corosync's default token timeout in milliseconds.
const TOKEN: u32 = 3000;
const CONSTRAINT: &str = "cibadmin --query --scope constraints | grep drbd-fence-by-handler";

const SWITCH: &str = r#"#!/bin/sh
[ $# = 0 ] && eval "$(grep -E '^(action|nodename)=')"
case ${action:-metadata} in
    metadata) echo '<resource-agent name="fence_switch"><parameters/><actions><action name="reboot"/></actions></resource-agent>' ;;
    reboot) while grep -qs 'populated 1' /run/power/$nodename/cgroup.events; do echo 1 >/run/power/$nodename/cgroup.kill; sleep 0.1; done ;;
esac
"#;

/// The test application: a CGI script that appends a number to a file, syncs it, and then echoes it.
const BOOK: &str =
    "#!/bin/sh\necho $QUERY_STRING >>/var/www/book && sync /var/www/book && printf '\\r\\n%s\\n' $QUERY_STRING\n";
const CLIENT: &str = "while n=$((n + 1)); do curl -sf -m 2 192.168.1.100/cgi-bin/book?$n; sleep 0.1; done";

/// Returns the tutorial's pair, with the fencing handlers from the Pacemaker guide.
fn pair(resource: &str) -> Room {
    ["pcs", "crm", "pacemakerd", "nbdfuse"].into_iter().for_each(|program| drop(find(program)));
    let room = Room::of(2, 32);
    room.follow(TUTORIAL, "Replicate a disk");
    room.sh(0, "shimai attach-device data && mkfs.ext4 -q /dev/drbd0 && mount /dev/drbd0 /mnt");
    room.put("/mnt/cgi-bin/book", BOOK);
    room.sh(0, "umount /mnt && shimai detach-device data");
    room.both("systemctl disable --now shimai@data");
    room.follow(INSTALL, "Privileges");
    let fencing =
        file(PAGE, "in the resource").replace("net {", "net { ping-int 4; ping-timeout 20; timeout 30; connect-int 4;");
    // The tutorial's resource has a `net` section, which the page's options join.
    let (net, handlers) = fencing.split_once('}').expect("the page has a net section");
    let text = room.sh(0, "cat /etc/drbd.d/data.res").replace("net {", &format!("{handlers}{net}"));
    let text = text.replace("data {", &format!("{resource} {{"));
    room.put("/etc/drbd.d/data.res", &text);
    room
}

pub(super) fn start_cluster(room: &Room) {
    room.put("/etc/corosync/corosync.conf", &corosync_configuration(TOKEN));
    room.put("/cib.xml", CIB);
    room.both(
        "install -o hacluster -g haclient /cib.xml /var/lib/pacemaker/cib && systemctl enable --now corosync pacemaker",
    );
    at_rest(room);
}

fn at_rest(room: &Room) {
    room.wait(0, "s=$(crmadmin -t 2s -S alpha; crmadmin -t 2s -S bravo); echo $s | grep S_IDLE | grep S_NOT_DC");
}

/// Waits until one node is promoted and runs `service` and the other could take over. Returns the promoted node.
fn promoted(room: &Room, service: &str) -> usize {
    soon("the cluster is whole", || {
        let side = room.primary();
        let (one, other) = (NAMES[side], NAMES[1 - side]);
        let status = room.try_sh(side, &format!("! {CONSTRAINT} && crm_mon -1 -A"))?;
        let has_service =
            status.lines().any(|line| line.contains(service) && line.ends_with(&format!("Started {one}")));
        let has_roles =
            [format!(" Promoted: [ {one} ]"), format!("Unpromoted: [ {other} ]")].iter().all(|it| status.contains(it));
        if has_service && has_roles && status.matches(": 10000").count() == 2 { Ok(side) } else { Err(status) }
    })
}

/// Powers off `side` and returns the seconds until the other node is promoted.
fn lose(room: &mut Room, side: usize, is_promoted: impl Fn(&Room, usize) -> bool) -> f32 {
    at_rest(room);
    let begun = Instant::now();
    room.pull_plug(side);
    until("the other one is promoted", LONG, || is_promoted(room, 1 - side).then_some(()).ok_or("it is not"));
    begun.elapsed().as_secs_f32()
}

fn tell(what: &str, mut seconds: Vec<f32>) {
    seconds.sort_by(f32::total_cmp);
    println!(
        "{what}: {} failovers, median {:.1} s, worst {:.1} s",
        seconds.len(),
        seconds[seconds.len() / 2],
        seconds[seconds.len() - 1]
    );
}

fn web_cluster() -> Room {
    let room = pair("webdata");
    for (side, namespace) in room.network.namespaces.iter().chain([&room.network.hub]).enumerate() {
        let (address, link) = (format!("192.168.1.{}/24", 101 + side), if side < 2 { "wire0" } else { "switch" });
        run(inside(namespace, "ip").args(["address", "add", &address, "dev", link]));
    }
    room.put("/etc/systemd/system/httpd.service", HTTPD);
    room.put("/usr/sbin/fence_switch", SWITCH);
    start_cluster(&room);
    room.sh(0, "pcs stonith create switch fence_switch pcmk_host_list=alpha,bravo");
    room.sh(0, "crm_attribute -n stonith-enabled -v true && crm_attribute -t rsc_defaults -n resource-stickiness -v 1");
    for line in GUIDE.replace("\\\n", "").lines().filter_map(|line| line.strip_prefix("$ sudo ")) {
        room.sh(0, &line.replace("ocf:linbit:drbd", "ocf:shimai:volume"));
    }
    room.sh(0, "crm_resource --wait && pcs resource cleanup");
    room
}

#[test]
fn the_guides_web_cluster_loses_nothing() {
    let mut room = web_cluster();
    let log = room.folder.path().join("acknowledged");
    let client = Server(spawn(inside(&room.network.hub, "sh").args(["-c", CLIENT]), &log));
    let goes_on = || grows("the client is served", || fs::read_to_string(&log).unwrap().lines().count());

    let first = promoted(&room, "WebServer");
    goes_on();
    room.sh(0, &format!("pcs node standby {} --wait", NAMES[first]));
    room.sh(1 - first, "systemctl is-active httpd && pcs node unstandby --all");
    let home = 1 - promoted(&room, "WebServer");
    room.sh(0, &format!("crm resource move WebGroup {}", NAMES[home]));
    room.wait(home, "systemctl is-active httpd && pcs resource clear WebGroup");

    // Cut only replication: the Primary continues, and a constraint keeps the stale copy from being promoted.
    let primary = promoted(&room, "WebServer");
    room.network.lose_replication();
    room.wait(1 - primary, CONSTRAINT);
    goes_on();
    room.sh(1 - primary, "! shimai primary webdata");
    room.network.heal();

    let mut seconds = Vec::new();
    for _ in 0..failovers(3, 50) {
        let primary = promoted(&room, "WebServer");
        goes_on();
        seconds.push(lose(&mut room, primary, |room, side| room.path(side, "/dev/drbd0").is_symlink()));
        goes_on();
        room.switch_on(primary);
    }
    tell("ocf:shimai:volume", seconds);

    // Partition the nodes completely, with the Primary losing the fencing race.
    let primary = promoted(&room, "WebServer");
    room.sh(
        0,
        &format!("crm_resource -r switch -p pcmk_delay_base -v {}:30s && crm_resource --wait", NAMES[1 - primary]),
    );
    room.network.part(0, 1);
    soon("it is shot", || if room.has_power(primary) { Err("it runs".into()) } else { Ok(()) });
    goes_on();
    drop(client);
    let (book, acknowledged) = (room.sh(1 - primary, "cat /var/www/book"), fs::read_to_string(&log).unwrap());
    let book: BTreeSet<&str> = book.lines().collect();
    assert_eq!(acknowledged.lines().find(|number| !book.contains(number)), None, "it was acknowledged");
    println!("{} writes were acknowledged", acknowledged.lines().count());
    if let count @ 1.. = failovers(0, 10) {
        room.network.heal();
        room.switch_on(primary);
        stateful(&mut room, count);
    }
}

/// Measures Pacemaker's baseline failover time with `ocf:pacemaker:Stateful`.
fn stateful(room: &mut Room, count: usize) {
    promoted(room, "WebServer");
    room.sh(0, "pcs resource disable WebGroup WebData-clone --wait && crm_resource -r switch -d pcmk_delay_base");
    room.sh(0, "pcs resource create Alone ocf:pacemaker:Stateful state=/run/alone promotable");
    let is_promoted = |room: &Room, side| {
        fs::read_to_string(room.path(side, "/run/alone")).is_ok_and(|it| it.starts_with("Promoted"))
    };
    let seconds = (0..count).map(|_| {
        room.wait(0, "crm_mon -1 | grep -A1 ' Promoted:' | grep Unpromoted:");
        let side = usize::from(is_promoted(room, 1));
        let seconds = lose(room, side, is_promoted);
        room.switch_on(side);
        seconds
    });
    tell("ocf:pacemaker:Stateful", seconds.collect());
}

#[test]
fn the_pages_snippet_promotes_and_our_scheduler_reads_that_cluster() {
    let room = pair("webdata");
    start_cluster(&room);
    room.sh(0, "pcs resource create Web ocf:pacemaker:Dummy --group WebGroup");
    room.follow(PAGE, "Promotable resource");
    let side = promoted(&room, "Dummy");
    let plan = room.follow(include_str!("../../../docs/dev/scheduler.md"), "# ");
    assert!(plan.contains(&format!("Web: Started on {}", NAMES[side])), "{plan}");

    // Add a stale fencing constraint, as if the unfence handler had not run.
    let rule = format!("id=left role=Promoted score=-INFINITY '#uname' ne {}", NAMES[side]);
    let monitor = "OCF_RESKEY_drbd_resource=webdata /usr/lib/ocf/resource.d/shimai/volume monitor";
    room.sh(side, &format!("pcs constraint location WebData-clone rule constraint-id=drbd-fence-by-handler-webdata-WebData-clone {rule}"));
    room.wait(side, &format!("OCF_RESKEY_unfence_if_all_uptodate=true {monitor}; ! {CONSTRAINT}"));
}

/// A wrapper that precedes `shimai` on the agent's path, and kills the agent once, after a successful promotion.
const KILLER: &str = "#!/bin/sh\n/usr/bin/shimai \"$@\" || exit\n\
    case $* in --timeout*[0-9]' primary data') rm /usr/sbin/shimai; pkill -9 -f 'shimai/volume promote' ;; esac\n";

#[test]
fn a_killed_agent_and_maintenance_do_no_harm_and_a_split_brain_is_refused() {
    let room = pair("data");
    start_cluster(&room);
    room.put("/usr/sbin/shimai", KILLER);
    room.follow(PAGE, "Device and address");
    room.wait(0, "crm_mon -1 | grep 'Data.* promote .*signal'");
    let primary = promoted(&room, "Address");
    room.wait(primary, "e2fsck -n /dev/data");
    room.sh(primary, "dpkg --remove shimai 2>&1 | grep 'has block devices' && shimai check-device data");

    // A downed resource stays down in maintenance mode, and is restarted afterwards.
    room.sh(0, "pcs property set maintenance-mode=true && crm_resource --wait");
    room.sh(1 - primary, "shimai down data && crm_resource --refresh -r Data -N $(hostname) && crm_resource --wait && ! shimai check uptodate");
    room.sh(0, "pcs property set maintenance-mode=false");

    // Kill the daemon while its block device is attached.
    room.sh(promoted(&room, "Disk"), "systemctl kill --signal KILL shimaid");
    let primary = promoted(&room, "Address");
    room.wait(primary, "shimai check-device data && ip address | grep 10.77.0.100");

    // There is no fencing here, so each node considers the other one lost.
    at_rest(&room);
    room.both("sed -i 's/^PATIENCE_SECONDS=.*/PATIENCE_SECONDS=8/' /usr/lib/shimai/fence-peer");
    room.network.part(0, 1);
    room.wait(1 - primary, "journalctl -u shimaid | grep 'does not respond and was not fenced'");
    room.sh(1 - primary, "! shimai check primary");
    room.sh(primary, "shimai check read-write | grep suspended");
    room.network.heal();
    room.primary();
}

#[test]
fn ocf_tester_passes_each_agent_and_wrong_calls_have_their_codes() {
    ["ocf-tester", "xmllint"].into_iter().for_each(|program| drop(find(program)));
    let room = Room::of(2, 32);
    room.follow(TUTORIAL, "Replicate a disk");
    let agents = "/usr/lib/ocf/resource.d/shimai";
    // An idle client would keep the volume open after the virtual IP is removed.
    let vip = format!("OCF_RESKEY_ip=10.77.0.100 {agents}/vip");
    room.follow(MONITORING, "Health checks");
    room.wait(0, &format!("shimai check replica && shimai primary data; shimai check primary && {vip} start"));
    room.sh(1, "systemd-run qemu-io -f raw nbd://10.77.0.100/data -c 'write -P 5 0 4k' -c 'sleep 999999'");
    room.wait(0, "qemu-io -f raw nbd://localhost/data -c 'read -P 5 0 4k'");
    room.sh(
        0,
        &format!("! shimai secondary data && {vip} stop && ! ss -Htn state established src 10.77.0.100 | grep ."),
    );
    room.wait(0, "shimai secondary data && shimai primary data");
    for (agent, parameters) in
        [("export", "volume=data"), ("vip", "ip=10.77.0.100 -o drbd_resource=data"), ("volume", "drbd_resource=data")]
    {
        room.sh(0, &format!("ocf-tester -n tested -o {parameters} {agents}/{agent}"));
    }
    room.sh(0, "pcs stonith describe fence_shimai | grep plug && systemctl stop shimaid");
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
        room.both(&format!("{variables}{agents}/{call}; [ $? = {code} ]"));
    }
}
