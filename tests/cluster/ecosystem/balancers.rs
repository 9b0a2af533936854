//! Tests with HAProxy and keepalived as systemd services.

use super::clients::Verifier;
use super::room::{CHARLIE, NAMES, Room};
use super::{CLIENTS, INSTALL, TUTORIAL, failovers, file};
use crate::harness::tools::find;
use std::fs;

const GUIDE: &str = include_str!("../../golden/data/guides/haproxy.cfg");

/// A systemd unit for a web server that serves `/var/www`.
pub(super) const HTTPD: &str =
    "[Service]\nExecStart=/bin/busybox httpd -f -h /var/www\n[Install]\nWantedBy=multi-user.target\n";

fn haproxy_configuration() -> String {
    let ours = file(CLIENTS, "backend web_back");
    let mut ours = ours.lines();
    let lines = GUIDE.lines().map(|line| if line.contains("server web") { ours.next().unwrap() } else { line });
    let text = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(ours.next(), None, "three lines are changed");
    format!("{text}\n{}", file(CLIENTS, "the volume"))
}

#[test]
fn traffic_and_addresses_follow_the_primary() {
    ["haproxy", "keepalived", "openssl"].into_iter().for_each(|program| drop(find(program)));
    let mut room = Room::of(3, 32).clustered();
    room.put("/etc/systemd/system/httpd.service", HTTPD);
    room.both("mkdir -p /var/www && hostname >/var/www/index.html && systemctl enable --now httpd");
    room.put("/etc/keepalived/keepalived.conf", &file(CLIENTS, "follower"));
    room.follow(CLIENTS, "keepalived as follower");
    fs::write(room.path(CHARLIE, "/etc/haproxy/haproxy.cfg"), haproxy_configuration()).unwrap();
    room.sh(
        CHARLIE,
        "mkdir /etc/haproxy/certs && openssl req -x509 -nodes -subj /CN=site -keyout - >/etc/haproxy/certs/site.pem",
    );
    room.sh(CHARLIE, "haproxy -c -f /etc/haproxy/haproxy.cfg && systemctl start haproxy");
    let client = Verifier::start(&room, "10.77.0.3");
    let all_reach = |room: &Room, side: usize| {
        // Query the round-robin balancer twice.
        let urls = "http://localhost https://localhost 10.77.0.101 10.77.0.102";
        room.wait(CHARLIE, &format!("[ $(curl -sk -m 1 {urls} | grep -cx {}) = 4 ]", NAMES[side]));
        client.goes_on();
    };
    for _ in 0..failovers(2, 20) {
        let primary = room.serving();
        all_reach(&room, primary);
        let standby = format!("^web_back,web{},.*,MAINT", 2 - primary);
        room.wait(CHARLIE, &format!("curl -s -u admin:password 'localhost:8404/stats;csv' | grep {standby}"));
        room.sh(1 - primary, "! ip address | grep 10.77.0.10");
        room.pull_plug(primary);
        all_reach(&room, 1 - primary);
        room.switch_on(primary);
    }
    // In a planned move the old node stays up, so only its health check redirects the traffic.
    let next = 1 - room.serving();
    room.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    all_reach(&room, next);
}

#[test]
fn haproxy_is_a_resource_beside_its_address() {
    find("haproxy");
    let room = Room::of(3, 32).clustered();
    room.follow(INSTALL, "Privileges");
    room.serving();
    room.put(
        "/etc/haproxy/haproxy.cfg",
        "listen web\n bind :80\n mode http\n http-request return content-type text/plain lf-string %H\n",
    );
    room.sh(0, "shimai resource create proxy systemd:haproxy op monitor interval=1s --group front");
    room.sh(0, "shimai resource create address vip address=10.77.0.100/24 --group front");
    let ask = "curl -sf -m 1 10.77.0.100";
    let side = usize::from(room.wait(CHARLIE, ask) == NAMES[1]);
    room.sh(side, "shimai resource debug-monitor proxy | grep 'returned 0'");
    room.sh(1 - side, "shimai resource debug-monitor proxy | grep 'returned 7'");
    room.sh(side, "systemctl stop haproxy");
    room.wait(CHARLIE, ask);
    room.sh(0, &format!("shimai node standby {}", NAMES[side]));
    room.wait(CHARLIE, &format!("{ask} | grep {}", NAMES[1 - side]));
    room.sh(side, "! systemctl is-active haproxy && shimai resource debug-start proxy && systemctl is-active haproxy");
    room.sh(side, "shimai resource debug-stop proxy && ! systemctl is-active haproxy");
}

#[test]
fn a_master_of_vrrp_is_promoted_only_when_that_is_safe() {
    find("keepalived");
    let room = Room::of(2, 32);
    room.follow(TUTORIAL, "Replicate a disk");
    room.sh(0, "shimai secondary data && shimai check promotable | grep fencing");
    room.both("sed -i 's/net {/net { fencing resource-only;/' /etc/drbd.d/data.res && systemctl reload shimai@data");
    room.put("/etc/keepalived/keepalived.conf", &file(CLIENTS, "decider"));
    room.put("/etc/systemd/system/keepalived.service.d/last.conf", "[Service]\nKillMode=process\n");
    room.both("systemctl daemon-reload && systemctl start keepalived");
    let (master, has_address) = (room.primary(), "ip address | grep 10.77.0.101");
    room.sh(master, has_address);
    room.network.part(0, 1);
    room.wait(1 - master, &format!("journalctl -t shimai | grep refused && ! {has_address}"));
    room.sh(1 - master, "! shimai check primary");
    room.network.heal();
    assert_eq!(room.primary(), master);
    room.sh(master, "systemctl stop keepalived");
    room.wait(1 - master, &format!("shimai check primary && {has_address}"));
}
