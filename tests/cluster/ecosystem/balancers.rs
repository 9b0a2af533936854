//! Tests with HAProxy and keepalived as systemd services.

use super::clients::Verifier;
use super::testbed::{CHARLIE, NAMES, Testbed};
use super::{BALANCERS, INSTALL, RES_FILES, doc_file, failover_count};
use crate::harness::tools::find;
use std::fs;

const GUIDE: &str = include_str!("../../golden/data/guides/haproxy.cfg");

/// A systemd unit for a web server that serves `/var/www`.
pub(super) const HTTPD: &str =
    "[Service]\nExecStart=/bin/busybox httpd -f -h /var/www\n[Install]\nWantedBy=multi-user.target\n";

fn haproxy_configuration() -> String {
    let documented = doc_file(BALANCERS, "backend web_back");
    let mut documented = documented.lines();
    let lines = GUIDE.lines().map(|line| if line.contains("server web") { documented.next().unwrap() } else { line });
    let text = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(documented.next(), None, "three lines are changed");
    format!("{text}\n{}", doc_file(BALANCERS, "the volume"))
}

#[test]
fn traffic_and_addresses_follow_the_primary() {
    ["haproxy", "keepalived", "openssl"].into_iter().for_each(|program| drop(find(program)));
    let mut testbed = Testbed::new(3, 32).clustered();
    testbed.write_file("/etc/systemd/system/httpd.service", HTTPD);
    testbed.sh_on_both("mkdir -p /var/www && hostname >/var/www/index.html && systemctl enable --now httpd");
    testbed.write_file("/etc/keepalived/keepalived.conf", &doc_file(BALANCERS, "follower"));
    testbed.run_section(BALANCERS, "keepalived as follower");
    fs::write(testbed.path(CHARLIE, "/etc/haproxy/haproxy.cfg"), haproxy_configuration()).unwrap();
    testbed.sh(
        CHARLIE,
        "mkdir /etc/haproxy/certs && openssl req -x509 -nodes -subj /CN=site -keyout - >/etc/haproxy/certs/site.pem",
    );
    testbed.sh(CHARLIE, "haproxy -c -f /etc/haproxy/haproxy.cfg && systemctl start haproxy");
    let client = Verifier::start(&testbed, "10.77.0.3");
    let all_reach = |testbed: &Testbed, side: usize| {
        // Query the round-robin balancer twice.
        let urls = "http://localhost https://localhost 10.77.0.101 10.77.0.102";
        testbed.wait(CHARLIE, &format!("[ $(curl -sk -m 1 {urls} | grep -cx {}) = 4 ]", NAMES[side]));
        client.assert_progress();
    };
    for _ in 0..failover_count(2, 20) {
        let primary = testbed.wait_until_serving();
        all_reach(&testbed, primary);
        let standby = format!("^web_back,web{},.*,MAINT", 2 - primary);
        testbed.wait(CHARLIE, &format!("curl -s -u admin:password 'localhost:8404/stats;csv' | grep {standby}"));
        testbed.sh(1 - primary, "! ip address | grep 10.77.0.10");
        testbed.power_off(primary);
        all_reach(&testbed, 1 - primary);
        testbed.power_on(primary);
    }
    // In a planned move the old node stays up, so only its health check redirects the traffic.
    let next = 1 - testbed.wait_until_serving();
    testbed.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    all_reach(&testbed, next);
}

#[test]
fn haproxy_is_a_resource_beside_its_address() {
    find("haproxy");
    let testbed = Testbed::new(3, 32).clustered();
    testbed.run_section(INSTALL, "Privileges");
    testbed.wait_until_serving();
    testbed.write_file(
        "/etc/haproxy/haproxy.cfg",
        "listen web\n bind :80\n mode http\n http-request return content-type text/plain lf-string %H\n",
    );
    testbed.sh(0, "shimai resource create proxy systemd:haproxy op monitor interval=1s --group front");
    testbed.sh(0, "shimai resource create address vip address=10.77.0.100/24 --group front");
    let curl = "curl -sf -m 1 10.77.0.100";
    let side = usize::from(testbed.wait(CHARLIE, curl) == NAMES[1]);
    testbed.sh(side, "shimai resource debug-monitor proxy | grep 'returned 0'");
    testbed.sh(1 - side, "shimai resource debug-monitor proxy | grep 'returned 7'");
    testbed.sh(side, "systemctl stop haproxy");
    testbed.wait(CHARLIE, curl);
    testbed.sh(0, &format!("shimai node standby {}", NAMES[side]));
    testbed.wait(CHARLIE, &format!("{curl} | grep {}", NAMES[1 - side]));
    testbed.sh(
        side,
        "! systemctl is-active haproxy && shimai resource debug-start proxy --force && systemctl is-active haproxy",
    );
    testbed.sh(side, "shimai resource debug-stop proxy && ! systemctl is-active haproxy");
}

#[test]
fn a_master_of_vrrp_is_promoted_only_when_that_is_safe() {
    find("keepalived");
    let testbed = Testbed::new(2, 32);
    testbed.run_section(RES_FILES, "Replicate a disk");
    testbed.sh(0, "shimai secondary data && shimai check promotable | grep fencing");
    testbed.sh_on_both(
        "sed -i 's/net {/net { fencing resource-only;/' /etc/drbd.d/data.res && systemctl reload shimai@data",
    );
    testbed.write_file("/etc/keepalived/keepalived.conf", &doc_file(BALANCERS, "decider"));
    testbed.write_file("/etc/systemd/system/keepalived.service.d/last.conf", "[Service]\nKillMode=process\n");
    testbed.sh_on_both("systemctl daemon-reload && systemctl start keepalived");
    let master = testbed.wait_for_primary();
    let has_address = "ip address | grep 10.77.0.101";
    testbed.sh(master, has_address);
    testbed.network.partition(0, 1);
    testbed.wait(1 - master, &format!("journalctl -t shimai | grep refused && ! {has_address}"));
    testbed.sh(1 - master, "! shimai check primary");
    testbed.network.heal();
    assert_eq!(testbed.wait_for_primary(), master);
    testbed.sh(master, "systemctl stop keepalived");
    testbed.wait(1 - master, &format!("shimai check primary && {has_address}"));
}
